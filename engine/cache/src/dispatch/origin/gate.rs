//! The check of origin keys before a command runs.
//!
//! ```text
//! single-key read       -> runs, or Queue::Origin: runs later on the flight's result
//! MGET, EXISTS, get     -> Outcome::FanOut: each key separately
//! EXEC, scripts, others -> a job that waits for the declared keys (`prefetch`); other uncached keys are an error
//! SET, MSET, DEL        -> Queue::Origin, if the template writes them through
//! deletes, TTL changes  -> run on the cached copy, except for written objects and on edges; other writes fail
//! ```

use std::sync::Arc;

use hashbrown::HashSet;
use interface::CommandError;
use interface::spec::{Command, flag, keys, sort_pattern};
use interface::text::number;
use interface::time::{Unit, positive_expiry_ms};
use item::Key;
use keyspace::CoreSet;
use protocol::memcache::binary::{self, Header};
use protocol::{Reply, Request};

use crate::dispatch::origin::prefetch;
use crate::dispatch::{Cache, Caller, Context, FAN_OUT_KEYS_MAX, Lookup, Outcome, Prefetch, Prepared, Queue, owners};
use crate::origins::{Count, DATABASE, Flight, Source, Write, Writes};
use crate::session::ClientIndex;
use crate::verbs::number::Expiry;
use crate::verbs::{self, Meta, Verb};

const NOT_WRITTEN: &str = "this key comes from an origin; change it there, or set the origin's `write`";
const NOT_PLAIN: &str = "only a plain SET writes this key, or an MSET of this origin's keys alone: no flags, no option \
                         but a valid time, no MULTI or script";
const NOT_OBJECT_WRITE: &str = "only a plain SET or DEL writes this key to its bucket: no flags, no option but a \
                                valid time, no MULTI or script";
const NOT_HOME_WRITE: &str = "an edge passes only a plain SET or DEL to its home: no option but a valid time, no \
                              MULTI or script; send other writes there";
const EDGE_READ_ONLY: CommandError = CommandError::text(
    "READONLY You can't write against a read only edge. Write to its home, or set the origin's `write`.",
);
const NOT_WAITED_FOR: &str = "an edge cannot WATCH a key or block on it; send the command to its home";
const RELOADED: &str = "the origin was changed during the write, which may have taken effect";
const DEMOTED: &str = "this server has become a replica during the write, which may have taken effect";
const NOT_CACHED: CommandError =
    CommandError::text("TRYAGAIN a key is being read from its origin; a script that names its keys waits for them");

/// How a request uses a key.
#[derive(Clone, Copy)]
pub(crate) enum KeyUse<'a> {
    Read,
    /// It changes neither the key's value nor its TTL.
    Pass,
    Set(&'a [u8]),
    Delete,
    /// It changes the key's TTL, or deletes the key under a condition.
    Expire,
    OtherWrite,
}

impl Cache {
    /// Answers a deferred request after its flight has completed. Must not be called while a script holds the shards.
    pub fn answer_deferred(
        &mut self,
        caller: &Caller,
        prepared: &Prepared,
        request: Request<'_>,
        flight: &Flight,
        reply: &mut Reply<'_>,
    ) {
        let result = flight.result().expect("the flight has completed");
        let used = use_of(prepared, request, 1);
        if matches!(used, KeyUse::Set(_) | KeyUse::Delete) || prepared.is(Command::MSET) {
            let written = result.written.clone().map_err(|why| flight.error(&why));
            let deleted = |has_deleted| matches!(used, KeyUse::Delete).then_some(has_deleted);
            return match written.and_then(|it| check_still_served(self, caller, flight).map(|()| it)) {
                Ok(has_deleted) => confirm_write(self, prepared, request, deleted(has_deleted), reply),
                Err(error) => reply_error(self, prepared, request, &error, reply),
            };
        }
        let item = match (&result.item, &flight.query) {
            (Ok(item), _) => item.as_ref(),
            (Err(_), Some(query)) if self.now.unix_ms < query.fallback_until_ms => {
                query.source.count(self.shards.core(), Count::StaleHit);
                query.old.as_ref()
            }
            (Err(why), _) => {
                return reply_error(self, prepared, request, &flight.error(why), reply);
            }
        };
        let key = Key { keyspace: self.shards.keyspace(caller.database()), ..flight.key() };
        self.shards.overlay(&key, item);
        self.shards.observers.broadcast(key.bytes);
        let (hits, misses) = (self.reads.hits, self.reads.misses);
        self.execute_for(caller, prepared, request, reply);
        self.statistics.counters.origin_hits += self.reads.hits - hits;
        self.statistics.counters.origin_misses += self.reads.misses - misses;
        self.shards.drop_cold_read();
    }
}

/// Checks the origin keys of a request; `None` if it can run now.
pub(crate) fn check(cache: &mut Cache, cx: Context<'_>, reply: &mut Reply<'_>) -> Option<Outcome> {
    let Context { client, prepared, request } = cx;
    // Commands replicated from the primary bypass origins.
    if cache.flights.sources.is_empty() || cache.is_replaying() {
        return None;
    }
    let passed = match only_key(prepared, request) {
        _ if let Some(error) = ruled_out(cache, cx) => Err(error),
        Some(bytes) => {
            let template = cache.flights.template_of(&cache.clients, client, bytes)?;
            let key = Key { keyspace: cache.shards.keyspace(DATABASE), place: prepared.place, bytes };
            check_one(cache, cx, template, &key)
        }
        None => check_many(cache, cx, reply),
    };
    passed.unwrap_or_else(|error| {
        reply_error(cache, prepared, request, &error, reply);
        Some(Outcome::Done)
    })
}

/// The error for a request that origins rule out, other than by the use of a key in the client's database.
#[inline]
fn ruled_out(cache: &Cache, cx: Context<'_>) -> Option<CommandError> {
    match cx.prepared.lookup {
        Lookup::Command(command @ (Command::MOVE | Command::COPY)) => {
            let target = cx.request.arg(if command == Command::MOVE { 1 } else { 2 });
            let is_to_origins = (command.spec().other_database)(cx.request.args()) == Some(DATABASE);
            cache.flights.find(target).filter(|_| is_to_origins).map(|it| write_error(cache.flights.source(it)))
        }
        Lookup::Command(command @ (Command::WATCH | Command::XREAD)) => {
            let is = |arg: &protocol::Arg<'_>, word: &[u8]| arg.bytes().eq_ignore_ascii_case(word);
            let mut options = cx.request.args().iter().take_while(|arg| !is(arg, b"streams"));
            let waits = command == Command::WATCH || cache.may_block() && options.any(|arg| is(arg, b"block"));
            let templates = keys::positions(command.spec().keys, cx.request.args()).filter(|_| waits)?.into_iter();
            let templates =
                templates.filter_map(|at| cache.flights.template_of(&cache.clients, cx.client, cx.request.arg(at)));
            let edge = templates.map(|it| cache.flights.source(it)).find(|source| source.template.is_edge)?;
            Some(edge.error(NOT_WAITED_FOR))
        }
        Lookup::Command(_) | Lookup::Memcache(_) | Lookup::Invalid(_) => None,
    }
}

/// The error for a write that is not passed to the origin.
fn write_error(source: &Source) -> CommandError {
    source.error(match source.template.writes {
        Writes::Nothing => NOT_WRITTEN,
        Writes::Rows => NOT_PLAIN,
        Writes::Objects if source.template.is_edge => NOT_HOME_WRITE,
        Writes::Objects => NOT_OBJECT_WRITE,
        Writes::Refused => return EDGE_READ_ONLY,
    })
}

/// Fails if a write must not be confirmed: whatever serves the key now may have cached the value from before it.
fn check_still_served(cache: &Cache, caller: &Caller, flight: &Flight) -> Result<(), CommandError> {
    let served = cache.cluster.check_slot(&cache.settings, keyspace::slot(flight.key().bytes), false, true, false);
    served.map_err(|error| error.into_error(&cache.cluster, &cache.settings, caller.is_tls_port))?;
    // A database reports its changes to every server. A bucket does not.
    match flight.query.as_ref().map(|query| &query.source).filter(|it| it.template.writes == Writes::Objects) {
        Some(source) if source.is_retired() => Err(source.error(RELOADED)),
        Some(source) if cache.is_replica() => Err(source.error(DEMOTED)),
        Some(_) | None => Ok(()),
    }
}

fn check_one(
    cache: &mut Cache,
    cx: Context<'_>,
    template: usize,
    key: &Key<'_>,
) -> Result<Option<Outcome>, CommandError> {
    let (used, writes) = (use_on(cache, template, cx, 1), cache.flights.source(template).template.writes);
    let flight = match used {
        KeyUse::Read if cache.may_block() => cache.fills().look_up(template, key),
        KeyUse::Set(value) if cache.may_block() && matches!(writes, Writes::Rows | Writes::Objects) => {
            let expires_at_ms = match writes {
                Writes::Objects => expiry_of(cx, cache.now.unix_ms)?,
                Writes::Nothing | Writes::Rows | Writes::Refused => None,
            };
            let write = Write::Set { value: value.to_vec(), expires_at_ms, flags: flags_of(cx).unwrap_or(0) };
            Some(cache.fills().begin_query(template, key, Some(write)))
        }
        KeyUse::Delete if cache.may_block() && writes == Writes::Objects => {
            Some(cache.fills().begin_query(template, key, Some(Write::Delete)))
        }
        KeyUse::Read | KeyUse::Pass | KeyUse::Set(_) | KeyUse::Delete | KeyUse::Expire | KeyUse::OtherWrite => {
            return check_now(cache, template, key, used).map(|()| None);
        }
    };
    Ok(flight.map(|flight| Outcome::queued(Queue::Origin(cache.flights.watch(cache.now, &flight)))))
}

/// The end of the TTL of a request whose use is `KeyUse::Set`, in Unix milliseconds.
fn expiry_of(Context { prepared, request, .. }: Context<'_>, now_ms: u64) -> Result<Option<u64>, CommandError> {
    let (unit, time) = match prepared.lookup {
        Lookup::Command(Command::SETEX) => (Some(Unit::Seconds), request.arg(2)),
        Lookup::Command(Command::PSETEX) => (Some(Unit::Milliseconds), request.arg(2)),
        Lookup::Command(Command::PINION_STORE) if request.arg(4) == b"0" => return Ok(None),
        Lookup::Command(Command::PINION_STORE) => (Some(Unit::Milliseconds), request.arg(4)),
        Lookup::Command(_) if request.len() == 5 => (Unit::of_option(request.arg(3)), request.arg(4)),
        Lookup::Command(_) | Lookup::Invalid(_) => return Ok(None),
        Lookup::Memcache(_) if Header::of(request).is_some() => return Ok(Expiry::of_binary(request, now_ms).at_ms(1)),
        Lookup::Memcache(_) => match verbs::number::exptime(request.arg(3)).map(|time| Expiry::of(time, now_ms)) {
            Some(Expiry::Never) => return Ok(None),
            Some(Expiry::Past) => return Ok(Some(1)),
            Some(Expiry::AtMs(at_ms)) => return Ok(Some(at_ms)),
            None => (None, request.arg(3)),
        },
    };
    let at_ms = unit.zip(number::parse(time)).and_then(|(unit, time)| positive_expiry_ms(time, unit, now_ms));
    at_ms.map(Some).ok_or(CommandError::text("ERR invalid expire time in 'set' command"))
}

/// The memcached flags of a request whose use is `KeyUse::Set`; `None` if they are invalid.
fn flags_of(cx: Context<'_>) -> Option<u32> {
    let at = match cx.prepared.lookup {
        Lookup::Memcache(_) if Header::of(cx.request).is_some() => return Some(binary::flags(cx.request)),
        Lookup::Memcache(_) => 2,
        Lookup::Command(Command::PINION_STORE) => 3,
        Lookup::Command(_) | Lookup::Invalid(_) => return Some(0),
    };
    verbs::number::unsigned(cx.request.get(at)?.bytes())?.try_into().ok()
}

/// Checks a key for a command that cannot wait.
fn check_now(cache: &mut Cache, template: usize, key: &Key<'_>, used: KeyUse<'_>) -> Result<(), CommandError> {
    let writes = cache.flights.source(template).template.writes;
    match used {
        KeyUse::Pass => Ok(()),
        KeyUse::Delete | KeyUse::Expire if matches!(writes, Writes::Nothing | Writes::Rows) => Ok(()),
        KeyUse::Read if cache.shards.has_substitute(key) => {
            cache.shards.untrack_key(key);
            cache.shards.observers.broadcast(key.bytes);
            Ok(())
        }
        KeyUse::Read => {
            cache.fills().look_up(template, key).map_or(Ok(()), |flight| match flight.result().map(|it| &it.item) {
                Some(Err(why)) => Err(flight.error(why)),
                Some(Ok(_)) | None => Err(NOT_CACHED),
            })
        }
        KeyUse::Set(_) | KeyUse::Delete | KeyUse::Expire | KeyUse::OtherWrite => {
            Err(write_error(cache.flights.source(template)))
        }
    }
}

fn check_many(cache: &mut Cache, cx: Context<'_>, reply: &mut Reply<'_>) -> Result<Option<Outcome>, CommandError> {
    let Context { client, prepared, request } = cx;
    if prepared.is(Command::SWAPDB) && request.args()[1..].iter().any(|arg| arg.bytes() == b"0") {
        return Err(CommandError::text("ERR database 0 has origins, and cannot be swapped"));
    }
    if prepared.has(flag::READS_PATTERNS) && sorts_by_origin(cache, client, request) {
        return Err(CommandError::text("ERR BY, GET and STORE of SORT take no keys of origins; read them with MGET"));
    }
    if let Some(flight) = prepared.is(Command::MSET).then(|| write_all(cache, cx)).flatten() {
        return Ok(Some(Outcome::queued(Queue::Origin(cache.flights.watch(cache.now, &flight)))));
    }
    if let Lookup::Command(command) = prepared.lookup
        && command.has(flag::DELETES)
        && !cache.fetches.is_done
        && cache.may_block()
        && request.args().iter().all(|arg| arg.bytes().len() <= item::KEY_BYTES_MAX)
        && template_keys(cache, cx).iter().any(|(it, ..)| cache.flights.source(*it).template.writes == Writes::Objects)
    {
        return Ok(Some(owners::fan_out(cache, client, command, reply, request)));
    }
    if !cache.fetches.is_done && !prefetch::missing_flights(cache, cx, &Prefetch::default()).is_empty() {
        let is_short = request.len() <= FAN_OUT_KEYS_MAX;
        return Ok(Some(match prepared.lookup {
            Lookup::Command(command) if is_short && !command.shape().may_wait && command.shape().has_more_keys => {
                owners::fan_out(cache, client, command, reply, request)
            }
            Lookup::Memcache(verb) if is_short => owners::fan_out_memcache(cache, client, verbs::key_at(verb)),
            Lookup::Command(_) | Lookup::Memcache(_) | Lookup::Invalid(_) => {
                owners::borrow(cache, CoreSet::default(), prepared, request)
            }
        }));
    }
    if !runs_script(prepared) {
        for (template, key, used) in template_keys(cache, cx) {
            check_now(cache, template, &key, used)?;
        }
    }
    Ok(None)
}

/// Writes an MSET through, if all its keys belong to one template that has a write statement.
fn write_all(cache: &mut Cache, cx: Context<'_>) -> Option<Arc<Flight>> {
    let keys = template_keys(cache, cx);
    let template = keys.first()?.0;
    let is_whole = 2 * keys.len() + 1 == cx.request.len() && keys.iter().all(|(other, ..)| *other == template);
    if !is_whole || !cache.may_block() || cache.flights.source(template).template.writes != Writes::Rows {
        return None;
    }
    // A key that appears twice gets its last value.
    let values = cx.request.args()[2..].iter().step_by(2).map(|value| value.bytes());
    let (mut pairs, mut seen) = (Vec::from_iter(keys.iter().map(|(_, key, _)| *key).zip(values).rev()), HashSet::new());
    pairs.retain(|(key, _)| seen.insert(key.bytes));
    pairs.reverse();
    cache.fills().write(template, &pairs)
}

fn sorts_by_origin(cache: &Cache, client: ClientIndex, request: Request<'_>) -> bool {
    // SORT builds keys by substituting elements into its patterns. Try an integer and a UUID, the two types of id, to
    // see whether a resulting key could belong to an origin.
    let ids = [&b"1"[..], b"00000000-0000-0000-0000-000000000000"];
    let made = sort_pattern::patterns(request.args()).flat_map(|reference| ids.map(|id| reference.key(id)));
    let stored = Command::SORT.store_target(request.args()).map(|at| request.arg(at).to_vec());
    made.chain(stored).any(|key| cache.flights.has_origin(&cache.clients, client, &key))
}

/// The local keys of a request that match a template, each with its template and its use.
pub(crate) fn template_keys<'r>(cache: &Cache, cx: Context<'r>) -> Vec<(usize, Key<'r>, KeyUse<'r>)> {
    let Context { client, prepared, request } = cx;
    let positions = match prepared.lookup {
        _ if !cache.flights.may_name_origin(request.args()) => None,
        Lookup::Command(command) if !command.spec().keys.is_empty() => {
            keys::positions(command.spec().keys, request.args())
        }
        Lookup::Memcache(verb) if verbs::is_well_formed(verb, request) && verbs::are_keys_valid(request.args()) => {
            verbs::keys_of(verb, request).map(Vec::from_iter)
        }
        Lookup::Command(_) | Lookup::Memcache(_) | Lookup::Invalid(_) => None,
    };
    let found = positions.unwrap_or_default().into_iter().filter_map(|at| {
        let template = cache.flights.template_of(&cache.clients, client, request.arg(at))?;
        let key = cache.shards.key_of(cache.shards.keyspace(DATABASE), request.arg(at));
        cache.shards.holds_slot(key.place.slot).then(|| (template, key, use_on(cache, template, cx, at)))
    });
    found.collect()
}

/// Replies to a write. For a delete, `deleted` says whether there was a value.
fn confirm_write(
    cache: &mut Cache,
    prepared: &Prepared,
    request: Request<'_>,
    deleted: Option<bool>,
    reply: &mut Reply<'_>,
) {
    if let Lookup::Command(command) = prepared.lookup {
        if !prepared.is_part {
            cache.timing.count(command);
        }
        match deleted {
            Some(has_deleted) => reply.integer(has_deleted.into()),
            None => reply.ok(),
        }
    } else if !is_silent(prepared, request) {
        reply.memcache_status(
            Header::of(request),
            deleted.map_or("STORED", |it| if it { "DELETED" } else { "NOT_FOUND" }).as_bytes(),
        );
    }
}

/// Writes an error in the request's protocol. A memcached multi-get cannot contain errors, so there it is a miss.
pub(in crate::dispatch) fn reply_error(
    cache: &mut Cache,
    prepared: &Prepared,
    request: Request<'_>,
    error: &CommandError,
    reply: &mut Reply<'_>,
) {
    if let Lookup::Command(command) = prepared.lookup {
        cache.statistics.rejected[command.index()] += 1;
        cache.reply_error(error, reply);
    } else if is_silent(prepared, request) {
        cache.effects.incidents.note_unseen_failure();
    } else if !prepared.is_part {
        reply.memcache_status(Header::of(request), format!("SERVER_ERROR {}", error.as_str()).as_bytes());
    }
}

/// The key of a single-key request, which any core can answer.
#[inline]
pub(crate) fn only_key<'r>(prepared: &Prepared, request: Request<'r>) -> Option<&'r [u8]> {
    let at = match prepared.lookup {
        Lookup::Command(command) => {
            let (shape, at) = (command.shape(), usize::from(command.shape().first_key));
            (shape.has_one_key || !shape.may_wait && request.len() == at + 1).then_some(at)
        }
        Lookup::Memcache(verb) => verbs::keys_of(verb, request).is_none().then(|| verbs::key_at(verb)),
        Lookup::Invalid(_) => None,
    };
    request.get(at.filter(|_| prepared.has_key)?).map(|key| key.bytes())
}

/// Like `use_of`, for the keys of one template.
#[inline]
fn use_on<'r>(cache: &Cache, template: usize, cx: Context<'r>, at: usize) -> KeyUse<'r> {
    let is_edge = || cache.flights.source(template).template.is_edge;
    match (use_of(cx.prepared, cx.request, at), cx.prepared.lookup) {
        // A new TTL would not reach the home.
        (_, Lookup::Memcache(Verb::Gat | Verb::Gats | Verb::Meta(Meta::GetAndChange))) if is_edge() => KeyUse::Expire,
        // Only another cache can store memcached flags.
        (KeyUse::Set(_), _) if flags_of(cx).is_none_or(|flags| flags != 0 && !is_edge()) => KeyUse::OtherWrite,
        (used, _) => used,
    }
}

/// How a request uses the key in argument `at`.
#[inline]
fn use_of<'r>(prepared: &Prepared, request: Request<'r>, at: usize) -> KeyUse<'r> {
    let command = match prepared.lookup {
        Lookup::Command(command) => command,
        Lookup::Memcache(Verb::Get | Verb::Gets | Verb::Gat | Verb::Gats) => return KeyUse::Read,
        Lookup::Memcache(Verb::Meta(Meta::Get | Meta::GetAndChange)) => return KeyUse::Read,
        Lookup::Memcache(Verb::Meta(Meta::Debug)) | Lookup::Invalid(_) => return KeyUse::Pass,
        Lookup::Memcache(Verb::Meta(Meta::Delete) | Verb::Touch) => return KeyUse::Expire,
        Lookup::Memcache(Verb::Delete) => return KeyUse::Delete,
        Lookup::Memcache(Verb::Set) if Header::of(request).is_some() => return KeyUse::Set(request.arg(2)),
        Lookup::Memcache(verb) => {
            let is_plain =
                verb == Verb::Set && request.get(3).is_some_and(|time| verbs::number::unsigned(time.bytes()).is_some());
            let value = protocol::memcache::split_value(request).1.filter(|_| is_plain);
            return value.map_or(KeyUse::OtherWrite, |value| KeyUse::Set(value.bytes()));
        }
    };
    let (spec, shape) = (command.spec(), command.shape());
    // A SET with invalid options must not reach the database.
    let is_time = |at| number::parse(request.arg(at)).is_some_and(|time| time > 0);
    let is_unit =
        |at| ["ex", "px", "exat", "pxat"].iter().any(|unit| request.arg(at).eq_ignore_ascii_case(unit.as_bytes()));
    match command {
        _ if spec.flags & flag::READS_ORIGIN != 0 => KeyUse::Read,
        Command::PINION_STORE if number::parse(request.arg(4)).is_some_and(|ms| ms >= 0) => KeyUse::Set(request.arg(5)),
        // OBJECT, MEMORY USAGE and similar commands describe what is cached.
        _ if shape.has_one_key && shape.first_key != 1 && spec.flags & flag::WRITE == 0 => KeyUse::Pass,
        _ if spec.flags & flag::READONLY != 0 => KeyUse::Read,
        _ if spec.flags & flag::WRITE == 0 => KeyUse::Pass,
        _ if spec.flags & flag::DELETES != 0 => KeyUse::Delete,
        _ if spec.flags & flag::ONLY_EXPIRES != 0 => KeyUse::Expire,
        _ if spec.flags & flag::BYPASSES_ORIGIN != 0 => KeyUse::Pass,
        Command::SET if request.len() == 3 || request.len() == 5 && is_unit(3) && is_time(4) => {
            KeyUse::Set(request.arg(2))
        }
        Command::SETEX | Command::PSETEX if is_time(2) => KeyUse::Set(request.arg(3)),
        _ if shape.has_one_key || keys::may_change(command, at, request.args()) => KeyUse::OtherWrite,
        _ => KeyUse::Read,
    }
}

pub(crate) fn runs_script(prepared: &Prepared) -> bool {
    matches!(prepared.lookup, Lookup::Command(command) if command.spec().flags & flag::RUNS_SCRIPT != 0)
}

fn is_silent(prepared: &Prepared, request: Request<'_>) -> bool {
    let words = protocol::memcache::split_value(request).0;
    matches!(prepared.lookup, Lookup::Memcache(verb) if verbs::is_silent(verb, words))
}
