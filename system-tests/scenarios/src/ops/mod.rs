//! `ops`: the operations test. Each random seed determines server settings and a sequence of operator actions, and a
//! model predicts which data must survive them. In this module, "a seed" also means the test run for that seed.
//!
//! ```text
//!   settings --> nodes (Pinion, Redis, Valkey) <-- proxy between replicas and their primary
//!                  ^              |
//!   actions -------+             read --> dataset --> history: does it keep what `durability` promises?
//!   writes --------'--------------------------------------^
//! ```
//!
//! A new setting is a field in `settings.rs` and a flag in `node.rs`. A new action is a function and a row in
//! `actions/mod.rs`. A new kind of write is a function in `writes.rs`, and a part in `dataset.rs` if it stores
//! something new.
//!
//! Invariants
//! - A seed fixes the settings and the actions. The number of writes between them depends on timing.
//! - No check asserts a duration, other than that a server makes progress within `--timeout`.
//!
//! Absent on purpose: power loss, which needs a machine to switch off.

mod actions;
pub mod client;
pub mod cluster;
mod dataset;
mod durability;
mod edge;
mod history;
mod host;
mod node;
mod objects;
pub mod origins;
mod read;
mod run;
mod scenario;
mod seeds;
mod settings;
mod summary;
mod writes;

use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::{env, fs, io, thread};

use clap::{Args, value_parser};
use harness::check;
use rand::SeedableRng;
use rand::rngs::StdRng;
use tempfile::TempDir;

use self::host::{Host, SPARE};
use self::run::Run;
use self::seeds::Seeds;
use self::settings::Product;
use self::summary::{Failure, Summary};
use crate::clock::Clock;
use crate::cluster::ports;
use crate::cluster::proxy::{Proxy, Switch};
use crate::print;
use harness::program::is_program;

/// Flags of `pinion-bench ops`.
#[derive(Args)]
pub struct Options {
    /// Server binary to start on free loopback ports
    #[arg(long, value_name = "PATH")]
    server: PathBuf,
    #[command(flatten)]
    seeds: Seeds,
    /// redis-server 7.0, to use as primary, replica and source of dumps
    #[arg(long, value_name = "PATH")]
    redis: Option<PathBuf>,
    /// redis-server 8.2 or later, to use as primary, replica and source of dumps
    #[arg(long, value_name = "PATH")]
    redis_newest: Option<PathBuf>,
    /// valkey-server 9 or later, to use as primary, replica and source of dumps
    #[arg(long, value_name = "PATH")]
    valkey: Option<PathBuf>,
    /// Give every server of every seed an SSD tier
    #[arg(long)]
    ssd: bool,
    /// Give every seed backups and a write-through origin, in a directory or below s3://BUCKET/PREFIX. The endpoint
    /// and the credentials come from the AWS_* variables
    #[arg(long, value_name = "URL", num_args = 0..=1, default_missing_value = "")]
    bucket: Option<String>,
    /// Directory for the servers' files and logs, which are kept if a seed fails; it must support direct I/O
    /// [default: the temporary directory]
    #[arg(long, value_name = "DIR")]
    dir: Option<PathBuf>,
    /// Seconds after which a server that makes no progress fails its seed
    #[arg(long, value_name = "SECONDS", default_value_t = 90, value_parser = value_parser!(u64).range(2..=86_400))]
    timeout: u64,
    /// Extra flags for every Pinion server
    #[arg(last = true, value_name = "FLAGS")]
    flags: Vec<String>,
}

/// Each product, and the flag that names its program.
const PROGRAM_FLAGS: [(Product, &str); 4] = [
    (Product::Pinion, "--server"),
    (Product::Redis7, "--redis"),
    (Product::RedisNewest, "--redis-newest"),
    (Product::Valkey, "--valkey"),
];

impl Options {
    fn program(&self, product: Product) -> Option<&Path> {
        match product {
            Product::Pinion => Some(&self.server),
            Product::Redis7 => self.redis.as_deref(),
            Product::RedisNewest => self.redis_newest.as_deref(),
            Product::Valkey => self.valkey.as_deref(),
        }
    }

    fn stock_products(&self) -> Vec<Product> {
        let products = PROGRAM_FLAGS[1..].iter().map(|(product, _)| *product);
        products.filter(|product| self.program(*product).is_some() && self.bucket.is_none()).collect()
    }

    /// The command that runs one seed again.
    fn command_for(&self, seed: u64) -> String {
        let mut words = vec![format!("pinion-bench ops --seed {seed}")];
        let programs = PROGRAM_FLAGS.iter().filter_map(|(product, flag)| Some((flag, self.program(*product)?)));
        words.extend(programs.map(|(flag, path)| format!("{flag} {}", path.display())));
        words.extend(self.ssd.then(|| "--ssd".to_owned()));
        words.extend(self.bucket.iter().map(|url| format!("--bucket {url}").trim_end().to_owned()));
        words.extend((!self.flags.is_empty()).then(|| format!("-- {}", self.flags.join(" "))));
        words.join(" ")
    }
}

/// Runs the seeds; an error if any of them violates a check.
pub fn run(options: &Options, stop: &AtomicBool) -> io::Result<()> {
    for (product, flag) in PROGRAM_FLAGS {
        match options.program(product) {
            Some(path) => require_program(flag, path)?,
            None => print::stderr(format_args!("no {flag} given: seeds run without that server")),
        }
    }
    let cpus: Vec<usize> = core_affinity::get_core_ids().unwrap_or_default().iter().map(|core| core.id).collect();
    if cpus.is_empty() {
        return Err(io::Error::other("cannot read which CPUs this process may use"));
    }
    let jobs = options.seeds.jobs.min(options.seeds.count()) as usize;
    // Processes that run at the same time must not draw the same ports.
    let entropy = u64::from(std::process::id());
    let ports = ports::free(jobs * (SPARE + 1) * 2, &mut StdRng::seed_from_u64(entropy))?;
    let ports: Vec<[u16; 2]> = ports.chunks(2).map(|pair| [pair[0], pair[1]]).collect();
    let (next, summary) = (AtomicU64::new(0), Summary::new(options.seeds.count()));
    thread::scope(|scope| {
        let (cpus, next, summary) = (&cpus, &next, &summary);
        let job = move |ports| {
            scope.spawn(move || work(&Host { options, ports, cpus, switch: &Switch::default(), stop }, next, summary))
        };
        let jobs: Vec<_> = ports.chunks(SPARE + 1).map(job).collect();
        jobs.into_iter().try_for_each(|job| job.join().expect("a job does not panic"))
    })?;
    summary.finish()
}

/// Runs seeds until none is left, alongside a proxy thread.
fn work(host: &Host, next: &AtomicU64, summary: &Summary) -> io::Result<()> {
    /// Ends the proxy thread, also when a seed panics.
    struct Done<'a>(&'a AtomicBool);
    impl Drop for Done<'_> {
        fn drop(&mut self) {
            self.0.store(true, Ordering::Relaxed);
        }
    }
    let (options, wires, is_done) = (host.options, Proxy::open(host.ports)?, AtomicBool::new(false));
    thread::scope(|scope| {
        scope.spawn(|| wires.run(host.switch, Clock::start(), || is_done.load(Ordering::Relaxed)));
        let _done = Done(&is_done);
        loop {
            let index = next.fetch_add(1, Ordering::Relaxed);
            if index >= options.seeds.count() || host.stop.load(Ordering::Relaxed) {
                return Ok(());
            }
            run_seed(host, options.seeds.at(index), summary)?;
        }
    })
}

fn run_seed(host: &Host, seed: u64, summary: &Summary) -> io::Result<()> {
    let directory = seed_directory(host.options.dir.as_deref(), seed)?;
    host.repair();
    let mut run = Run::new(host, directory.path(), seed);
    if host.options.seeds.seed.is_some() {
        print::stderr(format_args!("seed {seed}: {}", run.settings));
    }
    let outcome = scenario::play(&mut run);
    run.nodes.clear();
    // SIGINT reaches the servers too, so the result of an interrupted seed is meaningless.
    if host.stop.load(Ordering::Relaxed) {
        return Ok(());
    }
    run.violations.extend(outcome.err());
    let (settings, violations) = (run.settings.to_string(), std::mem::take(&mut run.violations));
    let (steps, writes) = (std::mem::take(&mut run.log), run.history.version() as u64);
    drop(run);
    let failure = (!violations.is_empty()).then(|| {
        let kept = directory.keep();
        // Keep the failed seed's files, except the SSD tier's, which are large however little they hold.
        fs::remove_dir_all(kept.join("ssd")).ok();
        Failure { settings, violations, kept, command: host.options.command_for(seed) }
    });
    summary.add(seed, &steps, writes, failure)
}

fn require_program(flag: &str, path: &Path) -> io::Result<()> {
    let why = || format!("{flag} {} is not a program: give the path of the binary", path.display());
    is_program(path).then_some(()).ok_or_else(|| io::Error::other(why()))
}

/// Creates the directory of a seed in `parent`, or else in the temporary directory.
fn seed_directory(parent: Option<&Path>, seed: u64) -> io::Result<TempDir> {
    let parent = std::path::absolute(parent.map_or_else(env::temp_dir, Path::to_owned))?;
    tempfile::Builder::new().prefix(&format!("pinion-ops-{seed}-")).tempdir_in(&parent).map_err(|error| {
        let parent = parent.display();
        io::Error::other(format!("cannot create a directory in {parent} ({error}): give a writable one with --dir"))
    })
}
