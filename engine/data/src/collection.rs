//! Argument parsing, random sampling and scanning shared by hashes, lists, sets and sorted sets.

use std::hash::BuildHasher;
use std::ops::{ControlFlow, Range};

use hashbrown::DefaultHashBuilder;
use hashbrown::hash_table::Entry;
use interface::spec::LONG_BUILD_BYTES;
use interface::steps::{Cost, Output, SplitIndex, reply_in_steps};
use interface::text::number;
use interface::{Call, CommandError, Dataset, reply_value};
use keyspace::{Element, Elements, LOOKUP_WORK, Random, Source, Stepper, Type};
use protocol::{Arg, Reply, Request, Version};

use crate::scan::{self, Options};

/// Parses a non-negative element count.
pub(super) fn parse_count(arg: &Arg<'_>) -> Result<usize, CommandError> {
    let count = number::parse(arg.bytes()).and_then(|count| usize::try_from(count).ok());
    count.ok_or(CommandError::text("ERR value is out of range, must be positive"))
}

/// For `Spec::may_be_long`: whether a pop removes many elements of a large value. Its count comes last.
pub fn count_is_long(request: Request<'_>, value_bytes: usize) -> bool {
    const COUNT_MIN: usize = 512;
    let count = request.args()[2..].last().and_then(|count| parse_count(count).ok());
    value_bytes >= LONG_BUILD_BYTES && count >= Some(COUNT_MIN)
}

/// Converts inclusive indexes to a range within `0..len`. Negative indexes count from the end.
pub(super) fn index_range(first: i64, last: i64, len: usize) -> Range<usize> {
    let from_start = |rank: i64| if rank < 0 { rank.saturating_add(len as i64) } else { rank };
    let first = from_start(first).max(0) as usize;
    let end = from_start(last).saturating_add(1).clamp(0, len as i64) as usize;
    if first < end { first..end } else { 0..0 }
}

/// Parses the arguments of LMPOP and ZMPOP, starting at `from`: the keys, the end to pop from, and the count.
pub(super) fn parse_mpop<'a, T>(
    call: &Call<'a>,
    from: usize,
    end: impl FnOnce(&[u8]) -> Result<T, CommandError>,
) -> Result<(&'a [Arg<'a>], T, usize), CommandError> {
    let positive = |arg: &Arg<'_>, error| parse_count(arg).ok().filter(|count| *count > 0).ok_or(error);
    let key_count = positive(&call.args_from(from)[0], CommandError::text("ERR numkeys should be greater than 0"))?;
    let Some((keys, [word, options @ ..])) = call.args_from(from + 1).split_at_checked(key_count) else {
        return Err(CommandError::SYNTAX);
    };
    let end = end(word.bytes())?;
    let count = match options {
        [] => 1,
        [word, count, rest @ ..] if word.bytes().eq_ignore_ascii_case(b"count") => {
            let count = positive(count, CommandError::text("ERR count should be greater than 0"))?;
            rest.is_empty().then_some(count).ok_or(CommandError::SYNTAX)?
        }
        _ => return Err(CommandError::SYNTAX),
    };
    Ok((keys, end, count))
}

/// Continues a pass over elements if `condition` holds.
#[inline]
pub fn continue_if(condition: bool) -> ControlFlow<()> {
    if condition { ControlFlow::Continue(()) } else { ControlFlow::Break(()) }
}

/// An operation on sets or sorted sets.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Operation {
    /// Members of every set.
    Intersection,
    /// Members of any set.
    Union,
    /// Members of the first set that are in no other.
    Difference,
}

impl Operation {
    /// An upper bound of its cost.
    pub fn cost(self, sets: &[Source<'_>]) -> Cost {
        let (returned, lookups) = match self {
            Operation::Intersection => (lengths(sets).min().unwrap_or(0), sets.len()),
            Operation::Union => (lengths(sets).sum(), 1),
            Operation::Difference => (lengths(sets).next().unwrap_or(0), sets.len()),
        };
        Cost { work: returned.saturating_mul(lookups * LOOKUP_WORK), kept: returned, ..Cost::of(returned) }
    }
}

/// The number of elements of each source. A missing one has none.
pub(super) fn lengths<'s>(sets: &'s [Source<'_>]) -> impl Iterator<Item = usize> + 's {
    sets.iter().map(|set| set.as_elements().map_or(0, |set| set.len(0)))
}

/// Replies with the number of members of all `sets`, and stops at `limit` unless that is 0. A missing set is empty.
pub(super) fn reply_common_count(sets: &[Source<'_>], limit: usize, reply: &mut Reply<'_>) -> Result<(), CommandError> {
    let work = lengths(sets).min().unwrap_or(0).saturating_mul(sets.len() * LOOKUP_WORK);
    reply_in_steps(reply, sets, Cost { work, ..Cost::default() }, move |sets, out| {
        let mut count = 0;
        if let Some((smallest, others)) = split_smallest(sets) {
            let _ = smallest.try_each(0, |member| {
                count += usize::from(is_in_all(&others, member.name, out.stepper));
                continue_if(limit == 0 || count < limit)
            });
        }
        out.integer(count as i64);
        Ok(())
    })
}

/// True if each of `sets` has this member.
#[inline]
pub(super) fn is_in_all(sets: &[Elements<'_>], name: &[u8], stepper: &Stepper<'_>) -> bool {
    stepper.spend(1);
    sets.iter().inspect(|_| stepper.look_up(name)).all(|set| set.get(name, 0).is_some())
}

/// True if none of `sets` has this member.
#[inline]
pub(super) fn is_in_none(sets: &[Source<'_>], name: &[u8], stepper: &Stepper<'_>) -> bool {
    stepper.spend(1);
    let mut sets = sets.iter().inspect(|_| stepper.look_up(name)).filter_map(|set| set.as_elements());
    sets.all(|set| set.get(name, 0).is_none())
}

/// The smallest of the sets to intersect, and the others by ascending size. Returns `None` if one is missing.
pub(super) fn split_smallest<'a>(sets: &[Source<'a>]) -> Option<(Elements<'a>, Vec<Elements<'a>>)> {
    let mut sets: Vec<Elements<'a>> = sets.iter().map(|set| set.as_elements()).collect::<Option<_>>()?;
    sets.sort_by_key(|set| set.len(0));
    (!sets.is_empty()).then(|| (sets.remove(0), sets))
}

/// Writes the array header for `count` elements. With values, RESP2 is flat while RESP3 nests each pair.
pub(super) fn begin_pairs(reply: &mut Reply<'_>, count: usize, with_values: bool) {
    let is_flat = with_values && reply.version() == Version::Resp2;
    reply.array(if is_flat { count * 2 } else { count });
}

/// Writes a sorted set member, optionally with its score.
pub(super) fn reply_scored(reply: &mut Reply<'_>, name: &[u8], score: f64, with_score: bool) {
    if with_score && reply.version() == Version::Resp3 {
        reply.array(2);
    }
    reply.bulk(name);
    if with_score {
        reply.double(score);
    }
}

fn reply_picked(reply: &mut Reply<'_>, kind: Type, element: &Element<'_>, with_value: bool) {
    if kind == Type::SortedSet {
        return reply_scored(reply, element.name, element.score(), with_value);
    }
    if with_value && reply.version() == Version::Resp3 {
        reply.array(2);
    }
    reply.bulk(element.name);
    if with_value {
        reply_value(reply, element);
    }
}

/// Picking a random element takes about three lookups.
pub(super) const PICK_WORK: usize = 3 * LOOKUP_WORK;

/// Samples up to `count` distinct elements uniformly. The collection has `len` of them at `now_ms`.
pub(super) fn pick<'a>(
    elements: Elements<'a>,
    [len, count]: [usize; 2],
    (now_ms, seed): (u64, u64),
    stepper: &Stepper<'_>,
) -> Vec<Element<'a>> {
    let (mut picked, mut random) = (Vec::with_capacity(count.min(len)), Random::new(seed));
    // Rejection sampling is cheaper for a small sample, and a single pass for a large one.
    if count < len / 4 {
        let (mut names, hasher) = (SplitIndex::new(count, stepper), DefaultHashBuilder::default());
        while picked.len() < count
            && let Some(element) = elements.random(now_ms, |bound| random.below(bound))
        {
            stepper.spend(PICK_WORK);
            let (hash, rehash) = (hasher.hash_one(element.name), |name: &&[u8]| hasher.hash_one(name));
            if let Entry::Vacant(place) = names.part(hash).entry(hash, |name| *name == element.name, rehash) {
                place.insert(element.name);
                picked.push(element);
            }
        }
        names.free(stepper);
        return picked;
    }
    let (mut left, mut wanted) = (len as u64, count.min(len) as u64);
    let _ = elements.try_each(now_ms, |element| {
        stepper.spend(2);
        if left > 0 && random.below(left) < wanted {
            wanted -= 1;
            picked.push(element);
        }
        left = left.saturating_sub(1);
        continue_if(wanted > 0)
    });
    picked
}

/// Replies with `count` random elements, which are distinct unless `count` is negative.
pub(super) fn reply_sample(
    elements: Elements<'_>,
    (count, with_values): (i64, bool),
    (now_ms, seed): (u64, u64),
    too_large: fn() -> CommandError,
    reply: &mut Reply<'_>,
) -> Result<(), CommandError> {
    const EMPTY_BULK_BYTES: usize = b"$0\r\n\r\n".len();
    let (kind, len, wanted) = (elements.kind(), elements.len(now_ms), count.unsigned_abs() as usize);
    let returned = if count >= 0 || len == 0 { wanted.min(len) } else { wanted };
    // Other replies are no longer than their values, but a negative count can ask for any length.
    if returned > len && returned > reply.room_bytes() / EMPTY_BULK_BYTES {
        return Err(too_large());
    }
    let kept = if count >= 0 { 2 * returned } else { 0 };
    let cost = Cost { work: returned.saturating_mul(PICK_WORK), kept, ..Cost::of(returned) };
    reply_in_steps(reply, &[Source::Elements(elements)], cost, move |sources, out| {
        let (elements, stepper) = (sources[0].elements(), out.stepper);
        let write = |out: &mut Output<'_, '_>, element: &Element<'_>| {
            reply_picked(out, kind, element, with_values);
            if out.has_room() { Ok(()) } else { Err(too_large()) }
        };
        if count >= 0 {
            let picked = pick(elements, [len, wanted], (now_ms, seed), stepper);
            begin_pairs(out, picked.len(), with_values);
            return picked.iter().inspect(|element| stepper.look_up(element.name)).try_for_each(|it| write(out, it));
        }
        let mut random = Random::new(seed);
        begin_pairs(out, returned, with_values);
        let picks = (0..returned).inspect(|_| stepper.spend(PICK_WORK));
        picks.filter_map(|_| elements.random(now_ms, |bound| random.below(bound))).try_for_each(|it| write(out, &it))
    })
}

/// Implements HRANDFIELD and ZRANDMEMBER.
pub(super) fn reply_random(
    dataset: &mut Dataset,
    call: &Call<'_>,
    kind: Type,
    reply: &mut Reply<'_>,
) -> Result<(), CommandError> {
    const OUT_OF_RANGE: CommandError = CommandError::text("ERR value is out of range");
    let (now_ms, seed) = (dataset.now.unix_ms, dataset.shards.random_below(u64::MAX));
    let Some(count) = call.request.get(2) else {
        let (elements, mut random) = (dataset.elements(&call.key(), kind)?, Random::new(seed));
        match elements.and_then(|elements| elements.random(now_ms, |bound| random.below(bound))) {
            Some(element) => reply.bulk(element.name),
            None => reply.null(),
        }
        return Ok(());
    };
    let count = number::parse(count.bytes()).ok_or(CommandError::NOT_INTEGER)?;
    let word = if kind == Type::SortedSet { "withscores" } else { "withvalues" };
    let with_values = match call.args_from(3) {
        [] => false,
        [found] if found.bytes().eq_ignore_ascii_case(word.as_bytes()) => true,
        _ => return Err(CommandError::SYNTAX),
    };
    if count == i64::MIN {
        return Err(CommandError::COUNT_OUT_OF_RANGE);
    }
    if with_values && count.unsigned_abs() > i64::MAX as u64 / 2 {
        return Err(OUT_OF_RANGE);
    }
    let Some(elements) = dataset.elements(&call.key(), kind)? else {
        reply.array(0);
        return Ok(());
    };
    reply_sample(elements, (count, with_values), (now_ms, seed), || CommandError::TOO_MANY_ELEMENTS, reply)
}

/// Implements HSCAN, SSCAN and ZSCAN.
pub(super) fn reply_scan(
    dataset: &mut Dataset,
    call: &Call<'_>,
    kind: Type,
    reply: &mut Reply<'_>,
) -> Result<(), CommandError> {
    let cursor = scan::cursor(call.arg(2)).ok_or(scan::INVALID_CURSOR)?;
    let word = match kind {
        Type::Hash => "novalues",
        Type::SortedSet => "noscores",
        Type::Set | Type::List | Type::String | Type::Stream | Type::Module(_) => "",
    };
    let now_ms = dataset.now.unix_ms;
    let elements = dataset.elements(&call.key(), kind)?;
    // The options of a scan of a missing key are not checked.
    let options = Options::parse(if elements.is_some() { call.args_from(3) } else { &[] }, Some(word))?;
    let has_values = kind != Type::Set && !options.has_keyword;
    let visited = elements.map_or(0, |elements| elements.len(0).min(options.count));
    let (sources, cost) = ([elements.map_or(Source::Missing, Source::Elements)], Cost::of(visited));
    reply_in_steps(reply, &sources, cost, move |sources, out| {
        let mut found = Vec::new();
        let next = sources[0].as_elements().map_or(0, |elements| {
            elements.scan(cursor, options.count, now_ms, |element| {
                out.stepper.visit(element.name.len());
                found.extend(options.matches(element.name).then_some(element));
            })
        });
        out.array(2);
        out.bulk(itoa::Buffer::new().format(next).as_bytes());
        out.array(if has_values { found.len() * 2 } else { found.len() });
        for element in &found {
            out.bulk(element.name);
            if has_values && kind == Type::SortedSet {
                out.bulk_double(element.score());
            } else if has_values {
                reply_value(out, element);
            }
            out.check(CommandError::TOO_MANY_ELEMENTS)?;
        }
        Ok(())
    })
}
