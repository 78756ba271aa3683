//! Counts sampled reads in bounded memory, and encodes the keys that are read most.
//!
//! ```text
//!   "PINHOT01", then for each key, the hottest first: its length in 2 little-endian bytes, and the key
//! ```
//!
//! With a key file the list is encrypted like a snapshot. It holds no values, so an outdated list costs only queries.

use std::collections::HashMap;
use std::io::Read;

use durability::persistence::sealed::{self, Encryptor};
use l2::DataKey;

const MAGIC: &[u8] = b"PINHOT01";
/// The score of one read. Scores are halved for each list, so a read counts for a few lists.
const READ_SCORE: u32 = 16;
/// The memory of an entry besides its key.
const ENTRY_BYTES: usize = 48;

/// The size of the list.
#[derive(Clone, Copy)]
pub struct Capacity {
    pub keys: usize,
    pub bytes: usize,
}

/// Scores of keys. It holds up to twice its capacity.
#[derive(Default)]
pub struct HotKeys {
    scores: HashMap<Box<[u8]>, u32>,
    bytes: usize,
    /// A read was counted since the last list.
    pub has_changed: bool,
}

impl HotKeys {
    /// Counts the keys that the cores have sampled.
    pub fn count(&mut self, sample: &[u8], capacity: Capacity) {
        self.has_changed |= !sample.is_empty();
        split(sample).for_each(|key| self.add(key, READ_SCORE, capacity));
    }

    /// Adds a predecessor's list, below every key that has been read here.
    pub fn inherit<'k>(&mut self, keys: impl Iterator<Item = &'k [u8]>, capacity: Capacity) {
        keys.take(capacity.keys).for_each(|key| self.add(key, 1, capacity));
    }

    /// Encodes the list, and ages the scores.
    pub fn encode(&mut self, capacity: Capacity, key: Option<&DataKey>) -> Vec<u8> {
        let mut list = MAGIC.to_vec();
        for (key, _) in self.hottest(capacity) {
            list.extend_from_slice(&(key.len() as u16).to_le_bytes());
            list.extend_from_slice(key);
        }
        self.scores.values_mut().for_each(|score| *score /= 2);
        self.has_changed = false;
        let Some(key) = key else { return list };
        let mut sealed = Vec::new();
        let mut encryptor = Encryptor::begin(key, &mut sealed);
        encryptor.add(&list, &mut sealed);
        encryptor.end(&mut sealed);
        sealed
    }

    fn add(&mut self, key: &[u8], points: u32, capacity: Capacity) {
        if let Some(score) = self.scores.get_mut(key) {
            *score = score.saturating_add(points);
            return;
        }
        if self.scores.len() >= 2 * capacity.keys || self.bytes >= 2 * capacity.bytes {
            self.scores = self.hottest(capacity).into_iter().map(|(key, score)| (key.into(), score)).collect();
            self.bytes = self.scores.keys().map(|key| key.len() + ENTRY_BYTES).sum();
        }
        self.bytes += key.len() + ENTRY_BYTES;
        self.scores.insert(key.into(), points);
    }

    fn hottest(&self, capacity: Capacity) -> Vec<(&[u8], u32)> {
        let mut entries: Vec<(&[u8], u32)> = self.scores.iter().map(|(key, score)| (&key[..], *score)).collect();
        entries.sort_unstable_by_key(|(_, score)| std::cmp::Reverse(*score));
        let mut bytes = 0;
        let fits = |(key, _): &&(&[u8], u32)| {
            bytes += key.len() + ENTRY_BYTES;
            bytes <= capacity.bytes
        };
        let count = entries.iter().take(capacity.keys).take_while(fits).count();
        entries.truncate(count);
        entries
    }
}

/// Decrypts a list. The result is for `split`.
pub fn decode(object: &[u8], keys: &[DataKey]) -> Result<Vec<u8>, String> {
    let mut list = Vec::new();
    sealed::open(object, keys).and_then(|mut it| it.read_to_end(&mut list)).map_err(|error| error.to_string())?;
    list.starts_with(MAGIC).then(|| list.split_off(MAGIC.len())).ok_or_else(|| "its format is not known".to_owned())
}

/// The keys in a sequence of lengths and keys. A truncated last key is left out.
pub fn split(mut bytes: &[u8]) -> impl Iterator<Item = &[u8]> {
    std::iter::from_fn(move || {
        let (length, rest) = bytes.split_first_chunk()?;
        let key;
        (key, bytes) = rest.split_at_checked(u16::from_le_bytes(*length).into())?;
        Some(key)
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    const CAPACITY: Capacity = Capacity { keys: 2, bytes: 1000 };

    fn read(hot: &mut HotKeys, key: &str, count: usize) {
        hot.count(&[&(key.len() as u16).to_le_bytes(), key.as_bytes()].concat().repeat(count), CAPACITY);
    }

    #[test]
    fn the_hottest_keys_survive_a_scan_and_encryption() {
        let (mut hot, key) = (HotKeys::default(), DataKey([7; 32]));
        read(&mut hot, "warm-key", 2);
        read(&mut hot, "hot-key", 3);
        (0..1000).for_each(|number| read(&mut hot, &number.to_string(), 1));
        assert!(hot.scores.len() <= 2 * CAPACITY.keys);
        let object = hot.encode(CAPACITY, Some(&key));
        assert!(!object.windows(7).any(|it| it == b"hot-key") && decode(&object, &[]).is_err());
        let list = decode(&object, &[key]).unwrap();
        assert_eq!(split(&list).collect::<Vec<_>>(), [&b"hot-key"[..], b"warm-key"]);
        assert_eq!(split(&list[..list.len() - 1]).count(), 1);
    }
}
