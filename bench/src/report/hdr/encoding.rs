//! Decodes HdrHistogram's binary encodings from Base64. All numbers are big-endian, with these sizes in bytes:
//!
//! ```text
//! V0          cookie 4, digits 4, lowest 8, highest 8, total 8, counts of 2, 4 or 8
//! V1          cookie 4, length 4, offset 4, digits 4, lowest 8, highest 8, scale 8, counts of 2, 4 or 8
//! V2          as V1, but counts are ZigZag LEB128, and -N stands for N empty buckets
//! compressed  cookie 4, length 4, one of the above in zlib
//! double      cookie 4, digits 4, range 8, one of the above, whose values are multiplied by its scale
//! ```
//!
//! The `hdrhistogram` crate is not used here: it reads only V2 integers, and allocates whatever a header asks for.

use std::io::Read as _;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD_NO_PAD;
use flate2::read::ZlibDecoder;

use crate::report::samples::Samples;

/// The largest inflated histogram. Five digits over the whole range of values take 47 MiB.
pub const INFLATED_BYTES_MAX: usize = 64 << 20;
/// The most distinct latencies that a file may have.
pub const VALUES_MAX: usize = 2_000_000;
/// The error for input beyond these limits.
pub const TOO_LARGE: &str = "exceeds the limits for histograms: split the log, or record fewer digits";

const DAMAGED: &str = "has no complete HdrHistogram: copy the file again, or remove the line";
/// What a bucket that is not empty takes from the budget: its size in memory.
const BUCKET_BYTES: usize = 16;
const DIGITS_MAX: u64 = 5;
/// V0 and V1 consist mostly of empty buckets, which are skipped in runs of this length.
const ZEROS: [u8; 128] = [0; 128];

/// The bits of a cookie that give the size of a count.
const WORD_BITS: u64 = 0xf0;
const V0: u64 = 0x1c84_9308;
const V1: u64 = 0x1c84_9301;
const V2: u64 = 0x1c84_9303;
const COMPRESSED: [u64; 3] = [V0 + 1, V1 + 1, V2 + 1];
const DOUBLE: [u64; 2] = [0x0c72_124e, 0x0c72_124f];

type Decoded<T> = Result<T, &'static str>;

/// Decodes the histograms of one file.
pub struct Decoder {
    /// Microseconds per recorded unit.
    pub unit_us: f64,
    /// How much the remaining histograms may inflate to, which bounds the time that a file takes.
    pub budget_bytes: usize,
}

impl Decoder {
    /// Each request counts with the highest value of its bucket, as in the output of HdrHistogram's tools.
    ///
    /// # Errors
    /// The histogram is damaged or too large. The text completes a sentence about the histogram's line.
    pub fn decode(&mut self, encoded: &str) -> Decoded<Samples> {
        let bytes = STANDARD_NO_PAD.decode(encoded.trim().trim_end_matches('=')).map_err(|_| DAMAGED)?;
        let is_double = DOUBLE.contains(&Fields(&bytes).number(4)?);
        let mut fields = Fields(&bytes);
        fields.take(if is_double { 16 } else { 0 })?;
        if !COMPRESSED.contains(&(Fields(fields.0).number(4)? & !WORD_BITS)) {
            return self.samples(fields, is_double);
        }
        fields.take(8)?;
        let (mut inflated, limit) = (Vec::new(), INFLATED_BYTES_MAX.min(self.budget_bytes));
        let read = ZlibDecoder::new(fields.0).take(limit as u64 + 1).read_to_end(&mut inflated);
        self.spend(inflated.len())?;
        match read {
            Ok(length) if length > limit => Err(TOO_LARGE),
            Ok(_) => self.samples(Fields(&inflated), is_double),
            Err(_) => Err(DAMAGED),
        }
    }

    fn spend(&mut self, bytes: usize) -> Decoded<()> {
        let left = self.budget_bytes.checked_sub(bytes);
        self.budget_bytes = left.unwrap_or(0);
        left.map(drop).ok_or(TOO_LARGE)
    }

    fn samples(&mut self, mut fields: Fields<'_>, is_double: bool) -> Decoded<Samples> {
        let header = Header::read(&mut fields)?;
        let scale = self.unit_us * if is_double { header.scale } else { 1.0 };
        let mut counts = Fields(fields.take(header.counts_bytes)?);
        let (mut samples, mut index) = (Samples::default(), 0_u64);
        while !counts.0.is_empty() {
            if let Some(rest) = counts.0.strip_prefix(&ZEROS) {
                index = index.saturating_add((ZEROS.len() / header.word_bytes.unwrap_or(1)) as u64);
                counts.0 = rest;
                continue;
            }
            let count = match header.word_bytes {
                Some(bytes) => i64::try_from(counts.number(bytes)?).map_err(|_| DAMAGED)?,
                None => counts.zigzag()?,
            };
            if count > 0 {
                let us = header.highest_value(index).ok_or(DAMAGED)? as f64 * scale;
                if !us.is_finite() || scale <= 0.0 {
                    return Err(DAMAGED);
                }
                samples.record(us, count.unsigned_abs());
                self.spend(if samples.iter().len() > VALUES_MAX { usize::MAX } else { BUCKET_BYTES })?;
            }
            index = index.saturating_add(count.min(-1).unsigned_abs());
        }
        Ok(samples)
    }
}

struct Header {
    /// `None` for counts of variable length.
    word_bytes: Option<usize>,
    counts_bytes: usize,
    /// Each doubling of the value has 2 to the power of this many buckets.
    precision_bits: u32,
    /// The narrowest buckets are 2 to the power of this wide.
    unit_bits: u32,
    scale: f64,
}

impl Header {
    fn read(fields: &mut Fields<'_>) -> Decoded<Header> {
        let cookie = fields.number(4)?;
        let word_bytes = match (cookie & !WORD_BITS, (cookie >> 4) & 0xe) {
            (V0 | V1, bytes @ (2 | 4 | 8)) => Some(bytes as usize),
            (V2, _) => None,
            _ => return Err(DAMAGED),
        };
        let (length, digits, lowest, scale) = if cookie & !WORD_BITS == V0 {
            let [digits, lowest, _highest, _total] = fields.numbers([4, 8, 8, 8])?;
            (fields.0.len() as u64, digits, lowest, 1.0)
        } else {
            let [length, _offset, digits, lowest, _highest, scale] = fields.numbers([4, 4, 4, 8, 8, 8])?;
            (length, digits, lowest, f64::from_bits(scale))
        };
        if digits > DIGITS_MAX {
            return Err(DAMAGED);
        }
        let precision_bits = 10_u32.pow(digits as u32).next_power_of_two().ilog2();
        let unit_bits = lowest.max(1).ilog2();
        Ok(Header { word_bytes, counts_bytes: length as usize, precision_bits, unit_bits, scale })
    }

    /// The highest value of the bucket at `index`; `None` if it exceeds 64 bits.
    fn highest_value(&self, index: u64) -> Option<u64> {
        let doublings = (index >> self.precision_bits).saturating_sub(1);
        let step = index - (doublings << self.precision_bits);
        let width = 1_u64.checked_shl(u32::try_from(doublings).ok()?.checked_add(self.unit_bits)?)?;
        Some((step + 1).checked_mul(width)? - 1)
    }
}

/// Bytes that are not read yet.
struct Fields<'a>(&'a [u8]);

impl<'a> Fields<'a> {
    fn take(&mut self, bytes: usize) -> Decoded<&'a [u8]> {
        self.0.split_off(..bytes).ok_or(DAMAGED)
    }

    fn number(&mut self, bytes: usize) -> Decoded<u64> {
        Ok(self.take(bytes)?.iter().fold(0, |number, byte| number << 8 | u64::from(*byte)))
    }

    fn numbers<const COUNT: usize>(&mut self, sizes: [usize; COUNT]) -> Decoded<[u64; COUNT]> {
        let mut numbers = [0; COUNT];
        for (number, bytes) in numbers.iter_mut().zip(sizes) {
            *number = self.number(bytes)?;
        }
        Ok(numbers)
    }

    /// Up to eight bytes carry 7 bits each, and a ninth carries 8.
    fn zigzag(&mut self) -> Decoded<i64> {
        let mut bits = 0;
        for at in 0..9 {
            let byte = self.number(1)?;
            bits |= (if at < 8 { byte & 0x7f } else { byte }) << (7 * at);
            if byte < 0x80 {
                break;
            }
        }
        Ok((bits >> 1) as i64 ^ -((bits & 1) as i64))
    }
}

#[cfg(test)]
mod tests {
    use std::io::Write as _;

    use base64::engine::general_purpose::STANDARD;
    use flate2::Compression;
    use flate2::write::ZlibEncoder;
    use hdrhistogram::Histogram;
    use hdrhistogram::serialization::{Serializer as _, V2Serializer};

    use super::*;

    /// Numbers with their sizes in bytes.
    fn bytes(fields: &[(u64, usize)]) -> Vec<u8> {
        fields.iter().flat_map(|(number, size)| number.to_be_bytes()[8 - size..].to_vec()).collect()
    }

    /// A histogram of one digit, whose buckets are 1 wide up to 31, and 2 wide up to 63.
    fn plain(version: u64, word_bytes: u64, counts: &[u8]) -> Vec<u8> {
        let (cookie, length) = ((version | word_bytes << 4, 4), (counts.len() as u64, 4));
        let header = match version {
            V0 => bytes(&[cookie, (1, 4), (1, 8), (1000, 8), (0, 8)]),
            _ => bytes(&[cookie, length, (0, 4), (1, 4), (1, 8), (1000, 8), (0.25_f64.to_bits(), 8)]),
        };
        [&header, counts].concat()
    }

    fn compressed(version: u64, plain: &[u8]) -> Vec<u8> {
        let mut zlib = ZlibEncoder::new(Vec::new(), Compression::fast());
        zlib.write_all(plain).unwrap();
        let zlib = zlib.finish().unwrap();
        [bytes(&[(version + 1, 4), (zlib.len() as u64, 4)]), zlib].concat()
    }

    fn decode(bytes: &[u8], budget_bytes: usize) -> Decoded<Vec<(f64, u64)>> {
        Ok(Decoder { unit_us: 1.0, budget_bytes }.decode(&STANDARD.encode(bytes))?.iter().collect())
    }

    #[test]
    fn every_version_and_word_size_is_decoded() {
        for (version, word) in [V0, V1].into_iter().flat_map(|version| [2, 4, 8].map(|word| (version, word))) {
            let mut counts = [(0, word as usize); 100];
            (counts[33].0, counts[99].0) = (7, 300);
            let integers = compressed(version, &plain(version, word, &bytes(&counts)));
            assert_eq!(decode(&integers, 1000), Ok(vec![(35.0, 7), (639.0, 300)]), "{version:x}, {word}");
            for length in 0..integers.len() {
                assert_eq!(decode(&integers[..length], 1000), Err(DAMAGED), "{version:x}, {word}, {length}");
            }
        }
        let doubles = [bytes(&[(DOUBLE[1], 4), (1, 4), (1000, 8)]), compressed(V2, &plain(V2, 1, &[15, 4]))];
        assert_eq!(decode(&doubles.concat(), 1000), Ok(vec![(2.0, 2)]));
    }

    #[test]
    fn buckets_are_those_of_the_hdrhistogram_crate() {
        for (lowest, digits) in [(1, 0), (1, 1), (1000, 2), (10, 3), (1, 4)] {
            let mut histogram = Histogram::<u64>::new_with_bounds(lowest, 1 << 40, digits).unwrap();
            (0..25).for_each(|power| histogram.record_n(3_u64.pow(power), 6_u64.pow(power)).unwrap());
            let mut bytes = Vec::new();
            V2Serializer::new().serialize(&histogram, &mut bytes).unwrap();
            let expected = histogram.iter_recorded().map(|it| (it.value_iterated_to() as f64, it.count_at_value()));
            assert_eq!(decode(&bytes, 1000), Ok(expected.collect()), "{lowest}, {digits}");
        }
    }

    #[test]
    fn input_beyond_the_limits_is_refused() {
        assert_eq!(decode(&compressed(V0, &plain(V0, 8, &[0; 1000])), 1000), Err(TOO_LARGE));
        assert_eq!(decode(&plain(V2, 1, &[2; 100]), 1000), Err(TOO_LARGE));
        assert_eq!(decode(&plain(V2, 1, &[[0xff; 9].as_slice(), &[2]].concat()), 1000), Err(DAMAGED));
    }
}
