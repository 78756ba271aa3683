//! `pinion-bench kv-cache`: the load that LLM servers put on a remote cache of attention keys and values.
//!
//! A *prompt* is a run of large blocks of one size. It is useful only up to its first missing block.
//!
//! ```text
//! each pass:     | write: parallel SETs, paced | probe: EXISTS | read: parallel GETs |
//! beside them:   | small GETs at a fixed rate                                        |
//! ```
//!
//! Absent on purpose: skipping the blocks after a missing one, as an LLM server would. Requesting every block shows
//! how many the server has kept.

mod block;
mod phase;
mod report;
mod server;
mod small_gets;

use std::io;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;

use harness::print;
use harness::stats::grouped;
use harness::timer::Timer;
use phase::Runner;
use report::{Phase, Report};
use server::Server;

use crate::load::ServerOptions;
use crate::load::values::parse_bytes;

/// The unit of rates.
const MB: f64 = 1e6;
const MIB: f64 = (1 << 20) as f64;
/// The default `proto-max-bulk-len`.
const BLOCK_BYTES_MAX: usize = 512 << 20;
const BLOCK_BYTES_MIN: usize = 1 << 10;
const BLOCK_COUNT_MAX: usize = 1 << 28;

/// Flags of `pinion-bench kv-cache`.
#[derive(clap::Args)]
pub struct Options {
    #[command(flatten)]
    server: ServerOptions,
    /// Bytes per block, from 1k to 512m; accepts the suffixes k and m
    #[arg(long, default_value = "4m", value_name = "BYTES", value_parser = parse_block_bytes)]
    block_bytes: usize,
    /// Blocks per prompt
    #[arg(long, default_value_t = 16, value_name = "N", value_parser = clap::value_parser!(u32).range(1..=65_536))]
    blocks_per_prompt: u32,
    /// Bytes of all prompts, rounded down to whole prompts; accepts the suffixes k, m and g
    #[arg(long, default_value = "1g", value_name = "BYTES", value_parser = parse_bytes)]
    total_bytes: usize,
    /// Connections that write the blocks of a prompt in parallel
    #[arg(long, default_value_t = 8, value_parser = clap::value_parser!(u32).range(1..=256))]
    writers: u32,
    /// Connections that read the blocks of a prompt in parallel
    #[arg(long, default_value_t = 8, value_parser = clap::value_parser!(u32).range(1..=256))]
    readers: u32,
    /// Average MB written per second, kept by pausing between prompts; 0 means no pauses
    #[arg(long, default_value_t = 0, value_name = "MB")]
    write_rate: u32,
    /// Times to write, probe and read all prompts; later passes overwrite the same keys
    #[arg(long, default_value_t = 1, value_parser = clap::value_parser!(u32).range(1..))]
    passes: u32,
    /// Small GETs per second, sent beside all phases
    #[arg(long, default_value_t = 1000, value_name = "RATE")]
    #[arg(value_parser = clap::value_parser!(u32).range(1..=100_000))]
    small_get_rate: u32,
    /// Prefix of every key
    #[arg(long, default_value = "kv:")]
    key_prefix: String,
}

/// Runs all passes and prints the report. Missing blocks and error replies are results; wrong content fails the run.
pub fn run(options: &Options, stop: &AtomicBool) -> io::Result<()> {
    if options.prompt_count() == 0 {
        return Err(io::Error::other("--total-bytes is less than one prompt: --block-bytes x --blocks-per-prompt"));
    }
    if options.block_count() > BLOCK_COUNT_MAX {
        return Err(io::Error::other(format!("--total-bytes is more than {BLOCK_COUNT_MAX} blocks")));
    }
    let server = Server::new(&options.server)?;
    print::line(options.headline(&server))?;
    let is_done = AtomicBool::new(false);
    let (report, peak) = thread::scope(|scope| {
        let peak = scope.spawn(|| server.peak_memory(&is_done));
        let report = run_passes(options, &server, stop);
        is_done.store(true, Ordering::Relaxed);
        (report, peak.join().expect("the sampler does not panic"))
    });
    let report = report?;
    let printed = print::line(format_args!("\n{}", report.describe(options.block_bytes, &peak?)));
    match report.wrong_count() {
        0 => printed,
        count => Err(io::Error::other(format!("{} blocks had the wrong content", grouped(count)))),
    }
}

fn run_passes(options: &Options, server: &Server, stop: &AtomicBool) -> io::Result<Report> {
    let (mut runner, mut report) = (Runner::new(options, server, Timer::new(stop))?, Report::default());
    for pass in 0..options.passes {
        for phase in [if pass == 0 { Phase::Write } else { Phase::Rewrite }, Phase::Probe, Phase::Read] {
            runner.run(phase, report.totals(phase))?;
        }
    }
    Ok(report)
}

impl Options {
    fn prompt_bytes(&self) -> usize {
        self.block_bytes * self.blocks_per_prompt as usize
    }

    fn prompt_count(&self) -> usize {
        self.total_bytes / self.prompt_bytes()
    }

    fn block_count(&self) -> usize {
        self.prompt_count() * self.blocks_per_prompt as usize
    }

    fn headline(&self, server: &Server) -> String {
        let pacing = if self.write_rate == 0 { "full speed".to_owned() } else { format!("{} MB/s", self.write_rate) };
        format!(
            "{}, {} writers at {pacing}, {} readers, {} small GETs per second\n\
             {} prompts of {} blocks of {} B, {:.1} MiB in total",
            server.target,
            self.writers,
            self.readers,
            grouped(self.small_get_rate.into()),
            grouped(self.prompt_count() as u64),
            self.blocks_per_prompt,
            grouped(self.block_bytes as u64),
            (self.prompt_count() * self.prompt_bytes()) as f64 / MIB,
        )
    }
}

fn parse_block_bytes(text: &str) -> Result<usize, String> {
    let bytes = Some(parse_bytes(text)?).filter(|bytes| (BLOCK_BYTES_MIN..=BLOCK_BYTES_MAX).contains(bytes));
    bytes.ok_or_else(|| "expected 1k to 512m".into())
}
