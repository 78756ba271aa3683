//! Finds the reads that repeat one in the same envelope, so that the owner of a hot key runs it once.
//!
//! Invariant: a read repeats another only if it could have run right after it. The batch is atomic, so that holds if no
//! request between them may write the key, or if the read is its connection's first request in the batch.

use cache::CoreId;

/// Keys share this many entries.
const ENTRY_COUNT: usize = 256;

/// Where a read is in the open batch.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Read {
    /// The core that its envelope is for.
    pub core: CoreId,
    /// Its index in its envelope, and its offset there.
    pub index: u32,
    pub at: u32,
    /// The number of its run.
    pub run: u32,
}

#[derive(Clone, Copy, Default)]
struct Entry {
    hash: u64,
    /// The entry is valid while this is the table's generation.
    generation: u64,
    read: Read,
    /// A later request may write the key.
    is_outdated: bool,
}

/// The last read of each key in the open envelopes.
pub struct RecentReads {
    entries: Box<[Entry; ENTRY_COUNT]>,
    generation: u64,
}

impl Default for RecentReads {
    fn default() -> RecentReads {
        RecentReads { entries: Box::new([Entry::default(); ENTRY_COUNT]), generation: 1 }
    }
}

impl RecentReads {
    /// The last read of a key with this hash. With `may_precede_writes`, also if a write has followed it.
    #[inline]
    pub fn find(&self, hash: u64, may_precede_writes: bool) -> Option<Read> {
        let entry = &self.entries[hash as usize % ENTRY_COUNT];
        let is_usable = entry.hash == hash && entry.generation == self.generation;
        (is_usable && (may_precede_writes || !entry.is_outdated)).then_some(entry.read)
    }

    /// Records a read.
    #[inline]
    pub fn add(&mut self, hash: u64, read: Read) {
        self.entries[hash as usize % ENTRY_COUNT] =
            Entry { hash, generation: self.generation, read, is_outdated: false };
    }

    /// Records a request that may write the key with this hash, or with `None`, any key.
    #[inline]
    pub fn note_write(&mut self, hash: Option<u64>) {
        match hash {
            Some(hash) => self.entries[hash as usize % ENTRY_COUNT].is_outdated = true,
            None => self.clear(),
        }
    }

    /// Forgets all reads.
    #[inline]
    pub fn clear(&mut self) {
        self.generation += 1;
    }
}
