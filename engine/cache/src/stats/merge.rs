//! Merge rules, which combine the reports of all cores into the report of the process.
//!
//! Each rule folds another core's value (the second argument) into the total (the first).

use std::cmp::Reverse;
use std::collections::BTreeMap;

use interface::spec::Command;
use keyspace::TierReport;
use l1::Usage;

use super::{CommandReport, DatabaseReport, DurationCounts, HOT_RATES_MAX, Report};

impl Report {
    /// Merges the reports of all cores, given in core order. Returns `None` if there are none.
    pub fn merge(reports: Vec<Report>) -> Option<Report> {
        reports.into_iter().reduce(|mut total, report| {
            total.merge_from(&report);
            total
        })
    }
}

pub(super) fn sum(total: &mut u64, more: &u64) {
    *total += more;
}

pub(super) fn max(total: &mut u64, more: &u64) {
    *total = (*total).max(*more);
}

/// Keeps the first core's value, for values that are process-wide.
pub(super) fn first<T>(_: &mut T, _: &T) {}

/// Sums histograms bucket by bucket.
pub(super) fn sum_each(total: &mut [u64], more: &[u64]) {
    total.iter_mut().zip(more).for_each(|(total, more)| *total += more);
}

/// Merges two lists of hot-key request rates, and keeps the highest. A key is counted only on the core that owns it, so
/// no key appears in both.
pub(super) fn hot_rates(total: &mut Vec<u64>, more: &[u64]) {
    total.extend(more);
    total.sort_unstable_by_key(|rate| Reverse(*rate));
    total.truncate(HOT_RATES_MAX);
}

pub(super) fn tiers(total: &mut Option<TierReport>, more: &Option<TierReport>) {
    if let Some(more) = more {
        total.get_or_insert_default().add(more);
    }
}

pub(super) fn errors(total: &mut Vec<(String, u64)>, more: &[(String, u64)]) {
    let mut by_code: BTreeMap<String, u64> = total.drain(..).collect();
    for (code, count) in more {
        *by_code.entry(code.clone()).or_default() += count;
    }
    total.extend(by_code);
}

pub(super) fn durations(total: &mut Vec<(Command, DurationCounts)>, more: &[(Command, DurationCounts)]) {
    for (command, durations) in more {
        match total.iter_mut().find(|(known, _)| known == command) {
            Some((_, known)) => known.add(durations),
            None => total.push((*command, durations.clone())),
        }
    }
    total.sort_unstable_by_key(|(command, _)| command.index());
}

pub(super) fn usage(total: &mut Usage, more: &Usage) {
    total.live_bytes += more.live_bytes;
    total.dead_bytes += more.dead_bytes;
    total.heap_bytes += more.heap_bytes;
    total.index_bytes += more.index_bytes;
    total.wheel_bytes += more.wheel_bytes;
    total.ghost_bytes += more.ghost_bytes;
    total.other_bytes += more.other_bytes;
    total.small_bytes += more.small_bytes;
    total.main_bytes += more.main_bytes;
    total.charged_bytes += more.charged_bytes;
    total.limit_bytes += more.limit_bytes;
    total.effective_limit_bytes += more.effective_limit_bytes;
    total.threshold_bytes += more.threshold_bytes;
    total.segment_bytes = total.segment_bytes.max(more.segment_bytes);
    total.segments_used += more.segments_used;
    total.segments_retained += more.segments_retained;
    total.segments_allowed += more.segments_allowed;
    total.is_defragmenting |= more.is_defragmenting;
    let (events, more) = (&mut total.statistics, &more.statistics);
    events.evicted_items += more.evicted_items;
    events.expired_items += more.expired_items;
    events.compacted_items += more.compacted_items;
    events.kept_items += more.kept_items;
    events.stalls += more.stalls;
    events.entries_moved_max = events.entries_moved_max.max(more.entries_moved_max);
}

pub(super) fn databases(total: &mut Vec<DatabaseReport>, more: &[DatabaseReport]) {
    for &database in more {
        match total.iter_mut().find(|known| known.index == database.index) {
            Some(known) => {
                known.keys += database.keys;
                known.volatile_keys += database.volatile_keys;
                known.ttl_sum_ms += database.ttl_sum_ms;
                known.index_bytes += database.index_bytes;
            }
            None => total.push(database),
        }
    }
    total.sort_unstable_by_key(|database| database.index);
}

pub(super) fn commands(total: &mut Vec<CommandReport>, more: &[CommandReport]) {
    for &command in more {
        let Some(known) = total.iter_mut().find(|known| known.command == command.command) else {
            total.push(command);
            continue;
        };
        known.calls += command.calls;
        known.rejected += command.rejected;
        known.failed += command.failed;
        known.spent_ns += command.spent_ns;
        known.tracked_ns += command.tracked_ns;
        match (&mut known.durations, command.durations) {
            (Some(durations), Some(more)) => sum_each(durations, &more),
            (durations, more) => *durations = durations.or(more),
        }
    }
    total.sort_unstable_by_key(|command| command.command.index());
}
