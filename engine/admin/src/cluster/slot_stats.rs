//! CLUSTER SLOT-STATS, which reports the number of keys in each slot of this node's shard.
//!
//! Absent on purpose: the CPU and network counters, which Redis keeps only with `cluster-slot-stats-enabled`.

use std::cmp::Reverse;
use std::ops::RangeInclusive;

use cache::dispatch::{Cache, Outcome};
use interface::spec::{Spec, flag};
use interface::text::number;
use interface::{Call, CommandError};
use keyspace::{SLOT_COUNT, Shards};
use protocol::{Arg, Reply};

use crate::cluster::topology::slot;
use crate::cluster::{CLUSTER, own, require_cluster};

/// The number of slots that ORDERBY returns without LIMIT.
const LIMIT_DEFAULT: usize = 16;

pub(crate) const CLUSTER_SLOT_STATS: Spec = Spec {
    name: "cluster|slot-stats",
    arity: -4,
    syntax: "<filter: SLOTSRANGE start-slot/integer end-slot/integer | ORDERBY metric [LIMIT limit/integer] \
             [order: ASC | DESC]>",
    flags: flag::STALE | flag::LOADING | flag::QUERIES_SHARDS,
    tips: &["nondeterministic_output", "request_policy:all_shards"],
    since: "8.2.0",
    summary: "Returns the number of keys in this shard's slots.",
    complexity: "O(N) where N is the number of slots",
    ..CLUSTER
};

/// Which slots to report.
struct Selection {
    slots: RangeInclusive<u16>,
    /// For ORDERBY: whether the order is descending.
    is_descending: Option<bool>,
    limit: usize,
}

pub(crate) fn slot_stats(cache: &mut Cache, call: &Call<'_>, reply: &mut Reply<'_>) -> Result<Outcome, CommandError> {
    require_cluster(cache)?;
    let (Selection { slots, is_descending, limit }, keyspace) = (Selection::parse(call.args_from(2))?, call.keyspace);
    let count = move |shards: &mut Shards| {
        let counts = slots.clone().filter_map(|slot| Some((slot, shards.slot_len(keyspace, own(shards, slot)?))));
        counts.collect::<Vec<_>>()
    };
    cache.gather_data(call.command, reply, count, move |cache, counts, reply| {
        let mut counts: Vec<(u16, usize)> = counts.into_iter().flatten().collect();
        if let Some(state) = cache.cluster.membership.as_ref().map(|membership| &membership.cluster_state) {
            counts.retain(|(slot, _)| state.view.owner(*slot).is_some() && !state.is_of_other_shard(*slot));
        }
        match is_descending {
            None => counts.sort_unstable(),
            Some(false) => counts.sort_unstable_by_key(|(slot, count)| (*count, *slot)),
            Some(true) => counts.sort_unstable_by_key(|(slot, count)| (Reverse(*count), *slot)),
        }
        counts.truncate(limit);
        reply.array(counts.len());
        for (slot, count) in counts {
            reply.array(2);
            reply.integer(slot.into());
            reply.map(1);
            reply.bulk(b"key-count");
            reply.integer(count as i64);
        }
        Ok(Outcome::Done)
    })
}

impl Selection {
    fn parse(args: &[Arg<'_>]) -> Result<Selection, CommandError> {
        const BAD_LIMIT: CommandError =
            CommandError::text("ERR Limit has to lie in between 1 and 16384 (maximum number of slots).");
        let is = |arg: &Arg<'_>, word: &str| arg.bytes().eq_ignore_ascii_case(word.as_bytes());
        let mut rest = match args {
            [word, first, last] if is(word, "slotsrange") => {
                let (first, last) = (slot(first)?, slot(last)?);
                if first > last {
                    let why = format!("ERR Start slot number {first} is greater than end slot number {last}");
                    return Err(CommandError::new(why));
                }
                return Ok(Selection { slots: first..=last, is_descending: None, limit: usize::MAX });
            }
            [word, metric, rest @ ..] if is(word, "orderby") && is(metric, "key-count") => rest,
            [word, ..] if is(word, "orderby") => {
                return Err(CommandError::text("ERR Unrecognized sort metric for ORDERBY."));
            }
            _ => return Err(CommandError::SYNTAX),
        };
        let mut selection = Selection { slots: 0..=SLOT_COUNT - 1, is_descending: Some(true), limit: LIMIT_DEFAULT };
        loop {
            rest = match rest {
                [] => return Ok(selection),
                [word, limit, rest @ ..] if is(word, "limit") => {
                    let limit = number::parse(limit.bytes()).filter(|limit| (1..=SLOT_COUNT.into()).contains(limit));
                    selection.limit = limit.ok_or(BAD_LIMIT)? as usize;
                    rest
                }
                [word, rest @ ..] if is(word, "asc") || is(word, "desc") => {
                    selection.is_descending = Some(is(word, "desc"));
                    rest
                }
                _ => return Err(CommandError::SYNTAX),
            };
        }
    }
}

#[cfg(test)]
mod tests {
    use crate::cluster::tests::{node, two_primaries};

    #[test]
    fn only_this_shard_s_slots_are_counted() {
        node(&two_primaries()).check(&[
            ("MSET bar 1 {bar}2 2", "+OK"),
            ("SET {user1000} 3", "+OK"),
            ("CLUSTER SLOT-STATS SLOTSRANGE 5061 5062", "[[:5061 ['key-count' :2]] [:5062 ['key-count' :0]]]"),
            ("CLUSTER SLOT-STATS SLOTSRANGE 9999 10005", "[[:9999 ['key-count' :0]]]"),
            ("CLUSTER SLOT-STATS ORDERBY key-count LIMIT 2", "[[:5061 ['key-count' :2]] [:3443 ['key-count' :1]]]"),
            ("CLUSTER SLOT-STATS ORDERBY key-count ASC LIMIT 1", "[[:0 ['key-count' :0]]]"),
            ("CLUSTER SLOT-STATS ORDERBY cpu-usec", "-ERR Unrecognized sort metric for ORDERBY."),
            ("CLUSTER SLOT-STATS SLOTSRANGE 2 1", "-ERR Start slot number 2 is greater than end slot number 1"),
            ("CLUSTER SLOT-STATS ORDERBY key-count LIMIT", "-ERR syntax error"),
        ]);
    }
}
