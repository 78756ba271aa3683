//! Finds the commands that have taken the most time recently.

use std::collections::BTreeMap;

use cache::Report;
use status::CommandRate;

use super::rates::{SHORT_US, Window};

const COMMANDS_MAX: usize = 10;

/// The recent calls, errors and nanoseconds of each command that has been called.
#[derive(Default)]
pub(super) struct Commands(BTreeMap<&'static str, Window<3>>);

impl Commands {
    /// Adds the counters of a merged report, and returns the busiest commands.
    pub fn advance(&mut self, report: &Report, now_us: u64) -> Vec<CommandRate> {
        let counters = &report.counters;
        let named =
            report.commands.iter().map(|it| (it.name, [it.calls + it.rejected, it.rejected + it.failed, it.spent_ns]));
        let all = named.chain([("memcached", [counters.memcache_requests, 0, counters.memcache_spent_ns])]);
        let all = BTreeMap::from_iter(all);
        // CONFIG RESETSTAT removes commands from the report.
        self.0.retain(|name, _| all.contains_key(name));
        all.into_iter().for_each(|(name, counts)| self.0.entry(name).or_default().add(counts, now_us));
        let mut recent = Vec::from_iter(self.0.iter().map(|(name, window)| (name, window.sum(SHORT_US, now_us))));
        recent.retain(|(_, [calls, ..])| *calls > 0);
        recent.sort_by_key(|(_, [calls, _, ns])| std::cmp::Reverse((*ns, *calls)));
        let total_ns = recent.iter().map(|(_, [.., ns])| ns).sum::<u64>().max(1);
        let seconds = report.uptime_us.clamp(1_000_000, SHORT_US) as f64 / 1e6;
        let rate = |count: u64| (count as f64 * 10.0 / seconds).round() / 10.0;
        let describe = |(name, [calls, errors, ns]): (&&str, [u64; 3])| CommandRate {
            name: (*name).to_owned(),
            requests: rate(calls),
            errors: rate(errors),
            mean_us: (ns / calls) as f64 / 1000.0,
            time_share: (ns as f64 * 1000.0 / total_ns as f64).round() / 1000.0,
        };
        recent.into_iter().take(COMMANDS_MAX).map(describe).collect()
    }
}
