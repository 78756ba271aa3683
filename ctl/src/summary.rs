//! `status`: the verdict and the main figures of one server.

use status::text::{bytes, count, duration, plural};
use status::{Point, Status};

use crate::failure::{Exit, Failure};
use crate::output::Output;
use crate::style::{Style, microseconds, percent, rate};
use crate::target::Target;
use crate::{nodes, verdict};

pub fn run(target: &Target, output: &mut Output) -> Result<Exit, Failure> {
    let Some(report) = verdict::report_or_print(target, output)? else { return Ok(Exit::Critical) };
    let status = &report.status;
    let mut lines = verdict::lines(&status.problems);
    lines.extend([String::new(), row("Server", &server(target, status))]);
    lines.extend(figures(status).iter().chain(&features(status)).map(|(name, text)| row(name, text)));
    output.result(&verdict::document(&status.problems, report.json), &lines);
    Ok(verdict::exit(&status.problems))
}

pub fn row(name: &str, text: &str) -> String {
    format!("{} {text}", Style::Dim.paint(format!("{name:<12}")))
}

pub fn server(target: &Target, status: &Status) -> String {
    let server = &status.server;
    let (version, uptime) = (&server.version, duration(server.uptime_s));
    format!("{} on {}, Pinion {version}, {}, up {uptime}", target.address, server.host, server.runtime)
}

/// The figures that every server has, with their names.
pub fn figures(status: &Status) -> Vec<(&'static str, String)> {
    let Status { now, memory, clients, cores, .. } = status;
    let hits = hit_ratio(now).map(|ratio| format!(", {:.1}% hits", ratio * 100.0)).unwrap_or_default();
    let (received, sent) = (bytes(now.received_bytes as u64), bytes(now.sent_bytes as u64));
    // An older server reports only the time of execution.
    let [p50, p99, p999] = now.response_us.map_or([now.p50_us, now.p99_us, now.p999_us], |times| times.map(Some));
    let quantiles = [("p50", p50), ("p99", p99), ("p99.9", p999)];
    let latency = list(quantiles.iter().filter_map(|(name, us)| Some(format!("{name} {}", microseconds((*us)?)))));
    let overhead_bytes = memory.limit_bytes.saturating_sub(memory.effective_limit_bytes);
    let share = percent((memory.used_bytes + overhead_bytes) as f64 / memory.limit_bytes.max(1) as f64);
    let used = match memory.limit_bytes {
        0 => bytes(memory.used_bytes),
        limit => format!(
            "{} and {} overhead, of {} ({share})",
            bytes(memory.used_bytes),
            bytes(overhead_bytes),
            bytes(limit)
        ),
    };
    let loads = || cores.iter().map(|core| core.load);
    let (mean, most) = (loads().sum::<f64>() / cores.len().max(1) as f64, loads().fold(0.0, f64::max));
    let busiest = if cores.len() > 1 { format!(", busiest {}", percent(most)) } else { String::new() };
    let (cpus, keys) = (plural(status.server.cpus_available, "CPU"), count(memory.keys));
    vec![
        (
            "Requests",
            format!("{}/s{hits}, {} errors/s, {received}/s in, {sent}/s out", rate(now.requests), rate(now.errors)),
        ),
        ("Latency", latency.unwrap_or("no requests".to_owned())),
        ("Memory", format!("{used}, {}", memory.policy)),
        ("Keys", format!("{keys}, {} evicted/s, {} expired/s", rate(now.evictions), rate(now.expirations))),
        (
            "Clients",
            format!("{} of {}, {} blocked", count(clients.connected), count(clients.limit), count(clients.blocked)),
        ),
        ("Cores", format!("{} of {cpus}, load {}{busiest}", cores.len(), percent(mean.abs()))),
    ]
}

/// The state of the optional features that are in use, with their names.
pub fn features(status: &Status) -> Vec<(&'static str, String)> {
    let ssd = status
        .ssd
        .as_ref()
        .map(|ssd| format!("{} hits/s, reads take {}", rate(status.now.ssd_hits), microseconds(ssd.read_us as f64)));
    let origins = status.origins.iter().map(|origin| match origin.query_ms {
        _ if origin.is_failing => format!("{} failing", origin.name),
        Some(ms) => format!("{} {}", origin.name, microseconds(ms * 1e3)),
        None => format!("{} idle", origin.name),
    });
    let certificates = status.certificates.iter().map(|it| match u64::try_from(it.expires_in_s) {
        Ok(seconds) => format!("{} expires in {}", it.role, duration(seconds)),
        Err(_) => format!("{} has expired", it.role),
    });
    let rows = [
        ("Replication", replication(status)),
        ("Persistence", persistence(status)),
        ("SSD", ssd),
        ("Origins", list(origins)),
        ("Certificates", list(certificates)),
        ("Cluster", status.cluster.as_ref().map(nodes::overview)),
    ];
    rows.into_iter().filter_map(|(name, text)| Some((name, text?))).collect()
}

fn hit_ratio(point: &Point) -> Option<f64> {
    let hits = point.memory_hits + point.ssd_hits;
    Some(hits + point.origin_reads + point.misses).filter(|reads| *reads > 0.0).map(|reads| hits / reads)
}

fn replication(status: &Status) -> Option<String> {
    let primary = status.replication.primary.iter().map(|link| match link.state.as_str() {
        "up" => format!("replica of {}, link up", link.address),
        state => format!("replica of {}, link {state} for {}", link.address, duration(link.down_s)),
    });
    let replicas = status.replication.replicas.iter().map(|link| match link.state.as_str() {
        "online" => format!("replica {} lags {:.1} s", link.address, link.lag_s),
        state => format!("replica {} syncs ({state})", link.address),
    });
    list(primary.chain(replicas))
}

fn persistence(status: &Status) -> Option<String> {
    let files = &status.persistence;
    let age = |at_ms: u64| duration(status.time_ms.saturating_sub(at_ms) / 1000);
    let snapshot = files.last_snapshot_ms.map(|at_ms| format!("snapshot {} ago", age(at_ms)));
    let aof = files.is_aof_on.then(|| format!("AOF {}", bytes(files.aof_bytes)));
    let disk = files.disk.as_ref().map(|disk| format!("{} free on disk", bytes(disk.available_bytes)));
    list([snapshot, aof, disk].into_iter().flatten())
}

/// Joins parts with commas; `None` if there are none.
fn list(parts: impl Iterator<Item = String>) -> Option<String> {
    parts.reduce(|list, part| format!("{list}, {part}"))
}
