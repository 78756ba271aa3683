//! The admin thread. It samples the process's stats in /proc for the cores, prefaults memory ahead of their growth,
//! samples the status, runs the advisor, answers HTTP requests, and logs events.
//!
//! A core never opens a file. It reads the atomics in `HostStats` with each sweep, so sharing their cache lines costs
//! nothing on the data path. While all cores are quiet, this thread samples only once per second.

use std::fs::File;
use std::io;
use std::net::TcpListener;
use std::os::unix::net::UnixStream;
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicI64, AtomicU32, AtomicU64, Ordering};
use std::sync::mpsc::Receiver;
use std::time::Duration;

use cache::sample::SampleReceiver;
use cache::{Prefault, ScriptCache};
use environment::{Environment, monotonic_ns};
use rustix::param::page_size;
use settings::LiveSettings;
use tokio::runtime::Runtime;
use tokio::sync::{Notify, mpsc};
use tokio::task::LocalSet;
use tokio::time;
use uring::proc_files::read_again;

use crate::admin::advice::AdvisorTask;
use crate::admin::cores::Cores;
use crate::admin::event_log::EventLog;
use crate::admin::http::{self, Endpoints, Passed};
use crate::admin::process::Process;
use crate::admin::service::Service;
use crate::admin::status::Sampler;
use crate::handshakes::HandshakeCounts;
use crate::runtime::numa::{CoreMemory, PageSurvey};
use crate::runtime::shared_state::SharedState;

/// Process stats that the admin thread writes and the cores read.
#[derive(Debug, Default)]
pub struct HostStats {
    /// Resident memory in bytes, or 0 before the first sample.
    pub resident_bytes: AtomicU64,
    /// Resident memory minus what all cores had accounted for at the same moment. Both can grow by a gigabyte per
    /// second while a cache fills, so a core that did the subtraction later would be off by that growth.
    pub excess_bytes: AtomicI64,
    /// The most bytes of the program's files that have been resident. The kernel drops unused pages of them, but they
    /// return when a save or a failover needs that code, and a replica may never lose them. So they stay in the excess.
    program_peak_bytes: AtomicU64,
    /// The number of samples of resident memory.
    pub sample_count: AtomicU64,
    /// CPU time in user mode, microseconds.
    pub user_us: AtomicU64,
    /// CPU time in the kernel, microseconds.
    pub system_us: AtomicU64,
    /// Knows the memory of scripts, which has its own limit and is not part of `excess_bytes`.
    pub scripts: ScriptCache,
    /// Counts TLS handshakes.
    pub(crate) handshakes: Arc<HandshakeCounts>,
    /// A core has been active since the admin thread last looked.
    is_active: AtomicBool,
    /// Ends that thread's long sleep.
    activity: Notify,
    /// Per-core stats.
    pub cores: Box<[CoreStats]>,
}

/// The stats of one core's thread.
#[derive(Debug, Default)]
pub struct CoreStats {
    /// Its thread ID, or 0 before it starts.
    pub thread: AtomicU32,
    /// The memory use that the core has accounted for, in bytes. The core updates this every millisecond while it is
    /// busy.
    pub accounted_bytes: AtomicU64,
    /// The part of it in free segments. Written by the core.
    pub free_bytes: AtomicU64,
    /// The items that the core has evicted. Written by the core.
    pub evicted: AtomicU64,
    /// The NUMA placement of its memory.
    pub memory: CoreMemory,
}

impl HostStats {
    /// Creates empty stats for `core_count` cores.
    pub fn new(core_count: usize) -> HostStats {
        HostStats { cores: (0..core_count).map(|_| CoreStats::default()).collect(), ..HostStats::default() }
    }

    /// Makes the admin thread sample every 100 ms for a while.
    pub fn note_activity(&self) {
        if !self.is_active.load(Ordering::Relaxed) && !self.is_active.swap(true, Ordering::Relaxed) {
            self.activity.notify_one();
        }
    }

    /// The unaccounted resident memory, or `None` before the first sample.
    pub fn excess(&self) -> Option<i64> {
        let was_read = self.resident_bytes.load(Ordering::Acquire) > 0;
        was_read.then(|| self.excess_bytes.load(Ordering::Relaxed))
    }
}

impl CoreStats {
    fn accounted(&self) -> i64 {
        self.accounted_bytes.load(Ordering::Relaxed).cast_signed()
    }
}

/// The sampling interval.
const REFRESH_EVERY: Duration = Duration::from_millis(100);
/// The same after this many samples without an active core, a signal or a notification.
const QUIET_REFRESH_EVERY: Duration = Duration::from_secs(1);
const ALERT_REFRESHES: u32 = 10;
/// Quiet cores are woken once the unaccounted memory has changed by this much, so that they follow the limit too.
const ANNOUNCED_EXCESS_BYTES: u64 = 1 << 20;
/// The interval between prefault steps while a core's memory grows. It limits prefaulting to a gigabyte per second.
const PREFAULT_EVERY: Duration = Duration::from_millis(4);

/// The admin thread's state.
pub struct AdminThread {
    runtime: Runtime,
    stop: Arc<AtomicBool>,
    sampler: Sampler,
    advisor: AdvisorTask,
    endpoints: Rc<Endpoints>,
    requests: Option<mpsc::Receiver<Passed>>,
    handed_over: Receiver<Prefault>,
}

impl AdminThread {
    /// Creates the thread's event loop. `listener` is the socket for HTTP requests.
    ///
    /// # Errors
    /// The process is out of file descriptors.
    pub fn new(
        cores: Cores,
        common: &SharedState,
        live: &LiveSettings,
        listener: Option<TcpListener>,
        (handed_over, queue): (Receiver<Prefault>, SampleReceiver),
    ) -> Result<AdminThread, String> {
        let runtime = environment::event_loop()?;
        let (cores, samples) = (Rc::new(cores), Rc::default());
        let SharedState {
            clock,
            stop: stopping,
            saves,
            primary_role,
            replica_role,
            clustering,
            origins,
            incidents,
            status,
            ..
        } = common.clone();
        let scheme = if live.settings().tls_metrics { "https" } else { "http" };
        let service = Service {
            heartbeats: cores.heartbeats.clone(),
            pulses: Arc::clone(&common.pulses),
            stopping,
            saves: saves.clone(),
            primary_role: primary_role.clone(),
            clustering: clustering.clone(),
            live: live.clone(),
        };
        let process = Process {
            service: service.clone(),
            dashboard: listener.as_ref().and_then(|listener| Some((listener.local_addr().ok()?, scheme))),
            clock,
            live: live.clone(),
            saves,
            primary_role,
            replica_role,
            clustering,
            origins,
            incidents,
            status,
        };
        let sampler = Sampler::new(Rc::clone(&cores), Rc::clone(&samples), process.clone());
        let (published, core_count) = (common.advice.clone(), common.cpus.len());
        let advisor =
            AdvisorTask { queue, published, samples: Rc::clone(&samples), process: process.clone(), core_count };
        let endpoints = Rc::new(Endpoints::new(cores, samples, process));
        let requests = listener.map(|listener| http::start(listener, service)).transpose()?;
        Ok(AdminThread { runtime, stop: Arc::clone(&common.stop), sampler, advisor, endpoints, requests, handed_over })
    }

    /// Runs until `has_ended` returns true. `signals` receives a byte after each signal.
    pub fn run(
        self,
        stats: &HostStats,
        (mut event_log, signals): (EventLog, UnixStream),
        has_ended: impl Fn() -> bool,
    ) {
        yield_to_core();
        let AdminThread { runtime, stop, sampler, advisor, endpoints, requests, handed_over } = self;
        let (tasks, rounds) = (LocalSet::new(), Rc::new(Notify::new()));
        tasks.spawn_local(sampler.run());
        tasks.spawn_local(advisor.run(Rc::clone(&rounds)));
        if let Some(requests) = requests {
            tasks.spawn_local(endpoints.run(requests));
        }
        tasks.spawn_local(announce_signals(signals));
        tasks.block_on(&runtime, watch(stats, &stop, &handed_over, &rounds, &mut event_log, has_ended));
        event_log.finish();
    }
}

/// Turns each signal into a notification, which wakes `watch` and the cores.
async fn announce_signals(socket: UnixStream) -> io::Result<()> {
    let socket = tokio::net::UnixStream::from_std(socket)?;
    loop {
        socket.readable().await?;
        if socket.try_read(&mut [0; 64]).is_ok() {
            Environment::default().notify();
        }
    }
}

async fn watch(
    stats: &HostStats,
    stop: &AtomicBool,
    handed_over: &Receiver<Prefault>,
    rounds: &Notify,
    event_log: &mut EventLog,
    has_ended: impl Fn() -> bool,
) {
    let environment = Environment::default();
    let (mut reader, mut alert_count, mut notification_count) = (HostReader::open(environment), ALERT_REFRESHES, 0);
    let mut prefaults: Vec<Prefault> = Vec::new();
    let (mut until_refresh, mut survey, mut announced_bytes) = (Duration::ZERO, PageSurvey::default(), 0);
    while !has_ended() {
        if until_refresh.is_zero() {
            let has_news =
                std::mem::replace(&mut notification_count, environment.notification_count()) != notification_count;
            let is_active = stats.is_active.swap(false, Ordering::Relaxed) || has_news || stop.load(Ordering::Relaxed);
            alert_count = if is_active { ALERT_REFRESHES } else { alert_count.saturating_sub(1) };
            reader.refresh(stats);
            let excess_bytes = stats.excess().unwrap_or(0);
            if excess_bytes.abs_diff(announced_bytes) >= ANNOUNCED_EXCESS_BYTES {
                announced_bytes = excess_bytes;
                environment.notify();
            }
            rounds.notify_one();
            survey.advance(stats.resident_bytes.load(Ordering::Relaxed), stats.cores.iter().map(|core| &core.memory));
            event_log.advance(monotonic_ns() / 1000);
            until_refresh = REFRESH_EVERY;
        }
        prefaults.extend(handed_over.try_iter());
        let mut is_growing = false;
        for prefault in &mut prefaults {
            is_growing |= prefault.step();
        }
        if alert_count == 0 && !is_growing {
            tokio::select! {
                () = time::sleep(QUIET_REFRESH_EVERY) => {}
                () = stats.activity.notified() => {}
                () = environment.until(|| environment.notification_count() != notification_count) => {}
            }
            until_refresh = Duration::ZERO;
            continue;
        }
        let pause = if is_growing { PREFAULT_EVERY } else { until_refresh };
        time::sleep(pause).await;
        until_refresh = until_refresh.saturating_sub(pause);
    }
}

/// The lowest priority, which the admin thread takes. If it shares a CPU with a core, clients come before
/// prefaulting.
const NICE_LOWEST: i32 = 19;

/// Lowers this thread's priority. A failure is ignored: it only costs latency, and only on a shared CPU.
fn yield_to_core() {
    let _ = rustix::process::setpriority_process(None, NICE_LOWEST);
}

/// A sample does not update the excess if the memory of scripts has changed by more than this since the one before.
const SCRIPT_CHANGE_BYTES_MAX: usize = 1 << 20;

/// USER_HZ: the unit of the times in /proc, the same on every Linux.
const TICK_US: u64 = 10_000;

/// Samples /proc. It keeps the files open, because opening costs more than reading.
pub struct HostReader {
    statm: Option<File>,
    stat: Option<File>,
    /// The read buffer. Each of the two files is one short line.
    text: [u8; 1024],
    /// The memory of scripts at the last sample.
    script_bytes: usize,
}

impl HostReader {
    /// Opens this process's files in /proc. The stats of a file that cannot be opened stay zero.
    pub fn open(environment: Environment) -> HostReader {
        HostReader {
            statm: environment.kernel_file("/proc/self/statm"),
            stat: environment.kernel_file("/proc/self/stat"),
            text: [0; 1024],
            script_bytes: 0,
        }
    }

    /// Takes one sample of resident memory.
    pub fn refresh_memory(&mut self, stats: &HostStats) {
        let before_bytes = stats.scripts.process_bytes();
        if let Some(pages) = read_again(self.statm.as_ref(), &mut self.text).and_then(resident_pages) {
            let [resident, program] = pages.map(|count| count * page_size() as u64);
            let dropped = stats.program_peak_bytes.fetch_max(program, Ordering::Relaxed).saturating_sub(program);
            let script_bytes = stats.scripts.process_bytes();
            let earlier = [std::mem::replace(&mut self.script_bytes, script_bytes), before_bytes];
            // While a script grows or is collected, its count lags behind its pages, which would evict keys.
            if earlier.iter().all(|bytes| bytes.abs_diff(script_bytes) <= SCRIPT_CHANGE_BYTES_MAX) {
                let accounted = stats.cores.iter().map(CoreStats::accounted).sum::<i64>() + script_bytes as i64;
                stats.excess_bytes.store((resident + dropped).cast_signed() - accounted, Ordering::Relaxed);
            }
            stats.resident_bytes.store(resident, Ordering::Release);
            stats.sample_count.fetch_add(1, Ordering::Relaxed);
        }
    }

    /// Takes one sample of all stats.
    pub fn refresh(&mut self, stats: &HostStats) {
        self.refresh_memory(stats);
        if let Some((user, system)) = read_again(self.stat.as_ref(), &mut self.text).and_then(cpu_ticks) {
            stats.user_us.store(user * TICK_US, Ordering::Relaxed);
            stats.system_us.store(system * TICK_US, Ordering::Relaxed);
        }
    }
}

/// Samples resident memory on a core while the admin thread does not. With its low priority, that thread can wait for
/// seconds when every CPU is busy, which is when the memory limit needs it most.
pub struct BackupSampler {
    reader: HostReader,
    seen_count: u64,
    missed_count: u32,
}

impl BackupSampler {
    /// Opens its files now, since a busy server may have no descriptor left.
    pub fn open(environment: Environment) -> BackupSampler {
        BackupSampler { reader: HostReader::open(environment), seen_count: 0, missed_count: 0 }
    }

    /// Call at the sampling interval.
    pub fn check(&mut self, stats: &HostStats) {
        let has_missed = stats.sample_count.load(Ordering::Relaxed) == self.seen_count;
        self.missed_count = if has_missed { self.missed_count.saturating_add(1) } else { 0 };
        // One sample can be missed by chance, since the two intervals drift.
        if self.missed_count >= 2 {
            self.reader.refresh_memory(stats);
        }
        self.seen_count = stats.sample_count.load(Ordering::Relaxed);
    }
}

/// All resident pages, and those of files: the second and third fields of /proc/PID/statm (proc(5)).
fn resident_pages(statm: &str) -> Option<[u64; 2]> {
    let mut fields = statm.split_ascii_whitespace().skip(1).map(|field| field.parse().ok());
    Some([fields.next()??, fields.next()??])
}

/// User and system time in ticks: fields 14 and 15 of /proc/PID/stat. The name in field 2 may contain any character, so
/// fields are counted from its closing parenthesis.
fn cpu_ticks(stat: &str) -> Option<(u64, u64)> {
    let mut fields = stat.rsplit_once(')')?.1.split_ascii_whitespace();
    let user = fields.nth(11)?.parse().ok()?;
    let system = fields.next()?.parse().ok()?;
    Some((user, system))
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::FileExt;

    use super::*;

    #[test]
    fn dropped_pages_of_the_program_make_no_room_for_data() {
        let stats = HostStats::default();
        let excess_pages = |statm: &str| {
            let file = tempfile::tempfile().unwrap();
            file.write_all_at(statm.as_bytes(), 0).unwrap();
            HostReader { statm: Some(file), stat: None, text: [0; 1024], script_bytes: 0 }.refresh_memory(&stats);
            stats.excess().unwrap() / page_size() as i64
        };
        assert_eq!(["9000 1000 300", "9000 900 200", "9000 850 200"].map(excess_pages), [1000, 1000, 950]);
    }

    #[test]
    fn fields_of_proc_are_found() {
        assert_eq!(resident_pages("5000 1234 300 1 0 400 0\n"), Some([1234, 300]));
        let stat = "17 (a) b (c)) S 1 17 17 0 -1 4194304 100 0 0 0 250 75 0 0 20 0 2 0 100 0 0";
        assert_eq!(cpu_ticks(stat), Some((250, 75)));
        assert_eq!(resident_pages(""), None);
        assert_eq!(cpu_ticks("17 (x) S"), None);
    }

    #[test]
    fn this_process_has_stats() {
        let stats = HostStats::new(2);
        assert_eq!(stats.excess(), None);
        stats.cores[1].accounted_bytes.store(1 << 40, Ordering::Relaxed);
        HostReader::open(Environment::default()).refresh(&stats);
        let resident = stats.resident_bytes.load(Ordering::Relaxed).cast_signed();
        assert!(resident > 0);
        stats.cores[1].accounted_bytes.store(0, Ordering::Relaxed);
        assert_eq!(stats.excess(), Some(resident - (1 << 40)), "it dates from the sample");
    }

    #[test]
    fn a_core_samples_memory_only_while_the_control_thread_does_not() {
        let (stats, mut backup, mut reader) =
            (HostStats::new(1), BackupSampler::open(Environment::default()), HostReader::open(Environment::default()));
        let counts = [true, false, true, false, false, false, true].map(|has_run| {
            if has_run {
                reader.refresh_memory(&stats);
            }
            backup.check(&stats);
            stats.sample_count.load(Ordering::Relaxed)
        });
        assert_eq!(counts, [1, 1, 2, 2, 3, 4, 5]);
    }
}
