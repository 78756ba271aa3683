//! Hash commands that access fields by name.

pub(crate) mod expire;
pub(crate) mod iterate;

use hashbrown::HashSet;
use interface::spec::{
    ACCESS_DELETE, ACCESS_METADATA, ACCESS_MODIFY, ACCESS_READ, ACCESS_UPDATE, Keys, Spec, category, flag,
};
use interface::text::extended::{Extended, Parsed};
use interface::text::number;
use interface::{Call, CommandError, Dataset, reply_value, value_of, with_names};
use keyspace::{EditOp, EventNames, Lifetime, Type};
use l1::Value;
use protocol::{Arg, Reply};

/// Base spec of the commands that read fields.
pub(crate) const READ: Spec = Spec {
    arity: 3,
    syntax: "key field",
    flags: flag::READONLY | flag::FAST | flag::COPY_READABLE,
    categories: category::HASH,
    keys: Keys::one(ACCESS_READ),
    group: "hash",
    since: "2.0.0",
    ..Spec::PLAIN
};

/// Base spec of the commands that write fields.
pub(crate) const WRITE: Spec = Spec {
    flags: flag::WRITE | flag::DENYOOM | flag::FAST,
    keys: Keys::one(ACCESS_UPDATE),
    events: EventNames::stored("hset"),
    ..READ
};

pub(crate) const HSET: Spec = Spec {
    name: "hset",
    arity: -4,
    syntax: "key field value [field value ...]",
    summary: "Sets fields of a hash and returns the number of fields added.",
    complexity: "O(N) where N is the number of fields",
    ..WRITE
};

pub(crate) fn hset(dataset: &mut Dataset, call: &Call<'_>, reply: &mut Reply<'_>) -> Result<(), CommandError> {
    let added = set_fields(dataset, call)?;
    reply.integer(added as i64);
    Ok(())
}

pub(crate) const HMSET: Spec = Spec { name: "hmset", summary: "Sets fields of a hash.", ..HSET };

pub(crate) fn hmset(dataset: &mut Dataset, call: &Call<'_>, reply: &mut Reply<'_>) -> Result<(), CommandError> {
    set_fields(dataset, call)?;
    reply.ok();
    Ok(())
}

fn set_fields(dataset: &mut Dataset, call: &Call<'_>) -> Result<usize, CommandError> {
    if !call.len().is_multiple_of(2) {
        return Err(CommandError::arity(call.command));
    }
    with_pairs(call.args_from(2), |elements| {
        let put = EditOp::Put { elements, lifetime: Lifetime::Forever };
        dataset.edit(&call.key(), Type::Hash, put).map(|outcome| outcome.added)
    })
}

/// Passes alternating fields and values to `then` as a slice of pairs. A single pair needs no allocation.
pub(crate) fn with_pairs<T>(args: &[Arg<'_>], then: impl FnOnce(&[(&[u8], Value<'_>)]) -> T) -> T {
    let (pairs, _) = args.as_chunks::<2>();
    match pairs {
        [only] => then(&[pair_of(only)]),
        pairs => then(&pairs.iter().map(pair_of).collect::<Vec<_>>()),
    }
}

fn pair_of<'a>([name, value]: &[Arg<'a>; 2]) -> (&'a [u8], Value<'a>) {
    (name.bytes(), value_of(*value))
}

pub(crate) const HSETNX: Spec = Spec {
    name: "hsetnx",
    arity: 4,
    syntax: "key field value",
    summary: "Sets a hash field only if it does not exist.",
    ..WRITE
};

pub(crate) fn hsetnx(dataset: &mut Dataset, call: &Call<'_>, reply: &mut Reply<'_>) -> Result<(), CommandError> {
    dataset.touch(&call.key());
    let now_ms = dataset.now.unix_ms;
    let fields = dataset.elements_to_change(&call.key(), Type::Hash)?;
    let is_missing = fields.is_none_or(|fields| fields.get(call.arg(2), now_ms).is_none());
    if is_missing {
        with_pairs(call.args_from(2), |elements| {
            dataset.edit(&call.key(), Type::Hash, EditOp::Put { elements, lifetime: Lifetime::Forever })
        })?;
    }
    reply.integer(i64::from(is_missing));
    Ok(())
}

pub(crate) const HGET: Spec = Spec { name: "hget", summary: "Returns the value of a hash field.", ..READ };

#[inline]
pub(crate) fn hget(dataset: &mut Dataset, call: &Call<'_>, reply: &mut Reply<'_>) -> Result<(), CommandError> {
    let now_ms = dataset.now.unix_ms;
    match dataset.elements(&call.key(), Type::Hash)?.and_then(|fields| fields.get(call.arg(2), now_ms)) {
        Some(field) => reply_value(reply, &field),
        None => reply.null(),
    }
    Ok(())
}

pub(crate) const HMGET: Spec = Spec {
    name: "hmget",
    arity: -3,
    syntax: "key field [field ...]",
    summary: "Returns the values of hash fields, with null for each missing field.",
    complexity: "O(N) where N is the number of fields",
    ..READ
};

pub(crate) fn hmget(dataset: &mut Dataset, call: &Call<'_>, reply: &mut Reply<'_>) -> Result<(), CommandError> {
    reply_fields(dataset, call, call.args_from(2), false, reply)
}

/// Replies with the values of `names`, with null for each missing field. If the command `deletes` the fields, a name
/// that is repeated finds none.
pub(crate) fn reply_fields(
    dataset: &mut Dataset,
    call: &Call<'_>,
    names: &[Arg<'_>],
    deletes: bool,
    reply: &mut Reply<'_>,
) -> Result<(), CommandError> {
    let now_ms = dataset.now.unix_ms;
    let fields = dataset.elements(&call.key(), Type::Hash)?;
    reply.array(names.len());
    let mut deleted = (deletes && names.len() > 1).then(HashSet::new);
    for name in names {
        let is_first = deleted.as_mut().is_none_or(|deleted| deleted.insert(name.bytes()));
        match fields.filter(|_| is_first).and_then(|fields| fields.get(name.bytes(), now_ms)) {
            Some(field) => reply_value(reply, &field),
            None => reply.null(),
        }
        if reply.is_over_limit() {
            return Err(CommandError::REPLY_TOO_LARGE);
        }
    }
    Ok(())
}

pub(crate) const HDEL: Spec = Spec {
    name: "hdel",
    arity: -3,
    syntax: "key field [field ...]",
    flags: flag::WRITE | flag::FAST,
    keys: Keys::one(ACCESS_DELETE),
    events: EventNames::stored("hdel"),
    summary: "Deletes hash fields and returns the number deleted. Deletes the key if no fields remain.",
    complexity: "O(N) where N is the number of fields",
    ..WRITE
};

pub(crate) fn hdel(dataset: &mut Dataset, call: &Call<'_>, reply: &mut Reply<'_>) -> Result<(), CommandError> {
    let outcome = with_names(call.args_from(2), |names| dataset.edit(&call.key(), Type::Hash, EditOp::Remove(names)))?;
    reply.integer(outcome.removed as i64);
    Ok(())
}

pub(crate) const HEXISTS: Spec =
    Spec { name: "hexists", keys: Keys::one(ACCESS_METADATA), summary: "Returns whether a hash field exists.", ..READ };

pub(crate) fn hexists(dataset: &mut Dataset, call: &Call<'_>, reply: &mut Reply<'_>) -> Result<(), CommandError> {
    let now_ms = dataset.now.unix_ms;
    let fields = dataset.elements(&call.key(), Type::Hash)?;
    reply.integer(i64::from(fields.is_some_and(|fields| fields.get(call.arg(2), now_ms).is_some())));
    Ok(())
}

pub(crate) const HLEN: Spec = Spec {
    name: "hlen",
    arity: 2,
    syntax: "key",
    keys: Keys::one(ACCESS_METADATA),
    summary: "Returns the number of fields in a hash.",
    ..READ
};

pub(crate) fn hlen(dataset: &mut Dataset, call: &Call<'_>, reply: &mut Reply<'_>) -> Result<(), CommandError> {
    let now_ms = dataset.now.unix_ms;
    let fields = dataset.elements(&call.key(), Type::Hash)?;
    reply.integer(fields.map_or(0, |fields| fields.len(now_ms)) as i64);
    Ok(())
}

pub(crate) const HSTRLEN: Spec = Spec {
    name: "hstrlen",
    keys: Keys::one(ACCESS_METADATA),
    since: "3.2.0",
    summary: "Returns the length of a hash field's value in bytes.",
    ..READ
};

pub(crate) fn hstrlen(dataset: &mut Dataset, call: &Call<'_>, reply: &mut Reply<'_>) -> Result<(), CommandError> {
    let now_ms = dataset.now.unix_ms;
    let field = dataset.elements(&call.key(), Type::Hash)?.and_then(|fields| fields.get(call.arg(2), now_ms));
    reply.integer(field.map_or(0, |field| field.value.len()) as i64);
    Ok(())
}

pub(crate) const HINCRBY: Spec = Spec {
    name: "hincrby",
    arity: 4,
    syntax: "key field increment",
    keys: Keys::one(ACCESS_MODIFY),
    events: EventNames::stored("hincrby"),
    summary: "Increments a hash field by an integer. A missing field counts as 0.",
    ..WRITE
};

pub(crate) fn hincrby(dataset: &mut Dataset, call: &Call<'_>, reply: &mut Reply<'_>) -> Result<(), CommandError> {
    let amount = number::parse(call.arg(3)).ok_or(CommandError::NOT_INTEGER)?;
    let old = old_value(dataset, call, |value| match value {
        None => Ok(0),
        Some(value) => number::parse(value).ok_or(CommandError::text("ERR hash value is not an integer")),
    })?;
    let new = old.checked_add(amount).ok_or(CommandError::text("ERR increment or decrement would overflow"))?;
    replace(dataset, call, itoa::Buffer::new().format(new).as_bytes())?;
    reply.integer(new);
    Ok(())
}

pub(crate) const HINCRBYFLOAT: Spec = Spec {
    name: "hincrbyfloat",
    syntax: "key field increment",
    events: EventNames::stored("hincrbyfloat"),
    since: "2.6.0",
    summary: "Increments a hash field by a floating-point number. A missing field counts as 0.",
    ..HINCRBY
};

pub(crate) fn hincrbyfloat(dataset: &mut Dataset, call: &Call<'_>, reply: &mut Reply<'_>) -> Result<(), CommandError> {
    let amount = Extended::parse(call.arg(3)).ok_or(CommandError::text("ERR value is not a valid float"))?;
    let Parsed::Finite(amount) = amount else { return Err(CommandError::text("ERR value is NaN or Infinity")) };
    let old = old_value(dataset, call, |value| {
        Extended::parse(value.unwrap_or(b"0")).ok_or(CommandError::text("ERR hash value is not a float"))
    })?;
    let sum = if let Parsed::Finite(old) = old { old.sum(amount) } else { None };
    let text = sum.ok_or(CommandError::text("ERR increment would produce NaN or Infinity"))?.text();
    replace(dataset, call, text.as_bytes())?;
    reply.bulk(text.as_bytes());
    Ok(())
}

/// Passes the current value of the command's field to `read`.
fn old_value<T>(
    dataset: &mut Dataset,
    call: &Call<'_>,
    read: impl FnOnce(Option<&[u8]>) -> Result<T, CommandError>,
) -> Result<T, CommandError> {
    let now_ms = dataset.now.unix_ms;
    let fields = dataset.elements_to_change(&call.key(), Type::Hash)?;
    read(fields.and_then(|fields| fields.get(call.arg(2), now_ms)).map(|field| field.value))
}

/// Replaces the value of the command's field and keeps its TTL.
fn replace(dataset: &mut Dataset, call: &Call<'_>, value: &[u8]) -> Result<(), CommandError> {
    let elements = &[(call.arg(2), Value::Inline(value))];
    dataset.edit(&call.key(), Type::Hash, EditOp::Put { elements, lifetime: Lifetime::Kept })?;
    Ok(())
}

#[cfg(test)]
mod tests {
    use rig::{Rig, check};

    const WRONG_TYPE: &str = "-WRONGTYPE Operation against a key holding the wrong kind of value";

    #[test]
    fn fields_are_set_read_and_removed() {
        check(&[
            ("HGET h a", "nil"),
            ("HSET h a 1 b 2", ":2"),
            ("HSET h a 3 c 4", ":1"),
            ("HGET h a", "'3'"),
            ("HMGET h a x c a", "['3' nil '4' '3']"),
            ("HMGET none a b", "[nil nil]"),
            ("HEXISTS h a", ":1"),
            ("HEXISTS h x", ":0"),
            ("HLEN h", ":3"),
            ("HLEN none", ":0"),
            ("HSTRLEN h a", ":1"),
            ("HSTRLEN h x", ":0"),
            ("HSETNX h a 9", ":0"),
            ("HSETNX h d 9", ":1"),
            ("HMSET h d 10 d 11", "+OK"),
            ("HGET h d", "'11'"),
            ("HDEL h a a x", ":1"),
            ("HDEL h b c d", ":3"),
            ("EXISTS h", ":0"),
            ("HDEL h b", ":0"),
            ("HSET h a", "-ERR wrong number of arguments for 'hset' command"),
            ("HSET h a 1 b", "-ERR wrong number of arguments for 'hset' command"),
            ("HMSET h a 1 b", "-ERR wrong number of arguments for 'hmset' command"),
        ]);
    }

    #[test]
    fn fields_are_incremented_and_decremented() {
        let overflow = "-ERR increment or decrement would overflow";
        check(&[
            ("HINCRBY h n 5", ":5"),
            ("HINCRBY h n -7", ":-2"),
            ("HINCRBY h n x", "-ERR value is not an integer or out of range"),
            ("HSET h s x max 9223372036854775807", ":2"),
            ("HINCRBY h s 1", "-ERR hash value is not an integer"),
            ("HINCRBY h max 1", overflow),
            ("HINCRBYFLOAT h f 10.5", "'10.5'"),
            ("HINCRBYFLOAT h f 0.1", "'10.6'"),
            ("HINCRBYFLOAT h s 1", "-ERR hash value is not a float"),
            ("HINCRBYFLOAT h f x", "-ERR value is not a valid float"),
            ("HINCRBYFLOAT h f inf", "-ERR value is NaN or Infinity"),
            ("HGET h f", "'10.6'"),
            ("HGET h n", "'-2'"),
        ]);
    }

    #[test]
    fn a_key_of_another_type_is_rejected_and_unchanged() {
        for command in [
            "HSET k a 1",
            "HSETNX k a 1",
            "HMSET k a 1",
            "HGET k a",
            "HMGET k a",
            "HDEL k a",
            "HEXISTS k a",
            "HLEN k",
            "HSTRLEN k a",
            "HINCRBY k a 1",
            "HINCRBYFLOAT k a 1",
            "HGETALL k",
            "HKEYS k",
            "HVALS k",
            "HSCAN k 0",
            "HRANDFIELD k",
            "HEXPIRE k 1 FIELDS 1 a",
            "HTTL k FIELDS 1 a",
            "HPERSIST k FIELDS 1 a",
            "HGETEX k FIELDS 1 a",
            "HSETEX k FIELDS 1 a 1",
            "HGETDEL k FIELDS 1 a",
        ] {
            check(&[("SET k v", "+OK"), (command, WRONG_TYPE), ("GET k", "'v'")]);
        }
        check(&[("HSET h a 1", ":1"), ("GET h", WRONG_TYPE), ("SET h v", "+OK"), ("HGET h a", WRONG_TYPE)]);
    }

    /// A field's behaviour must not depend on the size of the hash.
    #[test]
    fn a_hash_behaves_the_same_at_any_size() {
        let long = "v".repeat(3000);
        // The SSD stores every version of the hash, so use fewer fields with the small test disk.
        for (mut rig, count) in [(Rig::new().in_memory(), 3000), (Rig::on_disk(), 600)] {
            for i in 0..count {
                rig.check(&[(&format!("HSET h field:{i} {i}"), ":1")]);
            }
            let len = format!(":{}", count + 1);
            rig.check(&[("HSET h long 1", ":1"), (&format!("HSET h long {long}"), ":0"), ("HLEN h", &len)]);
            rig.check(&[("HGET h long", &format!("'{long}'")), ("HGET h field:599", "'599'")]);
            rig.check(&[
                ("HINCRBY h field:7 1", ":8"),
                ("HGET h field:7", "'8'"),
                ("OBJECT ENCODING h", "'hashtable'"),
            ]);
            for i in 0..count {
                rig.check(&[(&format!("HDEL h field:{i}"), ":1")]);
            }
            rig.check(&[("HLEN h", ":1"), ("HDEL h long", ":1"), ("EXISTS h", ":0")]);
            rig.maintain();
            assert_eq!(rig.cache().usage().heap_bytes, 0);
        }
    }

    #[test]
    fn encodings_match_redis() {
        let mut rig = Rig::with(&[("hash-max-listpack-entries", "2"), ("hash-max-listpack-value", "5")]);
        rig.check(&[
            ("HSET a 1 1 2 2", ":2"),
            ("OBJECT ENCODING a", "'listpack'"),
            ("HSET a 3 3", ":1"),
            ("OBJECT ENCODING a", "'hashtable'"),
            ("HDEL a 3 2", ":2"),
            ("OBJECT ENCODING a", "'hashtable'"),
            ("HSET b 1 12345", ":1"),
            ("OBJECT ENCODING b", "'listpack'"),
            ("HSET b 1 123456", ":0"),
            ("OBJECT ENCODING b", "'hashtable'"),
            ("HGETALL b", "['1' '123456']"),
        ]);
    }

    #[test]
    fn a_rejected_write_leaves_the_hash_unchanged() {
        const OUT_OF_MEMORY: &str = "-OOM command not allowed when used memory > 'maxmemory'.";
        let mut rig = Rig::with(&[("maxmemory", "8388608"), ("maxmemory-policy", "noeviction")]);
        let value = "v".repeat(1000);
        let set = |rig: &mut Rig, i: usize| rig.run(&format!("HSET h f{i} {value}"));
        let refused = (0..10_000).find(|i| set(&mut rig, *i) == OUT_OF_MEMORY).expect("memory runs out");
        rig.check(&[("HLEN h", &format!(":{refused}")), ("HGET h f0", &format!("'{value}'"))]);
        rig.check(&[("HDEL h f0", ":1"), ("HLEN h", &format!(":{}", refused - 1)), ("DEL h", ":1")]);
    }
}
