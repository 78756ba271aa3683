//! Serves GET, the keys of MGET and those of memcached's `get` from hot key copies, and grants copies to other cores.
//!
//! The caller must not use a copy while the connection has another request for the key in flight, even a read: the
//! earlier one could see a newer value.

use interface::spec::Command;
use item::Key;
use keyspace::CoreId;
use protocol::{Reply, Request};

use crate::copies::{self, Grants};
use crate::dispatch::{Cache, Caller, Lookup, Prepared};
use crate::session::{ClientIndex, mode};
use crate::verbs;

/// A core's copies may take this fraction of its part of `maxmemory`, and at most `BYTES_MAX`.
const MEMORY_DIVISOR: u64 = 64;
const BYTES_MAX: u64 = 8 << 20;

impl Prepared {
    /// True if the core that runs the request is to call `Cache::grant_copy`.
    #[inline]
    pub fn wants_copy(&self) -> bool {
        self.copy_reads.is_some()
    }

    /// The hash of the request's key, if it accesses no other.
    #[inline]
    pub fn only_key_hash(&self) -> Option<u64> {
        let has_one_key = match self.lookup {
            Lookup::Command(command) => command.shape().has_one_key,
            Lookup::Memcache(_) | Lookup::Invalid(_) => true,
        };
        (has_one_key || self.is_part).then_some(self.place.hash)
    }
}

impl Cache {
    /// Counts a request that is about to be forwarded. True if it reads a hot key; then call `read_copy`.
    #[inline]
    pub fn is_hot_read(&mut self, prepared: &Prepared) -> bool {
        prepared.plain_read_hash().is_some_and(|hash| self.copies.is_hot(hash))
    }

    /// Replies from the copy of a hot key. Otherwise returns false, and may make `prepared` ask for a copy.
    #[inline]
    pub fn read_copy(
        &mut self,
        client: ClientIndex,
        prepared: &mut Prepared,
        key: &[u8],
        reply: &mut Reply<'_>,
    ) -> bool {
        let session = self.clients.get(client);
        if session.modes() & (mode::TRACKING | mode::NO_TOUCH) != 0 || self.observes_each_read(key) {
            return false;
        }
        let database = if prepared.is_memcache() { verbs::DATABASE } else { session.database() };
        let key = Key { keyspace: self.shards.keyspace(database), place: prepared.place, bytes: key };
        match self.copies.look_up(&key, self.now.unix_ms) {
            copies::Lookup::Miss(reads) => {
                prepared.copy_reads = reads;
                return false;
            }
            copies::Lookup::Hit(value, flags) if prepared.is_memcache() => {
                reply.memcache_value(key.bytes, flags, None, value);
                if !prepared.is_part {
                    reply.raw(verbs::END);
                    self.timing.note_memcache();
                }
                self.memcache.counters.get_commands += 1;
                self.memcache.counters.get_hits += 1;
            }
            copies::Lookup::Hit(value, _) => {
                reply.bulk(value);
                if !prepared.is_part {
                    self.timing.note(Command::GET);
                }
            }
        }
        self.reads.hits += 1;
        self.statistics.counters.copy_hits += 1;
        // A key that is hot enough for a copy is a hit at any size.
        self.shards.sampler.count_read(&key);
        true
    }

    /// Adds a copy to `grants` for a request that has asked for one and has just run, if its key may have one.
    #[inline(never)]
    pub fn grant_copy(&mut self, caller: &Caller, prepared: &Prepared, request: Request<'_>, grants: &mut Grants) {
        let key = self.key_of_read(caller, prepared, request);
        self.note_unseen_reads(&key, prepared.copy_reads.unwrap_or(0).into());
        if let Some(grant) = self.shards.grant_copy(&key) {
            grants.push(&key, grant);
            grants.set_epochs(self.shards.epochs());
        }
    }

    /// Stores the copies that core `owner` has granted, and empties `grants`.
    #[inline(never)]
    pub fn store_copies(&mut self, owner: CoreId, grants: &mut Grants) {
        let bytes_max = (self.shards.memory().even_limit() / MEMORY_DIVISOR).min(BYTES_MAX);
        self.copies.store(owner, grants, bytes_max as usize);
    }
}
