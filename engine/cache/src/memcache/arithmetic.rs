//! incr and decr. A number is the decimal text of a `u64`; incr wraps around, and decr stops at 0.
//!
//! As in memcached, a shorter result is padded with spaces to the old length. RESP's INCR rejects such a value.

use bytes::Bytes;
use interface::Found;
use item::{Fields, INLINE_VALUE_BYTES_MAX};
use l1::{Put, Value};
use protocol::Reply;

use super::{Failure, MemcacheCall};
use crate::dispatch::Cache;
use crate::verbs::{Verb, number};

/// Digits of `u64::MAX`.
const DIGITS_MAX: usize = 20;

pub(super) fn change(cache: &mut Cache, call: &MemcacheCall<'_>, reply: &mut Reply<'_>) -> Result<(), Failure> {
    let key = call.key()?;
    let delta = call.word(2).and_then(number::unsigned);
    let delta = delta.ok_or(Failure::new("CLIENT_ERROR invalid numeric delta argument"))?;
    let is_incr = call.verb == Verb::Incr;
    let counters = &mut cache.memcache.counters;
    let Ok(Some(item)) = cache.dataset.shards.get(&key).string() else {
        *(if is_incr { &mut counters.incr_misses } else { &mut counters.decr_misses }) += 1;
        reply.memcache_line(b"NOT_FOUND");
        return Ok(());
    };
    let text = item.bytes;
    let old = number::stored(text);
    let old = old.ok_or(Failure::new("CLIENT_ERROR cannot increment or decrement non-numeric value"))?;
    *(if is_incr { &mut counters.incr_hits } else { &mut counters.decr_hits }) += 1;
    let new = if is_incr { old.wrapping_add(delta) } else { old.saturating_sub(delta) };
    let mut buffer = itoa::Buffer::new();
    let digits = buffer.format(new).as_bytes();
    let (expires_at_ms, flags, length) = (item.record.expires_at_ms(), item.record.flags(), text.len());
    let mut padded = [b' '; DIGITS_MAX];
    let value = if length <= digits.len() {
        Value::Inline(digits)
    } else if length <= DIGITS_MAX {
        padded[..digits.len()].copy_from_slice(digits);
        Value::Inline(&padded[..length])
    } else if length <= INLINE_VALUE_BYTES_MAX {
        cache.dataset.scratch.clear();
        cache.dataset.scratch.extend_from_slice(digits);
        cache.dataset.scratch.resize(length, b' ');
        Value::Inline(&cache.dataset.scratch)
    } else {
        // Do not pad a large value in the scratch buffer, which never shrinks: a RESP client may have stored hundreds
        // of MiB under this key.
        let mut whole = Vec::with_capacity(length);
        whole.extend_from_slice(digits);
        whole.resize(length, b' ');
        Value::Large(Bytes::from(whole))
    };
    let put = Put { value, fields: Fields { flags, ..Fields::until(expires_at_ms) } };
    let stored = cache.dataset.shards.rewrite(&key, put);
    stored.map_err(|_| Failure::new("SERVER_ERROR out of memory"))?;
    reply.memcache_number(new);
    Ok(())
}
