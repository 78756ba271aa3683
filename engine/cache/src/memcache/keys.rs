//! delete and touch.

use item::Key;
use keyspace::Change;
use protocol::Reply;

use super::{Failure, MemcacheCall};
use crate::dispatch::Cache;
use crate::stats::detail::Event;
use crate::verbs::number::{self, Expiry};

pub(super) fn delete(cache: &mut Cache, call: &MemcacheCall<'_>, reply: &mut Reply<'_>) -> Result<(), Failure> {
    let key = call.key()?;
    // An expired item counts as missing, even if it has not been removed yet.
    let exists = cache.shards.peek_stored(&key).is_some();
    // A removal cannot fail.
    let _ = cache.commit(Change::Remove { key });
    let counters = &mut cache.memcache.counters;
    counters.delete_hits += u64::from(exists);
    counters.delete_misses += u64::from(!exists);
    if cache.memcache.is_detailed {
        cache.memcache.detail.note(key.bytes, Event::Delete);
    }
    reply.memcache_status(call.header(), if exists { b"DELETED" } else { b"NOT_FOUND" });
    Ok(())
}

pub(super) fn touch(cache: &mut Cache, call: &MemcacheCall<'_>, reply: &mut Reply<'_>) -> Result<(), Failure> {
    let key = call.key()?;
    let exptime = call.word(2).and_then(number::exptime).ok_or(Failure::EXPTIME)?;
    let deadline = Expiry::of(exptime, cache.now.unix_ms);
    // The item may exist at first and still be gone afterwards: making room for the new expiry time can evict it.
    let exists = cache.shards.get(&key).is_some() && set_deadline(cache, &key, deadline)?;
    let counters = &mut cache.memcache.counters;
    counters.touch_commands += 1;
    counters.touch_hits += u64::from(exists);
    reply.memcache_line(if exists { b"TOUCHED" } else { b"NOT_FOUND" });
    Ok(())
}

/// Sets an item's expiry time and returns whether the item exists. Its CAS value does not change.
pub(super) fn set_deadline(cache: &mut Cache, key: &Key<'_>, deadline: Expiry) -> Result<bool, Failure> {
    let change = match deadline {
        Expiry::Never => Change::Expire { key: *key, at_ms: None },
        Expiry::AtMs(at_ms) => Change::Expire { key: *key, at_ms: Some(at_ms) },
        Expiry::Past => Change::Remove { key: *key },
    };
    cache.commit(change).map_err(|_| Failure::OOM_STORING)
}
