//! The metric families of read-through origins.

use cache::Origins;
use reactor::{Clock, HostClock};

use super::{Family, Labeled, of_origins};

pub(super) const FAMILIES: &[Family] = &[
    of_origins(
        "pinion_origin_reads_total",
        "Reads of a template's keys, by outcome.",
        &["hits", "negative_hits", "stale_hits", "misses"],
    ),
    of_origins(
        "pinion_origin_refreshes_total",
        "Keys refreshed in the background while the old value was served.",
        &["refreshes"],
    ),
    of_origins(
        "pinion_origin_fills_total",
        "Query results stored, or discarded because of a concurrent invalidation.",
        &["fills", "void_fills"],
    ),
    of_origins("pinion_origin_statements_total", "Statements sent to the database.", &["queries", "writes"]),
    of_origins("pinion_origin_keys_total", "Keys requested from the database.", &["keys"]),
    of_origins(
        "pinion_origin_failures_total",
        "Database requests that failed, timed out or were refused.",
        &["errors", "timeouts", "refused"],
    ),
    of_origins("pinion_origin_slow_queries_total", "Queries that took longer than slow-ms.", &["slow_queries"]),
    of_origins("pinion_origin_query_seconds_total", "Total duration of queries.", &["query_us"]),
    of_origins("pinion_origin_connections", "Open connections in the template's pool.", &["connections"]),
    of_origins("pinion_origin_failing", "1 while the circuit breaker is open.", &["failing"]),
    of_origins("pinion_origin_changes_total", "Changed rows that the database has reported.", &["changes"]),
    of_origins(
        "pinion_origin_gaps_total",
        "Times that all of a template's keys were dropped because changes may have been missed.",
        &["gaps"],
    ),
    of_origins("pinion_origin_standby_keys_total", "Keys that a standby has answered.", &["standby_keys"]),
    of_origins("pinion_origin_warmed_keys_total", "Keys that the warm query has named.", &["warmed"]),
    of_origins(
        "pinion_origin_bucket_requests_total",
        "Requests sent to the template's bucket, by kind.",
        &["gets", "heads", "puts", "deletes", "lists", "writer_checks"],
    ),
    of_origins(
        "pinion_origin_not_modified_total",
        "GET requests that have confirmed a cached value.",
        &["not_modified"],
    ),
    of_origins("pinion_origin_bucket_bytes_total", "Bytes of objects transferred.", &["read_bytes", "written_bytes"]),
    of_origins("pinion_origin_limited_total", "Keys refused because of max-requests-per-second.", &["limited"]),
    of_origins(
        "pinion_origin_oversized_total",
        "Values too large to cache: served without being stored, or refused.",
        &["oversized_fills", "oversized_refusals"],
    ),
    of_origins("pinion_origin_filter_saved_total", "Reads that the Bloom filter has answered.", &["filter_saved"]),
    of_origins("pinion_origin_filter_ready", "1 while the Bloom filter is in use.", &["filter_ready"]),
    of_origins("pinion_origin_filter_keys", "Keys in the Bloom filter.", &["filter_keys"]),
    of_origins("pinion_origin_filter_bytes", "Size of the Bloom filter.", &["filter_bytes"]),
    of_origins("pinion_origin_second_writer", "1 while only-writer is found to be untrue.", &["second_writer"]),
    of_origins("pinion_origin_lag_seconds", "Time since the change feed was last known to be current.", &["lag_ms"]),
    of_origins("pinion_origin_behind", "1 while the change feed lags by more than max-lag-ms.", &["behind"]),
];

pub(super) fn by_origin(origins: &Origins, names: &[&str]) -> Labeled<f64> {
    let (now_ms, mut all) = (HostClock::default().now().unix_ms, Vec::new());
    for source in origins.sources().iter() {
        for (name, value) in source.stats(now_ms).into_iter().filter(|(name, _)| names.contains(name)) {
            let per_second = [("_us", 1e6), ("_ms", 1e3)].iter().find(|(unit, _)| name.ends_with(unit));
            let labels = [source.name(), name].into_iter().take(names.len().min(2)).map(str::to_owned).collect();
            all.push((labels, value as f64 / per_second.map_or(1.0, |(_, count)| *count)));
        }
    }
    all
}
