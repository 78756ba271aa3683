//! A template's unanswered requests, and which of them may run.
//!
//! ```text
//! blocked --> ready <--> in a batch --> finished
//! ```
//!
//! Invariants
//! - Per key, either reads or one write hold its lock. The rest is blocked, in order of arrival, so requests with
//!   several keys cannot deadlock. A request is ready once it holds all its locks.
//! - A request that times out while in a batch keeps its keys locked until the batch ends, since its statement may
//!   still be running.
//! - A batch never grows once it is taken, so no request gets a result from before its arrival.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use hashbrown::HashMap;
use hashbrown::hash_map::Entry;
use tokio::time::Instant;

use super::inbox::{PendingWrite, Request};
use crate::state::Context;
use crate::{Revision, SlowQuery, Stats};

const SLOW_KEY_BYTES_MAX: usize = 256;

pub(super) const BATCH_KEYS_MAX: usize = 1000;
const BATCH_BYTES_MAX: usize = 1 << 20;

#[derive(Default)]
pub(crate) struct Queue {
    /// All unanswered requests by serial number, which is also the order of their deadlines.
    requests: BTreeMap<u64, Request>,
    last_serial: u64,
    /// For each blocked request, how many locks it lacks.
    missing_counts: HashMap<u64, usize>,
    ready_reads: BTreeSet<u64>,
    ready_writes: BTreeSet<u64>,
    locks: HashMap<Arc<[u8]>, KeyLock>,
}

/// The requests that one connection runs together: only reads, or only writes. An empty batch is the circuit breaker's
/// probe.
#[derive(Default)]
pub(crate) struct Batch {
    pub members: Vec<Member>,
    pub key_count: usize,
    pub is_write: bool,
    pub queue_us: u64,
}

impl Batch {
    /// Adds it, once it has ended, to the stats and the slow log.
    pub fn record(&self, context: Context<'_>, took: Duration) {
        let Some(key) = self.members.first().map(|member| &member.keys[0]) else { return };
        context.count(|stats| stats.queue_us += self.queue_us);
        let query = SlowQuery {
            at_ms: crate::unix_ms(),
            took_us: took.as_micros() as u64,
            key_count: self.key_count,
            first_key: key[..key.len().min(SLOW_KEY_BYTES_MAX)].to_vec(),
            is_write: self.is_write,
        };
        context.shared.recorder.record(query, took >= context.template.slow);
    }
}

/// A request in a batch.
pub(crate) struct Member {
    serial: u64,
    pub keys: Arc<[Arc<[u8]>]>,
    pub write: Option<Arc<PendingWrite>>,
    pub cached: Option<Revision>,
    pub sent_at: Instant,
}

#[derive(Default)]
struct KeyLock {
    holder_count: usize,
    is_writing: bool,
    blocked: VecDeque<u64>,
}

impl Queue {
    pub fn push(&mut self, request: Request) {
        let keys = request.keys.clone();
        self.last_serial += 1;
        let is_write = request.write.is_some();
        self.requests.insert(self.last_serial, request);
        // Usually no other request has its key.
        if let [key] = &keys[..]
            && let Entry::Vacant(entry) = self.locks.entry(key.clone())
        {
            entry.insert(KeyLock { holder_count: 1, is_writing: is_write, blocked: VecDeque::new() });
            let ready = if is_write { &mut self.ready_writes } else { &mut self.ready_reads };
            ready.insert(self.last_serial);
            return;
        }
        self.missing_counts.insert(self.last_serial, keys.len());
        for key in keys.iter() {
            self.locks.entry(key.clone()).or_default().blocked.push_back(self.last_serial);
            self.unblock(key);
        }
    }

    /// True if a request for this key is waiting or running.
    pub fn has_key(&self, key: &[u8]) -> bool {
        self.locks.contains_key(key)
    }

    pub fn has_ready(&self) -> bool {
        !self.ready_reads.is_empty() || !self.ready_writes.is_empty()
    }

    pub fn has_ready_reads(&self) -> bool {
        !self.ready_reads.is_empty()
    }

    /// Takes a batch that consists of the oldest ready request, and others of its kind. No write is taken if
    /// `write_keys_max` is 0.
    pub fn take_batch(&mut self, now: Instant, read_keys_max: usize, write_keys_max: usize) -> Batch {
        let oldest = |ready: &BTreeSet<u64>| ready.first().copied().unwrap_or(u64::MAX);
        let is_write = write_keys_max > 0 && oldest(&self.ready_writes) < oldest(&self.ready_reads);
        let ready = if is_write { &mut self.ready_writes } else { &mut self.ready_reads };
        let mut keys_max = if is_write { write_keys_max.min(read_keys_max) } else { read_keys_max };
        let (mut batch, mut bytes) = (Batch { is_write, ..Batch::default() }, 0);
        while let Some(&serial) = ready.first() {
            let Request { keys, write, cached, sent_at, batch_keys_max, .. } = &self.requests[&serial];
            keys_max = keys_max.min(*batch_keys_max);
            bytes += keys.iter().map(|key| key.len()).sum::<usize>();
            bytes += write.iter().flat_map(|write| &write.values).map(|value| value.len()).sum::<usize>();
            if batch.key_count > 0 && (batch.key_count + keys.len() > keys_max || bytes > BATCH_BYTES_MAX) {
                break;
            }
            ready.pop_first();
            batch.key_count += keys.len();
            batch.queue_us += (now - *sent_at).as_micros() as u64 * keys.len() as u64;
            let (keys, write, cached) = (keys.clone(), write.clone(), cached.clone());
            batch.members.push(Member { serial, keys, write, cached, sent_at: *sent_at });
        }
        batch
    }

    /// Makes a request of a batch ready again, for batches of at most `keys_max` keys.
    pub fn put_back(&mut self, member: &Member, keys_max: usize) {
        let Some(request) = self.requests.get_mut(&member.serial) else { return self.release(&member.keys) };
        request.batch_keys_max = request.batch_keys_max.min(keys_max);
        let ready = if member.write.is_some() { &mut self.ready_writes } else { &mut self.ready_reads };
        ready.insert(member.serial);
    }

    /// Ends a request of a batch, and returns it unless it has expired.
    pub fn finish(&mut self, member: &Member) -> Option<Request> {
        self.release(&member.keys);
        self.requests.remove(&member.serial)
    }

    /// When the oldest request times out.
    pub fn deadline(&self, context: Context<'_>) -> Option<Instant> {
        self.requests.first_key_value().map(|(_, request)| request.sent_at + context.template.timeout)
    }

    /// Fails the requests whose time is up.
    pub fn expire(&mut self, context: Context<'_>, now: Instant) {
        while self.deadline(context).is_some_and(|deadline| deadline <= now)
            && let Some(request) = self.pop_oldest()
        {
            context.count(|stats| stats.timeouts += request.keys.len() as u64);
            request.fail(&context.timeout_text());
        }
    }

    /// Fails all requests that are or become ready.
    pub fn fail_ready(&mut self, context: Context<'_>, why: &str, counter: fn(&mut Stats) -> &mut u64) {
        while self.has_ready() {
            let batch = self.take_batch(Instant::now(), BATCH_KEYS_MAX, BATCH_KEYS_MAX);
            self.fail(context, &batch, why, counter);
        }
    }

    /// Fails the requests of a batch, and adds their keys to a counter.
    pub fn fail(&mut self, context: Context<'_>, batch: &Batch, why: &str, counter: fn(&mut Stats) -> &mut u64) {
        for request in batch.members.iter().filter_map(|member| self.finish(member)) {
            context.count(|stats| *counter(stats) += request.keys.len() as u64);
            request.fail(why);
        }
    }

    fn pop_oldest(&mut self) -> Option<Request> {
        let (serial, request) = self.requests.pop_first()?;
        if self.ready_reads.remove(&serial) || self.ready_writes.remove(&serial) {
            self.release(&request.keys);
        } else if self.missing_counts.remove(&serial).is_some() {
            for key in request.keys.iter() {
                let lock = self.lock(key);
                lock.holder_count -= usize::from(lock.blocked.pop_front_if(|first| *first == serial).is_none());
                self.unblock(key);
            }
        }
        Some(request)
    }

    fn lock(&mut self, key: &[u8]) -> &mut KeyLock {
        self.locks.get_mut(key).expect("a key keeps its lock while it has requests")
    }

    fn release(&mut self, keys: &[Arc<[u8]>]) {
        for key in keys {
            self.lock(key).holder_count -= 1;
            self.unblock(key);
        }
    }

    fn unblock(&mut self, key: &[u8]) {
        let lock = self.locks.get_mut(key).expect("the caller has just used the lock");
        while let Some(&serial) = lock.blocked.front() {
            let is_write = self.requests[&serial].write.is_some();
            if lock.holder_count > 0 && (is_write || lock.is_writing) {
                break;
            }
            lock.blocked.pop_front();
            lock.holder_count += 1;
            lock.is_writing = is_write;
            match self.missing_counts.remove(&serial) {
                Some(count @ 2..) => _ = self.missing_counts.insert(serial, count - 1),
                _ if is_write => _ = self.ready_writes.insert(serial),
                _ => _ = self.ready_reads.insert(serial),
            }
        }
        if lock.holder_count == 0 {
            self.locks.remove(key);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::super::inbox::Input;
    use super::super::{Change, Inbox, Query};
    use super::*;

    /// Builds a queue with one request per word: a lowercase letter reads that key, and uppercase ones write theirs.
    fn queue(words: &str) -> Queue {
        let (inbox, mut receiver) = Inbox::new(100, Arc::default());
        let query = |(at, letter): (usize, u8)| Query {
            key: vec![letter.to_ascii_lowercase()],
            write: letter.is_ascii_uppercase().then_some(Change::Delete),
            cached: None,
            joins_next: words.as_bytes().get(at + 1).is_some_and(|next| *next != b' '),
            done: Box::new(drop),
        };
        inbox.send(words.bytes().enumerate().filter(|(_, letter)| *letter != b' ').map(query).collect());
        let (Ok(Input::Requests(requests)), mut queue) = (receiver.try_recv(), Queue::default()) else { panic!() };
        requests.into_iter().for_each(|request| queue.push(request));
        queue
    }

    fn take(queue: &mut Queue, expected: &[u64]) -> Vec<Member> {
        let members = queue.take_batch(Instant::now(), BATCH_KEYS_MAX, BATCH_KEYS_MAX).members;
        assert_eq!(Vec::from_iter(members.iter().map(|member| member.serial)), expected);
        members
    }

    #[test]
    fn a_write_runs_between_the_requests_of_its_keys() {
        for (words, batches) in [
            ("a a A A a b a", &[&[1, 2, 6][..], &[3], &[4], &[5, 7]][..]),
            ("A B AC CD E c", &[&[1, 2, 5], &[3], &[4], &[6]]),
        ] {
            let mut queue = queue(words);
            for expected in batches {
                let members = take(&mut queue, expected);
                assert!(!queue.has_ready());
                members.iter().for_each(|member| drop(queue.finish(member)));
            }
            assert!(queue.locks.is_empty() && queue.requests.is_empty() && queue.missing_counts.is_empty());
        }
    }

    #[test]
    fn an_expired_write_holds_its_keys_only_while_it_runs() {
        let mut queue = queue("A AB a b");
        let running = take(&mut queue, &[1]);
        queue.pop_oldest();
        assert!(!queue.has_ready());
        queue.pop_oldest();
        let other = take(&mut queue, &[4]);
        queue.put_back(&running[0], 1);
        queue.put_back(&other[0], 1);
        let last = take(&mut queue, &[3]);
        queue.put_back(&last[0], 1);
        queue.pop_oldest();
        queue.pop_oldest();
        assert!(queue.locks.is_empty() && !queue.has_ready());
    }
}
