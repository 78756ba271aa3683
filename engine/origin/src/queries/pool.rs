//! A template's connection pool: dispatches batches, enforces timeouts, and has a circuit breaker.
//!
//! Invariants
//! - A connection runs one batch at a time, so `pool` bounds the queries in flight.
//! - The loop never waits for the database: deadlines hold whatever a connection does.
//!
//! Absent on purpose: a batching timer. Batches grow by themselves while all connections are busy.

use super::inbox::{Input, Request};
use super::queue::{BATCH_KEYS_MAX, Batch, Member, Queue};
use super::read::{Found, ROWS_BYTES, Rows};
use super::runner::{Outcome, Runner};
use super::{Answer, Breaker};
use crate::postgres::{Cause, Failure};
use crate::state::{Origin, Running};
use std::collections::HashSet;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::mpsc;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep_until};

/// How long the pool waits before growing again after a connection was refused.
const GROW_PAUSE: Duration = Duration::from_secs(1);
/// The most keys in a batch until the size of a row is known.
const FIRST_KEYS_MAX: usize = 16;
/// A transaction holds its row locks until it ends, and several smaller ones run side by side.
const WRITE_KEYS_MAX: usize = 200;
/// A batch of writes is sized to take this fraction of the timeout.
const WRITE_TIME_DIVISOR: u32 = 8;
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
    /// It is probed by an empty read.
    breaker: Breaker,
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
            breaker: Breaker::new(),
        }
    }

    /// Runs until the inbox is gone and all requests are answered.
    pub async fn run(mut self) {
        let (mut arrived, mut is_open) = (Vec::new(), true);
        while is_open || self.queue.deadline(self.origin.context()).is_some() {
            let wake_at = self.queue.deadline(self.origin.context()).into_iter().chain(self.next_probe()).min();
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
            self.queue.expire(self.origin.context(), now);
            self.dispatch(now);
            self.origin.count(|stats| stats.connections = self.connection_count() as u64);
        }
    }

    fn accept(&mut self, input: Input) {
        match input {
            Input::Requests(requests) => requests.into_iter().for_each(|request| self.admit(request)),
            Input::Reloaded(Running::Postgres(origin)) => {
                (self.origin, self.connecting) = (origin, JoinSet::new());
                self.breaker.reset(self.origin.context());
            }
            Input::Reloaded(_) => unreachable!("a template of another kind gets another pool"),
        }
    }

    fn connection_count(&self) -> usize {
        self.idle.len() + self.running.len()
    }

    fn next_probe(&self) -> Option<Instant> {
        self.breaker.probe_at().filter(|_| self.running.is_empty() && self.connecting.is_empty())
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

    fn dispatch(&mut self, now: Instant) {
        self.idle.retain_mut(|runner| Arc::ptr_eq(&runner.origin, &self.origin) && !runner.is_closed());
        if let Some(refusal) = self.breaker.refusal() {
            self.queue.fail_ready(self.origin.context(), refusal, |stats| &mut stats.refused);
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
                self.breaker.note_failure(self.origin.context(), &failure.text);
                self.queue.fail_ready(self.origin.context(), &failure.text, |stats| &mut stats.errors);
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
            Err(failure) if failure.cause != Cause::Value => {
                self.breaker.note_failure(self.origin.context(), &failure.text)
            }
            Ok(_) | Err(_) => self.breaker.note_success(self.origin.context()),
        }
        batch.record(self.origin.context(), took);
        match outcome {
            Ok(Outcome::Read { rows, from_standby }) => self.answer(&origin, &batch, rows, &from_standby),
            Ok(Outcome::Split(cause)) => {
                for (index, member) in batch.members.iter().enumerate() {
                    self.queue.put_back(member, if cause == Some(index) { 1 } else { batch.key_count / 2 });
                }
            }
            Err(failure) => self.queue.fail(self.origin.context(), &batch, &failure.text, |stats| &mut stats.errors),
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
                    is_cacheable: pattern.id(key).is_some_and(|id| pattern.is_cacheable(id)),
                    current_at_ms,
                    ..Answer::of(row)
                }
            });
        }
        origin.count(|stats| {
            (stats.errors, stats.rows) = (stats.errors + error_count, stats.rows + rows.row_count as u64)
        });
    }
}

fn has_failed_write(member: &Member) -> bool {
    member.write.as_ref().is_some_and(|write| write.result.get() != Some(&Ok(())))
}
