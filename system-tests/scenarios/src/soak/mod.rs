//! `soak`: sends every command of the server over many short-lived connections, for a long time.
//!
//! It detects malformed, missing or reordered replies, unexpected errors, values that were never written, crashes,
//! memory growth and descriptor leaks.
//!
//! ```text
//!  templates -> forms -> roster (what this server has) -> draw -> conversation -> session -> event_loop
//!                                                judge, model <-- replies <--+
//! ```
//!
//! Invariants
//! - Every command that has a template, explicit or derived, must be answered during the run.
//! - No reply that a correct server may give counts as a failure.
//!
//! Absent on purpose: SHUTDOWN, and performance numbers, which `load` and `compare` provide.

mod conversation;
mod draw;
mod event_loop;
mod forms;
mod judge;
mod ledger;
mod memcache;
mod model;
mod protocol_client;
mod recent;
mod resources;
mod roster;
mod scrape;
mod server;
mod session;
mod summary;
mod templates;

use std::io::{self, IsTerminal, Write};
use std::path::PathBuf;
use std::sync::atomic::AtomicBool;
use std::thread;
use std::time::Duration;

use clap::Args;
use client::Connection;
use harness::clock::{Clock, Nanos, nanos, seconds};
use harness::query::{Query, TIMEOUT};
use harness::seeds::with_repeat_command;
use harness::stats::grouped;
use harness::{files, print};

use self::event_loop::EventLoop;
use self::ledger::Ledger;
use self::resources::{Sample, Trend, descriptors};
use self::roster::Roster;
use self::server::Server;
use self::summary::Summary;

/// How long the server may take to notice that all clients are gone.
const SETTLE_MAX: Duration = Duration::from_secs(20);
/// The control connection's own buffers vary with its last request.
const CLIENT_BYTES_SLACK: u64 = 64 * 1024;
/// Settings that templates in `templates.rs` change.
const CHANGED: &[&str] = &[
    "maxmemory",
    "maxmemory-policy",
    "hz",
    "slowlog-log-slower-than",
    "latency-monitor-threshold",
    "hotkeys-sample-ratio",
    "hotkeys-alert-threshold",
];
/// Consecutive equal samples, `SETTLE_POLL` apart, that count as a steady state.
const STEADY_SAMPLES: usize = 10;
const SETTLE_POLL: Duration = Duration::from_millis(50);
const LINE_EVERY: Duration = Duration::from_secs(30);
const SECONDS_PER_MINUTE: f64 = 60.0;

/// Flags of `pinion-bench soak`.
#[derive(Args)]
pub struct Options {
    /// Server binary to start on free loopback ports
    #[arg(long, value_name = "PATH", required_unless_present = "pid")]
    server: Option<PathBuf>,
    /// PID of a running server, instead of --server
    #[arg(long, conflicts_with = "server")]
    pid: Option<u32>,
    /// Host of the running server
    #[arg(long, default_value = "127.0.0.1")]
    host: String,
    /// Port of the running server
    #[arg(short, long, default_value_t = 6379)]
    port: u16,
    /// Memcached port of the running server; 0 skips that protocol
    #[arg(long, value_name = "PORT", default_value_t = 0)]
    memcached_port: u16,
    /// Memory limit of the started server
    #[arg(long, value_name = "BYTES", default_value = "256mb")]
    maxmemory: String,
    /// Minutes to run, such as 60 or 0.5
    #[arg(short, long, default_value_t = 10.0)]
    minutes: f64,
    /// Concurrent connections
    #[arg(short, long, default_value_t = 200, value_parser = clap::value_parser!(u16).range(1..))]
    connections: u16,
    /// Random seed
    #[arg(long, default_value_t = 1)]
    seed: u64,
    /// Write the summary as JSON
    #[arg(long, value_name = "FILE")]
    json: Option<PathBuf>,
    /// Extra flags for the started server
    #[arg(last = true, value_name = "FLAGS")]
    flags: Vec<String>,
}

/// Runs the soak. Fails if any check failed.
pub fn run(options: &Options, stop: &AtomicBool) -> io::Result<()> {
    let duration = seconds(options.minutes * SECONDS_PER_MINUTE)?;
    let mut server = Server::of(options)?;
    let outcome = soak(options, &server, duration, stop).map_err(|e| match server.end() {
        Some(end) if !print::is_stdout_closed(&e) => io::Error::other(format!("{e}; it ended with {end}")),
        _ => e,
    });
    outcome.and_then(|summary| report(options, &summary)).map_err(|e| with_repeat_command(e, options.seed))
}

fn report(options: &Options, summary: &Summary) -> io::Result<()> {
    let told = print::line(summary);
    if let Some(path) = &options.json {
        files::write_json(path, summary)?;
    }
    match summary.ledger.fault_count {
        0 => told,
        count => Err(io::Error::other(format!("the soak found {} errors", grouped(count)))),
    }
}

fn soak(options: &Options, server: &Server, duration: Duration, stop: &AtomicBool) -> io::Result<Summary> {
    let mut control = Connection::connect(server.resp, TIMEOUT)?;
    let roster = Roster::ask(&mut control)?;
    let wanted = roster.wanted.clone();
    let maxmemory = roster.maxmemory;
    let settings = CHANGED.iter().map(|name| control.setting(name)).collect::<io::Result<Vec<String>>>()?;
    if let Some(metrics) = server.metrics {
        // Scrape once before counting descriptors: the HTTP thread has opened all of its own only after its first
        // response.
        scrape::scrape(metrics, "/healthz", &[200, 503])?;
    }
    let before = Resources::ask(server.pid, &mut control)?;
    let (commands, connections, seed) = (roster.arities.len(), options.connections, options.seed);
    let opening = format!("{commands} commands, maxmemory {maxmemory}, {connections} connections, seed {seed}");
    print::opening(opening, options.json.is_some())?;
    let clock = Clock::start();
    let mut progress = Progress { next_line: 0, is_terminal: io::stderr().is_terminal() };
    let look = |now: Nanos, ledger: &Ledger, sample: &Sample| progress.look(now, ledger, sample);
    let (mut ledger, samples) = EventLoop::new(options, server, roster)?.run(&clock, duration, stop, look)?;
    let elapsed = clock.now() as f64 / nanos(Duration::from_secs(1)) as f64;
    for name in wanted.iter().filter(|name| !ledger.commands.contains_key(*name)).collect::<Vec<_>>() {
        ledger.fault(format!("{name} was never answered in this run"));
    }
    for verb in memcache::VERBS.iter().filter(|_| server.text.is_some()) {
        if !ledger.verbs.contains_key(*verb) {
            ledger.fault(format!("memcached's {verb} was never answered in this run"));
        }
    }
    restore(&mut control, &settings)?;
    settle(server.pid, &mut control, &before, &mut ledger)?;
    ledger.judge_dropped(server.metrics.map_or(Ok(0), scrape::evicted_clients)?);
    let trend = Trend::of(&samples, maxmemory);
    if let Err(text) = trend.check(maxmemory) {
        ledger.fault(text);
    }
    Ok(Summary { seed, seconds: elapsed, maxmemory_bytes: maxmemory, requests: ledger.total(), trend, ledger })
}

/// The server's descriptors once they are stable, so that startup has finished.
fn steady_descriptors(pid: u32) -> io::Result<Vec<String>> {
    let mut last = descriptors(pid)?;
    let mut same = 0;
    while same < STEADY_SAMPLES {
        thread::sleep(SETTLE_POLL);
        let now = descriptors(pid)?;
        same = if now == last { same + 1 } else { 0 };
        last = now;
    }
    Ok(last)
}

/// Restores the settings that the run changed, and clears the logs that retain request data.
fn restore(control: &mut Connection, settings: &[String]) -> io::Result<()> {
    let is_ok = |reply: &client::Value| (reply.as_str() == Some("OK")).then_some(());
    for (name, value) in CHANGED.iter().zip(settings) {
        control.query(&["CONFIG", "SET", name, value], is_ok)?;
    }
    // Stop any hot-key tracking, and ignore the reply, which is null if none was running.
    control.send(["HOTKEYS", "STOP"]);
    control.receive()?;
    control.query(&["HOTKEYS", "RESET"], is_ok)?;
    control.query(&["SLOWLOG", "RESET"], is_ok)
}

/// The server's resources while only the control connection is open.
#[derive(Debug)]
struct Resources {
    descriptors: Vec<String>,
    clients: u64,
    /// Buffers, queued transactions and watched keys.
    client_bytes: u64,
}

impl Resources {
    fn ask(pid: u32, control: &mut Connection) -> io::Result<Resources> {
        let clients = control.info_number("clients", "connected_clients")?;
        let client_bytes = control.info_number("memory", "mem_clients_normal")?;
        Ok(Resources { descriptors: steady_descriptors(pid)?, clients, client_bytes })
    }

    /// True if nothing has leaked since `before`.
    fn are_back_at(&self, before: &Resources) -> bool {
        let is_little = self.client_bytes <= before.client_bytes + CLIENT_BYTES_SLACK;
        is_little && self.descriptors == before.descriptors && self.clients == before.clients
    }
}

/// Checks that the server releases all client resources after the clients disconnect.
fn settle(pid: u32, control: &mut Connection, before: &Resources, ledger: &mut Ledger) -> io::Result<()> {
    let clock = Clock::start();
    loop {
        let after = Resources::ask(pid, control)?;
        if after.are_back_at(before) {
            return Ok(());
        }
        if clock.now() > nanos(SETTLE_MAX) {
            let list = control.text(&["CLIENT", "LIST"])?;
            ledger.fault(format!("after the last client: {after:?}\n  before   {before:?}\n{list}"));
            return Ok(());
        }
    }
}

/// Prints progress: one updating line on a terminal, otherwise a line every 30 seconds.
struct Progress {
    next_line: Nanos,
    is_terminal: bool,
}

impl Progress {
    fn look(&mut self, now: Nanos, ledger: &Ledger, sample: &Sample) {
        if now < self.next_line {
            return;
        }
        let every = if self.is_terminal { Duration::from_secs(1) } else { LINE_EVERY };
        self.next_line = now + nanos(every);
        let line = format!(
            "{:6.0} s  {} requests  {} connections ended  {} MiB resident  {} descriptors  {} errors",
            now as f64 / nanos(Duration::from_secs(1)) as f64,
            grouped(ledger.total()),
            grouped(ledger.endings.values().sum()),
            sample.resident_bytes >> 20,
            sample.descriptors,
            grouped(ledger.fault_count),
        );
        if self.is_terminal {
            let _ = write!(io::stderr(), "\r{line}\x1b[K");
        } else {
            print::stderr(line);
        }
    }
}
