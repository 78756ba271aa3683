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

mod action;
mod actions;
pub mod client;
pub mod cluster;
mod concurrent;
mod dataset;
mod durability;
mod edge;
mod eviction;
mod history;
mod host;
mod node;
mod objects;
pub mod origins;
mod read;
mod run;
mod scenario;
mod settings;
mod writes;

use std::path::{Path, PathBuf};
use std::sync::atomic::AtomicBool;
use std::{fs, io};

use clap::{Args, value_parser};
use harness::seeds::Runner;
use harness::{print, program};

use self::host::Host;
use self::run::Run;
use self::settings::Product;

/// Flags of `pinion-bench ops`.
#[derive(Args)]
pub struct Options {
    /// Server binary to start on free loopback ports
    #[arg(long, value_name = "PATH")]
    server: PathBuf,
    #[command(flatten)]
    runner: Runner,
    /// Perform only these actions, in this order, instead of those that the seed chooses
    #[arg(long, value_name = "NAMES", value_delimiter = ',', value_parser = action::names(&actions::table()))]
    actions: Vec<String>,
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
    /// Give every seed an evicting policy, and keep its primary full. Leaves out SSD tiers, large values, Redis and
    /// Valkey
    #[arg(long, conflicts_with = "ssd")]
    eviction: bool,
    /// Give every seed concurrent clients that write during the actions. Leaves out large values
    #[arg(long)]
    clients: bool,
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
        products.filter(|product| self.program(*product).is_some() && self.bucket.is_none() && !self.eviction).collect()
    }
}

/// Runs the seeds; an error if any of them violates a check.
pub fn run(options: &Options, stop: &AtomicBool) -> io::Result<()> {
    for (product, flag) in PROGRAM_FLAGS {
        match options.program(product) {
            Some(path) => program::require(flag, path)?,
            None => print::stderr(format_args!("no {flag} given: seeds run without that server")),
        }
    }
    let summary = options.runner.run(stop, |trial| {
        let host = Host::new(options, trial.timer)?;
        let mut run = Run::new(&host, trial);
        let outcome = scenario::play(&mut run);
        trial.count_writes(run.history.version());
        drop(run);
        // A failed seed keeps its files, except the SSD tier's, which are large however little they hold.
        fs::remove_dir_all(trial.directory().join("ssd")).ok();
        outcome
    })?;
    summary.finish(None)
}
