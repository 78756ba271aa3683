//! Finds a thread or an AOF that is stuck, so that a lease says that the node serves and replicates.
//!
//! Invariant: time in which the watchdog itself did not run is blamed on no other thread.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use cluster::Stall;
use environment::Environment;
use reactor::{Pulse, Pulses};

/// A thread that computes or waits for a CPU gets this many times as long: it may be in a long command, or on a busy
/// host.
const BUSY_FACTOR: u32 = 30;
/// A thread that has been quiet for less than this may just be idle.
const IDLE_PERIOD: Duration = Duration::from_millis(300);
/// A stall that begins within this many timeouts of the last one is reported for as long after its end. Otherwise a
/// primary whose every fsync takes a little over the timeout would get a new lease between them.
const REPEAT_TIMEOUTS: u32 = 2;

/// What the watchdog last saw of a pulse.
#[derive(Clone, Copy, Default)]
struct Seen {
    count: u64,
    changed_at: Duration,
    /// The time since then that counts towards the timeout.
    stuck_for: Duration,
}

/// Watches the pulses of one node.
pub struct Watchdog {
    environment: Environment,
    pulses: Arc<Pulses>,
    /// The AOF, the propagation thread, and then the cores.
    seen: Vec<Seen>,
    checked_at: Duration,
    is_stalled: bool,
    /// When something was last stuck, and whether that stall had closely followed another.
    last_stall: Option<(Duration, bool)>,
}

impl Watchdog {
    pub fn new(environment: Environment, pulses: Arc<Pulses>) -> Watchdog {
        let seen = vec![Seen::default(); pulses.cores.len() + 2];
        Watchdog { environment, pulses, seen, checked_at: environment.now(), is_stalled: false, last_stall: None }
    }

    /// What has been stuck for `timeout`. Call it about once per `period`.
    pub fn check(&mut self, period: Duration, timeout: Duration) -> Option<Stall> {
        let (now, pulses) =
            (self.environment.now(), [&self.pulses.aof, &self.pulses.feed].into_iter().chain(&self.pulses.cores));
        let is_quiet = |(pulse, seen): &(&Pulse, &Seen)| pulse.count() == seen.count && seen.stuck_for >= IDLE_PERIOD;
        // The other threads may be waiting for the busy one.
        let is_busy = pulses.clone().zip(&self.seen).skip(1).filter(is_quiet).any(|(pulse, _)| self.is_runnable(pulse));
        let elapsed = (now - std::mem::replace(&mut self.checked_at, now)).min(period * 2);
        for (count, seen) in pulses.map(Pulse::count).zip(&mut self.seen) {
            if count == seen.count && count > 0 {
                seen.stuck_for += if is_busy { elapsed / BUSY_FACTOR } else { elapsed };
            } else {
                *seen = Seen { count, changed_at: now, stuck_for: Duration::ZERO };
            }
        }
        let stuck = self.seen.iter().rposition(|seen| seen.stuck_for >= timeout);
        let recent = self.last_stall.filter(|(at, _)| now < *at + timeout * REPEAT_TIMEOUTS);
        let is_repeated = recent.is_some_and(|(_, is_repeated)| is_repeated || stuck.is_some() && !self.is_stalled);
        self.last_stall = if stuck.is_some() { Some((now, is_repeated)) } else { recent };
        if stuck.is_none() && is_repeated {
            return Some(Stall::Disk(Duration::ZERO));
        }
        match (std::mem::replace(&mut self.is_stalled, stuck.is_some()), stuck) {
            (false, Some(at)) => {
                let what = ["the disk of the append-only file or the snapshots", "the propagation thread", "a core"]
                    [at.min(2)];
                tracing::error!("{what} makes no progress; if this node is a primary, a replica will take over");
            }
            (true, None) => tracing::info!("this node is no longer stuck"),
            _ => {}
        }
        let since = self.seen[1..].iter().map(|seen| seen.changed_at).min().unwrap_or(now);
        stuck.map(|at| if at == 0 { Stall::Disk(now - self.seen[0].changed_at) } else { Stall::Thread(now - since) })
    }

    /// True if the last check found that writes reach neither the replicas nor the AOF.
    pub fn is_feed_stuck(&self, timeout: Duration) -> bool {
        self.seen[1].stuck_for >= timeout
    }

    fn is_runnable(&self, pulse: &Pulse) -> bool {
        let file = self.environment.kernel_file(format!("/proc/self/task/{}/stat", pulse.thread()));
        file.and_then(|file| io::read_to_string(file).ok()).is_some_and(|text| text.contains(") R "))
    }
}
