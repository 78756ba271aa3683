//! The heaviest keys of a stream, with their names.
//!
//! ```text
//! id, weight ---> Sketch ---> estimate ---> already listed?  add the exact weight
//!                                           heavier than the lightest?  replace it
//! ```
//!
//! Invariants
//! - It holds at most `COUNT_MAX` keys, and at most `SHOWN_BYTES_MAX` bytes of each name.
//! - Until the first decay, a key's weight is never below its true weight. It is never above the sketch's estimate, and
//!   halving both together preserves that.
//! - Nothing is allocated after construction, since names are stored inline.
//!
//! The keys are not kept in order, since that would slow down every request. Readers sort them.

use item::Keyspace;

/// The maximum number of keys.
pub const COUNT_MAX: usize = 64;
/// The maximum number of bytes stored of a key's name.
const SHOWN_BYTES_MAX: usize = 128;

/// A key's name, possibly truncated.
#[derive(Clone, Copy, Debug)]
pub struct Name {
    /// The key's database.
    pub keyspace: Keyspace,
    bytes: [u8; SHOWN_BYTES_MAX],
    /// The length before truncation.
    length: usize,
}

impl Name {
    /// Copies the first `SHOWN_BYTES_MAX` bytes of `key`.
    pub fn new(keyspace: Keyspace, key: &[u8]) -> Name {
        let mut bytes = [0; SHOWN_BYTES_MAX];
        let shown = key.len().min(SHOWN_BYTES_MAX);
        bytes[..shown].copy_from_slice(&key[..shown]);
        Name { keyspace, bytes, length: key.len() }
    }

    /// The name for display, with a note on any omitted bytes.
    pub fn shown(&self) -> Vec<u8> {
        let mut shown = self.bytes[..self.length.min(SHOWN_BYTES_MAX)].to_vec();
        if let Some(more @ 1..) = self.length.checked_sub(SHOWN_BYTES_MAX) {
            shown.extend_from_slice(format!("... ({more} more bytes)").as_bytes());
        }
        shown
    }
}

/// One of the heaviest keys.
#[derive(Debug)]
pub struct Entry {
    /// The key.
    pub name: Name,
    /// Requests per second at the end of the last window; 0 until then.
    pub rate: u64,
    /// Whether the key has raised an alert, and its rate has not dropped since.
    pub is_over: bool,
}

/// The heaviest keys.
#[derive(Debug)]
pub struct Top {
    count_max: usize,
    /// A lower bound of all weights while the list is full.
    floor: u64,
    /// IDs and weights are separate from the entries, because every sampled key scans them.
    ids: Vec<u64>,
    weights: Vec<u64>,
    entries: Vec<Entry>,
}

impl Top {
    /// Allocates space for `count_max` keys.
    pub fn new(count_max: usize) -> Top {
        assert!((1..=COUNT_MAX).contains(&count_max), "count_max is out of range");
        Top {
            count_max,
            floor: 0,
            ids: Vec::with_capacity(count_max),
            weights: Vec::with_capacity(count_max),
            entries: Vec::with_capacity(count_max),
        }
    }

    /// Adds to a listed key's weight, or inserts the key if its `estimate`, which includes `added`, is among the
    /// largest.
    pub fn note(&mut self, id: u64, added: u64, estimate: u64, name: impl FnOnce() -> Name) {
        // The common case: the key is too light to enter the list. Nor can it already be in it, since a listed key's
        // weight is at least `floor` and never exceeds its estimate.
        if self.ids.len() == self.count_max && estimate < self.floor {
            return;
        }
        if let Some(at) = self.ids.iter().position(|&other| other == id) {
            self.weights[at] = self.weights[at].saturating_add(added);
            return;
        }
        if self.ids.len() < self.count_max {
            self.ids.push(id);
            self.weights.push(estimate);
            self.entries.push(Entry { name: name(), rate: 0, is_over: false });
            return;
        }
        let (at, &lightest) =
            self.weights.iter().enumerate().min_by_key(|(_, weight)| **weight).expect("it holds at least one");
        self.floor = lightest;
        if estimate > lightest {
            self.ids[at] = id;
            self.weights[at] = estimate;
            self.entries[at] = Entry { name: name(), rate: 0, is_over: false };
        }
    }

    /// Heap memory in bytes.
    pub fn held_bytes(&self) -> usize {
        self.count_max * (2 * size_of::<u64>() + size_of::<Entry>())
    }

    /// Halves all weights `times` times, and removes keys whose weight reaches zero.
    pub fn decay(&mut self, times: u32) {
        self.floor = self.floor.checked_shr(times).unwrap_or(0);
        for at in (0..self.ids.len()).rev() {
            self.weights[at] = self.weights[at].checked_shr(times).unwrap_or(0);
            if self.weights[at] == 0 {
                self.ids.swap_remove(at);
                self.weights.swap_remove(at);
                self.entries.swap_remove(at);
            }
        }
    }

    /// All entries as (ID, weight, entry), unordered.
    pub fn iter(&self) -> impl Iterator<Item = (u64, u64, &Entry)> {
        self.ids.iter().zip(&self.weights).zip(&self.entries).map(|((&id, &weight), entry)| (id, weight, entry))
    }

    /// All entries with their weights, for modification.
    pub fn iter_mut(&mut self) -> impl Iterator<Item = (u64, &mut Entry)> {
        self.weights.iter().copied().zip(&mut self.entries)
    }
}

/// A key and its weight, on one core or on all.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct HotKey {
    /// The key's hash, which is the same on every core.
    pub id: u64,
    /// The key's database index.
    pub database: usize,
    /// The key. A very long one is truncated, with a note on the omitted bytes.
    pub key: Vec<u8>,
    /// Requests per second, nanoseconds or bytes, depending on the list.
    pub weight: u64,
}

/// Merges the lists of several cores by summing each key's weights. Returns the `count_max` heaviest, in descending
/// order.
///
/// If a core does not list a key, the sum lacks that core's share, which is at most its smallest listed weight.
pub(crate) fn merge(parts: impl IntoIterator<Item = Vec<HotKey>>, count_max: usize) -> Vec<HotKey> {
    let mut all: Vec<HotKey> = parts.into_iter().flatten().collect();
    all.sort_by_key(|key| (key.database, key.id));
    let mut merged: Vec<HotKey> = Vec::with_capacity(all.len());
    for key in all {
        match merged.last_mut() {
            Some(last) if (last.database, last.id) == (key.database, key.id) => {
                last.weight = last.weight.saturating_add(key.weight);
            }
            Some(_) | None => merged.push(key),
        }
    }
    merged.sort_by(|a, b| b.weight.cmp(&a.weight).then_with(|| a.key.cmp(&b.key)));
    merged.truncate(count_max);
    merged
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::stats::hot::sketch::Sketch;
    use crate::stats::hot::zipf::{self, Zipf};

    const DISTINCT: usize = 100_000;
    const STREAM: usize = 1_000_000;

    /// A sketch and its heaviest keys.
    struct Part(Sketch, Top);

    impl Part {
        fn new() -> Part {
            Part(Sketch::new(2048), Top::new(COUNT_MAX))
        }

        fn note(&mut self, rank: usize) {
            let estimate = self.0.add(zipf::id(rank), 1);
            self.1.note(zipf::id(rank), 1, estimate, || Name::new(Keyspace(0), &zipf::key(rank)));
        }

        fn listed(&self) -> Vec<HotKey> {
            let key =
                |(id, weight, entry): (u64, u64, &Entry)| HotKey { id, database: 0, key: entry.name.shown(), weight };
            self.1.iter().map(key).collect()
        }

        fn lightest(&self) -> u64 {
            self.1.iter().map(|(_, weight, _)| weight).min().expect("it is full")
        }
    }

    #[test]
    fn the_heaviest_of_a_million_are_found_in_order() {
        let (mut part, mut truth) = (Part::new(), vec![0u64; DISTINCT]);
        for rank in Zipf::new(DISTINCT, 1).take(STREAM) {
            truth[rank] += 1;
            part.note(rank);
        }
        let found = merge([part.listed()], 10);
        for (rank, key) in found.iter().enumerate() {
            assert_eq!(key.key, zipf::key(rank));
            assert!((truth[rank]..truth[rank] + truth[rank] / 50).contains(&key.weight), "{rank}: {}", key.weight);
        }
    }

    #[test]
    fn merged_partitions_match_a_single_sketch() {
        let mut parts: Vec<Part> = (0..4).map(|_| Part::new()).collect();
        let (mut whole, mut truth) = (Part::new(), vec![0u64; DISTINCT]);
        for (step, rank) in Zipf::new(DISTINCT, 2).take(STREAM).enumerate() {
            truth[rank] += 1;
            whole.note(rank);
            parts[step % 4].note(rank);
        }
        let missing_max: u64 = parts.iter().map(Part::lightest).sum();
        let found = merge(parts.iter().map(Part::listed), 10);
        let expected = merge([whole.listed()], 10);
        for (rank, (key, whole)) in found.iter().zip(&expected).enumerate() {
            assert_eq!(key.key, whole.key, "{rank}");
            let bounds = truth[rank].saturating_sub(missing_max)..=truth[rank] + truth[rank] / 50;
            assert!(bounds.contains(&key.weight), "{rank}: {} not in {bounds:?}", key.weight);
        }
    }

    #[test]
    fn merging_adds_up_within_a_database_only() {
        let key = |id, database, weight| HotKey { id, database, key: vec![id as u8], weight };
        let merged = merge([vec![key(1, 0, 5), key(2, 0, 7)], vec![key(1, 0, 4), key(1, 3, 6)], vec![]], 10);
        assert_eq!(merged, [key(1, 0, 9), key(2, 0, 7), key(1, 3, 6)]);
        assert_eq!(merge([merged], 1), [key(1, 0, 9)]);
        assert_eq!(merge([], 5), []);
    }

    #[test]
    fn heavier_keys_replace_lighter_ones_and_decay_removes_keys() {
        let mut top = Top::new(2);
        let note = |top: &mut Top, id, added, estimate| top.note(id, added, estimate, || Name::new(Keyspace(0), b"k"));
        note(&mut top, 1, 1, 1);
        note(&mut top, 2, 8, 8);
        note(&mut top, 3, 1, 1);
        let held = |top: &Top| top.iter().map(|(id, weight, _)| (id, weight)).collect::<Vec<_>>();
        assert_eq!(held(&top), [(1, 1), (2, 8)], "an equal weight does not replace a key");
        note(&mut top, 3, 1, 2);
        assert_eq!(held(&top), [(3, 2), (2, 8)]);
        top.decay(2);
        assert_eq!(held(&top), [(2, 2)]);
    }

    #[test]
    fn long_keys_are_truncated() {
        for (length, expected) in [(0, 0), (1, 1), (SHOWN_BYTES_MAX, SHOWN_BYTES_MAX)] {
            assert_eq!(Name::new(Keyspace(0), &vec![b'k'; length]).shown(), vec![b'k'; expected]);
        }
        let shown = Name::new(Keyspace(0), &vec![b'k'; 1000]).shown();
        assert_eq!(shown, [&vec![b'k'; SHOWN_BYTES_MAX][..], b"... (872 more bytes)"].concat());
    }
}
