//! Imports memtier_benchmark's JSON as the results of a load: its totals, and its histogram or, in old versions, the
//! printed percentiles.

use harness::about::About;
use harness::stats::grouped;
use serde_json::Value;

use super::hdr::encoding::{Decoder, INFLATED_BYTES_MAX};
use super::samples::{Samples, at_or_above};
use crate::load::report::{Latency, LoadReport};

const US_PER_MS: f64 = 1000.0;

/// The key prefix of results that average several runs; the number of runs follows.
const MEAN_RESULTS: &str = "AGGREGATED AVERAGE RESULTS";

/// Finds the results in a `--json-out-file`: of the only run, or the mean of several. `None` for any other file.
pub fn stats(value: &Value) -> Option<&Value> {
    let mean = || value.as_object()?.iter().find(|(name, _)| name.starts_with(MEAN_RESULTS)).map(|(_, stats)| stats);
    value.get("ALL STATS").or_else(mean)
}

/// Repairs the output of versions before 2.1.2, which write missing values as `-nan`. That is not valid JSON.
pub fn repaired(text: &str) -> Option<String> {
    let is_ours = ["\"ALL STATS\"", MEAN_RESULTS].iter().any(|name| text.contains(name));
    is_ours.then(|| text.replace(": -nan", ": null").replace(": nan", ": null"))
}

/// The latency histogram of `totals`, in microseconds; `None` if it is missing or empty.
pub fn histogram_us(totals: &Value) -> Option<Samples> {
    let packed = totals["Percentile Latencies"]["Histogram log format"]["Compressed Histogram"].as_str()?;
    Decoder { unit_us: 1.0, budget_bytes: INFLATED_BYTES_MAX }.decode(packed).ok().filter(|it| it.total() > 0)
}

/// The sum of the commands' histograms. For several runs, some versions write no latencies into the totals.
fn summed_histogram_us(stats: &Value) -> Option<Samples> {
    let mut histograms = stats.as_object()?.values().filter_map(histogram_us);
    let mut sum = histograms.next()?;
    histograms.for_each(|histogram| sum.add(&histogram));
    Some(sum)
}

/// Describes the run's configuration, as far as the file records it.
fn about(value: &Value) -> Option<About> {
    let configuration = value.get("configuration")?;
    let text = |name: &str| match &configuration[name] {
        Value::String(text) => text.clone(),
        other => other.to_string(),
    };
    let connections = configuration["clients"].as_u64()? * configuration["threads"].as_u64()?;
    let title = format!(
        "{}:{} ({}), {} connections, pipeline {}, memtier_benchmark\n{} keys, SET:GET {}, values {}",
        text("server"),
        text("port"),
        text("protocol"),
        grouped(connections),
        text("pipeline"),
        grouped(configuration["key_maximum"].as_u64()?),
        text("ratio"),
        text("data_size"),
    );
    Some(About { title, ..About::default() })
}

/// Converts `stats`, the results found in `file`, to a load report.
///
/// # Errors
/// A required field is missing.
pub fn read(file: &Value, stats: &Value) -> Result<LoadReport, String> {
    let totals = &stats["Totals"];
    let number = |name: &str| match &totals[name] {
        // A run without a request has no latency.
        Value::Null if totals.get(name).is_some() => Ok(0.0),
        value => value.as_f64().ok_or_else(|| {
            format!(
                "memtier_benchmark's totals have no {name}; 1.4.0 and later write it: run it again with one of those"
            )
        }),
    };
    let mut curve: Vec<(f64, f64)> = Vec::new();
    for (name, ms) in totals["Percentile Latencies"].as_object().into_iter().flatten() {
        // The percentiles may be accompanied by a full histogram.
        let quantile = name.strip_prefix('p').and_then(|digits| digits.parse::<f64>().ok());
        if let (Some(quantile), Some(ms)) = (quantile, ms.as_f64()) {
            curve.push((quantile / 100.0, ms * US_PER_MS));
        }
    }
    curve.sort_by(|a, b| a.0.total_cmp(&b.0));
    let histogram = histogram_us(totals).or_else(|| summed_histogram_us(stats));
    let (count, mean_us) = (number("Count")? as u64, number("Average Latency")? * US_PER_MS);
    let max_us = number("Max Latency")? * US_PER_MS;
    let at = |quantile: f64| at_or_above(&curve, quantile).unwrap_or(max_us);
    let [p50_us, p90_us, p99_us, p999_us, p9999_us] = [0.5, 0.9, 0.99, 0.999, 0.9999].map(at);
    let latency = match histogram {
        Some(histogram) => Latency { count, ..histogram.latency() },
        None => Latency { count, mean_us, stdev_us: 0.0, p50_us, p90_us, p99_us, p999_us, p9999_us, max_us, curve },
    };
    let (requests, rate) = (latency.count, number("Ops/sec")?);
    let seconds = requests as f64 / rate.max(1.0);
    let hits = (number("Hits/sec")? * seconds) as u64;
    let misses = (number("Misses/sec")? * seconds) as u64;
    let broken = number("Connection Errors").unwrap_or(0.0) as u64;
    let errors = if broken > 0 { serde_json::json!({ "connection error": broken }) } else { serde_json::json!({}) };
    let report = serde_json::json!({
        "requests": requests, "seconds": seconds, "rate": rate, "hits": hits, "misses": misses, "stored": 0, "wrong": 0,
        "lost": 0, "broken": broken, "out_of_memory": 0, "errors": errors, "latency": latency, "about": about(file),
    });
    serde_json::from_value(report).map_err(|error| error.to_string())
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
        let value: Value = serde_json::from_str(text).unwrap();
        read(&value, stats(&value).unwrap())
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
        let latency = report(&value.to_string()).unwrap().latency;
        assert_eq!([latency.p50_us, latency.p99_us, latency.max_us], [500.0, 990.0, 1000.0]);
    }

    #[test]
    fn a_connection_that_broke_is_no_lost_request() {
        let report = report(&file("ALL STATS", "\"Connection Errors\": 3,")).unwrap();
        assert_eq!((report.faults(), report.broken), (0, Some(3)));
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
