//! Meta commands that write: ms, md, ma.

use item::Fields;
use keyspace::Change;
use l1::{Put, Value};
use protocol::{Arg, Reply};

use super::answer::{self, Facts};
use super::{Flags, number, set_state};
use crate::commands::string::value_of;
use crate::dispatch::Dataset;
use crate::memcache::retrieve::string;
use crate::memcache::{Failure, store};
use crate::spec::memcache::number::stored;

pub(super) fn set(
    dataset: &mut Dataset,
    flags: &Flags<'_>,
    value: Arg<'_>,
    reply: &mut Reply<'_>,
) -> Result<(), Failure> {
    let mut facts = Facts { letters: b"cs", value_bytes: value.bytes().len(), ..Facts::default() };
    let cas = next_cas(dataset, flags);
    let fields = Fields { flags: flags.client_flags(), cas, ..Fields::until(flags.deadline_ms(b'T').flatten()) };
    let put = Put { value: value_of(value), fields };
    let code = match flags.token(b'M').unwrap_or(b"S") {
        [mode @ (b'S' | b'E' | b'R')] => replace(dataset, flags, *mode, put)?,
        [mode @ (b'A' | b'P')] => extend(dataset, flags, *mode == b'A', put, &mut facts.value_bytes)?,
        _ => return Err(Failure::new("CLIENT_ERROR invalid mode for ms M token")),
    };
    store::count(dataset, &flags.key);
    if code == b"HD" {
        facts.cas = cas.unwrap_or(0);
        dataset.memcache.counters.items_stored += 1;
    }
    if code != b"HD" || !flags.has(b'q') {
        answer::begin(code, flags, facts, reply);
        reply.memcache_line(b"");
    }
    Ok(())
}

/// The set, add and replace modes.
fn replace(dataset: &mut Dataset, flags: &Flags<'_>, mode: u8, mut put: Put<'_>) -> Result<&'static [u8], Failure> {
    let (key, wanted, mut stale) = (flags.key, flags.number(b'C').filter(|_| mode != b'E'), None);
    let old =
        (mode != b'S' || wanted.is_some()).then(|| dataset.shards.peek_stored(&key)).flatten().map(|item| item.record);
    let counters = &mut dataset.memcache.counters;
    match (wanted, old) {
        (None, old) if mode != b'S' && old.is_some() == (mode == b'E') => return Ok(b"NS"),
        (None, _) => {}
        (Some(_), None) => {
            counters.cas_misses += 1;
            return Ok(b"NF");
        }
        (Some(_), Some(old)) if old.cas() == wanted => counters.cas_hits += 1,
        // With the I flag, a write with an older CAS value is stored, but the item is marked stale. If the item has no
        // CAS value, the write always counts as older.
        (Some(wanted), Some(old)) if flags.has(b'I') && old.cas().is_none_or(|cas| wanted < cas) => {
            (put.fields.expires_at_ms, stale) = (old.expires_at_ms(), Some([true, old.marks().is_claimed]));
        }
        (Some(_), Some(_)) => {
            counters.cas_bad_values += 1;
            return Ok(b"EX");
        }
    }
    if dataset.commit(Change::Put { key, put }).is_err() {
        // The write has failed, so remove the old value, which is now outdated. A removal cannot fail.
        let _ = dataset.commit(Change::Remove { key });
        return Err(Failure::OOM_STORING);
    }
    stale.map_or(Ok(()), |state| set_state(dataset, &key, state))?;
    Ok(b"HD")
}

/// The append and prepend modes.
fn extend(
    dataset: &mut Dataset,
    flags: &Flags<'_>,
    appends: bool,
    mut put: Put<'_>,
    bytes: &mut usize,
) -> Result<&'static [u8], Failure> {
    let (key, found) = (&flags.key, dataset.shards.get(&flags.key));
    match (string(found), flags.deadline_ms(b'N')) {
        (None, Some(expires_at_ms)) if found.is_none() => put.fields.expires_at_ms = expires_at_ms,
        (None, _) => return Ok(b"NS"),
        (Some(old), _) if has_cas_mismatch(flags, old.record.cas()) => return Ok(b"EX"),
        (Some(old), _)
            if key.bytes.len() + old.bytes.len() + *bytes > dataset.settings.memcached_item_size_max as usize =>
        {
            return Ok(b"NS");
        }
        (Some(old), _) => {
            let whole = if appends { [old.bytes, put.value.bytes()] } else { [put.value.bytes(), old.bytes] }.concat();
            (put.fields.flags, put.fields.expires_at_ms) = (old.record.flags(), old.record.expires_at_ms());
            (*bytes, put.value) = (whole.len(), Value::Large(whole.into()));
        }
    }
    dataset.shards.rewrite(key, put).map_err(|_| Failure::OOM_STORING)?;
    Ok(b"HD")
}

pub(super) fn delete(dataset: &mut Dataset, flags: &Flags<'_>, reply: &mut Reply<'_>) -> Result<(), Failure> {
    let (key, found) = (flags.key, dataset.shards.peek_stored(&flags.key).map(|item| item.record.cas()));
    if found.is_some_and(|cas| has_cas_mismatch(flags, cas)) {
        answer::bare(b"EX", flags, reply);
        return Ok(());
    }
    let (deadline_ms, counters) = (flags.deadline_ms(b'T'), &mut dataset.memcache.counters);
    *(if found.is_some() { &mut counters.delete_hits } else { &mut counters.delete_misses }) += 1;
    let change = match found {
        Some(cas) if flags.has(b'x') => {
            let fields = Fields {
                flags: flags.client_flags(),
                cas: flags.number(b'E').or(cas),
                ..Fields::until(deadline_ms.flatten())
            };
            Change::Put { key, put: Put { value: Value::Inline(b""), fields } }
        }
        Some(_) if flags.has(b'I') => {
            // Committed even if the TTL is unchanged, so that tracking clients are invalidated.
            let at_ms = deadline_ms.unwrap_or_else(|| dataset.shards.peek_stored(&key)?.record.expires_at_ms());
            Change::Expire { key, at_ms }
        }
        Some(_) | None => Change::Remove { key },
    };
    dataset.commit(change).map_err(|_| Failure::OOM_STORING)?;
    if flags.has(b'I') {
        set_state(dataset, &key, [true, false])?;
        number(dataset, &key, flags.number(b'E'))?;
    }
    if found.is_none() || !flags.has(b'q') {
        answer::bare(if found.is_some() { b"HD" } else { b"NF" }, flags, reply);
    }
    Ok(())
}

pub(super) fn count(dataset: &mut Dataset, flags: &Flags<'_>, reply: &mut Reply<'_>) -> Result<(), Failure> {
    const NO_NUMBER: Failure = Failure::new("CLIENT_ERROR cannot increment or decrement non-numeric value");
    let (cas, delta) = (next_cas(dataset, flags), flags.number(b'D').unwrap_or(1));
    let (found, counters) = (dataset.shards.get(&flags.key), &mut dataset.memcache.counters);
    let (change, hits, misses): (fn(u64, u64) -> u64, _, _) = match flags.token(b'M').unwrap_or(b"I") {
        b"I" | b"+" => (u64::wrapping_add, &mut counters.incr_hits, &mut counters.incr_misses),
        b"D" | b"-" => (u64::saturating_sub, &mut counters.decr_hits, &mut counters.decr_misses),
        _ => return Err(Failure::new("CLIENT_ERROR invalid mode for ma M token")),
    };
    *(if found.is_some() { hits } else { misses }) += 1;
    let (new, client_flags, expires_at_ms) = match (found, flags.deadline_ms(b'N')) {
        (Some(old), _) if !has_cas_mismatch(flags, old.record.cas()) => {
            let number = string(found).and_then(|text| stored(text.bytes)).ok_or(NO_NUMBER)?;
            (change(number, delta), old.record.flags(), old.record.expires_at_ms())
        }
        (None, Some(expires_at_ms)) => (flags.number(b'J').unwrap_or(0), 0, expires_at_ms),
        (found, _) => {
            answer::bare(if found.is_some() { b"EX" } else { b"NF" }, flags, reply);
            return Ok(());
        }
    };
    let mut digits = itoa::Buffer::new();
    let value = digits.format(new).as_bytes();
    let fields = Fields { flags: client_flags, cas, ..Fields::until(flags.deadline_ms(b'T').unwrap_or(expires_at_ms)) };
    dataset
        .shards
        .rewrite(&flags.key, Put { value: Value::Inline(value), fields })
        .map_err(|_| Failure::OOM_STORING)?;
    if !flags.has(b'q') {
        let facts = Facts {
            letters: b"ct",
            cas: cas.unwrap_or(0),
            value_bytes: value.len(),
            expires_at_ms,
            ..Facts::default()
        };
        answer::begin(if flags.has(b'v') { b"VA" } else { b"HD" }, flags, facts, reply);
        reply.memcache_line(b"");
        if flags.has(b'v') {
            reply.memcache_line(value);
        }
    }
    Ok(())
}

/// The CAS value to store; `None` unless the client supplies or requests one.
fn next_cas(dataset: &mut Dataset, flags: &Flags<'_>) -> Option<u64> {
    flags.number(b'E').or_else(|| flags.has(b'c').then(|| dataset.shards.next_cas(flags.key.place.slot)))
}

/// True if the request's `C` flag does not match `cas`.
fn has_cas_mismatch(flags: &Flags<'_>, cas: Option<u64>) -> bool {
    flags.has(b'C') && flags.number(b'C') != cas
}
