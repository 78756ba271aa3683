//! What a stand-in may do with the shards of a sleeping core, and what it has to leave to their owner.
//!
//! The stand-in puts those shards in place of its own, and runs the owner's requests with its own `Cache`. Meanwhile
//! `Cache::core` differs from `Shards::core`.
//!
//! Invariant: a request that a stand-in runs needs nothing that is particular to the owner's `Cache`, such as its
//! waiting requests, its Lua states or its subscribers.

use interface::modes::cache_mode;
use interface::spec::flag;
use keyspace::{Busy, CoreId, CoreSet, Shards};
use protocol::Request;

use crate::dispatch::{Cache, Caller, Job, Lookup, Outcome, Prepared, hotkeys, owners};
use crate::session::ClientIndex;

impl Prepared {
    /// True if a stand-in may run it. An EXEC also depends on its `Attachment`.
    #[inline]
    pub fn allows_stand_in(&self, caller: &Caller) -> bool {
        let needs_owner = || matches!(self.lookup, Lookup::Command(command) if command.shape().needs_owner);
        !caller.is_primary && (self.needs_only_shards || !needs_owner())
    }
}

impl Cache {
    /// True if this core may stand in for another, and another for it.
    #[inline]
    pub fn allows_stand_in(&self) -> bool {
        self.settings.stand_in
            && !self.modes.any(cache_mode::PASSING)
            && self.fetches.sources == 0
            && !self.flights.is_active()
            && !self.scripts.has_slow_script()
            && !self.scripts.awaits_lock()
            && !self.cluster.is_handing_over()
    }

    /// Exchanges this core's shards with claimed ones, and starts a tick on those. Returns the time for `end_stand_in`.
    #[inline]
    pub fn begin_stand_in(&mut self, shards: &mut Option<Box<Shards>>, now_ms: u64) -> u64 {
        self.shards.exchange(shards);
        self.shards.begin_tick(now_ms);
        std::mem::replace(&mut self.now.unix_ms, now_ms)
    }

    /// Undoes `begin_stand_in`.
    #[inline]
    pub fn end_stand_in(&mut self, shards: &mut Option<Box<Shards>>, own_ms: u64) {
        self.shards.exchange(shards);
        self.now.unix_ms = own_ms;
    }

    /// Does a bounded amount of maintenance on claimed shards. True if there is more to do right now.
    pub fn maintain_claimed_shards(&mut self) -> bool {
        self.shards.refresh_compression();
        self.maintain_shards()
    }

    /// Takes back the shards that this core has offered, if no borrower has had them.
    #[inline]
    pub fn take_back_from_stand_ins(&mut self, shards: Box<Shards>) {
        self.shards.take_back(shards);
        if self.shards.has_borrowed_uses() {
            hotkeys::count_borrowed_uses(self);
        }
    }

    /// True if shards that a borrower has returned are in a state that only their owner can handle.
    pub fn has_loan_left_work(&self, shards: &Shards) -> bool {
        shards.busy() != Busy::No || shards.snapshot().is_some() || shards.is_replica() != self.is_replica()
    }

    /// The job that runs a script on the borrowed shards of `owner`, if the script was short when it last ran.
    ///
    /// A stand-in cannot suspend a script, and a borrower can. So this is how a script avoids waking its owner.
    pub fn borrow_for_short_script(
        &mut self,
        client: ClientIndex,
        owner: CoreId,
        prepared: &Prepared,
        request: Request<'_>,
    ) -> Option<Box<Job>> {
        let is_script = matches!(prepared.lookup, Lookup::Command(it) if it.spec().flags & flag::RUNS_SCRIPT != 0);
        // A channel's messages keep their order only if the scripts of a key publish them from one core.
        let is_possible = is_script && !self.pubsub.has_topics() && !self.replication.is_primary(client);
        if !is_possible || !self.scripts.script_cache.short_scripts.contains(request.arg(1)) {
            return None;
        }
        match owners::borrow(self, CoreSet::only(owner), prepared, request) {
            Outcome::Job(job) => Some(job),
            _ => None,
        }
    }
}
