//! Imports memtier_benchmark's JSON as the results of a load: its totals, commands and seconds. Percentiles come from
//! its histograms or, in old versions, from the printed ones.

use std::collections::BTreeMap;
use std::fmt;

use harness::about::About;
use harness::stats::grouped;
use serde::de::{IgnoredAny, MapAccess, Visitor};
use serde::{Deserialize, Deserializer};
use serde_json::Value;

use super::details::{Command, Details, History, Interval};
use super::hdr::encoding::{Decoder, INFLATED_BYTES_MAX};
use super::samples::{Points, Samples, at_or_above};
use crate::load::caveat::Caveat;
use crate::load::report::{Latency, LoadReport};

const US_PER_MS: f64 = 1000.0;
/// The largest rounding error of a rate in the file.
const ROUNDING: f64 = 0.005;
/// Fields of the totals. Each is null if it cannot be computed.
const REQUIRED: [&str; 6] = ["Count", "Ops/sec", "Hits/sec", "Misses/sec", "Average Latency", "Max Latency"];
/// The last second needs one in this many requests of the second before it to have percentiles.
const LAST_SECOND_RATIO_MAX: u64 = 10;
/// The most that the resolution of memtier_benchmark's histograms adds to a short latency.
const RESOLUTION_US: f64 = 8.0;
/// A run is mistimed if its rate or duration exceeds what is possible by this factor.
const EXCESS_MAX: f64 = 1.1;
const NOAUTH: &str = "-NOAUTH Authentication required.\r\n";

/// The key prefix of results that average several runs; the number of runs follows.
const MEAN_RESULTS: &str = "AGGREGATED AVERAGE RESULTS";

/// Finds the results in a `--json-out-file`: of the only run, or the mean of several. `None` for any other file.
pub fn stats(value: &Value) -> Option<&Value> {
    value.as_object()?.iter().find(|(name, _)| is_stats(name)).map(|(_, stats)| stats)
}

/// Replaces the `inf` and `nan` that a division by zero leaves in the file, which are not valid JSON.
pub fn repaired(text: &str) -> Option<String> {
    let is_ours = ["\"ALL STATS\"", MEAN_RESULTS].iter().any(|name| text.contains(name));
    let replace = |text: String, word: &&str| text.replace(&format!("\": {word}"), "\": null");
    is_ours.then(|| ["nan", "-nan", "inf", "-inf"].iter().fold(text.to_owned(), replace))
}

/// Whether an incomplete file ends before the results, as after a refused password.
pub fn has_no_results(text: &str) -> bool {
    text.contains("\"key_pattern\"") && !text.contains("\"Totals\"")
}

/// Marks the faults of an imported run as unknown. Older versions of `report` saved such runs without the mark.
pub fn marked(mut report: LoadReport) -> LoadReport {
    report.are_faults_unknown |=
        report.about.as_ref().is_some_and(|about| about.title.contains(", memtier_benchmark\n"));
    report
}

/// The latency histogram of `totals`, in microseconds; `None` if it is missing or empty.
pub fn histogram_us(totals: &Value) -> Option<Samples> {
    Some(histogram(totals, &mut decoder())).filter(|samples| samples.total() > 0)
}

/// Converts `file`, which was parsed from `text`.
///
/// # Errors
/// A required field is missing.
pub fn read(file: &Value, text: &str) -> Result<(LoadReport, Details), String> {
    let stats = stats(file).unwrap_or(&Value::Null);
    let totals = &stats["Totals"];
    let is_missing = |name: &&str| !matches!(totals.get(name), Some(Value::Null | Value::Number(_)));
    if let Some(name) = REQUIRED.into_iter().find(is_missing) {
        return Err(format!(
            "memtier_benchmark's totals have no {name}; 1.4.0 and later write it: run it again with one of those"
        ));
    }
    let mut decoder = decoder();
    let (mut samples, commands) = (histogram(totals, &mut decoder), commands(text, &mut decoder));
    if samples.total() == 0 {
        // For several runs, some versions write no latencies and no count into the totals.
        commands.iter().for_each(|command| samples.add(&command.samples));
    }
    let mut latency = latency(totals, &samples);
    if !commands.is_empty() {
        // Some versions round the mean of the totals down to whole milliseconds.
        latency.mean_us = Latency::mean_us(commands.iter().map(|command| &command.latency));
    }
    let details = Details { samples, commands, history: history(stats), ..Details::default() };
    Ok((load(file, stats, latency), details))
}

fn is_stats(name: &str) -> bool {
    name == "ALL STATS" || name.starts_with(MEAN_RESULTS)
}

fn decoder() -> Decoder {
    Decoder { unit_us: 1.0, budget_bytes: INFLATED_BYTES_MAX }
}

/// Empty if the row has no usable histogram.
fn histogram(row: &Value, decoder: &mut Decoder) -> Samples {
    let packed = row["Percentile Latencies"]["Histogram log format"]["Compressed Histogram"].as_str();
    packed.and_then(|packed| decoder.decode(packed).ok()).unwrap_or_default()
}

/// The fields of an object that are percentiles, such as `p99.90`.
fn printed_percentiles(fields: &Value) -> Points {
    let point = |(name, ms): (&String, &Value)| {
        let percentile = name.strip_prefix('p')?.parse().ok().filter(|it: &f64| (0.0..100.0).contains(it))?;
        Some((percentile / 100.0, ms.as_f64()? * US_PER_MS))
    };
    let mut points: Points = fields.as_object().into_iter().flatten().filter_map(point).collect();
    points.sort_by(|a, b| a.0.total_cmp(&b.0));
    points
}

fn latency(row: &Value, samples: &Samples) -> Latency {
    let (summary, printed) = (samples.latency(), printed_percentiles(&row["Percentile Latencies"]));
    let us = |name: &str, otherwise| row[name].as_f64().filter(|ms| *ms > 0.0).map_or(otherwise, |ms| ms * US_PER_MS);
    let (mean_us, max_us) = (us("Average Latency", summary.mean_us), us("Max Latency", summary.max_us));
    let at = |quantile: f64| match samples.total() {
        0 => at_or_above(&printed, quantile).unwrap_or(max_us),
        // memtier_benchmark rounds to the nearest request, and not up.
        total => samples.at_rank((quantile * total as f64).round() as u64),
    };
    let [p50_us, p90_us, p99_us, p999_us, p9999_us] = [0.5, 0.9, 0.99, 0.999, 0.9999].map(at);
    let count = row["Count"].as_f64().filter(|count| *count > 0.0).map_or(summary.count, |count| count as u64);
    // Without requests, the printed percentiles are the lowest bucket.
    let curve = if summary.count == 0 && count > 0 { printed } else { summary.curve };
    Latency { count, mean_us, stdev_us: summary.stdev_us, p50_us, p90_us, p99_us, p999_us, p9999_us, max_us, curve }
}

/// Parses the text again, because several `--command` flags can have rows of one name, and a `Value` keeps only one.
fn commands(text: &str, decoder: &mut Decoder) -> Vec<Command> {
    let parts: BTreeMap<String, Part> = serde_json::from_str(text).unwrap_or_default();
    let Some((_, Part::Object(Rows(rows)))) = parts.into_iter().find(|(name, _)| is_stats(name)) else {
        return Vec::new();
    };
    let mut seen: BTreeMap<String, u32> = BTreeMap::new();
    let command = |(name, row): (String, Value)| {
        let samples = histogram(&row, decoder);
        let mut rates = ["Ops/sec", "Hits/sec", "Misses/sec", "KB/sec"].map(|name| row[name].as_f64());
        // Only its own GETs count hits and misses.
        if rates[1..3] == [Some(0.0); 2] {
            rates[1..3].fill(None);
        }
        let name = match *seen.entry(name.clone()).and_modify(|count| *count += 1).or_insert(1) {
            1 => name,
            number => format!("{name} ({number})"),
        };
        Command { name, rates, latency: latency(&row, &samples), samples }
    };
    let rows = rows.into_iter().filter(|(name, _)| name != "Totals");
    rows.map(command).filter(|command| command.latency.count > 0).collect()
}

fn history(stats: &Value) -> History {
    let interval = |(second, fields): (&String, &Value)| {
        let mut percentiles = printed_percentiles(fields);
        percentiles.extend(fields["Max Latency"].as_f64().map(|ms| (1.0, ms * US_PER_MS)));
        Some(Interval { at_s: second.parse::<u32>().ok()?.into(), requests: fields["Count"].as_u64()?, percentiles })
    };
    let seconds = stats["Totals"]["Time-Serie"].as_object().into_iter().flatten();
    let started_s = stats["Runtime"]["Start time"].as_f64().filter(|ms| *ms > 0.0).map(|ms| ms / 1000.0);
    let mut history = History { span_s: 1.0, ..History::new(started_s, seconds.filter_map(interval).collect()) };
    // The last second often has only the requests that were in flight at the end, whose median would be a spike.
    if let [.., before, last] = &mut history.intervals[..]
        && last.requests < before.requests / LAST_SECOND_RATIO_MAX
    {
        last.percentiles.retain(|(quantile, _)| *quantile >= 1.0);
    }
    history
}

fn load(file: &Value, stats: &Value, latency: Latency) -> LoadReport {
    let totals = &stats["Totals"];
    let number = |name: &str| totals[name].as_f64().unwrap_or(0.0);
    let (requests, rate) = (latency.count, number("Ops/sec"));
    let timed_s = stats["Runtime"]["Total duration"].as_f64().unwrap_or(0.0) / 1000.0;
    let seconds = if rate > 0.0 { requests as f64 / rate } else { timed_s };
    let has_errors = has_error_replies(&file["configuration"], stats);
    // An error reply to a GET counts as a miss.
    let count = |name: &str| if has_errors { 0 } else { (number(name) * seconds) as u64 };
    let broken = totals["Connection Errors"].as_u64();
    let is_mistimed =
        is_rate_impossible(&file["configuration"], totals, latency.mean_us) || is_duration_impossible(stats, timed_s);
    let caveats = [has_errors.then_some(Caveat::UncountedErrors), is_mistimed.then_some(Caveat::Mistimed)];
    LoadReport {
        requests,
        seconds,
        rate: if rate == 0.0 && seconds > 0.0 { requests as f64 / seconds } else { rate },
        keys_per_get: 1,
        hits: count("Hits/sec"),
        misses: count("Misses/sec"),
        broken,
        errors: broken.filter(|count| *count > 0).map(|count| ("connection error".into(), count)).into_iter().collect(),
        are_faults_unknown: true,
        stated_caveats: caveats.into_iter().flatten().collect(),
        latency,
        about: about(file, stats),
        ..LoadReport::default()
    }
}

/// Describes the run's configuration, as far as the file records it.
fn about(value: &Value, stats: &Value) -> Option<About> {
    let configuration = value.get("configuration")?;
    let text = |name: &str| match &configuration[name] {
        Value::String(text) => text.clone(),
        other => other.to_string(),
    };
    let connections = configuration["clients"].as_u64()? * configuration["threads"].as_u64()?;
    let sizes = [text("data_size_list"), text("data_size_range").replace(':', "-"), text("data_size")];
    // Older versions write an unset option as "(null)".
    let socket = configuration["unix socket"].as_str().filter(|path| *path != "(null)");
    let skipped_keys = configuration["key_minimum"].as_u64().unwrap_or(0).saturating_sub(1);
    let title = format!(
        "{} ({}), {} connections, pipeline {}, memtier_benchmark\n{} keys, {}, values {}",
        socket.map_or_else(|| format!("{}:{}", text("server"), text("port")), str::to_owned),
        text("protocol"),
        grouped(connections),
        text("pipeline"),
        grouped(configuration["key_maximum"].as_u64()?.saturating_sub(skipped_keys)),
        if has_custom_commands(stats) { "custom commands".into() } else { format!("SET:GET {}", text("ratio")) },
        sizes.into_iter().find(|sizes| !["", "null", "0-0"].contains(&sizes.as_str())).unwrap_or_default(),
    );
    Some(About { title, ..About::default() })
}

/// Without `--command`, the rows are always Sets, Gets and Waits.
fn has_custom_commands(stats: &Value) -> bool {
    stats.get("Waits").is_none()
}

/// Checks the rate with Little's law. memtier_benchmark drops fractions of seconds when it averages its clients' start
/// and end times, so it can divide by a duration that is about a second too short or too long.
fn is_rate_impossible(configuration: &Value, totals: &Value, mean_us: f64) -> bool {
    let in_flight_max: Option<f64> =
        ["threads", "clients", "pipeline"].into_iter().map(|name| configuration[name].as_f64()).product();
    let in_flight = totals["Ops/sec"].as_f64().unwrap_or(0.0) * (mean_us - RESOLUTION_US) / 1e6;
    // In cluster mode, each client has a pipeline per node, and the file does not count the nodes.
    totals.get("MOVED/sec").is_none() && in_flight_max.is_some_and(|max| in_flight > EXCESS_MAX * max)
}

/// Checks the duration against the second of the last reply. An interrupted run may have waited for replies since.
fn is_duration_impossible(stats: &Value, timed_s: f64) -> bool {
    let seconds = stats["Totals"]["Time-Serie"].as_object().into_iter().flatten();
    let last = seconds.filter_map(|(second, _)| second.parse::<u32>().ok()).max();
    let is_too_long = last.is_some_and(|last| timed_s > EXCESS_MAX * (f64::from(last) + 1.0));
    timed_s < 0.0 || is_too_long && stats["Runtime"]["Interrupted"] != "true"
}

/// Infers error replies, which the file does not count, from the bytes received. False proves nothing.
fn has_error_replies(configuration: &Value, stats: &Value) -> bool {
    // The least and the most that the mean size of a reply can be, given the rounding of the rates.
    let reply_bytes = |row: &Value| {
        let (rate, received) = (row["Ops/sec"].as_f64().filter(|rate| *rate > 0.0)?, row["KB/sec RX"].as_f64()?);
        Some([-ROUNDING, ROUNDING].map(|error| (received + error) * 1024.0 / (rate - error)))
    };
    let exceeds = |name: &str, bytes: f64| reply_bytes(&stats[name]).is_some_and(|[least, _]| least > bytes * 1.001);
    let is_set = |value: &Value| value.as_f64().is_some_and(|number| number > 0.0);
    if has_custom_commands(stats) {
        // Custom commands can have any reply. GET of a 27-byte value happens to have one of this size.
        let rows = stats.as_object().into_iter().flatten().filter(|(name, _)| *name != "Totals");
        let sizes: Vec<[f64; 2]> = rows.filter_map(|(_, row)| reply_bytes(row)).collect();
        let is_noauth = |[least, most]: &[f64; 2]| (least - 0.01..most + 0.01).contains(&(NOAUTH.len() as f64));
        return !sizes.is_empty() && sizes.iter().all(is_noauth) && configuration["data_size"] != 27;
    }
    // Redirections, SETRANGE and reads of several keys have replies of other sizes.
    let totals = &stats["Totals"];
    if [&totals["MOVED/sec"], &totals["ASK/sec"], &configuration["data_offset"]].into_iter().any(is_set) {
        return false;
    }
    let (stored, missed) = match configuration["protocol"].as_str() {
        // An empty value counts as a miss too.
        Some("redis" | "resp2" | "resp3") => ("+OK\r\n", "$0\r\n\r\n"),
        Some("memcache_text") => ("STORED\r\n", "END\r\n"),
        _ => return false,
    };
    let are_all_misses = !is_set(&totals["Hits/sec"]) && !is_set(&configuration["multi_key_get"]);
    exceeds("Sets", stored.len() as f64) || are_all_misses && exceeds("Gets", missed.len() as f64)
}

/// A top-level field of the file.
#[derive(Deserialize)]
#[serde(untagged)]
enum Part {
    Object(Rows),
    Other(IgnoredAny),
}

/// The fields of an object in their order, even if names repeat.
#[derive(Default)]
struct Rows(Vec<(String, Value)>);

impl<'de> Deserialize<'de> for Rows {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Rows, D::Error> {
        deserializer.deserialize_map(Rows::default())
    }
}

impl<'de> Visitor<'de> for Rows {
    type Value = Rows;

    fn expecting(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str("an object")
    }

    fn visit_map<A: MapAccess<'de>>(mut self, mut map: A) -> Result<Rows, A::Error> {
        while let Some(row) = map.next_entry()? {
            self.0.push(row);
        }
        Ok(self)
    }
}

#[cfg(test)]
mod tests {
    use super::super::hdr;
    use super::*;

    /// Totals in the format of version 2, with `more` fields added.
    fn file(name: &str, more: &str) -> String {
        format!(
            r#"{{ "configuration": {{ "server": "127.0.0.1", "port": 6379, "protocol": "redis", "clients": 50,
                "threads": 2, "pipeline": 16, "key_maximum":      100000, "ratio": "1:10", "data_size": 64,
                "authenticate": "secret" }},
              "{name}": {{ "Totals": {{ "Count": 2000, "Ops/sec": 1000.0, "Hits/sec": 900.0, "Misses/sec": 0.0,
                "Average Latency": 0.5, "Max Latency": 9.0, {more}
                "Percentile Latencies": {{ "p50.00": 0.4, "p99.00": 2.0, "Histogram log format": {{}} }} }} }} }}"#
        )
    }

    fn report(text: &str) -> Result<LoadReport, String> {
        read(&serde_json::from_str(text).unwrap(), text).map(|(report, _)| report)
    }

    #[test]
    fn totals_and_percentiles_are_read() {
        for name in ["ALL STATS", "AGGREGATED AVERAGE RESULTS (3 runs)"] {
            let report = report(&file(name, "")).unwrap();
            assert_eq!((report.requests, report.hits, report.seconds), (2000, 1800, 2.0));
            let Latency { p50_us, p90_us, p99_us, p999_us, .. } = report.latency;
            assert_eq!((p50_us, p90_us, p99_us, p999_us), (400.0, 2000.0, 2000.0, 9000.0));
            let title = report.about.unwrap().title;
            assert!(title.contains("100 connections, pipeline 16") && !title.contains("secret"), "{title}");
        }
    }

    #[test]
    fn the_description_has_only_settings_that_applied() {
        for (old, new, expected) in [
            ("\"port\"", "\"unix socket\": \"a.sock\", \"port\"", "a.sock (redis)"),
            ("\"port\"", "\"unix socket\": \"(null)\", \"port\"", "127.0.0.1:6379 (redis)"),
            ("\"port\"", "\"key_minimum\": 99901, \"port\"", "\n100 keys"),
            ("\"Totals\"", "\"Waits\": {}, \"Totals\"", "100,000 keys, SET:GET 1:10,"),
            ("\"Totals\"", "\"Pings\": {}, \"Totals\"", "100,000 keys, custom commands,"),
        ] {
            let title = report(&file("ALL STATS", "").replace(old, new)).unwrap().about.unwrap().title;
            assert!(title.contains(expected), "{title}");
        }
    }

    #[test]
    fn percentiles_that_were_not_printed_come_from_the_histogram() {
        let histogram = format!("\"Compressed Histogram\": \"{}\"", hdr::tests::packed(1..=1000));
        let text = file("ALL STATS", "").replace("format\": {}", &format!("format\": {{ {histogram} }}"));
        let latency = report(&text).unwrap().latency;
        assert_eq!([latency.p50_us, latency.p90_us, latency.p999_us], [500.0, 900.0, 999.0]);
        assert!(latency.curve.len() > 20);
    }

    #[test]
    fn totals_without_latencies_take_those_of_the_commands() {
        let mut value: Value = serde_json::from_str(&file("ALL STATS", "").replace("9.0", "0.0")).unwrap();
        for (name, range) in [("Sets", 1..=500), ("Gets", 501..=1000)] {
            value["ALL STATS"][name]["Percentile Latencies"]["Histogram log format"]["Compressed Histogram"] =
                hdr::tests::packed(range).into();
        }
        value["ALL STATS"]["Totals"]["Count"] = 0.into();
        let latency = report(&value.to_string()).unwrap().latency;
        assert_eq!(latency.count, 1000);
        assert_eq!([latency.p50_us, latency.p99_us, latency.max_us], [500.0, 990.0, 1000.0]);
    }

    #[test]
    fn a_connection_that_broke_is_no_lost_request() {
        let report = report(&file("ALL STATS", "\"Connection Errors\": 3,")).unwrap();
        assert_eq!((report.faults(), report.broken), (0, Some(3)));
    }

    #[test]
    fn a_last_second_with_few_requests_keeps_only_its_maximum() {
        for (count, expected) in [(4, &[(1.0, 3000.0)][..]), (400, &[(0.5, 2000.0), (1.0, 3000.0)])] {
            let last = serde_json::json!({ "Count": count, "p50.00": 2.0, "Max Latency": 3.0 });
            let stats = serde_json::json!({ "Totals": { "Time-Serie": { "9": { "Count": 1000 }, "10": last } } });
            assert_eq!(history(&stats).intervals[1].percentiles, expected);
        }
    }

    #[test]
    fn infinite_values_are_unknown() {
        let text = file("ALL STATS", "\"Latency\": -inf,").replace("1000.0", "inf").replace("900.0", "inf");
        let untimed = report(&repaired(&text).unwrap()).unwrap();
        assert_eq!((untimed.requests, untimed.rate, untimed.hits, untimed.latency.p99_us), (2000, 0.0, 0, 2000.0));
        let text = text.replace("\"Totals\"", "\"Runtime\": { \"Total duration\": 500 }, \"Totals\"");
        assert_eq!(report(&repaired(&text).unwrap()).unwrap().rate as u64, 4000);
    }

    #[test]
    fn error_replies_are_inferred_from_their_size() {
        // At 1,024 requests per second, KB/sec is the size of a reply.
        for (rows, hits, has_errors) in [
            (&[("Sets", 5.0), ("Gets", 5.0), ("Waits", 0.0)][..], "0.0", false),
            (&[("Sets", 5.0), ("Gets", 34.0), ("Waits", 0.0)], "900.0", false),
            (&[("Sets", 5.1), ("Gets", 70.0), ("Waits", 0.0)], "900.0", true),
            (&[("Gets", 34.0), ("Waits", 0.0)], "0.0", true),
            (&[("Hsets", 4.0), ("Hgets", 34.0)], "0.0", false),
            (&[("Hsets", 34.0), ("Hgets", 34.0)], "0.0", true),
        ] {
            let mut value: Value = serde_json::from_str(&file("ALL STATS", "").replace("900.0", hits)).unwrap();
            for (name, bytes) in rows {
                value["ALL STATS"][name] = serde_json::json!({ "Ops/sec": 1024, "KB/sec RX": bytes });
            }
            let report = report(&value.to_string()).unwrap();
            assert_eq!(report.caveats().contains(&Caveat::UncountedErrors), has_errors, "{rows:?}");
            assert!(report.are_faults_unknown);
            assert!(marked(LoadReport { are_faults_unknown: false, ..report }).are_faults_unknown);
        }
    }

    #[test]
    fn a_rate_that_the_connections_cannot_reach_is_marked() {
        // 1,600 requests in flight for 0.5 ms each allow 3.2 million per second.
        for (rate, more, expected) in
            [("3200000", "", &[][..]), ("4000000", "", &[Caveat::Mistimed]), ("4000000", "\"MOVED/sec\": 0,", &[])]
        {
            let report = report(&file("ALL STATS", more).replace("1000.0", rate)).unwrap();
            assert_eq!(report.caveats(), expected, "{rate} {more}");
        }
    }

    #[test]
    fn a_duration_that_contradicts_the_seconds_is_marked() {
        let text = file("ALL STATS", r#""Time-Serie": { "0": {}, "1": {} },"#);
        for (ms, interrupted, expected) in
            [(2020, false, false), (2600, false, true), (2600, true, false), (-400, false, true)]
        {
            let runtime = format!(r#""Runtime": {{ "Total duration": {ms}, "Interrupted": "{interrupted}" }}"#);
            let report = report(&text.replace("\"Totals\"", &format!("{runtime}, \"Totals\""))).unwrap();
            assert_eq!(report.caveats().contains(&Caveat::Mistimed), expected, "{runtime}");
        }
    }

    #[test]
    fn nan_values_are_distinguished_from_missing_fields() {
        let text = file("ALL STATS", "").replace("9.0", "-nan");
        assert!(serde_json::from_str::<Value>(&text).is_err());
        assert!(report(&repaired(&text).unwrap()).unwrap().latency.max_us.abs() < f64::EPSILON);
        let error = report(&file("ALL STATS", "").replace("Count", "Number")).unwrap_err();
        assert!(error.contains("no Count; 1.4.0"), "{error}");
    }
}
