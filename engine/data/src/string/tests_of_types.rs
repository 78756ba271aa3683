//! Tests that string commands refuse other types, and generic commands accept them.

use item::{Class, Fields, Key, Keyspace};
use keyspace::Change;
use l1::{Put, Value};
use rig::Rig;

const WRONG_TYPE: &str = "-WRONGTYPE Operation against a key holding the wrong kind of value";

/// A rig with a collection at `k`.
fn rig() -> Rig {
    let mut rig = Rig::new().alone();
    let cache = rig.cache();
    let key = Key { keyspace: Keyspace(0), place: cache.shards.place(b"k"), bytes: b"k" };
    let fields = Fields { class: Class::Packed, ..Fields::STRING };
    cache.commit(Change::Put { key, put: Put { value: Value::Inline(b"packed"), fields } }).expect("there is room");
    rig
}

#[test]
fn string_commands_reject_other_types() {
    for command in [
        "GET k",
        "GETSET k v",
        "GETDEL k",
        "GETEX k",
        "SET k v GET",
        "SET k v IFEQ packed",
        "APPEND k v",
        "STRLEN k",
        "SETRANGE k 1 v",
        "SETRANGE k 1 ''",
        "GETRANGE k 0 1",
        "INCR k",
        "INCRBYFLOAT k 1",
        "DIGEST k",
        "DELIFEQ k packed",
        "SETBIT k 1 1",
        "GETBIT k 1",
        "BITCOUNT k",
        "BITPOS k 1",
        "BITFIELD k SET u8 0 1",
        "BITFIELD k GET u8 0",
        "BITOP NOT other k",
    ] {
        rig().check(&[(command, WRONG_TYPE), ("EXISTS k other", ":1")]);
    }
}

#[test]
fn generic_commands_accept_any_type() {
    rig().check(&[("MGET k other", "[nil nil]"), ("SET k v NX", "nil"), ("EXPIRE k 10", ":1"), ("TTL k", ":10")]);
    rig().check(&[("RENAME k other", "+OK"), ("GET other", WRONG_TYPE), ("COPY other k", ":1"), ("GET k", WRONG_TYPE)]);
    rig().check(&[("MOVE k 1", ":1"), ("SELECT 1", "+OK"), ("GET k", WRONG_TYPE)]);
    rig().check(&[("SET k v", "+OK"), ("GET k", "'v'"), ("DEL k", ":1")]);
}
