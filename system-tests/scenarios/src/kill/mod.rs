//! `kill`: repeatedly kills a server with an SSD tier, and checks that no overwritten or deleted value returns.
//!
//! ```text
//! start -> check that each key is absent or current -> write, delete and read -> SIGKILL -> start ...
//! ```
//!
//! With `--changing-starts` the server is stopped in various ways, and restarts with different settings and
//! directories.
//!
//! Invariant: once a write is acknowledged, no read returns an earlier value, whatever happens to the server.
//!
//! Absent on purpose: machine crashes, after which the tier starts empty.

mod cycles;
mod directories;
mod end;
mod model;
mod start;
mod writer;

use std::collections::VecDeque;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::Duration;

use clap::Args;
use client::Connection;
use harness::launch::SHARED_HOST_FLAGS;
use harness::print;
use harness::process::{Log, Process, Signal};
use harness::program;
use harness::progress::Progress;
use harness::query::Query;
use harness::seeds::with_repeat_command;
use harness::stats::grouped;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

use self::cycles::Cycles;
use self::end::StopMethod;
use self::model::Model;
use self::writer::{PIPELINE, WRITERS, Writer};

/// Of the items in the SSD tier's index after a restart, at least this percentage must be readable.
const FOUND_PERCENT_MIN: f64 = 98.0;
const TIMEOUT: Duration = Duration::from_secs(30);
/// `--maxmemory`: about half of the items are only on the SSD, with room left for requests that wait for a slow disk.
const MEMORY: &str = "48mb";

/// Flags of `pinion-bench kill`.
#[derive(Args)]
pub struct Options {
    /// Server binary to start on free loopback ports
    #[arg(long, value_name = "PATH")]
    server: PathBuf,
    /// Number of kills
    #[arg(long, default_value_t = 20)]
    cycles: u32,
    /// Approximate number of acknowledged requests before each kill
    #[arg(long, default_value_t = 100_000)]
    operations: u64,
    /// Directory for the SSD tier, which is emptied first
    #[arg(long = "folder", value_name = "DIR")]
    directory: PathBuf,
    /// Number of keys
    #[arg(long, default_value_t = 40_000)]
    keys: usize,
    /// Random seed
    #[arg(long, default_value_t = 1)]
    seed: u64,
    /// Also stop the server in other ways (SIGTERM, SHUTDOWN, SIGKILL during a stop), and restart it with different
    /// cores, sizes, keys and directories, or with a directory restored from a backup
    #[arg(long)]
    changing_starts: bool,
    /// Extra flags for the server
    #[arg(last = true, value_name = "FLAGS")]
    flags: Vec<String>,
}

/// Totals over all cycles.
#[derive(Debug, Default)]
struct Counters {
    acknowledged: u64,
    /// Items in the SSD tier's index after a restart, and keys that reads found. Both count only restarts with
    /// unchanged settings, since others may discard the tier's data.
    indexed: u64,
    found: u64,
}

/// Runs all cycles. Fails if a value was wrong or too few were found.
pub fn run(options: &Options, stop: &AtomicBool) -> io::Result<()> {
    let mut run = Run {
        options,
        rng: StdRng::seed_from_u64(options.seed),
        model: Model::new(options.keys.next_multiple_of(WRITERS)),
        tally: Counters::default(),
        history: options.changing_starts.then(|| Cycles::new(&options.directory, options.seed)).transpose()?,
    };
    let progress = Progress::new("kills");
    let mut cycle = 0;
    loop {
        let is_last = cycle == options.cycles || stop.load(Ordering::Relaxed);
        run.cycle(cycle == 0, is_last).map_err(|error| {
            let history = run.history.as_ref().map(Cycles::describe).unwrap_or_default();
            let error = io::Error::other(format!("cycle {cycle} of seed {}: {error}{history}", options.seed));
            with_repeat_command(error, options.seed)
        })?;
        if is_last {
            break;
        }
        cycle += 1;
        progress.set(f64::from(cycle) / f64::from(options.cycles));
    }
    progress.finish();
    run.tally.describe(cycle, options.changing_starts).map_err(|error| with_repeat_command(error, options.seed))
}

impl Counters {
    /// Prints the totals. Fails if too few items were found.
    fn describe(&self, ends: u32, is_changing: bool) -> io::Result<()> {
        let percent = self.found as f64 * 100.0 / self.indexed.max(1) as f64;
        let told = print::line(format_args!(
            "{} acknowledged requests, {ends} stops, no stale value; of {} items that the SSD's \
             index listed, {percent:.2} % were found",
            grouped(self.acknowledged),
            grouped(self.indexed)
        ));
        // There may be nothing to check: a short run may have changed the settings at every start.
        let is_judged = self.indexed > 0 || !is_changing;
        if is_judged && percent < FOUND_PERCENT_MIN {
            return Err(io::Error::other(format!("less than {FOUND_PERCENT_MIN} % of the indexed items were found")));
        }
        told
    }
}

/// The state of a run.
struct Run<'a> {
    options: &'a Options,
    rng: StdRng,
    model: Model,
    tally: Counters,
    /// `None` if every stop is a SIGKILL and all starts are identical.
    history: Option<Cycles>,
}

impl Run<'_> {
    /// Starts a server, checks all keys, and sends requests until it is stopped.
    fn cycle(&mut self, is_first: bool, is_last: bool) -> io::Result<()> {
        let mut flags = match &mut self.history {
            Some(history) => history.start(self.model.next_write())?,
            None => ["--l2-path", &self.options.directory.display().to_string(), "--l2-size", "512mb"]
                .map(str::to_owned)
                .to_vec(),
        };
        flags.extend(["--l2-reset", if is_first { "yes" } else { "no" }].map(str::to_owned));
        flags.extend(self.options.flags.iter().cloned());
        let directory = tempfile::tempdir()?;
        let mut server = self.start(directory.path(), &flags)?;
        self.verify_keys(&server).map_err(|error| explain(error, &mut server))?;
        if is_last {
            // Stop cleanly, since a killed server leaves its index in shared memory.
            return server.stop(Signal::TERM).map(drop);
        }
        let end = self.history.as_mut().map_or(StopMethod::Kill, Cycles::end);
        self.work(&server, end).map_err(|error| explain(error, &mut server))?;
        end.wait(&mut server)?;
        self.history.as_mut().map_or(Ok(()), Cycles::copy)
    }

    /// Starts a server that has no snapshot in `directory`, so that all its data comes from the SSD tier.
    fn start(&self, directory: &Path, flags: &[String]) -> io::Result<Process> {
        let command = |ports: &[u16]| {
            let mut command = program::tied(&self.options.server);
            command.args(["--port", &ports[0].to_string(), "--maxmemory", MEMORY]).args(SHARED_HOST_FLAGS);
            // On a slow host the server would shed requests.
            command.args(["--overload-timeout", "0", "--enable-debug-command", "local"]);
            command.arg("--dir").arg(directory).args(flags);
            Ok(command)
        };
        Process::serve(1, Log::Temporary, command).map_err(|error| io::Error::other(format!("the server {error}")))
    }

    /// Reads every key of a server that has just started.
    fn verify_keys(&mut self, server: &Process) -> io::Result<()> {
        let mut control = Connection::connect(server.address(), TIMEOUT)?;
        let indexed = control.query(&["DEBUG", "L2-ITEMS"], |reply| u64::try_from(reply.as_integer()?).ok())?;
        let mut found_count = 0;
        let mut writer = Writer::connect(server.address(), 0)?;
        for first in (0..self.model.len()).step_by(PIPELINE) {
            let keys = first..(first + PIPELINE).min(self.model.len());
            keys.clone().for_each(|key| writer.queue_get(key));
            writer.send()?;
            for key in keys {
                let found = writer.receive_value()?;
                found_count += u64::from(found.is_some());
                self.model.check_read(key, found.as_deref()).map_err(io::Error::other)?;
                self.model.settle(key, found.as_deref());
            }
        }
        if self.history.as_ref().is_none_or(Cycles::is_unchanged) {
            self.tally.indexed += indexed;
            self.tally.found += found_count;
        }
        Ok(())
    }

    /// Sends requests, and stops the server while some are in flight.
    fn work(&mut self, server: &Process, end: StopMethod) -> io::Result<()> {
        let Run { options, model, tally, .. } = self;
        // The number of requests served during a stop varies, so use a separate generator to keep later cycles
        // reproducible.
        let rng = &mut StdRng::seed_from_u64(self.rng.random());
        let mut writers = (0..WRITERS)
            .map(|number| Writer::connect(server.address(), number))
            .collect::<io::Result<Vec<Writer>>>()?;
        let wanted = tally.acknowledged + rng.random_range(options.operations / 2..=options.operations * 3 / 2);
        while tally.acknowledged < wanted {
            writers.iter_mut().try_for_each(|writer| writer.send_random(model, rng))?;
            writers.iter_mut().try_for_each(|writer| writer.read_all(model, &mut tally.acknowledged))?;
        }
        writers.iter_mut().try_for_each(|writer| writer.send_random(model, rng))?;
        // Now some requests are answered, some are executing, and some have not started.
        thread::sleep(Duration::from_micros(rng.random_range(0..2_000)));
        thread::scope(|scope| {
            let ending = scope.spawn(|| end.begin(server));
            drain_until_closed(writers, model, rng, &mut tally.acknowledged)?;
            ending.join().expect("it does not panic")
        })
    }
}

/// Keeps sending until every connection has closed: a server that stops cleanly may reply for a while.
fn drain_until_closed(
    writers: Vec<Writer>,
    model: &mut Model,
    rng: &mut StdRng,
    acknowledged: &mut u64,
) -> io::Result<()> {
    use io::ErrorKind::{BrokenPipe, ConnectionReset, UnexpectedEof};
    let mut writers = VecDeque::from(writers);
    while let Some(mut writer) = writers.pop_front() {
        match writer.read_all(model, acknowledged).and_then(|()| writer.send_random(model, rng)) {
            Ok(()) => writers.push_back(writer),
            Err(error) if matches!(error.kind(), BrokenPipe | ConnectionReset | UnexpectedEof) => {}
            Err(error) => return Err(error),
        }
    }
    Ok(())
}

/// Adds the server's exit status to a connection error, if it has exited.
fn explain(error: io::Error, server: &mut Process) -> io::Error {
    if error.kind() == io::ErrorKind::Other {
        return error;
    }
    // The process exits shortly after its connections close.
    thread::sleep(Duration::from_millis(200));
    match server.end() {
        Some(end) => io::Error::other(format!("{error}; the server has ended: {end}")),
        None => error,
    }
}
