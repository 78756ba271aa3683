//! `large-values`: the cost of saving, replicating and loading one huge collection, compared with redis-server.
//!
//! A stall is the CPU time of the server's core between two replies to a client that keeps writing to the collection.
//! Load CPU is that of the whole process from its start until it serves, each server loading its own snapshot.

use std::fs;
use std::io;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::{Child, Stdio};
use std::time::Duration;

use crate::clock::{self, Clock};
use crate::ops::client::{Client, Fields, Reply};
use crate::progress::Progress;
use crate::servers::{free_address, tied_command};
use crate::table::Table;
use crate::{cpu, print, stats};

/// Each type, and the arguments of a Lua call that adds element `i` to the key `k`.
const TYPES: [(&str, &str); 5] = [
    ("hash", "'HSET', 'k', 'field:' .. i, 'value:' .. i"),
    ("set", "'SADD', 'k', 'member:' .. i"),
    ("sorted set", "'ZADD', 'k', i * 7919 % 1000003, 'member:' .. i"),
    ("list", "'RPUSH', 'k', 'element:' .. i"),
    ("stream", "'XADD', 'k', 1700000000000 + i .. '-0', 'field', 'value:' .. i"),
];

const TIMEOUT: Duration = Duration::from_secs(300);
const POLL_EVERY: Duration = Duration::from_millis(20);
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
pub fn run(options: &Options) -> io::Result<()> {
    let heads =
        ["type", "stall: save", "rewrite", "full sync", "loaded", "peak", "load CPU", "/ Redis", "file", "/ Redis"];
    let (mut table, progress) = (Table::new(heads), Progress::new("large values"));
    for (number, (name, add)) in TYPES.into_iter().enumerate() {
        progress.label(name.to_owned());
        progress.set(number as f64 / TYPES.len() as f64);
        table.row([name.to_owned()].into_iter().chain(measure(options, add)?));
    }
    progress.finish();
    print::line(table)
}

fn measure(options: &Options, add: &str) -> io::Result<Vec<String>> {
    let (ours, theirs, replica_dir) = (tempfile::tempdir()?, tempfile::tempdir()?, tempfile::tempdir()?);
    let dump = |dir: &Path| dir.join("dump.rdb");
    let mut redis = Server::redis(options, theirs.path())?;
    redis.call(&["EVAL", &format!("for i = 1, {} do redis.call({add}) end", options.elements), "0"])?;
    redis.call(&["SAVE"])?;
    drop(redis);
    fs::copy(dump(theirs.path()), dump(ours.path()))?;
    Server::pinion(options, ours.path())?.call(&["SAVE"])?;
    let [our_bytes, their_bytes] =
        [fs::metadata(dump(ours.path()))?, fs::metadata(dump(theirs.path()))?].map(|file| file.len() as f64);

    let mut loads: [Vec<f64>; 4] = Default::default();
    for _ in 0..options.rounds {
        let redis_ns = cpu::process_ns(Server::redis(options, theirs.path())?.child.id())? as f64;
        let pinion = Server::pinion(options, ours.path())?;
        let found = [pinion.load_ns as f64, redis_ns, pinion.resident_bytes("VmRSS")?, pinion.resident_bytes("VmHWM")?];
        loads.iter_mut().zip(found).for_each(|(all, one)| all.push(one));
    }
    let [our_ns, their_ns, loaded, peak] = loads.map(|all| stats::median(&all).unwrap_or(0.0));

    let (mut primary, mut next) = (Server::pinion(options, ours.path())?, options.elements);
    let mut replica = Server::pinion(options, replica_dir.path())?;
    let (script, port) = (format!("local i = tonumber(ARGV[1]) return redis.call({add})"), primary.address.port());
    let mut stall = |primary: &mut Server, is_done: &mut dyn FnMut(&mut Server) -> io::Result<bool>| {
        primary.longest_stall(&script, &mut next, is_done).map(|ns| format!("{:.2} ms", ns as f64 / 1e6))
    };
    primary.call(&["EVAL", "return 0", "0"])?;
    let mut row = vec![stall(&mut primary, &mut once(&["BGSAVE"], |info| info.number("rdb_saves") > 0))?];
    row.push(stall(
        &mut primary,
        &mut once(&["CONFIG", "SET", "appendonly", "yes"], |info| info.number("aof_base_size") > 0),
    )?);
    let (port, mut has_begun) = (port.to_string(), false);
    row.push(stall(&mut primary, &mut |_| {
        if !std::mem::replace(&mut has_begun, true) {
            replica.call(&["REPLICAOF", "127.0.0.1", &port])?;
        }
        Ok(replica.info()?.text("master_link_status") == "up")
    })?);
    row.extend([format!("{:.1} MiB", loaded / MIB), format!("{:.1} MiB", peak / MIB)]);
    row.extend([format!("{:.0} ms", our_ns / 1e6), format!("{:.2}", our_ns / their_ns)]);
    row.extend([format!("{:.1} MiB", our_bytes / MIB), format!("{:.2}", our_bytes / their_bytes)]);
    Ok(row)
}

/// Returns a poll function that sends `command` on its first call, and is true once the command's work has finished.
fn once(command: &[&str], is_done: fn(&Fields) -> bool) -> impl FnMut(&mut Server) -> io::Result<bool> {
    let mut has_begun = false;
    move |server| {
        if !std::mem::replace(&mut has_begun, true) {
            server.call(command)?;
        }
        Ok(is_done(&server.info()?))
    }
}

/// A server that has loaded its snapshot. Dropping it kills the process.
struct Server {
    child: Child,
    address: SocketAddr,
    client: Client,
    /// CPU time from its start until it served requests.
    load_ns: u64,
}

impl Server {
    fn pinion(options: &Options, dir: &Path) -> io::Result<Server> {
        let flags =
            ["--memcached-port", "0", "--metrics-bind", "", "--spin-us", "0", "--maxmemory-policy", "noeviction"];
        // With 1 GiB or more the server preallocates huge pages, which would inflate the loaded size.
        let maxmemory = (options.elements * 400).max(64 << 20).to_string();
        Server::start(&options.server, dir, &[&flags[..], &["--maxmemory", &maxmemory]].concat())
    }

    fn redis(options: &Options, dir: &Path) -> io::Result<Server> {
        Server::start(&options.redis, dir, &[])
    }

    fn start(program: &Path, dir: &Path, flags: &[&str]) -> io::Result<Server> {
        let address = free_address()?;
        let (program, dir, port) =
            (program.display().to_string(), dir.display().to_string(), address.port().to_string());
        let words =
            [&[&program, "--bind", "127.0.0.1", "--port", &port, "--dir", &dir, "--save", "86400 1"], flags].concat();
        let words: Vec<String> = words.into_iter().map(str::to_owned).collect();
        let (mut child, began) =
            (tied_command(&words).stdout(Stdio::null()).stderr(Stdio::null()).spawn()?, Clock::start());
        while child.try_wait()?.is_none() && began.now() < clock::nanos(TIMEOUT) {
            std::thread::sleep(POLL_EVERY);
            if let Ok(mut client) = Client::connect(address, address, TIMEOUT)
                && client.pipeline(&[vec!["DBSIZE"]]).is_ok_and(|replies| replies[0].error().is_none())
            {
                return Ok(Server { load_ns: cpu::process_ns(child.id())?, child, address, client });
            }
        }
        let _ = child.kill();
        Err(io::Error::other(format!("{program} does not start; run `{}` to see why", words.join(" "))))
    }

    fn call(&mut self, words: &[&str]) -> io::Result<Reply> {
        let reply = self.client.pipeline(&[words.to_vec()])?.remove(0);
        reply.error().map_or(Ok(()), |error| Err(io::Error::other(format!("{} failed: {error}", words[0]))))?;
        Ok(reply)
    }

    fn info(&mut self) -> io::Result<Fields> {
        Ok(Fields::parse(self.call(&["INFO", "persistence", "replication"])?.text()))
    }

    fn resident_bytes(&self, name: &str) -> io::Result<f64> {
        let status = Fields::parse(&fs::read_to_string(format!("/proc/{}/status", self.child.id()))?);
        let kib = status.text(name).trim().strip_suffix(" kB").and_then(|kib| kib.parse::<f64>().ok());
        kib.map(|kib| kib * 1024.0).ok_or_else(|| io::Error::other(format!("/proc has no {name}")))
    }

    /// Adds elements with `script` until `is_done`, and returns the most CPU time that the core spent on one reply.
    fn longest_stall(
        &mut self,
        script: &str,
        next: &mut u64,
        is_done: &mut dyn FnMut(&mut Server) -> io::Result<bool>,
    ) -> io::Result<u64> {
        let threads = fs::read_dir(format!("/proc/{}/task", self.child.id()))?.flatten().map(|thread| thread.path());
        let is_core =
            |path: &PathBuf| fs::read_to_string(path.join("comm")).is_ok_and(|name| name == "pinion-core-0\n");
        let path = threads
            .into_iter()
            .find(is_core)
            .ok_or_else(|| io::Error::other("--server is not a Pinion binary"))?
            .join("schedstat");
        let core_ns = || -> io::Result<u64> {
            let text = fs::read_to_string(&path)?;
            text.split(' ')
                .next()
                .and_then(|ns| ns.parse().ok())
                .ok_or_else(|| io::Error::other("/proc has no CPU time"))
        };
        let (mut before_ns, mut longest_ns, began) = (core_ns()?, 0, Clock::start());
        while began.now() < clock::nanos(TIMEOUT) {
            let has_ended = is_done(self)?;
            for _ in 0..WRITES_PER_POLL {
                *next += 1;
                self.call(&["EVAL", script, "0", &next.to_string()])?;
                std::thread::sleep(WRITE_EVERY);
                let now_ns = core_ns()?;
                longest_ns = longest_ns.max(now_ns - std::mem::replace(&mut before_ns, now_ns));
            }
            if has_ended {
                return Ok(longest_ns);
            }
        }
        Err(io::Error::other("a save, rewrite or full sync did not finish"))
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}
