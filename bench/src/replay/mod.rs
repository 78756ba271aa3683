//! `pinion-bench replay`: replays recorded requests against the store or a server, to measure hit ratios by policy and
//! size.
//!
//! A read that misses stores its item at once, as a look-aside cache's client does.

mod advice;
mod remote;
mod shard;
pub mod trace;

use std::collections::HashMap;
use std::io;
use std::path::{Path, PathBuf};
use std::str::FromStr;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;

use harness::about::About;
use harness::progress::Progress;
use harness::stats::grouped;
use harness::table::Table;
use harness::{files, print};
use l1::Policy;
use serde::{Deserialize, Serialize};

use self::shard::Shard;
use self::trace::{Access, Request, Trace};
use crate::input;
use crate::load::protocol::Protocol;
use crate::sheet::{First, Sheet};

const SIZES_DEFAULT: &str = "1%,5%,10%,20%";
/// Requests between checks of the stop flag and progress updates.
const LOOK_EVERY: u64 = 1 << 16;

/// Flags of `pinion-bench replay`.
#[derive(clap::Args)]
pub struct Options {
    /// Traces: CSV with `time,key,size,op,ttl`, Twitter's or Meta's, or oracleGeneral; may be compressed with gzip or
    /// zstd
    #[arg(required = true)]
    traces: Vec<PathBuf>,
    /// Eviction policies, by their names in maxmemory-policy
    #[arg(long, value_delimiter = ',', default_value = "allkeys-s3fifo,allkeys-lru", value_parser = parse_policy)]
    policy: Vec<Policy>,
    /// Cache sizes: numbers, or shares of the trace's footprint [default: 1%,5%,10%,20%]
    #[arg(long, value_delimiter = ',')]
    sizes: Vec<Size>,
    /// Unit of the sizes [default: objects, or the unit in --reference]
    #[arg(long, value_enum)]
    unit: Option<Unit>,
    /// Hit ratios of a simulator, to print the differences: CSV with trace, mode, policy, cache_size, object_hit_ratio
    #[arg(long, value_name = "FILE")]
    reference: Option<PathBuf>,
    /// Replay against the server at HOST:PORT instead
    #[arg(long, value_name = "HOST:PORT", conflicts_with_all = ["policy", "sizes", "unit", "reference"])]
    against: Option<String>,
    /// Protocol of that server
    #[arg(long, value_enum, default_value_t = Protocol::Resp, requires = "against")]
    protocol: Protocol,
    /// Instead, check the advisor's curve and its eviction tuning at each size, with a sample of at most this many keys
    #[arg(long, value_name = "KEYS", num_args = 0..=1, default_missing_value = "28000")]
    #[arg(value_parser = clap::value_parser!(u16).range(1000..=advisor::KEYS_MAX as i64))]
    #[arg(conflicts_with_all = ["against", "reference", "json"])]
    advisor: Option<u16>,
    /// Instead, show what predictive prefetch gains and wastes, with this prefetch-memory
    #[arg(long, value_name = "BYTES", num_args = 0..=1, default_missing_value = "8m")]
    #[arg(value_parser = crate::load::values::parse_bytes)]
    #[arg(conflicts_with_all = ["against", "reference", "json", "advisor"])]
    prefetch: Option<usize>,
    /// Write the results here as JSON, for `report`
    #[arg(long, value_name = "FILE")]
    json: Option<PathBuf>,
}

/// The unit of a cache size.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, clap::ValueEnum, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Unit {
    /// Items, regardless of their size
    Objects,
    /// Bytes of values
    Bytes,
}

#[derive(Clone, Copy, Debug, PartialEq)]
enum Size {
    Fixed(u64),
    /// A share of the trace's footprint: the number or total size of its distinct objects.
    Share(f64),
}

impl FromStr for Size {
    type Err = String;

    fn from_str(text: &str) -> Result<Size, String> {
        let size = match text.strip_suffix('%') {
            Some(digits) => {
                digits.parse().ok().filter(|share| *share > 0.0).map(|share: f64| Size::Share(share / 100.0))
            }
            None => crate::load::values::parse_bytes(text)
                .ok()
                .filter(|size| *size > 0)
                .map(|size| Size::Fixed(size as u64)),
        };
        size.ok_or_else(|| "expected a number above 0, or a share such as 10%".into())
    }
}

fn parse_policy(text: &str) -> Result<Policy, String> {
    let names = || Policy::ALL.map(Policy::name).join(", ");
    Policy::ALL.into_iter().find(|policy| policy.name() == text).ok_or_else(|| format!("expected one of {}", names()))
}

/// The policy in reference tables to compare with. Our LRU is CLOCK, with one reference bit.
fn reference_name(policy: Policy) -> &'static str {
    match policy {
        Policy::AllkeysS3fifo | Policy::VolatileS3fifo => "S3FIFO",
        Policy::AllkeysLru | Policy::VolatileLru => "Clock",
        Policy::AllkeysLrm | Policy::VolatileLrm | Policy::AllkeysRandom | Policy::VolatileRandom => "FIFO",
        Policy::AllkeysLfu | Policy::VolatileLfu | Policy::VolatileTtl | Policy::NoEviction => "",
    }
}

/// The result for one cache configuration.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Row {
    /// Name of the trace.
    pub trace: String,
    /// Its eviction policy, or the server's address.
    pub policy: String,
    /// The unit of the size.
    pub unit: Unit,
    /// The cache size; 0 for a remote server.
    pub size: u64,
    /// Reads.
    pub reads: u64,
    /// Reads that found their item, in percent.
    pub hit_ratio: f64,
    /// Bytes that were found, in percent of those requested.
    pub byte_hit_ratio: f64,
    /// Items that were too large for the cache.
    #[serde(default)]
    pub refused: u64,
    /// The reference's hit ratio, in percent.
    pub reference: Option<f64>,
}

/// What `--json` writes.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct ReplayReport {
    /// Command, machine and date.
    pub about: About,
    /// By trace, unit, policy and size.
    pub rows: Vec<Row>,
}

/// Replays the traces.
///
/// # Errors
/// A trace is unreadable or malformed. The error names the line.
pub fn run(options: &Options, stop: &AtomicBool) -> io::Result<()> {
    if let Some(keys_max) = options.advisor {
        return advice::run_advisor(options, keys_max.into(), stop);
    }
    if let Some(table_bytes) = options.prefetch {
        return advice::run_prefetch(options, table_bytes as u64, stop);
    }
    let references = options.reference.as_deref().map(read_references).transpose()?.unwrap_or_default();
    let mut rows = Vec::new();
    for path in &options.traces {
        if let Some(server) = &options.against {
            rows.push(remote::replay(path, &name_of(path), server, options.protocol, stop)?);
        } else {
            rows.extend(replay(path, options, &references, stop)?);
        }
        if stop.load(Ordering::Relaxed) {
            print::stderr("interrupted; showing partial results");
            break;
        }
    }
    let told = print::line(describe(&rows));
    if let Some(path) = &options.json {
        files::write_json(path, &ReplayReport { about: About::new("Hit ratios".into()), rows })?;
    }
    told
}

fn name_of(path: &Path) -> String {
    let name = path.file_name().unwrap_or_default().to_string_lossy();
    name.split('.').next().unwrap_or_default().to_owned()
}

/// Reference sizes and hit ratios in percent, by trace, unit and the reference's policy name.
type References = HashMap<(String, Unit, String), Vec<(u64, f64)>>;

const REFERENCE_COLUMNS: [&str; 5] = ["trace", "mode", "policy", "cache_size", "object_hit_ratio"];

fn read_references(path: &Path) -> io::Result<References> {
    let wrong = |what: String| io::Error::other(format!("{}: {what}", path.display()));
    let name = |error: io::Error| wrong(error.to_string());
    let is_header = |fields: &[String]| {
        let column = |name: &str| fields.iter().position(|field| field == name);
        column(REFERENCE_COLUMNS[0]).map(|_| First::Header(REFERENCE_COLUMNS.map(column)))
    };
    let found = Sheet::open(input::open(path).map_err(name)?, is_header).map_err(name)?;
    let (mut sheet, columns) = found.ok_or_else(|| wrong("there is no header with a column trace".into()))?;
    if let Some(at) = columns.iter().position(Option::is_none) {
        return Err(wrong(format!("the header lacks {}", REFERENCE_COLUMNS[at])));
    }
    let [trace, mode, policy, size, ratio] = columns.map(|column| column.expect("all are there"));
    let mut references = References::new();
    while sheet.advance().map_err(name)? {
        let text = |at: usize| String::from_utf8_lossy(sheet.field(at)).into_owned();
        let unit = if text(mode) == "bytes" { Unit::Bytes } else { Unit::Objects };
        if text(ratio).is_empty() {
            // The simulator did not run this configuration.
            continue;
        }
        let key = (text(trace), unit, text(policy));
        let (Ok(size), Ok(ratio)) = (sheet.number(size, true), sheet.number(ratio, false)) else {
            return Err(wrong(format!("line {}: no size or no ratio", sheet.line())));
        };
        references.entry(key).or_default().push((size as u64, ratio * 100.0));
    }
    Ok(references)
}

/// One cache configuration to simulate.
#[derive(Clone, Copy)]
struct Job {
    policy: Policy,
    unit: Unit,
    size: u64,
    reference: Option<f64>,
}

fn replay(path: &Path, options: &Options, references: &References, stop: &AtomicBool) -> io::Result<Vec<Row>> {
    let progress = Progress::new(name_of(path));
    let footprint = Footprint::of(path)?;
    let jobs = jobs(&name_of(path), options, references, &footprint);
    let thread_count = thread::available_parallelism().map_or(1, usize::from).min(jobs.len().max(1));
    let run = |number: usize| {
        let mine: Vec<Job> = jobs.iter().skip(number).step_by(thread_count).copied().collect();
        let mut shards: Vec<Shard> = mine.iter().map(|job| Shard::new(job.policy, job.unit, job.size)).collect();
        for (at, request) in (0_u64..).zip(Trace::open(path)?) {
            let request = request?;
            shards.iter_mut().for_each(|shard| shard.request(&request));
            if at % LOOK_EVERY == 0 {
                if stop.load(Ordering::Relaxed) {
                    break;
                }
                progress.set(at as f64 / footprint.requests as f64);
            }
        }
        let row = |(job, shard): (&Job, &Shard)| Row {
            reference: job.reference,
            ..shard.counts.row(&name_of(path), job.policy.name(), job.unit, job.size)
        };
        Ok(mine.iter().zip(&shards).map(row).collect::<Vec<Row>>())
    };
    let parts: Vec<io::Result<Vec<Row>>> = thread::scope(|scope| {
        let run = &run;
        let threads: Vec<_> = (0..thread_count).map(|number| scope.spawn(move || run(number))).collect();
        threads.into_iter().map(|thread| thread.join().expect("a replay does not panic")).collect()
    });
    let mut rows = parts.into_iter().collect::<io::Result<Vec<Vec<Row>>>>()?.concat();
    rows.sort_by(|a, b| (a.unit as u8, &a.policy, a.size).cmp(&(b.unit as u8, &b.policy, b.size)));
    Ok(rows)
}

fn jobs(trace: &str, options: &Options, references: &References, footprint: &Footprint) -> Vec<Job> {
    let mut jobs = Vec::new();
    for unit in [Unit::Objects, Unit::Bytes] {
        if options.unit.is_some_and(|wanted| wanted != unit) {
            continue;
        }
        for policy in &options.policy {
            let key = (trace.to_owned(), unit, reference_name(*policy).to_owned());
            let known = references.get(&key).map_or(&[][..], Vec::as_slice);
            if options.sizes.is_empty() && !known.is_empty() {
                jobs.extend(known.iter().map(|(size, ratio)| Job {
                    policy: *policy,
                    unit,
                    size: *size,
                    reference: Some(*ratio),
                }));
                continue;
            }
            if options.unit.is_none() && (unit == Unit::Bytes || !references.is_empty() && options.sizes.is_empty()) {
                continue;
            }
            let defaults: Vec<Size> = SIZES_DEFAULT.split(',').filter_map(|size| size.parse().ok()).collect();
            let sizes = if options.sizes.is_empty() { &defaults } else { &options.sizes };
            for size in sizes.iter().map(|size| footprint.size(*size, unit)) {
                let reference = known.iter().find(|(known, _)| *known == size).map(|(_, ratio)| *ratio);
                jobs.push(Job { policy: *policy, unit, size, reference });
            }
        }
    }
    jobs
}

/// What a cache did with the requests of a trace.
#[derive(Default)]
struct Hits {
    reads: u64,
    /// Bytes requested.
    read_bytes: u64,
    /// Reads that found their item.
    hits: u64,
    /// Bytes found.
    hit_bytes: u64,
    /// Items that did not fit.
    refused: u64,
}

impl Hits {
    /// Counts a read. Of several identical reads, only the first can miss.
    fn count(&mut self, read: &Request, is_hit: bool) {
        let (count, size) = (u64::from(read.count), u64::from(read.size));
        let hits = if is_hit { count } else { count - 1 };
        self.reads += count;
        self.read_bytes += count * size;
        self.hits += hits;
        self.hit_bytes += hits * size;
    }

    /// The share of the reads that were hits.
    fn ratio(&self) -> f64 {
        self.hits as f64 / self.reads.max(1) as f64
    }

    fn row(&self, trace: &str, policy: &str, unit: Unit, size: u64) -> Row {
        let percent = |part: u64, whole: u64| part as f64 * 100.0 / whole.max(1) as f64;
        let (hit_ratio, byte_hit_ratio) = (percent(self.hits, self.reads), percent(self.hit_bytes, self.read_bytes));
        let (trace, policy, reads, refused) = (trace.to_owned(), policy.to_owned(), self.reads, self.refused);
        Row { trace, policy, unit, size, reads, hit_ratio, byte_hit_ratio, refused, reference: None }
    }
}

/// The working set of a trace.
struct Footprint {
    requests: u64,
    objects: u64,
    bytes: u64,
    /// The largest value.
    value_bytes_max: u32,
}

impl Footprint {
    fn of(path: &Path) -> io::Result<Footprint> {
        let mut sizes: HashMap<u64, u32> = HashMap::new();
        let (mut requests, mut value_bytes_max) = (0, 0);
        let mut trace = Trace::open(path)?;
        for request in &mut trace {
            let request = request?;
            requests += 1;
            value_bytes_max = value_bytes_max.max(request.size);
            if request.access != Access::Delete {
                sizes.insert(request.key, request.size);
            }
        }
        match (requests, trace.left_out) {
            (_, 0) => {}
            (0, _) => {
                let what = "every request has size 0: remove the column `size` if sizes are unknown";
                return Err(io::Error::other(format!("{}: {what}", path.display())));
            }
            (_, count) => {
                let (path, count) = (path.display(), grouped(count));
                print::stderr(format_args!("{path}: reads of size 0 are left out, as libCacheSim does: {count}"));
            }
        }
        let bytes = sizes.values().map(|size| u64::from(*size)).sum();
        Ok(Footprint { requests, objects: sizes.len() as u64, bytes, value_bytes_max })
    }

    fn size(&self, size: Size, unit: Unit) -> u64 {
        let whole = if unit == Unit::Objects { self.objects } else { self.bytes };
        match size {
            Size::Fixed(size) => size,
            Size::Share(share) => ((whole as f64 * share) as u64).max(1),
        }
    }
}

/// Formats the results as a table.
pub fn describe(rows: &[Row]) -> String {
    let mut table = Table::new(["trace", "policy", "unit", "size", "hits %", "bytes %", "reference", "difference"]);
    for row in rows {
        let unit = if row.unit == Unit::Objects { "objects" } else { "bytes" };
        let (reference, difference) = row.reference.map_or_else(Default::default, |reference| {
            (format!("{reference:.2}"), format!("{:+.2}", row.hit_ratio - reference))
        });
        table.row([
            row.trace.clone(),
            row.policy.clone(),
            unit.to_owned(),
            if row.size == 0 { "its own".to_owned() } else { grouped(row.size) },
            format!("{:.2}", row.hit_ratio),
            format!("{:.2}", row.byte_hit_ratio),
            reference,
            difference,
        ]);
    }
    let mut out = table.to_string();
    for row in rows.iter().filter(|row| row.refused > 0) {
        out.push_str(&format!("  note: {}\n", too_small(row)));
    }
    out
}

/// A warning for a cache that rejected items.
pub fn too_small(row: &Row) -> String {
    let Row { trace, policy, size, refused, .. } = row;
    format!("{trace}, {policy}, {}: too small for {} items", grouped(*size), grouped(*refused))
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    #[test]
    fn sizes_are_numbers_or_shares() {
        assert_eq!("1000".parse(), Ok(Size::Fixed(1000)));
        assert_eq!("64m".parse(), Ok(Size::Fixed(64 << 20)));
        assert_eq!("10%".parse(), Ok(Size::Share(0.1)));
        for text in ["", "0", "0%", "x", "-1%"] {
            assert!(text.parse::<Size>().is_err(), "{text}");
        }
        let footprint = Footprint { requests: 9, objects: 999, bytes: 9999, value_bytes_max: 99 };
        assert_eq!(footprint.size(Size::Share(0.1), Unit::Objects), 99);
        assert_eq!(footprint.size(Size::Share(0.00001), Unit::Bytes), 1);
    }

    #[test]
    fn a_trace_with_only_zero_sizes_gets_its_own_error() {
        let file = tempfile::NamedTempFile::new().unwrap();
        fs::write(file.path(), "key,size\n1,0\n2,0\n").unwrap();
        assert!(Footprint::of(file.path()).err().unwrap().to_string().contains("remove the column `size`"));
        fs::write(file.path(), "key,size\n1,0\n2,5\n3,7\n").unwrap();
        let footprint = Footprint::of(file.path()).unwrap();
        assert_eq!((footprint.requests, footprint.bytes, footprint.value_bytes_max), (2, 12, 7));
    }

    #[test]
    fn a_reference_is_found_by_trace_policy_and_size() {
        let file = tempfile::NamedTempFile::new().unwrap();
        let head = "trace,mode,policy,cache_fraction,cache_size,object_hit_ratio,byte_hit_ratio,note\n";
        let rows = "web,objects,Clock,0.1,204,0.39,0.3,\nweb,objects,Clock,0.001,2,,,too small\n";
        fs::write(file.path(), format!("{head}{rows}")).unwrap();
        let references = read_references(file.path()).unwrap();
        assert_eq!(references[&("web".into(), Unit::Objects, "Clock".into())], [(204, 39.0)]);
        fs::write(file.path(), "trace,mode\n").unwrap();
        assert!(read_references(file.path()).unwrap_err().to_string().contains("lacks policy"));
    }
}
