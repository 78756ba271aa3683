//! Self-verifying values: their bytes derive from the key, so a reply can be checked without storing anything.
//!
//! A value is a hash of the key (8 bytes), its own length (4 bytes), its write number (4 bytes), and a slice of a fixed
//! random pool at an offset given by the hash. A shorter value is a prefix of that. This detects another key's value,
//! truncation and corruption, even if every write has a new size. The write number reveals stale values (see
//! `versions`).

use std::fs;
use std::str::FromStr;
use std::sync::Arc;

use harness::weights::Weights;
use rand::rngs::Xoshiro256PlusPlus;
use rand::{Rng, RngExt, SeedableRng};
use serde::Deserialize;

/// The number of possible offsets into the random pool; small enough for the pool to stay in the CPU's L2 cache.
const OFFSET_COUNT: usize = 64 * 1024;
const POOL_SEED: u64 = 0x9e37_79b9_7f4a_7c15;
const HEADER_BYTES: usize = 16;
/// The offset of the write number.
const VERSION_AT: usize = 12;
/// The largest value: the limit of a Redis bulk string.
pub const VALUE_BYTES_MAX: usize = 512 * 1024 * 1024;

/// The sizes of values, in bytes.
#[derive(Clone, Debug, PartialEq)]
pub struct Sizes {
    /// Smallest.
    pub min: usize,
    /// Largest.
    pub max: usize,
    choice: Choice,
}

/// How a size is chosen between the smallest and the largest.
#[derive(Clone, Debug, PartialEq)]
enum Choice {
    /// Uniform, drawn per write.
    Even,
    /// Log-uniform, drawn per write.
    Log,
    /// From a weighted list, drawn per write.
    List(Arc<List>),
    /// From a weighted list, fixed per key.
    ByKey(Arc<List>),
}

#[derive(Debug, PartialEq)]
struct List {
    /// The original argument.
    text: String,
    /// The minimum and maximum of each entry.
    sizes: Vec<(usize, usize)>,
    weights: Weights,
}

impl Sizes {
    /// Always `bytes`.
    pub fn fixed(bytes: usize) -> Sizes {
        Sizes::between(bytes, bytes)
    }

    /// Uniformly distributed sizes.
    pub fn between(min: usize, max: usize) -> Sizes {
        Sizes { min, max, choice: Choice::Even }
    }

    /// The size of the next write of `key`.
    #[inline]
    pub fn draw(&self, key: u64, rng: &mut Xoshiro256PlusPlus) -> usize {
        match &self.choice {
            Choice::Even if self.min == self.max => self.min,
            Choice::Even => rng.random_range(self.min..=self.max),
            Choice::Log => {
                let (low, high) = ((self.min.max(1) as f64).ln(), (self.max as f64 + 1.0).ln());
                (rng.random_range(low..high).exp() as usize).clamp(self.min, self.max)
            }
            Choice::List(list) => list.sizes[list.weights.at(rng.random::<f64>())].0,
            Choice::ByKey(list) => {
                // Use different bits from those that select the pool offset.
                let part = |key: u64| (mix(!key) >> 11) as f64 / (1_u64 << 53) as f64;
                let (low, high) = list.sizes[list.weights.at(part(key))];
                low + ((high - low) as f64 * part(!key)) as usize
            }
        }
    }

    fn of_list(list: List, by_key: bool) -> Result<Sizes, String> {
        let [min, max] = [
            list.sizes.iter().map(|(low, _)| *low).min().unwrap_or(0),
            list.sizes.iter().map(|(_, high)| *high).max().unwrap_or(0),
        ];
        if max > VALUE_BYTES_MAX {
            return Err(format!("values have at most {VALUE_BYTES_MAX} bytes"));
        }
        let list = Arc::new(list);
        Ok(Sizes { min, max, choice: if by_key { Choice::ByKey(list) } else { Choice::List(list) } })
    }

    /// Reads sizes and probabilities in CacheBench's format.
    fn read(path: &str) -> Result<Sizes, String> {
        #[derive(Deserialize)]
        #[serde(rename_all = "camelCase")]
        struct Content {
            val_size_range: Vec<f64>,
            val_size_range_probability: Vec<f64>,
        }
        let text = fs::read_to_string(path).map_err(|error| format!("{path}: {error}"))?;
        let content: Content = serde_json::from_str(&text).map_err(|error| format!("{path}: {error}"))?;
        let content_len = content.val_size_range_probability.len();
        let weights = Weights::new(content.val_size_range_probability);
        let weights = weights.ok_or_else(|| format!("{path}: valSizeRangeProbability must be positive"))?;
        let ends: Vec<usize> = content.val_size_range.iter().map(|size| *size as usize).collect();
        // With one more size than probabilities, the sizes are range boundaries.
        let sizes = match ends.len().checked_sub(content_len) {
            Some(0) => ends.iter().map(|size| (*size, *size)).collect(),
            Some(1) if ends.is_sorted() => ends.windows(2).map(|pair| (pair[0], pair[1])).collect(),
            _ => return Err(format!("{path}: valSizeRange and valSizeRangeProbability differ in length")),
        };
        Sizes::of_list(List { text: format!("file:{path}"), sizes, weights }, true)
    }
}

impl FromStr for Sizes {
    type Err = String;

    fn from_str(text: &str) -> Result<Sizes, String> {
        if let Some(path) = text.strip_prefix("file:") {
            return Sizes::read(path);
        }
        let is_weighted = text.contains(':') && !text.ends_with(":log");
        if text.contains(',') || is_weighted {
            let parts: Vec<(&str, &str)> =
                text.split(',').map(|part| part.split_once(':').unwrap_or((part, "1"))).collect();
            let size = |(size, _): &(&str, &str)| parse_bytes(size).map(|size| (size, size));
            let sizes = parts.iter().map(size).collect::<Result<Vec<(usize, usize)>, String>>()?;
            let weights = Weights::new(parts.iter().map(|(_, weight)| weight.parse().unwrap_or(f64::NAN)));
            let weights = weights.ok_or("expected BYTES[:WEIGHT],... with weights above 0")?;
            return Sizes::of_list(List { text: text.to_owned(), sizes, weights }, false);
        }
        let (range, choice) = match text.strip_suffix(":log") {
            Some(range) => (range, Choice::Log),
            None => (text, Choice::Even),
        };
        let (min, max) = range.split_once('-').unwrap_or((range, range));
        let sizes = Sizes { min: parse_bytes(min)?, max: parse_bytes(max)?, choice };
        if sizes.min > sizes.max || sizes.max > VALUE_BYTES_MAX {
            return Err(format!("expected MIN-MAX with MIN <= MAX <= {VALUE_BYTES_MAX}"));
        }
        Ok(sizes)
    }
}

impl std::fmt::Display for Sizes {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match &self.choice {
            Choice::Even | Choice::Log if self.min == self.max => write!(f, "{} B", self.min),
            Choice::Even => write!(f, "{}-{} B", self.min, self.max),
            Choice::Log => write!(f, "{}-{} B (log)", self.min, self.max),
            Choice::List(list) | Choice::ByKey(list) => f.write_str(&list.text),
        }
    }
}

/// Parses a number of bytes with an optional suffix k, m or g.
pub fn parse_bytes(text: &str) -> Result<usize, String> {
    let (digits, shift) = match text.as_bytes().last().map(u8::to_ascii_lowercase) {
        Some(b'k') => (&text[..text.len() - 1], 10),
        Some(b'm') => (&text[..text.len() - 1], 20),
        Some(b'g') => (&text[..text.len() - 1], 30),
        _ => (text, 0),
    };
    let number = digits.parse::<usize>().ok().and_then(|number| number.checked_mul(1 << shift));
    number.ok_or_else(|| format!("`{text}` is not a number of bytes (64, 4k, 1m)"))
}

/// Writes and checks values.
pub struct Values {
    pool: Box<[u8]>,
    min: usize,
    max: usize,
}

impl Values {
    /// Values of the given sizes; the same in every process.
    pub fn new(sizes: &Sizes) -> Values {
        let mut pool = vec![0; OFFSET_COUNT + sizes.max].into_boxed_slice();
        Xoshiro256PlusPlus::seed_from_u64(POOL_SEED).fill_bytes(&mut pool);
        Values { pool, min: sizes.min, max: sizes.max }
    }

    /// Appends the value of `key` with length `bytes` and write number `version`.
    pub fn write(&self, key: u64, version: u32, bytes: usize, out: &mut Vec<u8>) {
        let header = header(key, version, bytes);
        let prefix = bytes.min(HEADER_BYTES);
        out.extend_from_slice(&header[..prefix]);
        out.extend_from_slice(self.body(key, bytes - prefix));
    }

    /// Whether `value` is one that [`Values::write`] makes for `key`.
    pub fn is_right(&self, key: u64, value: &[u8]) -> bool {
        let prefix = value.len().min(HEADER_BYTES);
        let version = Values::version(value).unwrap_or(0);
        let known = if value.len() < HEADER_BYTES { prefix.min(VERSION_AT) } else { prefix };
        (self.min..=self.max).contains(&value.len())
            && value[..known] == header(key, version, value.len())[..known]
            && value[prefix..] == *self.body(key, value.len() - prefix)
    }

    /// The write number in a value; `None` if the value is too short.
    pub fn version(value: &[u8]) -> Option<u32> {
        Some(u32::from_le_bytes(*value.get(VERSION_AT..)?.first_chunk()?))
    }

    fn body(&self, key: u64, bytes: usize) -> &[u8] {
        let start = (mix(key) >> 32) as usize % OFFSET_COUNT;
        &self.pool[start..start + bytes]
    }
}

fn header(key: u64, version: u32, bytes: usize) -> [u8; HEADER_BYTES] {
    let mut header = [0; HEADER_BYTES];
    header[..8].copy_from_slice(&mix(key).to_le_bytes());
    header[8..VERSION_AT].copy_from_slice(&(bytes as u32).to_le_bytes());
    header[VERSION_AT..].copy_from_slice(&version.to_le_bytes());
    header
}

/// The finaliser of splitmix64, a bijection that spreads key numbers evenly.
fn mix(key: u64) -> u64 {
    let mut z = key.wrapping_add(0x9e37_79b9_7f4a_7c15);
    z = (z ^ (z >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    z = (z ^ (z >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    z ^ (z >> 31)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn value(values: &Values, key: u64, bytes: usize) -> Vec<u8> {
        let mut out = Vec::new();
        values.write(key, 7, bytes, &mut out);
        assert_eq!(out.len(), bytes);
        out
    }

    #[test]
    fn every_written_size_is_recognised() {
        let values = Values::new(&Sizes::between(0, 5000));
        for bytes in [0, 1, 7, 8, 11, 12, 13, 15, 16, 17, 64, 5000] {
            let value = value(&values, 42, bytes);
            assert!(values.is_right(42, &value), "{bytes}");
            assert_eq!(Values::version(&value), (bytes >= 16).then_some(7), "{bytes}");
        }
    }

    #[test]
    fn wrong_values_are_recognised() {
        let values = Values::new(&Sizes::between(0, 100));
        let right = value(&values, 1, 64);
        assert!(!values.is_right(2, &right), "another key's value");
        assert!(!values.is_right(1, &right[..63]), "truncated");
        let mut flipped = right.clone();
        flipped[63] ^= 1;
        assert!(!values.is_right(1, &flipped), "last byte changed");
        assert!(!Values::new(&Sizes::fixed(32)).is_right(1, &right), "size out of range");
    }

    #[test]
    fn sizes_stay_in_their_range() {
        let mut rng = Xoshiro256PlusPlus::seed_from_u64(1);
        for text in ["64", "16-1000", "16-1m:log", "0-3:log", "64,1k", "64:9,1k:1"] {
            let sizes: Sizes = text.parse().unwrap();
            for _ in 0..10_000 {
                let bytes = sizes.draw(5, &mut rng);
                assert!((sizes.min..=sizes.max).contains(&bytes), "{text}: {bytes}");
            }
        }
    }

    #[test]
    fn log_sizes_halve_at_the_geometric_mean() {
        let mut rng = Xoshiro256PlusPlus::seed_from_u64(1);
        let sizes: Sizes = "16-1m:log".parse().unwrap();
        let below = (0..10_000).filter(|_| sizes.draw(5, &mut rng) < 4096).count();
        assert!((4700..5300).contains(&below), "{below}");
    }

    #[test]
    fn listed_sizes_have_their_weights() {
        let mut rng = Xoshiro256PlusPlus::seed_from_u64(1);
        let sizes: Sizes = "64:9,1k:1".parse().unwrap();
        let large = (0..10_000).filter(|_| sizes.draw(5, &mut rng) == 1024).count();
        assert!((900..1100).contains(&large), "{large}");
    }

    #[test]
    fn sizes_of_a_file_belong_to_their_keys() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("sizes.json");
        fs::write(&path, r#"{"valSizeRange":[100,2000],"valSizeRangeProbability":[0.75,0.25]}"#).unwrap();
        let sizes: Sizes = format!("file:{}", path.display()).parse().unwrap();
        let mut rng = Xoshiro256PlusPlus::seed_from_u64(1);
        let drawn: Vec<usize> = (0..10_000).map(|key| sizes.draw(key, &mut rng)).collect();
        assert!((0..10_000).all(|key| sizes.draw(key, &mut rng) == drawn[key as usize]));
        let large = drawn.iter().filter(|size| **size == 2000).count();
        assert!((2300..2700).contains(&large), "{large}");
        fs::write(&path, r#"{"valSizeRange":[100,2000],"valSizeRangeProbability":[1]}"#).unwrap();
        let sizes: Sizes = format!("file:{}", path.display()).parse().unwrap();
        let mean = (0..10_000).map(|key| sizes.draw(key, &mut rng)).sum::<usize>() / 10_000;
        assert!((1000..1100).contains(&mean), "{mean}");
        fs::write(&path, r#"{"valSizeRange":[1],"valSizeRangeProbability":[1,1]}"#).unwrap();
        assert!(format!("file:{}", path.display()).parse::<Sizes>().is_err());
    }

    #[test]
    fn sizes_are_read_with_units() {
        assert_eq!("64".parse(), Ok(Sizes::fixed(64)));
        assert_eq!("16-1m".parse(), Ok(Sizes::between(16, 1 << 20)));
        for text in ["", "x", "9-1", "1g", "-", "4kb", "99999999999999999999g", "1:x", "1:0", "1,x"] {
            assert!(text.parse::<Sizes>().is_err(), "{text}");
        }
    }
}
