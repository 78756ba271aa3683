//! `pinion-bench tiers`: replays a trace through memory, an SSD tier and a bucket, and reports each tier's share of the
//! reads, its latency and its cost.
//!
//! Every object is first stored in the bucket, and every request of the trace becomes a GET. One client sends them one
//! at a time to an empty server, so that the server's counters show which tier has answered each.

mod chart;

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::atomic::AtomicBool;
use std::{fs, io};

use client::Connection;
use harness::launch::Launch;
use harness::process::Process;
use harness::query::{Query, TIMEOUT, info_field};
use harness::stats::{duration, grouped, rounded};
use harness::table::Table;
use harness::timer::Timer;
use harness::{files, host, print};

use crate::load::values::{Sizes, Values};
use crate::replay::trace::Trace;

const TIERS: [&str; 3] = ["memory", "SSD", "bucket"];
/// Dollars per GiB and month for each tier, and per million GETs: the list prices in docs/operate/object-storage.md.
const GIB_MONTH_PRICES: [f64; 3] = [3.24, 0.08, 0.023];
const MILLION_GETS_PRICE: f64 = 0.4;
const MONTH_S: f64 = 730.0 * 3600.0;
/// The server that stores the objects has this much memory, and this many SETs in flight.
const LOADER_MIB: u64 = 512;
const LOADER_PIPELINE: usize = 16;

/// Flags of `pinion-bench tiers`.
#[derive(clap::Args)]
pub struct Options {
    /// A trace with times and sizes, in a format that `replay` reads
    trace: PathBuf,
    /// Where to store the trace's objects, which stay there: s3://BUCKET/PREFIX, with the endpoint and credentials in
    /// --server-flags or AWS_* variables [default: a temporary directory]
    #[arg(long)]
    url: Option<String>,
    /// The server's maxmemory, in MiB
    #[arg(long, default_value_t = 128, value_name = "MIB")]
    memory: u64,
    /// Sizes of the SSD tier in MiB, one run each; 0 is none
    #[arg(long, value_delimiter = ',', default_value = "0,512,1024,4096", value_name = "MIB")]
    ssd: Vec<u64>,
    /// A directory on the SSD, for temporary files
    #[arg(long, default_value = ".", value_name = "PATH")]
    dir: PathBuf,
    /// Write a chart here
    #[arg(long, value_name = "FILE")]
    svg: Option<PathBuf>,
    #[command(flatten)]
    launch: Launch,
}

/// The results with one size of the SSD tier. Arrays are in the order of `TIERS`.
struct Run {
    label: String,
    /// The sorted latencies of the reads that each tier has answered.
    latencies_ns: [Vec<u64>; 3],
    /// Dollars per million reads, at the rate of the trace.
    costs: [f64; 3],
}

impl Run {
    fn percent(&self, tier: usize) -> f64 {
        self.latencies_ns[tier].len() as f64 * 100.0 / self.latencies_ns.iter().map(Vec::len).sum::<usize>() as f64
    }

    fn latency_us(&self, tier: usize, quantile: f64) -> Option<f64> {
        let sorted = &self.latencies_ns[tier];
        sorted.get((sorted.len() as f64 * quantile) as usize).map(|ns| *ns as f64 / 1e3)
    }

    /// A tier's part of the mean latency of all reads.
    fn mean_part_us(&self, tier: usize) -> f64 {
        let read_count: usize = self.latencies_ns.iter().map(Vec::len).sum();
        self.latencies_ns[tier].iter().sum::<u64>() as f64 / 1e3 / read_count as f64
    }
}

/// The objects of a trace.
struct Objects {
    /// By key. The first size counts, since objects do not change.
    sizes: BTreeMap<u64, usize>,
    values: Values,
    read_count: u64,
    duration_s: u64,
}

impl Objects {
    fn of(path: &Path) -> io::Result<Objects> {
        let (mut sizes, mut read_count, mut first_s, mut last_s) = (BTreeMap::new(), 0, u64::MAX, 0);
        for request in Trace::open(path)? {
            let request = request?;
            sizes.entry(request.key).or_insert(request.size as usize);
            (read_count, first_s, last_s) = (read_count + 1, first_s.min(request.time_s), last_s.max(request.time_s));
        }
        if first_s >= last_s {
            return Err(io::Error::other(format!("{}: costs need a column `time` that advances", path.display())));
        }
        let values = Values::new(&Sizes::between(0, sizes.values().copied().max().unwrap_or(0)));
        Ok(Objects { sizes, values, read_count, duration_s: last_s - first_s })
    }

    fn mib(&self) -> f64 {
        self.sizes.values().sum::<usize>() as f64 / f64::from(1 << 20)
    }
}

struct Bench<'a> {
    options: &'a Options,
    objects: Objects,
    directory: &'a Path,
    timer: Timer<'a>,
}

/// Stores the objects, and replays the trace for each size of the SSD tier.
///
/// # Errors
/// The trace is unreadable, a server does not start, or a read fails or has a wrong value.
pub fn run(options: &Options, stop: &AtomicBool) -> io::Result<()> {
    let objects = Objects::of(&options.trace)?;
    let directory = tempfile::tempdir_in(std::path::absolute(&options.dir)?)
        .map_err(|error| io::Error::other(format!("--dir {}: {error}", options.dir.display())))?;
    fs::create_dir_all(directory.path().join("objects/.pinion"))?;
    let bench = Bench { options, objects, directory: directory.path(), timer: Timer::new(stop) };
    bench.store()?;
    let runs = options.ssd.iter().map(|ssd_mib| bench.replay(*ssd_mib)).collect::<io::Result<Vec<Run>>>()?;
    let Objects { sizes, read_count, duration_s, .. } = &bench.objects;
    let (reads, count, mib) = (grouped(*read_count), grouped(sizes.len() as u64), rounded(bench.objects.mib(), 3));
    let title = format!("{reads} reads in {} s of {count} objects, {mib} MiB", grouped(*duration_s));
    let title = format!("{title}, with {} MiB of memory", options.memory);
    if let Some(path) = &options.svg {
        files::write(path, |out| out.write_all(chart::svg(&title, &runs).as_bytes()))?;
    }
    print::line(format_args!("{title}\n{}", table(&runs)))
}

impl Bench<'_> {
    fn start(&self, memory_mib: u64, ssd_mib: u64) -> io::Result<(Process, Connection)> {
        let quoted = |text: String| serde_json::Value::from(text).to_string();
        let (file, tier) = (self.directory.join("pinion.toml"), self.directory.join("tier"));
        let _ = fs::remove_dir_all(&tier);
        fs::create_dir(&tier)?;
        let path = quoted(tier.display().to_string());
        let mut text = format!("dir = {path}\n");
        if ssd_mib > 0 {
            text += &format!("l2-path = {path}\nl2-index-path = {path}\nl2-size = '{ssd_mib}mb'\n");
        }
        let url = self.options.url.clone().unwrap_or_else(|| format!("file://{}/objects", self.directory.display()));
        text += &format!(
            "[[origin]]\nname = 'trace'\nkey = 'o:{{name:text}}'\nurl = {}\nwrite = true\nimmutable = true\n\
             timeout-ms = {}\nmax-requests-per-second = 100000\n",
            quoted(url),
            TIMEOUT.as_millis() / 2
        );
        fs::write(&file, text)?;
        let server = self.options.launch.start_with_file(&file, &host::allowed_cpus()?, memory_mib)?;
        let connection = Connection::connect(server.address(), TIMEOUT)?;
        Ok((server, connection))
    }

    fn store(&self) -> io::Result<()> {
        let (progress, (_server, mut connection)) =
            (self.timer.begin("storing the objects"), self.start(LOADER_MIB, 0)?);
        for (at, (key, size)) in self.objects.sizes.iter().enumerate() {
            let mut value = Vec::new();
            self.objects.values.write(*key, 0, *size, &mut value);
            connection.send([b"SET", format!("o:{key}").as_bytes(), &value]);
            if at >= LOADER_PIPELINE {
                connection.receive_ok()?;
            }
            progress.set(at as f64 / self.objects.sizes.len() as f64);
            self.timer.check()?;
        }
        Ok(connection.drain()?)
    }

    fn replay(&self, ssd_mib: u64) -> io::Result<Run> {
        let label = if ssd_mib == 0 { "no SSD".into() } else { format!("{} MiB of SSD", grouped(ssd_mib)) };
        let (progress, (_server, mut connection)) =
            (self.timer.begin(&label), self.start(self.options.memory, ssd_mib)?);
        let (mut latencies_ns, mut before) = (<[Vec<u64>; 3]>::default(), requests(&mut connection)?);
        for (at, request) in Trace::open(&self.options.trace)?.enumerate() {
            let key = request?.key;
            let start_ns = self.timer.now();
            let reply = connection.call(["GET", &format!("o:{key}")])?;
            let took_ns = self.timer.now() - start_ns;
            let is_right = |value: &[u8]| self.objects.values.is_right(key, value);
            if !reply.as_bytes().is_some_and(is_right) {
                return Err(io::Error::other(format!("the object {key} is missing or has a wrong value")));
            }
            let after = requests(&mut connection)?;
            latencies_ns[(1..TIERS.len()).rfind(|tier| after[*tier] > before[*tier]).unwrap_or(0)].push(took_ns);
            before = after;
            progress.set(at as f64 / self.objects.read_count as f64);
            self.timer.check()?;
        }
        latencies_ns.iter_mut().for_each(|latencies| latencies.sort_unstable());
        let sizes_mib = [self.options.memory as f64, ssd_mib as f64, self.objects.mib()];
        let (read_count, months) = (self.objects.read_count as f64, self.objects.duration_s as f64 / MONTH_S);
        let mut costs =
            [0, 1, 2].map(|tier| sizes_mib[tier] / 1024.0 * GIB_MONTH_PRICES[tier] * months * 1e6 / read_count);
        costs[2] += MILLION_GETS_PRICE * before[2] as f64 / read_count;
        Ok(Run { label, latencies_ns, costs })
    }
}

/// How many requests the server has sent to each tier but the first.
fn requests(connection: &mut Connection) -> io::Result<[u64; 3]> {
    let text = connection.text(&["INFO", "origin", "l2"])?;
    let gets = text.split(',').find_map(|field| field.strip_prefix("gets=")?.parse().ok());
    let gets = gets.ok_or_else(|| io::Error::other("INFO origin has no gets"))?;
    Ok([0, info_field(&text, "l2_disk_reads").unwrap_or(0), gets])
}

fn table(runs: &[Run]) -> Table {
    let mut table = Table::new(["run", "tier", "reads %", "p50", "p99", "$ per million reads"]);
    for (run, (tier, name)) in runs.iter().flat_map(|run| TIERS.iter().enumerate().map(move |tier| (run, tier))) {
        let [p50, p99] = [0.5, 0.99].map(|quantile| run.latency_us(tier, quantile).map(duration).unwrap_or_default());
        let (percent, cost) = (format!("{:.1}", run.percent(tier)), format!("{:.4}", run.costs[tier]));
        table.row([run.label.clone(), (*name).into(), percent, p50, p99, cost]);
    }
    table
}
