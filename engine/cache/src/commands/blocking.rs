//! Blocking list and sorted set commands: BLPOP, BRPOP, BLMPOP, BLMOVE, BRPOPLPUSH, BZPOPMIN, BZPOPMAX and BZMPOP.
//!
//! A command runs once when it arrives. If it blocks, it runs again on a key's core whenever that key may be ready.
//! Such a retry skips the keys that other cores own.

use data::collection::count_is_long;
use data::list::{self, LMOVE, LMPOP, LPOP, RPOP, RPOPLPUSH, Side};
use data::zset::{self, ZMPOP, ZPOPMAX, ZPOPMIN};
use interface::spec::{ACCESS_TAKE, Keys, Spec, flag};
use interface::text::number;
use interface::{Call, CommandError, Dataset};
use keyspace::Type;
use protocol::{Arg, Reply};

use crate::dispatch::{BlockCondition, Cache, Outcome, blocking};

/// Converts a timeout in seconds to a deadline in monotonic microseconds. `None` means no timeout.
fn until_us(dataset: &Dataset, seconds: &[u8]) -> Result<Option<u64>, CommandError> {
    const NOT_A_FLOAT: CommandError = CommandError::text("ERR timeout is not a float or out of range");
    const TOO_LONG: CommandError = CommandError::text("ERR timeout is out of range");
    let ms = (number::parse_float(seconds).ok_or(NOT_A_FLOAT)? * 1000.0).ceil();
    if ms < 0.0 {
        return Err(CommandError::text("ERR timeout is negative"));
    }
    if ms == 0.0 {
        return Ok(None);
    }
    // `i64::MAX as f64` is 2^63, the smallest float that is out of range.
    let ms = if ms < i64::MAX as f64 { ms as u64 } else { return Err(TOO_LONG) };
    if ms > i64::MAX as u64 - dataset.now.unix_ms {
        return Err(TOO_LONG);
    }
    Ok(Some(ms.saturating_mul(1000).saturating_add(dataset.now.mono_us)))
}

/// Blocks the client on `keys`. Inside a transaction it replies with null instead.
fn block_on_keys(
    cache: &mut Cache,
    call: &Call<'_>,
    (keys, kind): (&[Arg<'_>], Type),
    until_us: Option<u64>,
    reply: &mut Reply<'_>,
) -> Result<Outcome, CommandError> {
    if !cache.may_block() {
        reply.null_array();
        return Ok(Outcome::Done);
    }
    cache.check_blocking_room(call, keys.len())?;
    Ok(blocking::block(cache, call, BlockCondition::any(keys.iter().map(|key| key.bytes()), kind, until_us)))
}

/// Splits the arguments into the keys and the trailing timeout.
fn keys_and_timeout<'a>(dataset: &Dataset, call: &Call<'a>) -> Result<(&'a [Arg<'a>], Option<u64>), CommandError> {
    let (timeout, keys) = call.args_from(1).split_last().ok_or(CommandError::SYNTAX)?;
    Ok((keys, until_us(dataset, timeout.bytes())?))
}

/// Flags shared by the blocking commands. A client blocks on the core that it is connected to.
const BLOCKING_FLAGS: u64 = flag::BLOCKING | flag::BARRIER | flag::NEEDS_SESSION;

/// Every argument but the last is a key.
const KEYS_AND_TIMEOUT: Keys = Keys { first: 1, last: -2, step: 1, access: ACCESS_TAKE, ..Keys::NONE };

pub(crate) const BLPOP: Spec = Spec {
    name: "blpop",
    arity: -3,
    syntax: "key [key ...] timeout/double",
    flags: flag::WRITE | BLOCKING_FLAGS,
    keys: KEYS_AND_TIMEOUT,
    since: "2.0.0",
    summary: "Pops the first element of the first non-empty list, or blocks until there is one.",
    complexity: "O(N) where N is the number of keys",
    ..LPOP
};

pub(crate) fn blpop(cache: &mut Cache, call: &Call<'_>, reply: &mut Reply<'_>) -> Result<Outcome, CommandError> {
    pop_element(cache, call, Side::Left, reply)
}

pub(crate) const BRPOP: Spec = Spec {
    name: "brpop",
    events: RPOP.events,
    summary: "Pops the last element of the first non-empty list, or blocks until there is one.",
    ..BLPOP
};

pub(crate) fn brpop(cache: &mut Cache, call: &Call<'_>, reply: &mut Reply<'_>) -> Result<Outcome, CommandError> {
    pop_element(cache, call, Side::Right, reply)
}

fn pop_element(cache: &mut Cache, call: &Call<'_>, side: Side, reply: &mut Reply<'_>) -> Result<Outcome, CommandError> {
    let (keys, until_us) = keys_and_timeout(cache, call)?;
    for name in keys {
        let key = cache.key_of(call, name)?;
        let begin = |reply: &mut Reply<'_>, _| {
            reply.array(2);
            reply.bulk(name.bytes());
        };
        if cache.shards.holds_slot(key.place.slot) && list::pop(cache, &key, side, 1, reply, begin)? {
            return Ok(Outcome::Done);
        }
    }
    block_on_keys(cache, call, (keys, Type::List), until_us, reply)
}

pub(crate) const BLMPOP: Spec = Spec {
    name: "blmpop",
    arity: -5,
    syntax: "timeout/double numkeys key [key ...] <where: LEFT | RIGHT> [COUNT count]",
    flags: LMPOP.flags | BLOCKING_FLAGS,
    keys: Keys::counted(2, 1, ACCESS_TAKE),
    summary: "Pops elements from the first non-empty list, or blocks until there is one.",
    may_be_long: Some(count_is_long),
    ..LMPOP
};

pub(crate) fn blmpop(cache: &mut Cache, call: &Call<'_>, reply: &mut Reply<'_>) -> Result<Outcome, CommandError> {
    let until_us = until_us(cache, call.arg(1))?;
    match list::pop_first(cache, call, 2, reply)? {
        (_, true) => Ok(Outcome::Done),
        (keys, false) => block_on_keys(cache, call, (keys, Type::List), until_us, reply),
    }
}

pub(crate) const BLMOVE: Spec = Spec {
    name: "blmove",
    arity: 6,
    syntax: "source destination <wherefrom: LEFT | RIGHT> <whereto: LEFT | RIGHT> timeout/double",
    flags: LMOVE.flags | BLOCKING_FLAGS,
    summary: "Moves an element from one list to another, or blocks until there is one.",
    ..LMOVE
};

pub(crate) fn blmove(cache: &mut Cache, call: &Call<'_>, reply: &mut Reply<'_>) -> Result<Outcome, CommandError> {
    let sides = [Side::parse(call.arg(3))?, Side::parse(call.arg(4))?];
    move_element(cache, call, sides, call.arg(5), reply)
}

pub(crate) const BRPOPLPUSH: Spec = Spec {
    name: "brpoplpush",
    arity: 4,
    syntax: "source destination timeout/double",
    flags: RPOPLPUSH.flags | BLOCKING_FLAGS,
    since: "2.2.0",
    summary: "Moves the last element of a list to the head of another, or blocks until there is one.",
    ..RPOPLPUSH
};

pub(crate) fn brpoplpush(cache: &mut Cache, call: &Call<'_>, reply: &mut Reply<'_>) -> Result<Outcome, CommandError> {
    move_element(cache, call, [Side::Right, Side::Left], call.arg(3), reply)
}

fn move_element(
    cache: &mut Cache,
    call: &Call<'_>,
    [from, to]: [Side; 2],
    timeout: &[u8],
    reply: &mut Reply<'_>,
) -> Result<Outcome, CommandError> {
    let until_us = until_us(cache, timeout)?;
    if list::move_one(cache, call, from, to, reply)? {
        return Ok(Outcome::Done);
    }
    if !cache.may_block() {
        reply.null();
        return Ok(Outcome::Done);
    }
    block_on_keys(cache, call, (&call.args_from(1)[..1], Type::List), until_us, reply)
}

pub(crate) const BZPOPMIN: Spec = Spec {
    name: "bzpopmin",
    arity: -3,
    syntax: "key [key ...] timeout/double",
    flags: ZPOPMIN.flags | BLOCKING_FLAGS,
    keys: KEYS_AND_TIMEOUT,
    summary: "Pops the lowest-scored member of the first non-empty sorted set, or blocks until there is one.",
    ..ZPOPMIN
};

pub(crate) fn bzpopmin(cache: &mut Cache, call: &Call<'_>, reply: &mut Reply<'_>) -> Result<Outcome, CommandError> {
    pop_member(cache, call, false, reply)
}

pub(crate) const BZPOPMAX: Spec = Spec {
    name: "bzpopmax",
    events: ZPOPMAX.events,
    summary: "Pops the highest-scored member of the first non-empty sorted set, or blocks until there is one.",
    ..BZPOPMIN
};

pub(crate) fn bzpopmax(cache: &mut Cache, call: &Call<'_>, reply: &mut Reply<'_>) -> Result<Outcome, CommandError> {
    pop_member(cache, call, true, reply)
}

fn pop_member(
    cache: &mut Cache,
    call: &Call<'_>,
    is_max: bool,
    reply: &mut Reply<'_>,
) -> Result<Outcome, CommandError> {
    let (keys, until_us) = keys_and_timeout(cache, call)?;
    for name in keys {
        let key = cache.key_of(call, name)?;
        let begin = |reply: &mut Reply<'_>, _| {
            reply.array(3);
            reply.bulk(name.bytes());
        };
        let one = zset::Pop { count: 1, is_max, is_nested: false };
        if cache.shards.holds_slot(key.place.slot) && zset::pop(cache, call, &key, one, reply, begin)? {
            return Ok(Outcome::Done);
        }
    }
    block_on_keys(cache, call, (keys, Type::SortedSet), until_us, reply)
}

pub(crate) const BZMPOP: Spec = Spec {
    name: "bzmpop",
    arity: -5,
    syntax: "timeout/double numkeys key [key ...] <where: MIN | MAX> [COUNT count]",
    flags: ZMPOP.flags | BLOCKING_FLAGS,
    keys: Keys::counted(2, 1, ACCESS_TAKE),
    summary: "Pops members from the first non-empty sorted set, or blocks until there is one.",
    may_be_long: Some(count_is_long),
    ..ZMPOP
};

pub(crate) fn bzmpop(cache: &mut Cache, call: &Call<'_>, reply: &mut Reply<'_>) -> Result<Outcome, CommandError> {
    let until_us = until_us(cache, call.arg(1))?;
    match zset::pop_first(cache, call, 2, reply)? {
        (_, true) => Ok(Outcome::Done),
        (keys, false) => block_on_keys(cache, call, (keys, Type::SortedSet), until_us, reply),
    }
}

#[cfg(test)]
mod tests {
    use rig::{Rig, check};

    /// Blocks one client on `command`, runs `change` from another client, and checks the first one's reply.
    #[track_caller]
    fn check_served(before: &[&str], command: &str, change: &[(&str, &str)], expected: &str, after: &[(&str, &str)]) {
        let mut rig = Rig::new();
        before.iter().for_each(|command| drop(rig.run(command)));
        let mut wait = rig.begin(command);
        assert_eq!(rig.resume(&mut wait), None, "{command} waits");
        let waiter = rig.switch_client();
        rig.check(change);
        rig.switch_to(waiter);
        assert_eq!(rig.resume(&mut wait).as_deref(), Some(expected), "{command}");
        rig.check(after);
    }

    #[test]
    fn available_elements_are_popped_without_blocking() {
        check(&[
            ("RPUSH l a b c d", ":4"),
            ("BLPOP none l 0", "['l' 'a']"),
            ("BRPOP l none 0", "['l' 'd']"),
            ("BLMPOP 0 2 none l RIGHT COUNT 5", "['l' ['c' 'b']]"),
            ("RPUSH l a b", ":2"),
            ("BLMOVE l m RIGHT LEFT 0", "'b'"),
            ("BRPOPLPUSH l m 0", "'a'"),
            ("LRANGE m 0 -1", "['a' 'b']"),
            ("ZADD z 1 a 2 b 3 c 4 d", ":4"),
            ("BZPOPMIN none z 0", "['z' 'a' '1']"),
            ("BZPOPMAX z 0", "['z' 'd' '4']"),
            ("BZMPOP 0 1 z MAX", "['z' [['c' '3']]]"),
            ("SET s x", "+OK"),
            ("BLPOP none s l 0", "-WRONGTYPE Operation against a key holding the wrong kind of value"),
            ("BZPOPMIN m 0", "-WRONGTYPE Operation against a key holding the wrong kind of value"),
        ]);
    }

    #[test]
    fn invalid_timeouts_are_rejected_before_popping() {
        for command in ["BLPOP l ", "BRPOP l ", "BLMOVE l m LEFT LEFT ", "BRPOPLPUSH l m ", "BZPOPMIN l "] {
            check(&[
                ("RPUSH l a", ":1"),
                (&format!("{command}x"), "-ERR timeout is not a float or out of range"),
                (&format!("{command}-1"), "-ERR timeout is negative"),
                (&format!("{command}1e300"), "-ERR timeout is out of range"),
                (&format!("{command}9223372036854775"), "-ERR timeout is out of range"),
                ("LLEN l", ":1"),
            ]);
        }
        check(&[
            ("BLMPOP x 1 l LEFT", "-ERR timeout is not a float or out of range"),
            ("BLMPOP 1 0 l LEFT", "-ERR numkeys should be greater than 0"),
            ("BLMPOP 1 1 l UP", "-ERR syntax error"),
            ("BZMPOP 1 1 l LEFT", "-ERR syntax error"),
        ]);
    }

    #[test]
    fn a_blocked_client_gets_a_pushed_element_before_other_clients_see_it() {
        let push = &[("RPUSH l a b", ":2"), ("LRANGE l 0 -1", "['b']")][..];
        check_served(&[], "BLPOP l 0", push, "['l' 'a']", &[("LPOP l", "'b'")]);
        let gone = &[("RPUSH l a", ":1"), ("EXISTS l", ":0"), ("LPOP l", "nil")][..];
        for (command, reply) in [
            ("BLPOP other l 0", "['l' 'a']"),
            ("BRPOP l l l 1", "['l' 'a']"),
            ("BLMPOP 0 2 other l LEFT COUNT 9", "['l' ['a']]"),
            ("BLMOVE l m LEFT LEFT 0", "'a'"),
            ("BRPOPLPUSH l m 0", "'a'"),
        ] {
            check_served(&[], command, gone, reply, &[("EXISTS l", ":0")]);
        }
        let rated = &[("ZADD z 1 a 2 b", ":2"), ("ZCARD z", ":1")][..];
        for (command, reply) in [
            ("BZPOPMIN z 0", "['z' 'a' '1']"),
            ("BZPOPMAX other z 0", "['z' 'b' '2']"),
            ("BZMPOP 0 1 z MIN", "['z' [['a' '1']]]"),
        ] {
            check_served(&[], command, rated, reply, &[("ZCARD z", ":1")]);
        }
    }

    /// Any command that creates a list wakes blocked clients, not only a push.
    #[test]
    fn any_command_that_creates_a_list_wakes_blocked_clients() {
        for (change, reply) in [
            ("RENAME from l", "+OK"),
            ("COPY from l", ":1"),
            ("LMOVE from l LEFT LEFT", "'a'"),
            ("MOVE moved 0", ":1"),
            ("SWAPDB 0 1", "+OK"),
        ] {
            let key = if change.starts_with("MOVE") { "moved" } else { "l" };
            let mut rig = Rig::new();
            rig.check(&[("RPUSH from a", ":1"), ("SELECT 1", "+OK"), (&format!("RPUSH {key} a"), ":1")]);
            rig.check(&[("SELECT 0", "+OK")]);
            let mut wait = rig.begin(&format!("BLPOP {key} 0"));
            assert_eq!(rig.resume(&mut wait), None);
            let waiter = rig.switch_client();
            if change.starts_with("MOVE") {
                rig.check(&[("SELECT 1", "+OK")]);
            }
            rig.check(&[(change, reply)]);
            rig.switch_to(waiter);
            assert_eq!(rig.resume(&mut wait), Some(format!("['{key}' 'a']")), "{change}");
        }
    }

    #[test]
    fn a_key_of_another_type_does_not_wake_blocked_clients() {
        let change = &[("SET l x", "+OK"), ("DEL l", ":1"), ("ZADD l 1 a", ":1"), ("DEL l", ":1"), ("LPUSH l a", ":1")];
        check_served(&[], "BLPOP l 0", change, "['l' 'a']", &[("EXISTS l", ":0")]);
        let mut rig = Rig::new();
        let mut list = rig.begin("BLPOP k 0");
        assert_eq!(rig.resume(&mut list), None);
        let first = rig.switch_client();
        let mut sorted = rig.begin("BZPOPMIN k 0");
        assert_eq!(rig.resume(&mut sorted), None);
        let second = rig.switch_client();
        rig.check(&[("ZADD k 1 a", ":1"), ("LPUSH k b", ":1")]);
        rig.switch_to(second);
        assert_eq!(rig.resume(&mut sorted).as_deref(), Some("['k' 'a' '1']"));
        rig.switch_to(first);
        assert_eq!(rig.resume(&mut list).as_deref(), Some("['k' 'b']"));
    }

    #[test]
    fn blocked_clients_are_served_in_arrival_order() {
        let mut rig = Rig::new();
        let commands = ["BLPOP l 0", "BLMOVE l other RIGHT LEFT 0", "BRPOP none l 0", "BLMPOP 0 1 l LEFT"];
        let mut waits = Vec::new();
        for command in commands {
            let mut wait = rig.begin(command);
            assert_eq!(rig.resume(&mut wait), None);
            waits.push((rig.switch_client(), wait));
        }
        let pusher = waits.len() + 1;
        for value in ["a", "b", "c", "d"] {
            rig.check(&[(&format!("RPUSH l {value}"), ":1")]);
            let (client, wait) = &mut waits[0];
            rig.switch_to(*client);
            let reply = rig.resume(wait).expect("clients are served in order");
            assert!(reply.contains(value), "{reply}");
            waits.remove(0);
            rig.switch_to(pusher);
        }
        rig.check(&[("LRANGE other 0 -1", "['b']"), ("EXISTS l", ":0")]);
    }

    #[test]
    fn a_transaction_wakes_clients_only_at_its_end_and_never_blocks() {
        let mut rig = Rig::new();
        let mut wait = rig.begin("BLPOP l m 0");
        assert_eq!(rig.resume(&mut wait), None);
        let waiter = rig.switch_client();
        rig.check(&[
            ("MULTI", "+OK"),
            ("RPUSH m x", "+QUEUED"),
            ("LPUSH l a", "+QUEUED"),
            ("LPUSH l b", "+QUEUED"),
            ("BRPOP l 0", "+QUEUED"),
            ("BLPOP none 0", "+QUEUED"),
            ("BLMOVE none m LEFT LEFT 0", "+QUEUED"),
            ("LLEN l", "+QUEUED"),
            ("EXEC", "[:1 :1 :2 ['l' 'a'] nil nil :1]"),
            ("LLEN l", ":0"),
            ("LLEN m", ":1"),
        ]);
        rig.switch_to(waiter);
        assert_eq!(rig.resume(&mut wait).as_deref(), Some("['l' 'b']"));
    }

    #[test]
    fn a_timed_out_or_unblocked_client_pops_nothing() {
        for (end, expected) in [
            ("time", "nil"),
            ("CLIENT UNBLOCK 1", "nil"),
            ("CLIENT UNBLOCK 1 ERROR", "-UNBLOCKED client unblocked via CLIENT UNBLOCK"),
        ] {
            for command in ["BLPOP l m 0.1", "BLMOVE l m LEFT LEFT 0.1", "BZPOPMIN l m 0.1"] {
                let mut rig = Rig::new();
                let mut wait = rig.begin(command);
                assert_eq!(rig.resume(&mut wait), None);
                rig.advance_ms(99);
                assert_eq!(rig.resume(&mut wait), None);
                let waiter = rig.switch_client();
                match end {
                    "time" => rig.advance_ms(1),
                    _ => rig.check(&[(end, ":1"), (end, ":0")]),
                }
                // Nothing is popped, even if the blocked client has not been polled yet.
                if end != "time" {
                    rig.check(&[("RPUSH l a", ":1"), ("LLEN l", ":1"), ("DEL l", ":1")]);
                }
                rig.switch_to(waiter);
                assert_eq!(rig.resume(&mut wait).as_deref(), Some(expected), "{command}, {end}");
                assert_eq!(rig.run("INFO commandstats").contains("failed_calls=1"), expected != "nil", "{end}");
                rig.check(&[("RPUSH l a", ":1"), ("LLEN l", ":1")]);
            }
        }
    }

    #[test]
    fn a_disconnected_client_pops_nothing() {
        let mut rig = Rig::new();
        let mut first = rig.begin("BLPOP l m 0");
        assert_eq!(rig.resume(&mut first), None);
        let gone = rig.switch_client();
        let mut second = rig.begin("BLPOP m l 0");
        assert_eq!(rig.resume(&mut second), None);
        let waiter = rig.switch_client();
        rig.disconnect(gone);
        rig.check(&[("RPUSH l a", ":1")]);
        rig.switch_to(waiter);
        assert_eq!(rig.resume(&mut second).as_deref(), Some("['l' 'a']"));
        rig.check(&[("RPUSH l a", ":1"), ("RPUSH m a", ":1"), ("LLEN l", ":1")]);
    }

    #[test]
    fn blmove_wakes_clients_blocked_on_its_destination() {
        let mut rig = Rig::new();
        let mut waits = Vec::new();
        for command in ["BLMOVE a b LEFT RIGHT 0", "BLMOVE b c LEFT RIGHT 0", "BLPOP c 0"] {
            let mut wait = rig.begin(command);
            assert_eq!(rig.resume(&mut wait), None);
            waits.push((rig.switch_client(), wait, if command == "BLPOP c 0" { "['c' 'x']" } else { "'x'" }));
        }
        rig.check(&[("LPUSH a x", ":1")]);
        for (client, mut wait, expected) in waits {
            rig.switch_to(client);
            assert_eq!(rig.resume(&mut wait).as_deref(), Some(expected));
        }
        rig.check(&[("EXISTS a b c", ":0")]);
        // Moving an element within one list must terminate.
        check_served(&[], "BLMOVE l l LEFT RIGHT 0", &[("RPUSH l x", ":1")], "'x'", &[("LRANGE l 0 -1", "['x']")]);
    }

    #[test]
    fn a_wrong_type_destination_leaves_the_element_for_the_next_client() {
        let wrong = "-WRONGTYPE Operation against a key holding the wrong kind of value";
        let push = &[("RPUSH l a", ":1")][..];
        check_served(&["SET s x"], "BLMOVE l s LEFT LEFT 0", push, wrong, &[("LRANGE l 0 -1", "['a']")]);
    }

    #[test]
    fn blocked_clients_are_counted_and_listed() {
        let mut rig = Rig::new();
        let mut wait = rig.begin("BLPOP l 0");
        assert_eq!(rig.resume(&mut wait), None);
        let waiter = rig.switch_client();
        let info = rig.run("INFO clients");
        for line in ["blocked_clients:1", "total_blocking_keys:1", "total_blocking_keys_on_nokey:0"] {
            assert!(info.contains(&format!("{line}\r\n")), "{info}");
        }
        assert!(rig.run("CLIENT LIST ID 1").contains(" flags=b "));
        rig.check(&[("LPUSH l a", ":1")]);
        rig.switch_to(waiter);
        assert_eq!(rig.resume(&mut wait).as_deref(), Some("['l' 'a']"));
        assert!(rig.run("INFO clients").contains("blocked_clients:0\r\n"));
        assert!(rig.run("INFO commandstats").contains("cmdstat_blpop:calls=1,"));
        let cache = rig.cache();
        assert_eq!((cache.blocked.held_bytes, cache.blocked.next_deadline_us()), (0, None));
    }
}
