//! Commands that iterate over or sample a hash: HGETALL, HKEYS, HVALS, HSCAN and HRANDFIELD.

use interface::spec::{Spec, flag};
use interface::steps::{Cost, reply_in_steps};
use interface::{Call, CommandError, Dataset, reply_value};
use keyspace::{Element, Source, Type};
use protocol::Reply;

use crate::collection::{continue_if, reply_random, reply_scan};
use crate::hash::READ;

/// Which part of each field the reply contains.
#[derive(Clone, Copy, PartialEq, Eq)]
enum FieldPart {
    Names,
    Values,
    Both,
}

pub(crate) const HGETALL: Spec = Spec {
    name: "hgetall",
    arity: 2,
    syntax: "key",
    flags: flag::READONLY | flag::COPY_READABLE,
    tips: &["nondeterministic_output_order"],
    summary: "Returns all fields and values of a hash.",
    complexity: "O(N) where N is the number of fields",
    ..READ
};

pub(crate) fn hgetall(dataset: &mut Dataset, call: &Call<'_>, reply: &mut Reply<'_>) -> Result<(), CommandError> {
    reply_all(dataset, call, FieldPart::Both, reply)
}

pub(crate) const HKEYS: Spec = Spec { name: "hkeys", summary: "Returns all field names of a hash.", ..HGETALL };

pub(crate) fn hkeys(dataset: &mut Dataset, call: &Call<'_>, reply: &mut Reply<'_>) -> Result<(), CommandError> {
    reply_all(dataset, call, FieldPart::Names, reply)
}

pub(crate) const HVALS: Spec = Spec { name: "hvals", summary: "Returns all values of a hash.", ..HGETALL };

pub(crate) fn hvals(dataset: &mut Dataset, call: &Call<'_>, reply: &mut Reply<'_>) -> Result<(), CommandError> {
    reply_all(dataset, call, FieldPart::Values, reply)
}

fn reply_all(
    dataset: &mut Dataset,
    call: &Call<'_>,
    part: FieldPart,
    reply: &mut Reply<'_>,
) -> Result<(), CommandError> {
    let now_ms = dataset.now.unix_ms;
    let fields = dataset.elements(&call.key(), Type::Hash)?;
    let count = fields.map_or(0, |fields| fields.len(now_ms));
    let sources = [fields.map_or(Source::Missing, Source::Elements)];
    reply_in_steps(reply, &sources, Cost::of(count), move |sources, out| {
        if part == FieldPart::Both {
            out.map(count)
        } else {
            out.array(count)
        }
        if let Some(fields) = sources[0].as_elements() {
            let _ = fields.try_each(now_ms, |field| {
                reply_field(out, &field, part);
                continue_if(out.has_room())
            });
        }
        out.check(REPLY_TOO_LARGE)
    })
}

const REPLY_TOO_LARGE: CommandError =
    CommandError::text("ERR reply exceeds the client-output-buffer-limit, ask for fewer fields with HSCAN");

fn reply_field(reply: &mut Reply<'_>, field: &Element<'_>, part: FieldPart) {
    if part != FieldPart::Values {
        reply.bulk(field.name);
    }
    if part != FieldPart::Names {
        reply_value(reply, field);
    }
}

pub(crate) const HSCAN: Spec = Spec {
    name: "hscan",
    arity: -3,
    syntax: "key cursor [MATCH pattern] [COUNT count] [NOVALUES]",
    tips: &["nondeterministic_output"],
    since: "2.8.0",
    summary: "Iterates over the fields of a hash with a cursor.",
    complexity: "O(1) per call. O(N) for a full iteration, where N is the number of fields.",
    ..HGETALL
};

pub(crate) fn hscan(dataset: &mut Dataset, call: &Call<'_>, reply: &mut Reply<'_>) -> Result<(), CommandError> {
    reply_scan(dataset, call, Type::Hash, reply)
}

pub(crate) const HRANDFIELD: Spec = Spec {
    name: "hrandfield",
    arity: -2,
    syntax: "key [options: count [WITHVALUES]]",
    tips: &["nondeterministic_output"],
    since: "6.2.0",
    summary: "Returns random fields of a hash. A negative count allows duplicates.",
    complexity: "O(N) where N is the number of fields returned",
    ..HGETALL
};

pub(crate) fn hrandfield(dataset: &mut Dataset, call: &Call<'_>, reply: &mut Reply<'_>) -> Result<(), CommandError> {
    reply_random(dataset, call, Type::Hash, reply)
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use rig::{Rig, check};

    #[test]
    fn fields_are_returned_in_insertion_order() {
        check(&[
            ("HSET h b 1 a 2 c 3", ":3"),
            ("HSET h a 4", ":0"),
            ("HGETALL h", "['b' '1' 'a' '4' 'c' '3']"),
            ("HKEYS h", "['b' 'a' 'c']"),
            ("HVALS h", "['1' '4' '3']"),
            ("HGETALL none", "[]"),
            ("HSCAN h 0", "['0' ['b' '1' 'a' '4' 'c' '3']]"),
            ("HSCAN h 0 MATCH [ab] NOVALUES", "['0' ['b' 'a']]"),
            ("HSCAN none 0", "['0' []]"),
            ("HSCAN h x", "-ERR invalid cursor"),
            ("HSCAN h 0 COUNT 0", "-ERR syntax error"),
            ("HSCAN none 0 COUNT 0", "['0' []]"),
            ("SCAN 0 NOVALUES", "-ERR NOVALUES option can only be used in HSCAN"),
            ("HSCAN h 0 TYPE hash", "-ERR syntax error"),
            ("HELLO 3", "..."),
            ("HGETALL h", "{'b' '1' 'a' '4' 'c' '3'}"),
            ("HGETALL none", "{}"),
        ]);
    }

    /// Inserting and deleting fields during a scan must not hide the others.
    #[test]
    fn a_scan_returns_every_field_that_exists_throughout() {
        let mut rig = Rig::new();
        for i in 0..2000 {
            rig.check(&[(&format!("HSET h stays:{i} {i}"), ":1")]);
        }
        let (mut cursor, mut met, mut step) = ("0".to_owned(), std::collections::BTreeSet::new(), 0);
        loop {
            let reply = rig.run(&format!("HSCAN h {cursor} COUNT 40 NOVALUES"));
            let mut names = reply.split('\'').skip(1).step_by(2);
            cursor = names.next().expect("a cursor").to_owned();
            met.extend(names.filter(|name| name.starts_with("stays:")).map(str::to_owned));
            if cursor == "0" {
                break;
            }
            for i in 0..100 {
                rig.run(&format!("HSET h comes:{} 1", step * 100 + i));
                rig.run(&format!("HDEL h comes:{}", (step * 100 + i) / 2));
            }
            step += 1;
        }
        assert_eq!(met.len(), 2000);
        assert!(step > 20, "{step}");
    }

    #[test]
    fn hrandfield_is_uniform_and_distinct_for_a_positive_count() {
        for count in [20, 1000] {
            let mut rig = Rig::new().alone();
            for i in 0..count {
                rig.check(&[(&format!("HSET h {i} {i}"), ":1")]);
            }
            let mut counts = BTreeMap::new();
            for _ in 0..count * 50 {
                *counts.entry(rig.run("HRANDFIELD h")).or_insert(0) += 1;
            }
            assert_eq!(counts.len(), count);
            assert!(counts.values().all(|count| (10..110).contains(count)), "{counts:?}");
            for wanted in [1, 5, count / 2, count] {
                let names = rig.run(&format!("HRANDFIELD h {wanted}"));
                let different: std::collections::BTreeSet<_> = names.split('\'').skip(1).step_by(2).collect();
                assert_eq!(different.len(), wanted);
            }
            assert_eq!(rig.run("HRANDFIELD h -3000").split('\'').skip(1).step_by(2).count(), 3000);
        }
        check(&[
            ("HRANDFIELD none", "nil"),
            ("HRANDFIELD none 3", "[]"),
            ("HSET h a 1", ":1"),
            ("HRANDFIELD h 0", "[]"),
            ("HRANDFIELD h 2 WITHVALUES", "['a' '1']"),
            ("HRANDFIELD h -2 withvalues", "['a' '1' 'a' '1']"),
            ("HRANDFIELD h 2 FOO", "-ERR syntax error"),
            ("HRANDFIELD h x", "-ERR value is not an integer or out of range"),
            (
                "HRANDFIELD h -9223372036854775808",
                "-ERR value is out of range, value must between -9223372036854775807 and 9223372036854775807",
            ),
            ("HRANDFIELD h 9223372036854775807 WITHVALUES", "-ERR value is out of range"),
            ("HELLO 3", "..."),
            ("HRANDFIELD h 2 WITHVALUES", "[['a' '1']]"),
        ]);
    }
}
