//! Meta commands that read: mg, me.

use item::Fields;
use keyspace::Change;
use l1::{Put, Value};
use protocol::Reply;
use protocol::memcache::encode_key;

use super::answer::{self, Facts};
use super::{Flags, number, set_state};
use crate::dispatch::Cache;
use crate::memcache::Failure;
use crate::memcache::retrieve::{count, string};

pub(super) fn get(cache: &mut Cache, flags: &Flags<'_>, reply: &mut Reply<'_>) -> Result<(), Failure> {
    let key = &flags.key;
    // Decide whether the client may be told to fetch the value (the W flag). That is a write, so not on a replica or
    // during a pause. Nor for origin keys, which the server fetches itself.
    let may_claim = !cache.is_replica()
        && cache.pause.is_none()
        && !cache.flights.may_name_origin(&[protocol::Arg::new(key.bytes)]);
    let (was_used, idle_s) = if flags.has(b'h') || flags.has(b'l') { uses(cache, flags) } else { (false, 0) };
    let created = flags.deadline_ms(b'N').filter(|_| may_claim && cache.shards.peek_stored(key).is_none());
    if let Some(expires_at_ms) = created {
        let put = Put {
            value: Value::Inline(b""),
            fields: Fields { cas: flags.number(b'E'), ..Fields::until(expires_at_ms) },
        };
        cache.commit(Change::Put { key: *key, put }).map_err(|_| Failure::OOM_STORING)?;
    }
    if flags.has(b'c') && string(cache.shards.peek(key)).is_some_and(|text| text.record.cas().is_none()) {
        number(cache, key, None)?;
    }
    let Some(text) = string(if flags.has(b'u') { cache.peek(key) } else { cache.read(key) }) else {
        if !flags.has(b'q') {
            answer::bare(b"EN", flags, reply);
        }
        count(cache, key, false);
        return Ok(());
    };
    let (Fields { cas, flags: client_flags, expires_at_ms, .. }, marks) = (text.record.fields(), text.record.marks());
    let is_due = expires_at_ms.zip(flags.deadline_ms(b'R').flatten()).is_some_and(|(at_ms, soon_ms)| at_ms < soon_ms);
    let (is_stale, is_won) =
        (marks.is_stale, may_claim && !marks.is_claimed && (created.is_some() || is_due || marks.is_stale));
    let has_value = flags.has(b'v') && (cas.is_none() || cas != flags.number(b'C'));
    let (cas, value_bytes) = (cas.unwrap_or(0), text.bytes.len());
    let facts = Facts { letters: b"cfhlst", cas, client_flags, value_bytes, expires_at_ms, was_used, idle_s };
    answer::begin(if has_value { b"VA" } else { b"HD" }, flags, facts, reply);
    let states = [(marks.is_claimed, b" Z"), (is_stale, b" X"), (is_won, b" W")];
    states.iter().filter(|(is, _)| *is).for_each(|(_, word)| reply.raw(*word));
    reply.memcache_line(b"");
    match text.large {
        _ if !has_value => {}
        Some(value) => reply.memcache_large_line(value),
        None => reply.memcache_line(text.bytes),
    }
    count(cache, key, true);
    if is_won {
        set_state(cache, key, [is_stale, true])?;
    }
    if let Some(at_ms) = flags.deadline_ms(b'T') {
        cache.commit(Change::Expire { key: *key, at_ms }).map_err(|_| Failure::OOM_STORING)?;
    }
    if reply.is_over_limit() { Err(Failure::OOM_REPLYING) } else { Ok(()) }
}

pub(super) fn debug(cache: &mut Cache, flags: &Flags<'_>, reply: &mut Reply<'_>) -> Result<(), Failure> {
    let (key, (was_used, idle_s)) = (&flags.key, uses(cache, flags));
    let Some(text) = string(cache.shards.peek(key)) else {
        reply.memcache_line(b"EN");
        return Ok(());
    };
    let (ttl_s, cas) = (answer::ttl_s(text.record.expires_at_ms(), flags.now_ms), text.record.cas().unwrap_or(0));
    let bytes = text.record.bytes().len() + text.large.map_or(0, |value| value.len());
    let rest =
        format!(" exp={ttl_s} la={idle_s} cas={cas} fetch={} cls=1 size={bytes}", if was_used { "yes" } else { "no" });
    let name = if flags.has(b'b') { encode_key(key.bytes) } else { key.bytes.to_vec() };
    reply.memcache_line(&[b"ME ", &name[..], rest.as_bytes()].concat());
    Ok(())
}

/// Whether the item was accessed recently, and a lower bound of its idle time in seconds.
fn uses(cache: &Cache, flags: &Flags<'_>) -> (bool, u64) {
    let was_used = cache.shards.peek_stored(&flags.key).is_some_and(|item| item.frequency > 0);
    (was_used, if cache.shards.has_overlay() { 0 } else { cache.shards.idle_s(&flags.key).unwrap_or(0) })
}
