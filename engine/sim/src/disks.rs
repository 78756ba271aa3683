//! Simulated SSD files in memory. All cores share them, since shards move between cores.
//!
//! ```text
//! begin --------> in flight --later, in any order--> performed --> the ring's completion
//!   may hang, for long or until `heal`                 may fail, or be short, torn, misdirected or corrupted
//! ```
//!
//! Healthy disks only add latency, so clients must see the same results as with enough memory. Failing disks inject all
//! the faults above.

use std::cell::RefCell;
use std::rc::Rc;

use cache::Cache;
use l2::raw::Words;
use l2::{AdmissionOptions, DataKey, Geometry, Salt, Tier, TierOptions};
use rand::RngExt;
use rand::rngs::StdRng;
use reactor::{Disk, DiskLimits, QueueLimit};
use uring::{Errno, Event, FileHandle, Op, Token};

use crate::fault_rates::pick;
use crate::trace;

/// The unit of atomic writes.
const SECTOR_BYTES: usize = 512;
const EIO: Errno = Errno(5);
const ENOSPC: Errno = Errno(28);

/// A tier's geometry and index bucket count, large enough for all that a run writes, so that nothing is dropped.
const ROOMY: (Geometry, usize) = (Geometry { region_bytes: 1 << 20, region_count: 32 }, 1 << 10);
/// For values of megabytes, files have this many times the regions and buckets.
const ENLARGEMENT: u32 = 16;
/// A geometry and bucket count so small that regions are reused and index entries are overwritten.
const TIGHT: (Geometry, usize) = (Geometry { region_bytes: 1 << 18, region_count: 4 }, 2);

/// The contents of each shard's file, and fault counters.
struct Disks {
    files: Vec<Vec<u8>>,
    geometry: Geometry,
    buckets: usize,
    is_encrypted: bool,
    /// The file and offset of every write so far. Misdirected reads and writes go to one of these.
    written: Vec<(usize, usize)>,
    faults: FaultCounts,
}

type Files = Rc<RefCell<Disks>>;

/// What may happen to an operation.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Fault {
    /// It fails; a write may have been partly applied.
    Error,
    /// It transfers fewer bytes and reports that.
    Short,
    /// Only some sectors are written.
    Torn,
    /// It reads or writes somewhere else.
    Misdirected,
    /// A bit has changed since it was written.
    Rot,
    /// It takes very long to complete.
    Hang,
}

/// Faults by kind, in the order of `FAULT_NAMES`.
pub type FaultCounts = [u64; FAULT_NAMES.len()];

/// Display names of the faults.
pub const FAULT_NAMES: [&str; 6] = [
    "disk operations that failed",
    "disk operations that ended early",
    "torn writes",
    "reads and writes elsewhere",
    "bits that changed on disks",
    "disk operations that hung",
];

/// The fault probabilities of a failing disk, per operation.
#[derive(Clone, Debug)]
struct Failing {
    errors: f64,
    short: f64,
    torn: f64,
    misdirected: f64,
    rot: f64,
    hangs: f64,
    /// How long an operation hangs at most, in microseconds; `u64::MAX`: until `heal`.
    hang_us: u64,
}

impl Failing {
    /// Draws random rates.
    fn random(rng: &mut StdRng) -> Failing {
        let mut rate = || pick(rng, &[0.0, 0.0, 0.01, 0.05, 0.3]);
        let (errors, short, torn, misdirected, rot, hangs) = (rate(), rate(), rate(), rate(), rate(), rate());
        Failing { errors, short, torn, misdirected, rot, hangs, hang_us: pick(rng, &[5_000, 300_000, u64::MAX]) }
    }

    /// What happens to an operation as it is carried out, if anything.
    fn fault(&self, rng: &mut StdRng, is_write: bool) -> Option<Fault> {
        let of_kind = if is_write { (self.torn, Fault::Torn) } else { (self.rot, Fault::Rot) };
        let faults =
            [(self.errors, Fault::Error), (self.short, Fault::Short), (self.misdirected, Fault::Misdirected), of_kind];
        faults.into_iter().find(|(rate, _)| rng.random_bool(*rate)).map(|(_, fault)| fault)
    }
}

/// The simulated SSDs, and the timeouts that apply to them.
pub struct Ssds {
    /// Empty if there is no SSD tier.
    files: Files,
    failing: Option<Failing>,
    limits: DiskLimits,
    timeout_us: u64,
}

impl Ssds {
    /// Healthy disks for `shard_count` shards, without timeouts.
    pub fn sound(shard_count: usize) -> Ssds {
        let limits = DiskLimits { queue: QueueLimit::Us(u64::MAX), read_us_max: u64::MAX, reads_max: 128 };
        Ssds { files: Disks::new(shard_count, false), failing: None, limits, timeout_us: u64::MAX }
    }

    /// Failing disks with random fault rates.
    pub fn failing(rng: &mut StdRng, shard_count: usize, is_tight: bool) -> Ssds {
        let files = Disks::new(shard_count, is_tight);
        files.borrow_mut().is_encrypted = rng.random_bool(0.3);
        let (read_us_max, reads_max) = (pick(rng, &[1_000, 50_000]), pick(rng, &[1, 8, 128]));
        let queue = pick(rng, &[QueueLimit::Us(2_000), QueueLimit::Burst]);
        let limits = DiskLimits { queue, read_us_max, reads_max };
        let timeout_us = pick(rng, &[1_000, 20_000, 200_000]);
        let failing = Failing::random(rng);
        trace::line(|| format!("{failing:?} {limits:?} timeout {timeout_us} us, tight {is_tight}"));
        Ssds { files, failing: Some(failing), limits, timeout_us }
    }

    /// Makes room for values of megabytes.
    pub fn enlarged(self) -> Ssds {
        let mut disks = self.files.borrow_mut();
        disks.geometry.region_count *= ENLARGEMENT;
        disks.buckets *= ENLARGEMENT as usize;
        let bytes = disks.geometry.file_bytes() as usize;
        disks.files.fill_with(|| vec![0; bytes]);
        drop(disks);
        self
    }

    /// Attaches the tiers of a core's initial shards.
    pub fn equip(&self, cache: &mut Cache) {
        let slot_of = cache.shards.slot_map().position_of();
        let tiers = self.files.borrow().tiers(cache.shards.core().index(), cache.shards.core_count(), slot_of);
        if !tiers.is_empty() {
            cache.set_tiers(tiers, self.timeout_us);
        }
    }

    /// A core's handle on the files.
    pub fn disk(&self) -> Disk {
        Disk::new((0..self.files.borrow().files.len() as i32).map(FileHandle).collect(), self.limits)
    }

    /// Creates the (empty) set of disk operations that one ring has in flight.
    pub fn flights(&self) -> DiskFlights {
        DiskFlights { files: Rc::clone(&self.files), failing: self.failing.clone(), flights: Vec::new() }
    }

    /// Faults so far.
    pub fn faults(&self) -> FaultCounts {
        self.files.borrow().faults
    }
}

/// Evicts every key that can be evicted, to the SSD if there is a tier.
pub fn evict_all(cache: &mut Cache) {
    evict(cache, 1000);
}

/// Like `evict_all`, for at most this many steps of maintenance.
pub fn evict(cache: &mut Cache, steps_max: usize) {
    /// A memory charge above any limit.
    const PRESSURE_BYTES: u64 = 1 << 40;
    for _ in 0..steps_max {
        if cache.usage().live_bytes == 0 {
            break;
        }
        cache.charge(PRESSURE_BYTES);
        cache.maintain();
    }
    cache.charge(0);
}

impl Disks {
    fn new(shard_count: usize, is_tight: bool) -> Files {
        let (geometry, buckets) = if is_tight { TIGHT } else { ROOMY };
        // Allocate each file separately: cloning a zeroed vector would touch all its pages.
        let file = |_| vec![0; geometry.file_bytes() as usize];
        let files = (0..shard_count).map(file).collect();
        let (written, faults) = (Vec::new(), FaultCounts::default());
        Rc::new(RefCell::new(Disks { files, geometry, buckets, is_encrypted: false, written, faults }))
    }

    /// Tiers for the shards that a core has at first.
    fn tiers(&self, core: usize, core_count: usize, slot_of: fn(&[u8]) -> u16) -> Vec<Tier> {
        let shard_count = self.files.len();
        let own =
            (0..shard_count).filter(|shard| cache::initial_owner(*shard, shard_count, core_count).index() == core);
        let tier = |shard: usize| {
            let options = TierOptions {
                geometry: self.geometry,
                buckets: self.buckets,
                identity: 1,
                // Random in production. Here it only has to differ between shards.
                new_era: (shard as u64 + 1).wrapping_mul(0x9e37_79b9_7f4a_7c15),
                is_encrypted: self.is_encrypted,
                shard_count,
                slot_of,
                admission: AdmissionOptions { ttl_ms_min: 0, bytes_per_second: None, seen_min: 1, pieces_max: 8 },
            };
            let mut tier = Tier::open(&options, Words::in_memory(l2::words_for(&options)));
            if self.is_encrypted {
                tier.encrypt(&[(0, DataKey([shard as u8; 32]))], Salt([1; 2]));
            }
            tier
        };
        own.map(tier).collect()
    }

    fn count(&mut self, fault: Fault) {
        self.faults[fault as usize] += 1;
    }

    /// Picks another location that holds written data.
    fn elsewhere(&self, rng: &mut StdRng, bytes: usize) -> (usize, usize) {
        let (file, at) = self.written[rng.random_range(0..self.written.len())];
        (file, at.min(self.files[file].len() - bytes))
    }

    fn read(&mut self, rng: &mut StdRng, fault: Option<Fault>, place: (usize, usize), into: &mut [u8]) {
        let (file, at) = match fault {
            Some(Fault::Misdirected) if !self.written.is_empty() => self.elsewhere(rng, into.len()),
            _ => place,
        };
        if fault == Some(Fault::Rot) {
            self.files[file][at + rng.random_range(0..into.len())] ^= 1 << rng.random_range(0..8);
        }
        into.copy_from_slice(&self.files[file][at..][..into.len()]);
    }

    fn write(&mut self, rng: &mut StdRng, fault: Option<Fault>, place: (usize, usize), bytes: &[u8]) {
        let (file, at) = match fault {
            Some(Fault::Misdirected) if !self.written.is_empty() => self.elsewhere(rng, bytes.len()),
            _ => place,
        };
        let may_miss = matches!(fault, Some(Fault::Torn | Fault::Error));
        for (index, sector) in bytes.chunks(SECTOR_BYTES).enumerate() {
            if !may_miss || rng.random_bool(0.5) {
                self.files[file][at + index * SECTOR_BYTES..][..sector.len()].copy_from_slice(sector);
            }
        }
        self.written.push(place);
    }

    fn carry_out(&mut self, rng: &mut StdRng, failing: Option<&Failing>, op: Op) -> Event {
        let place = |file: FileHandle, at: u64| (usize::try_from(file.0).expect("by shard"), at as usize);
        let fault = failing.and_then(|failing| failing.fault(rng, matches!(op, Op::Write { .. })));
        if let Some(fault) = fault {
            self.count(fault);
        }
        let mut whole = |bytes: usize| if fault == Some(Fault::Short) { rng.random_range(0..bytes) } else { bytes };
        match op {
            Op::Read { file, at, bytes, mut into } => {
                let count = whole(bytes);
                into.resize(count, 0);
                if count > 0 {
                    self.read(rng, fault, place(file, at), &mut into);
                }
                Event::Read { into, got: if fault == Some(Fault::Error) { Err(EIO) } else { Ok(count) } }
            }
            Op::Write { file, at, bytes } => {
                let count = whole(bytes.len());
                self.write(rng, fault, place(file, at), &bytes[..count]);
                let error = if fault == Some(Fault::Error) { Some(pick(rng, &[EIO, ENOSPC])) } else { None };
                Event::Written { result: error.map_or(Ok(count), Err) }
            }
            op => unreachable!("{op:?} is not a file operation"),
        }
    }
}

/// A ring's disk operations in flight.
pub struct DiskFlights {
    files: Files,
    failing: Option<Failing>,
    flights: Vec<Flight>,
}

struct Flight {
    token: Token,
    op: Op,
    /// The operation hangs until this time, in microseconds; 0 if it does not hang.
    until_us: u64,
}

impl DiskFlights {
    /// Starts a read or a write, which may be chosen to hang.
    pub fn begin(&mut self, rng: &mut StdRng, now_us: u64, token: Token, op: Op) {
        let hanging = self.failing.as_ref().filter(|failing| rng.random_bool(failing.hangs));
        let until_us = hanging.map_or(0, |failing| now_us.saturating_add(failing.hang_us));
        if until_us > 0 {
            self.files.borrow_mut().count(Fault::Hang);
        }
        self.flights.push(Flight { token, op, until_us });
    }

    /// True if nothing is in flight.
    pub fn is_empty(&self) -> bool {
        self.flights.is_empty()
    }

    /// Completes each operation with probability `progress`, in random order.
    pub fn advance(&mut self, rng: &mut StdRng, now_us: u64, progress: f64) -> Vec<(Token, Event)> {
        let mut ended = Vec::new();
        for at in (0..self.flights.len()).rev() {
            if self.flights[at].until_us <= now_us && rng.random_bool(progress) {
                let Flight { token, op, .. } = self.flights.swap_remove(at);
                ended.push((token, self.files.borrow_mut().carry_out(rng, self.failing.as_ref(), op)));
            }
        }
        ended
    }

    /// Stops injecting new faults; hung operations stay hung.
    pub fn calm(&mut self) {
        self.failing = None;
    }

    /// Releases hung operations.
    pub fn heal(&mut self) {
        self.flights.iter_mut().for_each(|flight| flight.until_us = 0);
    }
}
