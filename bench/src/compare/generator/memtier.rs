//! memtier_benchmark as a generator: its arguments, and its counts and latencies.
//!
//! Its rates are wrong in short runs, so the rate is the number of requests divided by the requested duration.

use std::net::SocketAddr;
use std::path::Path;
use std::time::Duration;

use harness::clock::nanos;
use harness::keys::Popularity;
use serde_json::Value;

use super::{Completed, Demands, address_flags, first_that_applies};
use crate::load::counters::Counters;
use crate::load::drive::{Load, Pacing};
use crate::load::protocol::Protocol;
use crate::load::workload::Workload;
use crate::report::memtier::{histogram_us, repaired, stats};

/// Error replies count as requests, and appear only in lines with this text.
const ERROR_REPLY: &str = "handle error response";

/// The first part of a load that it cannot send.
pub fn unsupported(workload: &Workload, demands: &Demands) -> Option<&'static str> {
    first_that_applies([
        (demands.seconds.fract() != 0.0, "a fraction in --seconds"),
        (workload.key_count < 2, "--keys 1"),
        (
            !matches!(workload.popularity, Popularity::Uniform | Popularity::Zipf { .. }),
            "a --distribution other than uniform or zipf",
        ),
    ])
}

/// The arguments for one run, whose results go to `json`.
pub fn arguments(load: &Load<'_>, address: SocketAddr, duration: Duration, json: &Path) -> Vec<String> {
    let workload = load.workload;
    let protocol = if load.protocol == Protocol::Resp { "redis" } else { "memcache_text" };
    let mut flags = vec![
        address_flags(address),
        format!("--protocol {protocol} --threads 1 --clients {} --pipeline {}", load.connections, load.pipeline),
        format!("--test-time {} --ratio {} --data-size {}", duration.as_secs(), workload.ratio, workload.sizes.max),
        // Without distinct seeds, all connections request the same keys in the same order.
        format!("--key-maximum {} --distinct-client-seed --hide-histogram", workload.key_count - 1),
    ];
    if let Popularity::Zipf { alpha } = workload.popularity {
        flags.push(format!("--key-pattern Z:Z --key-zipf-exp {alpha}"));
    }
    if let Some(ttls) = workload.ttls {
        flags.push(format!("--expiry-range {}-{}", ttls.min_s, ttls.max_s));
    }
    if let Pacing::Open { rate, .. } = load.pacing {
        flags.push(format!("--rate-limiting {}", (rate / load.connections as f64).round().max(1.0)));
    }
    let texts = [format!("--key-prefix={}", workload.key_prefix), format!("--json-out-file={}", json.display())];
    flags.join(" ").split(' ').map(String::from).chain(texts).collect()
}

/// Reads the terminal `output` and the `json` file of a run that lasted `duration`.
pub fn parse(output: &str, json: &str, duration: Duration) -> Result<Completed, String> {
    if let Some(line) = output.split(['\r', '\n']).find(|line| line.contains(ERROR_REPLY)) {
        return Err(line.to_owned());
    }
    let file: Value = repaired(json).and_then(|text| serde_json::from_str(&text).ok()).ok_or("wrote no results")?;
    let stats = stats(&file).ok_or("wrote no results")?;
    let totals = &stats["Totals"];
    if totals["Connection Errors"].as_u64().is_some_and(|count| count > 0) {
        return Err("a connection broke".into());
    }
    let histogram = histogram_us(totals).ok_or("completed no request, or is too old to write a histogram")?;
    // The histogram has every reply, whereas `Count` can lack the last few.
    let mut tally = Counters::new();
    for (us, count) in histogram.iter() {
        tally.other_ns.saturating_record_n((us * 1000.0) as u64, count);
    }
    // Hits and misses are given only as rates, but their ratio is right.
    let [hits, misses] = ["Hits/sec", "Misses/sec"].map(|name| totals[name].as_f64().unwrap_or(0.0));
    let gets = stats["Gets"]["Count"].as_u64().unwrap_or(0);
    tally.misses = (gets as f64 * misses / (hits + misses).max(f64::MIN_POSITIVE)).round() as u64;
    tally.hits = gets.saturating_sub(tally.misses);
    Ok(Completed { tally, elapsed_ns: nanos(duration) })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::load::schedule::Arrivals;
    use crate::load::target::Target;
    use crate::report::hdr::tests::packed;

    const DURATION: Duration = Duration::from_secs(2);

    fn results(broken: u64) -> String {
        let histogram = packed(1..=1000);
        format!(
            r#"{{"ALL STATS": {{"Gets": {{"Count": 800}}, "Totals": {{"Count": 985, "Ops/sec": 99999.0,
            "Hits/sec": 300.0, "Misses/sec": 100.0, "Latency": -nan, "Connection Errors": {broken},
            "Percentile Latencies": {{"Histogram log format": {{"Compressed Histogram": "{histogram}"}}}}}}}}}}"#
        )
    }

    #[test]
    fn counts_are_used_instead_of_rates() {
        let Completed { tally, elapsed_ns } = parse("", &results(0), DURATION).unwrap();
        assert_eq!((tally.answered(), tally.hits, tally.misses, elapsed_ns), (1000, 600, 200, 2_000_000_000));
        assert_eq!(tally.all_ns().value_at_quantile(0.5) / 1000, 500);
    }

    #[test]
    fn a_faulty_run_is_an_error() {
        let whole = results(0);
        for (output, json, expected) in [
            ("server 127.0.0.1:1 handle error response: -OOM\n", whole.as_str(), "-OOM"),
            ("", &whole[..100], "no results"),
            ("", "", "no results"),
            ("", &results(1), "broke"),
        ] {
            let error = parse(output, json, DURATION).err().unwrap();
            assert!(error.contains(expected), "{error}");
        }
    }

    #[test]
    fn the_rate_is_divided_among_the_connections() {
        let address = SocketAddr::from(([127, 0, 0, 1], 7));
        let (target, workload) = (Target::Tcp(address), Workload::default());
        let pacing = Pacing::Open { rate: 10_000.0, arrivals: Arrivals::Even };
        let load = Load { connections: 50, pacing, ..Load::new(&target, Protocol::MemcacheText, &workload) };
        let line = arguments(&load, address, DURATION, Path::new("out")).join(" ");
        for part in ["--rate-limiting 200 ", "--key-maximum 99999 ", "--test-time 2 ", "memcache_text"] {
            assert!(line.contains(part), "{part}: {line}");
        }
    }
}
