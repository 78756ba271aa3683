//! `pinion-bench load`: sends requests to a server, verifies the replies, and reports throughput and latency.
//!
//! ```text
//! drive: threads ---> client: one loop, one ring ---> connection: bytes <-> requests and replies
//!                        |--- workload: keys, sizes, mix of commands           |--- protocol: resp, memcache, meta
//!                        '--- counters: counts, histograms, timeline
//! ```

pub mod client;
pub mod counters;
pub mod drive;
pub mod host_gaps;
pub mod memtier_flags;
pub mod protocol;
pub mod report;
pub mod schedule;
pub mod socket;
pub mod target;
pub mod timeline;
pub mod uri;
pub mod values;
pub mod workload;

pub mod caveat;
mod connection;
mod memcache;
mod meta;
mod options;
pub mod reply;
pub mod resp;
mod template;
mod versions;

#[cfg(test)]
mod stall;

use std::io;
use std::sync::atomic::AtomicBool;

use drive::{Load, Outcome, Until, drive};
use harness::about::About;
use harness::progress::Progress;
use harness::stats::grouped;
use harness::{files, print};
use protocol::Protocol;
use report::{Latency, LoadReport};
use target::Target;
use workload::{Order, Workload};

pub use options::{Options, RequestOptions, ServerOptions};

/// Connections used to fill a server. With deep pipelines, these are enough to saturate it.
pub const FILL_CONNECTIONS: usize = 4;
/// See [`FILL_CONNECTIONS`].
pub const FILL_PIPELINE: u32 = 64;

/// The suffix for tables and headings when reads have several keys.
pub fn per_get(keys: u32) -> String {
    if keys == 1 { String::new() } else { format!(", {} keys per get", grouped(u64::from(keys))) }
}

/// Runs the load. Fails if the server returned a wrong reply.
pub fn run(options: &Options, stop: &AtomicBool) -> io::Result<()> {
    let target = options.target()?;
    let workload = options.workload()?;
    let headline = options.headline(&target, &workload, options.connections, &options.pacing());
    print::opening(&headline, options.json.is_some() || options.hdr.is_some())?;
    let load = options.load(&target, &workload)?;
    if options.populate {
        fill(&load, stop)?;
    }
    let progress = Progress::new("load");
    let outcome = drive(&load, &|part| progress.set(part), stop)?;
    progress.finish();
    let told = print::line(format_args!("\n{}", report::describe(&outcome)));
    if let Some(path) = &options.hdr {
        let text = report::hgrm(&Latency::of(&outcome.tally.all_ns()));
        files::write(path, |out| out.write_all(text.as_bytes()))?;
    }
    if let Some(path) = &options.json {
        let (about, histogram_ns) = (Some(About::new(headline)), Some(report::encoded(&outcome.tally.all_ns())));
        files::write_json(path, &LoadReport { about, histogram_ns, ..LoadReport::of(&outcome) })?;
    }
    judge(&outcome)?;
    told
}

/// Fails if any request got a wrong reply or none.
pub fn judge(outcome: &Outcome) -> io::Result<()> {
    let tally = &outcome.tally;
    let hint = match tally.errors.keys().any(|text| text.starts_with("NOAUTH") || text.contains("unauthenticated")) {
        true => "; the server requires a password: --authenticate [USER:]PASSWORD",
        false => "",
    };
    verdict(tally.faults(), tally.broken).map_err(|error| io::Error::other(format!("{error}{hint}")))
}

/// Fails if there are faulty requests or broken connections.
pub fn verdict(faults: u64, broken: u64) -> io::Result<()> {
    match faults {
        0 if broken > 0 => Err(io::Error::other(format!("{} connections broke", grouped(broken)))),
        0 => Ok(()),
        _ => Err(io::Error::other(format!("{} requests were answered wrongly or not at all", grouped(faults)))),
    }
}

/// Writes every key once. Fails if the server rejects a write.
pub fn fill(load: &Load<'_>, stop: &AtomicBool) -> io::Result<Outcome> {
    let progress = Progress::new("fill");
    let load = Load {
        connections: FILL_CONNECTIONS,
        pipeline: FILL_PIPELINE,
        order: Order::Sequential,
        pacing: drive::Pacing::Closed,
        until: Until::Requests(load.workload.key_count),
        verifies: false,
        pid: None,
        threads: 1,
        reconnect_after: None,
        priority: 0,
        watched_cpus: &[],
        ..load.clone()
    };
    let outcome = drive(&load, &|part| progress.set(part), stop)?;
    progress.finish();
    match outcome.tally.errors.iter().next() {
        None => Ok(outcome),
        Some((text, count)) => Err(io::Error::other(format!("filling {}: {} x {text}", load.target, grouped(*count)))),
    }
}

/// Fills a server that was just started.
pub fn fill_with(target: &Target, protocol: Protocol, workload: &Workload, stop: &AtomicBool) -> io::Result<Outcome> {
    fill(&Load::new(target, protocol, workload), stop)
}
