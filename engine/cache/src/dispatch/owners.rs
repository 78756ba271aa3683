//! The cores that own a request's keys, and the outcomes that take the request to them.
//!
//! Absent on purpose: the choice among those outcomes, which `routing`, `fetch` and `proxy` make.

use interface::spec::{Command, Parts, flag, keys};
use keyspace::{CoreId, CoreSet};
use protocol::{Reply, Request, Version};

use crate::dispatch::{Cache, Context, Job, Lookup, Outcome, Prepared};
use crate::scripting::Reach;
use crate::session::ClientIndex;
use crate::verbs;

/// Maximum number of keys in a fan-out (a request split into one request per key). This bounds the memory of the
/// replies to its parts at 16 MiB. A request for several nodes cannot borrow shards instead, and may have more.
pub(crate) const FAN_OUT_KEYS_MAX: usize = interface::steps::AT_ONCE_KEYS_MAX;

/// A multi-key request with more arguments than this is a barrier: the client's later requests wait until it has run.
/// There are two reasons: it may have to borrow shards, and a pipeline of long requests would otherwise hold all their
/// replies in memory at once. This applies only with several cores or an SSD tier.
pub(crate) const LONG_REQUEST_MIN: usize = 64;

const _: () = assert!(LONG_REQUEST_MIN < FAN_OUT_KEYS_MAX);

/// The session state that accompanies a request to another core.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Caller {
    pub(super) id: u64,
    pub(super) database: u8,
    pub(super) version: Version,
    pub(super) is_no_touch: bool,
    /// Client tracking records the keys that this request reads.
    pub(super) tracks_reads: bool,
    /// The request is part of the replication stream from this server's primary.
    pub(super) is_primary: bool,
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
    /// The client's ID.
    pub fn id(&self) -> u64 {
        self.id
    }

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

    /// The core that owns a prepared request's first key.
    #[inline]
    pub fn owner_of(&self, prepared: &Prepared) -> CoreId {
        self.shards.owner(prepared.place.slot)
    }
}

/// The cores that a routed command needs; `None` if it is malformed, and fails on any core.
pub(super) fn cores_needed(cache: &mut Cache, cx: Context<'_>, command: Command) -> Option<CoreSet> {
    let Context { client, prepared, request } = cx;
    Some(match command {
        Command::EXEC => cores_of_transaction(cache, client),
        _ if command.spec().flags & flag::RUNS_SCRIPT != 0 => cores_of_script(cache, cx, command),
        _ if command.spec().flags & flag::BORROWS_ALL != 0 => cache.shards.all_cores(),
        _ if (command.spec().has_undeclared_keys)(request.args()) => cache.shards.all_cores(),
        _ if !command.shape().has_more_keys => CoreSet::only(cache.shards.owner(prepared.place.slot)),
        _ => cores_of(cache, command, request)?,
    })
}

/// The cores that own a request's keys; `None` if the command fails before it accesses any, because its arguments are
/// malformed, or because it checks the length of all keys first.
pub(super) fn cores_of(cache: &Cache, command: Command, request: Request<'_>) -> Option<CoreSet> {
    let positions = keys::indexes(command.spec().keys, request.args())?;
    let mut cores = CoreSet::default();
    for at in positions {
        let key = request.arg(at);
        if key.len() > item::KEY_BYTES_MAX && (command.spec().parts != Parts::Whole || command == Command::WATCH) {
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

/// Runs a request here, on the borrowed shards of `cores`.
#[inline(never)]
pub(super) fn borrow(cache: &Cache, cores: CoreSet, prepared: &Prepared, request: Request<'_>) -> Outcome {
    Outcome::Job(Box::new(Job::loan(cores.with(cache.shards.core()), cache.shards.moves(), *prepared, request)))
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
        // Unlike a concatenation, an array has a bound on its size.
        Parts::Elements(_) if request.len() > FAN_OUT_KEYS_MAX => ReplyMerge::Array,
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
    cache.clients.get_mut(client).note_request(cache.dataset.now.mono_us);
    cache.timing.note_memcache();
    Outcome::FanOut(FanOut { first, width: 1, merge: ReplyMerge::Concatenation(verbs::END), is_silent: false })
}

#[inline(always)]
pub(super) fn begin_remote(cache: &mut Cache, client: ClientIndex, command: Command) {
    cache.clients.get_mut(client).begin(command, cache.dataset.now.mono_us);
}

/// The keys that the script of a request may access.
pub(super) fn reach(cache: &mut Cache, command: Command, request: Request<'_>) -> Reach {
    if cache.settings.script_declared_keys { Reach::Declared } else { cache.scripts.reach(command, request) }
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

/// The cores whose shards a script needs to start. Without keys, it runs on its client's core.
fn cores_of_script(cache: &mut Cache, cx: Context<'_>, command: Command) -> CoreSet {
    if cache.replication.is_primary(cx.client) || reach(cache, command, cx.request) == Reach::AllCores {
        return cache.shards.all_cores();
    }
    cores_of(cache, command, cx.request).unwrap_or_default()
}
