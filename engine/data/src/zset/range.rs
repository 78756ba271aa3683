//! Sorted set range commands: ZRANGE and its older variants, ZRANGESTORE, ZCOUNT, ZLEXCOUNT and ZREMRANGEBY*.
//!
//! Every range is first converted to a range of ranks.

use std::ops::Range;

use interface::spec::{
    ACCESS_DELETE, ACCESS_OVERWRITE, ACCESS_READ, Keys, LONG_BUILD_BYTES, LONG_PASS_BYTES, Spec, flag,
};
use interface::steps::{Cost, reply_in_steps};
use interface::text::number;
use interface::{Call, CommandError, Dataset};
use keyspace::{Built, Elements, EventNames, LOOKUP_WORK, Source, Type};
use protocol::{Arg, Reply};

use crate::collection::{begin_pairs, continue_if, index_range, reply_scored};
use crate::zset::{READ, prepare_removal, remove_ranks};

const REPLY_TOO_LARGE: CommandError =
    CommandError::text("ERR reply exceeds the client-output-buffer-limit, ask for fewer members with LIMIT");

/// What a range's bounds refer to.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum By {
    Rank,
    Score,
    Name,
}

/// A score or name that bounds a range. An open bound is exclusive.
#[derive(Clone, Copy, Debug)]
struct Bound<T> {
    at: T,
    is_open: bool,
}

#[derive(Clone, Copy, Debug)]
enum NameBound<'a> {
    BeforeAll,
    AfterAll,
    At(Bound<&'a [u8]>),
}

/// A range as the client specified it.
#[derive(Clone, Copy, Debug)]
enum Span<'a> {
    Ranks(i64, i64),
    Scores(Bound<f64>, Bound<f64>),
    Names(NameBound<'a>, NameBound<'a>),
}

impl<'a> Span<'a> {
    fn parse(by: By, min: &'a [u8], max: &'a [u8]) -> Result<Span<'a>, CommandError> {
        Ok(match by {
            By::Rank => Span::Ranks(
                number::parse(min).ok_or(CommandError::NOT_INTEGER)?,
                number::parse(max).ok_or(CommandError::NOT_INTEGER)?,
            ),
            By::Score => {
                let end = |text: &[u8]| {
                    let is_open = text.first() == Some(&b'(');
                    let at = parse_score_bound(&text[usize::from(is_open)..])?;
                    Some(Bound { at, is_open })
                };
                let ends = end(min).zip(end(max));
                let (min, max) = ends.ok_or(CommandError::text("ERR min or max is not a float"))?;
                Span::Scores(min, max)
            }
            By::Name => {
                let end = |text: &'a [u8]| match text {
                    b"-" => Some(NameBound::BeforeAll),
                    b"+" => Some(NameBound::AfterAll),
                    [b'(', at @ ..] => Some(NameBound::At(Bound { at, is_open: true })),
                    [b'[', at @ ..] => Some(NameBound::At(Bound { at, is_open: false })),
                    _ => None,
                };
                let ends = end(min).zip(end(max));
                let (min, max) = ends.ok_or(CommandError::text("ERR min or max not valid string range item"))?;
                Span::Names(min, max)
            }
        })
    }

    /// Converts to ascending ranks. The indexes of a reversed rank range count from the last member.
    fn ranks(self, members: Elements<'_>, is_reversed: bool) -> Range<usize> {
        let (from, to) = match self {
            Span::Ranks(first, last) => {
                let len = members.len(0);
                let ranks = index_range(first, last, len);
                if is_reversed { (len - ranks.end, len - ranks.start) } else { (ranks.start, ranks.end) }
            }
            Span::Scores(min, max) => (
                members.rank_by_score(|score| score < min.at || min.is_open && score == min.at),
                members.rank_by_score(|score| score < max.at || !max.is_open && score == max.at),
            ),
            Span::Names(min, max) => {
                let below = |end: NameBound<'_>, is_min: bool| {
                    members.rank(|_, name| match end {
                        NameBound::BeforeAll => false,
                        NameBound::AfterAll => true,
                        NameBound::At(Bound { at, is_open }) => name < at || name == at && is_open == is_min,
                    })
                };
                (below(min, true), below(max, false))
            }
        };
        from..to.max(from)
    }
}

/// Parses a bound. Unlike a score, it may be empty, which means 0, or too large, which means infinity.
fn parse_score_bound(text: &[u8]) -> Option<f64> {
    if text.is_empty() {
        return Some(0.0);
    }
    number::parse_float(text).or_else(|| std::str::from_utf8(text).ok()?.parse().ok().filter(|at: &f64| !at.is_nan()))
}

/// A range and its options.
#[derive(Clone, Copy, Debug)]
struct Query<'a> {
    span: Span<'a>,
    is_reversed: bool,
    with_scores: bool,
    /// LIMIT: the offset and the count. A negative count means no limit.
    limit: Option<(i64, i64)>,
}

impl<'a> Query<'a> {
    /// Parses the bounds and options. If the command implies `by` or `is_reversed`, the matching option is rejected.
    fn parse(
        args: &'a [Arg<'a>],
        mut by: Option<By>,
        mut is_reversed: Option<bool>,
        stores: bool,
    ) -> Result<Query<'a>, CommandError> {
        let [min, max, options @ ..] = args else { return Err(CommandError::SYNTAX) };
        let (mut with_scores, mut limit, mut options) = (false, None, options);
        while let [word, rest @ ..] = options {
            let is = |name: &str| word.bytes().eq_ignore_ascii_case(name.as_bytes());
            options = rest;
            if !stores && is("withscores") {
                with_scores = true;
            } else if is("limit")
                && let [offset, count, rest @ ..] = rest
            {
                let read = |arg: &Arg<'_>| number::parse(arg.bytes()).ok_or(CommandError::NOT_INTEGER);
                limit = Some((read(offset)?, read(count)?));
                options = rest;
            } else if is_reversed.is_none() && is("rev") {
                is_reversed = Some(true);
            } else if by.is_none() && is("bylex") {
                by = Some(By::Name);
            } else if by.is_none() && is("byscore") {
                by = Some(By::Score);
            } else {
                return Err(CommandError::SYNTAX);
            }
        }
        let (by, is_reversed) = (by.unwrap_or(By::Rank), is_reversed.unwrap_or(false));
        if by == By::Rank && limit.is_some_and(|(_, count)| count != -1) {
            return Err(CommandError::text(
                "ERR syntax error, LIMIT is only supported in combination with either BYSCORE or BYLEX",
            ));
        }
        if by == By::Name && with_scores {
            return Err(CommandError::text("ERR syntax error, WITHSCORES not supported in combination with BYLEX"));
        }
        let (min, max) = if is_reversed && by != By::Rank { (max, min) } else { (min, max) };
        let limit = limit.filter(|_| by != By::Rank);
        Ok(Query { span: Span::parse(by, min.bytes(), max.bytes())?, is_reversed, with_scores, limit })
    }

    fn ranks(&self, members: Elements<'_>) -> Range<usize> {
        let Range { mut start, mut end } = self.span.ranks(members, self.is_reversed);
        let Some((offset, count)) = self.limit else { return start..end };
        let Ok(offset) = usize::try_from(offset) else { return 0..0 };
        let offset = offset.min(end - start);
        let count = usize::try_from(count).unwrap_or(usize::MAX).min(end - start - offset);
        if self.is_reversed {
            end -= offset;
            start = end - count;
        } else {
            start += offset;
            end = start + count;
        }
        start..end
    }
}

pub(crate) const ZRANGE: Spec = Spec {
    name: "zrange",
    arity: -4,
    syntax: "key start stop [sortby: BYSCORE | BYLEX] [REV] [LIMIT offset count] [WITHSCORES]",
    flags: flag::READONLY | flag::COPY_READABLE,
    summary: "Returns a range of members by rank, score or lexicographic order.",
    complexity: "O(log(N)+M) where N is the size of the sorted set and M the number of members in the range",
    ..READ
};

pub(crate) fn zrange(dataset: &mut Dataset, call: &Call<'_>, reply: &mut Reply<'_>) -> Result<(), CommandError> {
    reply_range(dataset, call, None, None, reply)
}

pub(crate) const ZREVRANGE: Spec = Spec {
    name: "zrevrange",
    syntax: "key start stop [WITHSCORES]",
    summary: "Returns a range of members by rank, in descending order.",
    ..ZRANGE
};

pub(crate) fn zrevrange(dataset: &mut Dataset, call: &Call<'_>, reply: &mut Reply<'_>) -> Result<(), CommandError> {
    reply_range(dataset, call, Some(By::Rank), Some(true), reply)
}

pub(crate) const ZRANGEBYSCORE: Spec = Spec {
    name: "zrangebyscore",
    syntax: "key min max [WITHSCORES] [LIMIT offset count]",
    since: "1.0.5",
    summary: "Returns the members in a range of scores.",
    ..ZRANGE
};

pub(crate) fn zrangebyscore(dataset: &mut Dataset, call: &Call<'_>, reply: &mut Reply<'_>) -> Result<(), CommandError> {
    reply_range(dataset, call, Some(By::Score), Some(false), reply)
}

pub(crate) const ZREVRANGEBYSCORE: Spec = Spec {
    name: "zrevrangebyscore",
    syntax: "key max min [WITHSCORES] [LIMIT offset count]",
    since: "2.2.0",
    summary: "Returns the members in a range of scores, in descending order.",
    ..ZRANGE
};

pub(crate) fn zrevrangebyscore(
    dataset: &mut Dataset,
    call: &Call<'_>,
    reply: &mut Reply<'_>,
) -> Result<(), CommandError> {
    reply_range(dataset, call, Some(By::Score), Some(true), reply)
}

pub(crate) const ZRANGEBYLEX: Spec = Spec {
    name: "zrangebylex",
    syntax: "key min max [LIMIT offset count]",
    since: "2.8.9",
    summary: "Returns the members in a lexicographic range. All scores must be equal.",
    ..ZRANGE
};

pub(crate) fn zrangebylex(dataset: &mut Dataset, call: &Call<'_>, reply: &mut Reply<'_>) -> Result<(), CommandError> {
    reply_range(dataset, call, Some(By::Name), Some(false), reply)
}

pub(crate) const ZREVRANGEBYLEX: Spec = Spec {
    name: "zrevrangebylex",
    syntax: "key max min [LIMIT offset count]",
    summary: "Returns the members in a lexicographic range, in descending order. All scores must be equal.",
    ..ZRANGEBYLEX
};

pub(crate) fn zrevrangebylex(
    dataset: &mut Dataset,
    call: &Call<'_>,
    reply: &mut Reply<'_>,
) -> Result<(), CommandError> {
    reply_range(dataset, call, Some(By::Name), Some(true), reply)
}

fn reply_range(
    dataset: &mut Dataset,
    call: &Call<'_>,
    by: Option<By>,
    is_reversed: Option<bool>,
    reply: &mut Reply<'_>,
) -> Result<(), CommandError> {
    let query = Query::parse(call.args_from(2), by, is_reversed, false)?;
    let Some(members) = dataset.elements(&call.key(), Type::SortedSet)? else {
        reply.array(0);
        return Ok(());
    };
    let (ranks, Query { is_reversed, with_scores, .. }) = (query.ranks(members), query);
    let cost = Cost { work: if with_scores { 2 * ranks.len() } else { 0 }, ..Cost::of(ranks.len()) };
    reply_in_steps(reply, &[Source::Ranks(members)], cost, move |sources, out| {
        begin_pairs(out, ranks.len(), with_scores);
        let _ = sources[0].elements().try_ranked(ranks.clone(), is_reversed, |name, score| {
            reply_scored(out, name, score, with_scores);
            continue_if(out.has_room())
        });
        out.check(REPLY_TOO_LARGE)
    })
}

pub(crate) const ZRANGESTORE: Spec = Spec {
    name: "zrangestore",
    arity: -5,
    syntax: "destination source min max [sortby: BYSCORE | BYLEX] [REV] [LIMIT offset count]",
    flags: flag::WRITE | flag::DENYOOM,
    keys: Keys::two(ACCESS_OVERWRITE, ACCESS_READ),
    events: EventNames::stored("zrangestore"),
    since: "6.2.0",
    summary: "Stores a range of members in another key and returns their number.",
    may_be_long: Some(|_, bytes| bytes >= LONG_BUILD_BYTES),
    ..ZRANGE
};

pub(crate) fn zrangestore(dataset: &mut Dataset, call: &Call<'_>, reply: &mut Reply<'_>) -> Result<(), CommandError> {
    let query = Query::parse(call.args_from(3), None, None, true)?;
    let source = dataset.key_of(call, &call.args_from(2)[0])?;
    let (builder, steps) = (dataset.builder(Type::SortedSet), dataset.steps(call));
    let built = match dataset.elements(&source, Type::SortedSet)?.map(|members| (members, query.ranks(members))) {
        None => Built::Empty,
        Some((members, ranks)) => {
            let (sources, work) = ([Source::Elements(members)], ranks.len() * LOOKUP_WORK);
            steps.compute(&sources, work, |sources, stepper| builder.sliced(sources[0].elements(), ranks, stepper))?
        }
    };
    reply.integer(dataset.store_built(&call.key(), built)? as i64);
    Ok(())
}

pub(crate) const ZCOUNT: Spec = Spec {
    name: "zcount",
    arity: 4,
    syntax: "key min max",
    since: "2.0.0",
    summary: "Returns the number of members in a range of scores.",
    complexity: "O(log(N)) where N is the number of members",
    ..READ
};

pub(crate) fn zcount(dataset: &mut Dataset, call: &Call<'_>, reply: &mut Reply<'_>) -> Result<(), CommandError> {
    reply_count(dataset, call, By::Score, reply)
}

pub(crate) const ZLEXCOUNT: Spec = Spec {
    name: "zlexcount",
    since: "2.8.9",
    summary: "Returns the number of members in a lexicographic range.",
    ..ZCOUNT
};

pub(crate) fn zlexcount(dataset: &mut Dataset, call: &Call<'_>, reply: &mut Reply<'_>) -> Result<(), CommandError> {
    reply_count(dataset, call, By::Name, reply)
}

fn reply_count(dataset: &mut Dataset, call: &Call<'_>, by: By, reply: &mut Reply<'_>) -> Result<(), CommandError> {
    let span = Span::parse(by, call.arg(2), call.arg(3))?;
    let members = dataset.elements(&call.key(), Type::SortedSet)?;
    reply.integer(members.map_or(0, |members| span.ranks(members, false).len()) as i64);
    Ok(())
}

pub(crate) const ZREMRANGEBYRANK: Spec = Spec {
    name: "zremrangebyrank",
    arity: 4,
    syntax: "key start stop",
    flags: flag::WRITE,
    keys: Keys::one(ACCESS_DELETE),
    events: EventNames::stored("zremrangebyrank"),
    since: "2.0.0",
    summary: "Removes the members in a range of ranks and returns the number removed.",
    may_be_long: Some(|_, bytes| bytes >= LONG_PASS_BYTES),
    ..ZRANGE
};

pub(crate) fn zremrangebyrank(
    dataset: &mut Dataset,
    call: &Call<'_>,
    reply: &mut Reply<'_>,
) -> Result<(), CommandError> {
    remove(dataset, call, By::Rank, reply)
}

pub(crate) const ZREMRANGEBYSCORE: Spec = Spec {
    name: "zremrangebyscore",
    syntax: "key min max",
    events: EventNames::stored("zremrangebyscore"),
    since: "1.2.0",
    summary: "Removes the members in a range of scores and returns the number removed.",
    ..ZREMRANGEBYRANK
};

pub(crate) fn zremrangebyscore(
    dataset: &mut Dataset,
    call: &Call<'_>,
    reply: &mut Reply<'_>,
) -> Result<(), CommandError> {
    remove(dataset, call, By::Score, reply)
}

pub(crate) const ZREMRANGEBYLEX: Spec = Spec {
    name: "zremrangebylex",
    events: EventNames::stored("zremrangebylex"),
    since: "2.8.9",
    summary: "Removes the members in a lexicographic range and returns the number removed.",
    ..ZREMRANGEBYSCORE
};

pub(crate) fn zremrangebylex(
    dataset: &mut Dataset,
    call: &Call<'_>,
    reply: &mut Reply<'_>,
) -> Result<(), CommandError> {
    remove(dataset, call, By::Name, reply)
}

fn remove(dataset: &mut Dataset, call: &Call<'_>, by: By, reply: &mut Reply<'_>) -> Result<(), CommandError> {
    let (span, key) = (Span::parse(by, call.arg(2), call.arg(3))?, call.key());
    let Some(members) = dataset.elements_to_change(&key, Type::SortedSet)? else {
        reply.integer(0);
        return Ok(());
    };
    let (ranks, len) = (span.ranks(members, false), members.len(0));
    let rest = prepare_removal(dataset, call, members, ranks.clone())?;
    remove_ranks(dataset, &key, ranks.clone(), len, rest)?;
    reply.integer(ranks.len() as i64);
    Ok(())
}

#[cfg(test)]
mod tests {
    use rig::check;

    #[test]
    fn ranges_are_read_by_rank_score_and_name() {
        let limit = "-ERR syntax error, LIMIT is only supported in combination with either BYSCORE or BYLEX";
        check(&[
            ("ZADD z 1 a 2 b 3 c 4 d", ":4"),
            ("ZRANGE z 1 2", "['b' 'c']"),
            ("ZRANGE z -2 99999999999999", "['c' 'd']"),
            ("ZRANGE z -9223372036854775808 9223372036854775807", "['a' 'b' 'c' 'd']"),
            ("ZRANGE z 2 1", "[]"),
            ("ZRANGE z 4 9", "[]"),
            ("ZRANGE z 0 1 REV WITHSCORES", "['d' '4' 'c' '3']"),
            ("ZREVRANGE z 0 -3", "['d' 'c']"),
            ("ZRANGE z (1 3 BYSCORE", "['b' 'c']"),
            ("ZRANGE z 3 (1 BYSCORE REV", "['c' 'b']"),
            ("ZRANGE z 1 3 BYSCORE LIMIT 1 1", "['b']"),
            ("ZRANGE z 3 1 BYSCORE REV LIMIT 1 -1", "['b' 'a']"),
            ("ZRANGE z 1 3 BYSCORE LIMIT -1 2", "[]"),
            ("ZRANGE z 1 3 BYSCORE LIMIT 5 2", "[]"),
            ("ZRANGEBYSCORE z -inf +inf LIMIT 0 2", "['a' 'b']"),
            ("ZREVRANGEBYSCORE z +inf -inf WITHSCORES LIMIT 1 1", "['c' '3']"),
            ("ZRANGE none 0 -1", "[]"),
            ("ZRANGE z 0 -1 LIMIT 0 1", limit),
            ("ZRANGE z - + BYLEX WITHSCORES", "-ERR syntax error, WITHSCORES not supported in combination with BYLEX"),
            ("ZRANGE z a 1", "-ERR value is not an integer or out of range"),
            ("ZRANGEBYSCORE z a 1", "-ERR min or max is not a float"),
            ("ZRANGEBYSCORE z nan 1", "-ERR min or max is not a float"),
            ("ZRANGEBYLEX z a +", "-ERR min or max not valid string range item"),
            ("ZRANGEBYSCORE z 0 1 REV", "-ERR syntax error"),
            ("ZCOUNT z (1 4", ":3"),
            ("ZCOUNT z 4 1", ":0"),
            ("ZCOUNT z ( 1e400", ":4"),
            ("ZCOUNT z -1e400 (", ":0"),
            ("ZADD l 0 a 0 b 0 c 0 d", ":4"),
            ("ZRANGEBYLEX l [b (d", "['b' 'c']"),
            ("ZRANGEBYLEX l (b +", "['c' 'd']"),
            ("ZREVRANGEBYLEX l [c -", "['c' 'b' 'a']"),
            ("ZRANGE l + [b BYLEX REV LIMIT 0 2", "['d' 'c']"),
            ("ZRANGEBYLEX l + -", "[]"),
            ("ZLEXCOUNT l - [c", ":3"),
            ("HELLO 3", "..."),
            ("ZRANGE z 0 0 WITHSCORES", "[['a' ,1]]"),
        ]);
    }

    #[test]
    fn ranges_are_stored_and_removed() {
        check(&[
            ("ZADD z 1 a 2 b 3 c 4 d 5 e", ":5"),
            ("SET x text", "+OK"),
            ("ZRANGESTORE x z 0 2 REV", ":3"),
            ("ZRANGE x 0 -1 WITHSCORES", "['c' '3' 'd' '4' 'e' '5']"),
            ("ZRANGESTORE x z (2 4 BYSCORE LIMIT 1 5", ":1"),
            ("ZRANGE x 0 -1", "['d']"),
            ("ZRANGESTORE x none 0 -1", ":0"),
            ("EXISTS x", ":0"),
            ("ZRANGESTORE x z 0 -1 WITHSCORES", "-ERR syntax error"),
            ("ZREMRANGEBYRANK z -1 -1", ":1"),
            ("ZREMRANGEBYSCORE z (1 2", ":1"),
            ("ZRANGE z 0 -1", "['a' 'c' 'd']"),
            ("ZREMRANGEBYSCORE z 9 10", ":0"),
            ("ZREMRANGEBYRANK none 0 1", ":0"),
            ("ZADD l 0 a 0 b 0 c", ":3"),
            ("ZREMRANGEBYLEX l [a (c", ":2"),
            ("ZREMRANGEBYRANK z 0 -1", ":3"),
            ("EXISTS z", ":0"),
        ]);
    }
}
