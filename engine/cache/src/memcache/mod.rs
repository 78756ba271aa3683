//! The commands of memcached's text and binary protocols.
//!
//! They work on database 0 and share its items with RESP clients: flags, expiry time and CAS value are fields of the
//! record. Requests pass through the same prepare, prefetch and execute stages as RESP commands.
//!
//! ```text
//! words, value ---> MemcacheCall ---> the verb's function ---> response or Failure ---> `noreply` discards either
//! ```
//!
//! Invariants
//! - Every change goes through `Shard::commit`.
//! - As in memcached, a failure discards the request's partial response.
//!
//! Commands that manage slabs have no effect.

mod arithmetic;
mod auth;
mod binary;
mod keys;
mod meta;
mod retrieve;
mod server;
mod stats;
mod store;

use interface::Dataset;
use interface::spec::Command;
use item::{Key, KeyPlace, Keyspace};
use protocol::memcache::binary::Header;
use protocol::memcache::{Fault, KEY_BYTES_MAX, split_value};
use protocol::{Arg, Mark, Reply, Request};

use crate::acl::equivalent;
use crate::dispatch::{Cache, Context, LONG_REQUEST_MIN, Outcome, Prepared, access, hotkeys};
use crate::session::ClientIndex;
use crate::stats::Incident;
use crate::verbs::{BAD_LINE, DATABASE, DENIED, Meta, Verb, is_silent};

/// The reported version: the release whose meta commands are implemented. Client libraries select commands by it.
const VERSION: &str = "1.6.45";

/// An error response.
#[derive(Clone, Copy, Debug)]
struct Failure {
    line: &'static str,
    /// The error is sent even if the request ends in `noreply`, because the line is too malformed to recognise that
    /// option.
    ignores_noreply: bool,
}

impl Failure {
    const LINE: Failure = Failure { ignores_noreply: true, ..Failure::FORMAT };
    const FORMAT: Failure = Failure::new(BAD_LINE);
    const EXPTIME: Failure = Failure::new("CLIENT_ERROR invalid exptime argument");
    const UNKNOWN: Failure = Failure::new("ERROR");
    const TOO_LARGE: Failure = Failure::new("SERVER_ERROR object too large for cache");
    const OOM_STORING: Failure = Failure::new("SERVER_ERROR out of memory storing object");
    const OOM_REPLYING: Failure = Failure::new("SERVER_ERROR out of memory writing get response");

    const fn new(line: &'static str) -> Failure {
        Failure { line, ignores_noreply: false }
    }
}

/// A request that is about to run.
#[derive(Clone, Copy)]
struct MemcacheCall<'a> {
    verb: Verb,
    keyspace: Keyspace,
    /// The slot and hash of the first key, if it is valid.
    place: Option<KeyPlace>,
    /// The words of the line, name first.
    words: &'a [Arg<'a>],
    /// The data block after the line.
    value: Option<Arg<'a>>,
    /// The request handles one key of a multi-key retrieval that was split by key. The caller writes the final `END`.
    is_part: bool,
}

impl<'a> MemcacheCall<'a> {
    /// The word at `index`.
    #[inline]
    fn word(&self, index: usize) -> Option<&'a [u8]> {
        self.words.get(index).map(|word| word.bytes())
    }

    /// The first key.
    #[inline]
    fn key(&self) -> Result<Key<'a>, Failure> {
        let (index, _) = self.verb.shape();
        match (self.place, self.word(index)) {
            (Some(place), Some(bytes)) => Ok(Key { keyspace: self.keyspace, place, bytes }),
            (None, _) | (_, None) => Err(Failure::FORMAT),
        }
    }

    /// True if the request makes the old value stale, even if it fails.
    fn replaces(&self) -> bool {
        matches!(self.verb, Verb::Set | Verb::Meta(Meta::Set))
    }

    /// `None` in the text protocol.
    #[inline]
    fn header(&self) -> Option<Header> {
        Header::of(Request::new(self.words))
    }

    fn is_silent(&self) -> bool {
        is_silent(self.verb, self.words)
    }
}

impl Cache {
    /// Looks up a memcached request and locates its first key. Has no side effects.
    #[inline]
    pub fn prepare_memcache(&self, request: Request<'_>) -> Prepared {
        let verb = Verb::of(request);
        let place = match verb.shape() {
            (0, _) => None,
            (index, _) => request.get(index).and_then(|key| place_of(self, key.bytes())),
        };
        let is_home = place.is_some_and(|place| self.shards.owner(place.slot) == self.shards.core());
        let may_wait = verb.gathers() || request.len() > LONG_REQUEST_MIN;
        let is_barrier = self.holds_commands() || (may_wait && (!self.shards.is_single_core() || self.fetches.is_on));
        Prepared::memcache(verb, self.shards.keyspace(DATABASE), place, is_home, is_barrier)
    }

    /// Rejects a request that the parser could not read completely. Returns true if the caller must delete the key's
    /// stale value with a separate request: the key is elsewhere, or the deletion could overtake an earlier request.
    #[cold]
    pub fn refuse_memcache(
        &mut self,
        client: ClientIndex,
        fault: Fault,
        request: Request<'_>,
        has_unanswered: bool,
        reply: &mut Reply<'_>,
    ) -> bool {
        let mut must_delete = false;
        self.clients.get_mut(client).note_request(self.dataset.now.mono_us);
        let verb = Verb::of(request);
        if self.shards.observers.is_recorded() {
            self.begin_group(client, verb.events());
        }
        let place = request.get(1).and_then(|key| place_of(self, key.bytes()));
        let call = MemcacheCall {
            verb,
            keyspace: self.shards.keyspace(DATABASE),
            place,
            words: request.args(),
            value: None,
            is_part: false,
        };
        let denied = access::check_memcache(self, client, verb, request.args()).err();
        let failure = match fault {
            Fault::AuthenticationTooLong => Failure::new("CLIENT_ERROR auth token too long"),
            Fault::BadChunk if self.needs_auth(client) => Failure::new("CLIENT_ERROR bad command line termination"),
            // An unauthenticated client must not delete the old value either.
            Fault::TooLarge | Fault::NoRoom if self.needs_auth(client) => Failure::OOM_STORING,
            // Nor may a user that cannot write the key.
            Fault::BadChunk | Fault::TooLarge | Fault::NoRoom if let Some(violation) = denied => {
                access::deny(self, client, violation, request.args());
                Failure::new(DENIED)
            }
            // An error in the command line takes precedence.
            Fault::BadChunk | Fault::TooLarge | Fault::NoRoom => match store::Line::read(&call, self.now.unix_ms) {
                Err(failure) => failure,
                Ok(line) if fault == Fault::BadChunk => store::bad_chunk(self, &line),
                Ok(line) => {
                    // An origin still has the old value, and a `delete` would be written through to it.
                    let is_stale = call.replaces() && !self.flights.has_origin(&self.clients, client, line.key.bytes);
                    let is_here = is_local(self, &call) && self.cluster.remote_owner(line.key.bytes).is_none();
                    let failure = if fault == Fault::TooLarge { Failure::TOO_LARGE } else { Failure::OOM_STORING };
                    let admitted = if is_stale { self.admit_discard(client, line.key.bytes) } else { Ok(true) };
                    if admitted.is_err() && call.is_silent() {
                        self.effects.incidents.note_unseen_failure();
                    }
                    admitted.map_or_else(Failure::new, |is_now| {
                        must_delete = is_stale && (has_unanswered || !is_here || !is_now || self.has_tiers());
                        store::too_large(self, &line, is_stale && !must_delete, failure)
                    })
                }
            },
        };
        if !call.is_silent() {
            reply.memcache_status(call.header(), failure.line.as_bytes());
        }
        must_delete
    }

    /// Runs an admitted request and appends its response.
    #[inline]
    pub(crate) fn perform_memcache(
        &mut self,
        client: ClientIndex,
        verb: Verb,
        prepared: &Prepared,
        request: Request<'_>,
        reply: &mut Reply<'_>,
    ) -> Outcome {
        let place = prepared.has_key.then_some(prepared.place);
        self.clients.get_mut(client).note_request(self.dataset.now.mono_us);
        let keyspace = self.shards.keyspace(DATABASE);
        let (words, value) = if verb == Verb::Get { (request.args(), None) } else { split_value(request) };
        let call = MemcacheCall { verb, keyspace, place, words, value, is_part: prepared.is_part };
        if verb.shape().0 == 0 {
            return match call.header().filter(|_| !verb.gathers()) {
                Some(header) => binary::run_for_connection(self, client, header, request, reply),
                None => run_keyless(self, &call, reply),
            };
        }
        hotkeys::sample_memcache(self, verb, keyspace, words);
        let start = reply.mark();
        let result = match call.header() {
            Some(header) => binary::run(self, header, &call, reply),
            None => run(self, &call, reply),
        };
        if let Err(failure) = &result {
            note_failure(self, failure);
        }
        settle(&call, result, start, reply);
        Outcome::Done
    }

    /// Handles a request of a client that has not authenticated yet.
    #[cold]
    pub(crate) fn authenticate_memcache(&mut self, cx: Context<'_>, verb: Verb, reply: &mut Reply<'_>) -> Outcome {
        self.timing.note_memcache();
        self.clients.get_mut(cx.client).note_request(self.dataset.now.mono_us);
        match Header::of(cx.request) {
            Some(header) => binary::run_for_connection(self, cx.client, header, cx.request, reply),
            None => auth::first_request(self, cx.client, verb, cx.request, reply),
        }
    }
}

/// True if the request's key is in a shard that is here.
fn is_local(dataset: &Dataset, call: &MemcacheCall<'_>) -> bool {
    call.place.is_none_or(|place| dataset.shards.holds_slot(place.slot))
}

/// The slot and hash of a key; `None` if it is too long.
#[inline]
fn place_of(dataset: &Dataset, key: &[u8]) -> Option<KeyPlace> {
    (key.len() <= KEY_BYTES_MAX).then(|| dataset.shards.place(key))
}

#[cold]
fn note_failure(cache: &mut Cache, failure: &Failure) {
    if failure.line == Failure::OOM_STORING.line {
        cache.statistics.counters.refused_writes += 1;
        cache.effects.incidents.note(Incident::MemoryFull, String::new);
    }
}

/// Completes the response that begins at `start`.
#[inline]
fn settle(call: &MemcacheCall<'_>, result: Result<(), Failure>, start: Mark, reply: &mut Reply<'_>) {
    match result {
        Ok(()) if call.is_silent() => reply.rewind(start),
        Ok(()) => {}
        Err(failure) => {
            reply.rewind(start);
            // If the request is one key of a split multi-key retrieval, its failure is reported as a miss: an error
            // line cannot appear in the middle of the response.
            if !call.is_part && (failure.ignores_noreply || !call.is_silent()) {
                reply.memcache_status(call.header(), failure.line.as_bytes());
            }
        }
    }
}

/// Runs a command about the server or the connection.
#[cold]
fn run_keyless(cache: &mut Cache, call: &MemcacheCall<'_>, reply: &mut Reply<'_>) -> Outcome {
    let start = reply.mark();
    // A renamed or disabled command must not be available under its memcached name.
    let renames = &cache.settings.rename_command;
    let is_hidden = equivalent(call.verb, call.words).is_some_and(|(command, _)| renames.hides(command))
        || call.verb == Verb::FlushAll && renames.hides(Command::FLUSHALL);
    let result = match call.verb {
        _ if is_hidden => Err(Failure::new(DENIED)),
        Verb::Quit => return Outcome::Close,
        Verb::Unknown if is_http(call.words) => return Outcome::Close,
        Verb::Stats => stats::stats(cache, call, reply),
        Verb::FlushAll => server::flush_all(cache, call, reply),
        Verb::Verbosity => server::verbosity(cache, call, reply),
        Verb::CacheMemlimit => server::cache_memlimit(cache, call, reply),
        _ => run(cache, call, reply).map(|()| Outcome::Done),
    };
    match result {
        Ok(Outcome::Job(mut job)) => {
            job.is_silent = call.is_silent();
            Outcome::Job(job)
        }
        result => {
            settle(call, result.map(|_| ()), start, reply);
            Outcome::Done
        }
    }
}

#[inline]
fn run(cache: &mut Cache, call: &MemcacheCall<'_>, reply: &mut Reply<'_>) -> Result<(), Failure> {
    if call.words.len() < call.verb.shape().1 || (call.verb.stores() && call.value.is_none()) {
        return Err(Failure::LINE);
    }
    match call.verb {
        Verb::Get => retrieve::get(cache, call, reply),
        Verb::Gets => retrieve::gets(cache, call, reply),
        Verb::Gat | Verb::Gats => retrieve::get_and_touch(cache, call, reply),
        Verb::Set => store::set(cache, call, reply),
        Verb::Add | Verb::Replace | Verb::Cas => store::store_if(cache, call, reply),
        Verb::Append | Verb::Prepend => store::extend(cache, call, reply),
        // The longest form is `delete <key> 0 noreply`.
        Verb::Delete if call.words.len() > 4 => Err(Failure::LINE),
        Verb::Delete => keys::delete(cache, call, reply),
        Verb::Touch => keys::touch(cache, call, reply),
        Verb::Incr | Verb::Decr => arithmetic::change(cache, call, reply),

        Verb::Version => server::version(reply),
        Verb::Meta(meta) => meta::run(cache, meta, call, reply),
        Verb::Noop => {
            reply.memcache_line(b"MN");
            Ok(())
        }
        Verb::Slabs => server::slabs(call, reply),
        Verb::Watch => Err(Failure::new("CLIENT_ERROR watch commands not allowed")),
        // memcached gives this response unless the command was enabled at startup.
        Verb::Shutdown => Err(Failure::new("SERVER_ERROR: shutdown not enabled")),
        Verb::Unknown if is_too_short(call.words) => Err(Failure::LINE),
        Verb::Unknown => Err(Failure::UNKNOWN),
        Verb::Stats | Verb::FlushAll | Verb::Verbosity | Verb::CacheMemlimit | Verb::Quit => {
            unreachable!("handled by `run_keyless`")
        }
    }
}

/// True for a line with a single word of under two bytes, which memcached does not treat as a command.
fn is_too_short(words: &[Arg<'_>]) -> bool {
    words.len() == 1 && words[0].bytes().len() < 2
}

/// True for an HTTP request line. As in memcached, the connection is closed without a response.
fn is_http(words: &[Arg<'_>]) -> bool {
    words.len() > 1 && words.last().is_some_and(|word| word.bytes().starts_with(b"HTTP/"))
}

#[cfg(test)]
mod tests;
