//! The true time, and each host's clocks and disk.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::fs::File;
use std::io::{self, Write};
use std::os::unix::fs::MetadataExt;
use std::time::{Duration, UNIX_EPOCH};

use super::random::random;

/// The wall clocks start in the past, so that a file's simulated time is always before its real creation.
const START_SINCE_EPOCH: Duration = Duration::from_secs(1_600_000_000);
const START_SINCE_BOOT: Duration = Duration::from_secs(1000);

thread_local! {
    pub(super) static NOW: Cell<Duration> = const { Cell::new(Duration::ZERO) };
    static HOSTS: RefCell<Vec<Host>> = const { RefCell::new(Vec::new()) };
}

/// The true time since the start of the run.
pub fn now() -> Duration {
    NOW.get()
}

/// Names a host.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct HostId(pub usize);

/// A machine, which outlives its processes.
#[derive(Default)]
pub struct Host {
    /// How much faster than true time its monotonic clocks run, and what earlier rates have added.
    drift: f64,
    gained_ns: f64,
    /// The error of its wall clock.
    pub wall_offset_ms: i64,
    /// The time that `CLOCK_MONOTONIC` has missed by the end of the last suspension, and that end.
    suspended: (Duration, Duration),
    /// It answers no packet.
    pub is_off: bool,
    /// The time of one read from its disk.
    pub read_time: Duration,
    /// The time of one sync.
    pub sync_time: Duration,
    /// No access to the disk returns before this time.
    pub hung_until: Duration,
    /// Writes fail with ENOSPC.
    pub is_full: bool,
    /// The files with writes that are not synced, and their lengths before those, by inode.
    unsynced: BTreeMap<u64, (Duration, File, u64)>,
}

/// The readings of a host's clocks.
#[derive(Clone, Copy)]
pub(super) struct Clocks {
    pub boot: Duration,
    pub monotonic: Duration,
    pub wall: Duration,
}

impl HostId {
    /// Adds a healthy host.
    pub fn add() -> HostId {
        HOSTS.with_borrow_mut(|hosts| {
            hosts.push(Host { sync_time: Duration::from_micros(300), ..Host::default() });
            HostId(hosts.len() - 1)
        })
    }

    /// Reads or changes the host.
    pub fn with<T>(self, use_host: impl FnOnce(&mut Host) -> T) -> T {
        HOSTS.with_borrow_mut(|hosts| use_host(&mut hosts[self.0]))
    }
}

impl Host {
    /// Its `CLOCK_BOOTTIME`.
    pub fn uptime(&self) -> Duration {
        self.clocks().boot
    }

    /// Its wall clock.
    pub fn wall_time(&self) -> Duration {
        let (time, offset) = (START_SINCE_EPOCH + now(), Duration::from_millis(self.wall_offset_ms.unsigned_abs()));
        if self.wall_offset_ms < 0 { time - offset } else { time + offset }
    }

    /// Turns it off. Each file keeps a random part of what was appended since its last sync.
    pub fn lose_power(&mut self) {
        self.is_off = true;
        let mut files = Vec::from_iter(std::mem::take(&mut self.unsynced).into_values());
        files.sort_by_key(|(written_at, ..)| *written_at);
        for (_, file, synced) in files {
            let tear = |it: std::fs::Metadata| {
                file.set_len(random(synced.min(it.len())..=it.len())).and_then(|()| file.set_modified(it.modified()?))
            };
            file.metadata().and_then(tear).expect("the file is open for writing");
        }
    }

    pub(super) fn suspend(&mut self, time: Duration) {
        if now() >= self.suspended.1 {
            self.suspended = (self.suspended.0 + time, now() + time);
        }
    }

    /// Changes the rate of its monotonic clocks; -0.01 is 1 % slower than true time.
    pub fn set_drift(&mut self, drift: f64) {
        self.gained_ns += now().as_nanos() as f64 * (self.drift - drift);
        self.drift = drift;
    }

    /// Turns it on.
    pub fn boot(&mut self) {
        self.is_off = false;
        self.suspended = (Duration::ZERO, Duration::ZERO);
    }

    pub(super) fn clocks(&self) -> Clocks {
        let scaled = |time: Duration| {
            START_SINCE_BOOT
                + Duration::from_nanos((time.as_nanos() as u64 as f64 * (1.0 + self.drift) + self.gained_ns) as u64)
        };
        Clocks {
            boot: scaled(now()),
            monotonic: scaled(now().max(self.suspended.1) - self.suspended.0),
            wall: self.wall_time(),
        }
    }

    pub(super) fn write(&mut self, mut file: &File, mut bytes: &[u8]) -> io::Result<usize> {
        if self.is_full {
            // The last block may have room for a part.
            bytes = &bytes[..random(0..=bytes.len().min(16) / 2)];
            if bytes.len() < 4 {
                return Err(rustix::io::Errno::NOSPC.into());
            }
        }
        let before = file.metadata()?;
        if let std::collections::btree_map::Entry::Vacant(entry) = self.unsynced.entry(before.ino()) {
            entry.insert((now(), file.try_clone()?, before.len()));
        }
        file.write_all(bytes)?;
        file.set_modified(UNIX_EPOCH + self.wall_time()).map(|()| bytes.len())
    }

    pub(super) fn sync(&mut self, file: &File) -> io::Result<()> {
        file.metadata().map(|it| _ = self.unsynced.remove(&it.ino()))
    }
}
