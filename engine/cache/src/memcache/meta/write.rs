//! Meta commands that write: ms, md, ma. The binary protocol shares their implementations.

use interface::value_of;
use item::{Fields, Key};
use keyspace::Change;
use l1::{Put, Value};
use protocol::{Arg, Reply};

use super::answer::{self, Facts};
use super::{Flags, number, set_state};
use crate::dispatch::Cache;
use crate::memcache::retrieve::string;
use crate::memcache::{Failure, store};
use crate::verbs::number::stored;

/// A response code, such as `HD`.
type Code = &'static [u8];

pub(super) fn set(cache: &mut Cache, flags: &Flags<'_>, value: Arg<'_>, reply: &mut Reply<'_>) -> Result<(), Failure> {
    let mut facts = Facts { letters: b"cs", value_bytes: value.bytes().len(), ..Facts::default() };
    let cas = next_cas(cache, flags);
    let fields = Fields { flags: flags.client_flags(), cas, ..Fields::until(flags.deadline_ms(b'T').flatten()) };
    let put = Put { value: value_of(value), fields };
    let (key, expected) = (&flags.key, flags.number(b'C'));
    let code = match flags.token(b'M').unwrap_or(b"S") {
        [mode @ (b'S' | b'E' | b'R')] => {
            replace(cache, key, *mode, (expected, flags.has(b'I')), put).inspect_err(|_| discard(cache, key))?
        }
        [mode @ (b'A' | b'P')] => {
            let (code, bytes) = extend(cache, key, *mode == b'A', (expected, flags.deadline_ms(b'N')), put)?;
            facts.value_bytes = bytes;
            code
        }
        _ => return Err(Failure::new("CLIENT_ERROR invalid mode for ms M token")),
    };
    store::count(cache, &flags.key);
    if code == b"HD" {
        facts.cas = cas.unwrap_or(0);
        cache.memcache.counters.items_stored += 1;
    }
    if code != b"HD" || !flags.has(b'q') {
        answer::begin(code, flags, facts, reply);
        reply.memcache_line(b"");
    }
    Ok(())
}

/// The set (S), add (E) and replace (R) modes, with an expected CAS value and the I flag.
#[inline]
pub(in crate::memcache) fn replace(
    cache: &mut Cache,
    key: &Key<'_>,
    mode: u8,
    (expected, accepts_older): (Option<u64>, bool),
    mut put: Put<'_>,
) -> Result<Code, Failure> {
    let (key, wanted, mut stale) = (*key, expected.filter(|_| mode != b'E'), None);
    let old = (mode != b'S' || wanted.is_some())
        .then(|| cache.dataset.shards.peek_stored(&key))
        .flatten()
        .map(|item| item.record);
    let counters = &mut cache.memcache.counters;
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
        (Some(wanted), Some(old)) if accepts_older && old.cas().is_none_or(|cas| wanted < cas) => {
            (put.fields.expires_at_ms, stale) = (old.expires_at_ms(), Some([true, old.marks().is_claimed]));
        }
        (Some(_), Some(_)) => {
            counters.cas_bad_values += 1;
            return Ok(b"EX");
        }
    }
    cache.commit(Change::Put { key, put }).map_err(|_| Failure::OOM_STORING)?;
    stale.map_or(Ok(()), |state| set_state(cache, &key, state))?;
    Ok(b"HD")
}

/// Removes the value that a failed write has made outdated.
#[cold]
pub(in crate::memcache) fn discard(cache: &mut Cache, key: &Key<'_>) {
    // A removal cannot fail.
    let _ = cache.commit(Change::Remove { key: *key });
}

/// The append and prepend modes, with an expected CAS value and the expiry time of an item to create. Also returns the
/// value's length.
pub(in crate::memcache) fn extend(
    cache: &mut Cache,
    key: &Key<'_>,
    appends: bool,
    (expected, created): (Option<u64>, Option<Option<u64>>),
    mut put: Put<'_>,
) -> Result<(Code, usize), Failure> {
    let (found, mut bytes) = (cache.dataset.shards.get(key), put.value.bytes().len());
    match (string(found), created) {
        (None, Some(expires_at_ms)) if found.is_none() => put.fields.expires_at_ms = expires_at_ms,
        (None, _) => return Ok((b"NS", bytes)),
        (Some(old), _) if has_cas_mismatch(expected, old.record.cas()) => return Ok((b"EX", bytes)),
        (Some(old), _)
            if key.bytes.len() + old.bytes.len() + bytes > cache.dataset.settings.memcached_item_size_max as usize =>
        {
            return Ok((b"NS", bytes));
        }
        (Some(old), _) => {
            let whole = if appends { [old.bytes, put.value.bytes()] } else { [put.value.bytes(), old.bytes] }.concat();
            (put.fields.flags, put.fields.expires_at_ms) = (old.record.flags(), old.record.expires_at_ms());
            (bytes, put.value) = (whole.len(), Value::Large(whole.into()));
        }
    }
    cache.dataset.shards.rewrite(key, put).map_err(|_| Failure::OOM_STORING)?;
    Ok((b"HD", bytes))
}

pub(super) fn delete(cache: &mut Cache, flags: &Flags<'_>, reply: &mut Reply<'_>) -> Result<(), Failure> {
    let (key, found) = (flags.key, cache.dataset.shards.peek_stored(&flags.key).map(|item| item.record.cas()));
    if found.is_some_and(|cas| has_cas_mismatch(flags.number(b'C'), cas)) {
        answer::bare(b"EX", flags, reply);
        return Ok(());
    }
    let (deadline_ms, counters) = (flags.deadline_ms(b'T'), &mut cache.memcache.counters);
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
            let at_ms = deadline_ms.unwrap_or_else(|| cache.dataset.shards.peek_stored(&key)?.record.expires_at_ms());
            Change::Expire { key, at_ms }
        }
        Some(_) | None => Change::Remove { key },
    };
    cache.commit(change).map_err(|_| Failure::OOM_STORING)?;
    if flags.has(b'I') {
        set_state(cache, &key, [true, false])?;
        number(cache, &key, flags.number(b'E'))?;
    }
    if found.is_none() || !flags.has(b'q') {
        answer::bare(if found.is_some() { b"HD" } else { b"NF" }, flags, reply);
    }
    Ok(())
}

/// An increment or decrement.
pub(in crate::memcache) struct Step {
    pub is_increment: bool,
    pub delta: u64,
    /// The value and the expiry time of an item to create.
    pub initial: Option<(u64, Option<u64>)>,
    /// The CAS value that the item must have.
    pub expected: Option<u64>,
    /// The CAS value to store.
    pub cas: Option<u64>,
    /// A new expiry time.
    pub expiry: Option<Option<u64>>,
}

/// The new number and the old expiry time, or the code of a refusal.
type Stepped = Result<(u64, Option<u64>), Code>;

impl Step {
    pub fn apply(&self, cache: &mut Cache, key: &Key<'_>) -> Result<Stepped, Failure> {
        const NO_NUMBER: Failure = Failure::new("CLIENT_ERROR cannot increment or decrement non-numeric value");
        let (found, counters) = (cache.dataset.shards.get(key), &mut cache.memcache.counters);
        let (change, hits, misses): (fn(u64, u64) -> u64, _, _) = match self.is_increment {
            true => (u64::wrapping_add, &mut counters.incr_hits, &mut counters.incr_misses),
            false => (u64::saturating_sub, &mut counters.decr_hits, &mut counters.decr_misses),
        };
        *(if found.is_some() { hits } else { misses }) += 1;
        let (new, flags, expires_at_ms) = match (found, self.initial) {
            (Some(old), _) if has_cas_mismatch(self.expected, old.record.cas()) => return Ok(Err(b"EX")),
            (Some(old), _) => {
                let number = string(found).and_then(|text| stored(text.bytes)).ok_or(NO_NUMBER)?;
                (change(number, self.delta), old.record.flags(), old.record.expires_at_ms())
            }
            (None, Some((initial, expires_at_ms))) => (initial, 0, expires_at_ms),
            (None, None) => return Ok(Err(b"NF")),
        };
        let mut digits = itoa::Buffer::new();
        let fields = Fields { flags, cas: self.cas, ..Fields::until(self.expiry.unwrap_or(expires_at_ms)) };
        let put = Put { value: Value::Inline(digits.format(new).as_bytes()), fields };
        cache.dataset.shards.rewrite(key, put).map(|_| Ok((new, expires_at_ms))).map_err(|_| Failure::OOM_STORING)
    }
}

pub(super) fn count(cache: &mut Cache, flags: &Flags<'_>, reply: &mut Reply<'_>) -> Result<(), Failure> {
    let (cas, delta) = (next_cas(cache, flags), flags.number(b'D').unwrap_or(1));
    let is_increment = match flags.token(b'M').unwrap_or(b"I") {
        b"I" | b"+" => true,
        b"D" | b"-" => false,
        _ => return Err(Failure::new("CLIENT_ERROR invalid mode for ma M token")),
    };
    let initial = flags.deadline_ms(b'N').map(|at_ms| (flags.number(b'J').unwrap_or(0), at_ms));
    let step =
        Step { is_increment, delta, initial, expected: flags.number(b'C'), cas, expiry: flags.deadline_ms(b'T') };
    let stepped = step.apply(cache, &flags.key)?.map_err(|code| answer::bare(code, flags, reply));
    let Ok((new, expires_at_ms)) = stepped else { return Ok(()) };
    let mut digits = itoa::Buffer::new();
    let value = digits.format(new).as_bytes();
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
fn next_cas(cache: &mut Cache, flags: &Flags<'_>) -> Option<u64> {
    flags.number(b'E').or_else(|| flags.has(b'c').then(|| cache.dataset.shards.next_cas(flags.key.place.slot)))
}

fn has_cas_mismatch(expected: Option<u64>, cas: Option<u64>) -> bool {
    expected.is_some() && expected != cas
}
