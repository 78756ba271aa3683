//! The list commands that search for a value: LINSERT, LREM and LPOS.
//!
//! A match is usually near the end at which the search starts, so that part is searched at once. Only a search that
//! goes further runs in steps.

use std::ops::Range;

use interface::spec::{ACCESS_DELETE, ACCESS_INSERT, Keys, LONG_PASS_BYTES, Spec, flag};
use interface::steps::{Cost, Output, reply_in_steps};
use interface::text::number;
use interface::{Call, CommandError, Dataset, source_of};
use keyspace::{Built, EditOp, Elements, EventNames, Source, Stepper, Type};
use protocol::Reply;

use crate::collection::{continue_if, parse_count};
use crate::list::{LSET, READ};

/// The elements that are searched at once, which takes about 100 us.
const NEARBY_COUNT: usize = 16 * 1024;
/// Up to this many scattered elements are removed at once.
const REMOVED_AT_ONCE_MAX: usize = 128;

pub(crate) const LINSERT: Spec = Spec {
    name: "linsert",
    arity: 5,
    syntax: "key <where: BEFORE | AFTER> pivot element",
    keys: Keys::one(ACCESS_INSERT),
    events: EventNames::stored("linsert"),
    since: "2.2.0",
    summary: "Inserts an element before or after a pivot and returns the new length.",
    may_be_long: Some(|_, bytes| bytes >= LONG_PASS_BYTES / 4),
    ..LSET
};

pub(crate) fn linsert(dataset: &mut Dataset, call: &Call<'_>, reply: &mut Reply<'_>) -> Result<(), CommandError> {
    let offset = match call.arg(2).to_ascii_lowercase().as_slice() {
        b"before" => 0,
        b"after" => 1,
        _ => return Err(CommandError::SYNTAX),
    };
    let Some(values) = dataset.elements_to_change(&call.key(), Type::List)? else {
        reply.integer(0);
        return Ok(());
    };
    let search = Search { is_reversed: false, matches: 0..1, tested_max: usize::MAX };
    let found = match search.nearby(values, call.arg(3)) {
        Some(found) => found,
        None => {
            let sources = [Source::Ranks(values), source_of(&call.args_from(3)[0])];
            dataset
                .steps(call)
                .compute(&sources, values.len(0), move |sources, stepper| search.run(sources, stepper))?
        }
    };
    let Some(&at) = found.first() else {
        reply.integer(-1);
        return Ok(());
    };
    let change = EditOp::Splice { at: at + offset, removed: 0, added: &[call.arg(4)] };
    reply.integer(dataset.edit(&call.key(), Type::List, change)?.len as i64);
    Ok(())
}

/// What to search for.
#[derive(Clone)]
struct Search {
    is_reversed: bool,
    /// The ordinals of the wanted matches.
    matches: Range<usize>,
    /// The most elements to test.
    tested_max: usize,
}

impl Search {
    /// The indexes of the wanted matches, if the nearby elements suffice to tell.
    fn nearby(&self, values: Elements<'_>, wanted: &[u8]) -> Option<Vec<usize>> {
        let is_short = self.tested_max.min(values.len(0)) <= NEARBY_COUNT;
        if !is_short && self.matches.end > NEARBY_COUNT {
            return None;
        }
        let mut found = Vec::new();
        self.collect(values, wanted, self.tested_max.min(NEARBY_COUNT), &mut found, &Stepper::at_once());
        (is_short || found.len() == self.matches.len()).then_some(found)
    }

    /// The indexes of the wanted matches. `sources` are the list and the value.
    fn run(&self, sources: &[Source<'_>], stepper: &Stepper<'_>) -> Vec<usize> {
        let values = sources[0].elements();
        // With room for the most matches, the vector is never copied. Its unused pages cost nothing.
        let mut found = Vec::with_capacity(self.matches.len().min(values.len(0)));
        self.collect(values, sources[1].bytes(), self.tested_max, &mut found, stepper);
        found
    }

    fn collect(
        &self,
        values: Elements<'_>,
        wanted: &[u8],
        count: usize,
        found: &mut Vec<usize>,
        stepper: &Stepper<'_>,
    ) {
        let (len, mut seen, mut matched) = (values.len(0), 0, 0);
        let indexes = if self.is_reversed { len - count.min(len)..len } else { 0..count.min(len) };
        let _ = values.try_ranked(indexes, self.is_reversed, |value, _| {
            stepper.spend(1);
            // Elements share prefixes more often than suffixes, so the last byte is compared first.
            if value.len() == wanted.len() && value.last() == wanted.last() && value == wanted {
                stepper.visit(value.len());
                if matched >= self.matches.start {
                    found.push(if self.is_reversed { len - 1 - seen } else { seen });
                }
                matched += 1;
            }
            seen += 1;
            continue_if(matched < self.matches.end)
        });
    }
}

pub(crate) const LREM: Spec = Spec {
    name: "lrem",
    syntax: "key count element",
    flags: flag::WRITE,
    keys: Keys::one(ACCESS_DELETE),
    events: EventNames::stored("lrem"),
    summary: "Removes occurrences of an element: all if count is 0, from the tail if it is negative.",
    may_be_long: Some(|_, bytes| bytes >= LONG_PASS_BYTES / 4),
    ..LSET
};

pub(crate) fn lrem(dataset: &mut Dataset, call: &Call<'_>, reply: &mut Reply<'_>) -> Result<(), CommandError> {
    let count = match number::parse(call.arg(2)).ok_or(CommandError::NOT_INTEGER)? {
        i64::MIN => return Err(CommandError::COUNT_OUT_OF_RANGE),
        count => count,
    };
    let count_max = if count == 0 { usize::MAX } else { count.unsigned_abs() as usize };
    let key = call.key();
    let Some(values) = dataset.elements_to_change(&key, Type::List)? else {
        reply.integer(0);
        return Ok(());
    };
    let search = Search { is_reversed: count < 0, matches: 0..count_max, tested_max: usize::MAX };
    let (indexes, rest) = if let Some(mut indexes) = search.nearby(values, call.arg(3)) {
        indexes.sort_unstable();
        (indexes, Built::Empty)
    } else {
        let (steps, work) = (dataset.steps(call), values.len(0));
        let (sources, is_at_once) = ([Source::Ranks(values), source_of(&call.args_from(3)[0])], steps.is_at_once(work));
        steps.compute(&sources, work, move |sources, stepper| {
            let mut indexes = search.run(sources, stepper);
            if search.is_reversed {
                indexes = indexes.iter().rev().inspect(|_| stepper.spend(1)).copied().collect();
            }
            let is_quick = is_at_once || indexes.len() <= REMOVED_AT_ONCE_MAX;
            let rest =
                if is_quick { Built::Empty } else { sources[0].elements().without(&EditOp::Cut(&indexes), stepper) };
            (indexes, rest)
        })?
    };
    if !indexes.is_empty() {
        dataset.edit_prepared(&key, Type::List, EditOp::Cut(&indexes), rest)?;
    }
    reply.integer(indexes.len() as i64);
    Ok(())
}

pub(crate) const LPOS: Spec = Spec {
    name: "lpos",
    arity: -3,
    syntax: "key element [RANK rank/integer] [num-matches: COUNT count] [MAXLEN len/integer]",
    since: "6.0.6",
    summary: "Returns the indexes of matching elements.",
    ..READ
};

pub(crate) fn lpos(dataset: &mut Dataset, call: &Call<'_>, reply: &mut Reply<'_>) -> Result<(), CommandError> {
    const ZERO_RANK: CommandError = CommandError::text(
        "ERR RANK can't be zero: use 1 to start from the first match, 2 from the second ... or use negative to start \
         from the end of the list",
    );
    let (mut rank, mut count, mut max_len) = (1, None, 0);
    for pair in call.args_from(3).chunks(2) {
        let [word, value] = pair else { return Err(CommandError::SYNTAX) };
        let is = |name: &str| word.bytes().eq_ignore_ascii_case(name.as_bytes());
        if is("rank") {
            rank = match number::parse(value.bytes()).ok_or(CommandError::NOT_INTEGER)? {
                0 => return Err(ZERO_RANK),
                i64::MIN => return Err(CommandError::COUNT_OUT_OF_RANGE),
                rank => rank,
            };
        } else if is("count") {
            count = Some(parse_count(value).map_err(|_| CommandError::text("ERR COUNT can't be negative"))?);
        } else if is("maxlen") {
            max_len = parse_count(value).map_err(|_| CommandError::text("ERR MAXLEN can't be negative"))?;
        } else {
            return Err(CommandError::SYNTAX);
        }
    }
    let skipped = rank.unsigned_abs() as usize - 1;
    let wanted = match count {
        None => 1,
        Some(0) => usize::MAX,
        Some(count) => count,
    };
    let (matches, tested_max) =
        (skipped..wanted.saturating_add(skipped), if max_len == 0 { usize::MAX } else { max_len });
    let search = Search { is_reversed: rank < 0, matches, tested_max };
    let values = dataset.elements(&call.key(), Type::List)?;
    if let Some(indexes) = values.map_or(Some(Vec::new()), |values| search.nearby(values, call.arg(2))) {
        let cost = Cost::of(indexes.len());
        return reply_in_steps(reply, &[], cost, move |_, out| write_indexes(&indexes, count.is_some(), out));
    }
    let sources = [values.map_or(Source::Missing, Source::Ranks), source_of(&call.args_from(2)[0])];
    let len = sources[0].size().0;
    reply_in_steps(reply, &sources, Cost { work: len, ..Cost::of(wanted.min(len)) }, move |sources, out| {
        write_indexes(&search.run(sources, out.stepper), count.is_some(), out)
    })
}

fn write_indexes(indexes: &[usize], is_array: bool, out: &mut Output<'_, '_>) -> Result<(), CommandError> {
    if is_array {
        out.array(indexes.len());
    } else if indexes.is_empty() {
        out.null();
    }
    indexes.iter().try_for_each(|at| {
        out.integer(*at as i64);
        out.check(CommandError::TOO_MANY_ELEMENTS)
    })
}

#[cfg(test)]
mod tests {
    use item::work;
    use keyspace::{Builder, PackingLimits};

    use super::*;

    /// Regression: LREM, LPOS and LINSERT read the whole list, wherever the match was.
    #[test]
    fn a_search_stops_at_its_last_match() {
        let mut list = Builder::new(Type::List, PackingLimits { count: 128, bytes: 1024, numbers: 0 }, 1);
        (0..50_000).for_each(|index| list.push(&[(index % 100) as u8], &[]));
        let list = list.build();
        for (is_reversed, matches, tested_max, expected) in [
            (false, 0..1, usize::MAX, &[7][..]),
            (false, 1..3, usize::MAX, &[107, 207]),
            (true, 0..2, usize::MAX, &[49_907, 49_807]),
            (true, 0..usize::MAX, 150, &[49_907]),
        ] {
            let (search, before) = (Search { is_reversed, matches, tested_max }, work::counted());
            let sources = [Source::Ranks(list.elements().unwrap()), Source::Bytes(&[7])];
            assert_eq!(search.run(&sources, &Stepper::at_once()), expected);
            // A search from the end decodes whole blocks.
            assert!(work::counted() - before < 1000 * work::ELEMENT, "{expected:?}");
        }
    }
}
