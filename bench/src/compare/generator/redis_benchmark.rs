//! redis-benchmark as a generator: its arguments, and its counts and latencies.
//!
//! It runs a fixed number of SETs, then as many GETs. It prints only some points of each latency distribution. Requests
//! between two points count as the slower one, so the percentiles are upper bounds.

use std::net::SocketAddr;

use harness::keys::Popularity;

use super::{Completed, Demands, address_flags, first_that_applies};
use crate::load::counters::Counters;
use crate::load::drive::Load;
use crate::load::workload::Workload;

/// It pads the numbers in keys with zeros to this width.
pub const KEY_DIGITS: usize = 12;
const KEY_PREFIX: &str = "key:";
/// It parses request and key counts as C's `int`.
const COUNT_MAX: u64 = i32::MAX as u64;

/// The first part of a load that it cannot send.
pub fn unsupported(workload: &Workload, demands: &Demands) -> Option<&'static str> {
    first_that_applies([
        (demands.has_rate, "--rate"),
        (workload.ratio.sets != workload.ratio.gets, "a --ratio other than 1:1"),
        (workload.popularity != Popularity::Uniform, "a --distribution other than uniform"),
        (workload.ttls.is_some(), "--expire"),
        (workload.key_prefix != KEY_PREFIX, "--key-prefix"),
        (workload.key_count > COUNT_MAX, "so many --keys"),
    ])
}

/// The arguments for a run of about `requests` requests.
pub fn arguments(load: &Load<'_>, address: SocketAddr, requests: f64) -> Vec<String> {
    let (workload, pipeline) = (load.workload, u64::from(load.pipeline));
    // Of an incomplete last pipeline, it sends more requests than it times.
    let per_test = (requests as u64 / 2 / pipeline).max(load.connections as u64).min(COUNT_MAX / pipeline) * pipeline;
    let flags = format!(
        "{} -t set,get -n {per_test} -c {} -P {pipeline} -d {} -r {} --precision 3",
        address_flags(address),
        load.connections,
        workload.sizes.max,
        workload.key_count,
    );
    flags.split(' ').map(String::from).collect()
}

/// Reads the output of a run.
pub fn parse(output: &str) -> Result<Completed, String> {
    let mut completed = Completed { tally: Counters::new(), elapsed_ns: 0 };
    for name in ["SET", "GET"] {
        let unreadable = || format!("its output has no complete results for {name}; version 6.2 or later is needed");
        let (_, rest) = output.split_once(&format!("====== {name} ======")).ok_or_else(unreadable)?;
        let (distributions, summary) = rest.split_once("throughput summary:").ok_or_else(unreadable)?;
        let rate = summary.split_whitespace().next().and_then(|rate| rate.parse::<f64>().ok());
        let mut points: Vec<(u64, u64)> = distributions.lines().filter_map(point).collect();
        points.sort_unstable();
        let mut requests = 0;
        for (count, latency_ns) in points {
            completed.tally.other_ns.saturating_record_n(latency_ns, count - requests);
            requests = count;
        }
        let rate = rate.filter(|rate| *rate > 0.0 && requests > 0).ok_or_else(unreadable)?;
        completed.elapsed_ns += (requests as f64 / rate * 1e9) as u64;
    }
    Ok(completed)
}

/// Parses `50.000% <= 0.343 milliseconds (cumulative count 1536)` into the count and the nanoseconds.
fn point(line: &str) -> Option<(u64, u64)> {
    let (ms, count) = line.split_once("% <= ")?.1.split_once(" milliseconds (cumulative count ")?;
    let count = count.trim_end().strip_suffix(')')?.parse().ok().filter(|count| *count > 0)?;
    Some((count, (ms.parse::<f64>().ok()? * 1e6).round() as u64))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::load::protocol::Protocol;
    use crate::load::target::Target;

    fn test_output(name: &str, slowest_ms: &str) -> String {
        format!(
            " \r{name}: rps=0.0 (overall: -nan)\r====== {name} ======\n  1000 requests completed in 0.50 seconds\n\n\
             Latency by percentile distribution:\n\
             0.000% <= 0.111 milliseconds (cumulative count 10)\n\
             50.000% <= 0.151 milliseconds (cumulative count 600)\n\
             100.000% <= {slowest_ms} milliseconds (cumulative count 1000)\n\n\
             Cumulative distribution of latencies:\n\
             0.000% <= 0.103 milliseconds (cumulative count 0)\n\
             99.000% <= 0.207 milliseconds (cumulative count 990)\n\
             100.000% <= 9.103 milliseconds (cumulative count 1000)\n\n\
             Summary:\n  throughput summary: 2000.00 requests per second\n"
        )
    }

    #[test]
    fn sets_and_gets_are_added_up() {
        let Completed { tally, elapsed_ns } =
            parse(&(test_output("SET", "9.000") + &test_output("GET", "3.000"))).unwrap();
        assert_eq!((tally.answered(), elapsed_ns), (2000, 1_000_000_000));
        let us = [0.5, 0.9, 0.992, 0.999].map(|quantile| tally.all_ns().value_at_quantile(quantile) / 10_000 * 10);
        assert_eq!(us, [150, 200, 3000, 9000]);
    }

    #[test]
    fn truncated_output_is_an_error() {
        let (sets, gets) = (test_output("SET", "9.000"), test_output("GET", "3.000"));
        for output in [String::new(), sets.clone(), sets + &gets[..200]] {
            assert!(parse(&output).is_err(), "{output}");
        }
    }

    #[test]
    fn each_test_has_half_of_the_requests_in_whole_pipelines() {
        let address = SocketAddr::from(([127, 0, 0, 1], 7));
        let (target, workload) = (Target::Tcp(address), Workload::default());
        let load = Load { pipeline: 16, ..Load::new(&target, Protocol::Resp, &workload) };
        assert!(arguments(&load, address, 1000.0).join(" ").contains("-n 496 "));
    }
}
