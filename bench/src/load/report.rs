//! The results of a load: a text table, JSON, and an HdrHistogram percentile file.

use std::collections::BTreeMap;
use std::fmt::Write as _;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use harness::about::About;
use harness::stats::{cpu_micros, grouped, micros};
use harness::table::Table;
use hdrhistogram::Histogram;
use hdrhistogram::serialization::{Serializer as _, V2DeflateSerializer};
use serde::{Deserialize, Serialize};

use super::caveat::Caveat;
use super::client::{CLOSED, PROTOCOL_ERROR};
use super::drive::Outcome;
use super::host_gaps::HostReport;
use super::per_get;
use super::timeline::TimelineReport;

/// Quantiles that tables show.
const SHOWN: [(&str, f64); 5] = [("p50", 0.5), ("p90", 0.9), ("p99", 0.99), ("p99.9", 0.999), ("p99.99", 0.9999)];
/// Steps per halving of the distance to 100 % in the HDR file, as HdrHistogram's own tools use.
pub const HDR_TICKS_PER_HALF: u32 = 5;

/// Latencies of one kind of request, microseconds.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct Latency {
    /// The number of samples.
    pub count: u64,
    /// Mean.
    pub mean_us: f64,
    /// Standard deviation.
    #[serde(default)]
    pub stdev_us: f64,
    /// Median.
    pub p50_us: f64,
    /// p90.
    pub p90_us: f64,
    /// p99.
    pub p99_us: f64,
    /// p99.9.
    pub p999_us: f64,
    /// p99.99.
    pub p9999_us: f64,
    /// Maximum.
    pub max_us: f64,
    /// (quantile, microseconds) on a grid that gets finer towards 1, for drawing.
    pub curve: Vec<(f64, f64)>,
}

impl Latency {
    /// The mean of all requests of `parts`.
    pub fn mean_us<'a>(parts: impl Iterator<Item = &'a Latency>) -> f64 {
        let add = |(sum, count), part: &Latency| (sum + part.mean_us * part.count as f64, count + part.count as f64);
        let (sum, count) = parts.fold((0.0, 0.0), add);
        sum / f64::max(count, 1.0)
    }

    /// Reads a histogram of nanoseconds.
    pub fn of(histogram: &Histogram<u64>) -> Latency {
        let at = |quantile: f64| histogram.value_at_quantile(quantile) as f64 / 1000.0;
        let curve = histogram
            .iter_quantiles(HDR_TICKS_PER_HALF)
            .map(|step| (step.quantile_iterated_to(), step.value_iterated_to() as f64 / 1000.0))
            .collect();
        Latency {
            count: histogram.len(),
            mean_us: histogram.mean() / 1000.0,
            stdev_us: histogram.stdev() / 1000.0,
            p50_us: at(0.5),
            p90_us: at(0.9),
            p99_us: at(0.99),
            p999_us: at(0.999),
            p9999_us: at(0.9999),
            max_us: histogram.max() as f64 / 1000.0,
            curve,
        }
    }
}

/// The results of a run, as stored in JSON.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct LoadReport {
    /// Requests with a reply.
    pub requests: u64,
    /// From the first request to the last reply.
    pub seconds: f64,
    /// Requests per second.
    pub rate: f64,
    /// Keys per read.
    #[serde(default = "one_key")]
    pub keys_per_get: u32,
    /// Keys that reads found.
    pub hits: u64,
    /// Keys that reads did not find.
    pub misses: u64,
    /// SETs done.
    pub stored: u64,
    /// DELs done.
    #[serde(default)]
    pub deleted: u64,
    /// Replies to custom commands.
    #[serde(default)]
    pub commands: u64,
    /// Planned reconnects.
    #[serde(default)]
    pub reconnects: u64,
    /// Replies with a wrong value or of the wrong type.
    pub wrong: u64,
    /// Descriptions of the first wrong values.
    #[serde(default)]
    pub wrong_values: Vec<String>,
    /// Requests without a reply.
    pub lost: u64,
    /// Failed connections. Their requests count in `lost`, and the causes in `errors`.
    #[serde(default)]
    pub broken: Option<u64>,
    /// Out-of-memory errors, also counted in `errors`.
    pub out_of_memory: u64,
    /// Error replies and connection errors, counted by message.
    pub errors: BTreeMap<String, u64>,
    /// The load generator did not count error replies or lost requests, so the counts above are lower bounds.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub are_faults_unknown: bool,
    /// Caveats that do not follow from the other fields.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub stated_caveats: Vec<Caveat>,
    /// CPU of the server per request, if its process was given.
    pub server_cpu_us_per_request: Option<f64>,
    /// CPU of the server as a share of one core.
    pub server_cpu_share: Option<f64>,
    /// CPU of the load per request.
    #[serde(default)]
    pub client_cpu_us_per_request: f64,
    /// CPU of the load as a share of its threads' time.
    #[serde(default)]
    pub load_cpu_share: Option<f64>,
    /// Open loop: the target rate, in requests per second.
    #[serde(default)]
    pub asked_rate: Option<f64>,
    /// Open loop: the median send lag.
    #[serde(default)]
    pub lag_p50_us: Option<f64>,
    /// Open loop: p99 of the send lag.
    #[serde(default)]
    pub lag_p99_us: Option<f64>,
    /// Open loop: p99.9 of the send lag.
    pub lag_p999_us: Option<f64>,
    /// The latency of all requests.
    pub latency: Latency,
    /// The whole histogram as [`encoded`] writes it, so that the results of several loads can be merged.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub histogram_ns: Option<String>,
    /// The host's gaps, and the latency without them.
    #[serde(default)]
    pub host: Option<HostReport>,
    /// Latencies over time.
    #[serde(default)]
    pub timeline: TimelineReport,
    /// Command, machine and date.
    #[serde(default)]
    pub about: Option<About>,
}

/// Below this share of the target rate, the target counts as missed.
const REACHED_MIN: f64 = 0.98;

/// A warning if an open loop missed its target rate by more than chance explains.
pub fn unreached(asked: Option<f64>, report: &LoadReport) -> Option<String> {
    let asked = asked?;
    let requests = asked * report.seconds;
    if report.rate >= asked * REACHED_MIN || report.requests as f64 >= requests - 4.0 * requests.sqrt() {
        return None;
    }
    let [asked, was] = [asked, report.rate].map(|rate| grouped(rate.round() as u64));
    Some(format!("{asked} requests per second were asked for, and {was} answered"))
}

/// Derives the number of failed connections from `errors`, for older files that lack it.
pub fn broken_of(errors: &BTreeMap<String, u64>) -> u64 {
    let is_break = |text: &str| [CLOSED, PROTOCOL_ERROR].contains(&text) || text.contains("(os error ");
    errors.iter().filter(|(text, _)| is_break(text)).map(|(_, count)| count).sum()
}

/// The default for older files without `keys_per_get`.
pub fn one_key() -> u32 {
    1
}

impl LoadReport {
    /// The total number of error replies.
    pub fn refused(&self) -> u64 {
        let broken = self.broken.unwrap_or_else(|| broken_of(&self.errors));
        self.errors.values().sum::<u64>().saturating_sub(broken)
    }

    /// Requests that were answered wrongly or not at all, each counted once.
    pub fn faults(&self) -> u64 {
        self.refused() + self.wrong + self.lost
    }

    /// Summarises an outcome.
    pub fn of(outcome: &Outcome) -> LoadReport {
        let tally = &outcome.tally;
        let requests = tally.answered();
        let per_request = |ns: u64| ns as f64 / 1000.0 / requests.max(1) as f64;
        let cpu_share = |ns: u64| ns as f64 / outcome.elapsed_ns.max(1) as f64;
        let lag = |quantile: f64| {
            let lag_ns = &tally.lag_ns;
            (!lag_ns.is_empty()).then(|| lag_ns.value_at_quantile(quantile) as f64 / 1000.0)
        };
        LoadReport {
            requests,
            seconds: outcome.elapsed_ns as f64 / 1e9,
            rate: requests as f64 / (outcome.elapsed_ns.max(1) as f64 / 1e9),
            keys_per_get: outcome.keys_per_get,
            hits: tally.hits,
            misses: tally.misses,
            stored: tally.stored,
            deleted: tally.deleted,
            commands: tally.commands,
            reconnects: tally.reconnects,
            wrong: tally.wrong,
            wrong_values: tally.wrong_values.clone(),
            lost: tally.lost,
            broken: Some(tally.broken),
            out_of_memory: tally.out_of_memory,
            errors: tally.errors.clone(),
            are_faults_unknown: false,
            stated_caveats: Vec::new(),
            server_cpu_us_per_request: outcome.server_cpu_ns.map(per_request),
            server_cpu_share: outcome.server_cpu_ns.map(cpu_share),
            client_cpu_us_per_request: per_request(outcome.client_cpu_ns),
            load_cpu_share: Some(cpu_share(outcome.client_cpu_ns) / outcome.threads as f64),
            asked_rate: outcome.asked_rate,
            lag_p50_us: lag(0.5),
            lag_p99_us: lag(0.99),
            lag_p999_us: lag(0.999),
            latency: Latency::of(&tally.all_ns()),
            histogram_ns: None,
            host: tally.host.clone(),
            timeline: tally.timeline.report(),
            about: None,
        }
    }
}

/// Formats the results as text.
pub fn describe(outcome: &Outcome) -> String {
    let report = LoadReport::of(outcome);
    let tally = &outcome.tally;
    let mut out = String::new();
    let mut line = |name: &str, text: String| {
        let _ = writeln!(out, "  {name:<11} {text}");
    };
    for caveat in report.caveats() {
        line(caveat.label(), caveat.text().to_owned());
    }
    if let Some(text) = unreached(report.asked_rate, &report) {
        line("note", text);
    }
    line(
        "requests",
        format!(
            "{} in {:.2} s = {} per second{}",
            grouped(report.requests),
            report.seconds,
            grouped(report.rate.round() as u64),
            per_get(report.keys_per_get),
        ),
    );
    let of_keys = if report.keys_per_get == 1 { "" } else { " of keys" };
    if tally.commands == 0 {
        line("reads", format!("{} hits, {} misses{of_keys}", grouped(tally.hits), grouped(tally.misses)));
        line(
            "writes",
            format!("{} stored, {} refused for memory", grouped(tally.stored), grouped(tally.out_of_memory)),
        );
    }
    for (name, count) in [("removals", tally.deleted), ("commands", tally.commands), ("reconnects", tally.reconnects)] {
        if count > 0 {
            line(name, grouped(count));
        }
    }
    if let (Some(us), Some(share)) = (report.server_cpu_us_per_request, report.server_cpu_share) {
        line("server CPU", format!("{} µs per request, {:.1} % of a core", cpu_micros(us), share * 100.0));
    }
    line("load's CPU", format!("{} µs per request", cpu_micros(report.client_cpu_us_per_request)));
    if let (Some(half), Some(most)) = (report.lag_p50_us, report.lag_p999_us) {
        let [half, most] = [half, most].map(|us| micros((us * 1000.0) as u64));
        line(
            "load's lag",
            format!("half of the requests left within {half} µs of their time, 99.9 % within {most} µs"),
        );
    }
    if let Some(host) = &report.host {
        line("host's gaps", format!("{}, with {:.1} ms in all", grouped(host.gap_count as u64), host.gap_ms));
    }
    line("faults", faults(&report));
    for (text, count) in &tally.errors {
        line("", format!("{} x {text}", grouped(*count)));
    }
    for text in &tally.wrong_values {
        line("", text.clone());
    }
    let _ = write!(out, "\n{}", latency_table(outcome));
    out
}

/// Counts each request once. Those on a failed connection are lost, and the connection is listed separately.
fn faults(report: &LoadReport) -> String {
    let requests = match report.faults() {
        0 => "none".to_owned(),
        _ => {
            let [wrong, refused, lost] = [report.wrong, report.refused(), report.lost].map(grouped);
            format!("{wrong} wrong, {refused} refused, {lost} lost")
        }
    };
    match report.broken {
        None | Some(0) => requests,
        Some(1) => format!("{requests}; 1 connection broke"),
        Some(count) => format!("{requests}; {} connections broke", grouped(count)),
    }
}

fn latency_table(outcome: &Outcome) -> Table {
    let heads = ["latency, µs"].into_iter().chain(SHOWN.map(|(name, _)| name)).chain(["max", "mean"]);
    let mut table = Table::new(heads);
    let tally = &outcome.tally;
    for (name, histogram) in
        [("all", &tally.all_ns()), ("get", &tally.get_ns), ("set", &tally.set_ns), ("other", &tally.other_ns)]
    {
        if histogram.is_empty() {
            continue;
        }
        let mut cells = vec![name.to_owned()];
        cells.extend(SHOWN.map(|(_, quantile)| micros(histogram.value_at_quantile(quantile))));
        cells.push(micros(histogram.max()));
        cells.push(micros(histogram.mean() as u64));
        table.row(cells);
    }
    for (name, it) in
        tally.host.iter().flat_map(|host| [("host's baseline", &host.baseline), ("corrected", &host.corrected)])
    {
        let figures = [it.p50_us, it.p90_us, it.p99_us, it.p999_us, it.p9999_us, it.max_us, it.mean_us];
        table.row([name.to_owned()].into_iter().chain(figures.map(|us| micros((us * 1000.0) as u64))));
    }
    table
}

/// A histogram as in HdrHistogram's logs: V2, compressed, in Base64.
pub fn encoded(histogram: &Histogram<u64>) -> String {
    let mut bytes = Vec::new();
    V2DeflateSerializer::new()
        .serialize(histogram, &mut bytes)
        .expect("counts fit in 63 bits, and a Vec takes any write");
    STANDARD.encode(bytes)
}

/// The percentile distribution in microseconds, in the text form of HdrHistogram's tools.
pub fn hgrm(latency: &Latency) -> String {
    let mut out = format!("{:>12} {:>14} {:>10} {:>14}\n\n", "Value", "Percentile", "TotalCount", "1/(1-Percentile)");
    for (quantile, us) in &latency.curve {
        let count = (quantile * latency.count as f64).round() as u64;
        let inverse = if *quantile < 1.0 { format!(" {:14.2}", 1.0 / (1.0 - quantile)) } else { String::new() };
        let _ = writeln!(out, "{us:12.3} {quantile:14.12} {count:10}{inverse}");
    }
    let _ = writeln!(out, "#[Mean    = {:12.3}, StdDeviation   = {:12.3}]", latency.mean_us, latency.stdev_us);
    let _ = writeln!(out, "#[Max     = {:12.3}, Total count    = {:12}]", latency.max_us, latency.count);
    // HdrHistogram's format has no unit, so we add this line. Other tools treat it as a comment.
    let _ = writeln!(out, "#[Unit    = microseconds]");
    out
}

#[cfg(test)]
mod tests {
    use super::super::counters::Counters;
    use super::super::reply::Reply;
    use super::super::workload::RequestKind;
    use super::*;

    fn outcome() -> Outcome {
        let mut tally = Counters::new();
        for us in 1..=1000_u64 {
            tally.count(RequestKind::Get { key: us, floor: 0 }, Reply::Value(b""), us * 1000, |_| true);
        }
        Outcome {
            tally,
            elapsed_ns: 2_000_000_000,
            server_cpu_ns: Some(5_000_000),
            server_usage: harness::cpu::Usage::default(),
            client_cpu_ns: 3_000_000,
            threads: 1,
            asked_rate: None,
            keys_per_get: 1,
        }
    }

    #[test]
    fn the_report_divides_by_the_requests() {
        let report = LoadReport::of(&outcome());
        assert_eq!((report.requests, report.rate, report.hits), (1000, 500.0, 1000));
        assert_eq!(report.server_cpu_us_per_request, Some(5.0));
        assert!((report.latency.p50_us - 500.0).abs() < 1.0, "{}", report.latency.p50_us);
        assert!((report.latency.p999_us - 999.0).abs() < 1.0, "{}", report.latency.p999_us);
        assert_eq!(report.lag_p999_us, None);
    }

    #[test]
    fn the_report_survives_json() {
        let report = LoadReport::of(&Outcome { keys_per_get: 100, ..outcome() });
        let text = serde_json::to_string(&report).unwrap();
        let back: LoadReport = serde_json::from_str(&text).unwrap();
        assert_eq!((back.requests, back.latency.curve.len()), (report.requests, report.latency.curve.len()));
        assert_eq!(back.keys_per_get, 100);
        let back: LoadReport = serde_json::from_str(&text.replace("\"keys_per_get\":100,", "")).unwrap();
        assert_eq!(back.keys_per_get, 1, "an older file lacks the field");
    }

    #[test]
    fn the_text_shows_keys_per_read() {
        let text = describe(&Outcome { keys_per_get: 100, ..outcome() });
        assert!(text.contains("500 per second, 100 keys per get") && text.contains("0 misses of keys"), "{text}");
        assert!(!describe(&outcome()).contains("keys"), "a single key is not mentioned");
    }

    #[test]
    fn the_text_of_a_clean_run_shows_no_faults() {
        let text = describe(&outcome());
        assert!(text.contains("1,000 in 2.00 s = 500 per second"), "{text}");
        assert!(text.contains("faults      none"), "{text}");
    }

    #[test]
    fn the_hdr_file_ends_at_the_maximum() {
        let text = hgrm(&Latency::of(&outcome().tally.all_ns()));
        assert!(text.trim_start().starts_with("Value"), "{text}");
        assert!(text.contains("Total count    =         1000"), "{text}");
    }
}
