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

use keyspace::{CoreId, CoreSet};
use protocol::{Arg, Reply, Request, Version};

use crate::dispatch::{
    Cache, Call, Context, Job, Lookup, Outcome, Prepared, SCRIPT_QUEUE, admission, apply, attachment, blocking,
    commandlog, execute, fetch, hotkeys, role, script, steps, tracking,
};
use crate::error::CommandError;
use crate::modes::{cache_mode, read_mode};
use crate::session::ClientIndex;
use crate::spec::{Command, Parts, flag, keys, memcache};

/// Maximum number of keys in a fan-out (a request split into one request per key). This bounds the memory of the
/// replies to its parts at 16 MiB.
pub(crate) const FAN_OUT_KEYS_MAX: usize = 1024;

/// A multi-key request with more arguments than this is a barrier: the client's later requests wait until it has run.
/// There are two reasons: it may have to borrow shards, and a pipeline of long requests would otherwise hold all their
/// replies in memory at once. This applies only with several cores or an SSD tier.
pub(crate) const LONG_REQUEST_MIN: usize = 64;
const _: () = assert!(LONG_REQUEST_MIN < FAN_OUT_KEYS_MAX);

/// The session state that accompanies a request to another core.
#[derive(Clone, Copy, Debug)]
pub struct Caller {
    pub(super) id: u64,
    pub(super) database: u8,
    version: Version,
    is_no_touch: bool,
    /// Client tracking records the keys that this request reads.
    pub(super) tracks_reads: bool,
    /// The request is part of the replication stream from this server's primary.
    is_primary: bool,
    pub(super) is_tls_port: bool,
}

/// A multi-key request that is split into one request per key.
#[derive(Clone, Copy, Debug)]
pub struct FanOut {
    /// Index of the first key. Every part repeats the arguments before it.
    pub first: usize,
    /// The arguments of each part after those: its key, and perhaps a value.
    pub width: usize,
    /// How the replies of the parts are merged.
    pub merge: ReplyMerge,
    /// The reply is suppressed.
    pub is_silent: bool,
}

/// How the replies of a fan-out are merged.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ReplyMerge {
    /// Concatenated in key order, followed by these bytes.
    Concatenation(&'static [u8]),
    /// The elements of an array whose header is not written yet. If any is an error, that is the whole reply.
    Array,
    /// The replies are integers, and the result is their sum. Or all are `+OK`, and so is the result.
    Sum,
    /// The request is a round of the replication stream, which has a part for each core.
    Round,
}

impl Caller {
    /// The selected database.
    pub fn database(&self) -> usize {
        self.database.into()
    }

    /// True if a read has the same reply and the same effects for both callers.
    pub(super) fn reads_like(&self, other: &Caller) -> bool {
        let kind = |it: &Caller| (it.database, it.version, it.is_no_touch, it.is_primary);
        kind(self) == kind(other) && !self.tracks_reads && !other.tracks_reads
    }

    /// The RESP version of the reply.
    #[inline]
    pub fn version(&self) -> Version {
        self.version
    }
}

impl Cache {
    /// The session state of `client` that another core needs to run its request.
    #[inline]
    pub fn caller(&self, client: ClientIndex) -> Caller {
        let session = self.clients.get(client);
        Caller {
            id: session.id(),
            database: session.database() as u8,
            version: session.version(),
            is_tls_port: session.origin().is_tls_port,
            is_no_touch: session.is_no_touch(),
            tracks_reads: session.tracks_reads(),
            is_primary: self.replication.is_primary(client),
        }
    }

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
        if caller.is_primary && self.now.unix_ms != 0 {
            return role::without_expiry(self, |cache| {
                apply::run(cache, request, reply, |cache, reply| cache.execute_for(caller, prepared, request, reply))
            });
        }
        self.act_for(caller);
        let is_touch = matches!(prepared.lookup, Lookup::Command(command) if command.always_touches());
        self.read_modes.set(read_mode::NO_TOUCH, caller.is_no_touch && !is_touch);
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
        self.act_for(caller);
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

    /// Gives the proxy session the state of `caller`.
    #[inline]
    fn act_for(&mut self, caller: &Caller) {
        let session = self.clients.get_mut(ClientIndex::PROXY);
        session.select(usize::from(caller.database));
        session.set_version(caller.version);
        self.proxied_id = caller.id;
    }

    /// Prepares the part of a fan-out for `key`, and returns it with the core that runs it. The part's arguments
    /// are those of the whole request before the first key, followed by `key`.
    #[inline]
    pub fn prepare_part(&self, client: ClientIndex, whole: &Prepared, key: &[u8]) -> (CoreId, Prepared) {
        let place = self.shards.place(key);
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
        (owner, Prepared { lookup, place, keyspace, has_key: true, is_home, is_part: true, ..*whole })
    }

    /// The core that owns a prepared request's first key.
    #[inline]
    pub fn owner_of(&self, prepared: &Prepared) -> CoreId {
        self.shards.owner(prepared.place.slot)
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
    // Other cores may have run their parts already.
    if caller.is_primary || prepared.is_part || cache.must_wait_for_script(caller) {
        // Earlier requests may have been queued on this key before the script started.
        let key = fetch::queue_of(cache, caller, prepared, request).unwrap_or(SCRIPT_QUEUE);
        return Outcome::OnDisk { key, is_silent: false };
    }
    if let Lookup::Memcache(_) = prepared.lookup {
        reply.memcache_line(admission::MEMCACHE_BUSY);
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

/// The cores that a routed command needs; `None` if it is malformed, and fails on any core.
pub(super) fn cores_needed(cache: &mut Cache, cx: Context<'_>, command: Command) -> Option<CoreSet> {
    let Context { client, prepared, request } = cx;
    Some(match command {
        Command::Exec => cores_of_transaction(cache, client),
        _ if command.spec().flags & flag::RUNS_SCRIPT != 0 => script::cores_of(cache, cx, command),
        _ if command.spec().flags & flag::BORROWS_ALL != 0 => cache.shards.all_cores(),
        _ if (command.spec().has_undeclared_keys)(request.args()) => cache.shards.all_cores(),
        _ if !command.shape().has_more_keys => CoreSet::only(cache.shards.owner(prepared.place.slot)),
        _ => cores_of(cache, command, request)?,
    })
}

/// Routes a command that may need other cores; `None` if it can run here.
pub(super) fn route(cache: &mut Cache, cx: Context<'_>, command: Command, reply: &mut Reply<'_>) -> Option<Outcome> {
    let Context { client, prepared, request } = cx;
    let (shape, flags) = (command.shape(), command.spec().flags);
    if !shape.is_routed {
        return None;
    }
    let cores = cores_needed(cache, cx, command)?;
    if usable_cores(cache).contains_all(cores) {
        return (flags & flag::RUNS_SCRIPT != 0).then(|| script::run_or_borrow(cache, cx, command, reply));
    }
    // A multi-key command that may wait for the SSD or an origin needs a job, which only the client's core can run.
    let is_many = shape.may_wait || shape.has_more_keys && request.len() > usize::from(shape.first_key) + 1;
    let may_stall = is_many && (cache.fetches.is_on || cache.flights.may_name_origin(request.args()));
    let may_stall = may_stall || shape.may_be_long && steps::may_be_long(cache, command, request);
    let may_stall = may_stall || command == Command::Mget && request.len() > FAN_OUT_KEYS_MAX;
    if let (Some(core), 1, false) = (cores.lowest(), cores.len(), may_stall) {
        if may_block(command, request) {
            return Some(Outcome::Job(Box::new(Job::attempt(cache, cx, core))));
        }
        let may_leave = match attachment::needs_attachment(command) {
            true => attachment::may_attach(cache, cx, command),
            false => !command.spec().keys.is_empty() && flags & flag::NEEDS_SESSION == 0,
        };
        if may_leave {
            begin_remote(cache, client, command);
            return Some(Outcome::OtherCore { core, is_silent: false });
        }
    }
    let is_fan_out = match command.spec().parts {
        Parts::Whole => command == Command::Mset && may_split_pairs(cache, request),
        Parts::Sum => true,
        Parts::Elements(_) => request.len() <= FAN_OUT_KEYS_MAX,
    };
    Some(if is_fan_out {
        fan_out(cache, client, command, reply, request)
    } else {
        borrow(cache, cores, prepared, request)
    })
}

/// Runs a request here, on the borrowed shards of `cores`.
#[inline(never)]
pub(super) fn borrow(cache: &Cache, cores: CoreSet, prepared: &Prepared, request: Request<'_>) -> Outcome {
    Outcome::Job(Box::new(Job::loan(cores.with(cache.shards.core()), cache.shards.moves(), *prepared, request)))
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

/// Splits a request into one request per key, and writes the header of the merged reply.
pub(super) fn fan_out(
    cache: &mut Cache,
    client: ClientIndex,
    command: Command,
    reply: &mut Reply<'_>,
    request: Request<'_>,
) -> Outcome {
    begin_remote(cache, client, command);
    cache.timing.count(command);
    let merge = match command.spec().parts {
        // Clients would take an error among the elements for a value.
        Parts::Elements(_) if cache.flights.may_name_origin(request.args()) => ReplyMerge::Array,
        Parts::Elements(_) => {
            reply.array(request.len() - 1);
            ReplyMerge::Concatenation(b"")
        }
        Parts::Whole | Parts::Sum => ReplyMerge::Sum,
    };
    let (first, width) = (command.shape().first_key.into(), command.spec().keys.step as usize);
    Outcome::FanOut(FanOut { first, width, merge, is_silent: false })
}

/// Splits a memcached retrieval whose first key is argument `first`.
pub(super) fn fan_out_memcache(cache: &mut Cache, client: ClientIndex, first: usize) -> Outcome {
    cache.clients.get_mut(client).note_request(cache.now.mono_us);
    cache.timing.note_memcache();
    Outcome::FanOut(FanOut { first, width: 1, merge: ReplyMerge::Concatenation(memcache::END), is_silent: false })
}

/// Routes a memcached request that may need other cores; `None` if it can run here.
pub(super) fn route_memcache(
    cache: &mut Cache,
    cx: Context<'_>,
    verb: memcache::Verb,
    reply: &mut Reply<'_>,
) -> Option<Outcome> {
    let Context { client, prepared, request } = cx;
    if verb == memcache::Verb::FlushAll {
        return Some(borrow(cache, cache.shards.all_cores(), prepared, request));
    }
    if !prepared.has_key {
        return None;
    }
    let home = cache.shards.core();
    let Some(keys) = memcache::keys_of(verb, request) else {
        let owner = cache.shards.owner(prepared.place.slot);
        if owner == home && !cache.forwards_all || is_borrowed(cache, owner) {
            return None;
        }
        cache.clients.get_mut(client).note_request(cache.now.mono_us);
        return Some(Outcome::OtherCore { core: owner, is_silent: false });
    };
    let mut cores = CoreSet::default();
    let is_short = |key: &&Arg<'_>| key.bytes().len() <= protocol::memcache::KEY_BYTES_MAX;
    for key in request.args()[keys.clone()].iter().filter(is_short) {
        cores = cores.with(cache.shards.owner(cache.shards.slot(key.bytes())));
    }
    if usable_cores(cache).contains_all(cores) || !memcache::is_well_formed(verb, request) {
        return None;
    }
    if keys.len() > FAN_OUT_KEYS_MAX {
        return Some(borrow(cache, cores, prepared, request));
    }
    let fan_out = fan_out_memcache(cache, client, keys.start);
    if !memcache::are_keys_valid(&request.args()[keys]) {
        reply.memcache_line(memcache::BAD_LINE.as_bytes());
        return Some(Outcome::Done);
    }
    Some(fan_out)
}

pub(super) fn begin_remote(cache: &mut Cache, client: ClientIndex, command: Command) {
    cache.clients.get_mut(client).begin(command, cache.now.mono_us);
}

/// The cores that own a request's keys; `None` if the command fails before it accesses any, because its arguments are
/// malformed, or because it checks the length of all keys first.
pub(super) fn cores_of(cache: &Cache, command: Command, request: Request<'_>) -> Option<CoreSet> {
    let positions = keys::indexes(command.spec().keys, request.args())?;
    let mut cores = CoreSet::default();
    for at in positions {
        let key = request.arg(at);
        if key.len() > item::KEY_BYTES_MAX && (command.spec().parts != Parts::Whole || command == Command::Watch) {
            return None;
        }
        cores = cores.with(cache.shards.owner(cache.shards.slot(key)));
    }
    Some(cores)
}

/// True if this core holds the shards of everything that a script's command accesses.
pub(super) fn holds_keys(cache: &Cache, prepared: &Prepared, request: Request<'_>) -> bool {
    match prepared.lookup {
        _ if cache.shards.holds_all_cores() => true,
        Lookup::Command(command) if command.shape().has_one_key => cache.shards.holds_slot(prepared.place.slot),
        Lookup::Command(command) => cache.shards.held_cores().contains_all(cores_of_nested(cache, command, request)),
        Lookup::Memcache(_) | Lookup::Invalid(_) => true,
    }
}

/// The cores that EXEC needs: the owners of all queued and watched keys.
fn cores_of_transaction(cache: &Cache, client: ClientIndex) -> CoreSet {
    let session = cache.clients.get(client);
    let watched = session.watched_slots().fold(CoreSet::default(), |cores, slot| cores.with(cache.shards.owner(slot)));
    if session.open_transaction().is_none_or(|transaction| transaction.aborted) {
        return watched;
    }
    let cores_of_queued = |request: Request<'_>| match cache.prepare(client, request).lookup {
        Lookup::Command(command) => cores_of_nested(cache, command, request),
        Lookup::Memcache(_) | Lookup::Invalid(_) => CoreSet::default(),
    };
    session.queued().iter().fold(watched, |cores, request| cores.or(request.with(cores_of_queued)))
}

/// The cores that a command needs inside a transaction or script.
fn cores_of_nested(cache: &Cache, command: Command, request: Request<'_>) -> CoreSet {
    let needs_all_cores = command.spec().flags & (flag::BORROWS_ALL | flag::QUERIES_SHARDS | flag::RUNS_SCRIPT) != 0;
    if needs_all_cores || (command.spec().has_undeclared_keys)(request.args()) {
        return cache.shards.all_cores();
    }
    if command.spec().keys.is_empty() {
        return CoreSet::default();
    }
    cores_of(cache, command, request).unwrap_or_default()
}
