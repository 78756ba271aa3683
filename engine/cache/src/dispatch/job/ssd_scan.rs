//! The part of SCAN and KEYS that reads the SSD, in slices, each on the core that owns the shard.

use std::sync::{Arc, Mutex, PoisonError};

use item::Keyspace;
use keyspace::{CoreSet, SsdScan, SsdScanState, Type};
use protocol::{Reply, Version};

use super::JobState;
use crate::cluster::HiddenKeys;
use crate::dispatch::fetch::FETCH_POLL_US;
use crate::dispatch::{Cache, Gather};
use crate::error::CommandError;

/// A SCAN call ends once it has read this much of the SSD, even if it has visited fewer keys than COUNT.
const CALL_BYTES_MAX: usize = 4 << 20;

/// Says whether a key of a type belongs in the reply.
pub(crate) type KeyFilter = Box<dyn FnMut(&[u8], Option<Type>) -> bool + Send>;

/// The state that goes from core to core.
struct Progress {
    keyspace: Keyspace,
    scan: SsdScan,
    filter: KeyFilter,
    /// For SCAN: how many more keys to visit.
    left: Option<usize>,
    /// Encoded elements of the reply.
    found: Vec<u8>,
    found_count: usize,
}

impl Progress {
    fn visit(&mut self, cache: &mut Cache) -> SsdScanState {
        let (Progress { keyspace, scan, filter, left, found, found_count }, mut splices) = (self, Vec::new());
        // Bulk strings are encoded identically in RESP2 and RESP3.
        let mut found = Reply::new(found, &mut splices, Version::Resp2);
        let hidden = HiddenKeys::of(&cache.cluster);
        cache.shards.scan_ssd(*keyspace, scan, |key, kind| {
            if !hidden.contains(key) && filter(key, kind) {
                found.bulk(key);
                *found_count += 1;
            }
            left.iter_mut().for_each(|left| *left = left.saturating_sub(1));
            *left != Some(0)
        })
    }
}

pub(super) struct SsdKeyScan {
    /// Only one core uses it at a time, so the lock never waits.
    progress: Arc<Mutex<Progress>>,
    /// The slice that another core is scanning.
    pub remote_slice: Option<Gather>,
    /// Since when it has waited for a read, in monotonic microseconds, and the bytes that it had scanned by then.
    waiting: Option<(u64, usize)>,
    /// It runs in a transaction or a script, and so ends without reading the SSD.
    pub may_not_wait: bool,
    /// The size of the reply so far.
    pub found_bytes: usize,
}

impl std::fmt::Debug for SsdKeyScan {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("SsdKeyScan")
    }
}

impl SsdKeyScan {
    /// Visits `count` keys and replies as SCAN does. Without a count it visits all, and replies as KEYS does. `found`
    /// has the encoded keys so far, and their number.
    pub fn new(
        keyspace: Keyspace,
        scan: SsdScan,
        filter: KeyFilter,
        count: Option<usize>,
        (found, found_count): (Vec<u8>, usize),
    ) -> SsdKeyScan {
        let found_bytes = found.len();
        let progress = Arc::new(Mutex::new(Progress { keyspace, scan, filter, left: count, found, found_count }));
        SsdKeyScan { progress, remote_slice: None, waiting: None, may_not_wait: false, found_bytes }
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
        self.found_bytes = progress.found.len();
        let is_full = progress.left.is_some_and(|left| left == 0 || progress.scan.scanned_bytes >= CALL_BYTES_MAX);
        match cache.shards.owner_of_ssd_scan(&progress.scan).filter(|_| !self.may_not_wait) {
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
                if progress.left.is_some() {
                    reply.array(2);
                    reply.bulk(itoa::Buffer::new().format(owner.map_or(0, |_| progress.scan.cursor())).as_bytes());
                }
                reply.array(progress.found_count);
                reply.raw(&progress.found);
                JobState::Done
            }
        }
    }

    fn after_slice(&mut self, cache: &mut Cache, state: SsdScanState, reply: &mut Reply<'_>) -> JobState {
        const TIMED_OUT: CommandError = CommandError::text("TRYAGAIN the SSD tier does not answer; see INFO l2");
        let scanned_bytes = self.progress.lock().unwrap_or_else(PoisonError::into_inner).scan.scanned_bytes;
        if state == SsdScanState::More {
            return JobState::More;
        }
        let now_us = cache.now.mono_us;
        let since_us = self.waiting.filter(|(_, bytes)| *bytes == scanned_bytes).map_or(now_us, |(us, _)| us);
        self.waiting = Some((since_us, scanned_bytes));
        if now_us - since_us > cache.fetches.timeout_us {
            cache.reply_error(&TIMED_OUT, reply);
            return JobState::Done;
        }
        cache.wake_at(now_us + FETCH_POLL_US);
        JobState::Parked
    }
}
