//! How the admin thread learns the state of the cores: heartbeats, and reports on request.
//!
//! ```text
//! admin thread --sets a flag--> each core sends a report within 100 ms --> the reports, in core order
//! ```
//!
//! Invariants
//! - A core never renders or blocks for a report. It copies its stats, and drops them if the channel is full.
//! - A request waits a bounded time.

use std::cell::Cell;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use cache::{KeyReport, Report};
use tokio::sync::Mutex;
use tokio::sync::mpsc::{self, Receiver, Sender};
use tokio::time::{self, Instant};

/// How long a request waits for the cores' reports.
pub const REPORT_WAIT_MAX: Duration = Duration::from_secs(1);
/// A core that has not ticked for this long is stalled. Its longest sleep is 0.1 s.
const SILENCE_MAX: Duration = Duration::from_secs(2);

/// A core's end of a channel for one kind of report.
#[derive(Debug)]
pub struct ReportSender<T> {
    is_wanted: Arc<AtomicBool>,
    /// Holds one report; a second one is dropped.
    sender: Sender<Box<T>>,
}

impl<T> ReportSender<T> {
    /// Sends a report if one was requested.
    pub fn answer(&self, report: impl FnOnce() -> T) {
        if self.is_wanted.swap(false, Ordering::Relaxed) {
            // If the channel is full, the previous request timed out. The next one empties the channel.
            let _ = self.sender.try_send(Box::new(report()));
        }
    }
}

/// A core's ends of the channels. It uses them only once every 100 ms.
#[derive(Debug)]
pub struct Reporter {
    beats: Arc<AtomicU64>,
    /// For its counters.
    pub stats: ReportSender<Report>,
    /// For its lists of keys.
    pub keys: ReportSender<KeyReport>,
}

impl Reporter {
    /// Sends a heartbeat.
    pub fn beat(&self) {
        self.beats.fetch_add(1, Ordering::Relaxed);
    }
}

/// The admin thread's ends of all cores' channels for one kind of report.
pub struct Reports<T>(Mutex<Vec<ReportReceiver<T>>>);

struct ReportReceiver<T> {
    is_wanted: Arc<AtomicBool>,
    receiver: Receiver<Box<T>>,
}

impl<T> Reports<T> {
    fn add_core(&mut self) -> ReportSender<T> {
        let (is_wanted, (sender, receiver)) = (Arc::<AtomicBool>::default(), mpsc::channel(1));
        self.0.get_mut().push(ReportReceiver { is_wanted: Arc::clone(&is_wanted), receiver });
        ReportSender { is_wanted, sender }
    }

    /// A new report from each core.
    ///
    /// # Errors
    /// A core has not answered in time. The error is the body of a 503 response.
    pub async fn collect(&self) -> Result<Vec<T>, String> {
        let mut cores = self.0.lock().await;
        for core in cores.iter_mut() {
            // Discard a stale report that an earlier request gave up on.
            while core.receiver.try_recv().is_ok() {}
            core.is_wanted.store(true, Ordering::Relaxed);
        }
        let (mut reports, deadline) = (Vec::with_capacity(cores.len()), Instant::now() + REPORT_WAIT_MAX);
        for core in cores.iter_mut() {
            let report = time::timeout_at(deadline, core.receiver.recv()).await.ok().flatten();
            reports.push(*report.ok_or("a core did not report within one second\n")?);
        }
        Ok(reports)
    }
}

/// The last heartbeat that the admin thread saw from a core.
struct Heartbeat {
    beats: Arc<AtomicU64>,
    beats_seen: Cell<u64>,
    beat_at: Cell<Instant>,
}

/// The admin thread's view of the cores.
pub struct Cores {
    heartbeats: Vec<Heartbeat>,
    /// Their counters.
    pub stats: Reports<Report>,
    /// Their lists of keys.
    pub keys: Reports<KeyReport>,
}

impl Cores {
    /// Creates both ends of the channels of `count` cores.
    pub fn new(count: usize) -> (Cores, Vec<Reporter>) {
        let mut cores =
            Cores { heartbeats: Vec::new(), stats: Reports(Mutex::default()), keys: Reports(Mutex::default()) };
        let add_core = |_| {
            let (beats, beat_at) = (Arc::<AtomicU64>::default(), Cell::new(Instant::now()));
            cores.heartbeats.push(Heartbeat { beats: Arc::clone(&beats), beats_seen: Cell::new(0), beat_at });
            Reporter { beats, stats: cores.stats.add_core(), keys: cores.keys.add_core() }
        };
        let reporters = (0..count).map(add_core).collect();
        (cores, reporters)
    }

    /// Checks the heartbeats. Call it every 100 ms.
    pub fn observe(&self) {
        for heartbeat in &self.heartbeats {
            let beats = heartbeat.beats.load(Ordering::Relaxed);
            if beats != heartbeat.beats_seen.replace(beats) {
                heartbeat.beat_at.set(Instant::now());
            }
        }
    }

    /// A core that has not ticked yet.
    pub fn starting(&self) -> Option<usize> {
        self.heartbeats.iter().position(|heartbeat| heartbeat.beats_seen.get() == 0)
    }

    /// The core with the oldest heartbeat and its age, if that is too old.
    pub fn stalled(&self) -> Option<(usize, Duration)> {
        self.observe();
        let silences = self.heartbeats.iter().map(|heartbeat| heartbeat.beat_at.get().elapsed()).enumerate();
        silences.max_by_key(|(_, silence)| *silence).filter(|(_, silence)| *silence > SILENCE_MAX)
    }

    /// The name of a core in messages.
    pub fn name(&self, core: usize) -> String {
        if self.heartbeats.len() == 1 { "the core".to_owned() } else { format!("core {core}") }
    }
}
