//! Set commands, except those that combine several sets (see `algebra`).

pub(crate) mod algebra;

use interface::spec::{
    ACCESS_DELETE, ACCESS_INSERT, ACCESS_METADATA, ACCESS_READ, ACCESS_TAKE, Keys, Spec, category, flag,
};
use interface::steps::{Cost, Output, reply_in_steps};
use interface::text::number;
use interface::{Call, CommandError, Dataset, with_names};
use keyspace::{Built, EditOp, Elements, EventNames, Lifetime, Random, Source, Type};
use l1::Value;
use protocol::{Arg, Reply};

use crate::collection::{PICK_WORK, continue_if, count_is_long, parse_count, pick, reply_sample, reply_scan};

/// Up to this many SADD members are handled without allocating.
const INLINE_MEMBERS_MAX: usize = 8;

/// Passes `args` to `then` as elements with empty values.
fn with_members<T>(args: &[Arg<'_>], then: impl FnOnce(&[(&[u8], Value<'_>)]) -> T) -> T {
    if args.len() > INLINE_MEMBERS_MAX {
        return then(&args.iter().map(|arg| (arg.bytes(), Value::Inline(&[]))).collect::<Vec<_>>());
    }
    let members: [(&[u8], Value<'_>); INLINE_MEMBERS_MAX] =
        std::array::from_fn(|at| (args.get(at).map_or(&[][..], |arg| arg.bytes()), Value::Inline(&[])));
    then(&members[..args.len()])
}

/// Base spec of the commands that read a set.
pub(crate) const READ: Spec = Spec {
    arity: 3,
    syntax: "key member",
    flags: flag::READONLY | flag::FAST | flag::COPY_READABLE,
    categories: category::SET,
    keys: Keys::one(ACCESS_READ),
    group: "set",
    ..Spec::PLAIN
};

pub(crate) const SADD: Spec = Spec {
    name: "sadd",
    arity: -3,
    syntax: "key member [member ...]",
    flags: flag::WRITE | flag::DENYOOM | flag::FAST,
    keys: Keys::one(ACCESS_INSERT),
    events: EventNames::stored("sadd"),
    summary: "Adds members to a set and returns the number added.",
    complexity: "O(N) where N is the number of members",
    ..READ
};

pub(crate) fn sadd(dataset: &mut Dataset, call: &Call<'_>, reply: &mut Reply<'_>) -> Result<(), CommandError> {
    let outcome = with_members(call.args_from(2), |elements| {
        dataset.edit(&call.key(), Type::Set, EditOp::Put { elements, lifetime: Lifetime::Forever })
    })?;
    reply.integer(outcome.added as i64);
    Ok(())
}

pub(crate) const SREM: Spec = Spec {
    name: "srem",
    flags: flag::WRITE | flag::FAST,
    keys: Keys::one(ACCESS_DELETE),
    events: EventNames::stored("srem"),
    summary: "Removes members and returns the number removed. Deletes the key if none remain.",
    ..SADD
};

pub(crate) fn srem(dataset: &mut Dataset, call: &Call<'_>, reply: &mut Reply<'_>) -> Result<(), CommandError> {
    let outcome = with_names(call.args_from(2), |names| dataset.edit(&call.key(), Type::Set, EditOp::Remove(names)))?;
    reply.integer(outcome.removed as i64);
    Ok(())
}

pub(crate) const SISMEMBER: Spec = Spec {
    name: "sismember",
    keys: Keys::one(ACCESS_METADATA),
    summary: "Returns whether a member is in a set.",
    ..READ
};

pub(crate) fn sismember(dataset: &mut Dataset, call: &Call<'_>, reply: &mut Reply<'_>) -> Result<(), CommandError> {
    let members = dataset.elements(&call.key(), Type::Set)?;
    reply.integer(i64::from(members.is_some_and(|members| members.get(call.arg(2), 0).is_some())));
    Ok(())
}

pub(crate) const SMISMEMBER: Spec = Spec {
    name: "smismember",
    arity: -3,
    syntax: "key member [member ...]",
    since: "6.2.0",
    summary: "Returns whether each member is in a set.",
    complexity: "O(N) where N is the number of members",
    ..READ
};

pub(crate) fn smismember(dataset: &mut Dataset, call: &Call<'_>, reply: &mut Reply<'_>) -> Result<(), CommandError> {
    let members = dataset.elements(&call.key(), Type::Set)?;
    let names = call.args_from(2);
    reply.array(names.len());
    for name in names {
        reply.integer(i64::from(members.is_some_and(|members| members.get(name.bytes(), 0).is_some())));
    }
    Ok(())
}

pub(crate) const SCARD: Spec = Spec {
    name: "scard",
    arity: 2,
    syntax: "key",
    keys: Keys::one(ACCESS_METADATA),
    summary: "Returns the number of members in a set.",
    ..READ
};

pub(crate) fn scard(dataset: &mut Dataset, call: &Call<'_>, reply: &mut Reply<'_>) -> Result<(), CommandError> {
    let members = dataset.elements(&call.key(), Type::Set)?;
    reply.integer(members.map_or(0, |members| members.len(0)) as i64);
    Ok(())
}

pub(crate) const SMEMBERS: Spec = Spec {
    name: "smembers",
    arity: 2,
    syntax: "key",
    flags: flag::READONLY | flag::COPY_READABLE,
    tips: &["nondeterministic_output_order"],
    summary: "Returns all members of a set.",
    complexity: "O(N) where N is the number of members",
    ..READ
};

pub(crate) fn smembers(dataset: &mut Dataset, call: &Call<'_>, reply: &mut Reply<'_>) -> Result<(), CommandError> {
    reply_members(dataset.elements(&call.key(), Type::Set)?, reply)
}

/// Replies with all members of a set, which may be missing.
fn reply_members(members: Option<Elements<'_>>, reply: &mut Reply<'_>) -> Result<(), CommandError> {
    let cost = Cost::of(members.map_or(0, |members| members.len(0)));
    let sources = [members.map_or(Source::Missing, Source::Elements)];
    reply_in_steps(reply, &sources, cost, |sources, out| write_members(sources[0].as_elements(), out))
}

fn write_members(members: Option<Elements<'_>>, out: &mut Output<'_, '_>) -> Result<(), CommandError> {
    out.set(members.map_or(0, |members| members.len(0)));
    if let Some(members) = members {
        let _ = members.try_each(0, |member| {
            out.bulk(member.name);
            continue_if(out.has_room())
        });
    }
    out.check(REPLY_TOO_LARGE)
}

/// The error for too many members.
pub const REPLY_TOO_LARGE: CommandError =
    CommandError::text("ERR reply exceeds the client-output-buffer-limit, ask for fewer members with SSCAN");

pub(crate) const SSCAN: Spec = Spec {
    name: "sscan",
    arity: -3,
    syntax: "key cursor [MATCH pattern] [COUNT count]",
    tips: &["nondeterministic_output"],
    since: "2.8.0",
    summary: "Iterates over the members of a set with a cursor.",
    complexity: "O(1) per call. O(N) for a full iteration, where N is the number of members.",
    ..SMEMBERS
};

pub(crate) fn sscan(dataset: &mut Dataset, call: &Call<'_>, reply: &mut Reply<'_>) -> Result<(), CommandError> {
    reply_scan(dataset, call, Type::Set, reply)
}

pub(crate) const SPOP: Spec = Spec {
    name: "spop",
    arity: -2,
    syntax: "key [count]",
    keys: Keys::one(ACCESS_TAKE),
    events: EventNames::stored("spop"),
    tips: &["nondeterministic_output"],
    summary: "Removes and returns random members of a set.",
    complexity: "O(N) where N is the number of members returned",
    may_be_long: Some(count_is_long),
    ..SREM
};

pub(crate) fn spop(dataset: &mut Dataset, call: &Call<'_>, reply: &mut Reply<'_>) -> Result<(), CommandError> {
    let count = match call.args_from(2) {
        [] => None,
        [count] => Some(parse_count(count)?),
        _ => return Err(CommandError::SYNTAX),
    };
    let seed = dataset.shards.random_below(u64::MAX);
    let Some(members) = dataset.elements_to_change(&call.key(), Type::Set)? else {
        if count.is_some() {
            reply.set(0)
        } else {
            reply.null()
        }
        return Ok(());
    };
    let Some(count) = count else {
        let mut random = Random::new(seed);
        let name = members.random(0, |bound| random.below(bound)).map_or(Vec::new(), |member| member.name.to_vec());
        reply.bulk(&name);
        dataset.edit(&call.key(), Type::Set, EditOp::Remove(&[&name]))?;
        return Ok(());
    };
    if count >= members.len(0) {
        reply_members(Some(members), reply)?;
        dataset.remove_emptied(&call.key())?;
        return Ok(());
    }
    pop_some(dataset, call, (count, seed), reply)
}

/// Pops fewer members than the set has.
fn pop_some(
    dataset: &mut Dataset,
    call: &Call<'_>,
    (count, seed): (usize, u64),
    reply: &mut Reply<'_>,
) -> Result<(), CommandError> {
    let (key, steps, work) = (call.key(), dataset.steps(call), count * PICK_WORK);
    let (mut list, is_at_once) = (dataset.builder(Type::List), steps.is_at_once(work));
    let sources = [dataset.peek_elements(&key, Type::Set).map_or(Source::Missing, Source::Elements)];
    let (popped, rest) = steps.compute(&sources, work, move |sources, stepper| {
        let members = sources[0].elements();
        let picked = pick(members, [members.len(0), count], (0, seed), stepper);
        let names: Vec<&[u8]> = picked.iter().map(|member| member.name).inspect(|_| stepper.spend(1)).collect();
        for name in &names {
            stepper.look_up(name);
            list.push(name, &[]);
        }
        (list.build(), if is_at_once { Built::Empty } else { members.without(&EditOp::Remove(&names), stepper) })
    })?;
    reply_members(popped.elements(), reply)?;
    let Some(popped) = popped.elements() else { return Ok(()) };
    let mut names = Vec::new();
    // With the rest at hand, only replicas and migrations need the names.
    if matches!(rest, Built::Empty) || dataset.shards.observers.is_recorded() {
        popped.each(0, |member| names.push(member.name));
    }
    dataset.edit_prepared(&key, Type::Set, EditOp::Remove(&names), rest)
}

pub(crate) const SRANDMEMBER: Spec = Spec {
    name: "srandmember",
    arity: -2,
    syntax: "key [count]",
    tips: &["nondeterministic_output"],
    summary: "Returns random members of a set. A negative count allows duplicates.",
    complexity: "O(N) where N is the number of members returned",
    ..SMEMBERS
};

pub(crate) fn srandmember(dataset: &mut Dataset, call: &Call<'_>, reply: &mut Reply<'_>) -> Result<(), CommandError> {
    let seed = dataset.shards.random_below(u64::MAX);
    let count = match call.args_from(2) {
        [] => None,
        [count] => match number::parse(count.bytes()).ok_or(CommandError::NOT_INTEGER)? {
            i64::MIN => return Err(CommandError::COUNT_OUT_OF_RANGE),
            count => Some(count),
        },
        _ => return Err(CommandError::SYNTAX),
    };
    let members = dataset.elements(&call.key(), Type::Set)?;
    let (Some(count), Some(members)) = (count, members) else {
        let mut random = Random::new(seed);
        match members.and_then(|members| members.random(0, |bound| random.below(bound))) {
            Some(member) => reply.bulk(member.name),
            None if count.is_some() => reply.array(0),
            None => reply.null(),
        }
        return Ok(());
    };
    reply_sample(members, (count, false), (0, seed), || REPLY_TOO_LARGE, reply)
}

pub(crate) const SMOVE: Spec = Spec {
    name: "smove",
    arity: 4,
    syntax: "source destination member",
    flags: flag::WRITE | flag::FAST,
    keys: Keys::two(ACCESS_TAKE, ACCESS_INSERT),
    events: EventNames::SILENT,
    summary: "Moves a member from one set to another.",
    complexity: "O(1)",
    ..SADD
};

pub(crate) fn smove(dataset: &mut Dataset, call: &Call<'_>, reply: &mut Reply<'_>) -> Result<(), CommandError> {
    let (to, name) = (dataset.key_of(call, &call.args_from(2)[0])?, call.arg(3));
    let Some(members) = dataset.elements_to_change(&call.key(), Type::Set)? else {
        reply.integer(0);
        return Ok(());
    };
    let is_member = members.get(name, 0).is_some();
    let is_set = dataset.shards.peek(&to).is_none_or(|item| Type::of(&item) == Some(Type::Set));
    if !is_set {
        return Err(CommandError::WRONG_TYPE);
    }
    if is_member && to.bytes != call.arg(1) {
        let elements = &[(name, Value::Inline(&[]))];
        let outcome = dataset.as_one_operation(|dataset| {
            dataset.shards.pin(&call.key());
            let outcome = dataset.edit(&to, Type::Set, EditOp::Put { elements, lifetime: Lifetime::Forever })?;
            dataset.notify(&call.key(), "srem");
            dataset.edit(&call.key(), Type::Set, EditOp::Remove(&[name])).map(|_| outcome)
        })?;
        if outcome.added > 0 {
            dataset.notify(&to, "sadd");
        }
    }
    reply.integer(i64::from(is_member));
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use rig::{Rig, check};

    fn names(reply: &str) -> BTreeSet<String> {
        reply.split('\'').skip(1).step_by(2).map(str::to_owned).collect()
    }

    #[test]
    fn members_are_added_found_and_removed() {
        check(&[
            ("SADD s a b a", ":2"),
            ("SADD s b c", ":1"),
            ("SCARD s", ":3"),
            ("SISMEMBER s a", ":1"),
            ("SISMEMBER s x", ":0"),
            ("SMISMEMBER s a x c", "[:1 :0 :1]"),
            ("SMISMEMBER none a", "[:0]"),
            ("SMEMBERS s", "['a' 'b' 'c']"),
            ("SMEMBERS none", "[]"),
            ("SSCAN s 0 MATCH [ab]", "['0' ['a' 'b']]"),
            ("SREM s a x", ":1"),
            ("SMOVE s other b", ":1"),
            ("SMOVE s other b", ":0"),
            ("SMOVE s s c", ":1"),
            ("SET text x", "+OK"),
            ("SMOVE none text c", ":0"),
            ("SMEMBERS other", "['b']"),
            ("SREM s c", ":1"),
            ("EXISTS s", ":0"),
            ("SCARD s", ":0"),
            ("TYPE other", "+set"),
        ]);
    }

    #[test]
    fn spop_removes_random_members_and_srandmember_keeps_them() {
        for count in [5, 3000] {
            let mut rig = Rig::new().alone();
            let all: Vec<String> = (0..count).map(|i| i.to_string()).collect();
            rig.check(&[(&format!("SADD s {}", all.join(" ")), &format!(":{count}"))]);
            assert_eq!(names(&rig.run("SRANDMEMBER s 4")).len(), 4);
            assert_eq!(names(&rig.run(&format!("SRANDMEMBER s {}", count + 9))).len(), count);
            assert_eq!(rig.run("SRANDMEMBER s -9").split('\'').skip(1).step_by(2).count(), 9);
            let one = names(&rig.run("SPOP s"));
            let some = names(&rig.run("SPOP s 2"));
            rig.check(&[("SCARD s", &format!(":{}", count - 3))]);
            let rest = names(&rig.run(&format!("SPOP s {count}")));
            assert_eq!((one.len(), some.len(), rest.len()), (1, 2, count - 3));
            assert_eq!(one.union(&some).cloned().collect::<BTreeSet<_>>().union(&rest).count(), count);
            rig.check(&[("EXISTS s", ":0")]);
        }
        check(&[
            ("SPOP none", "nil"),
            ("SPOP none 3", "[]"),
            ("SRANDMEMBER none", "nil"),
            ("SRANDMEMBER none 3", "[]"),
            ("SADD s a", ":1"),
            ("SPOP s 0", "[]"),
            ("SPOP s -1", "-ERR value is out of range, must be positive"),
            ("SPOP s 1 2", "-ERR syntax error"),
            ("SRANDMEMBER s x", "-ERR value is not an integer or out of range"),
            ("SPOP s", "'a'"),
            ("EXISTS s", ":0"),
        ]);
    }

    #[test]
    fn encodings_match_redis() {
        let numbers = |from: usize, to: usize| (from..to).map(|i| i.to_string()).collect::<Vec<_>>().join(" ");
        check(&[
            ("SADD s 1 -5 0", ":3"),
            ("OBJECT ENCODING s", "'intset'"),
            ("SADD s 007", ":1"),
            ("OBJECT ENCODING s", "'listpack'"),
            ("SREM s 007", ":1"),
            ("OBJECT ENCODING s", "'listpack'"),
            (&format!("SADD n {}", numbers(0, 512)), ":512"),
            ("OBJECT ENCODING n", "'intset'"),
            ("SADD n 512", ":1"),
            ("OBJECT ENCODING n", "'hashtable'"),
            (&format!("SADD m {}", numbers(0, 200)), ":200"),
            ("SADD m x", ":1"),
            ("OBJECT ENCODING m", "'hashtable'"),
        ]);
    }

    #[test]
    fn a_key_of_another_type_is_rejected_and_unchanged() {
        const WRONG_TYPE: &str = "-WRONGTYPE Operation against a key holding the wrong kind of value";
        for command in [
            "SADD k a",
            "SREM k a",
            "SISMEMBER k a",
            "SMISMEMBER k a",
            "SCARD k",
            "SMEMBERS k",
            "SSCAN k 0",
            "SPOP k",
            "SRANDMEMBER k",
            "SMOVE k s a",
            "SMOVE s k a",
            "SINTER k s",
            "SINTER s k",
            "SINTER none k",
            "SINTERCARD 2 s k",
            "SUNION s k",
            "SDIFF s k",
            "SINTERSTORE x s k",
            "SUNIONSTORE x s k",
            "SDIFFSTORE x s k",
        ] {
            check(&[
                ("HSET k a 1", ":1"),
                ("SADD s a", ":1"),
                (command, WRONG_TYPE),
                ("HGET k a", "'1'"),
                ("SCARD s", ":1"),
            ]);
        }
    }
}
