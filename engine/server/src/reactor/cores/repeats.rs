//! Finds the reads that repeat one in the same envelope, so that the owner of a hot key runs it once.
//!
//! Invariant: a read repeats another only if no request between them in the open batch may write its key. The batch is
//! atomic, so both would see the same value.

/// Keys share this many entries.
const ENTRY_COUNT: usize = 256;

#[derive(Clone, Copy, Default)]
struct Entry {
    hash: u64,
    /// The entry is valid while this is the table's generation.
    generation: u64,
    /// The read's index in its envelope.
    index: u32,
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
    /// The index of the last read of a key with this hash.
    #[inline]
    pub fn find(&self, hash: u64) -> Option<usize> {
        let entry = &self.entries[hash as usize % ENTRY_COUNT];
        (entry.hash == hash && entry.generation == self.generation).then_some(entry.index as usize)
    }

    /// Records a read.
    #[inline]
    pub fn add(&mut self, hash: u64, index: usize) {
        self.entries[hash as usize % ENTRY_COUNT] = Entry { hash, generation: self.generation, index: index as u32 };
    }

    /// Forgets the reads of the key with this hash, or with `None`, all reads.
    #[inline]
    pub fn forget(&mut self, hash: Option<u64>) {
        match hash {
            Some(hash) => self.entries[hash as usize % ENTRY_COUNT].generation = 0,
            None => self.generation += 1,
        }
    }
}
