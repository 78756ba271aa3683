//! A scalable Bloom filter: layers of bits, of which only the last takes new items.
//!
//! The head of its `Pages` is the first chunk of BF.SCANDUMP, and the body has the bits of all layers in order.
//!
//! ```text
//!   head    | items | layers | options | expansion | layer | layer | ...       numbers are little-endian
//!           |   8   |   4    |    4    |     4     |
//!   layer   | bytes | bits | items | error rate | bits per item | hashes | capacity | exponent |
//!           |   8   |  8   |   8   |     8      |       8       |   4    |    8     |    1     |
//! ```

use std::f64::consts::LN_2;

use keyspace::Pages;

use crate::murmur;

const SUMMARY_BYTES: usize = 20;
const LAYER_BYTES: usize = 53;
/// Each layer halves the error rate, so no filter can have more layers, or a layer more hashes.
pub const HALVINGS_MAX: usize = 1100;
/// The square of ln 2, with the digits that Redis uses.
const LN_2_SQUARED: f64 = 0.480_453_013_918_201;

/// Bits of `Summary::options`.
pub mod option {
    /// The size of a layer is not rounded up to a power of two.
    pub const EXACT_SIZE: u32 = 1;
    pub const WIDE_HASH: u32 = 4;
    pub const NONSCALING: u32 = 8;
}

/// What describes the whole filter.
#[derive(Clone, Copy)]
pub struct Summary {
    pub items: u64,
    pub layers: usize,
    pub options: u32,
    /// A new layer has this many times the capacity of the one before it.
    pub expansion: u32,
}

/// What describes one layer.
#[derive(Clone, Copy)]
pub struct Layer {
    pub bytes: usize,
    pub bits: u64,
    pub items: u64,
    pub error_rate: f64,
    pub bits_per_item: f64,
    pub hashes: u32,
    pub capacity: u64,
    /// If not 0, only 2 to the power of this many bits are used.
    pub exponent: u8,
}

/// Reads the next number of a head.
#[inline]
fn take<const BYTES: usize>(fields: &mut &[u8]) -> u64 {
    let mut word = [0; 8];
    word[..BYTES].copy_from_slice(fields.split_off(..BYTES).expect("a head has all its fields"));
    u64::from_le_bytes(word)
}

impl Summary {
    #[inline]
    pub fn of(mut head: &[u8]) -> Summary {
        let (items, layers) = (take::<8>(&mut head), take::<4>(&mut head) as usize);
        Summary { items, layers, options: take::<4>(&mut head) as u32, expansion: take::<4>(&mut head) as u32 }
    }

    /// A head that has yet to get its layers.
    pub fn to_head(self) -> Vec<u8> {
        let small = [self.layers as u32, self.options, self.expansion].map(u32::to_le_bytes);
        [&self.items.to_le_bytes(), small.as_flattened()].concat()
    }

    pub fn is_scaling(self) -> bool {
        self.options & option::NONSCALING == 0
    }

    /// The two hashes from which the bits of an item follow.
    #[inline]
    pub fn hash(self, item: &[u8]) -> [u64; 2] {
        if self.options & option::WIDE_HASH != 0 {
            let first = murmur::wide(item, murmur::MULTIPLIER);
            return [first, murmur::wide(item, first)];
        }
        let first = murmur::narrow(item, 0x9747_b28c);
        [first, murmur::narrow(item, first)].map(u64::from)
    }
}

impl Layer {
    /// An empty layer, or `None` if there can be no such layer.
    pub fn new(mut capacity: u64, error_rate: f64, options: u32) -> Option<Layer> {
        let bits_per_item = -(error_rate.ln() / LN_2_SQUARED);
        let wanted = capacity as f64 * bits_per_item;
        if capacity == 0 || error_rate <= 0.0 || wanted >= 2f64.powi(62) {
            return None;
        }
        let (mut bits, mut exponent) = ((wanted as u64).max(1), 0);
        if options & option::EXACT_SIZE == 0 {
            exponent = bits.ilog2() as u8 + 1;
            bits = 1 << exponent;
            capacity += ((bits as f64 - wanted).trunc() / bits_per_item) as u64;
        }
        let (bits, hashes) = (bits.next_multiple_of(64), hashes_for(bits_per_item));
        let bytes = usize::try_from(bits / 8).ok()?;
        Some(Layer { bytes, bits, items: 0, error_rate, bits_per_item, hashes, capacity, exponent })
    }

    /// The layer after this one.
    pub fn next(&self, summary: Summary) -> Option<Layer> {
        let capacity = self.capacity.checked_mul(summary.expansion.into()).filter(|_| summary.layers < HALVINGS_MAX)?;
        Layer::new(capacity, self.error_rate / 2.0, summary.options)
    }

    #[inline]
    fn read(mut fields: &[u8]) -> Layer {
        let fields = &mut fields;
        Layer {
            bytes: take::<8>(fields) as usize,
            bits: take::<8>(fields),
            items: take::<8>(fields),
            error_rate: f64::from_bits(take::<8>(fields)),
            bits_per_item: f64::from_bits(take::<8>(fields)),
            hashes: take::<4>(fields) as u32,
            capacity: take::<8>(fields),
            exponent: take::<1>(fields) as u8,
        }
    }

    pub fn write(&self, head: &mut Vec<u8>) {
        let first = [self.bytes as u64, self.bits, self.items, self.error_rate.to_bits(), self.bits_per_item.to_bits()];
        let first = first.map(u64::to_le_bytes);
        head.reserve_exact(LAYER_BYTES);
        for field in [first.as_flattened(), &self.hashes.to_le_bytes(), &self.capacity.to_le_bytes(), &[self.exponent]]
        {
            head.extend_from_slice(field);
        }
    }

    fn is_sound(&self) -> bool {
        (self.error_rate > 0.0 && self.error_rate < 1.0)
            && (self.bytes as u64).checked_mul(8) == Some(self.bits)
            && self.bits.checked_shr(self.exponent.into()).is_some_and(|times| times > 0)
            && self.hashes == hashes_for(self.bits_per_item)
            && (1..=HALVINGS_MAX).contains(&(self.hashes as usize))
    }

    /// The bits of an item in a layer that begins at byte `start` of the body, each as a byte and a mask.
    #[inline]
    fn bits_of(&self, start: usize, [first, step]: [u64; 2]) -> impl Iterator<Item = (usize, u8)> + use<> {
        let count = if self.exponent == 0 { self.bits } else { 1 << self.exponent };
        let bits = (0..u64::from(self.hashes)).map(move |number| first.wrapping_add(number.wrapping_mul(step)) % count);
        bits.map(move |bit| (start + (bit / 8) as usize, 1 << (bit % 8)))
    }
}

fn hashes_for(bits_per_item: f64) -> u32 {
    // Redis rounds ln 2 to 15 digits.
    ((LN_2 * 1e15).trunc() / 1e15 * bits_per_item).ceil() as u32
}

/// The layers of a head, oldest first.
#[inline]
pub fn layers(head: &[u8]) -> impl DoubleEndedIterator<Item = Layer> {
    head[SUMMARY_BYTES..].as_chunks::<LAYER_BYTES>().0.iter().map(|fields| Layer::read(fields))
}

/// The layer that takes new items.
#[inline]
pub fn last_layer(head: &[u8]) -> Layer {
    Layer::read(&head[head.len() - LAYER_BYTES..])
}

/// The length of the body that an untrusted head describes, or `None` if the head is not sound.
pub fn body_bytes(head: &[u8]) -> Option<usize> {
    let summary = Summary::of(head.get(..SUMMARY_BYTES)?);
    let is_sound = (1..=HALVINGS_MAX).contains(&summary.layers)
        && head.len() == SUMMARY_BYTES + summary.layers * LAYER_BYTES
        && summary.options < 2 * option::NONSCALING
        && layers(head).all(|layer| layer.is_sound())
        && layers(head).try_fold(0u64, |sum, layer| sum.checked_add(layer.items)) == Some(summary.items)
        && i64::try_from(summary.items).is_ok();
    layers(head).try_fold(0usize, |sum, layer| sum.checked_add(layer.bytes)).filter(|_| is_sound)
}

/// False if the item with these hashes has certainly not been added.
#[inline]
pub fn contains(filter: &Pages, hash: [u64; 2]) -> bool {
    let mut start = filter.body_bytes();
    layers(&filter.head).rev().any(|layer| {
        start -= layer.bytes;
        layer.bits_of(start, hash).all(|(at, mask)| filter.byte(at) & mask != 0)
    })
}

/// Adds an item that the filter does not contain to the last layer.
#[inline]
pub fn insert(filter: &mut Pages, hash: [u64; 2]) {
    let layer = last_layer(&filter.head);
    layer.bits_of(filter.body_bytes() - layer.bytes, hash).for_each(|(at, mask)| *filter.byte_mut(at) |= mask);
    for at in [0, filter.head.len() - LAYER_BYTES + 16] {
        let items = take::<8>(&mut &filter.head[at..]) + 1;
        filter.head[at..at + 8].copy_from_slice(&items.to_le_bytes());
    }
}

/// Appends an empty layer.
pub fn push(filter: &mut Pages, layer: &Layer) {
    let summary = Summary::of(&filter.head);
    filter.head[..SUMMARY_BYTES].copy_from_slice(&Summary { layers: summary.layers + 1, ..summary }.to_head());
    layer.write(&mut filter.head);
    filter.grow(layer.bytes);
}

/// The end of the layer that has byte `at` of the body.
pub fn end_of_layer(filter: &Pages, at: usize) -> Option<usize> {
    let mut end = 0;
    layers(&filter.head).find_map(|layer| {
        end += layer.bytes;
        (at < end).then_some(end)
    })
}
