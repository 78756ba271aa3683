//! The derived and labelled metric families of every server.

use cache::{CommandReport, CoreReport, PINION_VERSION, Report, TierReport, WaitReason};
use l2::Rejection;
use status::{PrimaryLink, Problem, ReplicaLink};

use super::{Family, Labeled, Times, histogram, labelled, maybe, metric, of_sample, one, only, seconds};
use crate::admin::status::Sample;

pub(super) const FAMILIES: &[Family] = &[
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
    metric(
        "pinion_memory_effective_limit_bytes",
        "Memory limit minus resident memory that is not accounted for.",
        |r| only(r.usage.effective_limit_bytes as f64),
    ),
    labelled(
        "reason",
        metric("pinion_waiting_clients", "Clients whose next request waits.", |r| {
            one(WaitReason::ALL.map(|reason| (reason.name(), r.waiting_clients[reason as usize] as f64)))
        }),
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
                (vec![command.name.to_owned()], Times::by_power(buckets, command.tracked_ns))
            };
            called.map(times).collect()
        }),
    ),
    labelled(
        "code",
        metric(
            "pinion_error_replies_total",
            "Error replies by error code, or `other` if that is not in capitals.",
            errors,
        ),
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
    metric("pinion_l2_evicted_total", "Items that the SSD tier dropped because it was full.", |r| {
        tiers(r, |t| vec![("", t.stats.evicted)])
    }),
    metric("pinion_l2_errors_total", "Reads and writes of the SSD tier that failed.", |r| {
        tiers(r, |t| vec![("", t.stats.errors)])
    }),
    metric("pinion_l2_shards_off", "Core shards whose SSD tier is disabled after I/O errors.", |r| {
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
        vec![(Vec::new(), Times::by_power(tick.lengths, tick.length_sum_ns))]
    }),
    histogram(
        "pinion_response_duration_seconds",
        "Time from a request's arrival to its reply, with all waits in the server.",
        |r| only(Times::of_responses(r.server_info.tick.responses)),
    ),
    labelled(
        "cause",
        metric("pinion_late_seconds_total", "Time for which late ticks have kept clients waiting, by cause.", |r| {
            let times = cache::Cause::ALL.into_iter().zip(r.server_info.tick.late_us);
            times.map(|(cause, us)| (vec![cause.name().to_owned()], us as f64 / 1e6)).collect()
        }),
    ),
    metric("pinion_batches_total", "Groups of requests that were executed together.", |r| {
        only(r.server_info.tick.batches.iter().sum::<u64>() as f64)
    }),
    histogram("pinion_memcached_request_duration_seconds", "Execution time of memcached requests.", |r| {
        only(Times::by_power(r.counters.memcache_durations, r.counters.memcache_spent_ns))
    }),
    metric("pinion_snapshot_unsaved_changes", "Changes since the last snapshot.", |r| {
        only(r.changes.saturating_sub(r.persistence.changes_saved) as f64)
    }),
    metric("pinion_cores", "Cores: event loops, each with its own thread.", |r| only(r.cores.len() as f64)),
    labelled(
        "core,cpu,numa_node",
        metric("pinion_core_info", "Always 1; the labels say where a core is pinned.", placements),
    ),
    of_cores("pinion_core_cpu_seconds_total", "CPU time of a core's thread.", |r| {
        by_core(r, |it| it.cpu_us as f64 / 1e6)
    }),
    of_cores("pinion_core_commands_total", "Commands that a core has executed.", |r| {
        by_core(r, |it| it.commands as f64)
    }),
    of_cores("pinion_core_handoffs_total", "Requests that a core has sent to other cores.", |r| {
        by_core(r, |it| it.handoffs as f64)
    }),
    of_cores("pinion_core_clients", "Clients connected to a core.", |r| by_core(r, |it| it.clients as f64)),
    of_cores("pinion_core_keys", "Keys that a core owns.", |r| by_core(r, |it| it.keys as f64)),
    of_cores("pinion_core_memory_used_bytes", "Memory of a core.", |r| by_core(r, |it| it.used_bytes as f64)),
    of_cores("pinion_core_memory_remote_bytes", "Memory of a core on other NUMA nodes.", |r| {
        by_core(r, |it| it.placement.remote_bytes as f64)
    }),
    of_cores("pinion_core_overloaded", "1 while requests queue on a core.", |r| {
        by_core(r, |it| it.is_overloaded.into())
    }),
    labelled(
        "problem",
        of_sample("pinion_problem", "Severity of a problem: 0 for none, 1 notice, 2 warning, 3 critical.", problems),
    ),
    labelled(
        "result",
        of_sample(
            "pinion_reads_total",
            "Key lookups by reads, by where the key was found: memory, ssd, origin or miss.",
            |s| {
                let [memory, ssd, origin, miss] = s.reads.map(|count| count as f64);
                one([("memory", memory), ("ssd", ssd), ("origin", origin), ("miss", miss)])
            },
        ),
    ),
    labelled(
        "factor",
        of_sample(
            "pinion_advisor_hit_ratio",
            "Hit ratio in memory that the advisor expects with maxmemory times this factor, once it has warmed up.",
            |s| {
                let points = s.advice.memory.iter().step_by(2).zip(["0.125", "0.25", "0.5", "1", "2", "4", "8"]);
                points.map(|(point, factor)| (vec![factor.to_owned()], point.hit_ratio)).collect()
            },
        ),
    ),
    of_sample("pinion_eviction_tuned", "1 while S3-FIFO runs with parameters that the advisor has chosen.", |s| {
        only(s.advice.tuning.is_some().into())
    }),
    of_sample("pinion_dashboard_failed_logins_total", "Failed logins to the dashboard.", |s| {
        only(s.failed_logins as f64)
    }),
    of_sample(
        "pinion_disk_used_bytes",
        "Space in use on the file system of dir, if the server keeps files there.",
        |s| maybe(s.status.persistence.disk.as_ref().map(|disk| disk.used_bytes as f64)),
    ),
    of_sample(
        "pinion_disk_available_bytes",
        "Space left on the file system of dir, if the server keeps files there.",
        |s| maybe(s.status.persistence.disk.as_ref().map(|disk| disk.available_bytes as f64)),
    ),
    of_sample("pinion_replication_link_up", "On a replica: 1 while it receives its primary's stream.", |s| {
        of_link(s, |link| (link.state == "up").into())
    }),
    of_sample("pinion_replication_link_down_seconds", "On a replica: time for which its link has not been up.", |s| {
        of_link(s, |link| link.down_s as f64)
    }),
    of_sample("pinion_replication_sync_in_progress", "On a replica: 1 during a full sync.", |s| {
        of_link(s, |link| (link.state == "syncing").into())
    }),
    of_sample("pinion_replication_stopped", "On a replica: 1 while it is stopped at a command that failed.", |s| {
        of_link(s, |link| (link.state == "stopped").into())
    }),
    labelled(
        "replica",
        of_sample(
            "pinion_replication_replica_lag_seconds",
            "Age of the oldest write that an online replica has not acknowledged.",
            |s| by_replica(s, |it| it.lag_s),
        ),
    ),
    labelled(
        "replica",
        of_sample(
            "pinion_replication_replica_lag_bytes",
            "Bytes of the stream that an online replica has not acknowledged.",
            |s| by_replica(s, |it| it.lag_bytes as f64),
        ),
    ),
];

const fn of_cores(name: &'static str, help: &'static str, value: fn(&Report) -> Labeled<f64>) -> Family {
    labelled("core", metric(name, help, value))
}

fn by_core(report: &Report, value: fn(&CoreReport) -> f64) -> Labeled<f64> {
    report.cores.iter().map(|core| (vec![core.core.index().to_string()], value(core))).collect()
}

/// A script can fail with any text, such as a key, and its first word counts as the code.
fn errors(report: &Report) -> Labeled<f64> {
    let is_code = |code: &str| code.len() <= 32 && code.bytes().all(|byte| byte.is_ascii_uppercase() || byte == b'_');
    let (codes, others): (Vec<_>, Vec<_>) = report.errors.iter().partition(|(code, _)| is_code(code));
    let other = others.iter().map(|(_, count)| *count).reduce(|sum, count| sum + count);
    let all = codes.into_iter().cloned().chain(other.map(|count| ("other".to_owned(), count)));
    all.map(|(code, count)| (vec![code], count as f64)).collect()
}

fn placements(report: &Report) -> Labeled<f64> {
    let label = |number: Option<usize>| number.map_or("unknown".to_owned(), |number| number.to_string());
    let labels = |it: &CoreReport| [Some(it.core.index()), it.placement.cpu, it.placement.node].map(label).into();
    report.cores.iter().map(|core| (labels(core), 1.0)).collect()
}

/// The problems of this server and of its cluster. Other nodes export their own.
fn problems(Sample { status, .. }: &Sample) -> Labeled<f64> {
    let address = status.cluster.as_ref().and_then(|cluster| Some(&cluster.node(&cluster.myself)?.address));
    let is_own = |problem: &&Problem| problem.node.is_none() || problem.node.as_ref() == address;
    let severity =
        |id| status.problems.iter().filter(is_own).find(|it| it.id == id).map_or(0, |it| it.severity as u8 + 1);
    status::problem_ids(status.cluster.is_some()).map(|id| (vec![id.to_owned()], severity(id).into())).collect()
}

fn of_link(sample: &Sample, value: fn(&PrimaryLink) -> f64) -> Labeled<f64> {
    maybe(sample.status.replication.primary.as_ref().map(value))
}

/// Replicas can announce the same address, but a series must be unique, so the highest value stands for them.
fn by_replica(sample: &Sample, value: fn(&ReplicaLink) -> f64) -> Labeled<f64> {
    let online = sample.status.replication.replicas.iter().filter(|replica| replica.state == "online");
    let mut all: Labeled<f64> = online.map(|replica| (vec![replica.address.clone()], value(replica))).collect();
    all.sort_by(|one, other| one.0.cmp(&other.0).then(other.1.total_cmp(&one.1)));
    all.dedup_by(|later, earlier| later.0 == earlier.0);
    all
}

/// Samples of the SSD tier, if there is one. An empty label means that the family has no labels.
fn tiers(report: &Report, values: impl Fn(&TierReport) -> Vec<(&'static str, u64)>) -> Labeled<f64> {
    let values = report.tiers.as_ref().map(values).unwrap_or_default();
    let labels = |label: &str| if label.is_empty() { Vec::new() } else { vec![label.to_owned()] };
    values.into_iter().map(|(label, value)| (labels(label), value as f64)).collect()
}

fn by_command(report: &Report, count: fn(&CommandReport) -> u64) -> Labeled<f64> {
    report.commands.iter().map(|command| (vec![command.name.to_owned()], count(command) as f64)).collect()
}
