//! Sorted set commands that add, look up, remove and pop members.

pub(crate) mod algebra;
pub(crate) mod range;

use std::ops::Range;

use hashbrown::HashMap;
use interface::spec::{
    ACCESS_DELETE, ACCESS_METADATA, ACCESS_MODIFY, ACCESS_READ, ACCESS_TAKE, ACCESS_UPDATE, Keys, Spec, category, flag,
};
use interface::steps::{Cost, reply_in_steps};
use interface::text::number;
use interface::{Call, CommandError, Dataset, with_names};
use item::Key;
use keyspace::{Built, EditOp, Elements, EventNames, LOOKUP_WORK, Lifetime, Outcome, Score, Source, Type};
use l1::Value;
use protocol::{Arg, Reply, Version};

use crate::collection::{count_is_long, parse_count, parse_mpop, reply_random, reply_scan};

pub(crate) const NOT_A_FLOAT: CommandError = CommandError::text("ERR value is not a valid float");

/// The options of ZADD, which control when a score changes and what is returned.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct ZaddOptions {
    /// NX.
    pub only_new: bool,
    /// XX.
    pub only_existing: bool,
    /// GT.
    only_greater: bool,
    /// LT.
    only_less: bool,
    /// INCR.
    increments: bool,
    /// CH.
    pub counts_changes: bool,
}

impl ZaddOptions {
    /// Records `word` and returns whether it is an option.
    pub fn take(&mut self, word: &[u8]) -> bool {
        let options: [(&[u8], &mut bool); 6] = [
            (b"nx", &mut self.only_new),
            (b"xx", &mut self.only_existing),
            (b"gt", &mut self.only_greater),
            (b"lt", &mut self.only_less),
            (b"incr", &mut self.increments),
            (b"ch", &mut self.counts_changes),
        ];
        let found = options.into_iter().find(|(name, _)| word.eq_ignore_ascii_case(name));
        found.map(|(_, option)| *option = true).is_some()
    }

    fn check(self, pair_count: usize) -> Result<(), CommandError> {
        if self.only_new && self.only_existing {
            return Err(CommandError::text("ERR XX and NX options at the same time are not compatible"));
        }
        if [self.only_new, self.only_greater, self.only_less].into_iter().filter(|option| *option).count() > 1 {
            return Err(CommandError::text("ERR GT, LT, and/or NX options at the same time are not compatible"));
        }
        if self.increments && pair_count > 1 {
            return Err(CommandError::text("ERR INCR option supports a single increment-element pair"));
        }
        Ok(())
    }

    /// Returns the new score, or `None` if the options forbid the update.
    fn score(self, old: Option<f64>, score: f64) -> Result<Option<f64>, CommandError> {
        let Some(old) = old else { return Ok((!self.only_existing).then_some(score)) };
        let new = if self.increments { old + score } else { score };
        if self.only_new {
            return Ok(None);
        }
        if new.is_nan() {
            return Err(CommandError::text("ERR resulting score is not a number (NaN)"));
        }
        let is_skipped = self.only_less && new >= old || self.only_greater && new <= old;
        Ok((!is_skipped).then_some(new))
    }
}

/// Base spec of the commands that read a sorted set.
pub(crate) const READ: Spec = Spec {
    arity: 3,
    syntax: "key member",
    flags: flag::READONLY | flag::FAST | flag::COPY_READABLE,
    categories: category::SORTED_SET,
    keys: Keys::one(ACCESS_READ),
    group: "sorted-set",
    since: "1.2.0",
    ..Spec::PLAIN
};

pub(crate) const ZADD: Spec = Spec {
    name: "zadd",
    arity: -4,
    syntax: "key [condition: NX | XX] [comparison: GT | LT] [change: CH] [increment: INCR] \
             score member [score member ...]",
    flags: flag::WRITE | flag::DENYOOM | flag::FAST,
    keys: Keys::one(ACCESS_UPDATE),
    events: EventNames::stored("zadd"),
    summary: "Adds members to a sorted set or updates their scores, and returns the number added.",
    complexity: "O(N*log(M)) where N is the number of members given and M the size of the sorted set",
    ..READ
};

pub(crate) fn zadd(dataset: &mut Dataset, call: &Call<'_>, reply: &mut Reply<'_>) -> Result<(), CommandError> {
    let (mut options, mut args) = (ZaddOptions::default(), call.args_from(2));
    while let [word, rest @ ..] = args
        && options.take(word.bytes())
    {
        args = rest;
    }
    let (pairs, odd) = args.as_chunks::<2>();
    if pairs.is_empty() || !odd.is_empty() {
        return Err(CommandError::SYNTAX);
    }
    options.check(pairs.len())?;
    if options.increments {
        dataset.set_event_name("zincr");
        return add(dataset, call, options, &pairs[0], reply);
    }
    let outcome = if options == (ZaddOptions { counts_changes: options.counts_changes, ..ZaddOptions::default() }) {
        with_scores(pairs, |scores| put(dataset, call, scores))??
    } else {
        let scores: Result<Vec<_>, CommandError> =
            pairs.iter().map(|pair| Ok((pair[1].bytes(), score_of(&pair[0])?))).collect();
        put_with_options(dataset, call, options, &scores?)?.0
    };
    reply.integer(if options.counts_changes { outcome.changed } else { outcome.added } as i64);
    Ok(())
}

pub(crate) const ZINCRBY: Spec = Spec {
    name: "zincrby",
    arity: 4,
    syntax: "key increment member",
    keys: Keys::one(ACCESS_MODIFY),
    events: EventNames::stored("zincr"),
    summary: "Increments the score of a member and returns the new score.",
    complexity: "O(log(N)) where N is the number of members",
    ..ZADD
};

pub(crate) fn zincrby(dataset: &mut Dataset, call: &Call<'_>, reply: &mut Reply<'_>) -> Result<(), CommandError> {
    let (pairs, _) = call.args_from(2).as_chunks::<2>();
    add(dataset, call, ZaddOptions { increments: true, ..ZaddOptions::default() }, &pairs[0], reply)
}

fn add(
    dataset: &mut Dataset,
    call: &Call<'_>,
    options: ZaddOptions,
    [amount, name]: &[Arg<'_>; 2],
    reply: &mut Reply<'_>,
) -> Result<(), CommandError> {
    match put_one(dataset, call, options, name.bytes(), score_of(amount)?)?.1 {
        Some(score) => reply.double(score),
        None => reply.null(),
    }
    Ok(())
}

fn score_of(arg: &Arg<'_>) -> Result<f64, CommandError> {
    number::parse_float(arg.bytes()).ok_or(NOT_A_FLOAT)
}

/// Parses `score member` pairs and passes them to `then` as a slice. A single pair needs no allocation.
fn with_scores<T>(pairs: &[[Arg<'_>; 2]], then: impl FnOnce(&[(&[u8], Score)]) -> T) -> Result<T, CommandError> {
    if let [[score, name]] = pairs {
        return Ok(then(&[(name.bytes(), Score::new(score_of(score)?))]));
    }
    let scores: Result<Vec<_>, CommandError> =
        pairs.iter().map(|[score, name]| Ok((name.bytes(), Score::new(score_of(score)?)))).collect();
    Ok(then(&scores?))
}

fn put(dataset: &mut Dataset, call: &Call<'_>, scores: &[(&[u8], Score)]) -> Result<Outcome, CommandError> {
    let mut edit = |elements: &[(&[u8], Value<'_>)]| {
        dataset.edit(&call.key(), Type::SortedSet, EditOp::Put { elements, lifetime: Lifetime::Forever })
    };
    match scores {
        [(name, score)] => edit(&[(name, Value::Inline(score.as_bytes()))]),
        _ => edit(&scores.iter().map(|(name, score)| (*name, Value::Inline(score.as_bytes()))).collect::<Vec<_>>()),
    }
}

/// Applies the updates that `options` allow. Returns the counts and the last pair's new score.
pub(crate) fn put_with_options(
    dataset: &mut Dataset,
    call: &Call<'_>,
    options: ZaddOptions,
    scores: &[(&[u8], f64)],
) -> Result<(Outcome, Option<f64>), CommandError> {
    if let [(name, score)] = scores {
        return put_one(dataset, call, options, name, *score);
    }
    let members = dataset.elements_to_change(&call.key(), Type::SortedSet)?;
    let (mut outcome, mut last) = (Outcome::default(), None);
    let (mut changed, mut puts) = (HashMap::new(), Vec::new());
    for (name, score) in scores {
        let stored = || members.and_then(|members| members.get(name, 0)).map(|member| member.score());
        let old = changed.get(name).copied().or_else(stored);
        last = options.score(old, *score)?;
        if let Some(new) = last
            && old != last
        {
            outcome.added += usize::from(old.is_none());
            outcome.changed += 1;
            changed.insert(*name, new);
            puts.push((*name, Score::new(new)));
        }
    }
    if puts.is_empty() {
        dataset.touch(&call.key());
    } else {
        put(dataset, call, &puts)?;
    }
    Ok((outcome, last))
}

/// Like `put_with_options` for one member, without allocating.
fn put_one(
    dataset: &mut Dataset,
    call: &Call<'_>,
    options: ZaddOptions,
    name: &[u8],
    score: f64,
) -> Result<(Outcome, Option<f64>), CommandError> {
    let members = dataset.elements_to_change(&call.key(), Type::SortedSet)?;
    let old = members.and_then(|members| members.get(name, 0)).map(|member| member.score());
    let new = options.score(old, score)?;
    match new {
        Some(score) if old != new => Ok((put(dataset, call, &[(name, Score::new(score))])?, new)),
        Some(_) | None => {
            dataset.touch(&call.key());
            Ok((Outcome::default(), new))
        }
    }
}

pub(crate) const ZREM: Spec = Spec {
    name: "zrem",
    arity: -3,
    syntax: "key member [member ...]",
    flags: flag::WRITE | flag::FAST,
    keys: Keys::one(ACCESS_DELETE),
    events: EventNames::stored("zrem"),
    summary: "Removes members and returns the number removed. Deletes the key if none remain.",
    ..ZADD
};

pub(crate) fn zrem(dataset: &mut Dataset, call: &Call<'_>, reply: &mut Reply<'_>) -> Result<(), CommandError> {
    let outcome =
        with_names(call.args_from(2), |names| dataset.edit(&call.key(), Type::SortedSet, EditOp::Remove(names)))?;
    reply.integer(outcome.removed as i64);
    Ok(())
}

pub(crate) const ZCARD: Spec = Spec {
    name: "zcard",
    arity: 2,
    syntax: "key",
    keys: Keys::one(ACCESS_METADATA),
    summary: "Returns the number of members in a sorted set.",
    ..READ
};

pub(crate) fn zcard(dataset: &mut Dataset, call: &Call<'_>, reply: &mut Reply<'_>) -> Result<(), CommandError> {
    let members = dataset.elements(&call.key(), Type::SortedSet)?;
    reply.integer(members.map_or(0, |members| members.len(0)) as i64);
    Ok(())
}

pub(crate) const ZSCORE: Spec = Spec { name: "zscore", summary: "Returns the score of a member.", ..READ };

pub(crate) fn zscore(dataset: &mut Dataset, call: &Call<'_>, reply: &mut Reply<'_>) -> Result<(), CommandError> {
    match dataset.elements(&call.key(), Type::SortedSet)?.and_then(|members| members.get(call.arg(2), 0)) {
        Some(member) => reply.double(member.score()),
        None => reply.null(),
    }
    Ok(())
}

pub(crate) const ZMSCORE: Spec = Spec {
    name: "zmscore",
    arity: -3,
    syntax: "key member [member ...]",
    since: "6.2.0",
    summary: "Returns the scores of members, with null for each missing member.",
    complexity: "O(N) where N is the number of members",
    ..READ
};

pub(crate) fn zmscore(dataset: &mut Dataset, call: &Call<'_>, reply: &mut Reply<'_>) -> Result<(), CommandError> {
    let members = dataset.elements(&call.key(), Type::SortedSet)?;
    let names = call.args_from(2);
    reply.array(names.len());
    for name in names {
        match members.and_then(|members| members.get(name.bytes(), 0)) {
            Some(member) => reply.double(member.score()),
            None => reply.null(),
        }
    }
    Ok(())
}

pub(crate) const ZRANK: Spec = Spec {
    name: "zrank",
    arity: -3,
    syntax: "key member [WITHSCORE]",
    since: "2.0.0",
    summary: "Returns the rank of a member, by ascending score.",
    complexity: "O(log(N)) where N is the number of members",
    ..READ
};

pub(crate) fn zrank(dataset: &mut Dataset, call: &Call<'_>, reply: &mut Reply<'_>) -> Result<(), CommandError> {
    reply_rank(dataset, call, false, reply)
}

pub(crate) const ZREVRANK: Spec =
    Spec { name: "zrevrank", summary: "Returns the rank of a member, by descending score.", ..ZRANK };

pub(crate) fn zrevrank(dataset: &mut Dataset, call: &Call<'_>, reply: &mut Reply<'_>) -> Result<(), CommandError> {
    reply_rank(dataset, call, true, reply)
}

fn reply_rank(
    dataset: &mut Dataset,
    call: &Call<'_>,
    is_reversed: bool,
    reply: &mut Reply<'_>,
) -> Result<(), CommandError> {
    let with_score = match call.args_from(3) {
        [] => false,
        [word] if word.bytes().eq_ignore_ascii_case(b"withscore") => true,
        [_] => return Err(CommandError::SYNTAX),
        _ => return Err(CommandError::arity(call.command)),
    };
    let name = call.arg(2);
    let members = dataset.elements(&call.key(), Type::SortedSet)?;
    let found = members.and_then(|members| Some((members, members.get(name, 0)?.score())));
    let Some((members, score)) = found else {
        if with_score {
            reply.null_array()
        } else {
            reply.null()
        }
        return Ok(());
    };
    let rank = members.rank_of(name, score);
    if with_score {
        reply.array(2);
    }
    reply.integer(if is_reversed { members.len(0) - 1 - rank } else { rank } as i64);
    if with_score {
        reply.double(score);
    }
    Ok(())
}

pub(crate) const ZSCAN: Spec = Spec {
    name: "zscan",
    arity: -3,
    syntax: "key cursor [MATCH pattern] [COUNT count] [NOSCORES]",
    flags: flag::READONLY | flag::COPY_READABLE,
    tips: &["nondeterministic_output"],
    since: "2.8.0",
    summary: "Iterates over the members of a sorted set with a cursor.",
    complexity: "O(1) per call. O(N) for a full iteration, where N is the number of members.",
    ..READ
};

pub(crate) fn zscan(dataset: &mut Dataset, call: &Call<'_>, reply: &mut Reply<'_>) -> Result<(), CommandError> {
    reply_scan(dataset, call, Type::SortedSet, reply)
}

pub(crate) const ZRANDMEMBER: Spec = Spec {
    name: "zrandmember",
    arity: -2,
    syntax: "key [options: count [WITHSCORES]]",
    since: "6.2.0",
    summary: "Returns random members of a sorted set. A negative count allows duplicates.",
    complexity: "O(N) where N is the number of members returned",
    ..ZSCAN
};

pub(crate) fn zrandmember(dataset: &mut Dataset, call: &Call<'_>, reply: &mut Reply<'_>) -> Result<(), CommandError> {
    reply_random(dataset, call, Type::SortedSet, reply)
}

/// The base of BZPOPMIN's spec.
pub const ZPOPMIN: Spec = Spec {
    name: "zpopmin",
    arity: -2,
    syntax: "key [count]",
    keys: Keys::one(ACCESS_TAKE),
    events: EventNames::stored("zpopmin"),
    since: "5.0.0",
    summary: "Removes and returns the members with the lowest scores.",
    may_be_long: Some(count_is_long),
    ..ZREM
};

pub(crate) fn zpopmin(dataset: &mut Dataset, call: &Call<'_>, reply: &mut Reply<'_>) -> Result<(), CommandError> {
    reply_popped(dataset, call, false, reply)
}

/// The base of BZPOPMAX's spec.
pub const ZPOPMAX: Spec = Spec {
    name: "zpopmax",
    events: EventNames::stored("zpopmax"),
    summary: "Removes and returns the members with the highest scores.",
    ..ZPOPMIN
};

pub(crate) fn zpopmax(dataset: &mut Dataset, call: &Call<'_>, reply: &mut Reply<'_>) -> Result<(), CommandError> {
    reply_popped(dataset, call, true, reply)
}

fn reply_popped(
    dataset: &mut Dataset,
    call: &Call<'_>,
    is_max: bool,
    reply: &mut Reply<'_>,
) -> Result<(), CommandError> {
    let count = match call.args_from(2) {
        [] => None,
        [count] => Some(parse_count(count)?),
        _ => return Err(CommandError::SYNTAX),
    };
    // Without a count, the reply is flat even in RESP3.
    let is_nested = count.is_some() && reply.version() == Version::Resp3;
    let begin = |reply: &mut Reply<'_>, found: usize| reply.array(if is_nested { found } else { found * 2 });
    if !pop(dataset, call, &call.key(), Pop { count: count.unwrap_or(1), is_max, is_nested }, reply, begin)? {
        reply.array(0);
    }
    Ok(())
}

/// What to pop.
#[derive(Clone, Copy)]
pub struct Pop {
    /// The most members to pop.
    pub count: usize,
    /// The members with the highest scores instead of the lowest.
    pub is_max: bool,
    /// Each member and its score form an array.
    pub is_nested: bool,
}

/// Pops members and writes them to `reply`. `begin` receives their number and writes the header. Returns false if the
/// key does not exist.
pub fn pop(
    dataset: &mut Dataset,
    call: &Call<'_>,
    key: &Key<'_>,
    Pop { count, is_max, is_nested }: Pop,
    reply: &mut Reply<'_>,
    begin: impl FnOnce(&mut Reply<'_>, usize),
) -> Result<bool, CommandError> {
    let Some(members) = dataset.elements_to_change(key, Type::SortedSet)? else { return Ok(false) };
    let (len, count) = (members.len(0), count.min(members.len(0)));
    let (start, end) = if is_max { (len - count, len) } else { (0, count) };
    let rest = prepare_removal(dataset, call, members, start..end)?;
    begin(reply, count);
    let cost = Cost { work: 2 * count, ..Cost::of(count) };
    reply_in_steps(reply, &[Source::Ranks(members)], cost, move |sources, out| {
        sources[0].elements().ranked(start..end, is_max, |name, score| {
            if is_nested {
                out.array(2);
            }
            out.bulk(name);
            out.double(score);
            // A pop is not refused for the size of its reply.
            out.has_room();
        });
        Ok(())
    })?;
    dataset.set_event_name(if is_max { "zpopmax" } else { "zpopmin" });
    remove_ranks(dataset, key, start..end, len, rest)?;
    Ok(true)
}

/// What removing a range leaves of a sorted set, for `remove_ranks`. `Built::Empty` if the removal is quick.
fn prepare_removal(
    dataset: &Dataset,
    call: &Call<'_>,
    members: Elements<'_>,
    ranks: Range<usize>,
) -> Result<Built, CommandError> {
    let (steps, work) = (dataset.steps(call), ranks.len() * LOOKUP_WORK);
    if steps.is_at_once(work) || ranks.len() == members.len(0) {
        return Ok(Built::Empty);
    }
    steps.compute(&[Source::Elements(members)], work, move |sources, stepper| {
        sources[0].elements().without(&EditOp::Splice { at: ranks.start, removed: ranks.len(), added: &[] }, stepper)
    })
}

/// Removes a range from a sorted set of length `len`, and deletes the key if it becomes empty.
fn remove_ranks(
    dataset: &mut Dataset,
    key: &Key<'_>,
    ranks: Range<usize>,
    len: usize,
    rest: Built,
) -> Result<(), CommandError> {
    if ranks.len() == len {
        dataset.remove_emptied(key)?;
    } else if !ranks.is_empty() {
        let change = EditOp::Splice { at: ranks.start, removed: ranks.len(), added: &[] };
        dataset.edit_prepared(key, Type::SortedSet, change, rest)?;
    }
    Ok(())
}

/// The base of BZMPOP's spec.
pub const ZMPOP: Spec = Spec {
    name: "zmpop",
    arity: -4,
    syntax: "numkeys key [key ...] <where: MIN | MAX> [COUNT count]",
    flags: flag::WRITE | flag::MOVABLEKEYS,
    keys: Keys::counted(1, 1, ACCESS_TAKE),
    since: "7.0.0",
    summary: "Removes and returns members from the first non-empty sorted set.",
    complexity: "O(K)+O(N*log(M)) where K is the number of keys, N the members popped and M the size of the \
                 sorted set",
    may_be_long: Some(count_is_long),
    ..ZPOPMIN
};

pub(crate) fn zmpop(dataset: &mut Dataset, call: &Call<'_>, reply: &mut Reply<'_>) -> Result<(), CommandError> {
    if !pop_first(dataset, call, 1, reply)?.1 {
        reply.null_array();
    }
    Ok(())
}

/// Implements ZMPOP on the arguments from `from` on. Returns the keys and whether anything was popped.
pub fn pop_first<'a>(
    dataset: &mut Dataset,
    call: &Call<'a>,
    from: usize,
    reply: &mut Reply<'_>,
) -> Result<(&'a [Arg<'a>], bool), CommandError> {
    let (keys, is_max, count) = parse_mpop(call, from, |word| match word.to_ascii_lowercase().as_slice() {
        b"min" => Ok(false),
        b"max" => Ok(true),
        _ => Err(CommandError::SYNTAX),
    })?;
    for name in keys {
        let key = dataset.key_of(call, name)?;
        if !dataset.shards.holds_slot(key.place.slot) {
            continue;
        }
        let begin = |reply: &mut Reply<'_>, found: usize| {
            reply.array(2);
            reply.bulk(name.bytes());
            reply.array(found);
        };
        if pop(dataset, call, &key, Pop { count, is_max, is_nested: true }, reply, begin)? {
            return Ok((keys, true));
        }
    }
    Ok((keys, false))
}

#[cfg(test)]
mod tests {
    use rig::{Rig, check};

    #[test]
    fn members_are_added_scored_and_removed() {
        check(&[
            ("ZADD z 2 b 1 a 3 c", ":3"),
            ("ZADD z 2.5 b 1 a 4 d", ":1"),
            ("ZADD z CH 1 a 0 b 9 e", ":2"),
            ("ZCARD z", ":5"),
            ("ZSCORE z b", "'0'"),
            ("ZSCORE z x", "nil"),
            ("ZSCORE none x", "nil"),
            ("ZMSCORE z a x c", "['1' nil '3']"),
            ("ZRANGE z 0 -1", "['b' 'a' 'c' 'd' 'e']"),
            ("ZRANK z a", ":1"),
            ("ZREVRANK z a", ":3"),
            ("ZRANK z a WITHSCORE", "[:1 '1']"),
            ("ZRANK z x", "nil"),
            ("ZRANK z a FOO", "-ERR syntax error"),
            ("ZREM z a x b", ":2"),
            ("ZSCAN z 0", "['0' ['c' '3' 'd' '4' 'e' '9']]"),
            ("ZSCAN z 0 MATCH [cd] NOSCORES", "['0' ['c' 'd']]"),
            ("TYPE z", "+zset"),
            ("OBJECT ENCODING z", "'listpack'"),
            ("ZREM z c d e", ":3"),
            ("EXISTS z", ":0"),
        ]);
    }

    #[test]
    fn zadd_options_control_which_scores_change() {
        check(&[
            ("ZADD z NX 1 a", ":1"),
            ("ZADD z NX 2 a 5 b", ":1"),
            ("ZADD z XX 2 a 2 x", ":0"),
            ("ZADD z XX CH 3 a 2 x", ":1"),
            ("ZADD z GT CH 2 a 9 b 1 c", ":2"),
            ("ZADD z LT CH 4 a 8 b", ":1"),
            ("ZRANGE z 0 -1 WITHSCORES", "['c' '1' 'a' '3' 'b' '8']"),
            ("ZADD z CH 5 n 6 n 6 n", ":2"),
            ("ZADD z NX CH 5 m 6 m", ":1"),
            ("ZSCORE z m", "'5'"),
            ("ZADD z INCR 1.5 a", "'4.5'"),
            ("ZADD z NX INCR 1 a", "nil"),
            ("ZADD z XX INCR 1 none", "nil"),
            ("ZADD z GT INCR -1 a", "nil"),
            ("ZINCRBY z 0.5 a", "'5'"),
            ("ZINCRBY new -2 a", "'-2'"),
            ("ZADD z NX XX 1 a", "-ERR XX and NX options at the same time are not compatible"),
            ("ZADD z GT LT 1 a", "-ERR GT, LT, and/or NX options at the same time are not compatible"),
            ("ZADD z INCR 1 a 2 b", "-ERR INCR option supports a single increment-element pair"),
            ("ZADD z 1 a 2", "-ERR syntax error"),
            ("ZADD z XX 1", "-ERR syntax error"),
        ]);
    }

    #[test]
    fn scores_are_numbers_and_may_be_infinite() {
        let error = "-ERR value is not a valid float";
        check(&[
            ("ZADD z inf a -inf b +Infinity c 1e2 d 0x10 e f g", error),
            ("ZADD z inf a -inf b +Infinity c 1e2 d -0.25 e", ":5"),
            ("ZRANGE z 0 -1 WITHSCORES", "['b' '-inf' 'e' '-0.25' 'd' '100' 'a' 'inf' 'c' 'inf']"),
            ("ZINCRBY z -inf a", "-ERR resulting score is not a number (NaN)"),
            ("ZADD z nan x", error),
            ("ZADD z 1 x '' y", error),
            ("ZADD z 1e999 x", error),
            ("ZINCRBY z x a", error),
            ("ZCARD z", ":5"),
            ("HELLO 3", "..."),
            ("ZSCORE z a", ",inf"),
        ]);
    }

    /// Redis keeps the sign of a zero only in a skip list.
    #[test]
    fn a_small_sorted_set_stores_negative_zero_as_zero() {
        let long = "m".repeat(100);
        check(&[
            ("ZADD z -0 a", ":1"),
            ("ZINCRBY z -0 b", "'-0'"),
            ("ZRANGE z 0 -1 WITHSCORES", "['a' '0' 'b' '0']"),
            ("ZUNIONSTORE d 1 z WEIGHTS -1", ":2"),
            ("ZSCORE d a", "'0'"),
            (&format!("ZADD large -0 {long}"), ":1"),
            (&format!("ZSCORE large {long}"), "'-0'"),
        ]);
    }

    #[test]
    fn the_lowest_and_highest_members_are_popped() {
        check(&[
            ("ZADD z 1 a 2 b 3 c 4 d 5 e", ":5"),
            ("ZPOPMIN z", "['a' '1']"),
            ("ZPOPMAX z 2", "['e' '5' 'd' '4']"),
            ("ZPOPMIN z 0", "[]"),
            ("ZPOPMIN z -1", "-ERR value is out of range, must be positive"),
            ("ZPOPMIN none", "[]"),
            ("ZMPOP 2 none z MAX", "['z' [['c' '3']]]"),
            ("ZMPOP 2 none z MIN COUNT 5", "['z' [['b' '2']]]"),
            ("EXISTS z", ":0"),
            ("ZMPOP 1 z MIN", "nil"),
            ("ZMPOP 0 z MIN", "-ERR numkeys should be greater than 0"),
            ("ZMPOP 1 z FOO", "-ERR syntax error"),
            ("ZMPOP 1 z MIN COUNT 0", "-ERR count should be greater than 0"),
            ("HELLO 3", "..."),
            ("ZADD z 1 a 2 b", ":2"),
            ("ZPOPMIN z", "['a' ,1]"),
            ("ZPOPMIN z 1", "[['b' ,2]]"),
        ]);
    }

    #[test]
    fn a_large_sorted_set_behaves_like_a_small_one() {
        let mut rig = Rig::new();
        let all: Vec<String> = (0..3000).map(|i| format!("{} m:{i:04}", i % 100)).collect();
        rig.check(&[
            (&format!("ZADD z {}", all.join(" ")), ":3000"),
            ("OBJECT ENCODING z", "'skiplist'"),
            ("ZRANK z m:0001", ":30"),
            ("ZREVRANK z m:0099", ":29"),
            ("ZPOPMIN z 2", "['m:0000' '0' 'm:0100' '0']"),
            ("ZRANGE z -2 -1", "['m:2899' 'm:2999']"),
            ("ZCOUNT z 0 (1", ":28"),
            ("ZADD z 50.5 m:0200", ":0"),
            ("ZRANGEBYSCORE z (50 (51 WITHSCORES", "['m:0200' '50.5']"),
            ("COPY z y", ":1"),
            ("ZREMRANGEBYSCORE z -inf 98", ":2968"),
            ("ZCARD y", ":2998"),
            ("ZCARD z", ":30"),
        ]);
    }

    #[test]
    fn a_key_of_another_type_is_rejected_and_unchanged() {
        const WRONG_TYPE: &str = "-WRONGTYPE Operation against a key holding the wrong kind of value";
        for command in [
            "ZADD k 1 a",
            "ZADD k NX 1 a",
            "ZINCRBY k 1 a",
            "ZREM k a",
            "ZCARD k",
            "ZSCORE k a",
            "ZMSCORE k a",
            "ZRANK k a",
            "ZPOPMIN k",
            "ZMPOP 2 none k MIN",
            "ZSCAN k 0",
            "ZRANDMEMBER k",
            "ZRANDMEMBER k 2",
            "ZRANGE k 0 -1",
            "ZRANGEBYLEX k - +",
            "ZRANGESTORE x k 0 -1",
            "ZCOUNT k 0 1",
            "ZLEXCOUNT k - +",
            "ZREMRANGEBYRANK k 0 1",
            "ZUNION 2 z k",
            "ZINTER 2 z k",
            "ZINTER 2 z k WEIGHTS x",
            "ZDIFF 2 z k",
            "ZINTERCARD 2 z k",
            "ZUNIONSTORE x 2 z k",
        ] {
            check(&[("HSET k a 1", ":1"), ("ZADD z 1 a", ":1"), (command, WRONG_TYPE), ("HGET k a", "'1'")]);
        }
    }
}
