//! INFO, with Redis's sections and field names.
//!
//! Plain counters come from the table in `stats/table.rs`; derived fields are written here. Fields that monitoring
//! tools expect are present even if Pinion lacks the feature, with the value that an idle Redis would show.
//! docs/reference/metrics.md lists these constants, and a test compares that list with the literals here.

mod persistence;
mod replication;

use std::fmt::{self, Write};

use cache::accounts::Account;
use cache::dispatch::{Cache, Outcome, hotkeys};
use cache::session::SubscriptionKind;
use cache::stats::{
    Cause, CommandReport, CoreReport, DatabaseReport, INFO_FIELDS, PINION_VERSION, Placement, REDIS_VERSION, Report,
};
use cache::wait::WaitReason;
use interface::spec::{Spec, category, flag};
use interface::{Call, CommandError};
use l2::Rejection as Refused;
use protocol::Reply;

use crate::cluster;

/// Writes a section's fields, from the merged report and from the core that received the command.
type Print = fn(&Cache, &Report, &mut String) -> fmt::Result;

struct Section {
    name: &'static str,
    title: &'static str,
    /// Whether a plain INFO includes the section.
    by_default: bool,
    print: Print,
}

const fn section(name: &'static str, title: &'static str, by_default: bool, print: Print) -> Section {
    Section { name, title, by_default, print }
}

const SECTIONS: &[Section] = &[
    section("server", "Server", true, server),
    section("tls", "TLS", true, tls),
    section("clients", "Clients", true, clients),
    section("memory", "Memory", true, memory),
    section("persistence", "Persistence", true, persistence::persistence),
    section("stats", "Stats", true, stats),
    section("replication", "Replication", true, replication::replication),
    section("cpu", "CPU", true, cpu),
    section("modules", "Modules", true, modules),
    section("commandstats", "Commandstats", false, commandstats),
    section("errorstats", "Errorstats", true, errorstats),
    section("latencystats", "Latencystats", false, latencystats),
    section("cluster", "Cluster", true, cluster),
    section("keyspace", "Keyspace", true, keyspace),
    section("hotkeys", "Hotkeys", false, hotkeys),
    section("l2", "L2", false, tiers),
    section("origin", "Origin", false, super::origin::section),
    section("tick", "Tick", false, tick),
    section("cores", "Cores", false, cores),
    section("numa", "Numa", false, numa),
];

/// The order of INFO fields in sections that mix fields written here with counters from the stats table. Fields not
/// listed come after these.
const FIELD_ORDER: &[&str] = &[
    "connected_clients",
    "cluster_connections",
    "maxclients",
    "total_connections_received",
    "total_commands_processed",
    "instantaneous_ops_per_sec",
    "total_net_input_bytes",
    "total_net_output_bytes",
    "total_net_repl_input_bytes",
    "total_net_repl_output_bytes",
    "instantaneous_input_kbps",
    "instantaneous_output_kbps",
    "instantaneous_input_repl_kbps",
    "instantaneous_output_repl_kbps",
    "rejected_connections",
    "sync_full",
    "sync_partial_ok",
    "sync_partial_err",
    "expired_keys",
    "evicted_keys",
    "evicted_clients",
    "keyspace_hits",
    "keyspace_misses",
    "latest_fork_usec",
    "total_forks",
    "migrate_cached_sockets",
    "pubsub_channels",
    "pubsub_patterns",
    "pubsubshard_channels",
    "tracking_total_keys",
    "tracking_total_items",
    "tracking_total_prefixes",
    "total_error_replies",
    "client_query_buffer_limit_disconnections",
    "eventloop_cycles",
    "eventloop_duration_sum",
    "eventloop_duration_cmd_sum",
    "pinion_expiry_lag_p50_ms",
    "pinion_expiry_lag_p99_ms",
    "pinion_compacted_items",
    "pinion_kept_items",
    "pinion_reclaim_stalls",
    "client_output_buffer_limit_disconnections",
    "pinion_ticks",
];

pub(crate) const INFO: Spec = Spec {
    name: "info",
    arity: -1,
    syntax: "[section [section ...]]",
    flags: flag::LOADING | flag::STALE | flag::BARRIER | flag::QUERIES_CORES | flag::REPORTS_COUNTERS,
    categories: category::DANGEROUS,
    tips: &["nondeterministic_output", "request_policy:all_shards", "response_policy:special"],
    summary: "Returns server information and statistics, optionally only the given sections.",
    ..Spec::PLAIN
};

pub(crate) fn info(cache: &mut Cache, call: &Call<'_>, reply: &mut Reply<'_>) -> Result<Outcome, CommandError> {
    let named = |name: &str| call.args_from(1).iter().any(|arg| arg.bytes().eq_ignore_ascii_case(name.as_bytes()));
    let all = named("all") || named("everything");
    let default = call.len() == 1 || named("default");
    let wants = |section: &&Section| all || named(section.name) || default && section.by_default;
    let sections: Vec<&'static Section> = SECTIONS.iter().filter(wants).collect();
    let wants_durations = sections.iter().any(|section| section.name == "latencystats");
    let report = move |cache: &mut Cache| {
        let mut report = cache.report();
        if wants_durations {
            report.durations = cache.durations(|_| true);
        }
        report
    };
    cache.gather(call.command, reply, report, move |cache, reports, reply| {
        let report = Report::merge(reports).expect("there is a report from every core");
        reply.verbatim("txt", &printed(&sections, cache, &report));
        Ok(Outcome::Done)
    })
}

fn printed(sections: &[&Section], cache: &Cache, report: &Report) -> String {
    /// A little more than the default sections take.
    const USUAL_BYTES: usize = 6 * 1024;
    let mut text = String::with_capacity(USUAL_BYTES);
    for section in sections {
        if !text.is_empty() {
            text.push_str("\r\n");
        }
        print_section(section, cache, report, &mut text).expect("writing to a string succeeds");
    }
    text
}

/// Writes a section's title, its own fields and its entries of the stats table.
fn print_section(section: &Section, cache: &Cache, report: &Report, text: &mut String) -> fmt::Result {
    write!(text, "# {}\r\n", section.title)?;
    let start = text.len();
    (section.print)(cache, report, text)?;
    let own_end = text.len();
    for field in INFO_FIELDS.iter().filter(|field| field.section == section.name) {
        text.extend([field.name, ":", itoa::Buffer::new().format((field.value)(report)), "\r\n"]);
    }
    if text.len() > own_end {
        let fields = text.split_off(start);
        let mut lines: Vec<&str> = fields.split_inclusive('\n').collect();
        lines.sort_by_cached_key(|line| {
            let name = &line[..line.bytes().position(|byte| byte == b':').unwrap_or(0)];
            FIELD_ORDER.iter().position(|known| name == *known).unwrap_or(usize::MAX)
        });
        text.extend(lines);
    }
    Ok(())
}

/// Writes `name:value` lines.
macro_rules! fields {
    ($text:expr, $($name:literal: $value:expr),* $(,)?) => {
        $($crate::server::info::write_field($text, $name, &$value)?;)*
    };
}
use fields;

/// Writes one line. A value can come from a client or from another server, so its control characters are replaced.
fn write_field(text: &mut String, name: &str, value: &dyn fmt::Display) -> fmt::Result {
    write!(text, "{name}:{}\r\n", interface::text::field::rest(value))
}

fn server(cache: &Cache, report: &Report, text: &mut String) -> fmt::Result {
    let server_info = &cache.server_info;
    let hz = cache.config.get("hz").unwrap_or_default();
    let uptime_seconds = report.uptime_us / 1_000_000;
    fields!(text,
        "redis_version": REDIS_VERSION,
        "pinion_version": PINION_VERSION,
        "redis_git_sha1": "00000000",
        "redis_git_dirty": 0,
        "redis_build_id": 0,
        "redis_mode": cluster::mode(cache),
        "os": server_info.os,
        "arch_bits": usize::BITS,
        "monotonic_clock": "POSIX clock_gettime",
        "multiplexing_api": server_info.multiplexing_api,
        "process_id": server_info.process_id,
        "run_id": server_info.run_id,
        "tcp_port": server_info.tcp_port,
        "server_time_usec": cache.now.unix_ms * 1000,
        "uptime_in_seconds": uptime_seconds,
        "uptime_in_days": uptime_seconds / 86_400,
        "hz": hz,
        "configured_hz": hz,
        // Redis's LRU clock: seconds, truncated to 24 bits.
        "lru_clock": (cache.now.unix_ms / 1000) & 0xFF_FFFF,
        "executable": server_info.executable,
        "config_file": server_info.config_file,
        "io_threads_active": 0,
        "pinion_cores": report.cores.len(),
    );
    Ok(())
}

fn tls(cache: &Cache, _: &Report, text: &mut String) -> fmt::Result {
    let mut certificates = cache.server_info.certificates.iter();
    certificates.try_for_each(|(role, seconds)| write!(text, "tls_{role}_cert_expires_in_seconds:{seconds}\r\n"))
}

fn clients(_: &Cache, report: &Report, text: &mut String) -> fmt::Result {
    let counts = WaitReason::ALL.map(|reason| format!("{}={}", reason.name(), report.waiting_clients[reason as usize]));
    fields!(text, "cluster_connections": 0);
    fields!(text, "pinion_waiting_clients": counts.join(","));
    Ok(())
}

fn memory(cache: &Cache, report: &Report, text: &mut String) -> fmt::Result {
    let (usage, replication) = (&report.usage, &report.replication);
    let script_cache = cache.scripts.script_cache.stats();
    let used = report.used_bytes;
    let rss = report.server_info.rss_bytes;
    let peak = report.used_bytes_max;
    let dataset = usage.live_bytes + usage.heap_bytes;
    let fragmentation = if used > 0 { rss as f64 / used as f64 } else { 0.0 };
    fields!(text,
        "used_memory": used,
        "used_memory_human": Human(used),
        "used_memory_rss": rss,
        "used_memory_rss_human": Human(rss),
        "used_memory_peak": peak,
        "used_memory_peak_human": Human(peak),
        "used_memory_peak_perc": Percent(used, peak),
        "used_memory_overhead": used.saturating_sub(dataset),
        "used_memory_dataset": dataset,
        "used_memory_dataset_perc": Percent(dataset, used),
        "total_system_memory": report.server_info.host_memory_bytes,
        "total_system_memory_human": Human(report.server_info.host_memory_bytes),
        "maxmemory": cache.settings.maxmemory,
        "maxmemory_human": Human(cache.settings.maxmemory),
        "maxmemory_policy": cache.settings.maxmemory_policy.name(),
        "mem_fragmentation_ratio": format_args!("{fragmentation:.2}"),
        "mem_fragmentation_bytes": i128::from(rss) - i128::from(used),
        "mem_not_counted_for_evict": 0,
        "mem_replication_backlog": replication.backlog_bytes,
        "mem_total_replication_buffers": replication.backlog_bytes + replication.replica_buffer_bytes,
        "mem_clients_slaves": replication.replica_buffer_bytes,
        "mem_clients_normal": report.client_bytes(),
        "mem_aof_buffer": replication.aof_buffer_bytes,
        "mem_allocator": "pinion-log",
        "active_defrag_running": u8::from(usage.is_defragmenting),
        "compression_keys": report.compression.keys,
        "compression_plain_bytes": report.compression.plain_bytes,
        "compression_stored_bytes": report.compression.stored_bytes,
        "compression_dictionaries": cache.shards.dictionaries().all().len(),
        "compression_dictionary_bytes": cache.shards.dictionaries().held_bytes(),
        "used_memory_vm_eval": report.script_bytes,
        "used_memory_lua": report.script_bytes,
        "used_memory_vm_functions": report.function_bytes,
        "used_memory_vm_total": report.script_bytes + report.function_bytes,
        "used_memory_functions": script_cache.library_bytes,
        "used_memory_scripts": script_cache.script_bytes + script_cache.library_bytes,
        "used_memory_scripts_eval": script_cache.script_bytes,
        "number_of_cached_scripts": script_cache.scripts,
        "number_of_functions": script_cache.functions,
        "number_of_libraries": script_cache.libraries,
        "lazyfree_pending_objects": 0,
        "pinion_live_bytes": usage.live_bytes,
        "pinion_dead_bytes": usage.dead_bytes,
        "pinion_heap_bytes": usage.heap_bytes,
        "pinion_index_bytes": usage.index_bytes,
        "pinion_wheel_bytes": usage.wheel_bytes,
        "pinion_ghost_bytes": usage.ghost_bytes,
        "pinion_other_bytes": usage.other_bytes,
        "pinion_effective_limit_bytes": usage.effective_limit_bytes,
        "pinion_segment_bytes": usage.segment_bytes,
        "pinion_segments_used": usage.segments_used,
        "pinion_segments_free": usage.segments_retained,
        "pinion_segments_allowed": usage.segments_allowed,
    );
    Account::ALL.into_iter().try_for_each(|account| {
        let (bytes, limit) = (report.accounts[account], report.account_bounds[account]);
        write!(text, "pinion_account_{}:bytes={bytes},limit={limit}\r\n", account.name())
    })
}

fn stats(cache: &Cache, report: &Report, text: &mut String) -> fmt::Result {
    let (server_info, before, lag) = (&report.server_info, &report.server_info_at_reset, &report.expiry_lag);
    let (reclaim, replication) = (&report.usage.statistics, &report.replication);
    fields!(text,
        "instantaneous_input_kbps": kilobytes(report.input_bytes_per_second),
        "instantaneous_output_kbps": kilobytes(report.output_bytes_per_second),
        "instantaneous_input_repl_kbps": kilobytes(replication.input_bytes_per_second),
        "instantaneous_output_repl_kbps": kilobytes(replication.output_bytes_per_second),
        "latest_fork_usec": 0,
        "total_forks": 0,
        "migrate_cached_sockets": 0,
        "pubsub_channels": cache.pubsub.topic_count(SubscriptionKind::Channel),
        "pubsub_patterns": cache.pubsub.topic_count(SubscriptionKind::Pattern),
        "pubsubshard_channels": cache.pubsub.topic_count(SubscriptionKind::Shard),
        "tracking_total_prefixes": cache.tracking.prefix_count(),
        "eventloop_cycles": server_info.tick.ticks - before.tick.ticks,
        "eventloop_duration_sum": (server_info.tick.length_sum_ns - before.tick.length_sum_ns) / 1000,
        "eventloop_duration_cmd_sum": report.commands_ns / 1000,
        "pinion_expiry_lag_p50_ms": lag.quantile_ms(0.5),
        "pinion_expiry_lag_p99_ms": lag.quantile_ms(0.99),
        "pinion_compacted_items": reclaim.compacted_items,
        "pinion_kept_items": reclaim.kept_items,
        "pinion_reclaim_stalls": reclaim.stalls,
    );
    Ok(())
}

fn cpu(_: &Cache, report: &Report, text: &mut String) -> fmt::Result {
    let seconds = |us: u64| us as f64 / 1e6;
    fields!(text,
        "used_cpu_sys": format_args!("{:.6}", seconds(report.server_info.cpu_system_us)),
        "used_cpu_user": format_args!("{:.6}", seconds(report.server_info.cpu_user_us)),
        "used_cpu_sys_children": "0.000000",
        "used_cpu_user_children": "0.000000",
    );
    Ok(())
}

fn modules(_: &Cache, _: &Report, text: &mut String) -> fmt::Result {
    for interface::Module { name, version, .. } in interface::modules() {
        write!(text, "module:name={name},ver={version},api=1,filters=0,usedby=[],using=[],options=[]\r\n")?;
    }
    let types = Vec::from_iter(keyspace::module_types().iter().map(|it| it.identity().name));
    write!(text, "pinion_module_types:{}\r\n", types.join(","))
}

fn commandstats(_: &Cache, report: &Report, text: &mut String) -> fmt::Result {
    for CommandReport { name, calls, rejected, failed, spent_ns, .. } in &report.commands {
        let us = spent_ns / 1000;
        let us_per_call = *spent_ns as f64 / 1000.0 / (*calls).max(1) as f64;
        write!(text, "cmdstat_{name}:calls={calls},usec={us},usec_per_call={us_per_call:.2},")?;
        write!(text, "rejected_calls={rejected},failed_calls={failed}\r\n")?;
    }
    Ok(())
}

fn errorstats(_: &Cache, report: &Report, text: &mut String) -> fmt::Result {
    for (code, count) in &report.errors {
        write!(text, "errorstat_{code}:count={count}\r\n")?;
    }
    Ok(())
}

fn latencystats(cache: &Cache, report: &Report, text: &mut String) -> fmt::Result {
    for (command, durations) in &report.durations {
        write!(text, "latency_percentiles_usec_{}:", command.name())?;
        for (i, percentile) in cache.settings.latency_tracking_info_percentiles.iter().enumerate() {
            let comma = if i > 0 { "," } else { "" };
            write!(text, "{comma}p{percentile}={:.3}", durations.percentile_ns(*percentile) as f64 / 1000.0)?;
        }
        text.push_str("\r\n");
    }
    Ok(())
}

/// Hot keys, with rates in requests per second. Specific to Pinion.
fn hotkeys(cache: &Cache, report: &Report, text: &mut String) -> fmt::Result {
    fields!(text,
        "pinion_hotkeys_sample_ratio": cache.settings.hotkeys_sample_ratio,
        "pinion_hotkeys_alert_threshold": cache.settings.hotkeys_alert_threshold,
        "pinion_hotkeys_top_rate": report.hot_rates.first().unwrap_or(&0),
        "pinion_hotkeys_tracking": u8::from(hotkeys::is_active(cache)),
    );
    Ok(())
}

/// The SSD tier. Specific to Pinion.
fn tiers(cache: &Cache, report: &Report, text: &mut String) -> fmt::Result {
    let tiers = report.tiers.unwrap_or_default();
    let stats = &tiers.stats;
    let state = match (tiers.count, stats.off) {
        (0, _) => "none".to_owned(),
        (_, 0) => "on".to_owned(),
        (count, off) if off as usize >= count => "off after errors of the disk".to_owned(),
        (count, off) => format!("{off} of {count} shards off after errors of the disk"),
    };
    let amplification = stats.written_bytes as f64 / stats.admitted_bytes.max(1) as f64;
    fields!(text,
        "l2_state": state,
        "l2_hits": stats.hits + stats.buffer_hits,
        "l2_hits_in_memory": stats.buffer_hits,
        "l2_misses": stats.misses,
        "l2_admitted": stats.admitted,
        "l2_admitted_bytes": stats.admitted_bytes,
        "l2_written_bytes": stats.written_bytes,
        "l2_write_amplification": format_args!("{amplification:.3}"),
        "l2_reinserted": stats.reinserted,
        "l2_evicted": stats.evicted,
    );
    for (refusal, count) in Refused::ALL.iter().zip(stats.refused) {
        write!(text, "l2_refused_{}:{count}\r\n", refusal.name())?;
    }
    fields!(text,
        // Items that were dropped as stale, mismatched or corrupt.
        "l2_cancelled": stats.cancelled,
        "l2_displaced": stats.displaced,
        "l2_mistaken": stats.mistaken,
        "l2_damaged": stats.damaged,
        "l2_errors": stats.errors,
        "l2_no_memory": tiers.failed_promotions,
        "l2_keys": tiers.key_count,
        "l2_recount_in_progress": u8::from(tiers.is_recounting),
        "l2_index_bytes": tiers.index_bytes,
        "l2_buffer_bytes": tiers.held_bytes,
        "l2_sync_in_progress": u8::from(tiers.unsent_bytes > 0 || cache.replica_role.stats().is_receiving_ssd_items),
        "l2_sync_left_bytes": tiers.unsent_bytes,
        "l2_transfer_dropped": tiers.transfer_drops,
    );
    Ok(())
}

fn tick(_: &Cache, report: &Report, text: &mut String) -> fmt::Result {
    let tick = &report.server_info.tick;
    let us = |ns: u64| format!("{:.1}", ns as f64 / 1000.0);
    let batches: u64 = tick.batches.iter().sum();
    fields!(text,
        "pinion_tick_p50_us": us(tick.length_p50_ns),
        "pinion_tick_p99_us": us(tick.length_p99_ns),
        "pinion_tick_max_us": us(tick.length_max_ns),
        "pinion_tick_sum_us": us(tick.length_sum_ns),
        "pinion_batches": batches,
        "pinion_batch_requests": tick.batched_requests,
        "pinion_batch_mean": format_args!("{:.2}", tick.batched_requests as f64 / batches.max(1) as f64),
    );
    for (cause, us) in Cause::ALL.into_iter().zip(tick.late_us) {
        write!(text, "pinion_late_{}_us:{us}\r\n", cause.name().replace('-', "_"))?;
    }
    for (i, count) in tick.batches.iter().enumerate() {
        write!(text, "pinion_batches_from_{}:{count}\r\n", 1 << i)?;
    }

    Ok(())
}

fn cluster(cache: &Cache, _: &Report, text: &mut String) -> fmt::Result {
    fields!(text, "cluster_enabled": u8::from(cluster::is_enabled(cache)));
    Ok(())
}

fn keyspace(_: &Cache, report: &Report, text: &mut String) -> fmt::Result {
    for database in &report.databases {
        let DatabaseReport { index, keys, volatile_keys, .. } = database;
        write!(text, "db{index}:keys={keys},expires={volatile_keys},avg_ttl={}\r\n", database.ttl_mean_ms())?;
    }
    Ok(())
}

/// The load per core. A command counts on the core that executed it.
fn cores(_: &Cache, report: &Report, text: &mut String) -> fmt::Result {
    for CoreReport { core, shards, keys, clients, commands, busy_us, used_bytes, .. } in &report.cores {
        write!(text, "core{}:shards={shards},keys={keys},clients={clients},commands={commands},", core.index())?;
        write!(text, "busy_usec={busy_us},used_memory={used_bytes}\r\n")?;
    }
    Ok(())
}

/// The CPU and NUMA placement of each core and its memory. Specific to Pinion.
fn numa(_: &Cache, report: &Report, text: &mut String) -> fmt::Result {
    let number = |number: Option<usize>| number.map_or_else(|| "unknown".to_owned(), |number| number.to_string());
    for CoreReport { core, placement, .. } in &report.cores {
        let Placement { cpu, node, local_bytes, remote_bytes, huge_bytes } = placement;
        write!(text, "core{}:cpu={},node={},", core.index(), number(*cpu), number(*node))?;
        write!(text, "local_bytes={local_bytes},remote_bytes={remote_bytes},huge_bytes={huge_bytes}\r\n")?;
    }
    Ok(())
}

fn kilobytes(bytes_per_second: u64) -> String {
    format!("{:.2}", bytes_per_second as f64 / 1024.0)
}

/// Formats a part of a whole as a percentage.
struct Percent(u64, u64);

impl fmt::Display for Percent {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:.2}%", self.0 as f64 * 100.0 / self.1.max(1) as f64)
    }
}

/// Formats a size like Redis's `_human` fields: `1.50M`.
struct Human(u64);

impl fmt::Display for Human {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        const UNITS: [(&str, u32); 4] = [("T", 40), ("G", 30), ("M", 20), ("K", 10)];
        for (unit, shift) in UNITS {
            if self.0 >> shift > 0 {
                return write!(f, "{:.2}{unit}", self.0 as f64 / (1u64 << shift) as f64);
            }
        }
        write!(f, "{}B", self.0)
    }
}

#[cfg(test)]
mod tests {
    use rig::Rig;

    use super::*;

    #[test]
    fn changes_since_last_save_are_counted() {
        let mut rig = Rig::new();
        rig.check(&[("SETBIT k 7 1", "..."), ("SETBIT k 7 1", "..."), ("GET k", "..."), ("DEL k", ":1")]);
        assert!(rig.run("INFO persistence").contains("rdb_changes_since_last_save:2\r"));
    }

    /// A flush counts one change per key, not per slot, and an expiry is not a change.
    #[test]
    fn changes_are_counted_as_redis_counts_them() {
        let mut rig = Rig::on_cores(3);
        let changes = |rig: &mut Rig| {
            let text = rig.run("INFO persistence");
            let (_, rest) = text.split_once("rdb_changes_since_last_save:").expect("the field is there");
            rest.split('\r').next().and_then(|number| number.parse::<u64>().ok()).expect("a number")
        };
        for (command, more) in [
            ("MSET a 1 b 2 c 3 d 4", 4),
            ("FLUSHALL", 4),
            ("FLUSHALL", 0),
            ("MSET a 1 b 2", 2),
            ("RENAME a c", 1),
            ("COPY c d", 1),
            ("EXPIRE d 100", 1),
            ("SWAPDB 0 1", 1),
            ("SWAPDB 2 3", 1),
            ("SET x 1 PX 10", 1),
            ("FLUSHDB", 1),
            ("SELECT 1", 0),
            ("DEL b none", 1),
            ("FLUSHDB", 2),
        ] {
            let before = changes(&mut rig);
            rig.run(command);
            assert_eq!(changes(&mut rig) - before, more, "{command}");
        }
        let mut rig = Rig::new();
        rig.check(&[("SET k 1 PX 10", "+OK")]);
        rig.advance_ms(1000);
        rig.maintain();
        rig.check(&[("DBSIZE", ":0")]);
        assert_eq!(changes(&mut rig), 1, "an expiry is not a change");
    }

    /// `avg_ttl` must reflect the actual TTLs.
    #[test]
    fn avg_ttl_covers_only_keys_with_a_ttl() {
        let mut rig = Rig::on_cores(3);
        let mut check = |command: &str, expected: &str| {
            rig.run(command);
            let text = rig.run("INFO keyspace");
            assert!(text.contains(&format!(",avg_ttl={expected}\r\n")), "{command}: {text}");
        };
        check("SET forever 1", "0");
        check("SET a 1 EX 100", "100000");
        check("SET b 1 EX 300", "200000");
        check("EXPIRE a 200", "250000");
        check("SET b 1 KEEPTTL", "250000");
        check("PERSIST b", "200000");
        check("RENAME a c", "200000");
        check("PEXPIREAT b 9000000000000000000", "4499999150000100000");
        check("DEL b", "200000");
        check("SET c 1", "0");
    }

    #[test]
    fn blocked_and_watching_clients_are_counted() {
        let mut rig = Rig::new();
        rig.check(&[("WATCH a b", "+OK")]);
        let watching = rig.switch_client();
        let mut wait = rig.begin("WAIT 1 1000");
        assert_eq!(rig.resume(&mut wait), None);
        rig.switch_to(watching);
        let text = rig.run("INFO clients");
        for line in ["blocked_clients:1\r", "watching_clients:1\r", "total_watched_keys:2\r"] {
            assert!(text.contains(line), "{line:?} in {text}");
        }
    }

    #[test]
    fn last_save_time_defaults_to_startup() {
        let mut rig = Rig::new();
        let last = rig.run("LASTSAVE");
        assert!(rig.run("INFO persistence").contains(&format!("rdb_last_save_time{last}\r")), "{last}");
    }

    /// The time of EXEC must not be added to that of its commands.
    #[test]
    fn transaction_time_is_counted_once() {
        let mut rig = Rig::with(&[("enable-debug-command", "yes")]);
        rig.check(&[("MULTI", "+OK"), ("DEBUG SLEEP 0.5", "+QUEUED"), ("EXEC", "[+OK]")]);
        assert!(rig.run("INFO stats").contains("eventloop_duration_cmd_sum:500000\r"));
    }

    #[test]
    fn peak_memory_survives_resetstat() {
        let mut rig = Rig::new();
        let peak =
            |rig: &mut Rig| rig.run("INFO memory").split("used_memory_peak:").nth(1).map(|rest| rest[..6].to_owned());
        rig.run(&format!("SET k {}", "x".repeat(1 << 20)));
        rig.cache().sample();
        let before = peak(&mut rig);
        rig.check(&[("DEL k", ":1"), ("CONFIG RESETSTAT", "+OK")]);
        assert_eq!(peak(&mut rig), before);
    }

    #[test]
    fn every_field_of_the_stats_table_is_printed_once() {
        let text = Rig::new().run("INFO everything");
        for field in INFO_FIELDS {
            assert_eq!(text.matches(&format!("\n{}:", field.name)).count(), 1, "{}", field.name);
        }
    }

    #[test]
    fn sections_are_chosen_by_name() {
        let mut rig = Rig::new();
        let titles = |rig: &mut Rig, command: &str| rig.run(command).matches("# ").count();
        assert_eq!(titles(&mut rig, "INFO"), 12);
        assert_eq!(titles(&mut rig, "INFO default"), 12);
        assert_eq!(titles(&mut rig, "INFO all"), 20);
        assert_eq!(titles(&mut rig, "INFO everything"), 20);
        assert_eq!(titles(&mut rig, "INFO server CLIENTS"), 2);
        assert_eq!(titles(&mut rig, "INFO default commandstats"), 13);
        assert_eq!(titles(&mut rig, "INFO nothing"), 0);
    }

    #[test]
    fn any_core_reports_the_totals_of_all_cores() {
        let mut rig = Rig::on_cores(3);
        let keys: Vec<String> = (0..30).map(|i| format!("key:{i}")).collect();
        for key in &keys {
            rig.check(&[(&format!("SET {key} v"), "+OK"), (&format!("GET {key}"), "'v'")]);
        }
        rig.check(&[("WATCH key:1 key:2 key:3", "+OK")]);
        let watching = rig.switch_client();
        rig.check(&[("SELECT 3", "+OK"), ("SET other v EX 100", "+OK"), ("SET k v EX x", "...")]);
        rig.switch_client();
        let text = rig.run("INFO everything");
        for line in [
            "pinion_cores:3\r\n",
            "connected_clients:3\r\n",
            "watching_clients:1\r\n",
            "total_watched_keys:3\r\n",
            "keyspace_hits:30\r\n",
            "db0:keys=30,expires=0,avg_ttl=0\r\n",
            "db3:keys=1,expires=1,avg_ttl=100000\r\n",
            "errorstat_ERR:count=1\r\n",
            "cmdstat_set:calls=32,",
            "cmdstat_get:calls=30,",
            "latency_percentiles_usec_get:p50=0.001,",
            "rdb_changes_since_last_save:31\r\n",
            "core0:shards=4,keys=",
            "core2:shards=4,keys=",
        ] {
            assert!(text.contains(line), "{line:?} in {text}");
        }
        let keys: u64 =
            text.split(",keys=").skip(1).map(|rest| rest[..rest.find(',').unwrap()].parse::<u64>().unwrap()).sum();
        assert_eq!(keys, 31);
        assert_eq!(text.matches(",clients=1,").count(), 3);
        rig.switch_to(watching);
        rig.check(&[("CONFIG RESETSTAT", "+OK")]);
        assert!(rig.run("INFO stats").contains("keyspace_hits:0\r\n"));
        rig.check(&[("MULTI", "+OK"), ("INFO keyspace", "+QUEUED")]);
        assert!(rig.run("EXEC").contains("db0:keys=30"));
    }

    #[test]
    fn hits_misses_and_errors_are_counted() {
        let mut rig = Rig::new();
        rig.check(&[
            ("SET k v EX 100", "+OK"),
            ("GET k", "'v'"),
            ("GET none", "nil"),
            ("SELECT 2", "+OK"),
            ("INCR n", ":1"),
            ("INCR n x", "-ERR wrong number of arguments for 'incr' command"),
            ("SET n x EX x", "-ERR value is not an integer or out of range"),
            ("FOO", "..."),
        ]);
        let text = rig.run("INFO everything");
        for line in [
            "redis_version:7.4.0\r\n",
            "connected_clients:1\r\n",
            "maxmemory:67108864\r\n",
            "maxmemory_human:64.00M\r\n",
            "maxmemory_policy:allkeys-s3fifo\r\n",
            "keyspace_hits:1\r\n",
            "keyspace_misses:1\r\n",
            "total_error_replies:3\r\n",
            "errorstat_ERR:count=3\r\n",
            "cmdstat_set:calls=2,usec=0,usec_per_call=0.00,rejected_calls=0,failed_calls=1\r\n",
            "cmdstat_incr:calls=1,usec=0,usec_per_call=0.00,rejected_calls=1,failed_calls=0\r\n",
            "db0:keys=1,expires=1,avg_ttl=100000\r\n",
            "db2:keys=1,expires=0,avg_ttl=0\r\n",
        ] {
            assert!(text.contains(line), "{line:?} in {text}");
        }
    }

    #[test]
    fn command_times_come_from_the_stopwatch() {
        let mut rig = Rig::new();
        rig.use_stopwatch(10_000);
        rig.check(&[("CONFIG RESETSTAT", "+OK")]);
        rig.batch(&["GET k", "GET k", "SET k v", "GET k"]);
        rig.run("KEYS *");
        let text = rig.run("INFO commandstats");
        for line in [
            "cmdstat_get:calls=3,usec=7,usec_per_call=2.50,rejected_calls=0,failed_calls=0\r\n",
            "cmdstat_set:calls=1,usec=2,usec_per_call=2.50,rejected_calls=0,failed_calls=0\r\n",
            "cmdstat_keys:calls=1,usec=10,usec_per_call=10.00,rejected_calls=0,failed_calls=0\r\n",
        ] {
            assert!(text.contains(line), "{line:?} in {text}");
        }
        let text = rig.run("INFO latencystats");
        assert!(text.contains("latency_percentiles_usec_get:p50=2.511,p99=2.511,p99.9=2.511\r\n"), "{text}");
        rig.run("CONFIG SET latency-tracking-info-percentiles '0 100'");
        assert!(rig.run("INFO latencystats").contains("_get:p0=2.496,p100=2.511\r\n"));
        rig.run("CONFIG SET latency-tracking no");
        rig.run("CONFIG RESETSTAT");
        rig.run("GET k");
        let text = rig.run("INFO latencystats commandstats");
        assert!(!text.contains("latency_percentiles") && text.contains("cmdstat_get:calls=1,"), "{text}");
    }

    #[test]
    fn slow_batch_enables_individual_timing_for_a_second() {
        let mut rig = Rig::new();
        rig.use_stopwatch(20_000_000);
        rig.batch(&["GET k", "GET k"]);
        rig.check(&[("SLOWLOG RESET", "+OK")]);
        rig.batch(&["GET k", "GET k"]);
        rig.advance_ms(999);
        rig.batch(&["GET k"]);
        rig.advance_ms(1);
        rig.batch(&["PING"]);
        let log = rig.run("SLOWLOG GET");
        assert_eq!((log.matches("'GET'").count(), log.matches("'PING'").count()), (3, 0), "{log}");
        // Individual timing lasts one second, at most once per 30 seconds.
        rig.check(&[("SLOWLOG RESET", "+OK")]);
        for (ms, named) in [(28_999, 0), (1, 0), (0, 2)] {
            rig.advance_ms(ms);
            rig.batch(&["GET k", "GET k"]);
            assert_eq!(rig.run("SLOWLOG GET").matches("'GET' 'k'").count(), named, "{ms}");
        }
    }

    #[test]
    fn debug_sleep_is_charged_to_its_command() {
        let mut rig = Rig::with(&[("latency-monitor-threshold", "200"), ("enable-debug-command", "yes")]);
        rig.check(&[("DEBUG SLEEP 0.3", "+OK"), ("MULTI", "+OK"), ("DEBUG SLEEP 0.5", "+QUEUED"), ("EXEC", "[+OK]")]);
        rig.check(&[("LATENCY LATEST", "[['command' :1700000000 :500 :500]]")]);
        let log = rig.run("SLOWLOG GET");
        assert!(log.contains(":300000 ['DEBUG' 'SLEEP' '0.3']") && log.contains(":500000 ['DEBUG'"), "{log}");
        assert_eq!(log.matches("'127.0.0.1:50001'").count(), 2, "EXEC is not logged beside what it ran: {log}");
    }

    #[test]
    fn human_sizes_use_the_largest_unit() {
        for (bytes, text) in [(0, "0B"), (1023, "1023B"), (1536, "1.50K"), (64 << 20, "64.00M"), (3 << 30, "3.00G")] {
            assert_eq!(Human(bytes).to_string(), text);
        }
    }

    #[test]
    fn an_error_of_a_script_stays_within_one_field_name() {
        for (error, code) in [
            ("x\r\nrole:slave\r\ny is unknown", "x"),
            ("order:17 is unknown", "order_17"),
            ("#a,b=c is unknown", "_a_b_c"),
            ("a\u{2028}b is unknown", "a"),
            (&format!("{} is unknown", "x".repeat(32)), "ERR"),
            ("word", "ERR"),
        ] {
            let mut rig = Rig::new();
            rig.run_args(&[b"EVAL", b"return {err = ARGV[1]}", b"0", error.as_bytes()]);
            let info = String::from_utf8(rig.bulk("INFO errorstats")).unwrap();
            assert_eq!(info, format!("# Errorstats\r\nerrorstat_{code}:count=1\r\n"));
        }
    }

    #[test]
    fn invented_error_codes_share_one_counter_beyond_a_limit() {
        let mut rig = Rig::new();
        for code in 0..1000 {
            rig.run_args(&[b"EVAL", b"return {err = ARGV[1]}", b"0", format!("E{code} x").as_bytes()]);
        }
        rig.run("UNKNOWN");
        let info = rig.run("INFO errorstats");
        assert!(info.contains("errorstat_ERR:count=1\r") && info.contains("errorstat_ERRORSTATS_OVERFLOW:"), "{info}");
    }
}
