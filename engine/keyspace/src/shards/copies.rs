//! The owner's side of hot key copies: granting copies of strings to other cores, and ending them.
//!
//! ```text
//! key --hash--> bucket --> epoch, shared with all cores      a copy is valid while its bucket's epoch is unchanged
//! ```
//!
//! Invariant: whatever changes or removes an item advances its epoch first, on whichever core holds its shard. That is
//! before any reply, journal entry or notification, so a read that starts after one of these cannot use an old copy. A
//! write sends nothing and waits for nobody.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use item::{Class, Key};
use l1::Stored;

use super::{Busy, Shards};

/// Keys share this many epochs. A write ends the copies of the other keys in its bucket too, which is rare.
const BUCKET_COUNT: usize = 4096;
const WORD_BITS: usize = u64::BITS as usize;

/// The epochs of one core's keys. Only the core that holds its shards advances them.
#[derive(Clone, Debug)]
pub struct Epochs(pub Arc<[AtomicU64]>);

impl Epochs {
    /// The current epoch of the key with this hash.
    #[inline]
    pub fn of(&self, hash: u64) -> u64 {
        self.0[bucket(hash)].load(Ordering::Acquire)
    }
}

/// A string that another core may serve until its epoch changes.
#[derive(Clone, Copy, Debug)]
pub struct CopyGrant<'a> {
    /// The value.
    pub value: &'a [u8],
    /// Its memcached flags.
    pub flags: u32,
    /// Its expiry time, in Unix milliseconds.
    pub expires_at_ms: Option<u64>,
    /// The key's current epoch.
    pub epoch: u64,
}

/// The buckets in which a core has granted copies.
pub(super) struct Granted {
    /// The number of bits set in `buckets`. While it is 0, a write pays one comparison.
    count: usize,
    buckets: Box<[u64]>,
    epochs: Epochs,
}

impl Granted {
    pub fn new(core_count: usize) -> Granted {
        let count = if core_count > 1 { BUCKET_COUNT } else { 0 };
        let epochs = Epochs((0..count).map(|_| AtomicU64::new(0)).collect());
        Granted { count: 0, buckets: vec![0; count / WORD_BITS].into(), epochs }
    }

    /// Ends the copies of a key. Its hash is computed only if there are any copies.
    #[inline]
    pub fn end(&mut self, hash: impl FnOnce() -> u64) {
        if self.count > 0 {
            self.end_bucket(bucket(hash()));
        }
    }

    /// Ends all copies.
    pub fn end_all(&mut self) {
        if self.count > 0 {
            (0..BUCKET_COUNT).for_each(|bucket| self.end_bucket(bucket));
        }
    }

    #[inline]
    fn end_bucket(&mut self, bucket: usize) {
        let (word, bit) = (&mut self.buckets[bucket / WORD_BITS], 1 << (bucket % WORD_BITS));
        if *word & bit != 0 {
            *word &= !bit;
            self.count -= 1;
            let epoch = &self.epochs.0[bucket];
            epoch.store(epoch.load(Ordering::Relaxed) + 1, Ordering::Release);
        }
    }

    fn grant(&mut self, hash: u64) -> u64 {
        let (word, bit) = (&mut self.buckets[bucket(hash) / WORD_BITS], 1 << (bucket(hash) % WORD_BITS));
        self.count += usize::from(*word & bit == 0);
        *word |= bit;
        self.epochs.of(hash)
    }
}

impl Shards {
    /// The epochs of this core's keys.
    pub fn epochs(&self) -> &Epochs {
        &self.granted.epochs
    }

    /// Grants a copy of one of this core's keys, if it is a small string that only a change, or its own expiry time,
    /// can make invalid.
    pub fn grant_copy(&mut self, key: &Key<'_>) -> Option<CopyGrant<'_>> {
        if self.has_bans || self.has_cold_read() || self.flush_at_ms.is_some() || self.busy != Busy::No {
            return None;
        }
        let item = self.shards[self.index_of(key.place.slot)].peek(key, self.now_ms)?;
        let (record, Stored::Inline(value)) = (item.record, item.value) else { return None };
        (record.kind().class() == Class::String && record.block().bytes().is_empty()).then(|| CopyGrant {
            value,
            flags: record.flags(),
            expires_at_ms: record.expires_at_ms(),
            epoch: self.granted.grant(key.place.hash),
        })
    }
}

#[inline]
fn bucket(hash: u64) -> usize {
    (hash >> 20) as usize % BUCKET_COUNT
}
