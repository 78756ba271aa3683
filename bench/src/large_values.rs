//! `large-values`: the cost of saving, replicating and loading one huge collection, compared with redis-server.
//!
//! A stall is the CPU time of the server's core between two replies to a client that keeps writing to the collection.
//! Load CPU is that of the whole process from its start until it serves, each server loading its own snapshot.

use std::path::{Path, PathBuf};
use std::sync::atomic::AtomicBool;
use std::time::Duration;
use std::{fs, io};

use client::Connection;
use harness::clock::{self, Clock};
use harness::launch::SHARED_HOST_FLAGS;
use harness::process::{Log, Process};
use harness::program::tied;
use harness::progress::Progress;
use harness::query::{Query as _, info_field};
use harness::table::Table;
use harness::{cpu, print};

use crate::rounds::{Rounds, check_stop};
use crate::servers::memory_bytes;

/// Each type, and the arguments of a Lua call that adds element `i` to the key `k`.
const TYPES: [(&str, &str); 5] = [
    ("hash", "'HSET', 'k', 'field:' .. i, 'value:' .. i"),
    ("set", "'SADD', 'k', 'member:' .. i"),
    ("sorted set", "'ZADD', 'k', i * 7919 % 1000003, 'member:' .. i"),
    ("list", "'RPUSH', 'k', 'element:' .. i"),
    ("stream", "'XADD', 'k', 1700000000000 + i .. '-0', 'field', 'value:' .. i"),
];

const TIMEOUT: Duration = Duration::from_secs(300);
const WRITE_EVERY: Duration = Duration::from_micros(200);
const WRITES_PER_POLL: usize = 100;
const MIB: f64 = (1 << 20) as f64;

/// Flags of `pinion-bench large-values`.
#[derive(clap::Args)]
pub struct Options {
    /// The Pinion binary
    #[arg(long)]
    server: PathBuf,
    /// The server to compare with
    #[arg(long, default_value = "redis-server")]
    redis: PathBuf,
    /// Elements of each collection
    #[arg(long, default_value_t = 2_000_000)]
    elements: u64,
    /// Loads of each snapshot, interleaved; the table shows the medians
    #[arg(long, default_value_t = 5, value_parser = clap::value_parser!(u32).range(1..))]
    rounds: u32,
}

/// Measures each type and prints a table.
pub fn run(options: &Options, stop: &AtomicBool) -> io::Result<()> {
    let heads =
        ["type", "stall: save", "rewrite", "full sync", "loaded", "peak", "load CPU", "/ Redis", "file", "/ Redis"];
    let (mut table, progress) = (Table::new(heads), Progress::new("large values"));
    for (number, (name, add)) in TYPES.into_iter().enumerate() {
        progress.label(name.to_owned());
        progress.set(number as f64 / TYPES.len() as f64);
        let row = measure(options, add, stop);
        check_stop(stop)?;
        table.row([name.to_owned()].into_iter().chain(row?));
    }
    progress.finish();
    print::line(table)
}

fn measure(options: &Options, add: &str, stop: &AtomicBool) -> io::Result<Vec<String>> {
    let (ours, theirs, replica_dir) = (tempfile::tempdir()?, tempfile::tempdir()?, tempfile::tempdir()?);
    // With 1 GiB or more the server preallocates huge pages, which would inflate the loaded size.
    let maxmemory = (options.elements * 400).max(64 << 20).to_string();
    let flags = [&SHARED_HOST_FLAGS[..], &["--maxmemory-policy", "noeviction", "--maxmemory", &maxmemory]].concat();
    let pinion = || Server::start(&options.server, ours.path(), &flags);
    let redis = || Server::start(&options.redis, theirs.path(), &[]);
    let mut source = redis()?;
    source.call(&["EVAL", &format!("for i = 1, {} do redis.call({add}) end", options.elements), "0"])?;
    source.call(&["SAVE"])?;
    drop(source);
    let their_bytes = fs::copy(theirs.path().join("dump.rdb"), ours.path().join("dump.rdb"))? as f64;
    pinion()?.call(&["SAVE"])?;
    let our_bytes = fs::metadata(ours.path().join("dump.rdb"))?.len() as f64;

    let rounds = Rounds { count: options.rounds, on_progress: &|_| {}, stop };
    let loads = rounds.run(&mut [&redis as &dyn Fn() -> io::Result<Server>, &pinion], |start, _| {
        let server = start()?;
        let pid = server.process.pid();
        Ok([cpu::process_ns(pid)?, memory_bytes(pid, "status", "VmRSS")?, memory_bytes(pid, "status", "VmHWM")?])
    })?;
    let medians = |server: usize| [0, 1, 2].map(|at| loads[server].median(|figures| figures[at] as f64));
    let ([their_ns, ..], [our_ns, loaded, peak]) = (medians(0), medians(1));

    let (mut primary, mut replica) = (pinion()?, Server::start(&options.server, replica_dir.path(), &flags)?);
    let (script, port) = (format!("local i = tonumber(ARGV[1]) return redis.call({add})"), primary.process.ports[0]);
    let mut writer = Writer { script, next: options.elements, stop };
    let is_set = |field| move |info: &str| info_field(info, field).is_some_and(|number| number > 0);
    primary.call(&["EVAL", "return 0", "0"])?;
    let stalls_ns = [
        writer.longest_stall(&mut primary, None, &["BGSAVE"], is_set("rdb_saves"))?,
        writer.longest_stall(&mut primary, None, &["CONFIG", "SET", "appendonly", "yes"], is_set("aof_base_size"))?,
        writer.longest_stall(
            &mut primary,
            Some(&mut replica),
            &["REPLICAOF", "127.0.0.1", &port.to_string()],
            |info| info.contains("master_link_status:up"),
        )?,
    ];
    let mut row = Vec::from(stalls_ns.map(|ns| format!("{:.2} ms", ns as f64 / 1e6)));
    row.extend([format!("{:.1} MiB", loaded / MIB), format!("{:.1} MiB", peak / MIB)]);
    row.extend([format!("{:.0} ms", our_ns / 1e6), format!("{:.2}", our_ns / their_ns)]);
    row.extend([format!("{:.1} MiB", our_bytes / MIB), format!("{:.2}", our_bytes / their_bytes)]);
    Ok(row)
}

/// A server that has loaded its snapshot.
struct Server {
    process: Process,
    connection: Connection,
}

impl Server {
    fn start(program: &Path, dir: &Path, flags: &[&str]) -> io::Result<Server> {
        let named = |error| io::Error::other(format!("{}: {error}", program.display()));
        let command = |ports: &[u16]| {
            let mut command = tied(program);
            command.args(["--bind", "127.0.0.1", "--port", &ports[0].to_string(), "--save", "86400 1", "--dir"]);
            command.arg(dir).args(flags);
            Ok(command)
        };
        let mut process = Process::serve(1, Log::Temporary, command).map_err(named)?;
        let mut connection = Connection::connect(process.address(), TIMEOUT)?;
        process.await_ready(TIMEOUT, |_| connection.call(["DBSIZE"]).is_ok()).map_err(named)?;
        Ok(Server { process, connection })
    }

    fn call(&mut self, words: &[&str]) -> io::Result<()> {
        self.connection.query(words, |_| Some(()))
    }

    /// The directory in /proc of the thread that runs the first event loop.
    fn core_thread(&self) -> io::Result<PathBuf> {
        let mut threads = fs::read_dir(format!("/proc/{}/task", self.process.pid()))?.flatten().map(|it| it.path());
        let is_core = |path: &PathBuf| fs::read_to_string(path.join("comm")).is_ok_and(|it| it == "pinion-core-0\n");
        threads.find(is_core).ok_or_else(|| io::Error::other("--server is not a Pinion binary"))
    }
}

/// The client that keeps adding elements.
struct Writer<'a> {
    /// Adds the element whose number is its argument.
    script: String,
    next: u64,
    stop: &'a AtomicBool,
}

impl Writer<'_> {
    /// Sends `command` to `replica`, or else to `primary`, and writes to `primary` until that server's INFO `is_done`.
    /// Returns the most CPU time that the primary's core spent on one reply.
    fn longest_stall(
        &mut self,
        primary: &mut Server,
        mut replica: Option<&mut Server>,
        command: &[&str],
        is_done: impl Fn(&str) -> bool,
    ) -> io::Result<u64> {
        let core = primary.core_thread()?;
        let (mut before_ns, mut longest_ns, began) = (cpu::thread_ns(&core)?, 0, Clock::start());
        replica.as_deref_mut().unwrap_or(primary).call(command)?;
        while began.now() < clock::nanos(TIMEOUT) {
            check_stop(self.stop)?;
            let watched = replica.as_deref_mut().unwrap_or(primary);
            let has_ended = is_done(&watched.connection.text(&["INFO", "persistence", "replication"])?);
            for _ in 0..WRITES_PER_POLL {
                self.next += 1;
                primary.call(&["EVAL", &self.script, "0", &self.next.to_string()])?;
                std::thread::sleep(WRITE_EVERY);
                let now_ns = cpu::thread_ns(&core)?;
                longest_ns = longest_ns.max(now_ns - std::mem::replace(&mut before_ns, now_ns));
            }
            if has_ended {
                return Ok(longest_ns);
            }
        }
        Err(io::Error::other("a save, rewrite or full sync did not finish"))
    }
}
