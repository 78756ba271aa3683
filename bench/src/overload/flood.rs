//! The heavy load: threads that each drive some senders, in a closed or an open loop.
//!
//! Unlike `load`, it measures no latency, verifies no reply and drops what it cannot send, so it can keep offering more
//! than a server takes.

use std::io;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::Duration;

use harness::clock::{Clock, Nanos, nanos};
use harness::progress::Progress;
use harness::{cpu, host};
use mio::{Events, Poll, Token};

use super::pool::Pool;
use super::sender::Sender;
use super::totals::Totals;
use crate::load::schedule::{Arrivals, Schedule};
use crate::load::target::Target;

/// The longest sleep, and the interval at which all senders are visited.
const TICK: Duration = Duration::from_millis(1);
/// How long to wait for the replies to written requests after the end.
const DRAIN_MAX: Duration = Duration::from_secs(30);
/// Keeps a failing connection from being retried in a tight loop.
const RECONNECT_DELAY: Duration = Duration::from_millis(10);
const BATCHES_PER_TICK_MAX: usize = 100_000;
const READ_BYTES: usize = 64 * 1024;
/// The senders yield to the probes on the same CPU, whose latency would otherwise include that wait.
const NICENESS: i32 = 5;

/// The parameters of a heavy load.
#[derive(Clone, Copy)]
pub struct Flood<'a> {
    /// The server.
    pub target: &'a Target,
    /// The requests.
    pub pool: &'a Pool,
    /// Connections of all threads.
    pub connections: usize,
    /// One thread runs on each.
    pub cpus: &'a [usize],
    /// Requests per second; `None` for a closed loop.
    pub rate: Option<f64>,
    /// How long requests are offered.
    pub duration: Duration,
    /// A sender reconnects when a batch has been unanswered for this long.
    pub timeout: Option<Duration>,
    /// Close the connections at the end, instead of waiting for the remaining replies.
    pub closes_at_end: bool,
}

/// The result of a heavy load. Times are on the caller's clock.
#[derive(Clone, Debug, Default)]
pub struct Flooded {
    /// The counts up to `stopped_ns`.
    pub totals: Totals,
    /// When the first request was due.
    pub began_ns: Nanos,
    /// When the senders dropped their backlog.
    pub stopped_ns: Nanos,
    /// Requests that were unanswered at `stopped_ns`.
    pub unanswered: u64,
    /// When the last of those was answered or timed out; `None` if the senders did not wait for that long.
    pub drained_ns: Option<Nanos>,
    /// CPU time of the busiest thread up to `stopped_ns`.
    pub thread_cpu_ns: u64,
}

impl Flooded {
    /// `count` divided by the time for which requests were offered.
    pub fn per_second(&self, count: u64) -> f64 {
        count as f64 * 1e9 / (self.stopped_ns - self.began_ns).max(1) as f64
    }
}

impl Flood<'_> {
    /// Runs to the end, or until `stop` is set.
    pub fn run(&self, clock: &Clock, progress: &Progress, stop: &AtomicBool) -> io::Result<Flooded> {
        let (count, began_ns) = (self.cpus.len().min(self.connections), clock.now());
        let run_part = |index: usize| {
            host::pin_to(self.cpus[index])?;
            // On Linux, this affects only the calling thread.
            rustix::process::nice(NICENESS)?;
            let connections = (index..self.connections).step_by(count).len();
            let rate = self.rate.map(|rate| rate * connections as f64 / self.connections as f64);
            let cursor = self.pool.batch_count() * index / count;
            Part::open(Flood { connections, rate, ..*self }, cursor, began_ns)?.run(clock, progress, stop)
        };
        let parts: Vec<io::Result<Flooded>> = thread::scope(|scope| {
            let threads: Vec<_> = (0..count).map(|index| scope.spawn(move || run_part(index))).collect();
            threads.into_iter().map(|thread| thread.join().expect("the senders do not panic")).collect()
        });
        let mut all = Flooded { began_ns, drained_ns: Some(0), ..Flooded::default() };
        for part in parts {
            let part = part?;
            all.totals.merge(&part.totals);
            all.stopped_ns = all.stopped_ns.max(part.stopped_ns);
            all.unanswered += part.unanswered;
            all.drained_ns = all.drained_ns.zip(part.drained_ns).map(|(all, part)| all.max(part));
            all.thread_cpu_ns = all.thread_cpu_ns.max(part.thread_cpu_ns);
        }
        Ok(all)
    }
}

/// One thread's share.
struct Part<'a> {
    flood: Flood<'a>,
    began_ns: Nanos,
    poll: Poll,
    events: Events,
    /// A sender, or the time at which to reconnect.
    senders: Vec<Result<Sender<'a>, Nanos>>,
    schedule: Option<Schedule>,
    is_offering: bool,
    next_sender: usize,
    next_visit_ns: Nanos,
    cursor: usize,
    buffer: Vec<u8>,
    totals: Totals,
}

impl<'a> Part<'a> {
    fn open(flood: Flood<'a>, cursor: usize, began_ns: Nanos) -> io::Result<Part<'a>> {
        let poll = Poll::new()?;
        let open = |index| Sender::open(flood.target, poll.registry(), Token(index)).map(Ok);
        Ok(Part {
            flood,
            began_ns,
            senders: (0..flood.connections).map(open).collect::<io::Result<_>>()?,
            poll,
            events: Events::with_capacity(flood.connections),
            schedule: flood.rate.map(|rate| Schedule::new(rate, flood.pool.pipeline, Arrivals::Even, began_ns, 0)),
            is_offering: true,
            next_sender: 0,
            next_visit_ns: 0,
            cursor,
            buffer: vec![0; READ_BYTES],
            totals: Totals::default(),
        })
    }

    fn run(mut self, clock: &Clock, progress: &Progress, stop: &AtomicBool) -> io::Result<Flooded> {
        let (began_ns, duration_ns, cpu_before) = (self.began_ns, nanos(self.flood.duration), cpu::own_thread_ns());
        let is_before = |end_ns: Nanos| clock.now() < end_ns && !stop.load(Ordering::Relaxed);
        while is_before(began_ns.saturating_add(duration_ns)) {
            progress.set((clock.now() - began_ns) as f64 / duration_ns as f64);
            self.tick(clock)?;
        }
        let stopped_ns = clock.now();
        let thread_cpu_ns = cpu::own_thread_ns().saturating_sub(cpu_before);
        let (totals, unanswered) = (self.totals.clone(), self.senders.iter().flatten().map(Sender::unanswered).sum());
        self.is_offering = false;
        self.senders.iter_mut().flatten().for_each(Sender::drop_backlog);
        while !self.is_drained() && !self.flood.closes_at_end && is_before(stopped_ns + nanos(DRAIN_MAX)) {
            self.tick(clock)?;
        }
        let drained_ns = self.is_drained().then(|| clock.now());
        Ok(Flooded { totals, began_ns, stopped_ns, unanswered, drained_ns, thread_cpu_ns })
    }

    fn is_drained(&self) -> bool {
        self.senders.iter().flatten().all(|sender| sender.waiting_since().is_none())
    }

    fn tick(&mut self, clock: &Clock) -> io::Result<()> {
        match self.poll.poll(&mut self.events, Some(TICK)) {
            Err(error) if error.kind() != io::ErrorKind::Interrupted => return Err(error),
            Ok(()) | Err(_) => {}
        }
        let events = std::mem::replace(&mut self.events, Events::with_capacity(0));
        for event in &events {
            let index = event.token().0;
            let Ok(sender) = &mut self.senders[index] else { continue };
            if event.is_writable() {
                sender.unblock();
            }
            match sender.read(&mut self.buffer, &mut self.totals) {
                Ok(()) => self.write(index, clock.now()),
                Err(_) => self.fail(index, clock.now()),
            }
        }
        self.events = events;
        let now = clock.now();
        if now >= self.next_visit_ns {
            self.next_visit_ns = now + nanos(TICK);
            self.offer_due(now);
            (0..self.senders.len()).for_each(|index| self.visit(index, now));
        }
        Ok(())
    }

    /// Open loop: deals the batches that are due to the senders in turn.
    fn offer_due(&mut self, now: Nanos) {
        let Some(schedule) = self.schedule.as_mut().filter(|_| self.is_offering) else { return };
        for _ in std::iter::from_fn(|| schedule.take_due(now)).take(BATCHES_PER_TICK_MAX) {
            self.totals.offered += u64::from(self.flood.pool.pipeline);
            self.next_sender = (self.next_sender + 1) % self.senders.len();
            if let Ok(sender) = &mut self.senders[self.next_sender] {
                sender.offer();
            }
        }
    }

    /// Times a sender out, reconnects it, or lets it write.
    fn visit(&mut self, index: usize, now: Nanos) {
        let waiting_since = self.senders[index].as_ref().ok().and_then(Sender::waiting_since);
        if waiting_since.zip(self.flood.timeout).is_some_and(|(since, timeout)| now - since > nanos(timeout)) {
            self.totals.timeouts += 1;
            self.close(index, now);
        }
        if self.is_offering && self.senders[index].as_ref().is_err_and(|due| *due <= now) {
            match Sender::open(self.flood.target, self.poll.registry(), Token(index)) {
                Ok(sender) => self.senders[index] = Ok(sender),
                Err(_) => self.fail(index, now),
            }
        }
        self.write(index, now);
    }

    fn write(&mut self, index: usize, now: Nanos) {
        let Ok(sender) = &mut self.senders[index] else { return };
        if self.is_offering && self.schedule.is_none() && sender.waiting_since().is_none() {
            sender.offer();
        }
        if sender.write(self.flood.pool, &mut self.cursor, now, &mut self.totals).is_err() {
            self.fail(index, now);
        }
    }

    fn fail(&mut self, index: usize, now: Nanos) {
        self.totals.broken += 1;
        self.close(index, now + nanos(RECONNECT_DELAY));
    }

    fn close(&mut self, index: usize, reconnect_ns: Nanos) {
        if let Ok(sender) = std::mem::replace(&mut self.senders[index], Err(reconnect_ns)) {
            self.totals.abandoned += sender.unanswered();
        }
    }
}
