//! A bucket template's requests in flight: starts them in order, enforces timeouts, and has a circuit breaker.
//!
//! Invariants
//! - At most `pool` operations run at a time, and each ends within `timeout-ms` of its start.
//! - The loop never waits for the bucket.
//! - The filter answers only for a key that has no other request, so no read overtakes a write.

use super::listing::{self, SharedFilter};
use super::meter::Turn;
use super::operation::{self, Done};
use super::store::{Cause, Error};
use super::{Bucket, writers};
use crate::Answer;
use crate::queries::{Batch, Breaker, Input, Queue, Request};
use crate::state::Running;
use crate::template::names::PROBE;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;
use tokio::sync::mpsc;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep_until, timeout};

const INPUTS_AT_ONCE: usize = 1024;
/// Errors that leave the breaker closed are logged at most this often.
const LOG_PAUSE: Duration = Duration::from_secs(60);

pub(crate) struct Pool {
    bucket: Arc<Bucket>,
    receiver: mpsc::UnboundedReceiver<Input>,
    queue: Queue,
    running: JoinSet<Finished>,
    /// It is probed by reading an object that belongs to no key.
    breaker: Breaker,
    filter: SharedFilter,
    /// The listings of the current version of the template.
    background: JoinSet<()>,
    log_at: Instant,
}

struct Finished {
    /// One request, or none for a probe.
    batch: Batch,
    result: Result<Done, Error>,
    took: Duration,
}

impl Pool {
    pub fn new(bucket: Arc<Bucket>, receiver: mpsc::UnboundedReceiver<Input>) -> Pool {
        let (queue, running, filter, background) = Default::default();
        Pool { bucket, receiver, queue, running, breaker: Breaker::new(), filter, background, log_at: Instant::now() }
    }

    /// Runs until the inbox is gone and all requests are answered.
    pub async fn run(mut self) {
        let (mut arrived, mut is_open) = (Vec::new(), true);
        self.start_background();
        while is_open || self.queue.deadline(self.bucket.context()).is_some() {
            let wake_at = self.queue.deadline(self.bucket.context()).into_iter().chain(self.next_probe()).min();
            tokio::select! {
                count = self.receiver.recv_many(&mut arrived, INPUTS_AT_ONCE), if is_open => {
                    is_open = count > 0;
                    arrived.drain(..).for_each(|input| self.accept(input));
                }
                Some(Ok(finished)) = self.running.join_next() => self.finish(finished),
                () = sleep_until(wake_at.unwrap_or_else(Instant::now)), if wake_at.is_some() => {}
            }
            let now = Instant::now();
            self.queue.expire(self.bucket.context(), now);
            self.dispatch(now);
            self.bucket.context().count(|stats| stats.connections = self.running.len() as u64);
        }
    }

    fn accept(&mut self, input: Input) {
        match input {
            Input::Requests(requests) => requests.into_iter().for_each(|request| self.admit(request)),
            Input::Reloaded(Running::Bucket(bucket)) => {
                self.bucket = bucket;
                self.breaker.reset(self.bucket.context());
                self.start_background();
            }
            Input::Reloaded(_) => unreachable!("a template of another kind gets another pool"),
        }
    }

    fn start_background(&mut self) {
        if let Some(notice) = self.bucket.template.delete_notice() {
            tracing::info!(origin = self.bucket.template.name, "{notice}");
        }
        // Dropping the set cancels its tasks, which are never polled again.
        self.background = JoinSet::new();
        self.filter.lock().reset();
        listing::report(&self.bucket, None);
        self.bucket.context().count(|stats| stats.second_writer = 0);
        if self.bucket.template.is_only_writer {
            self.background.spawn(writers::watch(self.bucket.clone(), self.filter.clone()));
            self.background.spawn(listing::keep_filter(self.bucket.clone(), self.filter.clone()));
        }
        if self.bucket.template.warm_count > 0 {
            self.background.spawn(listing::keep_warm(self.bucket.clone()));
        }
    }

    fn admit(&mut self, request: Request) {
        let key = &request.keys[0];
        match self.bucket.template.names.name_of(key) {
            Err(why) => request.fail(&why),
            Ok(name) if request.write.is_none() && !self.queue.has_key(key) && self.is_absent(key, &name) => {
                self.bucket.context().count(|stats| stats.filter_saved += 1);
                self.filter.lock().sample = Some((key.clone(), name));
                request.answer(|_| Answer::of(Ok(None)));
            }
            Ok(_) => self.queue.push(request),
        }
    }

    fn is_absent(&self, key: &[u8], name: &str) -> bool {
        if !self.bucket.template.is_only_writer {
            return false;
        }
        let (term, filter) = (self.bucket.sink.term(Some(key)), self.filter.lock());
        let mut directories = name.match_indices('/').map(|(at, _)| &name[..at]);
        filter.lacks(name, term)
            && (!self.bucket.store.may_hide_names() || directories.all(|it| filter.lacks(it, term)))
    }

    fn next_probe(&self) -> Option<Instant> {
        self.breaker.probe_at().filter(|_| self.running.is_empty())
    }

    fn dispatch(&mut self, now: Instant) {
        let bucket = self.bucket.clone();
        if let Some(refusal) = self.breaker.refusal() {
            self.queue.fail_ready(bucket.context(), refusal, |stats| &mut stats.refused);
            if self.next_probe().is_some_and(|at| at <= now) {
                self.start(Batch::default(), PROBE.into());
            }
            return;
        }
        while self.queue.has_ready() && self.running.len() < bucket.template.connections_max {
            let batch = self.queue.take_batch(now, 1, 1);
            let member = &batch.members[0];
            match bucket.template.names.name_of(&member.keys[0]) {
                // Under overload, each request would otherwise be paid for just before it times out.
                _ if now > member.sent_at + bucket.template.timeout * 3 / 4 => {
                    let why = "timeout: the key has waited too long for other requests (pool)";
                    self.queue.fail(bucket.context(), &batch, why, |stats| &mut stats.timeouts);
                }
                Ok(name) => self.start(batch, name),
                Err(why) => self.queue.fail(bucket.context(), &batch, &why, |stats| &mut stats.errors),
            }
        }
    }

    fn start(&mut self, batch: Batch, name: String) {
        let bucket = self.bucket.clone();
        let is_absent = batch.is_write && self.is_absent(&batch.members[0].keys[0], &name);
        if is_absent {
            // Or `writers` could find the object before this write has ended.
            self.filter.lock().note_write(&name, false);
        }
        self.running.spawn(async move {
            let operation = async {
                match batch.members.first() {
                    Some(member) => operation::run(&bucket, member, &name, is_absent).await,
                    None => {
                        let probed = bucket.store.get(&mut Turn::unhurried(&bucket.meter), &name, None).await;
                        probed.map(|_| Done { row: None, has_deleted: false })
                    }
                }
            };
            let started_at = Instant::now();
            let result = timeout(bucket.template.timeout, operation).await;
            let result = result.unwrap_or_else(|_| Err(Error::new(Cause::Transient, bucket.context().timeout_text())));
            Finished { batch, result, took: started_at.elapsed() }
        });
    }

    fn finish(&mut self, Finished { batch, result, took }: Finished) {
        let bucket = self.bucket.clone();
        let (context, member) = (bucket.context(), batch.members.first());
        let write = member.and_then(|member| member.write.as_ref());
        let written = write.map(|write| write.conclude(result.as_ref().err().map_or("", |error| &error.text)));
        if let (Some(member), Some(write), true) = (member, write, bucket.template.is_only_writer)
            && let Ok(name) = bucket.template.names.name_of(&member.keys[0])
        {
            self.filter.lock().note_write(&name, written != Some(Ok(())) && write.is_sent.load(Relaxed));
        }
        self.judge(&result, written.clone().and_then(Result::err));
        batch.record(context, took);
        match result {
            Ok(Done { mut row, has_deleted }) => {
                context.count(|stats| {
                    stats.rows += u64::from(row.is_some());
                    stats.errors += u64::from(matches!(written, Some(Err(_))));
                });
                if let Some(request) = member.and_then(|member| self.queue.finish(member)) {
                    request.answer(|_| Answer { has_deleted, ..Answer::of(Ok(row.take())) });
                }
            }
            Err(Error { cause: Cause::Limit, text }) => self.queue.fail(context, &batch, &text, |it| &mut it.limited),
            Err(Error { text, .. }) => self.queue.fail(context, &batch, &text, |stats| &mut stats.errors),
        }
    }

    /// Tells the breaker or the log about the result of an operation.
    fn judge(&mut self, result: &Result<Done, Error>, write_error: Option<String>) {
        let context = self.bucket.context();
        match result.as_ref().map_err(|error| (error.cause, &error.text)) {
            Err((Cause::Store | Cause::Transient, text)) => return self.breaker.note_failure(context, text),
            Ok(_) | Err((Cause::Key | Cause::Conflict, _)) => self.breaker.note_success(context),
            Err((Cause::Limit, _)) => {}
        }
        let error = write_error.or_else(|| result.as_ref().err().map(|error| error.text.clone()));
        if let Some(error) = error.filter(|_| self.log_at <= Instant::now()) {
            tracing::warn!(origin = context.template.name, error, "requests are being refused");
            self.log_at = Instant::now() + LOG_PAUSE;
        }
    }
}
