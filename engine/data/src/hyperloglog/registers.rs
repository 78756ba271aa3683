//! The HyperLogLog encoding, byte-compatible with Redis, and its cardinality estimator.
//!
//! ```text
//! "HYLL" | encoding: 0 dense, 1 sparse | 0 0 0 | cached estimate, 8 bytes, top bit set if stale | registers
//!
//!   dense     16384 registers of 6 bits, the first in the lowest bits of the first byte
//!   sparse    runs:  00nnnnnn             n + 1 registers that are 0
//!                    01nnnnnn nnnnnnnn    the same with 14 bits
//!                    1vvvvvnn             n + 1 registers that are v + 1
//! ```
//!
//! The low 14 bits of an element's hash select its register. A register holds the longest run of trailing zeros seen in
//! the remaining bits, plus one. The estimator is from Ertl, "New cardinality estimation algorithms for HyperLogLog
//! sketches" (2017).
//!
//! Invariant: a malformed or truncated value from a client yields an error, never a panic.

use l1::raw::vectorized;

/// The number of registers.
pub(crate) const COUNT: usize = 1 << INDEX_BITS;
const INDEX_BITS: u32 = 14;
const REGISTER_BITS: usize = 6;
const REGISTER_MAX: u16 = (1 << REGISTER_BITS) - 1;

const MAGIC: &[u8; 4] = b"HYLL";
const HEADER_BYTES: usize = 16;
const DENSE_BYTES: usize = HEADER_BYTES + COUNT * REGISTER_BITS / 8;
const ENCODING_AT: usize = 4;
const DENSE: u8 = 0;
const SPARSE: u8 = 1;
/// Offset of the cached estimate.
pub(crate) const ESTIMATE_AT: usize = 8;
/// Offset of the byte that holds the `STALE` bit.
pub(crate) const STALE_AT: usize = 15;
pub(crate) const STALE: u8 = 0x80;

/// Limits of a run in the sparse encoding.
const VALUE_MAX: u8 = 32;
const VALUE_LEN_MAX: usize = 4;
const ZEROES_SHORT_MAX: usize = 64;
/// How many runs to examine for merging after an update.
const MERGED_AFTER: usize = 5;

/// A block of dense registers, the unit in which zeros are skipped.
const BLOCK_BYTES: usize = 24;
const BLOCK_REGISTERS: usize = BLOCK_BYTES * 8 / REGISTER_BITS;

/// The registers are malformed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Corrupted;

/// The number of registers with each value.
pub(crate) type Histogram = [u32; 1 << REGISTER_BITS];

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Run {
    value: u8,
    len: usize,
}

impl Run {
    /// Decodes the run at `at` and returns it with its encoded length.
    fn read(bytes: &[u8], at: usize) -> Option<(Run, usize)> {
        let first = *bytes.get(at)?;
        Some(match first >> 6 {
            0 => (Run { value: 0, len: usize::from(first & 0x3f) + 1 }, 1),
            1 => {
                let len = usize::from(first & 0x3f) << 8 | usize::from(*bytes.get(at + 1)?);
                (Run { value: 0, len: len + 1 }, 2)
            }
            _ => (Run { value: (first >> 2 & 0x1f) + 1, len: usize::from(first & 3) + 1 }, 1),
        })
    }

    fn write(self, to: &mut Vec<u8>) {
        let len = self.len.wrapping_sub(1);
        match self.value {
            _ if self.len == 0 => {}
            0 if self.len <= ZEROES_SHORT_MAX => to.push(len as u8),
            0 => to.extend([0x40 | (len >> 8) as u8, len as u8]),
            value => to.push(0x80 | (value - 1) << 2 | len as u8),
        }
    }
}

/// Returns an empty, sparse HyperLogLog.
pub(crate) fn empty() -> Vec<u8> {
    let mut bytes = vec![0; HEADER_BYTES];
    bytes[..MAGIC.len()].copy_from_slice(MAGIC);
    bytes[ENCODING_AT] = SPARSE;
    Run { value: 0, len: COUNT }.write(&mut bytes);
    bytes
}

/// Checks the magic number, the encoding and, for the dense encoding, the length.
pub(crate) fn has_valid_header(bytes: &[u8]) -> bool {
    bytes.len() >= HEADER_BYTES
        && bytes.starts_with(MAGIC)
        && (bytes[ENCODING_AT] == SPARSE || bytes[ENCODING_AT] == DENSE && bytes.len() == DENSE_BYTES)
}

pub(crate) fn is_dense(bytes: &[u8]) -> bool {
    bytes[ENCODING_AT] == DENSE
}

/// The cached estimate, unless it is stale.
pub(crate) fn cached_estimate(bytes: &[u8]) -> Option<u64> {
    let field = bytes[ESTIMATE_AT..HEADER_BYTES].try_into().expect("the cached estimate is eight bytes");
    (bytes[STALE_AT] & STALE == 0).then_some(u64::from_le_bytes(field))
}

/// MurmurHash64A.
fn hash(bytes: &[u8]) -> u64 {
    const SEED: u64 = 0xadc8_3b19;
    const M: u64 = 0xc6a4_a793_5bd1_e995;
    const SHIFT: u32 = 47;
    let mut hash = SEED ^ (bytes.len() as u64).wrapping_mul(M);
    let (words, rest) = bytes.as_chunks::<8>();
    for word in words {
        let mut word = u64::from_le_bytes(*word).wrapping_mul(M);
        word ^= word >> SHIFT;
        hash = (hash ^ word.wrapping_mul(M)).wrapping_mul(M);
    }
    if !rest.is_empty() {
        let last = rest.iter().rev().fold(0, |last, &byte| last << 8 | u64::from(byte));
        hash = (hash ^ last).wrapping_mul(M);
    }
    hash ^= hash >> SHIFT;
    hash = hash.wrapping_mul(M);
    hash ^ hash >> SHIFT
}

/// Returns the element's register index and the value to raise that register to.
pub(crate) fn index_and_rank(element: &[u8]) -> (usize, u8) {
    let hash = hash(element);
    let rest = hash >> INDEX_BITS | 1 << (u64::BITS - INDEX_BITS);
    ((hash as usize) & (COUNT - 1), rest.trailing_zeros() as u8 + 1)
}

/// The byte offset and bit shift of a dense register. It spans up to two bytes; the last register spans one.
fn dense_offset(index: usize) -> (usize, u32) {
    let bit = index * REGISTER_BITS;
    (HEADER_BYTES + bit / 8, (bit % 8) as u32)
}

/// Reads a register of a dense HyperLogLog.
pub(crate) fn dense_register(bytes: &[u8], index: usize) -> u8 {
    let (at, shift) = dense_offset(index);
    let pair = u16::from_le_bytes([bytes[at], bytes.get(at + 1).copied().unwrap_or(0)]);
    (pair >> shift & REGISTER_MAX) as u8
}

/// Returns the offset and the two bytes to write in order to set a dense register to `value`.
pub(crate) fn dense_change(bytes: &[u8], index: usize, value: u8) -> (usize, [u8; 2]) {
    let (at, shift) = dense_offset(index);
    let pair = u16::from_le_bytes([bytes[at], bytes.get(at + 1).copied().unwrap_or(0)]);
    (at, (pair & !(REGISTER_MAX << shift) | u16::from(value) << shift).to_le_bytes())
}

fn set_dense(bytes: &mut [u8], index: usize, value: u8) {
    let (at, pair) = dense_change(bytes, index, value);
    let count = pair.len().min(bytes.len() - at);
    bytes[at..at + count].copy_from_slice(&pair[..count]);
}

/// The four dense registers in three bytes.
#[inline(always)]
fn unpack(&[a, b, c]: &[u8; 3]) -> [u8; 4] {
    [a & 0x3f, (a >> 6 | b << 2) & 0x3f, (b >> 4 | c << 4) & 0x3f, c >> 2]
}

/// Calls `each` with the first index of every run of a sparse HyperLogLog.
fn each_run(bytes: &[u8], mut each: impl FnMut(usize, Run)) -> Result<(), Corrupted> {
    let (mut at, mut index) = (HEADER_BYTES, 0);
    while at < bytes.len() {
        let (run, length) = Run::read(bytes, at).ok_or(Corrupted)?;
        if index + run.len > COUNT {
            return Err(Corrupted);
        }
        each(index, run);
        (at, index) = (at + length, index + run.len);
    }
    if index == COUNT { Ok(()) } else { Err(Corrupted) }
}

pub(crate) fn histogram(bytes: &[u8]) -> Result<Histogram, Corrupted> {
    if is_dense(bytes) {
        return Ok(dense_histogram(bytes));
    }
    let mut counts = [0; 1 << REGISTER_BITS];
    each_run(bytes, |_, run| counts[usize::from(run.value)] += run.len as u32)?;
    Ok(counts)
}

fn dense_histogram(bytes: &[u8]) -> Histogram {
    // Neighbouring registers tend to be equal. With a histogram each, their increments do not wait for one another.
    let mut lanes = [[0; 1 << REGISTER_BITS]; 8];
    for block in bytes[HEADER_BYTES..].as_chunks::<BLOCK_BYTES>().0 {
        if *block == [0; BLOCK_BYTES] {
            lanes[0][0] += BLOCK_REGISTERS as u32;
            continue;
        }
        for &[a, b, c, d, e, f] in block.as_chunks::<REGISTER_BITS>().0 {
            let word = u64::from_le_bytes([a, b, c, d, e, f, 0, 0]);
            for (lane, counts) in lanes.iter_mut().enumerate() {
                counts[(word >> (lane * REGISTER_BITS)) as usize & usize::from(REGISTER_MAX)] += 1;
            }
        }
    }
    std::array::from_fn(|value| lanes.iter().map(|counts| counts[value]).sum())
}

/// Raises each register of `into`, which is dense, to at least its value in `bytes`.
pub(crate) fn merge(into: &mut [u8], bytes: &[u8]) -> Result<(), Corrupted> {
    if is_dense(bytes) {
        vectorized(
            #[inline(always)]
            || merge_dense(&mut into[HEADER_BYTES..], &bytes[HEADER_BYTES..]),
        );
        return Ok(());
    }
    each_run(bytes, |from, run| {
        if run.value > 0 {
            for index in from..from + run.len {
                set_dense(into, index, run.value.max(dense_register(into, index)));
            }
        }
    })
}

#[inline(always)]
fn merge_dense(into: &mut [u8], from: &[u8]) {
    for (ours, theirs) in into.as_chunks_mut::<3>().0.iter_mut().zip(from.as_chunks::<3>().0) {
        let (x, y) = (unpack(ours), unpack(theirs));
        let [a, b, c, d] = [x[0].max(y[0]), x[1].max(y[1]), x[2].max(y[2]), x[3].max(y[3])];
        // The compiler vectorizes byte stores, but not the store of a whole array.
        ours[0] = a | b << 6;
        ours[1] = b >> 2 | c << 4;
        ours[2] = c >> 4 | d << 2;
    }
}

/// The index and value of each non-zero register of a dense HyperLogLog, in order.
pub(crate) fn non_zero(bytes: &[u8]) -> impl Iterator<Item = (usize, u8)> {
    let blocks = bytes[HEADER_BYTES..].as_chunks::<BLOCK_BYTES>().0.iter().enumerate();
    let blocks = blocks.filter(|(_, block)| **block != [0; BLOCK_BYTES]);
    let registers = |(number, block): (usize, &[u8; BLOCK_BYTES])| {
        let values: [[u8; 4]; BLOCK_BYTES / 3] = std::array::from_fn(|at| unpack(&block.as_chunks().0[at]));
        (number * BLOCK_REGISTERS..).zip(values.into_iter().flatten())
    };
    blocks.flat_map(registers).filter(|(_, value)| *value > 0)
}

/// Converts to the dense encoding.
pub(crate) fn to_dense(bytes: &[u8]) -> Result<Vec<u8>, Corrupted> {
    if is_dense(bytes) {
        return Ok(bytes.to_vec());
    }
    let mut dense = vec![0; DENSE_BYTES];
    dense[..HEADER_BYTES].copy_from_slice(&bytes[..HEADER_BYTES]);
    dense[ENCODING_AT] = DENSE;
    merge(&mut dense, bytes)?;
    Ok(dense)
}

/// Raises a register to at least `value` and returns whether it changed. A sparse value that would exceed
/// `sparse_bytes_max` is converted to dense.
pub(crate) fn raise(bytes: &mut Vec<u8>, index: usize, value: u8, sparse_bytes_max: usize) -> Result<bool, Corrupted> {
    if !is_dense(bytes) {
        match raise_sparse(bytes, index, value, sparse_bytes_max)? {
            Some(has_changed) => return Ok(has_changed),
            None => *bytes = to_dense(bytes)?,
        }
    }
    let has_changed = dense_register(bytes, index) < value;
    if has_changed {
        set_dense(bytes, index, value);
        bytes[STALE_AT] |= STALE;
    }
    Ok(has_changed)
}

/// Returns `None` if the update requires the dense encoding.
fn raise_sparse(
    bytes: &mut Vec<u8>,
    index: usize,
    value: u8,
    sparse_bytes_max: usize,
) -> Result<Option<bool>, Corrupted> {
    let (mut before, mut at, mut first) = (HEADER_BYTES, HEADER_BYTES, 0);
    let (run, length) = loop {
        let (run, length) = Run::read(bytes, at).ok_or(Corrupted)?;
        if index < first + run.len {
            break (run, length);
        }
        (before, at, first) = (at, at + length, first + run.len);
    };
    if run.value >= value {
        return Ok(Some(false));
    }
    let mut split = Vec::with_capacity(5);
    Run { len: index - first, ..run }.write(&mut split);
    Run { value, len: 1 }.write(&mut split);
    Run { len: first + run.len - index - 1, ..run }.write(&mut split);
    let has_room = split.len() <= length || bytes.len() + split.len() - length <= sparse_bytes_max;
    if value > VALUE_MAX || !has_room {
        return Ok(None);
    }
    bytes.splice(at..at + length, split);
    join_equal(bytes, before);
    bytes[STALE_AT] |= STALE;
    Ok(Some(true))
}

/// Merges adjacent runs of equal value, examining `MERGED_AFTER` runs from `at`.
fn join_equal(bytes: &mut Vec<u8>, mut at: usize) {
    for _ in 0..MERGED_AFTER {
        let Some((run, length)) = Run::read(bytes, at) else { return };
        match Run::read(bytes, at + length) {
            Some((next, _)) if run.value > 0 && next.value == run.value && run.len + next.len <= VALUE_LEN_MAX => {
                let mut joined = Vec::with_capacity(1);
                Run { len: run.len + next.len, ..run }.write(&mut joined);
                bytes.splice(at..at + 2, joined);
            }
            _ => at += length,
        }
    }
}

/// Estimates the cardinality, with a standard error of 0.81 %.
pub(crate) fn estimate(counts: &Histogram) -> u64 {
    /// The largest possible register value is `Q + 1`.
    const Q: usize = (u64::BITS - INDEX_BITS) as usize;
    const ALPHA: f64 = 0.5 / std::f64::consts::LN_2;
    let m = COUNT as f64;
    let mut z = m * tau((m - f64::from(counts[Q + 1])) / m);
    for count in counts[1..=Q].iter().rev() {
        z = (z + f64::from(*count)) * 0.5;
    }
    z += m * sigma(f64::from(counts[0]) / m);
    (ALPHA * m * m / z).round() as u64
}

fn sigma(mut x: f64) -> f64 {
    if x == 1.0 {
        return f64::INFINITY;
    }
    let (mut y, mut z) = (1.0, x);
    loop {
        x *= x;
        let before = z;
        z += x * y;
        y += y;
        if z == before {
            return z;
        }
    }
}

fn tau(mut x: f64) -> f64 {
    if x == 0.0 || x == 1.0 {
        return 0.0;
    }
    let (mut y, mut z) = (1.0, 1.0 - x);
    loop {
        x = x.sqrt();
        let before = z;
        y *= 0.5;
        z -= (1.0 - x).powi(2) * y;
        if z == before {
            return z / 3.0;
        }
    }
}

/// Formats the runs of a sparse HyperLogLog for PFDEBUG DECODE.
pub(crate) fn format_runs(bytes: &[u8]) -> Result<String, Corrupted> {
    let mut text = Vec::new();
    each_run(bytes, |_, run| {
        text.push(match run.value {
            0 if run.len <= ZEROES_SHORT_MAX => format!("z:{}", run.len),
            0 => format!("Z:{}", run.len),
            value => format!("v:{value},{}", run.len),
        });
    })?;
    Ok(text.join(" "))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// For any input, both encodings hold the same registers and the estimate is close.
    #[test]
    fn both_encodings_agree_and_estimate_accurately() {
        let (mut sparse, mut dense) = (empty(), to_dense(&empty()).expect("the registers are valid"));
        for number in 1..=100_000_u64 {
            let (index, value) = index_and_rank(&number.to_le_bytes());
            let changed = raise(&mut sparse, index, value, 3000).expect("the registers are valid");
            assert_eq!(raise(&mut dense, index, value, 0), Ok(changed));
            if [1, 10, 100, 1000, 10_000, 100_000].contains(&number) {
                let counts = histogram(&sparse).expect("the registers are valid");
                assert_eq!(Ok(counts), histogram(&dense));
                let error = estimate(&counts).abs_diff(number);
                assert!(error <= number / 20 + u64::from(number >= 10), "{error} of {number}");
                assert!(number > 1000 || !is_dense(&sparse), "a small set stays sparse");
            }
        }
        assert!(is_dense(&sparse));
    }

    #[test]
    fn a_merge_keeps_the_larger_of_each_register() {
        let mut random = keyspace::Random::new(3);
        // One in this many registers is set: all, with every value; or few, so that the encoding stays sparse.
        for (ours, theirs) in [(1, 1), (1, 100), (100, 1), (100, 100)] {
            let mut expected = vec![0; COUNT];
            let [ours, theirs] = [ours, theirs].map(|one_in| {
                let mut bytes = empty();
                for (index, expected) in expected.iter_mut().enumerate() {
                    let value = random.below(if one_in == 1 { 64 } else { 33 }) as u8;
                    if random.below(one_in) == 0 {
                        raise(&mut bytes, index, value, 3000).unwrap();
                        *expected = value.max(*expected);
                    }
                }
                assert_eq!(is_dense(&bytes), one_in == 1);
                bytes
            });
            let mut union = to_dense(&ours).unwrap();
            merge(&mut union, &theirs).unwrap();
            assert!((0..COUNT).map(|index| dense_register(&union, index)).eq(expected.iter().copied()));
            assert!(non_zero(&union).eq(expected.iter().copied().enumerate().filter(|(_, value)| *value > 0)));
            let count = |value| expected.iter().filter(|other| usize::from(**other) == value).count() as u32;
            assert_eq!(histogram(&union), Ok(std::array::from_fn(count)));
        }
    }

    #[test]
    fn corrupt_runs_are_detected() {
        let whole = empty();
        for broken in [&whole[..16], &whole[..17], &[&whole[..], &[0]].concat()[..], &[&whole[..16], &[0x84]].concat()]
        {
            assert_eq!(histogram(broken), Err(Corrupted));
            assert_eq!(to_dense(broken), Err(Corrupted));
        }
        assert_eq!(raise(&mut whole[..17].to_vec(), 3, 1, 3000), Err(Corrupted));
    }

    #[test]
    fn adjacent_equal_runs_are_merged() {
        let mut bytes = empty();
        for index in [5, 7, 6, 4, 8] {
            assert_eq!(raise(&mut bytes, index, 2, 3000), Ok(true));
        }
        assert_eq!(format_runs(&bytes).as_deref(), Ok("z:4 v:2,4 v:2,1 Z:16375"));
    }
}
