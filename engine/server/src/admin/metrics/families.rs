//! The metric families and their Prometheus encoding.
//!
//! Plain counters and gauges come from the cache's stats table; derived and labelled ones are declared here. Names
//! include their unit, and counters end in `_total`. A test generates the list in docs/reference/metrics.md.
//!
//! Absent on purpose: rates and percentiles that Prometheus can compute from counters and histograms.

use std::sync::Arc;

use cache::{
    Clustering, CommandReport, DURATION_BUCKETS, DurationBuckets, Origins, PINION_VERSION, Report, SCALAR_METRICS,
    ScalarMetric, TierReport,
};
use cluster::{Health, Loss, Node, state_of};
use l2::Rejection;
use prometheus::TextEncoder;
use prometheus::proto::{Bucket, Counter, Gauge, Histogram, LabelPair, Metric, MetricFamily, MetricType};

use crate::pace::clock::{Clock, HostClock};

/// A metric family.
#[derive(Clone, Copy)]
struct Family {
    /// The metric's name.
    name: &'static str,
    /// The label names, separated by commas.
    labels: &'static str,
    /// The HELP text.
    help: &'static str,
    values: Values,
}

/// The source of a family's samples.
#[derive(Clone, Copy)]
enum Values {
    /// An entry of the cache's stats table.
    Scalar(&'static ScalarMetric),
    Numbers(fn(&Report) -> Labeled<f64>),
    Histogram(fn(&Report) -> Labeled<Times>),
    /// Present only on a cluster node.
    OfCluster(fn(&Clustering) -> Labeled<f64>),
    /// The listed fields of INFO origin, for each configured origin.
    OfOrigins(&'static [&'static str]),
}

/// Sources of metrics other than the cores.
#[derive(Default)]
pub struct Process {
    /// The cluster state, on a cluster node.
    pub clustering: Option<Clustering>,
    /// The read-through origins.
    pub origins: Option<Arc<Origins>>,
}

type Labeled<T> = Vec<(Vec<String>, T)>;

/// A histogram of durations and their sum.
struct Times {
    buckets: DurationBuckets,
    spent_ns: u64,
}

impl Family {
    /// The family's type in the Prometheus text format.
    fn kind(&self) -> &'static str {
        match self.values {
            Values::Histogram(_) => "histogram",
            Values::Scalar(_) | Values::Numbers(_) | Values::OfCluster(_) | Values::OfOrigins(_) => {
                if self.name.ends_with("_total") { "counter" } else { "gauge" }
            }
        }
    }
}

const fn metric(name: &'static str, help: &'static str, value: fn(&Report) -> Labeled<f64>) -> Family {
    Family { name, labels: "", help, values: Values::Numbers(value) }
}

const fn histogram(name: &'static str, help: &'static str, value: fn(&Report) -> Labeled<Times>) -> Family {
    Family { name, labels: "", help, values: Values::Histogram(value) }
}

const fn of_cluster(name: &'static str, help: &'static str, value: fn(&Clustering) -> Labeled<f64>) -> Family {
    Family { name, labels: "", help, values: Values::OfCluster(value) }
}

const fn of_origins(name: &'static str, help: &'static str, stats: &'static [&'static str]) -> Family {
    Family {
        name,
        labels: if stats.len() > 1 { "origin,kind" } else { "origin" },
        help,
        values: Values::OfOrigins(stats),
    }
}

const fn labelled(labels: &'static str, family: Family) -> Family {
    Family { labels, ..family }
}

/// The metrics that are not entries of the stats table.
const DERIVED: &[Family] = &[
    labelled(
        "version",
        metric("pinion_build_info", "Always 1; the label holds the version.", |_| one([(PINION_VERSION, 1.0)])),
    ),
    labelled(
        "mode",
        metric("pinion_cpu_seconds_total", "CPU time of the process, in user mode and in the kernel.", |r| {
            one([
                ("user", seconds(r.server_info.cpu_user_us * 1000)),
                ("system", seconds(r.server_info.cpu_system_us * 1000)),
            ])
        }),
    ),
    metric("pinion_memory_limit_bytes", "Memory limit set by maxmemory.", |r| only(r.usage.limit_bytes as f64)),
    metric(
        "pinion_memory_effective_limit_bytes",
        "Memory limit minus resident memory that is not accounted for.",
        |r| only(r.usage.effective_limit_bytes as f64),
    ),
    labelled(
        "part",
        metric("pinion_memory_part_bytes", "Memory use by purpose.", |r| {
            let u = &r.usage;
            let [live, dead, heap, index] = [u.live_bytes, u.dead_bytes, u.heap_bytes, u.index_bytes].map(|b| b as f64);
            let [wheel, ghost, other] = [u.wheel_bytes, u.ghost_bytes, u.other_bytes].map(|b| b as f64);
            one([
                ("live", live),
                ("dead", dead),
                ("heap", heap),
                ("index", index),
                ("wheel", wheel),
                ("ghost", ghost),
                ("other", other),
            ])
        }),
    ),
    labelled(
        "database",
        metric("pinion_keys", "Keys in a database.", |r| {
            r.databases.iter().map(|database| (vec![database.index.to_string()], database.keys as f64)).collect()
        }),
    ),
    labelled(
        "database",
        metric("pinion_keys_with_deadline", "Keys with a TTL in a database.", |r| {
            r.databases
                .iter()
                .map(|database| (vec![database.index.to_string()], database.volatile_keys as f64))
                .collect()
        }),
    ),
    metric("pinion_expiry_lag_p50_seconds", "Median delay from a key's expiry time to its removal.", |r| {
        only(r.expiry_lag.quantile_ms(0.5) as f64 / 1e3)
    }),
    metric(
        "pinion_expiry_lag_p99_seconds",
        "99th percentile of the delay from a key's expiry time to its removal.",
        |r| only(r.expiry_lag.quantile_ms(0.99) as f64 / 1e3),
    ),
    metric("pinion_compacted_items_total", "Items moved by compaction to free segments.", |r| {
        only(r.usage.statistics.compacted_items as f64)
    }),
    metric("pinion_kept_items_total", "Items that eviction kept because they had been accessed.", |r| {
        only(r.usage.statistics.kept_items as f64)
    }),
    metric("pinion_reclaim_stalls_total", "Times that reclaim found nothing to free.", |r| {
        only(r.usage.statistics.stalls as f64)
    }),
    labelled(
        "command",
        metric("pinion_command_calls_total", "Calls of a command, including failed ones.", |r| {
            by_command(r, |command| command.calls)
        }),
    ),
    labelled(
        "command",
        metric("pinion_command_rejected_total", "Calls of a command that were rejected before execution.", |r| {
            by_command(r, |command| command.rejected)
        }),
    ),
    labelled(
        "command",
        metric("pinion_command_failed_total", "Calls of a command that failed during execution.", |r| {
            by_command(r, |command| command.failed)
        }),
    ),
    labelled(
        "command",
        histogram("pinion_command_duration_seconds", "Execution time of a command.", |r| {
            let called = r.commands.iter().filter_map(|command| Some((command, command.durations?)));
            let times = |(command, buckets): (&CommandReport, _)| {
                (vec![command.name.to_owned()], Times { buckets, spent_ns: command.tracked_ns })
            };
            called.map(times).collect()
        }),
    ),
    labelled(
        "code",
        metric("pinion_error_replies_total", "Error replies by error code.", |r| {
            r.errors.iter().map(|(code, count)| (vec![code.clone()], *count as f64)).collect()
        }),
    ),
    labelled(
        "rank",
        metric("pinion_hot_key_requests_per_second", "Request rate of the eight hottest keys.", |r| {
            r.hot_rates.iter().enumerate().map(|(i, &rate)| (vec![(i + 1).to_string()], rate as f64)).collect()
        }),
    ),
    labelled(
        "where",
        metric("pinion_l2_hits_total", "SSD tier hits, on disk or in a write buffer.", |r| {
            tiers(r, |t| vec![("disk", t.stats.hits), ("memory", t.stats.buffer_hits)])
        }),
    ),
    metric("pinion_l2_misses_total", "SSD tier misses.", |r| tiers(r, |t| vec![("", t.stats.misses)])),
    metric("pinion_l2_admitted_total", "Items admitted to the SSD tier.", |r| {
        tiers(r, |t| vec![("", t.stats.admitted)])
    }),
    metric("pinion_l2_admitted_bytes_total", "Bytes of the items admitted to the SSD tier.", |r| {
        tiers(r, |t| vec![("", t.stats.admitted_bytes)])
    }),
    labelled(
        "reason",
        metric("pinion_l2_refused_total", "Items not admitted to the SSD tier.", |r| {
            tiers(r, |t| Rejection::ALL.iter().map(|refusal| refusal.name()).zip(t.stats.refused).collect())
        }),
    ),
    metric("pinion_l2_written_bytes_total", "Bytes written to the SSD.", |r| {
        tiers(r, |t| vec![("", t.stats.written_bytes)])
    }),
    labelled(
        "certificate",
        metric("pinion_tls_certificate_expires_in_seconds", "Time until a TLS certificate expires.", |r| {
            r.server_info.certificates.iter().map(|(role, left)| (vec![(*role).to_owned()], *left as f64)).collect()
        }),
    ),
    labelled(
        "guard",
        metric("pinion_l2_guards_total", "SSD tier items dropped as stale, mismatched or corrupt.", |r| {
            let guards = |t: &TierReport| {
                vec![
                    ("cancelled", t.stats.cancelled),
                    ("mistaken", t.stats.mistaken),
                    ("damaged", t.stats.damaged),
                    ("displaced", t.stats.displaced),
                ]
            };
            tiers(r, guards)
        }),
    ),
    metric("pinion_l2_errors_total", "Reads and writes of the SSD tier that failed.", |r| {
        tiers(r, |t| vec![("", t.stats.errors)])
    }),
    metric("pinion_l2_shards_off", "Shards whose SSD tier is disabled after I/O errors.", |r| {
        tiers(r, |t| vec![("", t.stats.off)])
    }),
    metric("pinion_l2_index_bytes", "Memory of the SSD tier's index.", |r| {
        tiers(r, |t| vec![("", t.index_bytes as u64)])
    }),
    labelled(
        "end",
        metric("pinion_l2_disk_reads_total", "Disk reads requested by the SSD tier, by outcome.", |r| {
            let disk = &r.server_info.disk;
            tiers(r, |_| {
                vec![
                    ("read", disk.reads),
                    ("shared", disk.shared_reads),
                    ("late", disk.late_reads),
                    ("hung", disk.hung_reads),
                ]
            })
        }),
    ),
    metric("pinion_l2_disk_read_seconds", "Mean latency of recent disk reads.", |r| {
        only(seconds(r.server_info.disk.read_us * 1000)).into_iter().filter(|_| r.tiers.is_some()).collect()
    }),
    histogram("pinion_tick_duration_seconds", "Duration of event loop ticks, excluding the wait for work.", |r| {
        let tick = &r.server_info.tick;
        vec![(Vec::new(), Times { buckets: tick.lengths, spent_ns: tick.length_sum_ns })]
    }),
    metric("pinion_batches_total", "Batches of requests.", |r| {
        only(r.server_info.tick.batches.iter().sum::<u64>() as f64)
    }),
    labelled(
        "node,state",
        of_cluster(
            "pinion_cluster_node_state",
            "1 for each node, labelled with its state: ok, degraded, down or unknown.",
            |c| {
                let (cluster_state, stats) = (c.cluster_state(), c.stats());
                let state = |node| (vec![address(node), state_of(node, &stats.healths).to_owned()], 1.0);
                cluster_state.view.nodes().iter().map(state).collect()
            },
        ),
    ),
    labelled(
        "node",
        of_cluster(
            "pinion_cluster_node_score",
            "Health score of a node, from 100 to 0; 50 or less is degraded.",
            |c| by_node(c, |health| only(health.score().into())),
        ),
    ),
    labelled(
        "node,signal",
        of_cluster(
            "pinion_cluster_node_signal",
            "Value of a node's health signal, as a fraction or in seconds.",
            |c| by_node(c, |health| health.readings.iter().map(|it| (vec![it.signal.clone()], it.value)).collect()),
        ),
    ),
    labelled(
        "node,signal",
        of_cluster(
            "pinion_cluster_node_signal_score",
            "Score of a health signal; the lowest determines the node's score.",
            |c| {
                by_node(c, |health| {
                    health.readings.iter().map(|it| (vec![it.signal.clone()], it.score.into())).collect()
                })
            },
        ),
    ),
    labelled(
        "node",
        of_cluster("pinion_cluster_node_memory_used_bytes", "Memory that counts against a node's maxmemory.", |c| {
            by_node(c, |health| only(health.usage.used_bytes as f64))
        }),
    ),
    labelled(
        "node",
        of_cluster("pinion_cluster_node_memory_limit_bytes", "A node's maxmemory.", |c| {
            by_node(c, |health| only(health.usage.limit_bytes as f64))
        }),
    ),
    labelled(
        "node",
        of_cluster("pinion_cluster_node_evictions_per_second", "Items that a node evicted in the last second.", |c| {
            by_node(c, |health| only(health.usage.evictions_per_s as f64))
        }),
    ),
    labelled(
        "node",
        of_cluster("pinion_cluster_node_slots_to_move", "Slots that a node still has to migrate.", |c| {
            by_node(c, |health| only(health.usage.slots_to_move as f64))
        }),
    ),
    labelled(
        "kind",
        of_cluster(
            "pinion_cluster_failovers_total",
            "Planned and unplanned failovers since the cluster was formed.",
            |c| {
                let failovers = &c.cluster_state().view.failovers;
                one([("planned", failovers.planned as f64), ("unplanned", failovers.unplanned as f64)])
            },
        ),
    ),
    of_cluster(
        "pinion_cluster_failover_loss_seconds",
        "Length of the window of writes that the last unplanned failover may have lost; infinite if unknown.",
        |c| {
            let last =
                c.cluster_state().view.failovers.recent.iter().map(|it| it.loss).rfind(|it| it.from_ms().is_some());
            only(last.map_or(Some(0), Loss::window_ms).map_or(f64::INFINITY, |ms| ms as f64 / 1000.0))
        },
    ),
    of_cluster(
        "pinion_cluster_commits_total",
        "Cluster changes that this node proposed and that were committed.",
        |c| only(c.stats().commits.count as f64),
    ),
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
    of_origins("pinion_origin_lag_seconds", "Time since the change feed was last known to be current.", &["lag_ms"]),
    of_origins("pinion_origin_behind", "1 while the change feed lags by more than max-lag-ms.", &["behind"]),
];

/// All families, sorted by name.
fn families() -> Vec<Family> {
    let scalar = |metric: &'static ScalarMetric| Family {
        name: metric.name,
        labels: "",
        help: metric.help.trim_start(),
        values: Values::Scalar(metric),
    };
    let mut all: Vec<Family> = SCALAR_METRICS.iter().map(scalar).chain(DERIVED.iter().copied()).collect();
    all.sort_unstable_by_key(|family| family.name);
    all
}

/// Renders all families in the Prometheus text format.
pub(super) fn render(report: &Report, process: &Process) -> String {
    let families: Vec<MetricFamily> = families().iter().map(|family| encode_family(family, report, process)).collect();
    // The encoder rejects a family without samples.
    let families: Vec<MetricFamily> = families.into_iter().filter(|family| !family.get_metric().is_empty()).collect();
    TextEncoder::new().encode_to_string(&families).unwrap_or_else(|error| {
        tracing::error!("cannot encode the metrics: {error}");
        String::new()
    })
}

fn encode_family(family: &Family, report: &Report, process: &Process) -> MetricFamily {
    let mut encode_family = MetricFamily::default();
    encode_family.set_name(family.name.to_owned());
    encode_family.set_help(family.help.to_owned());
    let (kind, metrics) = match family.values {
        Values::Scalar(metric) => numbers(family, only(metric.value(report))),
        Values::Numbers(values) => numbers(family, values(report)),
        Values::OfCluster(values) => numbers(family, process.clustering.as_ref().map(values).unwrap_or_default()),
        Values::OfOrigins(names) => {
            numbers(family, process.origins.iter().flat_map(|it| by_origin(it, names)).collect())
        }
        Values::Histogram(values) => (
            MetricType::HISTOGRAM,
            metrics(family, values(report), |metric, times| {
                metric.set_histogram(encode_histogram(&times));
            }),
        ),
    };
    encode_family.set_field_type(kind);
    encode_family.set_metric(metrics);
    encode_family
}

fn numbers(family: &Family, values: Labeled<f64>) -> (MetricType, Vec<Metric>) {
    let is_counter = family.kind() == "counter";
    let set = |metric: &mut Metric, value| {
        if is_counter {
            let mut counter = Counter::default();
            counter.set_value(value);
            metric.set_counter(counter);
        } else {
            let mut gauge = Gauge::default();
            gauge.set_value(value);
            metric.set_gauge(gauge);
        }
    };
    (if is_counter { MetricType::COUNTER } else { MetricType::GAUGE }, metrics(family, values, set))
}

fn metrics<T>(family: &Family, values: Labeled<T>, set: impl Fn(&mut Metric, T)) -> Vec<Metric> {
    let metric = |(labels, value): (Vec<String>, T)| {
        let pairs = family.labels.split(',').zip(labels).map(|(name, value)| {
            let mut pair = LabelPair::default();
            pair.set_name(name.to_owned());
            pair.set_value(value);
            pair
        });
        let mut metric = Metric::from_label(pairs.collect());
        set(&mut metric, value);
        metric
    };
    values.into_iter().map(metric).collect()
}

/// The first exported bucket, 2^7 = 128 ns, which includes all shorter durations.
const BUCKET_FIRST: usize = 7;
/// The last bucket is unbounded and is exported only as +Inf. The one before it ends at 2^29 ns, about 0.54 s.
const BUCKET_ENDLESS: usize = DURATION_BUCKETS - 1;

fn encode_histogram(times: &Times) -> Histogram {
    let mut sum = 0;
    let mut buckets = Vec::with_capacity(DURATION_BUCKETS);
    for (power, count) in times.buckets.iter().enumerate() {
        sum += count;
        if (BUCKET_FIRST..BUCKET_ENDLESS).contains(&power) {
            let mut bucket = Bucket::default();
            bucket.set_cumulative_count(sum);
            bucket.set_upper_bound(seconds(1 << power));
            buckets.push(bucket);
        }
    }
    let mut histogram = Histogram::default();
    histogram.set_sample_count(sum);
    histogram.set_sample_sum(seconds(times.spent_ns));
    histogram.set_bucket(buckets);
    histogram
}

fn only<T>(value: T) -> Labeled<T> {
    vec![(Vec::new(), value)]
}

fn one<const N: usize>(values: [(&str, f64); N]) -> Labeled<f64> {
    values.into_iter().map(|(label, value)| (vec![label.to_owned()], value)).collect()
}

/// Samples of the SSD tier, if there is one. An empty label means that the family has no labels.
fn tiers(report: &Report, values: impl Fn(&TierReport) -> Vec<(&'static str, u64)>) -> Labeled<f64> {
    let values = report.tiers.as_ref().map(values).unwrap_or_default();
    let labels = |label: &str| if label.is_empty() { Vec::new() } else { vec![label.to_owned()] };
    values.into_iter().map(|(label, value)| (labels(label), value as f64)).collect()
}

fn address(node: &Node) -> String {
    format!("{}:{}", node.host(), node.port)
}

/// Samples for each node that has reported its health, with its address as the first label.
fn by_node(clustering: &Clustering, values: fn(&Health) -> Labeled<f64>) -> Labeled<f64> {
    let (cluster_state, healths) = (clustering.cluster_state(), clustering.stats().healths.clone());
    let mut all = Vec::new();
    for node in cluster_state.view.nodes().iter().filter(|node| !node.is_down) {
        let own = healths.get(&node.id).into_iter().flat_map(values);
        all.extend(own.map(|(labels, value)| ([vec![address(node)], labels].concat(), value)));
    }
    all
}

fn by_origin(origins: &Origins, names: &[&str]) -> Labeled<f64> {
    let (now_ms, mut all) = (HostClock::new().now().unix_ms, Vec::new());
    for source in origins.sources().iter() {
        for (name, value) in source.stats(now_ms).into_iter().filter(|(name, _)| names.contains(name)) {
            let per_second = [("_us", 1e6), ("_ms", 1e3)].iter().find(|(unit, _)| name.ends_with(unit));
            let labels = [source.name(), name].into_iter().take(names.len().min(2)).map(str::to_owned).collect();
            all.push((labels, value as f64 / per_second.map_or(1.0, |(_, count)| *count)));
        }
    }
    all
}

fn by_command(report: &Report, count: fn(&CommandReport) -> u64) -> Labeled<f64> {
    report.commands.iter().map(|command| (vec![command.name.to_owned()], count(command) as f64)).collect()
}

fn seconds(ns: u64) -> f64 {
    ns as f64 / 1e9
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::collections::HashSet;

    #[test]
    fn names_are_prefixed_and_unique() {
        for family in families() {
            assert!(family.name.starts_with("pinion_"), "{}", family.name);

            assert!(family.help.ends_with('.'), "{}", family.name);
        }
        assert_eq!(families().iter().map(|family| family.name).collect::<HashSet<_>>().len(), families().len());
    }

    #[test]
    fn metrics_reference_is_current() {
        const HEADER: &str = "| Name | Type | Labels | Description |\n|---|---|---|---|\n";
        let row = |family: &Family| {
            format!("| `{}` | {} | {} | {} |\n", family.name, family.kind(), family.labels, family.help)
        };
        crate::settings::check_generated("docs/reference/metrics.md", |page| {
            let (before, table) = page.split_once(HEADER).expect("the page has the table's header");
            let rest: String = table.split_inclusive('\n').skip_while(|line| line.starts_with('|')).collect();
            [before, HEADER, &families().iter().map(row).collect::<String>(), &rest].concat()
        });
    }

    #[test]
    fn histograms_are_cumulative() {
        let mut buckets = [0; DURATION_BUCKETS];
        (buckets[0], buckets[8], buckets[30]) = (1, 2, 3);
        let histogram = encode_histogram(&Times { buckets, spent_ns: 4_000_000_000 });
        assert_eq!((histogram.get_sample_count(), histogram.get_sample_sum()), (6, 4.0));
        let counts: Vec<u64> = histogram.get_bucket().iter().map(|bucket| bucket.cumulative_count()).collect();
        assert_eq!((counts[0], counts[1], counts.len()), (1, 3, 23));
        assert_eq!(counts.last(), Some(&3), "durations of a second or more count only in +Inf");
        assert_eq!(histogram.get_bucket()[3].upper_bound(), 1.024e-6);
    }
}
