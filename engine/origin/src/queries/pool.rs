//! A template's connection pool: dispatches batches, enforces timeouts, and has a circuit breaker.
//!
//! ```text
//! breaker closed -- FAILURES_MAX failures in a row --> open: requests are refused, an empty read probes
//!        ^------------------- any success ---------------'
//! ```
//!
//! Invariants
//! - A connection runs one batch at a time, so `pool` bounds the queries in flight.
//! - The loop never waits for the database: deadlines hold whatever a connection does.
//!
//! Absent on purpose: a batching timer. Batches grow by themselves while all connections are busy.

use super::Answer;
use super::inbox::{Input, Request};
use super::queue::{BATCH_KEYS_MAX, Batch, Member, Queue};
use super::read::{Found, ROWS_BYTES, Rows};
use super::runner::{Outcome, Runner};
use crate::postgres::{Cause, Failure};
use crate::state::Origin;
use crate::{SlowQuery, Stats};
use std::collections::HashSet;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;
use tokio::sync::mpsc;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep_until};

const FAILURES_MAX: u32 = 5;
const PROBE_PAUSE: Duration = Duration::from_millis(250);
/// How long the pool waits before growing again after a connection was refused.
const GROW_PAUSE: Duration = Duration::from_secs(1);
/// The most keys in a batch until the size of a row is known.
const FIRST_KEYS_MAX: usize = 16;
/// A transaction holds its row locks until it ends, and several smaller ones run side by side.
const WRITE_KEYS_MAX: usize = 200;
/// A batch of writes is sized to take this fraction of the timeout.
const WRITE_TIME_DIVISOR: u32 = 8;
const SLOW_KEY_BYTES_MAX: usize = 256;
const INPUTS_AT_ONCE: usize = 1024;
const NO_MATCH: &str = "the key does not match the template";

pub(crate) struct Pool {
    origin: Arc<Origin>,
    receiver: mpsc::UnboundedReceiver<Input>,
    queue: Queue,
    idle: Vec<Runner>,
    running: JoinSet<Finished>,
    /// How many of the running batches are writes.
    write_count: usize,
    /// The most keys in the next batch, derived from the size of the last batch's rows.
    keys_max: usize,
    /// The most keys in the next batch of writes, derived from the duration of the last one.
    write_keys_max: usize,
    /// The connection attempt in progress; there is at most one.
    connecting: JoinSet<Result<Runner, Failure>>,
    grow_at: Instant,
    failure_count: u32,
    /// The error that requests get while the breaker is open.
    refusal: Option<String>,
    probe_at: Instant,
}

struct Finished {
    runner: Runner,
    batch: Batch,
    outcome: Result<Outcome, Failure>,
    took: Duration,
}

impl Pool {
    pub fn new(origin: Arc<Origin>, receiver: mpsc::UnboundedReceiver<Input>) -> Pool {
        Pool {
            origin,
            receiver,
            queue: Queue::default(),
            idle: Vec::new(),
            running: JoinSet::new(),
            write_count: 0,
            keys_max: FIRST_KEYS_MAX,
            write_keys_max: FIRST_KEYS_MAX,
            connecting: JoinSet::new(),
            grow_at: Instant::now(),
            failure_count: 0,
            refusal: None,
            probe_at: Instant::now(),
        }
    }

    /// Runs until the inbox is gone and all requests are answered.
    pub async fn run(mut self) {
        let (mut arrived, mut is_open) = (Vec::new(), true);
        while is_open || self.deadline().is_some() {
            let wake_at = self.deadline().into_iter().chain(self.next_probe()).min();
            tokio::select! {
                count = self.receiver.recv_many(&mut arrived, INPUTS_AT_ONCE), if is_open => {
                    is_open = count > 0;
                    arrived.drain(..).for_each(|input| self.accept(input));
                }
                Some(Ok(finished)) = self.running.join_next() => self.finish(finished),
                Some(Ok(runner)) = self.connecting.join_next() => self.add(runner),
                () = sleep_until(wake_at.unwrap_or_else(Instant::now)), if wake_at.is_some() => {}
            }
            let now = Instant::now();
            self.expire(now);
            self.dispatch(now);
            self.origin.count(|stats| stats.connections = self.connection_count() as u64);
        }
    }

    fn accept(&mut self, input: Input) {
        match input {
            Input::Requests(requests) => requests.into_iter().for_each(|request| self.admit(request)),
            Input::Reloaded(origin) => {
                (self.origin, self.connecting, self.failure_count) = (origin, JoinSet::new(), 0);
                self.set_refusal(None);
            }
        }
    }

    fn connection_count(&self) -> usize {
        self.idle.len() + self.running.len()
    }

    fn deadline(&self) -> Option<Instant> {
        self.queue.oldest_sent_at().map(|sent_at| sent_at + self.origin.template.timeout)
    }

    fn next_probe(&self) -> Option<Instant> {
        (self.refusal.is_some() && self.running.is_empty() && self.connecting.is_empty()).then_some(self.probe_at)
    }

    fn admit(&mut self, request: Request) {
        let pattern = &self.origin.template.key;
        let mut ids = request.keys.iter().map(|key| pattern.id(key));
        if ids.clone().any(|id| id.is_none()) {
            request.fail(NO_MATCH);
        } else if request.write.is_some()
            && ids.any(|id| {
                id.is_some_and(|id| !pattern.is_cacheable(id) && pattern.canonical(id).as_deref() != Some(id))
            })
        {
            request.fail("the key in lower case would keep its old value; write to that key");
        } else {
            self.queue.push(request);
        }
    }

    fn expire(&mut self, now: Instant) {
        while self.deadline().is_some_and(|deadline| deadline <= now)
            && let Some(request) = self.queue.pop_oldest()
        {
            self.origin.count(|stats| stats.timeouts += request.keys.len() as u64);
            let timeout_ms = self.origin.template.timeout.as_millis();
            request.fail(&format!("timeout: the database did not answer within {timeout_ms} ms"));
        }
    }

    fn dispatch(&mut self, now: Instant) {
        self.idle.retain_mut(|runner| Arc::ptr_eq(&runner.origin, &self.origin) && !runner.is_closed());
        if let Some(refusal) = self.refusal.clone() {
            self.fail_ready(&refusal, |stats| &mut stats.refused);
            if self.next_probe().is_some_and(|at| at <= now) {
                match self.idle.pop() {
                    Some(runner) => self.start(runner, Batch::default()),
                    None => self.connect(),
                }
            }
            return;
        }
        while self.has_work()
            && let Some(runner) = self.idle.pop()
        {
            let batch =
                self.queue.take_batch(now, self.keys_max, if self.may_write() { self.write_keys_max } else { 0 });
            self.start(runner, batch);
        }
        let count = self.connection_count();
        let may_grow = count == 0 || (count < self.origin.template.connections_max && self.grow_at <= now);
        if self.has_work() && self.connecting.is_empty() && may_grow {
            self.connect();
        }
    }

    /// True if another write may start. Writes can block on locks, so they leave one connection free for reads.
    fn may_write(&self) -> bool {
        self.write_count == 0 || self.write_count + 1 < self.origin.template.connections_max
    }

    fn has_work(&self) -> bool {
        if self.may_write() { self.queue.has_ready() } else { self.queue.has_ready_reads() }
    }

    fn connect(&mut self) {
        self.connecting.spawn(Runner::open(self.origin.clone()));
    }

    fn add(&mut self, runner: Result<Runner, Failure>) {
        match runner {
            Ok(runner) => self.idle.push(runner),
            Err(_) if self.connection_count() > 0 => self.grow_at = Instant::now() + GROW_PAUSE,
            Err(failure) => {
                self.note_failure(&failure);
                self.fail_ready(&failure.text, |stats| &mut stats.errors);
            }
        }
    }

    fn start(&mut self, mut runner: Runner, batch: Batch) {
        self.write_count += usize::from(batch.is_write);
        self.running.spawn(async move {
            let started_at = Instant::now();
            let outcome = runner.run(&batch).await;
            Finished { runner, batch, outcome, took: started_at.elapsed() }
        });
    }

    fn finish(&mut self, Finished { runner, batch, outcome, took }: Finished) {
        if batch.is_write {
            let fitting =
                (self.origin.template.timeout / WRITE_TIME_DIVISOR).div_duration_f64(took) * batch.key_count as f64;
            (self.write_count, self.write_keys_max) =
                (self.write_count - 1, (fitting as usize).clamp(1, WRITE_KEYS_MAX));
        }
        let origin = runner.origin.clone();
        if outcome.as_ref().is_err_and(|failure| failure.cause == Cause::Lost) {
            // The idle connections have probably died too, so drop them. The batch is retried only if its connection
            // had been idle; a failure on a new connection is final, which bounds the retries.
            self.idle.clear();
            if runner.was_idle && took < self.origin.template.timeout {
                return batch.members.iter().for_each(|member| self.queue.put_back(member, usize::MAX));
            }
        } else {
            self.idle.push(runner);
        }
        match &outcome {
            Err(failure) if failure.cause != Cause::Value => self.note_failure(failure),
            Ok(_) | Err(_) => self.note_success(),
        }
        self.record(&batch, took);
        match outcome {
            Ok(Outcome::Read { rows, from_standby }) => self.answer(&origin, &batch, rows, &from_standby),
            Ok(Outcome::Split(cause)) => {
                for (index, member) in batch.members.iter().enumerate() {
                    self.queue.put_back(member, if cause == Some(index) { 1 } else { batch.key_count / 2 });
                }
            }
            Err(failure) => self.fail(&batch, &failure.text, |stats| &mut stats.errors),
        }
    }

    fn answer(&mut self, origin: &Origin, batch: &Batch, mut rows: Rows, from_standby: &(HashSet<Vec<u8>>, u64)) {
        let fitting = (ROWS_BYTES * rows.found.len().min(rows.row_count)).checked_div(rows.bytes);
        self.keys_max = fitting.unwrap_or(self.keys_max + 1).clamp(1, BATCH_KEYS_MAX);
        let (pattern, has_duplicates) = (&origin.template.key, rows.found.len() < batch.key_count);
        let canonical = |key: &[u8]| pattern.canonical(pattern.id(key)?);
        let has_postponed = rows.found.values().any(|found| matches!(found, Found::Postponed));
        let mut error_count = 0;
        for member in &batch.members {
            let is_postponed =
                |key: &Arc<[u8]>| matches!(canonical(key).map(|id| &rows.found[&id]), Some(Found::Postponed));
            if has_postponed && member.keys.iter().any(is_postponed) {
                self.queue.put_back(member, self.keys_max.min(batch.key_count / 2));
                continue;
            }
            let Some(request) = self.queue.finish(member) else { continue };
            request.answer(|key| {
                let Some(id) = canonical(key) else { return Answer::failed(NO_MATCH) };
                let found = if has_duplicates { rows.found.get(&id).cloned() } else { rows.found.remove(&id) };
                let row = match found {
                    Some(Found::Row(row)) => Ok(Some(row)),
                    Some(Found::Nothing) => Ok(None),
                    Some(Found::Error(why)) => Err(why),
                    Some(Found::Postponed) | None => Err(NO_MATCH.into()),
                };
                error_count += u64::from(row.is_err() || has_failed_write(member));
                let current_at_ms = from_standby.0.contains(&id).then_some(from_standby.1);
                Answer {
                    row,
                    written: Ok(()),
                    is_cacheable: pattern.id(key).is_some_and(|id| pattern.is_cacheable(id)),
                    current_at_ms,
                }
            });
        }
        origin.count(|stats| {
            (stats.errors, stats.rows) = (stats.errors + error_count, stats.rows + rows.row_count as u64)
        });
    }

    fn record(&self, batch: &Batch, took: Duration) {
        let Some(key) = batch.members.first().map(|member| &member.keys[0]) else { return };
        self.origin.count(|stats| stats.queue_us += batch.queue_us);
        let query = SlowQuery {
            at_ms: crate::unix_ms(),
            took_us: took.as_micros() as u64,
            key_count: batch.key_count,
            first_key: key[..key.len().min(SLOW_KEY_BYTES_MAX)].to_vec(),
            is_write: batch.is_write,
        };
        self.origin.shared.recorder.record(query, took >= self.origin.template.slow);
    }

    fn fail_ready(&mut self, why: &str, counter: fn(&mut Stats) -> &mut u64) {
        while self.queue.has_ready() {
            let batch = self.queue.take_batch(Instant::now(), BATCH_KEYS_MAX, BATCH_KEYS_MAX);
            self.fail(&batch, why, counter);
        }
    }

    fn fail(&mut self, batch: &Batch, why: &str, counter: fn(&mut Stats) -> &mut u64) {
        for request in batch.members.iter().filter_map(|member| self.queue.finish(member)) {
            self.origin.count(|stats| *counter(stats) += request.keys.len() as u64);
            request.fail(why);
        }
    }

    fn note_failure(&mut self, failure: &Failure) {
        self.failure_count = self.failure_count.saturating_add(1);
        self.probe_at = Instant::now() + PROBE_PAUSE;
        if self.failure_count >= FAILURES_MAX {
            if self.refusal.is_none() {
                tracing::warn!(origin = self.origin.template.name, error = failure.text, "the breaker is open");
            }
            self.set_refusal(Some(format!("the database is failing: {}", failure.text)));
        }
    }

    fn note_success(&mut self) {
        self.failure_count = 0;
        if self.refusal.is_some() {
            tracing::info!(origin = self.origin.template.name, "the breaker is closed");
            self.set_refusal(None);
        }
    }

    fn set_refusal(&mut self, refusal: Option<String>) {
        if self.origin.shared.is_failing.swap(refusal.is_some(), Relaxed) != refusal.is_some() {
            self.origin.sink.failing(refusal.is_some());
        }
        self.refusal = refusal;
    }
}

fn has_failed_write(member: &Member) -> bool {
    member.write.as_ref().is_some_and(|write| write.result.get() != Some(&Ok(())))
}
