//! Runs the requests that other cores have routed here, in the proxy session. They then take the path of local ones.

use interface::CommandError;
use interface::modes::cache_mode;
use interface::spec::flag;
use protocol::memcache::binary::Header;
use protocol::{Reply, Request};

use crate::dispatch::execute::Reader;
use crate::dispatch::{
    Cache, Caller, Context, Lookup, Outcome, Prepared, Queue, admission, apply, execute, fetch, script,
};
use crate::session::ClientIndex;

impl Cache {
    /// Runs a request that another core has prepared and routed here. Returns `Done` or `Queued`.
    #[inline(always)]
    pub fn execute_for(
        &mut self,
        caller: &Caller,
        prepared: &Prepared,
        request: Request<'_>,
        reply: &mut Reply<'_>,
    ) -> Outcome {
        let is_observed = caller.is_primary | caller.is_no_touch | caller.tracks_reads;
        if is_observed | self.modes.any(cache_mode::BUSY | cache_mode::HOTKEYS) {
            return self.execute_slowly_for(caller, prepared, request, reply);
        }
        self.clients.act_for(caller.id, caller.database.into(), caller.version);
        match execute::run_routed(self, ClientIndex::PROXY, prepared, request, reply) {
            Outcome::Done => Outcome::Done,
            outcome => refuse_job(self, outcome, reply),
        }
    }

    /// Like `execute_for`, for any request. If a script finds the script lock taken, it joins `Queue::Script`.
    #[inline(never)]
    pub(super) fn execute_slowly_for(
        &mut self,
        caller: &Caller,
        prepared: &Prepared,
        request: Request<'_>,
        reply: &mut Reply<'_>,
    ) -> Outcome {
        if caller.is_primary && !self.is_replaying() {
            let run = |cache: &mut Cache, reply: &mut Reply<'_>| cache.execute_for(caller, prepared, request, reply);
            return apply::without_expiry(self, |cache| apply::run(cache, request, reply, run));
        }
        self.clients.act_for(caller.id, caller.database.into(), caller.version);
        let cx = Context::new(ClientIndex::PROXY, prepared, request);
        let reader = Reader { is_no_touch: caller.is_no_touch, tracked_id: caller.tracks_reads.then_some(caller.id) };
        let outcome = execute::observe(self, cx, reader, reply, |cache, reply| match prepared.lookup {
            _ if cache.modes.any(cache_mode::BUSY) => wait_for_script(cache, caller, prepared, request, reply),
            Lookup::Command(command) if command.spec().flags & flag::RUNS_SCRIPT != 0 => {
                let outcome = script::run_locked(cache, cx, command, reply);
                cache.scripts.awaits_lock = outcome.is_none();
                outcome.unwrap_or(Outcome::queued(Queue::Script))
            }
            _ => execute::run_routed(cache, ClientIndex::PROXY, prepared, request, reply),
        });
        refuse_job(self, outcome, reply)
    }
}

/// Rejects a multi-key request that would have to wait for an origin. Its client's core has sent it here before it knew
/// of that origin. The only job that a forwarded request may become is a slow script.
#[inline(never)]
fn refuse_job(cache: &mut Cache, outcome: Outcome, reply: &mut Reply<'_>) -> Outcome {
    if !matches!(outcome, Outcome::Job(_) | Outcome::FanOut(_)) || cache.scripts.has_slow_script() {
        return outcome;
    }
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
        return Outcome::queued(fetch::queue_of(cache, caller, prepared, request).map_or(Queue::Script, Queue::Ssd));
    }
    if let Lookup::Memcache(_) = prepared.lookup {
        reply.memcache_status(Header::of(request), admission::MEMCACHE_BUSY.as_bytes());
    } else {
        cache.reply_error(&cache.scripts.busy_error(), reply);
    }
    Outcome::Done
}
