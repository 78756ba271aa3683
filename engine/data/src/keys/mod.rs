//! Commands that work on keys of any type. This file has DEL, UNLINK, EXISTS, TOUCH and TYPE.

pub(crate) mod dump;
pub(crate) mod expire;
pub(crate) mod rename;
pub mod tag;

use interface::spec::{ACCESS_DELETE, ACCESS_METADATA, Keys, Parts, Spec, category, flag};
use interface::{Call, CommandError, Dataset};
use keyspace::{Change, Type};
use protocol::Reply;

use crate::string::for_each_key;

pub(crate) const DEL: Spec = Spec {
    name: "del",
    arity: -2,
    syntax: "key [key ...]",
    flags: flag::WRITE | flag::DELETES,
    categories: category::KEYSPACE,
    keys: Keys::every(1, ACCESS_DELETE),
    parts: Parts::Sum,
    tips: &["request_policy:multi_shard", "response_policy:agg_sum"],
    group: "generic",
    summary: "Deletes keys and returns the number deleted.",
    complexity: "O(N) where N is the number of keys",
    ..Spec::PLAIN
};

/// An alias of DEL, which is already cheap for values of any size.
pub(crate) const UNLINK: Spec =
    Spec { name: "unlink", flags: flag::WRITE | flag::FAST | flag::DELETES, since: "4.0.0", ..DEL };

pub(crate) fn del(dataset: &mut Dataset, call: &Call<'_>, reply: &mut Reply<'_>) -> Result<(), CommandError> {
    call.check_keys(1)?;
    let mut removed = 0;
    for_each_key(dataset, call, 1, |dataset, key, _| {
        // An expired key is deleted too, but not counted.
        removed += i64::from(dataset.shards.peek_stored(key).is_some());
        dataset.commit(Change::Remove { key: *key }).map(|_| ())
    })?;
    reply.integer(removed);
    Ok(())
}

pub(crate) const EXISTS: Spec = Spec {
    name: "exists",
    arity: -2,
    syntax: "key [key ...]",
    flags: flag::READONLY | flag::FAST | flag::COPY_READABLE | flag::DESCRIBES,
    categories: category::KEYSPACE,
    keys: Keys::every(1, ACCESS_METADATA),
    parts: Parts::Sum,
    tips: &["request_policy:multi_shard", "response_policy:agg_sum"],
    group: "generic",
    summary: "Returns how many of the keys exist. A repeated key is counted each time.",
    complexity: "O(N) where N is the number of keys",
    ..Spec::PLAIN
};

/// EXISTS updates the hit and miss counters but is not an access for eviction, so it does not keep a key in the cache.
pub(crate) fn exists(dataset: &mut Dataset, call: &Call<'_>, reply: &mut Reply<'_>) -> Result<(), CommandError> {
    call.check_keys(1)?;
    let mut found = 0;
    for_each_key(dataset, call, 1, |dataset, key, _| {
        found += i64::from(dataset.peek(key).is_some());
        Ok(())
    })?;
    reply.integer(found);
    Ok(())
}

pub(crate) const TOUCH: Spec = Spec {
    name: "touch",
    syntax: "key [key ...]",
    since: "3.2.1",
    summary: "Marks keys as accessed and returns how many exist.",
    flags: flag::READONLY | flag::FAST,
    ..EXISTS
};

pub(crate) fn touch(dataset: &mut Dataset, call: &Call<'_>, reply: &mut Reply<'_>) -> Result<(), CommandError> {
    call.check_keys(1)?;
    let mut found = 0;
    for_each_key(dataset, call, 1, |dataset, key, _| {
        found += i64::from(dataset.always_touch(key));
        Ok(())
    })?;
    reply.integer(found);
    Ok(())
}

pub(crate) const TYPE: Spec = Spec {
    name: "type",
    arity: 2,
    syntax: "key",
    flags: flag::READONLY | flag::FAST | flag::COPY_READABLE | flag::DESCRIBES,
    categories: category::KEYSPACE,
    keys: Keys::one(ACCESS_METADATA),
    group: "generic",
    summary: "Returns the type of a key's value.",
    ..Spec::PLAIN
};

pub(crate) fn type_of(dataset: &mut Dataset, call: &Call<'_>, reply: &mut Reply<'_>) {
    let kind = dataset.shards.peek_stored(&call.key()).and_then(|item| Type::of(&item));
    reply.simple(kind.map_or("none", Type::name));
}

#[cfg(test)]
mod tests {
    use rig::{Rig, check};

    #[test]
    fn keys_are_counted_and_removed() {
        check(&[
            ("MSET a 1 b 2", "+OK"),
            ("TOUCH a b c a", ":3"),
            ("EXISTS a b c a", ":3"),
            ("DEL a a c", ":1"),
            ("UNLINK b", ":1"),
            ("UNLINK b", ":0"),
            ("EXISTS a b", ":0"),
            ("DEL", "-ERR wrong number of arguments for 'del' command"),
        ]);
    }

    #[test]
    fn an_expired_key_does_not_count() {
        let mut rig = Rig::new();
        rig.check(&[("SET k v PX 5", "+OK")]);
        rig.advance_ms(5);
        rig.check(&[("EXISTS k", ":0"), ("TYPE k", "+none"), ("DEL k", ":0")]);
    }

    #[test]
    fn every_value_has_a_type() {
        check(&[
            ("SET k v", "+OK"),
            ("HSET h a 1", ":1"),
            ("TYPE k", "+string"),
            ("TYPE h", "+hash"),
            ("TYPE none", "+none"),
        ]);
    }
}
