//! `costs`: the server's CPU time for each operation on small and large values, compared with a stock server.
//!
//! Both servers hold the same data, and take turns within each round. A sample repeats an operation until it has used
//! a few milliseconds of CPU, so each server gets its own number of repetitions.

mod operations;
mod server;
mod template;

use std::io;
use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, Ordering};

use harness::progress::Progress;
use harness::table::Table;
use harness::{host, print, stats};
use operations::{GROUPS, Group, Operation};
use server::Server;

use crate::rounds::Rounds;
use crate::servers::peer::{Kind, Peer};

/// Flags of `pinion-bench costs`.
#[derive(clap::Args)]
pub struct Options {
    /// The Pinion binary
    #[arg(long)]
    server: PathBuf,
    /// The Valkey or Redis binary to compare with
    #[arg(long, default_value = "valkey-server")]
    stock: PathBuf,
    /// Elements of each collection, bytes of each string, and keys in the database; one run per size
    #[arg(long, value_delimiter = ',', default_value = "10000,1000000")]
    #[arg(value_parser = clap::value_parser!(u64).range(100..=100_000_000))]
    sizes: Vec<u64>,
    /// Samples of each operation, interleaved; the table shows the medians
    #[arg(long, default_value_t = 5, value_parser = clap::value_parser!(u32).range(1..=1000))]
    rounds: u32,
    /// Milliseconds of the server's CPU time that a sample aims for
    #[arg(long, default_value_t = 10, value_parser = clap::value_parser!(u64).range(1..=10_000))]
    sample_ms: u64,
    /// Run only these groups (list, set, hash, zset, stream, string, hyperloglog, geo, keyspace, lua), and the
    /// operations whose names contain any other word given
    #[arg(long, value_delimiter = ',')]
    filter: Vec<String>,
    /// Core for the servers and the client
    #[arg(long, default_value_t = 0)]
    core: usize,
}

/// The median CPU time of one operation at one size.
struct Row {
    name: &'static str,
    /// `None` for an operation that does not depend on stored data.
    size: Option<u64>,
    pinion_ns: f64,
    stock_ns: f64,
}

impl Row {
    fn ratio(&self) -> f64 {
        self.pinion_ns / self.stock_ns
    }
}

/// Measures the selected operations and prints a table. Fails at the first error reply.
pub fn run(options: &Options, stop: &AtomicBool) -> io::Result<()> {
    let count: usize = GROUPS.iter().map(|group| selected(group, &options.filter).len()).sum();
    if count == 0 {
        return Err(io::Error::other(format!("--filter {} matches no operation", options.filter.join(","))));
    }
    host::pin_to(options.core)?;
    let peers = [Peer::at("pinion", Kind::Pinion, &options.server)?, Peer::at("stock", Kind::Valkey, &options.stock)?];
    print::line(format_args!("{}\n{}\n", peers[0].describe(), peers[1].describe()))?;
    let mut rows = Vec::new();
    let outcome = measure_all(options, &peers, count, &mut rows, stop);
    let is_stopped = stop.load(Ordering::Relaxed);
    if outcome.is_ok() || is_stopped {
        print::line(report(&rows))?;
    }
    if is_stopped { Err(io::Error::other("interrupted: the table is incomplete")) } else { outcome }
}

/// Adds a row for each of the `count` selected operations at each size.
fn measure_all(
    options: &Options,
    peers: &[Peer; 2],
    count: usize,
    rows: &mut Vec<Row>,
    stop: &AtomicBool,
) -> io::Result<()> {
    let (progress, sample_ns) = (Progress::new("costs"), options.sample_ms * 1_000_000);
    let rounds = Rounds { count: options.rounds, on_progress: &|_| {}, stop };
    for (size_index, &size) in options.sizes.iter().enumerate() {
        for group in GROUPS.iter().filter(|group| group.is_sized() || size_index == 0) {
            let operations = selected(group, &options.filter);
            if operations.is_empty() {
                continue;
            }
            let start = |peer| Server::start(peer, options.core, size, group.fills_for(&operations));
            let (mut pinion, mut stock) = (start(&peers[0])?, start(&peers[1])?);
            for operation in operations {
                progress.label(operation.name.to_owned());
                progress.set(rows.len() as f64 / (count * options.sizes.len()) as f64);
                let mut servers = [
                    (pinion.warm_up(operation, sample_ns)?, &mut pinion),
                    (stock.warm_up(operation, sample_ns)?, &mut stock),
                ];
                let series = rounds.run(&mut servers, |(repetitions, server), _| {
                    Ok(server.sample(operation, *repetitions)? as f64 / *repetitions as f64)
                })?;
                let [pinion_ns, stock_ns] = [0, 1].map(|at| series[at].median(|ns| *ns));
                rows.push(Row { name: operation.name, size: group.is_sized().then_some(size), pinion_ns, stock_ns });
            }
        }
    }
    Ok(())
}

fn selected(group: &'static Group, filter: &[String]) -> Vec<&'static Operation> {
    let matches = |operation: &Operation, word: &String| match GROUPS.iter().find(|group| group.name == word) {
        Some(named) => named.name == group.name,
        None => operation.name.to_lowercase().contains(&word.to_lowercase()),
    };
    let is_selected = |operation: &&Operation| filter.is_empty() || filter.iter().any(|word| matches(operation, word));
    group.operations.iter().filter(is_selected).collect()
}

fn report(rows: &[Row]) -> String {
    let mut table = Table::new(["operation", "size", "Pinion µs", "stock µs", "ratio"]);
    for row in rows {
        let [pinion, stock] = [row.pinion_ns, row.stock_ns].map(|ns| stats::micros(ns.round() as u64));
        let size = row.size.map_or(String::new(), stats::grouped);
        table.row([row.name.to_owned(), size, pinion, stock, format!("{:.2}", row.ratio())]);
    }
    let Some(worst) = rows.iter().max_by(|a, b| a.ratio().total_cmp(&b.ratio())) else { return table.to_string() };
    let size = worst.size.map_or(String::new(), |size| format!(" at {}", stats::grouped(size)));
    let mean = (rows.iter().map(|row| row.ratio().ln()).sum::<f64>() / rows.len() as f64).exp();
    format!("{table}\nworst ratio: {:.2}, {}{size}\ngeometric mean: {mean:.2}", worst.ratio(), worst.name)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_report_ends_with_the_worst_row_and_the_geometric_mean() {
        let row = |name, pinion_ns| Row { name, size: Some(10_000), pinion_ns, stock_ns: 1000.0 };
        let text = report(&[row("LSET", 125.0), row("LREM", 2000.0)]);
        assert!(text.ends_with("worst ratio: 2.00, LREM at 10,000\ngeometric mean: 0.50"), "{text}");
    }

    #[test]
    fn a_filter_word_is_a_group_or_part_of_a_name() {
        let names = |word: &str| -> Vec<&str> {
            GROUPS.iter().flat_map(|group| selected(group, &[word.to_owned()])).map(|found| found.name).collect()
        };
        assert_eq!(names("cjson"), ["cjson.decode", "cjson.encode"]);
        assert_eq!(names("pfmerge"), ["PFMERGE"]);
        assert!(names("set").contains(&"SMOVE") && !names("set").contains(&"LSET"));
    }
}
