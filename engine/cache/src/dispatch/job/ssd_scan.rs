//! The part of SCAN, KEYS and RANDOMKEY that reads the SSD, in slices, each on the core that owns the shard.

use std::sync::{Arc, Mutex, PoisonError};

use interface::CommandError;
use item::Keyspace;
use keyspace::{CoreSet, SsdScan, SsdScanState, Type};
use protocol::Reply;

use super::JobState;
use super::keys_turn::KeysRequest;
use super::listing::{CursorForm, Found, Listing};
use crate::cluster::HiddenKeys;
use crate::dispatch::{Cache, Gather, fetch};

/// A SCAN call ends once it has read this much of the SSD, even if it has visited fewer keys than COUNT.
const CALL_BYTES_MAX: usize = 4 << 20;

/// Says whether a key of a type belongs in the reply.
pub(crate) type KeyFilter = Box<dyn FnMut(&[u8], Option<Type>) -> bool + Send>;

/// When a scan ends.
pub(super) enum Goal {
    /// KEYS.
    All,
    /// SCAN, which visits this many more keys.
    Count(usize, CursorForm),
    /// RANDOMKEY. Without a fallback, it continues at the start of the SSD after the end.
    Any { fallback: Option<Vec<u8>>, may_restart: bool },
    /// RANDOMKEY has found this key.
    Chosen(Vec<u8>),
}

/// The state that goes from core to core.
struct Progress {
    keyspace: Keyspace,
    scan: SsdScan,
    filter: KeyFilter,
    goal: Goal,
    found: Found,
}

impl Progress {
    fn visit(&mut self, cache: &mut Cache) -> SsdScanState {
        let Progress { keyspace, scan, filter, goal, found } = self;
        let (mut keys, mut count, now_s) = (Vec::new(), 0, cache.now.unix_ms / 1000);
        let hidden = HiddenKeys::of(&cache.cluster);
        let state = cache.shards.scan_ssd(*keyspace, scan, |item| {
            let key = item.record.key();
            let is_wanted = !hidden.contains(key) && filter(key, Type::of(item));
            if is_wanted {
                found.listing.encode(item, || now_s, &mut keys);
                count += 1;
            }
            match goal {
                Goal::Count(left, _) => *left = left.saturating_sub(1),
                Goal::Any { .. } if is_wanted => *goal = Goal::Chosen(key.to_vec()),
                Goal::All | Goal::Any { .. } | Goal::Chosen(_) => {}
            }
            !matches!(goal, Goal::Count(0, _) | Goal::Chosen(_))
        });
        found.add(keys, count);
        state
    }

    fn is_full(&self) -> bool {
        match self.goal {
            Goal::Count(0, _) | Goal::Chosen(_) => true,
            Goal::Count(..) | Goal::Any { fallback: Some(_), .. } => self.scan.scanned_bytes >= CALL_BYTES_MAX,
            Goal::All | Goal::Any { fallback: None, .. } => self.found.is_full(),
        }
    }

    /// Writes the reply, unless the scan restarts.
    fn end(&mut self, cursor: u64, reply: &mut Reply<'_>) -> JobState {
        match &mut self.goal {
            Goal::All => self.found.write(reply),
            Goal::Count(_, form) => {
                reply.array(2);
                form.write(cursor, reply);
                self.found.write(reply);
            }
            Goal::Chosen(key) | Goal::Any { fallback: Some(key), .. } => reply.bulk(key),
            Goal::Any { may_restart: false, .. } => reply.null(),
            Goal::Any { may_restart, .. } => {
                (self.scan, *may_restart) = (SsdScan::sample(), false);
                return JobState::More;
            }
        }
        JobState::Done
    }
}

pub(super) struct SsdKeyScan {
    /// Only one core uses it at a time, so the lock never waits.
    progress: Arc<Mutex<Progress>>,
    /// The slice that another core is scanning.
    pub remote_slice: Option<Gather>,
    /// Since when it has waited for a read, in monotonic microseconds, and the bytes that it had scanned by then.
    waiting: Option<(u64, usize)>,
    /// The size of the reply so far.
    pub found_bytes: usize,
    pub is_streamed: bool,
    /// `None` if it never waits for memory.
    pub request: Option<Box<KeysRequest>>,
}

impl std::fmt::Debug for SsdKeyScan {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("SsdKeyScan")
    }
}

impl SsdKeyScan {
    /// `found` has the keys so far.
    pub fn new(keyspace: Keyspace, scan: SsdScan, filter: KeyFilter, goal: Goal, found: Found) -> SsdKeyScan {
        let (found_bytes, is_streamed) = (found.bytes, found.listing != Listing::Array);
        let progress = Arc::new(Mutex::new(Progress { keyspace, scan, filter, goal, found }));
        SsdKeyScan { progress, remote_slice: None, waiting: None, found_bytes, is_streamed, request: None }
    }

    /// Scans the next slice, or writes the reply.
    pub fn run(&mut self, cache: &mut Cache, reply: &mut Reply<'_>) -> JobState {
        if self.remote_slice.as_ref().is_some_and(|gather| !gather.is_complete()) {
            return JobState::QueriesCores;
        }
        if let Some(state) = self.remote_slice.take().and_then(|mut gather| gather.take_results().pop()) {
            return self.after_slice(cache, state, reply);
        }
        let shared = Arc::clone(&self.progress);
        let mut progress = shared.lock().unwrap_or_else(PoisonError::into_inner);
        progress.found.stream(reply);
        self.found_bytes = progress.found.bytes;
        let is_full = progress.is_full();
        match cache.shards.owner_of_ssd_scan(&progress.scan) {
            Some(core) if !is_full && core == cache.shards.core() => {
                let state = progress.visit(cache);
                drop(progress);
                self.after_slice(cache, state, reply)
            }
            Some(core) if !is_full => {
                let shared = Arc::clone(&self.progress);
                let visit = move |cache: &mut Cache| shared.lock().unwrap_or_else(PoisonError::into_inner).visit(cache);
                self.remote_slice = Some(Gather::new(None, CoreSet::only(core), visit));
                JobState::QueriesCores
            }
            owner => {
                let cursor = owner.map_or(0, |_| cache.shards.encode_cursor(progress.scan.cursor(), true));
                progress.end(cursor, reply)
            }
        }
    }

    fn after_slice(&mut self, cache: &mut Cache, state: SsdScanState, reply: &mut Reply<'_>) -> JobState {
        const TIMED_OUT: CommandError = CommandError::text("TRYAGAIN the SSD tier does not answer; see INFO l2");
        let scanned_bytes = self.progress.lock().unwrap_or_else(PoisonError::into_inner).scan.scanned_bytes;
        if state == SsdScanState::More {
            return JobState::More;
        }
        let now_us = cache.ssd_time_us();
        let since_us = self.waiting.filter(|(_, bytes)| *bytes == scanned_bytes).map_or(now_us, |(us, _)| us);
        self.waiting = Some((since_us, scanned_bytes));
        if now_us.saturating_sub(since_us) > cache.fetches.timeout_us {
            match self.is_streamed {
                true => reply.memcache_line(b"SERVER_ERROR the SSD tier does not answer"),
                false => cache.reply_error(&TIMED_OUT, reply),
            }
            // Some clients of memcached read until `END` or the end of the connection.
            return if self.is_streamed { JobState::Close } else { JobState::Done };
        }
        JobState::Waits(fetch::wait(cache, Some(since_us)))
    }
}
