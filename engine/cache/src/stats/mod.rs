//! Stats: counters, timings, the command logs and hot keys of one core, and the reports built from them.

mod commandlog;
pub(crate) mod detail;
mod durations;
pub(crate) mod hot;
mod incidents;
mod late;
mod latency;
mod memcache;
mod merge;
mod published;
mod rates;
mod report;
mod responses;
mod schema;
mod statistics;
mod table;
mod timing;

pub use commandlog::{CommandLog, LOG_CORE, LogKind};
pub use commandlog::{CommandLogEntry, LoggedRequest};
pub use durations::{DURATION_BUCKETS, DurationBuckets, DurationCounts, Durations, duration_bucket};
pub use hot::{COUNT_MAX, HotKeys, Slots, TrackingOptions};
pub use hot::{Cost, HotAlert, HotKey, HotReport, ResourceUsage, TrackingReport};
pub use incidents::{Incident, IncidentSummary, Incidents};
pub use late::LateTicks;
pub use late::{Cause, CauseTimes, LATE_US, LateCommand};
pub use latency::{Event, LatencyMonitor, Sample, Series};
pub(crate) use memcache::MemcacheState;
pub use published::PublishedStatus;
pub(crate) use rates::Rates;
pub(crate) use report::HOT_RATES_MAX;
pub use report::{BATCH_SIZES, CommandReport, CoreReport, DatabaseReport, KeyReport, Placement};
pub use responses::ResponseTimes;
pub use schema::ScalarMetric;
pub use statistics::Statistics;
pub use table::INFO_FIELDS;
pub use table::{
    CommandCounters, ConnectionCounters, DiskCounters, MemcacheCounters, PersistenceReport, ReplicationReport, Report,
    SCALAR_METRICS, ServerInfo, TickCounters,
};
pub use timing::Stopwatch;
pub(crate) use timing::{PRECISE_EVERY_US, PRECISE_FOR_US, Timing, is_precise};

/// The Redis version whose commands Pinion implements. Client libraries use it to detect features.
pub const REDIS_VERSION: &str = "7.4.0";

/// Pinion's own version.
pub const PINION_VERSION: &str = env!("CARGO_PKG_VERSION");
