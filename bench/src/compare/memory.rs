//! Measures memory per item: the resident memory of a freshly filled server, minus the keys and values.
//!
//! The whole process counts, including its memory before the first item, because some servers preallocate.

use std::io;
use std::sync::atomic::AtomicBool;
use std::thread;
use std::time::Duration;

use harness::keys::Popularity;
use harness::stats::grouped;
use harness::table::Table;
use serde::{Deserialize, Serialize};

use super::Options;
use crate::load::fill_with;
use crate::load::values::{Sizes, parse_bytes};
use crate::load::workload::Workload;
use crate::rounds::check_stop;
use crate::servers::peer::Peer;
use crate::servers::{ServerProcess, rss_bytes};

/// Background work (rehashing, releasing memory) counts as finished once memory is stable for this long.
const SETTLE_POLL: Duration = Duration::from_millis(250);
const SETTLE_POLLS_MAX: usize = 40;
/// Changes below this are noise.
const SETTLE_BYTES: u64 = 64 * 1024;

/// Flags of the memory comparison.
#[derive(clap::Args)]
pub struct MemoryOptions {
    /// Measure memory per item instead of speed
    #[arg(long)]
    memory: bool,
    /// Memory: number of items
    #[arg(long, default_value_t = 2_000_000, value_parser = clap::value_parser!(u64).range(1000..))]
    items: u64,
    /// Memory: bytes per value, one fresh server each
    #[arg(long, value_delimiter = ',', default_value = "16,64,200,1000", value_parser = parse_bytes)]
    sizes: Vec<usize>,
}

impl MemoryOptions {
    /// Whether memory is to be measured.
    pub fn is_wanted(&self) -> bool {
        self.memory
    }
}

/// The memory use of one server for one value size.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct MemoryReport {
    /// The server's name.
    pub server: String,
    /// Items written.
    pub items: u64,
    /// Bytes of a value.
    pub value_bytes: usize,
    /// Mean bytes of a key.
    pub key_bytes: f64,
    /// Resident memory before the first item.
    pub rss_before: u64,
    /// Resident memory with all items.
    pub rss_after: u64,
}

impl MemoryReport {
    /// Overhead per item beyond key and value, in bytes.
    pub fn overhead(&self) -> f64 {
        self.rss_after as f64 / self.items as f64 - self.key_bytes - self.value_bytes as f64
    }
}

/// Fills a fresh process of every server with every size.
pub fn measure(
    memory: &MemoryOptions,
    peers: &[Peer],
    options: &Options,
    stop: &AtomicBool,
) -> io::Result<Vec<MemoryReport>> {
    let mut reports = Vec::new();
    for peer in peers {
        for &value_bytes in &memory.sizes {
            let workload = Workload {
                key_count: memory.items,
                popularity: Popularity::Uniform,
                sizes: Sizes::fixed(value_bytes),
                ttls: None,
                ..options.requests.workload()
            };
            let server = ServerProcess::start(peer, &options.server_cores, options.limit_mib)?;
            let rss_before = settled_rss(server.process.pid())?;
            fill_with(&server.target, server.protocol, &workload, stop)?;
            check_stop(stop)?;
            let rss_after = settled_rss(server.process.pid())?;
            reports.push(MemoryReport {
                server: peer.name.clone(),
                items: memory.items,
                value_bytes,
                key_bytes: mean_key_bytes(workload.key_prefix.len(), memory.items),
                rss_before,
                rss_after,
            });
        }
    }
    Ok(reports)
}

/// Formats a table with a row per server and a column per value size.
pub fn describe(reports: &[MemoryReport]) -> String {
    let Some(first) = reports.first() else { return String::new() };
    let of_server = |server: &str| reports.iter().filter(|report| report.server == server).collect::<Vec<_>>();
    let columns = of_server(&first.server);
    let heads = columns.iter().map(|report| format!("{} B", report.value_bytes));
    let mut table = Table::new(["server".to_owned()].into_iter().chain(heads).chain(["empty MB".to_owned()]));
    for rows in reports.chunk_by(|a, b| a.server == b.server) {
        let cells = rows.iter().map(|report| format!("{:.1}", report.overhead()));
        let empty = format!("{:.1}", rows[0].rss_before as f64 / 1e6);
        table.row([rows[0].server.clone()].into_iter().chain(cells).chain([empty]));
    }
    format!("\nbytes per item over key ({:.1} B) and value, {} items\n{table}", first.key_bytes, grouped(first.items))
}

/// Resident memory once it is stable.
fn settled_rss(pid: u32) -> io::Result<u64> {
    let mut last = rss_bytes(pid)?;
    for _ in 0..SETTLE_POLLS_MAX {
        thread::sleep(SETTLE_POLL);
        let now = rss_bytes(pid)?;
        if now.abs_diff(last) < SETTLE_BYTES {
            return Ok(now);
        }
        last = now;
    }
    Ok(last)
}

/// Mean length of "PREFIX0" to "PREFIX(count - 1)".
fn mean_key_bytes(prefix_bytes: usize, count: u64) -> f64 {
    // Count the digits by position: every number below `count` has a first digit, those from 10 on a second, and so on.
    let digits: u64 = std::iter::successors(Some(1_u64), |power| power.checked_mul(10))
        .take_while(|&power| power < count || power == 1)
        .map(|power| if power == 1 { count } else { count - power })
        .sum();
    prefix_bytes as f64 + digits as f64 / count as f64
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn key_lengths_are_exact() {
        for count in [1, 9, 10, 11, 100, 101, 12_345] {
            let total: usize = (0..count).map(|number: u64| format!("key:{number}").len()).sum();
            let expected = total as f64 / count as f64;
            assert!((mean_key_bytes(4, count) - expected).abs() < 1e-9, "{count}");
        }
    }

    #[test]
    fn overhead_excludes_key_and_value() {
        let report = MemoryReport {
            server: "x".into(),
            items: 1000,
            value_bytes: 64,
            key_bytes: 10.0,
            rss_before: 1_000_000,
            rss_after: 1_100_000,
        };
        assert!((report.overhead() - 1026.0).abs() < 1e-9);
        let table = describe(&[report]);
        assert!(table.contains("1026.0") && table.contains("1.0"), "{table}");
    }
}
