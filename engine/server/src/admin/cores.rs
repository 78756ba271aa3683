//! How the admin thread learns the state of the cores: heartbeats, and reports on request.
//!
//! ```text
//! admin thread --sets a flag, rings--> each core sends a report within 100 ms --> the reports, in core order
//! ```
//!
//! Invariants
//! - A core never renders or blocks for a report. It copies its stats, and drops them if the channel is full.
//! - A request waits a bounded time.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
use std::task::Waker;
use std::time::Duration;

use cache::{KeyReport, Report};
use tokio::sync::mpsc::{self, Receiver, Sender};
use tokio::sync::{Mutex, Notify};
use tokio::time::{self, Instant};

/// How long a request waits for the cores' reports.
pub const REPORT_WAIT_MAX: Duration = Duration::from_secs(1);
/// A core that has not ticked for this long is stalled. Its longest sleep is 1.2 s.
const SILENCE_MAX: Duration = Duration::from_secs(2);

/// A core's end of a channel for one kind of report.
#[derive(Debug)]
pub struct ReportSender<T> {
    is_wanted: Arc<AtomicBool>,
    /// Holds one report; a second one is dropped.
    sender: Sender<Box<T>>,
    countdown: Arc<Countdown>,
}

/// Lets only the last report of a request wake the admin thread.
#[derive(Debug, Default)]
struct Countdown {
    left: AtomicUsize,
    ended: Notify,
}

impl<T> ReportSender<T> {
    /// Sends a report if one was requested.
    pub fn answer(&self, report: impl FnOnce() -> T) {
        if self.is_wanted.swap(false, Ordering::Acquire) {
            // If the channel is full, the previous request timed out. The next one empties the channel.
            let _ = self.sender.try_send(Box::new(report()));
            if self.countdown.left.fetch_sub(1, Ordering::Relaxed) == 1 {
                self.countdown.ended.notify_one();
            }
        }
    }
}

/// A core's ends of the channels. It uses them only with a sweep.
#[derive(Debug)]
pub struct Reporter {
    /// For the time of its last tick, in monotonic microseconds; 0 before the first.
    pub heartbeat: Arc<AtomicU64>,
    /// For its counters.
    pub stats: ReportSender<Report>,
    /// For its lists of keys.
    pub keys: ReportSender<KeyReport>,
}

/// The admin thread's ends of all cores' channels for one kind of report.
pub struct Reports<T> {
    cores: Mutex<Vec<ReportReceiver<T>>>,
    countdown: Arc<Countdown>,
    doorbells: Waker,
}

struct ReportReceiver<T> {
    is_wanted: Arc<AtomicBool>,
    receiver: Receiver<Box<T>>,
}

impl<T> Reports<T> {
    fn new(doorbells: Waker) -> Reports<T> {
        Reports { cores: Mutex::default(), countdown: Arc::default(), doorbells }
    }

    fn add_core(&mut self) -> ReportSender<T> {
        let (is_wanted, (sender, receiver)) = (Arc::<AtomicBool>::default(), mpsc::channel(1));
        self.cores.get_mut().push(ReportReceiver { is_wanted: Arc::clone(&is_wanted), receiver });
        ReportSender { is_wanted, sender, countdown: Arc::clone(&self.countdown) }
    }

    /// A new report from each core.
    ///
    /// # Errors
    /// A core has not answered in time. The error is the body of a 503 response.
    pub async fn collect(&self) -> Result<Vec<T>, String> {
        let mut cores = self.cores.lock().await;
        self.countdown.left.store(cores.len(), Ordering::Relaxed);
        for core in cores.iter_mut() {
            // Discard a stale report that an earlier request gave up on.
            while core.receiver.try_recv().is_ok() {}
            core.is_wanted.store(true, Ordering::Release);
        }
        self.doorbells.wake_by_ref();
        let (mut reports, deadline) = (Vec::with_capacity(cores.len()), Instant::now() + REPORT_WAIT_MAX);
        let _ = time::timeout_at(deadline, self.countdown.ended.notified()).await;
        for core in cores.iter_mut() {
            let report = time::timeout_at(deadline, core.receiver.recv()).await.ok().flatten();
            reports.push(*report.ok_or("a core did not report within one second\n")?);
        }
        Ok(reports)
    }
}

/// The admin thread's view of the cores.
pub struct Cores {
    /// When they have last ticked.
    pub heartbeats: Heartbeats,
    /// Their counters.
    pub stats: Reports<Report>,
    /// Their lists of keys.
    pub keys: Reports<KeyReport>,
}

impl Cores {
    /// Creates both ends of the channels of `count` cores. `mono_us` reads their clock, and `doorbells` wakes them.
    pub fn new(
        count: usize,
        mono_us: impl Fn() -> u64 + Send + Sync + 'static,
        doorbells: Waker,
    ) -> (Cores, Vec<Reporter>) {
        let (stats, keys) = (Reports::new(doorbells.clone()), Reports::new(doorbells));
        let mut cores = Cores { heartbeats: Heartbeats { times: Vec::new(), mono_us: Arc::new(mono_us) }, stats, keys };
        let add_core = |_| {
            let heartbeat = Arc::<AtomicU64>::default();
            cores.heartbeats.times.push(Arc::clone(&heartbeat));
            Reporter { heartbeat, stats: cores.stats.add_core(), keys: cores.keys.add_core() }
        };
        let reporters = (0..count).map(add_core).collect();
        (cores, reporters)
    }
}

/// The time of each core's last tick. Any thread can read it.
#[derive(Clone)]
pub struct Heartbeats {
    times: Vec<Arc<AtomicU64>>,
    mono_us: Arc<dyn Fn() -> u64 + Send + Sync>,
}

impl Heartbeats {
    /// A core that has not ticked yet.
    pub fn starting(&self) -> Option<usize> {
        self.times.iter().position(|heartbeat| heartbeat.load(Ordering::Relaxed) == 0)
    }

    /// The core with the oldest heartbeat and its age, if that is too old.
    pub fn stalled(&self) -> Option<(usize, Duration)> {
        let now_us = (self.mono_us)();
        let silence =
            |at_us: &Arc<AtomicU64>| Duration::from_micros(now_us.saturating_sub(at_us.load(Ordering::Relaxed)));
        let silences = self.times.iter().map(silence).enumerate();
        silences.max_by_key(|(_, silence)| *silence).filter(|(_, silence)| *silence > SILENCE_MAX)
    }

    /// The name of a core in messages.
    pub fn name(&self, core: usize) -> String {
        if self.times.len() == 1 { "the core".to_owned() } else { format!("core {core}") }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn run<T>(test: impl Future<Output = T>) -> T {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_time().start_paused(true).build();
        runtime.expect("a runtime").block_on(test)
    }

    #[test]
    fn a_core_is_stalled_after_two_seconds_without_a_tick() {
        run(async {
            let began = Instant::now();
            let mono_us = move || began.elapsed().as_micros() as u64 + 1;
            let (Cores { heartbeats, .. }, reporters) = Cores::new(1, mono_us, Waker::noop().clone());
            assert_eq!(heartbeats.starting(), Some(0));
            reporters[0].heartbeat.store(mono_us(), Ordering::Relaxed);
            time::advance(Duration::from_millis(1900)).await;
            assert_eq!((heartbeats.starting(), heartbeats.stalled()), (None, None));
            time::advance(Duration::from_millis(200)).await;
            assert_eq!(heartbeats.stalled(), Some((0, Duration::from_millis(2100))));
        });
    }

    #[test]
    fn a_request_for_reports_times_out_after_a_second() {
        run(async {
            let ((cores, _reporters), began) = (Cores::new(1, || 0, Waker::noop().clone()), Instant::now());
            assert_eq!(cores.stats.collect().await.unwrap_err(), "a core did not report within one second\n");
            assert_eq!(began.elapsed(), REPORT_WAIT_MAX);
        });
    }
}
