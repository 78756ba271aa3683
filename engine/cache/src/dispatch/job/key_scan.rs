//! KEYS as a job: it scans the keyspace in slices, each on the core that owns it.

use item::Keyspace;
use keyspace::CoreSet;
use protocol::{Reply, Version};

use super::{JobState, SLICE_KEYS};
use crate::dispatch::{Cache, Gather};
use crate::spec::Command;
use crate::text::glob::{self, Case};

#[derive(Debug, Default)]
pub(super) struct KeyScan {
    keyspace: Keyspace,
    pub pattern: Vec<u8>,
    cursor: u64,
    /// Encoded elements of the reply.
    pub found: Vec<u8>,
    found_count: usize,
    /// The slice that another core is scanning.
    pub remote_slice: Option<Gather>,
}

impl KeyScan {
    pub fn new(keyspace: Keyspace, pattern: &[u8]) -> KeyScan {
        KeyScan { keyspace, pattern: pattern.to_vec(), ..KeyScan::default() }
    }

    /// Scans the next slice, locally or on the core that owns it.
    pub fn run(&mut self, cache: &mut Cache, reply: &mut Reply<'_>) -> JobState {
        match &mut self.remote_slice {
            Some(gather) if !gather.is_complete() => return JobState::QueriesCores,
            Some(gather) => {
                let visited = gather.take_results::<Slice>().pop().expect("one core was asked");
                self.remote_slice = None;
                let Some(next) = visited.next else { return JobState::More };
                self.found.extend_from_slice(&visited.found);
                (self.found_count, self.cursor) = (self.found_count + visited.found_count, next);
            }
            None => match cache.shards.owner_of_cursor(self.cursor) {
                Some(core) if !cache.shards.held_cores().contains(core) => {
                    let (keyspace, cursor, pattern) = (self.keyspace, self.cursor, self.pattern.clone());
                    let visit = move |cache: &mut Cache| {
                        let mut slice = Slice::default();
                        slice.visit(cache, keyspace, cursor, &pattern);
                        slice
                    };
                    self.remote_slice = Some(Gather::new(Some(Command::Keys), CoreSet::only(core), visit));
                    return JobState::QueriesCores;
                }
                Some(_) | None => {
                    let found = std::mem::take(&mut self.found);
                    let mut slice = Slice { found, ..Slice::default() };
                    slice.visit(cache, self.keyspace, self.cursor, &self.pattern);
                    self.found = slice.found;
                    let next = slice.next.expect("the owner was looked up just now");
                    (self.found_count, self.cursor) = (self.found_count + slice.found_count, next);
                }
            },
        }
        if self.cursor != 0 {
            return JobState::More;
        }
        reply.array(self.found_count);
        reply.raw(&self.found);
        JobState::Done
    }
}

/// The result of scanning one slice.
#[derive(Debug, Default)]
struct Slice {
    /// The next cursor; `None` if the shard has moved to another core.
    next: Option<u64>,
    /// Encoded keys.
    found: Vec<u8>,
    found_count: usize,
}

impl Slice {
    /// Visits the keys from `cursor` on.
    fn visit(&mut self, cache: &Cache, keyspace: Keyspace, cursor: u64, pattern: &[u8]) {
        // Bulk strings are encoded identically in RESP2 and RESP3.
        let mut splices = Vec::new();
        let mut found = Reply::new(&mut self.found, &mut splices, Version::Resp2);
        let (matches_all, first) = (glob::matches_all(pattern), glob::first_literal(pattern));
        self.next = cache.shards.scan(keyspace, cursor, SLICE_KEYS, |key, _| {
            let may_match = first.is_none() || key.first() == first;
            if matches_all || may_match && glob::matches(pattern, key, Case::Sensitive) {
                found.bulk(key);
                self.found_count += 1;
            }
        });
    }
}
