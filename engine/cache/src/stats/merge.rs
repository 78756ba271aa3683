//! Merge rules, which combine the reports of all cores into the report of the process.
//!
//! Each rule folds another core's value (the second argument) into the total (the first).

use std::cmp::Reverse;
use std::collections::BTreeMap;

use keyspace::TierReport;
use l1::Usage;

use super::{CommandReport, DatabaseReport, DurationCounts, HOT_RATES_MAX, Report};
use crate::spec::Command;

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

#[cfg(test)]
mod tests {
    use super::*;
    use crate::rig::Rig;

    #[test]
    fn merged_reports_match_a_single_core() {
        let mut rig = Rig::on_cores(3);
        for i in 0..30 {
            rig.check(&[(&format!("SET key:{i} v EX 100"), "+OK"), (&format!("GET key:{i}"), "'v'")]);
        }
        rig.check(&[("INCR key:0", "..."), ("GET", "..."), ("GET none", "nil"), ("MGET key:1 key:2 none", "...")]);
        let mut reports = Vec::new();
        rig.node().each(|cache| {
            cache.end_batch();
            reports.push(cache.report());
        });
        assert!(reports.iter().all(|report| report.counters.keyspace_hits > 0), "each has some of the keys");
        let whole = Report::merge(reports).expect("there are cores");
        assert_eq!((whole.counters.keyspace_hits, whole.counters.keyspace_misses, whole.clients), (32, 2, 1));
        let [database] = whole.databases[..] else { panic!("{:?}", whole.databases) };
        assert_eq!((database.keys, database.volatile_keys, database.ttl_mean_ms()), (30, 30, 100_000));
        let get = whole.commands.iter().find(|command| command.name == "get").expect("it was called");
        assert_eq!((get.calls, get.rejected), (31, 1));
        assert_eq!(get.durations.expect("tracking is on").iter().sum::<u64>(), 31);
        assert_eq!(whole.errors, [("ERR".to_owned(), 2)]);
        assert_eq!(whole.cores.iter().map(|core| core.keys).sum::<u64>(), 30);
        assert_eq!(whole.usage.limit_bytes, 3 * (67_108_864 / 3));
        assert!(Report::merge(Vec::new()).is_none());
    }
}
