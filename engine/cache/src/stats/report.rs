//! The parts of a `Report` that exist per core, database or command.

use interface::spec::Command;
use keyspace::{CoreId, LargeKey};

use super::{CommandLogEntry, DurationBuckets, HotKey, Report};
use crate::accounts::Account;
use crate::session::{ClientGroup, WaitingClient};

/// Buckets of the batch size histogram. Bucket `i` counts batches of at least 2^i and fewer than 2^(i+1) requests.
pub const BATCH_SIZES: usize = 6;

/// Where a core runs and where the memory of its items is. Fields are `None` or 0 until they are known.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Placement {
    /// The CPU that the core is pinned to.
    pub cpu: Option<usize>,
    /// That CPU's NUMA node.
    pub node: Option<usize>,
    /// Bytes on that node.
    pub local_bytes: u64,
    /// Bytes on other nodes.
    pub remote_bytes: u64,
    /// Bytes in huge pages.
    pub huge_bytes: u64,
}

impl Report {
    /// Memory of client buffers and requests in flight, in bytes.
    pub fn client_bytes(&self) -> u64 {
        use Account::{Messages, Pending, RemovedValues, Replies, Requests, Subscriptions};
        [Requests, Replies, Messages, RemovedValues, Pending, Subscriptions].map(|it| self.accounts[it]).iter().sum()
    }
}

/// Per-core stats, for comparing the load of cores.
#[derive(Clone, Copy, Debug)]
pub struct CoreReport {
    /// The core.
    pub core: CoreId,
    /// Shards that it owns.
    pub shards: u64,
    /// Keys in all databases.
    pub keys: u64,
    /// Clients connected to it.
    pub clients: u64,
    /// Commands executed on this core, for clients of any core.
    pub commands: u64,
    /// Total duration of its ticks, in microseconds.
    pub busy_us: u64,
    /// CPU time of its thread, in microseconds. Unlike `busy_us`, it includes system calls and spinning.
    pub cpu_us: u64,
    /// Requests of its clients that it has sent to other cores.
    pub handoffs: u64,
    /// Requests queue on it.
    pub is_overloaded: bool,
    /// Memory in use, in bytes.
    pub used_bytes: u64,
    /// Its CPU and NUMA placement.
    pub placement: Placement,
}

/// The lists of one core that name keys, for the dashboard.
#[derive(Clone, Debug)]
pub struct KeyReport {
    /// By requests per second, in descending order.
    pub hot: Vec<HotKey>,
    /// In descending order.
    pub largest: Vec<LargeKey>,
    /// Newest first. Only one core has any.
    pub slow: Vec<CommandLogEntry>,
    /// The clients with the most requests since the previous report.
    pub clients: Vec<ClientGroup>,
    /// The clients that have waited longest.
    pub waiting: Vec<WaitingClient>,
    /// Its parts of the search indexes.
    pub indexes: Vec<keyspace::IndexReport>,
}

/// The number of hot keys in a report. Each becomes a time series in the metrics.
pub(crate) const HOT_RATES_MAX: usize = 8;

/// The stats of one database.
#[derive(Clone, Copy, Debug)]
pub struct DatabaseReport {
    /// Its index, as in SELECT.
    pub index: usize,
    /// Keys in it.
    pub keys: u64,
    /// Keys with a TTL.
    pub volatile_keys: u64,
    /// The sum of their remaining TTLs, in milliseconds.
    pub ttl_sum_ms: u128,
    /// Memory of the index, in bytes.
    pub index_bytes: u64,
}

impl DatabaseReport {
    /// The mean remaining TTL in milliseconds; 0 if no key has one.
    pub fn ttl_mean_ms(&self) -> u128 {
        self.ttl_sum_ms / u128::from(self.volatile_keys.max(1))
    }
}

/// The stats of one command.
#[derive(Clone, Copy, Debug)]
pub struct CommandReport {
    /// The command.
    pub command: Command,
    /// Its name, as `container|sub` for a subcommand.
    pub name: &'static str,
    /// Calls, including failed ones.
    pub calls: u64,
    /// Calls rejected before execution.
    pub rejected: u64,
    /// Calls that failed during execution.
    pub failed: u64,
    /// The latency histogram; `None` if no call was made while `latency-tracking` was on.
    pub durations: Option<DurationBuckets>,
    /// Time of all calls, in nanoseconds.
    pub spent_ns: u64,
    /// Time of the calls that are counted in `durations`, in nanoseconds.
    pub tracked_ns: u64,
}

#[cfg(test)]
mod tests {
    use rig::Rig;

    /// A histogram's sum must cover exactly the calls in its buckets.
    #[test]
    fn untracked_calls_are_excluded_from_the_histogram_sum() {
        let mut rig = Rig::new();
        rig.use_stopwatch(1000);
        rig.run("CONFIG RESETSTAT");
        for tracking in ["yes", "no", "yes"] {
            rig.run(&format!("CONFIG SET latency-tracking {tracking}"));
            rig.batch(&["GET k", "GET k", "GET k"]);
        }
        let report = rig.cache().report();
        let get = report.commands.iter().find(|command| command.name == "get").expect("it was called");
        let tracked = get.durations.expect("it was on").iter().sum::<u64>();
        assert_eq!((get.calls, tracked, get.tracked_ns), (9, 6, 2000), "each batch of three has two clock reads");
    }

    #[test]
    fn report_contains_the_counters() {
        let mut rig = Rig::new();
        rig.check(&[
            ("SET k v EX 100", "+OK"),
            ("GET k", "'v'"),
            ("GET x", "nil"),
            ("GET", "..."),
            ("INFO server", "..."),
        ]);
        let report = rig.cache().report();
        assert_eq!((report.counters.keyspace_hits, report.counters.keyspace_misses, report.clients), (1, 1, 1));
        let [database] = report.databases[..] else { panic!("{:?}", report.databases) };
        assert_eq!((database.index, database.keys, database.volatile_keys), (0, 1, 1));
        let get = report.commands.iter().find(|command| command.name == "get").expect("it was called");
        assert_eq!((get.calls, get.rejected, get.failed), (2, 1, 0));
        assert_eq!(get.durations.expect("tracking is on").iter().sum::<u64>(), 2);
        assert_eq!(report.errors, [("ERR".to_owned(), 1)]);
        assert!(report.commands.iter().all(|command| command.name != "keys"));
    }
}
