//! Routing of requests whose keys belong to other cores.
//!
//! ```text
//! keys on this core  -> runs here
//! on one other core  -> Outcome::OtherCore: runs there on behalf of a `Caller`, perhaps with an `Attachment`
//!                    -> blocking commands -> a job that asks that core
//! on several cores   -> MGET, MSET, ... -> Outcome::FanOut: one request per key, replies merged in order
//!                    -> atomic commands -> a job that borrows the shards of those cores and runs here
//! ```
//!
//! Invariants
//! - Reply memory is bounded: a request with more than [`FAN_OUT_KEYS_MAX`] keys runs as a whole on borrowed shards,
//!   where the client's output limit applies as on a single core.
//! - Everything that depends on the session (authentication, transactions, pauses, monitors) is decided on the client's
//!   core, before the request leaves.
//! - A command for which shards were borrowed is never routed further: all its keys are local.
//!
//! The queues between cores belong to the server.

use interface::spec::{Command, Parts, flag};
use keyspace::{CoreId, CoreSet};
use protocol::{Arg, Reply, Request};

use crate::dispatch::{
    Cache, Context, FAN_OUT_KEYS_MAX, Job, Lookup, Outcome, Prepared, attachment, owners, script, steps,
};
use crate::session::ClientIndex;
use crate::verbs;

impl Cache {
    /// Prepares the part of a fan-out for `key`, and returns it with the core that runs it. The part's arguments
    /// are those of the whole request before the first key, followed by `key`.
    #[inline(always)]
    pub fn prepare_part(
        &self,
        client: ClientIndex,
        whole: &Prepared,
        key: &[u8],
        is_first: bool,
    ) -> (CoreId, Prepared) {
        let place = if is_first && !whole.is_memcache() { whole.place } else { self.shards.place(key) };
        let lookup = match whole.lookup {
            Lookup::Command(command) => match command.spec().parts {
                Parts::Elements(part) => Lookup::Command(part),
                Parts::Whole | Parts::Sum => whole.lookup,
            },
            lookup => lookup,
        };
        let keyspace = match lookup {
            Lookup::Memcache(_) => whole.keyspace,
            Lookup::Command(_) | Lookup::Invalid(_) => self.shards.keyspace(self.clients.get(client).database()),
        };
        let owner = self.shards.owner(place.slot);
        // Later requests use borrowed shards directly, and would overtake a part that was sent to their owner.
        let owner = if is_borrowed(self, owner) { self.shards.core() } else { owner };
        let is_home = owner == self.shards.core();
        (owner, Prepared { lookup, place, keyspace, has_key: true, is_home, is_part: true, copy_reads: None, ..*whole })
    }
}

/// True if a request may need other cores: there are several, and no loan was taken for this request.
#[inline]
pub(super) fn is_needed(cache: &Cache) -> bool {
    !cache.shards.is_single_core() && (!cache.shards.is_borrowing() || cache.is_sharing_loan)
}

/// True if a request that shares a loan may use the shards of `core` as if they were this core's.
#[inline]
pub(super) fn is_borrowed(cache: &Cache, core: CoreId) -> bool {
    cache.is_sharing_loan && usable_cores(cache).contains(core)
}

/// The cores whose keys a request may use without a job. A wait for the SSD or an origin is tied to the key's owner, so
/// with either of them only a job may use borrowed shards.
fn usable_cores(cache: &Cache) -> CoreSet {
    match cache.fetches.sources {
        _ if cache.forwards_all => CoreSet::default(),
        0 => cache.shards.held_cores(),
        _ => CoreSet::only(cache.shards.core()),
    }
}

/// Routes a command that may need other cores; `None` if it can run here.
pub(super) fn route(cache: &mut Cache, cx: Context<'_>, command: Command, reply: &mut Reply<'_>) -> Option<Outcome> {
    let Context { client, prepared, request } = cx;
    let shape = command.shape();
    if !shape.is_routed {
        return None;
    }
    if command == Command::MSET && has_pairs_on_two_cores(cache, cx) && may_split_pairs(cache, request) {
        return Some(owners::fan_out(cache, client, command, reply, request));
    }
    let cores = owners::cores_needed(cache, cx, command)?;
    if usable_cores(cache).contains_all(cores) {
        return command.has(flag::RUNS_SCRIPT).then(|| script::run_or_borrow(cache, cx, command, reply));
    }
    // A multi-key command that may wait for the SSD or an origin needs a job, which only the client's core can run.
    let is_many = shape.may_wait || shape.has_more_keys && request.len() > usize::from(shape.first_key) + 1;
    let may_stall = is_many && (cache.fetches.is_on || cache.flights.may_name_origin(request.args()));
    let may_stall = may_stall || shape.may_be_long && steps::may_be_long(cache, command, request);
    let may_stall = may_stall || command == Command::MGET && request.len() > FAN_OUT_KEYS_MAX;
    if let (Some(core), 1, false) = (cores.lowest(), cores.len(), may_stall) {
        if may_block(command, request) {
            return Some(Outcome::Job(Box::new(Job::attempt(cache, cx, core))));
        }
        let may_leave = match attachment::needs_attachment(command) {
            true => attachment::may_attach(cache, cx, command),
            false => !command.spec().keys.is_empty() && !command.has(flag::NEEDS_SESSION),
        };
        if may_leave {
            owners::begin_remote(cache, client, command);
            return Some(Outcome::OtherCore { core, is_silent: false });
        }
    }
    let is_fan_out = match command.spec().parts {
        Parts::Whole => command == Command::MSET && may_split_pairs(cache, request),
        Parts::Sum => true,
        Parts::Elements(_) => request.len() <= FAN_OUT_KEYS_MAX,
    };
    Some(if is_fan_out {
        owners::fan_out(cache, client, command, reply, request)
    } else {
        owners::borrow(cache, cores, prepared, request)
    })
}

/// True if the first two keys of an MSET have different owners, and no shards are borrowed. The other keys then need
/// not be hashed twice.
fn has_pairs_on_two_cores(cache: &Cache, cx: Context<'_>) -> bool {
    let (shards, second) = (&cache.shards, cx.request.get(3).filter(|_| !cache.shards.is_borrowing()));
    second.is_some_and(|key| shards.owner(shards.slot(key.bytes())) != shards.owner(cx.prepared.place.slot))
}

/// True if an MSET can run as one request per pair, none of which will fail or wait for the SSD or an origin.
fn may_split_pairs(cache: &mut Cache, request: Request<'_>) -> bool {
    let (pairs, []) = request.args()[1..].as_chunks() else { return false };
    cache.is_strictly_ordered()
        && pairs.len() <= FAN_OUT_KEYS_MAX
        && !cache.fetches.is_on
        && !cache.flights.may_name_origin(request.args())
        && cache.admit_parts(pairs)
}

/// True if a request may block its client. A stream is read with blocking only if an argument says so.
fn may_block(command: Command, request: Request<'_>) -> bool {
    let spec = command.spec();
    spec.flags & flag::BLOCKING != 0
        && (spec.flags & flag::NEEDS_SESSION != 0
            || request.args().iter().any(|arg| arg.bytes().eq_ignore_ascii_case(b"block")))
}

/// Routes a memcached request that may need other cores; `None` if it can run here.
pub(super) fn route_memcache(
    cache: &mut Cache,
    cx: Context<'_>,
    verb: verbs::Verb,
    reply: &mut Reply<'_>,
) -> Option<Outcome> {
    let Context { client, prepared, request } = cx;
    if verb == verbs::Verb::FlushAll {
        return Some(owners::borrow(cache, cache.shards.all_cores(), prepared, request));
    }
    if !prepared.has_key {
        return None;
    }
    let home = cache.shards.core();
    let Some(keys) = verbs::keys_of(verb, request) else {
        let owner = cache.shards.owner(prepared.place.slot);
        if owner == home && !cache.forwards_all || is_borrowed(cache, owner) {
            return None;
        }
        cache.clients.get_mut(client).note_request(cache.dataset.now.mono_us);
        return Some(Outcome::OtherCore { core: owner, is_silent: false });
    };
    let mut cores = CoreSet::default();
    let is_short = |key: &&Arg<'_>| key.bytes().len() <= protocol::memcache::KEY_BYTES_MAX;
    for key in request.args()[keys.clone()].iter().filter(is_short) {
        cores = cores.with(cache.shards.owner(cache.shards.slot(key.bytes())));
    }
    if usable_cores(cache).contains_all(cores) || !verbs::is_well_formed(verb, request) {
        return None;
    }
    if keys.len() > FAN_OUT_KEYS_MAX {
        return Some(owners::borrow(cache, cores, prepared, request));
    }
    let fan_out = owners::fan_out_memcache(cache, client, keys.start);
    if !verbs::are_keys_valid(&request.args()[keys]) {
        reply.memcache_line(verbs::BAD_LINE.as_bytes());
        return Some(Outcome::Done);
    }
    Some(fan_out)
}
