//! Collects sample values for the few families that are written most.

use crate::cover;
use crate::dictionary::{Dictionary, FAST_LEVEL, LEVEL};

pub(crate) const DICTIONARY_BYTES_MAX: usize = 64 * 1024;
/// A dictionary takes at most the size of its samples divided by this.
const DICTIONARY_DIVISOR: usize = 8;
/// A new family gets a dictionary from this many bytes on, once its samples stop growing.
const TRAINED_BYTES_MIN: usize = 128 * 1024;
/// The fast level is chosen if it reaches this share of the ratio.
const FAST_SHARE_MIN: f64 = 0.99;
const FAMILIES_AT_ONCE: usize = 4;
/// A family keeps its place while others bring at most this many times its bytes.
const CREDIT_FACTOR: usize = 256;

/// Values of one family.
#[derive(Default)]
pub struct Samples {
    pub(crate) family: Box<[u8]>,
    pub(crate) bytes: Vec<u8>,
    lengths: Vec<usize>,
    /// `Dictionaries::flush_count` when the trainer took them.
    pub flush_count: u64,
}

/// Prints only the size, since values may be secret.
impl std::fmt::Debug for Samples {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "Samples({} bytes)", self.bytes.len())
    }
}

impl Samples {
    /// No values yet.
    pub fn new(family: &[u8]) -> Samples {
        Samples { family: family.into(), ..Samples::default() }
    }

    /// Adds a value.
    pub fn push(&mut self, value: &[u8]) {
        self.bytes.extend_from_slice(value);
        self.lengths.push(value.len());
    }

    /// The size of the values.
    pub fn held_bytes(&self) -> usize {
        self.bytes.len()
    }

    /// The factor by which a dictionary would shrink values like these.
    pub fn estimate_ratio(&self) -> f64 {
        self.train().map_or(1.0, |dictionary| self.ratio_with(&dictionary))
    }

    pub(crate) fn dictionary_bytes(&self) -> usize {
        (self.bytes.len() / DICTIONARY_DIVISOR).min(DICTIONARY_BYTES_MAX)
    }

    /// The lengths of the values that train a dictionary, and of those that test it.
    fn split(&self) -> (&[usize], &[usize]) {
        self.lengths.split_at(self.lengths.len() * 7 / 8)
    }

    /// `None` if the values are too few, or do not compress even together, which is far cheaper to find out.
    pub(crate) fn train(&self) -> Option<Dictionary> {
        let part = &self.bytes[self.bytes.len().saturating_sub(DICTIONARY_BYTES_MAX)..];
        zstd_safe::compress(&mut vec![0; part.len() / 4 * 3][..], part, 1).ok()?;
        let content = cover::train(&self.bytes, self.split().0, self.dictionary_bytes(), LEVEL)?;
        let fast = Dictionary::new(&self.family, content.clone(), FAST_LEVEL)?;
        let thorough = Dictionary::new(&self.family, content, LEVEL)?;
        Some(if self.ratio_with(&fast) >= FAST_SHARE_MIN * self.ratio_with(&thorough) { fast } else { thorough })
    }

    pub(crate) fn ratio_with(&self, dictionary: &Dictionary) -> f64 {
        let (lengths, mut buffer) = (self.split().1, Vec::new());
        let plain_bytes: usize = lengths.iter().sum();
        let mut rest = &self.bytes[self.bytes.len() - plain_bytes..];
        let values = lengths.iter().filter_map(|length| rest.split_off(..*length));
        let stored =
            values.map(|value| if dictionary.compress(value, &mut buffer) { buffer.len() } else { value.len() });
        plain_bytes as f64 / stored.sum::<usize>().max(1) as f64
    }
}

struct Bin {
    samples: Samples,
    is_new: bool,
    is_full: bool,
    has_grown: bool,
    credit: usize,
}

/// The samples that wait for the trainer.
#[derive(Default)]
pub(crate) struct Bins(Vec<Bin>);

impl Bins {
    /// Returns true if the value has completed its family's samples. `is_new` means that it was never examined.
    pub fn add(&mut self, family: &[u8], is_new: bool, value: &[u8], bytes_max: usize) -> bool {
        if self.0.iter().all(|bin| *bin.samples.family != *family) {
            if self.0.len() == FAMILIES_AT_ONCE {
                self.0.iter_mut().for_each(|bin| bin.credit = bin.credit.saturating_sub(value.len()));
                self.0.retain(|bin| bin.credit > 0);
                return false;
            }
            // Growing would copy the samples on a core.
            let samples = Samples { bytes: Vec::with_capacity(bytes_max), ..Samples::new(family) };
            self.0.push(Bin { samples, is_new, is_full: false, has_grown: true, credit: 0 });
        }
        let Some(bin) = self.0.iter_mut().find(|bin| *bin.samples.family == *family && !bin.is_full) else {
            return false;
        };
        bin.samples.push(value);
        (bin.has_grown, bin.credit) = (true, (bin.credit + value.len() * CREDIT_FACTOR).min(4 * bytes_max));
        bin.is_full = bin.samples.bytes.len() + crate::VALUE_BYTES.end() > bytes_max;
        bin.is_full
    }

    pub fn has_full(&self) -> bool {
        self.0.iter().any(|bin| bin.is_full)
    }

    /// Takes complete samples, or else those of a new family that have not grown since the last call that took none.
    pub fn take(&mut self) -> Option<Samples> {
        let has_ended = |bin: &Bin| bin.is_new && !bin.has_grown && bin.samples.bytes.len() >= TRAINED_BYTES_MIN;
        let at = self.0.iter().position(|bin| bin.is_full || has_ended(bin));
        self.0.iter_mut().for_each(|bin| bin.has_grown &= at.is_some());
        Some(self.0.remove(at?).samples)
    }

    /// Drops what has arrived during a family's training.
    pub fn forget(&mut self, family: &[u8]) {
        self.0.retain(|bin| *bin.samples.family != *family);
    }
}
