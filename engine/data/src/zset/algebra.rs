//! Sorted set union, intersection and difference: ZUNION, ZINTER, ZDIFF, their STORE variants, and ZINTERCARD. An input
//! may be a plain set, whose members have the score 1.
//!
//! Besides the result, they hold one reference and one score per member.

use std::hash::BuildHasher;

use hashbrown::DefaultHashBuilder;
use hashbrown::hash_table::Entry;
use interface::spec::{ACCESS_OVERWRITE, ACCESS_READ, Keys, LONG_BUILD_BYTES, Spec, flag};
use interface::steps::{Cost, SplitIndex, reply_in_steps};
use interface::text::number;
use interface::{Call, CommandError, Dataset};
use keyspace::{Elements, EventNames, Source, Stepper, Type, sort_members};
use protocol::{Arg, Reply};

use crate::collection::{Operation, begin_pairs, is_in_none, parse_count, reply_common_count, reply_scored};
use crate::set::REPLY_TOO_LARGE;
use crate::zset::READ;

/// The types that an input may have.
const INPUT_TYPES: [Type; 2] = [Type::SortedSet, Type::Set];

/// The work of sorting a member.
const SORT_WORK: usize = 4;

/// Members with their scores.
type Members<'a> = Vec<(&'a [u8], f64)>;

/// How to combine the scores of a member that is in several sets.
#[derive(Clone, Copy, Debug)]
enum Aggregate {
    Sum,
    Min,
    Max,
    /// Scores are ignored: each set that has the member adds its weight.
    Count,
}

impl Aggregate {
    /// Combines the total so far with the next score. If that is NaN, a sum becomes 0, and MIN and MAX ignore it.
    fn of(self, total: f64, next: f64) -> f64 {
        match self {
            Aggregate::Sum | Aggregate::Count => number_or_zero(total + next),
            Aggregate::Min if next < total => next,
            Aggregate::Max if next > total => next,
            Aggregate::Min | Aggregate::Max => total,
        }
    }
}

/// Maps NaN, as from `inf + -inf`, to 0.
fn number_or_zero(score: f64) -> f64 {
    if score.is_nan() { 0.0 } else { score }
}

/// The parsed arguments.
struct Query {
    operation: Operation,
    weights: Vec<f64>,
    aggregate: Aggregate,
    with_scores: bool,
    /// LIMIT: stop after this many members; 0 means no limit.
    limit: usize,
}

/// What the command does with the result, which determines the options it accepts.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Purpose {
    Return,
    Store,
    Count,
}

impl Query {
    /// Parses `args`, which start with `numkeys`, and reads the keys. As in Redis, a key of the wrong type is reported
    /// before an invalid option.
    fn parse<'c>(
        dataset: &'c mut Dataset,
        call: &Call<'_>,
        args: &[Arg<'_>],
        operation: Operation,
        purpose: Purpose,
    ) -> Result<(Query, Vec<Source<'c>>), CommandError> {
        let [count, rest @ ..] = args else { return Err(CommandError::SYNTAX) };
        let count = number::parse(count.bytes()).ok_or(CommandError::NOT_INTEGER)?;
        let count = usize::try_from(count).ok().filter(|count| *count > 0).ok_or_else(|| {
            let name = call.command.spec().name;
            CommandError::new(format!("ERR at least 1 input key is needed for '{name}' command"))
        })?;
        let (keys, options) = rest.split_at_checked(count).ok_or(CommandError::SYNTAX)?;
        let mut query =
            Query { operation, weights: vec![1.0; count], aggregate: Aggregate::Sum, with_scores: false, limit: 0 };
        let sets = dataset.collections(call, keys, &INPUT_TYPES)?;
        query.parse_options(options, purpose)?;
        Ok((query, sets))
    }

    fn parse_options(&mut self, mut options: &[Arg<'_>], purpose: Purpose) -> Result<(), CommandError> {
        let count = self.weights.len();
        let has_scores = self.operation != Operation::Difference && purpose != Purpose::Count;
        while let [word, rest @ ..] = options {
            let is = |name: &str| word.bytes().eq_ignore_ascii_case(name.as_bytes());
            options = rest;
            if has_scores && is("weights") && rest.len() >= count {
                let (weights, rest) = rest.split_at(count);
                let weight = |arg: &Arg<'_>| {
                    number::parse_float(arg.bytes()).ok_or(CommandError::text("ERR weight value is not a float"))
                };
                self.weights = weights.iter().map(weight).collect::<Result<_, _>>()?;
                options = rest;
            } else if has_scores
                && is("aggregate")
                && let [name, rest @ ..] = rest
            {
                self.aggregate = match name.bytes().to_ascii_lowercase().as_slice() {
                    b"sum" => Aggregate::Sum,
                    b"min" => Aggregate::Min,
                    b"max" => Aggregate::Max,
                    b"count" => Aggregate::Count,
                    _ => return Err(CommandError::SYNTAX),
                };
                options = rest;
            } else if purpose == Purpose::Return && is("withscores") {
                self.with_scores = true;
            } else if purpose == Purpose::Count
                && is("limit")
                && let [limit, rest @ ..] = rest
            {
                self.limit = parse_count(limit).map_err(|_| CommandError::text("ERR LIMIT can't be negative"))?;
                options = rest;
            } else {
                return Err(CommandError::SYNTAX);
            }
        }
        Ok(())
    }

    /// What a member of `set` contributes to the aggregate. It is NaN for an infinite score and a weight of 0, or the
    /// reverse.
    fn weighted(&self, set: Elements<'_>, score: f64, weight: f64) -> f64 {
        if matches!(self.aggregate, Aggregate::Count) { weight } else { score_in(set, score) * weight }
    }

    /// The cost of the members, with their sorting.
    fn cost(&self, sets: &[Source<'_>]) -> Cost {
        let cost = self.operation.cost(sets);
        Cost { work: cost.work.saturating_add(cost.returned * SORT_WORK), ..cost }
    }

    /// Computes the resulting members and scores, unsorted.
    fn members<'c>(&self, sets: &[Source<'c>], stepper: &Stepper<'_>) -> Members<'c> {
        // With room for the most members, the vector is never copied. Its unused pages cost nothing.
        let mut found = Members::with_capacity(self.operation.cost(sets).returned);
        match self.operation {
            Operation::Union => self.unite(&self.by_size(sets), &mut found, stepper),
            Operation::Intersection if sets.iter().any(|set| set.as_elements().is_none()) => {}
            Operation::Intersection => self.intersect(&self.by_size(sets), &mut found, stepper),
            Operation::Difference => subtract(sets, &mut found, stepper),
        }
        found
    }

    /// The sets that exist, with their weights, smallest first. Redis aggregates in this order, and the order decides a
    /// sum's rounding and what becomes of opposite infinities.
    fn by_size<'c>(&self, sets: &[Source<'c>]) -> Vec<(Elements<'c>, f64)> {
        let mut sets: Vec<_> =
            sets.iter().zip(&self.weights).filter_map(|(set, weight)| Some((set.as_elements()?, *weight))).collect();
        sets.sort_by_key(|(set, _)| set.len(0));
        sets
    }

    fn unite<'c>(&self, sets: &[(Elements<'c>, f64)], found: &mut Members<'c>, stepper: &Stepper<'_>) {
        let Some(((largest, largest_weight), others)) = sets.split_last() else { return };
        // The largest set comes last, so none of its members needs a place in the index.
        let mut index = SplitIndex::new(others.iter().map(|(set, _)| set.len(0)).sum(), stepper);
        let hasher = DefaultHashBuilder::default();
        for (set, weight) in others {
            each_scored(*set, |name, score| {
                stepper.look_up(name);
                let (score, hash) = (number_or_zero(self.weighted(*set, score, *weight)), hasher.hash_one(name));
                let rehash = |at: &usize| hasher.hash_one(found[*at].0);
                match index.part(hash).entry(hash, |at| found[*at].0 == name, rehash) {
                    Entry::Occupied(at) => found[*at.get()].1 = self.aggregate.of(found[*at.get()].1, score),
                    Entry::Vacant(vacant) => {
                        vacant.insert(found.len());
                        found.push((name, score));
                    }
                }
            });
        }
        each_scored(*largest, |name, score| {
            stepper.look_up(name);
            let (score, hash) =
                (number_or_zero(self.weighted(*largest, score, *largest_weight)), hasher.hash_one(name));
            match index.part(hash).find(hash, |at| found[*at].0 == name) {
                Some(at) => found[*at].1 = self.aggregate.of(found[*at].1, score),
                None => found.push((name, score)),
            }
        });
        index.free(stepper);
    }

    fn intersect<'c>(&self, sets: &[(Elements<'c>, f64)], found: &mut Members<'c>, stepper: &Stepper<'_>) {
        let Some(((smallest, weight), others)) = sets.split_first() else { return };
        smallest.each(0, |member| {
            stepper.spend(1);
            // As in Redis, only the first score becomes 0 if it is NaN.
            let first = number_or_zero(self.weighted(*smallest, member.score(), *weight));
            let score = others.iter().try_fold(first, |total, (set, weight)| {
                stepper.look_up(member.name);
                Some(self.aggregate.of(total, self.weighted(*set, set.get(member.name, 0)?.score(), *weight)))
            });
            found.extend(score.map(|score| (member.name, score)));
        });
    }
}

fn subtract<'c>(sets: &[Source<'c>], found: &mut Members<'c>, stepper: &Stepper<'_>) {
    let Some(first) = sets[0].as_elements() else { return };
    first.each(0, |member| {
        if is_in_none(&sets[1..], member.name, stepper) {
            found.push((member.name, score_in(first, member.score())));
        }
    });
}

/// Visits the members of a sorted set by rank, which leaves the result partly sorted, or those of a plain set.
fn each_scored<'c>(set: Elements<'c>, mut each: impl FnMut(&'c [u8], f64)) {
    if set.kind() == Type::Set {
        set.each(0, |member| each(member.name, 1.0));
    } else {
        set.ranked(0..set.len(0), false, each);
    }
}

/// A member's score, which is 1 in a plain set.
fn score_in(set: Elements<'_>, score: f64) -> f64 {
    if set.kind() == Type::Set { 1.0 } else { score }
}

pub(crate) const ZUNION: Spec = Spec {
    name: "zunion",
    arity: -3,
    syntax: "numkeys key [key ...] [WEIGHTS weight [weight ...]] [AGGREGATE <aggregate: SUM | MIN | MAX | COUNT>] \
             [WITHSCORES]",
    flags: flag::READONLY | flag::MOVABLEKEYS | flag::EXPENSIVE,
    keys: Keys::counted(1, 1, ACCESS_READ),
    since: "6.2.0",
    summary: "Returns the union of sorted sets.",
    complexity: "O(N)+O(M*log(M)) where N is the total number of members and M the size of the result",
    ..READ
};

pub(crate) fn zunion(dataset: &mut Dataset, call: &Call<'_>, reply: &mut Reply<'_>) -> Result<(), CommandError> {
    reply_combined(dataset, call, Operation::Union, reply)
}

pub(crate) const ZINTER: Spec = Spec {
    name: "zinter",
    summary: "Returns the intersection of sorted sets.",
    complexity: "O(N*K)+O(M*log(M)) where N is the size of the smallest of K sets and M the size of the result",
    ..ZUNION
};

pub(crate) fn zinter(dataset: &mut Dataset, call: &Call<'_>, reply: &mut Reply<'_>) -> Result<(), CommandError> {
    reply_combined(dataset, call, Operation::Intersection, reply)
}

pub(crate) const ZDIFF: Spec = Spec {
    name: "zdiff",
    syntax: "numkeys key [key ...] [WITHSCORES]",
    summary: "Returns the members of the first sorted set that are in none of the others.",
    complexity: "O(N*K)+O(M*log(M)) where N is the size of the first of K sets and M the size of the result",
    ..ZUNION
};

pub(crate) fn zdiff(dataset: &mut Dataset, call: &Call<'_>, reply: &mut Reply<'_>) -> Result<(), CommandError> {
    reply_combined(dataset, call, Operation::Difference, reply)
}

fn reply_combined(
    dataset: &mut Dataset,
    call: &Call<'_>,
    operation: Operation,
    reply: &mut Reply<'_>,
) -> Result<(), CommandError> {
    let (query, sets) = Query::parse(dataset, call, call.args_from(1), operation, Purpose::Return)?;
    reply_in_steps(reply, &sets, query.cost(&sets), move |sets, out| {
        let mut members = query.members(sets, out.stepper);
        sort_members(&mut members, out.stepper);
        begin_pairs(out, members.len(), query.with_scores);
        members.into_iter().try_for_each(|(name, score)| {
            out.stepper.look_up(name);
            reply_scored(out, name, score, query.with_scores);
            out.check(REPLY_TOO_LARGE)
        })
    })
}

pub(crate) const ZUNIONSTORE: Spec = Spec {
    name: "zunionstore",
    arity: -4,
    syntax: "destination numkeys key [key ...] [WEIGHTS weight [weight ...]] \
             [AGGREGATE <aggregate: SUM | MIN | MAX | COUNT>]",
    flags: flag::WRITE | flag::DENYOOM | flag::MOVABLEKEYS | flag::EXPENSIVE,
    keys: Keys::stored_counted(ACCESS_OVERWRITE, ACCESS_READ),
    events: EventNames::stored("zunionstore"),
    since: "2.0.0",
    summary: "Stores the union of sorted sets and returns its size.",
    may_be_long: Some(|_, bytes| bytes >= LONG_BUILD_BYTES),
    ..ZUNION
};

pub(crate) fn zunionstore(dataset: &mut Dataset, call: &Call<'_>, reply: &mut Reply<'_>) -> Result<(), CommandError> {
    store(dataset, call, Operation::Union, reply)
}

pub(crate) const ZINTERSTORE: Spec = Spec {
    name: "zinterstore",
    events: EventNames::stored("zinterstore"),
    summary: "Stores the intersection of sorted sets and returns its size.",
    complexity: ZINTER.complexity,
    ..ZUNIONSTORE
};

pub(crate) fn zinterstore(dataset: &mut Dataset, call: &Call<'_>, reply: &mut Reply<'_>) -> Result<(), CommandError> {
    store(dataset, call, Operation::Intersection, reply)
}

pub(crate) const ZDIFFSTORE: Spec = Spec {
    name: "zdiffstore",
    syntax: "destination numkeys key [key ...]",
    events: EventNames::stored("zdiffstore"),
    since: "6.2.0",
    summary: "Stores the difference of sorted sets and returns its size.",
    complexity: ZDIFF.complexity,
    ..ZUNIONSTORE
};

pub(crate) fn zdiffstore(dataset: &mut Dataset, call: &Call<'_>, reply: &mut Reply<'_>) -> Result<(), CommandError> {
    store(dataset, call, Operation::Difference, reply)
}

fn store(
    dataset: &mut Dataset,
    call: &Call<'_>,
    operation: Operation,
    reply: &mut Reply<'_>,
) -> Result<(), CommandError> {
    let (builder, steps) = (dataset.builder(Type::SortedSet), dataset.steps(call));
    let (query, sets) = Query::parse(dataset, call, call.args_from(2), operation, Purpose::Store)?;
    let work = query.cost(&sets).work;
    let built =
        steps.compute(&sets, work, move |sets, stepper| builder.sorted(query.members(sets, stepper), stepper))?;
    reply.integer(dataset.store_built(&call.key(), built)? as i64);
    Ok(())
}

pub(crate) const ZINTERCARD: Spec = Spec {
    name: "zintercard",
    syntax: "numkeys key [key ...] [LIMIT limit]",
    since: "7.0.0",
    summary: "Returns the size of the intersection of sorted sets.",
    complexity: "O(N*K) where N is the size of the smallest set and K the number of sets",
    ..ZUNION
};

pub(crate) fn zintercard(dataset: &mut Dataset, call: &Call<'_>, reply: &mut Reply<'_>) -> Result<(), CommandError> {
    let (query, sets) = Query::parse(dataset, call, call.args_from(1), Operation::Intersection, Purpose::Count)?;
    reply_common_count(&sets, query.limit, reply)
}

#[cfg(test)]
mod tests {
    use rig::check;

    #[test]
    fn sorted_sets_are_united_intersected_and_subtracted() {
        check(&[
            ("ZADD a 1 x 2 y 3 z", ":3"),
            ("ZADD b 10 y 20 z 30 w", ":3"),
            ("SADD s x z", ":2"),
            ("ZUNION 2 a b WITHSCORES", "['x' '1' 'y' '12' 'z' '23' 'w' '30']"),
            ("ZUNION 2 a s WITHSCORES", "['x' '2' 'y' '2' 'z' '4']"),
            ("ZUNION 2 a b WEIGHTS 2 -1 AGGREGATE MIN WITHSCORES", "['w' '-30' 'z' '-20' 'y' '-10' 'x' '2']"),
            ("ZINTER 2 a b WITHSCORES", "['y' '12' 'z' '23']"),
            ("ZINTER 3 a b s AGGREGATE max WITHSCORES", "['z' '20']"),
            ("ZINTER 2 a none", "[]"),
            ("ZDIFF 2 a b WITHSCORES", "['x' '1']"),
            ("ZDIFF 2 none a", "[]"),
            ("ZINTERCARD 2 a b", ":2"),
            ("ZINTERCARD 2 a b LIMIT 1", ":1"),
            ("ZUNIONSTORE d 2 a b", ":4"),
            ("ZRANGE d 0 -1", "['x' 'y' 'z' 'w']"),
            ("ZINTERSTORE a 2 a b WEIGHTS 1 0.5", ":2"),
            ("ZRANGE a 0 -1 WITHSCORES", "['y' '7' 'z' '13']"),
            ("ZDIFFSTORE a 2 a b", ":0"),
            ("EXISTS a", ":0"),
            ("ZADD p inf m", ":1"),
            ("ZADD n -inf m", ":1"),
            ("ZUNION 2 p n WITHSCORES", "['m' '0']"),
            ("ZUNION 0 a", "-ERR at least 1 input key is needed for 'zunion' command"),
            ("ZUNIONSTORE d 0 a", "-ERR at least 1 input key is needed for 'zunionstore' command"),
            ("ZUNION 3 a b", "-ERR syntax error"),
            ("ZUNION 1 a WEIGHTS x", "-ERR weight value is not a float"),
            ("ZDIFF 1 a WEIGHTS 1", "-ERR syntax error"),
            ("ZUNIONSTORE d 1 a WITHSCORES", "-ERR syntax error"),
            ("ZINTERCARD 1 a LIMIT -1", "-ERR LIMIT can't be negative"),
            ("COMMAND GETKEYS ZUNIONSTORE d 2 a b WEIGHTS 1 2", "['d' 'a' 'b']"),
        ]);
    }

    /// The expected replies are Valkey's.
    #[test]
    fn infinite_scores_and_weights_are_aggregated_from_the_smallest_set_on() {
        check(&[
            ("ZADD one 5 m", ":1"),
            ("ZADD two inf m 0 a", ":2"),
            ("ZADD three -inf m 0 a 0 b", ":3"),
            ("ZINTER 2 one two WEIGHTS 1 0 WITHSCORES", "['m' '0']"),
            ("ZINTER 2 one two WEIGHTS 1 0 AGGREGATE MIN WITHSCORES", "['m' '5']"),
            ("ZINTER 2 one two WEIGHTS -1 0 AGGREGATE MAX WITHSCORES", "['m' '-5']"),
            ("ZINTER 2 two three WEIGHTS 1 inf AGGREGATE MAX WITHSCORES", "['a' '0' 'm' 'inf']"),
            ("ZUNION 2 one two WEIGHTS 1 0 WITHSCORES", "['a' '0' 'm' '5']"),
            ("ZUNIONSTORE d 3 three two one", ":3"),
            ("ZSCORE d m", "'0'"),
            ("ZUNIONSTORE d 3 three two one WEIGHTS 1 1 inf", ":3"),
            ("ZSCORE d m", "'0'"),
        ]);
    }

    #[test]
    fn aggregate_count_sums_the_weights_of_the_sets_containing_a_member() {
        check(&[
            ("ZADD x 10 a 20 b", ":2"),
            ("ZADD y 50 a", ":1"),
            ("ZUNIONSTORE z 2 x y WEIGHTS 2 3 AGGREGATE COUNT", ":2"),
            ("ZRANGE z 0 -1 WITHSCORES", "['b' '2' 'a' '5']"),
            ("ZINTER 2 x y AGGREGATE COUNT WITHSCORES", "['a' '2']"),
        ]);
    }
}
