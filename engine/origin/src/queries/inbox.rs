//! Accepts queries from other threads, up to `max-waiting` unanswered ones.
//!
//! Invariants
//! - A request is answered exactly once: dropping it answers it.

use super::{Answer, Change, Query, Revision};
use crate::state::{Running, Shared};
use bytes::Bytes;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering::Relaxed};
use std::sync::{Arc, OnceLock};
use tokio::sync::mpsc;
use tokio::time::Instant;

/// What a pool receives. It ends when it has answered all requests and its inbox is gone.
pub(crate) enum Input {
    Requests(Vec<Request>),
    /// Later requests are for this version of the template.
    Reloaded(Running),
}

pub(crate) struct Inbox {
    sender: mpsc::UnboundedSender<Input>,
    waiting_max: AtomicUsize,
    shared: Arc<Shared>,
}

impl Inbox {
    pub fn new(waiting_max: usize, shared: Arc<Shared>) -> (Inbox, mpsc::UnboundedReceiver<Input>) {
        let (sender, receiver) = mpsc::unbounded_channel();
        (Inbox { sender, waiting_max: waiting_max.into(), shared }, receiver)
    }

    pub fn reload(&self, origin: Running) {
        self.waiting_max.store(origin.context().template.waiting_max, Relaxed);
        let _ = self.sender.send(Input::Reloaded(origin));
    }

    pub fn send(&self, queries: Vec<Query>) {
        let (sent_at, mut requests, mut queries) = (Instant::now(), Vec::new(), queries.into_iter().peekable());
        while queries.peek().is_some() {
            let (mut keys, mut done, mut write, mut cached) = (Vec::new(), Vec::new(), None, None);
            for query in queries.by_ref() {
                keys.push(query.key.into());
                query.write.into_iter().for_each(|change| PendingWrite::add(write.get_or_insert_default(), change));
                cached = query.cached;
                done.push(query.done);
                if !query.joins_next {
                    break;
                }
            }
            let waiting_count = keys.len() + self.shared.waiting_count.fetch_add(keys.len(), Relaxed);
            let (keys, write, shared) = (keys.into(), write.map(Arc::new), self.shared.clone());
            let request = Request { keys, write, cached, sent_at, batch_keys_max: usize::MAX, done, shared };
            if waiting_count <= self.waiting_max.load(Relaxed) {
                requests.push(request);
            } else {
                self.shared.refused_count.fetch_add(request.keys.len() as u64, Relaxed);
                request.fail("too many keys wait for the origin (max-waiting)");
            }
        }
        let _ = self.sender.send(Input::Requests(requests));
    }
}

/// A read, or the writes of one transaction, without an answer yet.
pub(crate) struct Request {
    /// Distinct, and only one for a read.
    pub keys: Arc<[Arc<[u8]>]>,
    pub write: Option<Arc<PendingWrite>>,
    pub cached: Option<Revision>,
    pub sent_at: Instant,
    /// The size of the batches that it may be part of. Lowered when one has failed because of some of its keys.
    pub batch_keys_max: usize,
    /// One per key.
    done: Vec<Box<dyn FnOnce(Answer) + Send>>,
    shared: Arc<Shared>,
}

impl Request {
    /// `answer_for` gives the answer for a key, apart from the write's result.
    pub fn answer(mut self, answer_for: impl FnMut(&[u8]) -> Answer) {
        self.call_done(answer_for);
    }

    pub fn fail(self, why: &str) {
        self.answer(|_| Answer::failed(why));
    }

    fn call_done(&mut self, mut answer_for: impl FnMut(&[u8]) -> Answer) {
        self.shared.waiting_count.fetch_sub(self.done.len(), Relaxed);
        for (key, done) in self.keys.iter().zip(std::mem::take(&mut self.done)) {
            let answer = answer_for(key);
            let why = answer.row.as_ref().err().map_or("the write did not finish", String::as_str);
            let written = self.write.as_ref().map_or(Ok(()), |write| write.conclude(why));
            done(Answer { written, ..answer });
        }
    }
}

impl Drop for Request {
    fn drop(&mut self) {
        self.call_done(|_| Answer::failed("the server is stopping"));
    }
}

/// The progress of a write. Shared by its request and its runner, because the timeout may fire between any two steps.
#[derive(Default)]
pub(crate) struct PendingWrite {
    /// One per key of the request; none for a delete.
    pub values: Vec<Bytes>,
    pub expires_at_ms: Option<u64>,
    pub flags: u32,
    /// It is in a transaction that has committed, or may yet.
    pub is_sent: AtomicBool,
    /// The outcome of the write. Once it is set, for example by a timeout, the write is no longer sent.
    pub result: OnceLock<Result<(), String>>,
}

impl PendingWrite {
    fn add(&mut self, change: Change) {
        if let Change::Set { value, expires_at_ms, flags } = change {
            self.values.push(value.into());
            (self.expires_at_ms, self.flags) = (expires_at_ms, flags);
        }
    }

    /// Returns the write's result. If there is none yet, first sets it to the error `why`.
    pub fn conclude(&self, why: &str) -> Result<(), String> {
        let doubt = if self.is_sent.load(Relaxed) { "; the write may still take effect" } else { "" };
        self.result.get_or_init(|| Err(format!("{why}{doubt}"))).clone()
    }
}
