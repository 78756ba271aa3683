//! Reads that share the reply of an equal read: which may, and how they are counted.

use interface::modes::{cache_mode, read_mode};
use interface::spec::Command;
use item::Key;
use protocol::{Arg, Request};

use crate::dispatch::{Cache, Caller, Lookup, Prepared, hotkeys};
use crate::verbs;

impl Prepared {
    /// The hash of the key, for GET, memcached's `get`, and their parts of a multi-key read.
    #[inline]
    pub fn plain_read_hash(&self) -> Option<u64> {
        matches!(self.lookup, Lookup::Command(Command::GET) | Lookup::Memcache(verbs::Verb::Get))
            .then_some(self.place.hash)
    }
}

impl Cache {
    /// True if a plain read of `key` may share the reply of an earlier one.
    pub fn may_repeat(
        &self,
        key: &[u8],
        (prepared, caller): (&Prepared, &Caller),
        earlier: (&Prepared, &Caller),
    ) -> bool {
        let kind = |it: &Prepared| (it.is_memcache(), it.is_part, it.copy_reads);
        kind(prepared) == kind(earlier.0) && caller.reads_like(earlier.1) && !self.observes_each_read(key)
    }

    /// True if something needs the owner of `key` to run every read of it.
    pub(super) fn observes_each_read(&self, key: &[u8]) -> bool {
        self.modes.any(cache_mode::HOTKEYS)
            || self.read_modes.any(read_mode::NOTIFY_MISSES)
            || self.timing.is_precise
            || self.memcache.is_detailed
            || self.flights.may_name_origin(&[Arg::new(key)])
    }

    /// Counts the `count` repeats of a read that has just run, and whose reply starts with `reply`.
    #[inline(never)]
    pub fn count_repeats(
        &mut self,
        caller: &Caller,
        prepared: &Prepared,
        request: Request<'_>,
        reply: &[u8],
        count: u32,
    ) {
        let key = self.key_of_read(caller, prepared, request);
        let is_miss = match prepared.is_memcache() {
            true => !reply.starts_with(b"VALUE"),
            false => reply.starts_with(b"$-") || reply.starts_with(b"_"),
        };
        let (all, hits) = (u64::from(count), if is_miss { 0 } else { u64::from(count) });
        self.reads.hits += hits;
        self.reads.misses += all - hits;
        if prepared.is_memcache() {
            self.memcache.counters.get_commands += all;
            self.memcache.counters.get_hits += hits;
        }
        for _ in 0..count {
            self.shards.sample_read(&key);
            match prepared.lookup {
                _ if prepared.is_part => {}
                Lookup::Command(command) => self.timing.note(command),
                Lookup::Memcache(_) | Lookup::Invalid(_) => self.timing.note_memcache(),
            }
        }
        self.note_unseen_reads(&key, count);
    }

    /// The key of a plain read from another core.
    pub(super) fn key_of_read<'k>(&self, caller: &Caller, prepared: &Prepared, request: Request<'k>) -> Key<'k> {
        let database = if prepared.is_memcache() { verbs::DATABASE } else { caller.database() };
        Key { keyspace: self.shards.keyspace(database), place: prepared.place, bytes: request.arg(1) }
    }

    /// Tells hot key detection of reads that this core has not run.
    pub(super) fn note_unseen_reads(&mut self, key: &Key<'_>, count: u32) {
        for _ in 0..self.hot.detection.samples_among(count) {
            hotkeys::count_key(self, key);
        }
    }
}
