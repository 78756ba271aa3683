//! SORT and SORT_RO, which sort a list, set or sorted set by its elements or by the values of other keys.
//!
//! With LIMIT, they keep only the elements that can still be in the result.

use std::cell::RefCell;
use std::cmp::Ordering;
use std::ops::Range;

use data::collection::continue_if;
use data::set::REPLY_TOO_LARGE;
use interface::spec::sort_pattern::{SortPattern, patterns};
use interface::spec::{ACCESS_READ, Keys, Spec, category, flag, keys};
use interface::steps::{Cost, Output, Strings, reply_in_steps};
use interface::text::number;
use interface::{Call, CommandError};
use keyspace::{Builder, Built, Elements, EventNames, LOOKUP_WORK, Source, Stepper, Type};
use protocol::{Arg, Reply, Request};

use crate::dispatch::{Cache, Lookups, Wanted};

/// The GET pattern that stands for the element itself.
const ELEMENT: &[u8] = b"#";

const NOT_A_NUMBER: CommandError = CommandError::text("ERR One or more scores can't be converted into double");

/// The work of parsing and sorting an element.
const SORT_WORK: usize = 4;
/// The least memory that a lookup takes in a sort that runs in steps.
const LOOKUP_BYTES: u64 = 40;

/// Reads the key that a BY or GET pattern names for an element.
type Keyed<'k, 'c> = &'k dyn Fn(SortPattern<'_>, &[u8]) -> Option<&'c [u8]>;

/// The parsed options.
struct Query<'a> {
    /// The BY pattern. `Some(None)` is a pattern without `*`, which skips sorting.
    by: Option<Option<SortPattern<'a>>>,
    is_descending: bool,
    is_alpha: bool,
    limit: (i64, i64),
    gets: Vec<&'a [u8]>,
    target: Option<&'a Arg<'a>>,
}

impl<'a> Query<'a> {
    fn parse(mut options: &'a [Arg<'a>], may_store: bool) -> Result<Query<'a>, CommandError> {
        let mut query =
            Query { by: None, is_descending: false, is_alpha: false, limit: (0, -1), gets: Vec::new(), target: None };
        while let [word, rest @ ..] = options {
            options = rest;
            match (word.bytes().to_ascii_lowercase().as_slice(), rest) {
                (b"asc", _) => query.is_descending = false,
                (b"desc", _) => query.is_descending = true,
                (b"alpha", _) => query.is_alpha = true,
                (b"limit", [offset, count, rest @ ..]) => {
                    let read = |arg: &Arg<'_>| number::parse(arg.bytes()).ok_or(CommandError::NOT_INTEGER);
                    (query.limit, options) = ((read(offset)?, read(count)?), rest);
                }
                (b"store", [target, rest @ ..]) if may_store => (query.target, options) = (Some(target), rest),
                (b"by", [pattern, rest @ ..]) => {
                    // As in Redis, a later BY cannot turn sorting on again.
                    let pattern = SortPattern::parse(pattern.bytes()).filter(|_| query.by != Some(None));
                    (query.by, options) = (Some(pattern), rest);
                }
                (b"get", [pattern, rest @ ..]) => {
                    query.gets.push(pattern.bytes());
                    options = rest;
                }
                _ => return Err(CommandError::SYNTAX),
            }
        }
        Ok(query)
    }

    /// A stored result, or one that a script sees, must not depend on the internal order of a set.
    fn made_deterministic(self, source: Source<'_>, is_in_script: bool) -> Query<'a> {
        let is_set = source.as_elements().is_some_and(|elements| elements.kind() == Type::Set);
        let is_needed = self.by == Some(None) && is_set && (self.target.is_some() || is_in_script);
        if is_needed { Query { by: None, is_alpha: true, ..self } } else { self }
    }

    /// The range that LIMIT selects from `len` elements.
    fn limit_range(&self, len: usize) -> Range<usize> {
        let (offset, count) = self.limit;
        let from = usize::try_from(offset).unwrap_or(0).min(len);
        from..usize::try_from(count).map_or(len, |count| from.saturating_add(count).min(len))
    }

    /// The query without its target, if it reads no other keys.
    fn without_patterns(&self) -> Option<Query<'static>> {
        let Query { is_descending, is_alpha, limit, .. } = *self;
        let gets = self.gets.iter().map(|get| if *get == ELEMENT { ELEMENT } else { &[] }).collect();
        let by = self.by.map(|_| None);
        let is_plain = self.by.flatten().is_none() && self.gets.iter().all(|get| SortPattern::parse(get).is_none());
        is_plain.then_some(Query { by, is_descending, is_alpha, limit, gets, target: None })
    }

    fn cost(&self, source: Source<'_>) -> Cost {
        let len = source.as_elements().map_or(0, |elements| elements.len(0));
        let wanted = self.limit_range(len);
        let is_by_rank = self.by == Some(None) && source.as_elements().is_some_and(|it| it.kind() != Type::Set);
        let work = if is_by_rank { wanted.len() } else { len * SORT_WORK };
        Cost { work, kept: len.min(2 * wanted.end), ..Cost::of(wanted.len() * self.gets.len().max(1)) }
    }

    /// The elements that LIMIT selects, in their final order.
    fn select<'c>(
        &self,
        source: Source<'c>,
        keys: Keyed<'_, 'c>,
        stepper: &Stepper<'_>,
    ) -> Result<Vec<&'c [u8]>, CommandError> {
        let Some(elements) = source.as_elements() else { return Ok(Vec::new()) };
        let wanted = self.limit_range(elements.len(0));
        let value = |element: &'c [u8]| match self.by.flatten() {
            Some(sort_pattern) => keys(sort_pattern, element),
            None => Some(element),
        };
        let in_order = |order: Ordering| {
            stepper.spend(1);
            if self.is_descending { order.reverse() } else { order }
        };
        if self.by == Some(None) {
            return Ok(unsorted(elements, wanted, self.is_descending, stepper));
        }
        let selected = if self.is_alpha {
            // The position keeps elements with equal values in their original order.
            let key = |position: usize, element| Some((value(element), position));
            sorted(elements, wanted, key, |(a, _), (b, _)| in_order(a.0.cmp(&b.0)).then(a.1.cmp(&b.1)), stepper)
        } else {
            let score = |_, element| match value(element) {
                None | Some([]) => Some(0.0),
                Some(text) => number::parse_float(text.trim_ascii_start()),
            };
            let compare = |a: &(f64, &[u8]), b: &(f64, &[u8])| {
                in_order(a.0.partial_cmp(&b.0).unwrap_or(Ordering::Equal).then_with(|| a.1.cmp(b.1)))
            };
            sorted(elements, wanted, score, compare, stepper)
        };
        selected.ok_or(NOT_A_NUMBER)
    }

    /// What an element adds to the result: itself, or one value for each GET.
    fn wanted<'w>(&'w self, element: &'w [u8]) -> impl Iterator<Item = Wanted<'w>> {
        let patterns = if self.gets.is_empty() { &[ELEMENT] } else { &self.gets[..] };
        patterns.iter().map(move |pattern| match *pattern {
            ELEMENT => Wanted::Known(Some(element)),
            pattern => SortPattern::parse(pattern).map_or(Wanted::Known(None), |it| Wanted::Stored(it, element)),
        })
    }

    /// The values of `wanted`.
    fn results<'w, 'c: 'w>(&'w self, element: &'w [u8], keys: Keyed<'w, 'c>) -> impl Iterator<Item = Option<&'w [u8]>> {
        self.wanted(element).map(move |wanted| match wanted {
            Wanted::Known(value) => value,
            Wanted::Stored(pattern, element) => keys(pattern, element),
        })
    }

    fn write<'c>(&self, source: Source<'c>, keys: Keyed<'_, 'c>, out: &mut Output<'_, '_>) -> Result<(), CommandError> {
        let wanted = self.select(source, keys, out.stepper)?;
        out.array(wanted.len() * self.gets.len().max(1));
        wanted.iter().flat_map(|element| self.results(element, keys)).try_for_each(|result| {
            out.stepper.look_up(result.unwrap_or_default());
            match result {
                Some(value) => out.bulk(value),
                None => out.null(),
            }
            out.check(REPLY_TOO_LARGE)
        })
    }

    fn build<'c>(
        &self,
        source: Source<'c>,
        keys: Keyed<'_, 'c>,
        list: (Builder, u64),
        stepper: &Stepper<'_>,
    ) -> Result<Built, CommandError> {
        let selected = self.select(source, keys, stepper)?;
        build_list(selected.iter().flat_map(|element| self.results(element, keys)), list, stepper)
    }
}

/// Builds a list of at most `bytes_max`.
fn build_list<'v>(
    values: impl Iterator<Item = Option<&'v [u8]>>,
    (mut list, bytes_max): (Builder, u64),
    stepper: &Stepper<'_>,
) -> Result<Built, CommandError> {
    for value in values.map(Option::unwrap_or_default) {
        stepper.look_up(value);
        list.push(value, &[]);
        if list.held_bytes() as u64 > bytes_max {
            return Err(CommandError::NO_ROOM);
        }
    }
    Ok(list.build())
}

/// The result of a sort that reads other keys, in steps.
fn sort_with_lookups(
    request: Request<'_>,
    source: Source<'_>,
    lookups: &Lookups,
    stepper: &Stepper<'_>,
) -> Result<Strings, CommandError> {
    let query = Query::parse(&request.args()[2..], true)?.made_deterministic(source, false);
    let weights = query.by.flatten().zip(source.as_elements()).map_or_else(Strings::default, |(by, elements)| {
        let all = unsorted(elements, 0..elements.len(0), false, stepper);
        lookups.read(all.len(), all.iter().map(|element| Wanted::Stored(by, element)), stepper)
    });
    if lookups.is_abandoned() {
        return Ok(Strings::default());
    }
    // `select` asks for the weights in the stored order.
    let weights = RefCell::new(weights.iter());
    let selected = query.select(source, &|_, _| weights.borrow_mut().next().flatten(), stepper)?;
    let wanted = selected.iter().flat_map(|element| query.wanted(element));
    Ok(lookups.read(selected.len() * query.gets.len().max(1), wanted, stepper))
}

/// The elements at these positions of the stored order. Only a list or sorted set can be reversed.
fn unsorted<'c>(
    elements: Elements<'c>,
    wanted: Range<usize>,
    is_reversed: bool,
    stepper: &Stepper<'_>,
) -> Vec<&'c [u8]> {
    let (len, mut found) = (elements.len(0), Vec::with_capacity(wanted.len()));
    if elements.kind() == Type::Set {
        let mut position = 0;
        let _ = elements.try_each(0, |member| {
            stepper.spend(1);
            found.extend(wanted.contains(&position).then_some(member.name));
            position += 1;
            continue_if(position < wanted.end)
        });
    } else {
        let ranks = if is_reversed { len - wanted.end..len - wanted.start } else { wanted };
        elements.ranked(ranks, is_reversed, |name, _| {
            stepper.spend(1);
            found.push(name);
        });
    }
    found
}

/// The elements at these positions of the order that `compare` defines. `key` gets each element and its position in the
/// stored order; if it returns `None`, so does this function.
fn sorted<'c, K>(
    elements: Elements<'c>,
    wanted: Range<usize>,
    key: impl Fn(usize, &'c [u8]) -> Option<K>,
    compare: impl Fn(&(K, &'c [u8]), &(K, &'c [u8])) -> Ordering,
    stepper: &Stepper<'_>,
) -> Option<Vec<&'c [u8]>> {
    /// Discarding in batches of at least this many takes constant time per element.
    const DISCARDED_MIN: usize = 256;
    let len = elements.len(0);
    let kept_max = wanted.end + wanted.end.max(DISCARDED_MIN);
    let (mut keyed, mut position) = (Vec::with_capacity(kept_max.min(len)), 0);
    let discard = |keyed: &mut Vec<_>| {
        if keyed.len() > wanted.end {
            keyed.select_nth_unstable_by(wanted.end, &compare);
            keyed.truncate(wanted.end);
        }
    };
    let mut add = |element: &'c [u8]| {
        if keyed.len() == kept_max {
            discard(&mut keyed);
        }
        stepper.visit(element.len());
        let key = key(position, element);
        position += 1;
        continue_if(key.map(|key| keyed.push((key, element))).is_some())
    };
    let flow = if elements.kind() == Type::Set {
        elements.try_each(0, |member| add(member.name))
    } else {
        elements.try_ranked(0..len, false, |name, _| add(name))
    };
    flow.continue_value()?;
    discard(&mut keyed);
    stepper.sort(&mut keyed, &compare);
    Some(keyed.iter().skip(wanted.start).inspect(|_| stepper.spend(1)).map(|(_, element)| *element).collect())
}

/// Substitutes `element` into a BY or GET pattern and reads the resulting key. This core has already borrowed every
/// shard that the key could be in.
fn look_up<'c>(cache: &'c Cache, call: &Call<'_>, sort_pattern: SortPattern<'_>, element: &[u8]) -> Option<&'c [u8]> {
    let name = sort_pattern.key(element);
    cache.peek_value(&cache.shards.key_of(call.keyspace, &name), sort_pattern.field).map(|value| value.bytes)
}

pub(crate) const SORT: Spec = Spec {
    name: "sort",
    arity: -2,
    syntax: "key [BY by-pattern/string] [LIMIT offset count] [GET get-pattern/string [GET get-pattern/string ...]] \
             [order: ASC | DESC] [ALPHA] [STORE destination]",
    flags: flag::WRITE
        | flag::DENYOOM
        | flag::MOVABLEKEYS
        | flag::COMPLEX_ROUTING
        | flag::EXPENSIVE
        | flag::READS_PATTERNS
        | flag::USES_ONLY_SESSION,
    categories: category::SET | category::SORTED_SET | category::LIST | category::DANGEROUS,
    keys: Keys::one(ACCESS_READ),
    has_undeclared_keys: |args| args.len() > 3,
    events: EventNames::stored("sortstore"),
    group: "generic",
    summary: "Returns or stores the sorted elements of a list, set or sorted set.",
    complexity: "O(N+M*log(M)) where N is the number of elements and M the number returned",
    store_target: Some(|args| keys::store_target(keys::sort_options(args), args)),
    ..Spec::PLAIN
};

pub(crate) fn sort(cache: &mut Cache, call: &Call<'_>, reply: &mut Reply<'_>) -> Result<(), CommandError> {
    run(cache, call, true, reply)
}

pub(crate) const SORT_RO: Spec = Spec {
    name: "sort_ro",
    syntax: "key [BY by-pattern/string] [LIMIT offset count] [GET get-pattern/string [GET get-pattern/string ...]] \
             [order: ASC | DESC] [ALPHA]",
    flags: flag::READONLY
        | flag::MOVABLEKEYS
        | flag::COMPLEX_ROUTING
        | flag::EXPENSIVE
        | flag::READS_PATTERNS
        | flag::USES_ONLY_SESSION,
    store_target: None,
    since: "7.0.0",
    summary: "Returns the sorted elements of a list, set or sorted set.",
    ..SORT
};

pub(crate) fn sort_ro(cache: &mut Cache, call: &Call<'_>, reply: &mut Reply<'_>) -> Result<(), CommandError> {
    run(cache, call, false, reply)
}

fn run(cache: &mut Cache, call: &Call<'_>, may_store: bool, reply: &mut Reply<'_>) -> Result<(), CommandError> {
    const SORTABLE: [Type; 3] = [Type::List, Type::Set, Type::SortedSet];
    let query = Query::parse(call.args_from(2), may_store)?;
    if cache.is_clustered() {
        let slot = Some(keyspace::slot(call.arg(1)));
        let mut elsewhere = patterns(call.request.args()).filter(|sort_pattern| sort_pattern.slot() != slot);
        if elsewhere.next().is_some() {
            return Err(CommandError::text(
                "ERR BY and GET of SORT are denied in cluster mode when keys formed by the pattern may be in different \
                 slots.",
            ));
        }
    }
    let target = query.target.map(|target| cache.key_of(call, target)).transpose()?;
    let source = cache.collections(call, &call.args_from(1)[..1], &SORTABLE)?[0];
    let kind = source.as_elements().map(Elements::kind);
    let source = kind.and_then(|kind| cache.peek_elements(&call.key(), kind)).map_or(Source::Missing, Source::Elements);
    let query = query.made_deterministic(source, cache.scripts.is_calling);
    let (keys, cost) =
        (|pattern: SortPattern<'_>, element: &[u8]| look_up(cache, call, pattern, element), query.cost(source));
    let lookup_count = query.by.flatten().map_or(0, |_| source.size().0).saturating_add(cost.returned);
    // Without the memory for its lookups, it runs at once.
    let fits = lookup_count as u64 <= cache.lookup_bytes_max() / LOOKUP_BYTES;
    let (read, work) =
        ((source, patterns(call.request.args())), if fits { cost.work + lookup_count * LOOKUP_WORK } else { 0 });
    let Some(target) = target else {
        if let Some(query) = query.without_patterns() {
            return reply_in_steps(reply, &[source], cost, move |it, out| query.write(it[0], &|_, _| None, out));
        }
        return match cache.compute_with_lookups(call, read, work, sort_with_lookups)? {
            Some(values) => values?.reply(0, reply),
            None => query.write(source, &keys, &mut Output::at_once(reply, &Stepper::at_once())),
        };
    };
    // GET can make the result any multiple of the stored data.
    let bytes_max = if query.gets.is_empty() { u64::MAX } else { cache.shards.memory().limit() };
    let list = (cache.builder(Type::List), bytes_max);
    let built = match query.without_patterns() {
        Some(query) => {
            let build = move |it: &[Source<'_>], stepper: &Stepper<'_>| query.build(it[0], &|_, _| None, list, stepper);
            cache.steps(call).compute(&[source], cost.work, build)??
        }
        None => cache
            .compute_with_lookups(call, read, work, move |request, source, lookups, stepper| {
                build_list(sort_with_lookups(request, source, lookups, stepper)?.iter(), list, stepper)
            })?
            .unwrap_or_else(|| {
                query.build(source, &keys, (cache.builder(Type::List), bytes_max), &Stepper::at_once())
            })?,
    };
    reply.integer(cache.store_built(&target, built)? as i64);
    Ok(())
}

#[cfg(test)]
mod tests {
    use rig::{Rig, check};

    #[test]
    fn elements_are_sorted_by_value_or_by_other_keys() {
        check(&[
            ("RPUSH l 3 1 10 2", ":4"),
            ("SORT l", "['1' '2' '3' '10']"),
            ("SORT l DESC LIMIT 1 2", "['3' '2']"),
            ("SORT l ALPHA", "['1' '10' '2' '3']"),
            ("SORT l BY nosort", "['3' '1' '10' '2']"),
            ("SORT l BY nosort BY absent*", "['3' '1' '10' '2']"),
            ("SORT l BY nosort DESC LIMIT 0 1", "['2']"),
            ("MSET w1 9 w2 8 w3 7", "+OK"),
            ("SORT l BY w*", "['10' '3' '2' '1']"),
            ("HSET h1 name one", ":1"),
            ("HSET h10 name ten", ":1"),
            ("SORT l GET # GET h*->name GET w*", "['1' 'one' '9' '2' nil '8' '3' nil '7' '10' 'ten' nil]"),
            ("SORT l BY h*->name ALPHA", "['3' '2' '1' '10']"),
            ("SORT l LIMIT 2 2 GET w* STORE out", ":2"),
            ("LRANGE out 0 -1", "['7' '']"),
            ("SORT none STORE out", ":0"),
            ("EXISTS out", ":0"),
            ("ZADD z 1 5 2 4", ":2"),
            ("SORT z", "['4' '5']"),
            ("SORT_RO z BY nosort DESC", "['4' '5']"),
            ("SADD s 2 1", ":2"),
            ("SORT s BY nosort STORE out", ":2"),
            ("LRANGE out 0 -1", "['1' '2']"),
        ]);
    }

    #[test]
    fn a_limit_selects_the_same_elements_as_a_slice_of_the_whole_result() {
        let mut rig = Rig::new().alone();
        let numbers: Vec<String> = (0..1500).map(|i| (i * 7919 % 1201).to_string()).collect();
        let members: Vec<String> = numbers.iter().map(|number| format!("{} {number}", number.len())).collect();
        rig.run(&format!("RPUSH list {}", numbers.join(" ")));
        rig.run(&format!("SADD set {}", numbers.join(" ")));
        rig.run(&format!("ZADD zset {}", members.join(" ")));
        rig.check(&[("MSET w7 b w9 a w11 b", "+OK"), ("SORT set DESC LIMIT 1 2", "['1199' '1198']")]);
        let words = |reply: String| reply.split('\'').skip(1).step_by(2).map(str::to_owned).collect::<Vec<_>>();
        for key in ["list", "set", "zset"] {
            for order in ["ASC", "DESC", "ALPHA", "BY w* ALPHA DESC", "BY nosort", "BY nosort DESC"] {
                let all = words(rig.run(&format!("SORT {key} {order}")));
                for (offset, count) in [(0, 0), (0, 3), (300, 10), (1195, 1000), (9999, 1)] {
                    let expected: Vec<String> = all.iter().skip(offset).take(count).cloned().collect();
                    let command = format!("SORT {key} {order} LIMIT {offset} {count}");
                    assert_eq!(words(rig.run(&command)), expected, "{command}");
                }
            }
        }
    }

    #[test]
    fn a_stored_result_above_maxmemory_is_refused_and_evicts_nothing() {
        let mut rig = Rig::with(&[("maxmemory", "8388608")]);
        rig.check(&[("SETRANGE v1 100000 v", ":100001"), (&format!("RPUSH l{}", " 1".repeat(1000)), ":1000")]);
        assert!(rig.run("SORT l GET v* GET v* STORE out").starts_with("-OOM"));
        rig.check(&[("DBSIZE", ":2")]);
    }

    #[test]
    fn unsortable_input_is_rejected() {
        check(&[
            ("RPUSH l a 1", ":2"),
            ("SORT l", "-ERR One or more scores can't be converted into double"),
            ("SORT l BY", "-ERR syntax error"),
            ("SORT l LIMIT 0 x", "-ERR value is not an integer or out of range"),
            ("SORT_RO l ALPHA STORE out", "-ERR syntax error"),
            ("SET s x", "+OK"),
            ("SORT s", "-WRONGTYPE Operation against a key holding the wrong kind of value"),
            ("SORT none", "[]"),
        ]);
    }
}
