//! Runs the requests that other cores have routed here, in the proxy session.

use protocol::memcache::binary::Header;
use protocol::{Reply, Request};

use crate::dispatch::{
    Cache, Call, Caller, Context, Lookup, Outcome, Prepared, SCRIPT_QUEUE, admission, apply, blocking, commandlog,
    execute, fetch, hotkeys, script, tracking,
};
use crate::error::CommandError;
use crate::modes::{cache_mode, read_mode};
use crate::session::ClientIndex;
use crate::spec::Command;

impl Cache {
    /// Runs a request that another core has prepared and routed here. Returns `Done`, or `OnDisk` or `Deferred` if the
    /// key is being fetched from the SSD or an origin.
    #[inline]
    pub fn execute_for(
        &mut self,
        caller: &Caller,
        prepared: &Prepared,
        request: Request<'_>,
        reply: &mut Reply<'_>,
    ) -> Outcome {
        if caller.is_primary && !self.is_replaying() {
            return apply::without_expiry(self, |cache| {
                apply::run(cache, request, reply, |cache, reply| cache.execute_for(caller, prepared, request, reply))
            });
        }
        self.clients.act_for(caller.id, caller.database.into(), caller.version);
        self.read_modes.set(read_mode::NO_TOUCH, caller.is_no_touch);
        if caller.tracks_reads
            && let Lookup::Command(command) = prepared.lookup
        {
            tracking::record_reads(self, caller.id, ClientIndex::PROXY, command, request);
        }
        let measurement = hotkeys::begin_command(self, reply);
        let outcome = match prepared.lookup {
            _ if self.modes.any(cache_mode::BUSY) => wait_for_script(self, caller, prepared, request, reply),
            Lookup::Command(command) if prepared.is_part => run_part(self, command, prepared, request, reply),
            Lookup::Command(command) => execute::run_here(self, ClientIndex::PROXY, command, prepared, request, reply),
            Lookup::Memcache(verb) => {
                execute::run_memcache_here(self, ClientIndex::PROXY, verb, prepared, request, reply)
            }
            Lookup::Invalid(_) => unreachable!("an invalid request is rejected on its client's core"),
        };
        self.read_modes.set(read_mode::NO_TOUCH, false);
        hotkeys::end_command(self, measurement, prepared, request, &outcome, reply);
        match outcome {
            Outcome::Job(_) | Outcome::FanOut(_) => refuse_new_origin(self, reply),
            outcome => outcome,
        }
    }

    /// Like `execute_for`, for a script. If the script lock is taken, it waits under `SCRIPT_QUEUE`.
    pub(super) fn execute_script_for(
        &mut self,
        caller: &Caller,
        prepared: &Prepared,
        request: Request<'_>,
        reply: &mut Reply<'_>,
    ) -> Outcome {
        let (Lookup::Command(command), false) = (prepared.lookup, self.modes.any(cache_mode::BUSY)) else {
            return self.execute_for(caller, prepared, request, reply);
        };
        self.clients.act_for(caller.id, caller.database.into(), caller.version);
        self.read_modes.set(read_mode::NO_TOUCH, caller.is_no_touch);
        let outcome = script::run_locked(self, Context::new(ClientIndex::PROXY, prepared, request), command, reply);
        self.read_modes.set(read_mode::NO_TOUCH, false);
        self.scripts.awaits_lock = outcome.is_none();
        match outcome {
            None => Outcome::OnDisk { key: SCRIPT_QUEUE, is_silent: false },
            Some(Outcome::Job(_)) if !self.scripts.has_slow_script() => refuse_new_origin(self, reply),
            Some(outcome) => outcome,
        }
    }
}

/// Rejects a multi-key request that would have to wait for an origin. Its client's core has sent it here before it knew
/// of that origin.
#[cold]
fn refuse_new_origin(cache: &mut Cache, reply: &mut Reply<'_>) -> Outcome {
    cache.reply_error(&CommandError::text("TRYAGAIN an origin for one of the keys has just been created"), reply);
    Outcome::Done
}

/// Queues or rejects a request from another core while a slow script holds the shards.
#[cold]
fn wait_for_script(
    cache: &mut Cache,
    caller: &Caller,
    prepared: &Prepared,
    request: Request<'_>,
    reply: &mut Reply<'_>,
) -> Outcome {
    // Other cores may have run their parts already, or chosen the error for a rejected `set`.
    let is_part = prepared.is_part || request.name() == protocol::memcache::DISCARD;
    if caller.is_primary || is_part || cache.must_wait_for_script(caller) {
        // Earlier requests may have been queued on this key before the script started.
        let key = fetch::queue_of(cache, caller, prepared, request).unwrap_or(SCRIPT_QUEUE);
        return Outcome::OnDisk { key, is_silent: false };
    }
    if let Lookup::Memcache(_) = prepared.lookup {
        reply.memcache_status(Header::of(request), admission::MEMCACHE_BUSY.as_bytes());
    } else {
        cache.reply_error(&cache.scripts.busy_error(), reply);
    }
    Outcome::Done
}

/// Runs the single-key request for one key of a fan-out. It is not counted in the command statistics, because `fan_out`
/// has counted the whole command.
fn run_part(
    cache: &mut Cache,
    command: Command,
    prepared: &Prepared,
    request: Request<'_>,
    reply: &mut Reply<'_>,
) -> Outcome {
    if cache.fetches.is_gated()
        && let Some(outcome) = fetch::before_run(cache, Context::new(ClientIndex::PROXY, prepared, request), reply)
    {
        return outcome;
    }
    cache.timing.note_gap();
    let keyspace = cache.shards.keyspace(cache.clients.get(ClientIndex::PROXY).database());
    if cache.shards.observers.is_recorded() {
        cache.begin_group(ClientIndex::PROXY, command.spec().events);
    }
    let client = ClientIndex::PROXY;
    let call = Call { client, command, keyspace, place: prepared.place, request, is_part: true };
    hotkeys::sample(cache, &call);
    let start = reply.mark();
    let outcome = cache.perform(&call, reply);
    commandlog::check_reply(cache, &call, reply, start);
    if cache.shards.has_ready_keys() {
        blocking::serve_ready(cache);
    }
    outcome
}
