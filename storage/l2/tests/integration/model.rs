//! A seeded simulation of a tier with eviction, clients, and a disk that reorders, fails, corrupts and misdirects
//! operations. A read may miss, but never returns a value that was replaced before the read started.

use std::collections::HashMap;

use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

use crate::rig::{self, End, Given, Name, Rig, small};
use l2::{DiskOp, Geometry, LookUp, PieceWrite, ReadId, Stats};

/// The default number of simulation runs; PINION_SEEDS overrides it.
const SEEDS: u64 = 300;
/// Regression: the last item of the queue stayed in an open buffer.
const LAST_QUEUED_SEED: u64 = 1_147_802_828;
const STEPS: usize = 3000;
const KEYS: usize = 60;

/// A write or a removal of a key.
struct Change {
    key: usize,
    expires_at_ms: Option<u64>,
}

struct World {
    rng: StdRng,
    rig: Rig,
    names: Vec<Name>,
    /// All changes so far. Each value encodes the number of its change.
    changes: Vec<Change>,
    /// By key: its latest change.
    last: Vec<usize>,
    /// By key: the value in memory and its access count.
    memory: HashMap<usize, (usize, u8)>,
    /// Requests waiting for a read: the key, and its latest change at the time of the request.
    waiting: HashMap<ReadId, Vec<(usize, usize)>>,
    /// Writes of killed processes that the kernel may still complete.
    late: Vec<PieceWrite>,
    values_seen: u64,
}

/// The value of a change: its number, then a pattern whose length depends on the number.
fn value_of(change: usize) -> Vec<u8> {
    let bytes = match change % 50 {
        0 => 130_000 + change * 7919 % 120_000,
        1..10 => 8 + change * 7919 % 60_000,
        _ => 8 + change * 31 % 3000,
    };
    let mut value = vec![change as u8; bytes];
    value[..8].copy_from_slice(&(change as u64).to_le_bytes());
    value
}

impl World {
    fn new(seed: u64) -> World {
        let mut rng = StdRng::seed_from_u64(seed);
        let mut options = small();
        options.geometry =
            Geometry { region_bytes: 1 << rng.random_range(18..20), region_count: rng.random_range(4..8) };
        options.buckets = [2, 8, 64][rng.random_range(0..3)];
        // In some runs, mask the hashes so that keys share an index tag or even the whole hash.
        let mask = [u64::MAX, u64::MAX, 0xffff_ffff_0000_0003, 0x7000_0000_0000_0001][rng.random_range(0..4)];
        let name = |number: usize| {
            let name = Name::new(u16::from(number.is_multiple_of(4)), &format!("key:{number}"));
            Name { hash: name.hash & mask, ..name }
        };
        World {
            rng,
            rig: if seed.is_multiple_of(3) { Rig::encrypted(options) } else { Rig::new(options) },
            names: (0..KEYS).map(name).collect(),
            changes: (0..KEYS).map(|key| Change { key, expires_at_ms: Some(0) }).collect(),
            last: (0..KEYS).collect(),
            memory: HashMap::new(),
            waiting: HashMap::new(),
            late: Vec::new(),
            values_seen: 0,
        }
    }

    /// A client changes a key; `None` removes it.
    fn change(&mut self, key: usize, expires_at_ms: Option<Option<u64>>) {
        self.last[key] = self.changes.len();
        self.changes.push(Change { key, expires_at_ms: expires_at_ms.unwrap_or(Some(0)) });
        self.memory.remove(&key);
        self.rig.tier.invalidate(&self.names[key].key());
        if expires_at_ms.is_some() {
            self.memory.insert(key, (self.last[key], 0));
        }
    }

    /// Checks a value returned for a key whose latest change was `since` at the time of the request.
    fn check_value(&mut self, key: usize, since: usize, value: &[u8]) -> usize {
        let change = u64::from_le_bytes(*value.first_chunk().unwrap()) as usize;
        let Change { key: written, expires_at_ms } = self.changes[change];
        assert_eq!((written, value), (key, &*value_of(change)), "a value that the key never had");
        assert!(change >= since, "an old value: that of change {change}, and {since} was there before");
        assert!(expires_at_ms.is_none_or(|at_ms| self.rig.now_ms < at_ms), "it has expired");
        self.values_seen += 1;
        change
    }

    fn get(&mut self, key: usize) {
        let since = self.last[key];
        if let Some((_, uses)) = self.memory.get_mut(&key) {
            *uses += 1;
            return;
        }
        let found = match self.rig.tier.look_up(&self.names[key].key(), true, self.rig.now_ms) {
            LookUp::Absent => return,
            LookUp::Found(item) => rig::value_of(&item),
            LookUp::Reading(read) => return self.waiting.entry(read).or_default().push((key, since)),
        };
        let change = self.check_value(key, since, &found);
        if self.rng.random() {
            self.memory.insert(key, (change, 1));
        }
    }

    fn evict(&mut self) {
        let mut keys: Vec<usize> = self.memory.keys().copied().collect();
        keys.sort_unstable();
        let key = keys[self.rng.random_range(0..keys.len())];
        let (change, uses) = self.memory.remove(&key).unwrap();
        let _ = self.rig.offer(&self.names[key], &value_of(change), self.changes[change].expires_at_ms, uses);
    }

    /// Completes one disk operation, often with a fault.
    fn end_one(&mut self) {
        self.rig.accept();
        if self.rig.under_way.is_empty() {
            return;
        }
        let which = self.rng.random_range(0..self.rig.under_way.len());
        let end = match self.rng.random_range(0..40) {
            0 => End::Failed(self.rng.random_range(0..64)),
            1 => End::Rotten(self.rng.random_range(0..1 << 21)),
            2 => {
                let blocks = self.rig.disk.len() / l2::BLOCK_BYTES;
                End::Misdirected((self.rng.random_range(0..blocks) * l2::BLOCK_BYTES) as u64)
            }
            _ => End::Whole,
        };
        let Some((read, given)) = self.rig.end(which, end) else { return };
        let waiting = self.waiting.remove(&read).unwrap_or_default();
        let Given::Value { value, promotes } = given else { return };
        for (key, since) in waiting {
            let change = self.check_value(key, since, &value);
            if promotes {
                assert_eq!(change, self.last[key], "what is promoted is the last value");
                self.memory.insert(key, (change, 0));
            }
        }
    }

    fn flush(&mut self, keyspace: u16) {
        self.rig.tier.flush(keyspace);
        self.forget(|name| name.keyspace == keyspace);
    }

    fn drop_slot(&mut self, key: usize) {
        let slot = rig::slot_of(&self.names[key].bytes);
        self.rig.tier.drop_slot(slot);
        self.forget(|name| rig::slot_of(&name.bytes) == slot);
    }

    fn forget(&mut self, is_gone: impl Fn(&Name) -> bool) {
        let gone: Vec<usize> = (0..KEYS).filter(|key| is_gone(&self.names[*key])).collect();
        for key in gone {
            self.last[key] = self.changes.len();
            self.changes.push(Change { key, expires_at_ms: Some(0) });
            self.memory.remove(&key);
        }
    }

    /// Kills the process or the machine. Each write in flight lands fully, partly, not at all, or after the next
    /// process has started.
    fn kill(&mut self) {
        self.rig.accept();
        for op in std::mem::take(&mut self.rig.under_way) {
            let DiskOp::Write(write) = op else { continue };
            if self.rng.random() {
                self.late.push(write);
                continue;
            }
            let written = self.rng.random_range(0..=write.bytes().len() / l2::BLOCK_BYTES) * l2::BLOCK_BYTES;
            self.rig.disk[write.at() as usize..][..written].copy_from_slice(&write.bytes()[..written]);
        }
        if self.rng.random_range(0..4) == 0 {
            self.late.clear();
            self.rig.reboot()
        } else {
            self.rig.kill()
        }
        self.memory.clear();
        self.waiting.clear();
    }

    fn end_late(&mut self) {
        if let Some(write) = self.late.pop() {
            self.rig.disk[write.at() as usize..][..write.bytes().len()].copy_from_slice(write.bytes());
        }
    }

    fn step(&mut self) {
        let key = self.rng.random_range(0..KEYS);
        let now_ms = self.rig.now_ms;
        match self.rng.random_range(0..1000) {
            0..120 => {
                let expires_at_ms = (key % 3 == 0).then(|| now_ms + self.rng.random_range(1..5000));
                self.change(key, Some(expires_at_ms));
            }
            120..140 => self.change(key, None),
            140..600 => self.get(key),
            600..950 => self.end_one(),
            950..980 => self.rig.now_ms += self.rng.random_range(1..100),
            980..995 => self.rig.tier.flush_buffers(),
            995 => self.end_late(),
            996 => self.drop_slot(key),
            997 => self.flush(key as u16 % 2),
            998 => self.kill(),
            _ => self.rig.now_ms += 4_000_000,
        }
        if self.memory.len() > KEYS / 4 {
            self.evict();
        }
        self.rig.tier.advance(self.rig.now_ms);
    }

    /// Completes all remaining operations.
    fn finish(&mut self) {
        self.rig.tier.flush_buffers();
        self.rig.settle();
        assert!(self.rig.tier.is_at_rest(), "something is pinned for ever");
    }
}

#[test]
fn no_read_returns_a_stale_value() {
    let mut all = Stats::default();
    let mut values_seen = 0;
    for seed in testkit::seeds(SEEDS).chain([LAST_QUEUED_SEED]) {
        let mut world = World::new(seed);
        let run = std::panic::AssertUnwindSafe(|| {
            (0..STEPS).for_each(|_| world.step());
            world.finish();
        });
        if let Err(panic) = std::panic::catch_unwind(run) {
            eprintln!("seed {seed}");
            std::panic::resume_unwind(panic);
        }
        values_seen += world.values_seen;
        let stats = world.rig.tier.stats();
        for (sum, figure) in [
            (&mut all.hits, stats.hits),
            (&mut all.reinserted, stats.reinserted),
            (&mut all.cancelled, stats.cancelled),
            (&mut all.displaced, stats.displaced),
            (&mut all.damaged, stats.damaged),
            (&mut all.mistaken, stats.mistaken),
            (&mut all.errors, stats.errors),
        ] {
            *sum += figure;
        }
    }
    println!("{values_seen} values, {all:?}");
    let happened = [all.hits, all.reinserted, all.cancelled, all.displaced, all.damaged, all.mistaken, all.errors];
    assert!(happened.iter().all(|count| *count > 0), "the seeds leave something out: {all:?}");
}
