//! In-memory SSD tiers for a single-core node. All items are evicted to them before each command, so every command has
//! to fetch its keys.
//!
//! Disk operations take no time: they are performed when a request waits for them.

use std::collections::BTreeSet;

use bytes::Bytes;
use cache::{Cache, FinishedRead, shard_count};
use l2::raw::Words;
use l2::{AdmissionOptions, DiskOp, Geometry, ReadId, Tier, TierOptions};

const OPTIONS: TierOptions = TierOptions {
    geometry: Geometry { region_bytes: 1 << 20, region_count: 64 },
    buckets: 1024,
    identity: 1,
    new_era: 1,
    is_encrypted: false,
    shard_count: 8,
    slot_of: cache::slot,
    admission: AdmissionOptions { ttl_ms_min: 0, bytes_per_second: None, seen_min: 1, pieces_max: 8 },
};

/// Eviction is skipped while heap values total more than this, because one of them may be too large for the SSD tier.
const VALUE_BYTES_MAX: u64 = 200_000;
/// Maximum number of maintenance steps to evict everything.
const STEPS_MAX: usize = 10_000;
/// A fake memory charge that exceeds any limit, and so evicts everything.
const EVICT_ALL_BYTES: u64 = 1 << 40;

/// Commands that depend on keys not named in their arguments, or report on memory. All keys are fetched back from the
/// SSD before they run.
const NEEDS_ALL_KEYS: &[&str] = &[
    "keys",
    "scan",
    "dbsize",
    "randomkey",
    "info",
    "exec",
    "swapdb",
    "debug",
    "cluster",
    "memory",
    "object",
    "config",
    "stats",
    "client",
    "pinion",
    "hotkeys",
    "flushall",
    "flushdb",
    "flush_all",
    "multi",
    "discard",
    "watch",
    "unwatch",
];

/// How long a command waits for its keys, in microseconds.
pub const TIMEOUT_US: u64 = 1_000_000;

/// The files of all shards, and every argument that may have been a key.
pub struct Disk {
    files: Vec<Vec<u8>>,
    names: BTreeSet<Bytes>,
    /// Reads never complete.
    pub is_hung: bool,
    /// Items are evicted and fetched only as the test says.
    pub is_manual: bool,
    hung: Vec<(usize, ReadId)>,
    evictions: usize,
}

impl Disk {
    /// Creates empty disks and attaches their tiers to `cache`.
    pub fn under(cache: &mut Cache) -> Disk {
        let count = shard_count(1);
        let tier = |_| Tier::open(&OPTIONS, Words::in_memory(l2::words_for(&OPTIONS)));
        cache.set_tiers((0..count).map(tier).collect(), TIMEOUT_US);
        let bytes = OPTIONS.geometry.file_bytes() as usize;
        Disk {
            files: (0..count).map(|_| vec![0; bytes]).collect(),
            names: BTreeSet::new(),
            is_hung: false,
            is_manual: false,
            hung: Vec::new(),
            evictions: 0,
        }
    }

    /// Evicts everything before a command. If the command needs all keys, returns the names to fetch instead.
    pub fn before(&mut self, cache: &mut Cache, args: &[Bytes]) -> Vec<Bytes> {
        if self.is_manual {
            return Vec::new();
        }
        let name = args[0].to_ascii_lowercase();
        if NEEDS_ALL_KEYS.iter().any(|command| command.as_bytes() == name) {
            return self.names.iter().cloned().collect();
        }
        self.names.extend(args[1..].iter().filter(|arg| arg.len() < 100).cloned());
        self.evict(cache);
        Vec::new()
    }

    fn evict(&mut self, cache: &mut Cache) {
        if cache.usage().heap_bytes > VALUE_BYTES_MAX {
            return;
        }
        for _ in 0..STEPS_MAX {
            if cache.usage().live_bytes == 0 {
                break;
            }
            cache.charge(EVICT_ALL_BYTES);
            cache.maintain();
        }
        cache.charge(0);
        // Every other time, leave the items in the write buffers.
        self.evictions += 1;
        if self.evictions.is_multiple_of(2) {
            cache.shards.observers.write_tiers();
        }
        while let Some((shard, op)) = cache.shards.next_disk_op() {
            self.carry(cache, shard, op);
        }
    }

    /// Performs disk operations until an awaited key arrives.
    pub fn wait(&mut self, cache: &mut Cache) -> FinishedRead {
        loop {
            let (shard, op) = cache.shards.next_disk_op().expect("an awaited key has a pending read");
            if let (true, DiskOp::Read { id, .. }) = (self.is_hung, &op) {
                return cache.give_up_disk_read(shard, *id, true).expect("a request waits for the read");
            }
            if let Some(arrival) = self.carry(cache, shard, op) {
                return arrival;
            }
        }
    }

    /// Abandons the hung reads, and lets new ones complete.
    pub fn end_hang(&mut self, cache: &mut Cache) {
        self.is_hung = false;
        for (shard, read) in self.hung.drain(..) {
            cache.give_up_disk_read(shard, read, true);
        }
    }

    /// Performs all pending disk operations. Returns false if none has completed.
    pub fn settle(&mut self, cache: &mut Cache) -> bool {
        let mut has_completed = false;
        cache.shards.advance_tiers();
        while let Some((shard, op)) = cache.shards.next_disk_op() {
            match op {
                DiskOp::Read { id, .. } if self.is_hung => self.hung.push((shard, id)),
                _ => {
                    self.carry(cache, shard, op);
                    has_completed = true;
                }
            }
        }
        has_completed
    }

    fn carry(&mut self, cache: &mut Cache, shard: usize, op: DiskOp) -> Option<FinishedRead> {
        match op {
            DiskOp::Read { id, at, bytes } => {
                let mut read = self.files[shard][at as usize..][..bytes].to_vec();
                cache.disk_read_done(shard, id, Some(&mut read))
            }
            DiskOp::Write(write) => {
                self.files[shard][write.at() as usize..][..write.bytes().len()].copy_from_slice(write.bytes());
                cache.shards.write_done(shard, write.id(), true);
                None
            }
        }
    }
}
