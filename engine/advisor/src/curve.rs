//! Hit ratios by size: a miniature for each `maxmemory`, and for each SSD tier behind the present one. The tuner's
//! candidates have miniatures here too.
//!
//! Invariants
//! - Only misses are sampled, and are divided by all reads, so a hot key does not skew a ratio.
//! - A miniature that misses what the server has stores it at once, because no client will.

use l1::{Order, Policy};
use status::advice::{CurvePoint, PRESENT};

use crate::Setup;
use crate::miniature::{COLUMNS, Id, Miniature, Row, Tick};
use crate::tuner::{CANDIDATES, Tuner};

/// The columns are the sizes, then the candidates, then the SSD tiers.
const SIZE_COLUMNS: usize = 2 * PRESENT + 1;
const MEMORY_COLUMNS: usize = SIZE_COLUMNS + CANDIDATES.len();
/// Eviction keeps items within this share of their memory.
pub const FILL: f64 = 0.9;
/// Without an SSD tier, sizes are around this multiple of `maxmemory`.
const SSD_FACTOR: u64 = 8;
const EXACT_KEYS_MIN: usize = 200;

/// The sizes on the curve: from an eighth to eight times, in steps of the square root of 2.
pub fn memory_sizes(maxmemory: u64) -> [u64; SIZE_COLUMNS] {
    std::array::from_fn(|at| (maxmemory as f64 * ((at as f64 - PRESENT as f64) / 2.0).exp2()) as u64)
}

/// The part of `maxmemory` that items cannot have.
#[derive(Clone, Copy, Debug, Default)]
pub struct Overhead {
    /// All of it.
    pub bytes: u64,
    /// What an empty server has too, up to 5/8 of any size. The rest grows with the size.
    pub fixed_bytes: u64,
}

/// One or more equal reads.
#[derive(Clone, Copy)]
pub struct Read {
    pub count: u32,
    /// How many real reads the first stands for.
    pub weight: f64,
    /// The expiry that a client would store the key with; `None` if the server does not have it.
    pub refill: Option<Tick>,
    /// The server had it in memory before the sample knew of it.
    pub is_inherited: bool,
}

pub struct Curve {
    pub rows: Vec<Row>,
    miniatures: [Miniature; COLUMNS],
    sizes: [u64; COLUMNS],
    misses: [f64; COLUMNS],
    /// The keys that the present size has evicted, for the caller to take.
    pub evicted: Vec<Id>,
    pub tuner: Tuner,
}

impl Curve {
    pub fn new(setup: &Setup) -> Curve {
        let order = match setup.policy {
            Policy::NoEviction => Order::S3Fifo,
            // A miniature cannot tell a read from a change.
            policy if !policy.counts_reads() => Order::Fifo,
            policy => policy.order(),
        };
        let ssd_bytes = if setup.ssd_bytes > 0 { setup.ssd_bytes } else { setup.maxmemory * SSD_FACTOR };
        let memory = memory_sizes(setup.maxmemory);
        let size = |at: usize| match at {
            ..SIZE_COLUMNS => memory[at],
            SIZE_COLUMNS..MEMORY_COLUMNS => memory[PRESENT],
            MEMORY_COLUMNS.. => (2 * ssd_bytes) >> (COLUMNS - 1 - at),
        };
        let miniature = |at| Miniature::new(at, if at < MEMORY_COLUMNS { order } else { Order::Fifo });
        let (mut miniatures, sizes): ([Miniature; _], _) = (std::array::from_fn(miniature), std::array::from_fn(size));
        miniatures[SIZE_COLUMNS..].iter_mut().zip(CANDIDATES).for_each(|(miniature, tuning)| miniature.tuning = tuning);
        let rows = Vec::with_capacity(setup.keys_max);
        Curve { rows, miniatures, sizes, misses: [0.0; _], evicted: Vec::new(), tuner: Tuner::new() }
    }

    /// Lets the tuner count reads, and has the sizes follow its choice. It does not choose from a rough sample.
    pub fn tune(&mut self, reads: u64, weight: f64) {
        let held = self.miniatures[PRESENT].len;
        if held < EXACT_KEYS_MIN && weight > 1.0 {
            self.tuner.discard_round();
        }
        self.tuner.advance(reads, weight, held);
        self.miniatures[..SIZE_COLUMNS].iter_mut().for_each(|miniature| miniature.tuning = self.tuner.tuning());
    }

    /// Scales the miniatures to the sampled `share` of the keys.
    pub fn scale(&mut self, share: f64, overhead: Overhead) {
        let usable = |size: u64| size.saturating_sub(overhead.fixed_bytes).max(size / 8 * 3).max(1) as f64;
        let present = self.sizes[PRESENT];
        let item_share = (present.saturating_sub(overhead.bytes) as f64 / usable(present)).min(1.0);
        for (at, miniature) in self.miniatures.iter_mut().enumerate() {
            let bytes = if at < MEMORY_COLUMNS { usable(self.sizes[at]) * item_share } else { self.sizes[at] as f64 };
            miniature.capacity = (bytes * FILL * share).round() as u64;
        }
    }

    pub fn read(&mut self, id: Id, Read { count, weight, refill, is_inherited }: Read, now: Tick) {
        self.tuner.note(std::array::from_fn(|at| self.miniatures[SIZE_COLUMNS + at].holds(&mut self.rows, id, now)));
        for at in 0..MEMORY_COLUMNS {
            if self.miniatures[at].holds(&mut self.rows, id, now) {
                self.miniatures[at].touch(&mut self.rows, id, count);
                continue;
            }
            if !is_inherited || at < PRESENT {
                self.misses[at] += weight;
            }
            for ssd in (MEMORY_COLUMNS..COLUMNS).filter(|_| at == PRESENT && !is_inherited) {
                self.misses[ssd] += if self.miniatures[ssd].holds(&mut self.rows, id, now) { 0.0 } else { weight };
            }
            if let Some(expiry) = refill {
                self.miniatures[at].insert(&mut self.rows, id, expiry);
                self.miniatures[at].touch(&mut self.rows, id, count - 1);
                self.make_room(at, now);
            }
        }
    }

    /// Stores what a client has missed, in the miniatures that have missed it too.
    pub fn fill(&mut self, id: Id, expiry: Tick, now: Tick) {
        for at in 0..MEMORY_COLUMNS {
            if !self.miniatures[at].holds(&mut self.rows, id, now) {
                self.miniatures[at].insert(&mut self.rows, id, expiry);
            }
            self.make_room(at, now);
        }
    }

    /// Changes a key. `is_renewed` means that its expiry has changed too.
    pub fn write(&mut self, id: Id, expiry: Tick, is_renewed: bool, now: Tick) {
        self.miniatures[MEMORY_COLUMNS..].iter_mut().for_each(|ssd| ssd.remove(&mut self.rows, id));
        for miniature in &mut self.miniatures[..MEMORY_COLUMNS] {
            if miniature.holds(&mut self.rows, id, now) {
                let expiry = if is_renewed { expiry } else { miniature.expiry(&mut self.rows, id) };
                miniature.touch(&mut self.rows, id, 1);
                miniature.set_expiry(&mut self.rows, id, expiry);
            }
        }
        self.fill(id, expiry, now);
    }

    pub fn resize(&mut self, id: Id, bytes: u32) {
        if self.rows[usize::from(id)].bytes != bytes {
            self.miniatures.iter_mut().for_each(|miniature| miniature.resize(&mut self.rows, id, bytes));
            self.rows[usize::from(id)].bytes = bytes;
        }
    }

    pub fn delete(&mut self, id: Id) {
        self.miniatures.iter_mut().for_each(|miniature| miniature.remove(&mut self.rows, id));
    }

    pub fn forget(&mut self, id: Id) {
        self.miniatures.iter_mut().for_each(|miniature| miniature.unlink(&mut self.rows, id));
    }

    pub fn expire(&mut self, id: Id, now: Tick) {
        self.miniatures.iter_mut().for_each(|miniature| _ = miniature.holds(&mut self.rows, id, now));
    }

    /// Multiplies the counts.
    pub fn decay(&mut self, factor: f64) {
        self.misses.iter_mut().for_each(|misses| *misses *= factor);
    }

    /// The points for memory and for the SSD. `is_whole` means that all keys are sampled.
    pub fn points(&self, reads: f64, is_whole: bool) -> (Vec<CurvePoint>, Vec<CurvePoint>) {
        let point = |(at, it): (usize, &Miniature)| CurvePoint {
            bytes: self.sizes[at],
            hit_ratio: crate::families::hit_ratio(self.misses[at], reads),
            is_full: it.has_evicted || it.capacity == 0,
            is_rough: !is_whole && it.len < EXACT_KEYS_MIN && it.capacity > 0,
        };
        let mut memory = Vec::from_iter(self.miniatures.iter().enumerate().map(point));
        let ssd = memory.split_off(MEMORY_COLUMNS);
        memory.truncate(SIZE_COLUMNS);
        (memory, ssd)
    }

    fn make_room(&mut self, at: usize, now: Tick) {
        while let Some((id, expiry)) = self.miniatures[at].evict(&mut self.rows) {
            if at != PRESENT || expiry <= now {
                continue;
            }
            self.evicted.push(id);
            for ssd in &mut self.miniatures[MEMORY_COLUMNS..] {
                if !ssd.holds(&mut self.rows, id, now) {
                    ssd.insert(&mut self.rows, id, expiry);
                    while ssd.evict(&mut self.rows).is_some() {}
                }
            }
        }
    }
}
