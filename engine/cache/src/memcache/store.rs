//! set, add, replace, append, prepend and cas.
//!
//! A write drops the item's CAS value, and the next `gets` assigns a new one.

use bytes::Bytes;
use interface::{Found, value_of};
use item::{Fields, INLINE_VALUE_BYTES_MAX, Key};
use keyspace::Change;
use l1::{Put, Value};
use protocol::{Arg, Reply};

use super::meta::write;
use super::{Failure, MemcacheCall};
use crate::dispatch::Cache;
use crate::stats::detail::Event;
use crate::verbs::Verb;
use crate::verbs::number::{self, Expiry};

/// The index of the CAS value among the words.
const CAS_WORD: usize = 5;

/// The parsed line of a storage command, without the size.
pub(super) struct Line<'a> {
    pub key: Key<'a>,
    flags: u32,
    deadline: Expiry,
    /// The value that `cas` expects.
    cas: Option<u64>,
}

impl<'a> Line<'a> {
    /// Parses the words. Extra words are ignored, as in memcached.
    #[inline]
    pub fn read(call: &MemcacheCall<'a>, now_ms: u64) -> Result<Line<'a>, Failure> {
        let key = call.key()?;
        if matches!(call.verb, Verb::Meta(_)) || call.header().is_some() {
            // Such a command gets here only from `refuse_memcache`, which needs nothing but its key.
            return if key.bytes.is_empty() {
                Err(Failure::FORMAT)
            } else {
                Ok(Line { key, flags: 0, deadline: Expiry::Never, cas: None })
            };
        }
        let flags = call.word(2).and_then(number::flags).ok_or(Failure::FORMAT)?;
        let exptime = call.word(3).and_then(number::exptime).ok_or(Failure::FORMAT)?;
        let cas = match call.verb {
            Verb::Cas => Some(call.word(CAS_WORD).and_then(number::unsigned).ok_or(Failure::FORMAT)?),
            _ => None,
        };
        Ok(Line { key, flags, deadline: Expiry::of(exptime, now_ms), cas })
    }
}

#[inline]
pub(super) fn set(cache: &mut Cache, call: &MemcacheCall<'_>, reply: &mut Reply<'_>) -> Result<(), Failure> {
    let line = Line::read(call, cache.now.unix_ms)?;
    put(cache, call, &line)?;
    reply.memcache_line(b"STORED");
    Ok(())
}

pub(super) fn store_if(cache: &mut Cache, call: &MemcacheCall<'_>, reply: &mut Reply<'_>) -> Result<(), Failure> {
    let line = Line::read(call, cache.now.unix_ms)?;
    // As in memcached, a failed `add` counts as an access.
    let found = cache.dataset.shards.get(&line.key).map(|item| item.record.cas());
    let answer: &[u8] = match (line.cas, found) {
        (Some(_), None) => b"NOT_FOUND",
        (Some(wanted), Some(cas)) if cas != Some(wanted) => b"EXISTS",
        (Some(_), Some(_)) => b"STORED",
        (None, found) if found.is_some() == (call.verb == Verb::Replace) => b"STORED",
        (None, _) => b"NOT_STORED",
    };
    let counters = &mut cache.memcache.counters;
    match (line.cas, answer) {
        (None, _) => {}
        (Some(_), b"NOT_FOUND") => counters.cas_misses += 1,
        (Some(_), b"EXISTS") => counters.cas_bad_values += 1,
        (Some(_), _) => counters.cas_hits += 1,
    }
    if answer == b"STORED" {
        put(cache, call, &line)?;
    } else {
        count(cache, &line.key);
    }
    reply.memcache_line(answer);
    Ok(())
}

/// append and prepend. The item keeps its flags and TTL.
pub(super) fn extend(cache: &mut Cache, call: &MemcacheCall<'_>, reply: &mut Reply<'_>) -> Result<(), Failure> {
    let line = Line::read(call, cache.now.unix_ms)?;
    count(cache, &line.key);
    let key = line.key;
    let added = value(call);
    let Ok(Some(item)) = cache.dataset.shards.get(&key).string() else {
        reply.memcache_line(b"NOT_STORED");
        return Ok(());
    };
    let (expires_at_ms, flags) = (item.record.expires_at_ms(), item.record.flags());
    let (old, new) = (item.bytes, added.bytes());
    let (head, tail) = if call.verb == Verb::Append { (old, new) } else { (new, old) };
    let length = head.len() + tail.len();
    if key.bytes.len() + length > cache.dataset.settings.memcached_item_size_max as usize {
        reply.memcache_line(b"NOT_STORED");
        return Ok(());
    }
    let value = if length > INLINE_VALUE_BYTES_MAX {
        let mut whole = Vec::with_capacity(length);
        whole.extend_from_slice(head);
        whole.extend_from_slice(tail);
        Value::Large(Bytes::from(whole))
    } else {
        cache.dataset.scratch.clear();
        cache.dataset.scratch.extend_from_slice(head);
        cache.dataset.scratch.extend_from_slice(tail);
        Value::Inline(&cache.dataset.scratch)
    };
    let put = Put { value, fields: Fields { flags, ..Fields::until(expires_at_ms) } };
    let stored = cache.dataset.shards.rewrite(&key, put);
    stored.map_err(|_| Failure::OOM_STORING)?;
    cache.memcache.counters.items_stored += 1;
    reply.memcache_line(b"STORED");
    Ok(())
}

/// Handles a value that could not be stored. `removes` the value that a `set` would have replaced, which is stale.
#[cold]
pub(super) fn too_large(cache: &mut Cache, line: &Line<'_>, removes: bool, failure: Failure) -> Failure {
    let counters = &mut cache.memcache.counters;
    match failure.line == Failure::TOO_LARGE.line {
        true => counters.stores_too_large += 1,
        false => counters.stores_out_of_memory += 1,
    }
    if removes {
        write::discard(cache, &line.key);
    }
    failure
}

/// Handles a data block that does not end in CRLF.
#[cold]
pub(super) fn bad_chunk(cache: &mut Cache, line: &Line<'_>) -> Failure {
    count(cache, &line.key);
    Failure::new("CLIENT_ERROR bad data chunk")
}

/// Stores the request's value, or removes the key if the expiry time has passed.
#[inline]
fn put(cache: &mut Cache, call: &MemcacheCall<'_>, line: &Line<'_>) -> Result<(), Failure> {
    let key = line.key;
    let put = |expires_at_ms| {
        let put =
            Put { value: value_of(value(call)), fields: Fields { flags: line.flags, ..Fields::until(expires_at_ms) } };
        Change::Put { key, put }
    };
    let change = match line.deadline {
        Expiry::Never => put(None),
        Expiry::AtMs(at_ms) => put(Some(at_ms)),
        Expiry::Past => Change::Remove { key },
    };
    if cache.commit(change).is_err() {
        return Err(too_large(cache, line, call.replaces(), Failure::OOM_STORING));
    }
    cache.memcache.counters.items_stored += 1;
    count(cache, &key);
    Ok(())
}

#[inline]
pub(super) fn count(cache: &mut Cache, key: &Key<'_>) {
    cache.memcache.counters.set_commands += 1;
    if cache.memcache.is_detailed {
        cache.memcache.detail.note(key.bytes, Event::Set);
    }
}

#[inline]
fn value<'a>(call: &MemcacheCall<'a>) -> Arg<'a> {
    call.value.expect("`run` checks that a storage command has a value")
}
