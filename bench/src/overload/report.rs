//! The results of `overload`, as text.

use std::fmt::Write as _;
use std::ops::Range;

use harness::clock::Nanos;
use harness::stats::{duration, grouped};
use harness::table::Table;

use super::flood::Flooded;
use super::memory::Peaks;
use super::probe::Probed;
use super::totals::ErrorCounts;

/// A thread or a server that was busy for this share of the time counts as saturated.
const SATURATED_SHARE: f64 = 0.85;

/// The phases of a run.
pub struct Phases {
    /// When only the probes ran, before any load.
    pub idle: Range<Nanos>,
    /// The closed loop.
    pub peak: Flooded,
    /// The share of its cores that the server used in the closed loop, if we started it.
    pub peak_server_share: Option<f64>,
    /// The open loop.
    pub overload: Flooded,
}

/// Formats the results. `probes` have a name each.
pub fn describe(phases: &Phases, probes: &[(&str, Probed)], memory: &Peaks) -> String {
    let Phases { peak, overload, .. } = phases;
    let (totals, peak_rate) = (&overload.totals, peak.per_second(peak.totals.served));
    let rate = |count: u64| {
        let rate = overload.per_second(count);
        format!("{} per second, {:.0}% of the peak", grouped(rate.round() as u64), rate / peak_rate * 100.0)
    };
    let mut out = String::new();
    let mut line = |name: &str, text: String| {
        let _ = writeln!(out, "  {name:<12} {text}");
    };
    if sender_share(peak) >= SATURATED_SHARE || phases.peak_server_share.is_some_and(|share| share < SATURATED_SHARE) {
        line(
            "WARNING",
            "the peak may be the load's, not the server's: use more --load-cores or a costlier --command".into(),
        );
    }
    let server =
        phases.peak_server_share.map_or_else(String::new, |share| format!("server {:.0}% busy, ", share * 100.0));
    let senders = |flooded| format!("senders {:.0}% busy", sender_share(flooded) * 100.0);
    line("peak", format!("{} per second; {server}{}", grouped(peak_rate.round() as u64), senders(peak)));
    line("offered", format!("{}; {}", rate(totals.offered), senders(overload)));
    line("written", rate(totals.written));
    line("served", rate(totals.served));
    line("errors", errors(&totals.errors));
    if peak.totals.refused > 0 {
        line("", format!("at the peak: {}", errors(&peak.totals.errors)));
    }
    for (name, probed) in probes.iter().filter(|(_, probed)| !probed.errors.0.is_empty()) {
        line("", format!("{name}: {}", errors(&probed.errors)));
    }
    let [timeouts, broken, abandoned] = [totals.timeouts, totals.broken, totals.abandoned].map(grouped);
    line("connections", format!("{timeouts} timed out, {broken} broke; {abandoned} requests abandoned"));
    line("memory", memory_text(memory));
    let drained = match overload.drained_ns {
        Some(ns) => format!("none after {}", time(ns.saturating_sub(overload.stopped_ns))),
        None => "closed before all replies arrived".to_owned(),
    };
    line("at the end", format!("{} requests in flight; {drained}", grouped(overload.unanswered)));
    let _ = write!(out, "\n{}", probe_table(phases, probes));
    out
}

fn sender_share(flooded: &Flooded) -> f64 {
    flooded.per_second(flooded.thread_cpu_ns) / 1e9
}

fn time(ns: Nanos) -> String {
    duration(ns as f64 / 1000.0)
}

fn errors(counts: &ErrorCounts) -> String {
    let texts: Vec<String> = counts.0.iter().map(|(prefix, count)| format!("{} x {prefix}", grouped(*count))).collect();
    if texts.is_empty() { "none".to_owned() } else { texts.join(", ") }
}

fn memory_text(peaks: &Peaks) -> String {
    let mib = |bytes: u64| format!("{:.1} MiB", bytes as f64 / f64::from(1 << 20));
    let limit = match peaks.limit {
        0 => "no maxmemory".to_owned(),
        limit => format!("RSS is {:.1}% of maxmemory, {}", peaks.rss as f64 / limit as f64 * 100.0, mib(limit)),
    };
    let failures = if peaks.failures == 0 { String::new() } else { format!("; INFO failed {} times", peaks.failures) };
    format!("at most {} used and {} RSS; {limit}{failures}", mib(peaks.used), mib(peaks.rss))
}

fn probe_table(phases: &Phases, probes: &[(&str, Probed)]) -> Table {
    let mut table =
        Table::new(["client", "idle p99", "peak p99", "overload p50", "p99", "max", "normal", "again after"]);
    let period = |flooded: &Flooded| flooded.began_ns..flooded.stopped_ns;
    for (name, probed) in probes {
        let at = |period: &Range<Nanos>, quantile: f64| match probed.latencies(period) {
            latencies if latencies.is_empty() => "-".to_owned(),
            latencies => time(latencies.value_at_quantile(quantile)),
        };
        let (overload, normal_ns) = (period(&phases.overload), probed.normal_ns(&phases.idle));
        table.row([
            (*name).to_owned(),
            at(&phases.idle, 0.99),
            at(&period(&phases.peak), 0.99),
            at(&overload, 0.5),
            at(&overload, 0.99),
            at(&overload, 1.0),
            format!("<= {}", time(normal_ns)),
            probed.recovery_ns(overload.end, normal_ns).map_or_else(|| "not seen".to_owned(), time),
        ]);
    }
    table
}

#[cfg(test)]
mod tests {
    use super::super::probe::tests::{MS, probed};
    use super::super::totals::Totals;
    use super::*;

    #[test]
    fn rates_are_shares_of_the_peak_and_exclude_errors() {
        let mut totals = Totals { offered: 4000, written: 2400, served: 1900, refused: 400, ..Totals::default() };
        totals.errors.add(b"TRYAGAIN later", 400);
        let served = Totals { served: 1000, ..Totals::default() };
        let peak = Flooded { totals: served, began_ns: 100 * MS, stopped_ns: 200 * MS, ..Flooded::default() };
        let drained_ns = Some(450 * MS);
        let overload = Flooded { totals, began_ns: 200 * MS, stopped_ns: 400 * MS, drained_ns, ..Flooded::default() };
        let phases = Phases { idle: 0..100 * MS, peak, peak_server_share: Some(0.5), overload };
        let probes = [("PING", probed(&[(40, 0.1), (10, 25.0), (20, 0.1)]))];
        let text = describe(&phases, &probes, &Peaks { used: 50 << 20, rss: 96 << 20, limit: 128 << 20, failures: 0 });
        for part in [
            "WARNING",
            "20,000 per second, 200% of the peak",
            "9,500 per second, 95% of the peak",
            "400 x TRYAGAIN",
            "RSS is 75.0% of maxmemory",
            "none after 50 ms",
        ] {
            assert!(text.contains(part), "{part}: {text}");
        }
        assert!(text.trim_end().ends_with(" 50 ms") && text.contains(" 25 ms"), "{text}");
    }
}
