//! The meta commands mg, ms, md, ma and me, as specified in memcached's protocol.txt.
//!
//! ```text
//! request: name key [size] flags...        response: code [size] flags..., and a value after VA
//! mg:  W this client should fetch the value   Z another client is fetching it   X the value is stale
//! ```
//!
//! Whether an item is stale (X), and whether a client has claimed the right to refetch it (W, Z), is stored in the
//! item's marks, which VGET and VDEL also use. The item's CAS value serves as that client's lease: any invalidation
//! removes it.

mod answer;
mod flags;
mod read;
pub(super) mod write;

use interface::Dataset;
use item::{Key, Marks};
use keyspace::Change;
use protocol::Reply;

use self::flags::Flags;
use super::{Failure, MemcacheCall};
use crate::dispatch::Cache;
use crate::verbs::Meta;

pub(super) fn run(
    cache: &mut Cache,
    meta: Meta,
    call: &MemcacheCall<'_>,
    reply: &mut Reply<'_>,
) -> Result<(), Failure> {
    let (key, now_ms) = (call.key()?, cache.now.unix_ms);
    let flags = |from: usize| Flags::read(key, call.words.get(from..).unwrap_or_default(), now_ms);
    match meta {
        Meta::Get | Meta::GetAndChange => read::get(cache, &flags(2)?, reply),
        Meta::Debug => read::debug(cache, &flags(2)?, reply),
        Meta::Set => {
            let value = call.value.ok_or(Failure::LINE)?;
            write::set(cache, &flags(3)?, value, reply)
        }
        Meta::Delete => write::delete(cache, &flags(2)?, reply),
        Meta::Arithmetic => {
            let flags = flags(2).map_err(|_| Failure::new("CLIENT_ERROR invalid or duplicate flag"))?;
            write::count(cache, &flags, reply)
        }
    }
}

/// Sets an item's CAS value to `cas`, or to a new one.
fn number(dataset: &mut Dataset, key: &Key<'_>, cas: Option<u64>) -> Result<(), Failure> {
    let cas = cas.unwrap_or_else(|| dataset.shards.next_cas(key.place.slot));
    dataset.commit(Change::SetCas { key: *key, cas }).map(drop).map_err(|_| Failure::OOM_STORING)
}

/// Sets an item's stale and claimed marks.
fn set_state(dataset: &mut Dataset, key: &Key<'_>, [is_stale, is_claimed]: [bool; 2]) -> Result<(), Failure> {
    let Some(item) = dataset.shards.peek(key) else { return Ok(()) };
    let block = Marks { is_stale, is_claimed, ..item.record.marks() }.write(&mut dataset.scratch);
    dataset.shards.commit(Change::Mark { key: *key, block }).map(drop).map_err(|_| Failure::OOM_STORING)
}
