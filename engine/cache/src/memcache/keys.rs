//! delete and touch.

use item::Key;
use keyspace::Change;
use protocol::Reply;

use super::{Failure, MemcacheCall};
use crate::dispatch::Dataset;
use crate::spec::memcache::number::{self, Expiry};
use crate::stats::detail::Event;

pub(super) fn delete(dataset: &mut Dataset, call: &MemcacheCall<'_>, reply: &mut Reply<'_>) -> Result<(), Failure> {
    let key = call.key()?;
    // An expired item counts as missing, even if it has not been removed yet.
    let exists = dataset.shards.peek_stored(&key).is_some();
    // A removal cannot fail.
    let _ = dataset.commit(Change::Remove { key });
    let counters = &mut dataset.memcache.counters;
    counters.delete_hits += u64::from(exists);
    counters.delete_misses += u64::from(!exists);
    if dataset.memcache.is_detailed {
        dataset.memcache.detail.note(key.bytes, Event::Delete);
    }
    reply.memcache_status(call.header(), if exists { b"DELETED" } else { b"NOT_FOUND" });
    Ok(())
}

pub(super) fn touch(dataset: &mut Dataset, call: &MemcacheCall<'_>, reply: &mut Reply<'_>) -> Result<(), Failure> {
    let key = call.key()?;
    let exptime = call.word(2).and_then(number::exptime).ok_or(Failure::EXPTIME)?;
    let deadline = Expiry::of(exptime, dataset.now.unix_ms);
    // The item may exist at first and still be gone afterwards: making room for the new expiry time can evict it.
    let exists = dataset.shards.get(&key).is_some() && set_deadline(dataset, &key, deadline)?;
    let counters = &mut dataset.memcache.counters;
    counters.touch_commands += 1;
    counters.touch_hits += u64::from(exists);
    reply.memcache_line(if exists { b"TOUCHED" } else { b"NOT_FOUND" });
    Ok(())
}

/// Sets an item's expiry time and returns whether the item exists. Its CAS value does not change.
pub(super) fn set_deadline(dataset: &mut Dataset, key: &Key<'_>, deadline: Expiry) -> Result<bool, Failure> {
    let change = match deadline {
        Expiry::Never => Change::Expire { key: *key, at_ms: None },
        Expiry::AtMs(at_ms) => Change::Expire { key: *key, at_ms: Some(at_ms) },
        Expiry::Past => Change::Remove { key: *key },
    };
    dataset.commit(change).map_err(|_| Failure::OOM_STORING)
}
