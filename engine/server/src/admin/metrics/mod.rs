//! The `/metrics`, `/livez`, `/healthz` and `/readyz` endpoints, served by the control thread.
//!
//! ```text
//! scrape --> request reports --> each core sends one within 100 ms --> merge and render --> respond
//! ```
//!
//! Invariants
//! - A core never renders, blocks or locks for a scrape. It copies its stats on request, and drops them if the channel
//!   is full.
//! - A scrape waits a bounded time, and the cores are asked at most once per `REPORT_FRESH`.

mod families;
mod http;

use std::cell::Cell;
use std::net::{SocketAddr, TcpListener};
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::mpsc::{self, Receiver, SyncSender};
use std::time::Duration;

use cache::{Report, SaveState};
use tokio::sync::Mutex;
use tokio::time::{self, Instant};

pub use http::serve;

pub use self::families::Process;
use crate::settings::{Setting, Settings};

/// How long a scrape waits for the cores' reports.
const REPORT_WAIT_MAX: Duration = Duration::from_secs(1);
/// How long a rendered page is reused for other scrapes.
const REPORT_FRESH: Duration = Duration::from_millis(100);
/// How often a waiting scrape polls for reports.
const REPORT_POLL: Duration = Duration::from_millis(5);
/// A core that has not ticked for this long is unhealthy. Its longest sleep is 0.1 s.
const SILENCE_MAX: Duration = Duration::from_secs(2);

/// The lock-free state that a core shares with the control thread.
#[derive(Debug, Default)]
pub struct CoreFlags {
    /// A heartbeat counter, which the core increments every 100 ms.
    pub beats: AtomicU64,
    /// Set when a scrape requests a report.
    pub report_wanted: AtomicBool,
}

/// The core's end of the reporting channel.
#[derive(Debug)]
pub struct Reporter {
    /// Shared with the control thread. The core accesses them only once every 100 ms.
    pub flags: Arc<CoreFlags>,
    /// Holds one report; a second one is dropped.
    pub reports: SyncSender<Box<Report>>,
}

impl Reporter {
    /// Sends a heartbeat, and a report if a scrape has requested one.
    pub fn beat(&self, report: impl FnOnce() -> Report) {
        self.flags.beats.fetch_add(1, Ordering::Relaxed);
        if self.flags.report_wanted.swap(false, Ordering::Relaxed) {
            // If the channel is full, the scrape that requested the previous report timed out. The next scrape empties
            // the channel.
            let _ = self.reports.try_send(Box::new(report()));
        }
    }
}

/// The state behind the HTTP endpoints.
pub struct Endpoints {
    heartbeats: Vec<Heartbeat>,
    stopping: Arc<AtomicBool>,
    saves: SaveState,
    process: Process,
    source: Mutex<Source>,
}

/// The last heartbeat that the control thread saw from a core.
struct Heartbeat {
    flags: Arc<CoreFlags>,
    beats_seen: Cell<u64>,
    beat_at: Cell<Instant>,
}

impl Heartbeat {
    fn observe(&self) {
        let beats = self.flags.beats.load(Ordering::Relaxed);
        if beats != self.beats_seen.get() {
            self.beats_seen.set(beats);
            self.beat_at.set(Instant::now());
        }
    }
}

struct Source {
    reports: Vec<Receiver<Box<Report>>>,
    rendered: Option<(Instant, Rc<str>)>,
}

/// Creates the reporting channel of one core.
pub fn reporting() -> (Reporter, ReportReceiver) {
    let flags = Arc::new(CoreFlags::default());
    // One slot suffices, since a scrape waits for the report that it requested.
    let (sender, reports) = mpsc::sync_channel(1);
    (Reporter { flags: Arc::clone(&flags), reports: sender }, ReportReceiver { flags, reports })
}

/// The control thread's end of a core's reporting channel.
pub struct ReportReceiver {
    flags: Arc<CoreFlags>,
    reports: Receiver<Box<Report>>,
}

/// The body of a 503 response.
type Unavailable = String;

impl Endpoints {
    /// Creates the endpoints for cores that are about to start. `stopping` is set at shutdown.
    pub fn new(cores: Vec<ReportReceiver>, stopping: Arc<AtomicBool>, saves: SaveState, process: Process) -> Endpoints {
        let heartbeat = |flags| Heartbeat { flags, beats_seen: Cell::new(0), beat_at: Cell::new(Instant::now()) };
        let (heartbeats, reports) = cores.into_iter().map(|core| (heartbeat(core.flags), core.reports)).unzip();
        Endpoints { heartbeats, stopping, saves, process, source: Mutex::new(Source { reports, rendered: None }) }
    }

    /// Checks the cores' heartbeats. Call it every 100 ms.
    pub fn observe(&self) {
        self.heartbeats.iter().for_each(Heartbeat::observe);
    }

    /// The core with the oldest heartbeat, and its age.
    fn stalest(&self) -> (usize, Duration) {
        let silences = self.heartbeats.iter().map(|heartbeat| heartbeat.beat_at.get().elapsed()).enumerate();
        silences.max_by_key(|(_, silence)| *silence).unwrap_or_default()
    }

    /// The name of a core in messages.
    fn name(&self, core: usize) -> String {
        if self.heartbeats.len() == 1 { "the core".to_owned() } else { format!("core {core}") }
    }

    /// `/livez`: "ok", or why the server should be restarted. A load or a shutdown is no reason, however long it takes.
    pub fn liveness(&self) -> Result<String, Unavailable> {
        self.observe();
        let (core, silence) = self.stalest();
        let starting = self.heartbeats.iter().position(|heartbeat| heartbeat.beats_seen.get() == 0);
        if self.stopping.load(Ordering::Relaxed) {
            Ok("ok\n".to_owned())
        } else if let Some(core) = starting {
            Err(format!("starting: {} has not ticked yet\n", self.name(core)))
        } else if silence > SILENCE_MAX {
            Err(format!("stalled: {} has not ticked for {:.1} s\n", self.name(core), silence.as_secs_f64()))
        } else {
            Ok("ok\n".to_owned())
        }
    }

    /// `/healthz`: "ok", or why the server should not receive traffic.
    pub fn health(&self) -> Result<String, Unavailable> {
        let ok = self.liveness()?;
        if self.stopping.load(Ordering::Relaxed) {
            Err("stopping\n".to_owned())
        } else if self.saves.is_loading() {
            let load = self.saves.stats().load;
            Err(format!("loading a snapshot: {} %\n", load.loaded_bytes * 100 / load.bytes.max(1)))
        } else {
            Ok(ok)
        }
    }

    /// `/readyz`: like `/healthz`, but a cluster node must also be allowed to serve, or be in sync with its primary.
    /// After a start it also waits for the cluster to settle, so that a rolling update may then stop the next node.
    pub fn readiness(&self) -> Result<String, Unavailable> {
        match &self.process.clustering {
            Some(clustering) if !clustering.stats().is_ready => {
                let why = "this node is drained, or has no contact with its cluster or its primary\n";
                self.health().and_then(|_| Err(why.to_owned()))
            }
            Some(clustering) if !clustering.stats().has_settled => {
                let why = "the cluster has not reached its layout since this node started\n";
                self.health().and_then(|_| Err(why.to_owned()))
            }
            _ => self.health(),
        }
    }

    /// `/metrics`: all families, or why the cores did not report.
    pub async fn metrics(&self) -> Result<Rc<str>, Unavailable> {
        let mut source = self.source.lock().await;
        if let Some((at, text)) = &source.rendered
            && at.elapsed() < REPORT_FRESH
        {
            return Ok(Rc::clone(text));
        }
        let reports = time::timeout(REPORT_WAIT_MAX, self.reports(&source.reports)).await;
        let reports = reports.map_err(|_| "a core did not report within one second\n".to_owned())?;
        let report = Report::merge(reports).ok_or_else(|| "there is no core\n".to_owned())?;
        let text: Rc<str> = families::render(&report, &self.process).into();
        source.rendered = Some((Instant::now(), Rc::clone(&text)));
        Ok(text)
    }

    async fn reports(&self, sources: &[Receiver<Box<Report>>]) -> Vec<Report> {
        for (heartbeat, reports) in self.heartbeats.iter().zip(sources) {
            // Discard a stale report that an earlier scrape gave up on.
            while reports.try_recv().is_ok() {}
            heartbeat.flags.report_wanted.store(true, Ordering::Relaxed);
        }
        let mut found = Vec::with_capacity(sources.len());
        while found.len() < sources.len() {
            match sources[found.len()].try_recv() {
                Ok(report) => found.push(*report),
                Err(_) => time::sleep(REPORT_POLL).await,
            }
        }
        found
    }
}

/// Opens the `metrics-bind` listener. Returns `None` if it is disabled, or if the default address is in use.
///
/// # Errors
/// An explicitly configured address cannot be bound.
pub fn listen(settings: &Settings) -> Result<Option<TcpListener>, String> {
    let Some(address) = settings.metrics_bind else { return Ok(None) };
    let opened = TcpListener::bind(address).and_then(|listener| {
        listener.set_nonblocking(true)?;
        Ok(listener)
    });
    match opened {
        Ok(listener) => Ok(Some(listener)),
        Err(error) if is_default(address) => {
            tracing::warn!(
                "no metrics: cannot listen on {address}: {error}; is redis_exporter using it? Set metrics-bind"
            );
            Ok(None)
        }
        Err(error) => {
            Err(format!("metrics-bind: cannot listen on {address}: {error}; choose another address, or \"\" for none"))
        }
    }
}

/// True for the default `metrics-bind` address. A conflict on it is not fatal, so that a second server on the host
/// needs to change only its client ports.
fn is_default(address: SocketAddr) -> bool {
    Setting::find("metrics-bind").is_some_and(|setting| setting.default == address.to_string())
}

#[cfg(test)]
mod tests {
    use super::*;

    struct Rig {
        endpoints: Endpoints,
        reporter: Reporter,
        stopping: Arc<AtomicBool>,
    }

    fn rig() -> Rig {
        let stopping = Arc::new(AtomicBool::new(false));
        let (reporter, receiver) = reporting();
        Rig {
            endpoints: Endpoints::new(vec![receiver], Arc::clone(&stopping), SaveState::default(), Process::default()),
            reporter,
            stopping,
        }
    }

    fn no_report() -> Report {
        panic!("no report was requested")
    }

    fn run<T>(test: impl Future<Output = T>) -> T {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_time().start_paused(true).build();
        runtime.expect("a runtime").block_on(test)
    }

    #[test]
    fn health_follows_the_heartbeat() {
        run(async {
            let Rig { endpoints, reporter, stopping } = rig();
            assert_eq!(endpoints.health().unwrap_err(), "starting: the core has not ticked yet\n");
            reporter.beat(no_report);
            endpoints.observe();
            assert_eq!(endpoints.health().unwrap(), "ok\n");
            time::advance(Duration::from_millis(1900)).await;
            endpoints.observe();
            assert_eq!(endpoints.health().unwrap(), "ok\n");
            time::advance(Duration::from_millis(200)).await;
            endpoints.observe();
            assert_eq!(endpoints.health().unwrap_err(), "stalled: the core has not ticked for 2.1 s\n");
            reporter.beat(no_report);
            endpoints.observe();
            stopping.store(true, Ordering::Relaxed);
            assert_eq!(endpoints.health().unwrap_err(), "stopping\n");
        });
    }

    #[test]
    fn scrape_times_out_after_a_second() {
        run(async {
            let Rig { endpoints, reporter: _reporter, .. } = rig();
            let began = Instant::now();
            assert_eq!(endpoints.metrics().await.unwrap_err(), "a core did not report within one second\n");
            assert_eq!(began.elapsed(), REPORT_WAIT_MAX);
        });
    }
}
