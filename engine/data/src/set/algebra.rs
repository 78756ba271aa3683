//! Set intersection, union and difference: SINTER, SUNION, SDIFF, their STORE variants, and SINTERCARD.

use interface::spec::{ACCESS_OVERWRITE, ACCESS_READ, Keys, LONG_BUILD_BYTES, Spec, flag};
use interface::steps::reply_in_steps;
use interface::text::number;
use interface::{Call, CommandError, Dataset};
use keyspace::{Builder, Built, EventNames, Source, Stepper, Type};
use protocol::Reply;

use crate::collection::{Operation, is_in_all, is_in_none, reply_common_count, split_smallest};
use crate::set::{READ, write_members};

pub(crate) const SINTER: Spec = Spec {
    name: "sinter",
    arity: -2,
    syntax: "key [key ...]",
    flags: flag::READONLY | flag::EXPENSIVE,
    keys: Keys::every(1, ACCESS_READ),
    tips: &["nondeterministic_output_order"],
    summary: "Returns the intersection of sets.",
    complexity: "O(N*M) where N is the size of the smallest set and M the number of sets",
    ..READ
};

pub(crate) fn sinter(dataset: &mut Dataset, call: &Call<'_>, reply: &mut Reply<'_>) -> Result<(), CommandError> {
    reply_combined(dataset, call, Operation::Intersection, reply)
}

pub(crate) const SUNION: Spec = Spec {
    name: "sunion",
    summary: "Returns the union of sets.",
    complexity: "O(N) where N is the total number of members",
    ..SINTER
};

pub(crate) fn sunion(dataset: &mut Dataset, call: &Call<'_>, reply: &mut Reply<'_>) -> Result<(), CommandError> {
    reply_combined(dataset, call, Operation::Union, reply)
}

pub(crate) const SDIFF: Spec = Spec {
    name: "sdiff",
    summary: "Returns the members of the first set that are in none of the others.",
    complexity: "O(N*M) where N is the size of the first set and M the number of sets",
    ..SINTER
};

pub(crate) fn sdiff(dataset: &mut Dataset, call: &Call<'_>, reply: &mut Reply<'_>) -> Result<(), CommandError> {
    reply_combined(dataset, call, Operation::Difference, reply)
}

pub(crate) const SINTERSTORE: Spec = Spec {
    name: "sinterstore",
    arity: -3,
    syntax: "destination key [key ...]",
    flags: flag::WRITE | flag::DENYOOM | flag::EXPENSIVE,
    keys: Keys { access_first: ACCESS_OVERWRITE, ..Keys::every(1, ACCESS_READ) },
    events: EventNames::stored("sinterstore"),
    tips: &[],
    summary: "Stores the intersection of sets and returns its size.",
    may_be_long: Some(|_, bytes| bytes >= LONG_BUILD_BYTES),
    ..SINTER
};

pub(crate) fn sinterstore(dataset: &mut Dataset, call: &Call<'_>, reply: &mut Reply<'_>) -> Result<(), CommandError> {
    store(dataset, call, Operation::Intersection, reply)
}

pub(crate) const SUNIONSTORE: Spec = Spec {
    name: "sunionstore",
    events: EventNames::stored("sunionstore"),
    summary: "Stores the union of sets and returns its size.",
    complexity: "O(N) where N is the total number of members",
    ..SINTERSTORE
};

pub(crate) fn sunionstore(dataset: &mut Dataset, call: &Call<'_>, reply: &mut Reply<'_>) -> Result<(), CommandError> {
    store(dataset, call, Operation::Union, reply)
}

pub(crate) const SDIFFSTORE: Spec = Spec {
    name: "sdiffstore",
    events: EventNames::stored("sdiffstore"),
    summary: "Stores the difference of sets and returns its size.",
    complexity: "O(N*M) where N is the size of the first set and M the number of sets",
    ..SINTERSTORE
};

pub(crate) fn sdiffstore(dataset: &mut Dataset, call: &Call<'_>, reply: &mut Reply<'_>) -> Result<(), CommandError> {
    store(dataset, call, Operation::Difference, reply)
}

pub(crate) const SINTERCARD: Spec = Spec {
    name: "sintercard",
    arity: -3,
    syntax: "numkeys key [key ...] [LIMIT limit]",
    flags: flag::READONLY | flag::MOVABLEKEYS | flag::EXPENSIVE,
    keys: Keys::counted(1, 1, ACCESS_READ),
    tips: &[],
    since: "7.0.0",
    summary: "Returns the size of the intersection of sets.",
    ..SINTER
};

pub(crate) fn sintercard(dataset: &mut Dataset, call: &Call<'_>, reply: &mut Reply<'_>) -> Result<(), CommandError> {
    let count = number::parse(call.arg(1)).and_then(|count| usize::try_from(count).ok()).filter(|count| *count > 0);
    let count = count.ok_or(CommandError::text("ERR numkeys should be greater than 0"))?;
    let rest = call.args_from(2);
    if count > rest.len() {
        return Err(CommandError::text("ERR Number of keys can't be greater than number of args"));
    }
    let (keys, options) = rest.split_at(count);
    let mut limit = 0;
    for pair in options.chunks(2) {
        let [name, value] = pair else { return Err(CommandError::SYNTAX) };
        if !name.bytes().eq_ignore_ascii_case(b"limit") {
            return Err(CommandError::SYNTAX);
        }
        limit = number::parse(value.bytes())
            .and_then(|limit| usize::try_from(limit).ok())
            .ok_or(CommandError::text("ERR LIMIT can't be negative"))?;
    }
    reply_common_count(&dataset.collections(call, keys, &[Type::Set])?, limit, reply)
}

/// Applies `operation`. A missing set is empty.
fn combined(builder: Builder, sets: &[Source<'_>], operation: Operation, stepper: &Stepper<'_>) -> Built {
    match operation {
        Operation::Intersection => split_smallest(sets).map_or(Built::Empty, |(smallest, others)| {
            builder.filtered(smallest, |name| is_in_all(&others, name, stepper), stepper)
        }),
        Operation::Union => {
            builder.united(&sets.iter().filter_map(|set| set.as_elements()).collect::<Vec<_>>(), stepper)
        }
        Operation::Difference => sets[0].as_elements().map_or(Built::Empty, |first| {
            builder.filtered(first, |name| is_in_none(&sets[1..], name, stepper), stepper)
        }),
    }
}

fn reply_combined(
    dataset: &mut Dataset,
    call: &Call<'_>,
    operation: Operation,
    reply: &mut Reply<'_>,
) -> Result<(), CommandError> {
    let new_builder = dataset.builders(Type::Set);
    let sets = dataset.collections(call, call.args_from(1), &[Type::Set])?;
    reply_in_steps(reply, &sets, operation.cost(&sets), move |sets, out| {
        let built = combined(new_builder(), sets, operation, out.stepper);
        let result = write_members(built.elements(), out);
        built.free(out.stepper);
        result
    })
}

fn store(
    dataset: &mut Dataset,
    call: &Call<'_>,
    operation: Operation,
    reply: &mut Reply<'_>,
) -> Result<(), CommandError> {
    let (builder, steps) = (dataset.builder(Type::Set), dataset.steps(call));
    let sets = dataset.collections(call, call.args_from(2), &[Type::Set])?;
    let work = operation.cost(&sets).work;
    let built = steps.compute(&sets, work, move |sets, stepper| combined(builder, sets, operation, stepper))?;
    reply.integer(dataset.store_built(&call.key(), built)? as i64);
    Ok(())
}

#[cfg(test)]
mod tests {
    use rig::{Rig, check};

    #[test]
    fn sets_are_intersected_united_and_subtracted() {
        check(&[
            ("SADD a 1 2 3 4", ":4"),
            ("SADD b 3 4 5", ":3"),
            ("SADD c 4 6", ":2"),
            ("SINTER a b", "['3' '4']"),
            ("SINTER a b c", "['4']"),
            ("SINTER a none", "[]"),
            ("SUNION a b c none", "['1' '2' '3' '4' '5' '6']"),
            ("SDIFF a b c", "['1' '2']"),
            ("SDIFF none a", "[]"),
            ("SINTERCARD 2 a b", ":2"),
            ("SINTERCARD 2 a b LIMIT 1", ":1"),
            ("SINTERCARD 2 a b LIMIT 0", ":2"),
            ("SINTERCARD 0 a", "-ERR numkeys should be greater than 0"),
            ("SINTERCARD 3 a b", "-ERR Number of keys can't be greater than number of args"),
            ("SINTERCARD 1 a LIMIT -1", "-ERR LIMIT can't be negative"),
            ("SINTERCARD 1 a FOO 1", "-ERR syntax error"),
            ("SET d text", "+OK"),
            ("SUNIONSTORE d a b", ":5"),
            ("SCARD d", ":5"),
            ("SINTERSTORE a a b", ":2"),
            ("SMEMBERS a", "['3' '4']"),
            ("SDIFFSTORE a a b", ":0"),
            ("EXISTS a", ":0"),
        ]);
    }

    #[test]
    fn large_sets_are_combined_across_cores() {
        let mut rig = Rig::new().in_memory();
        let list = |from: usize, to: usize| (from..to).map(|i| format!("m:{i}")).collect::<Vec<_>>().join(" ");
        rig.check(&[
            (&format!("SADD a {}", list(0, 3000)), ":3000"),
            (&format!("SADD b {}", list(2000, 5000)), ":3000"),
            ("SINTERSTORE i a b", ":1000"),
            ("SUNIONSTORE u a b", ":5000"),
            ("SDIFFSTORE d a b", ":2000"),
            ("SINTERCARD 3 i u d", ":0"),
            ("SINTERCARD 2 u d", ":2000"),
            ("SISMEMBER u m:4999", ":1"),
        ]);
    }
}
