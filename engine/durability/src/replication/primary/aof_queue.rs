//! Passes the AOF's work to a thread of its own, so that a stalled disk does not stop replication.
//!
//! ```text
//!   propagation thread --tasks, in the order of the stream--> pinion-aof: `AofWriter` --> the disk
//!                      <--------------status-----------------'
//! ```
//!
//! Invariants
//! - Clients' writes wait while the disk is far behind, in bytes or in time.
//! - One maintenance task is queued at a time, so this side sees every time that the AOF is turned on or off.

use std::path::PathBuf;
use std::sync::mpsc::{self, Sender};
use std::sync::{Arc, Mutex};

use cache::{AofStats, Commands};
use environment::{Environment, FOREVER, Thread};
use settings::Settings;

use super::aof::AofWriter;
use super::queue::EventQueue;
use super::waker::Waker;
use crate::persistence::shard_position::Mark;

/// Writes wait once the disk has taken nothing for this long, in microseconds, since a crash would lose them.
const WRITE_WAIT_US_MAX: u64 = 2_000_000;
/// A background fsync counts as hung after this long. Linux times out NVMe and SCSI commands after the same time.
const SYNC_WAIT_US_MAX: u64 = 30_000_000;
/// The most capacity that a new buffer starts with.
const BUFFER_BYTES_MAX: usize = 256 * 1024;

type Task = Box<dyn FnOnce(&mut AofWriter) + Send>;

/// What the writer has done.
#[derive(Clone, Default)]
struct Status {
    stats: AofStats,
    task_count: u64,
    byte_count: u64,
    /// The bytes that are on disk; `None` unless a restart could load the files.
    synced: Option<u64>,
    /// The path for the snapshot of a rewrite that is due, until it is taken.
    rewrite: Option<PathBuf>,
}

impl Status {
    /// What other threads wait for, besides an fsync.
    fn state(&self) -> impl PartialEq + use<> {
        let AofStats { is_on, is_rewriting, wants_rewrite, needs_rewrite, requests_seen, rewrites, .. } = self.stats;
        let has_failed = self.stats.failure.is_some();
        (is_on, is_rewriting, wants_rewrite, needs_rewrite, has_failed, requests_seen, rewrites.consecutive_failures)
    }
}

struct Shared {
    /// Used by the AOF's thread while that runs.
    writer: Mutex<AofWriter>,
    status: Mutex<Status>,
    waker: Arc<Waker>,
}

impl Shared {
    /// Runs tasks, and then writes their commands at once.
    fn work(&self, tasks: impl IntoIterator<Item = Task>) {
        let (mut writer, mut count) = (self.writer.lock().expect("the lock is not poisoned"), 0);
        for task in tasks {
            task(&mut writer);
            count += 1;
        }
        writer.flush();
        let (stats, synced) = (writer.stats(), writer.log().filter(|log| !log.lacks_base()).map(|log| log.synced()));
        let mut status = self.status.lock().expect("the lock is not poisoned");
        let rewrite = writer.take_rewrite_request().or(status.rewrite.take());
        let next =
            Status { stats, task_count: status.task_count + count, byte_count: writer.byte_count, synced, rewrite };
        let before = std::mem::replace(&mut *status, next);
        if before.state() != status.state() || before.synced != synced {
            self.waker.wake(false);
        }
    }
}

/// The propagation thread's end.
pub struct AofQueue {
    shared: Arc<Shared>,
    /// Where the thread is started once there is an AOF. Without a thread, tasks run at once.
    pub environment: Option<Environment>,
    thread: Option<(Sender<Task>, Thread<()>)>,
    status: Status,
    has_news: bool,
    buffer: Vec<u8>,
    database: Option<usize>,
    mark: Option<Mark>,
    /// What has been sent, and the number of the last maintenance task.
    byte_count: u64,
    event_count: u64,
    task_count: u64,
    maintenance_task: u64,
    /// When the writer last made progress or had no work, and the same for fsyncs, in monotonic microseconds.
    worked_us: u64,
    synced_us: u64,
}

impl AofQueue {
    pub fn new(writer: AofWriter, queue: &EventQueue) -> AofQueue {
        let status = Status { stats: writer.stats(), synced: writer.log().map(|_| 0), ..Status::default() };
        let shared = Shared { writer: writer.into(), status: status.clone().into(), waker: Arc::clone(&queue.waker) };
        AofQueue {
            shared: Arc::new(shared),
            environment: None,
            thread: None,
            status,
            has_news: false,
            buffer: Vec::new(),
            database: None,
            mark: None,
            byte_count: 0,
            event_count: 0,
            task_count: 0,
            maintenance_task: 0,
            worked_us: 0,
            synced_us: 0,
        }
    }

    pub fn is_on(&self) -> bool {
        self.status.stats.is_on
    }

    /// True while a rewrite waits for a snapshot to start.
    pub fn wants_rewrite(&self) -> bool {
        self.status.rewrite.is_some()
    }

    /// The number of bytes appended so far.
    pub fn appended(&self) -> u64 {
        self.byte_count + self.buffer.len() as u64
    }

    /// How many of them are on disk; `None` unless a restart could load the files.
    pub fn synced(&self) -> Option<u64> {
        self.status.synced
    }

    /// The bytes that the writer has yet to try.
    pub fn queued_bytes(&self) -> usize {
        (self.appended() - self.status.byte_count) as usize
    }

    /// The bytes that are not in the file.
    pub fn pending_bytes(&self) -> usize {
        self.queued_bytes() + self.status.stats.pending_bytes as usize
    }

    pub fn stats(&self) -> AofStats {
        AofStats { pending_bytes: self.pending_bytes() as u64, ..self.status.stats.clone() }
    }

    /// True if the disk has taken nothing for so long that writes have to wait.
    pub fn is_overdue(&self, now_us: u64) -> bool {
        now_us - self.worked_us > WRITE_WAIT_US_MAX
    }

    /// False while clients wait for the disk, or it fails or hangs.
    pub fn is_working(&self, now_us: u64, do_clients_wait: bool) -> bool {
        let is_late = if do_clients_wait { self.worked_us < now_us } else { self.is_overdue(now_us) };
        !is_late && self.status.stats.failure.is_none() && now_us - self.synced_us < SYNC_WAIT_US_MAX
    }

    /// Reads the writer's status.
    pub fn refresh(&mut self, now_us: u64) {
        let (task_count, synced) = (self.status.task_count, self.status.synced);
        if task_count < self.task_count {
            let mut shared = self.shared.status.lock().expect("the lock is not poisoned");
            let rewrite = shared.rewrite.take().or(self.status.rewrite.take()).filter(|_| shared.stats.is_on);
            self.has_news |= shared.state() != self.status.state();
            self.status = Status { rewrite, ..shared.clone() };
        }
        if task_count == self.task_count || task_count < self.status.task_count {
            self.worked_us = now_us;
        }
        if !self.status.stats.is_syncing || synced != self.status.synced {
            self.synced_us = now_us;
        }
    }

    /// True once after the state of the AOF has changed.
    pub fn take_news(&mut self) -> bool {
        std::mem::take(&mut self.has_news)
    }

    #[inline]
    pub fn append(&mut self, commands: Commands<'_>) {
        if self.is_on() {
            commands.write(&mut self.database, |bytes| self.buffer.extend_from_slice(bytes));
        }
    }

    /// Appends a position, unless it is the file's last one.
    pub fn mark(&mut self, mark: Mark) {
        if self.is_on() && mark.position.term > 0 && self.mark.replace(mark) != Some(mark) {
            let command = mark.encode();
            self.buffer.reserve_exact(command.len());
            self.buffer.extend(command);
        }
    }

    /// Sends the buffered commands, which complete the first `event_count` events of the cores.
    pub fn flush(&mut self, event_count: u64) {
        if !self.buffer.is_empty() || self.is_on() && event_count != self.event_count {
            (self.byte_count, self.event_count) = (self.appended(), event_count);
            let (byte_count, next) = (self.byte_count, Vec::with_capacity(self.buffer.len().min(BUFFER_BYTES_MAX)));
            let bytes = std::mem::replace(&mut self.buffer, next);
            self.run(move |writer| writer.append(bytes, byte_count, event_count));
        }
    }

    /// Queues a task behind the commands so far.
    pub fn run(&mut self, task: impl FnOnce(&mut AofWriter) + Send + 'static) {
        self.flush(self.event_count);
        self.task_count += 1;
        match &self.thread {
            Some((tasks, _)) => _ = tasks.send(Box::new(task)),
            None => self.shared.work([Box::new(task) as Task]),
        }
    }

    /// Notes that a change could not be expressed as commands. It counts as one byte, which only a rewrite can sync.
    pub fn note_gap(&mut self) {
        self.run(AofWriter::note_gap);
        (self.byte_count, self.mark) = (self.byte_count + 1, None);
        let (byte_count, event_count) = (self.byte_count, self.event_count);
        self.run(move |writer| writer.append(Vec::new(), byte_count, event_count));
    }

    /// Called when snapshot `number` starts. Returns the path of the new base file if a rewrite uses the snapshot.
    pub fn start_rewrite(&mut self, number: u64, now_us: u64) -> Option<PathBuf> {
        let path = self.status.rewrite.take()?;
        self.run(move |writer| writer.start_rewrite(number, now_us));
        self.database = None;
        self.mark.take().into_iter().for_each(|mark| self.mark(mark));
        Some(path)
    }

    /// Queues [`AofWriter::maintain`].
    pub fn maintain(&mut self, settings: Arc<Settings>, now_us: u64) {
        if let Some(environment) = self.environment.take_if(|_| settings.appendonly) {
            let (shared, (tasks, queued)) = (Arc::clone(&self.shared), mpsc::channel());
            let work = move || {
                while let Ok(first) = environment.receive(&queued, FOREVER) {
                    shared.work([first].into_iter().chain(queued.try_iter()));
                }
            };
            let thread = environment.spawn("pinion-aof", work);
            let thread = thread.inspect_err(|error| tracing::warn!("a slow disk will delay replication: {error}"));
            self.thread = thread.ok().map(|thread| (tasks, thread));
        }
        if self.status.task_count >= self.maintenance_task {
            self.run(move |writer| writer.maintain(&settings, now_us));
            self.maintenance_task = self.task_count;
        }
    }

    /// Waits until all tasks have run.
    pub fn join(&mut self) {
        let thread = self.thread.take().map(|(_, thread)| thread);
        thread.into_iter().for_each(Thread::join);
    }
}
