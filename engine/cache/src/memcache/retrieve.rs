//! get, gets, gat and gats.
//!
//! The keys of a request are looked up in groups so that their CPU cache misses overlap: first all index buckets of a
//! group are prefetched, then all records, and then the values are written.

use interface::{Found, Text};
use item::{Key, KeyPlace};
use keyspace::Change;
use l1::Item;
use protocol::memcache::KEY_BYTES_MAX;
use protocol::{Arg, Reply};

use super::{Failure, MemcacheCall};
use crate::dispatch::Cache;
use crate::stats::detail::Event;
use crate::verbs::Verb;
use crate::verbs::number::{self, Expiry};

/// Number of keys that are prefetched together.
const KEYS_PER_GROUP: usize = 16;

pub(super) fn get(cache: &mut Cache, call: &MemcacheCall<'_>, reply: &mut Reply<'_>) -> Result<(), Failure> {
    for_each_key(cache, call, 1, |cache, key| {
        let text = string(cache.read(key));
        let is_hit = text.is_some();
        if let Some(text) = text {
            write(reply, key.bytes, &text, None);
        }
        count(cache, key, is_hit);
        if reply.is_over_limit() { Err(Failure::OOM_REPLYING) } else { Ok(()) }
    })?;
    end(call, reply);
    Ok(())
}

pub(super) fn gets(cache: &mut Cache, call: &MemcacheCall<'_>, reply: &mut Reply<'_>) -> Result<(), Failure> {
    for_each_key(cache, call, 1, |cache, key| {
        let is_hit = answer_with_cas(cache, key, reply)?;
        count(cache, key, is_hit);
        Ok(())
    })?;
    end(call, reply);
    Ok(())
}

pub(super) fn get_and_touch(cache: &mut Cache, call: &MemcacheCall<'_>, reply: &mut Reply<'_>) -> Result<(), Failure> {
    let exptime = call.word(1).and_then(number::exptime).ok_or(Failure::EXPTIME)?;
    let deadline = Expiry::of(exptime, cache.now.unix_ms);
    let with_cas = call.verb == Verb::Gats;
    for_each_key(cache, call, 2, |cache, key| {
        let is_hit = if with_cas { answer_with_cas(cache, key, reply)? } else { answer(cache, key, reply)? };
        touch_if(cache, key, is_hit, deadline)
    })?;
    end(call, reply);
    Ok(())
}

/// Sets the expiry time of an item that was found, and counts the attempt.
pub(super) fn touch_if(cache: &mut Cache, key: &Key<'_>, is_hit: bool, deadline: Expiry) -> Result<(), Failure> {
    if is_hit {
        super::keys::set_deadline(cache, key, deadline)?;
    }
    let counters = &mut cache.memcache.counters;
    counters.touch_commands += 1;
    counters.touch_hits += u64::from(is_hit);
    Ok(())
}

/// Writes `END`, unless the request is only one key of a multi-key retrieval that was split by key.
#[inline]
fn end(call: &MemcacheCall<'_>, reply: &mut Reply<'_>) {
    if !call.is_part {
        reply.memcache_line(b"END");
    }
}

/// Writes the value of `key`, if there is one.
fn answer(cache: &mut Cache, key: &Key<'_>, reply: &mut Reply<'_>) -> Result<bool, Failure> {
    let Some(text) = string(cache.read(key)) else { return Ok(false) };
    write(reply, key.bytes, &text, None);
    if reply.is_over_limit() { Err(Failure::OOM_REPLYING) } else { Ok(true) }
}

fn answer_with_cas(cache: &mut Cache, key: &Key<'_>, reply: &mut Reply<'_>) -> Result<bool, Failure> {
    read_with_cas(cache, key, reply, |text, cas, reply| write(reply, key.bytes, text, Some(cas)))
}

/// Responds with the value of `key` and its CAS value, assigning one if it has none. Returns false on a miss.
#[inline]
pub(super) fn read_with_cas(
    cache: &mut Cache,
    key: &Key<'_>,
    reply: &mut Reply<'_>,
    respond: impl FnOnce(&Text<'_>, u64, &mut Reply<'_>),
) -> Result<bool, Failure> {
    let Some(text) = string(cache.read(key)) else { return Ok(false) };
    match text.record.cas() {
        Some(cas) => respond(&text, cas, reply),
        None => {
            let cas = cache.shards.next_cas(key.place.slot);
            cache.commit(Change::SetCas { key: *key, cas }).map_err(|_| Failure::OOM_REPLYING)?;
            // Making room may have evicted this item.
            let Some(text) = string(cache.shards.peek(key)) else { return Ok(false) };
            respond(&text, cas, reply);
        }
    }
    if reply.is_over_limit() { Err(Failure::OOM_REPLYING) } else { Ok(true) }
}

/// The string that was found. Other types are invisible to memcached clients.
#[inline]
pub(super) fn string(found: Option<Item<'_>>) -> Option<Text<'_>> {
    found.string().ok().flatten()
}

#[inline]
fn write(reply: &mut Reply<'_>, key: &[u8], text: &Text<'_>, cas: Option<u64>) {
    match text.large {
        None => reply.memcache_value(key, text.record.flags(), cas, text.bytes),
        Some(value) => reply.memcache_large(key, text.record.flags(), cas, value),
    }
}

#[inline]
pub(super) fn count(cache: &mut Cache, key: &Key<'_>, is_hit: bool) {
    let counters = &mut cache.memcache.counters;
    counters.get_commands += 1;
    counters.get_hits += u64::from(is_hit);
    if cache.memcache.is_detailed {
        cache.memcache.detail.note(key.bytes, Event::Get { is_hit });
    }
}

/// Calls `each` with every word from `first` on as a key.
#[inline]
fn for_each_key<'a>(
    cache: &mut Cache,
    call: &MemcacheCall<'a>,
    first: usize,
    mut each: impl FnMut(&mut Cache, &Key<'a>) -> Result<(), Failure>,
) -> Result<(), Failure> {
    if call.words.len() == first + 1 {
        // A single key needs no prefetching here: its record was prefetched with the rest of the request batch.
        return each(cache, &call.key()?);
    }
    for group in call.words[first..].chunks(KEYS_PER_GROUP) {
        in_group(cache, call, group, &mut each)?;
    }
    Ok(())
}

fn in_group<'a>(
    cache: &mut Cache,
    call: &MemcacheCall<'a>,
    group: &[Arg<'a>],
    each: &mut impl FnMut(&mut Cache, &Key<'a>) -> Result<(), Failure>,
) -> Result<(), Failure> {
    let mut places = [KeyPlace { slot: 0, hash: 0 }; KEYS_PER_GROUP];
    let places = &mut places[..group.len()];
    for (place, word) in places.iter_mut().zip(group) {
        if word.bytes().len() > KEY_BYTES_MAX {
            return Err(Failure::FORMAT);
        }
        *place = cache.shards.place(word.bytes());
    }
    cache.shards.prefetch_all(call.keyspace, places);
    for (place, word) in places.iter().zip(group) {
        each(cache, &Key { keyspace: call.keyspace, place: *place, bytes: word.bytes() })?;
    }
    Ok(())
}
