//! The threads of the writer and the readers. Each runs until the ledger says that the benchmark is over.
//!
//! Reads overlap, as in a server with many users, so a miss that waits does not keep a reader from its hits.

use std::io::{self, BufRead, BufReader, Write};
use std::net::SocketAddr;
use std::path::Path;
use std::process::Stdio;
use std::sync::atomic::Ordering;
use std::thread::sleep;
use std::time::Duration;

use client::{Connection, Value};
use harness::keys::KeyDraw;
use harness::process::{Log, Process, Signal};
use harness::program::tied;
use pinion_client::Client;
use rand::SeedableRng;
use rand::rngs::Xoshiro256PlusPlus;
use tokio::task::JoinSet;

use super::baseline::{Baseline, CHANNEL, READ_TIMEOUT, number};
use super::cluster::{Cluster, NODE_COUNT, THIRD};
use super::ledger::{DISTRIBUTIONS, KEY_COUNT, Kind, Ledger, key_name, now_ns};

const PAUSE: Duration = Duration::from_millis(1);
/// The writer tries the next node after this time.
const WRITE_TIMEOUT: Duration = Duration::from_millis(200);

/// Yields keys of the current distribution.
struct Keys<'a> {
    ledger: &'a Ledger,
    draws: [KeyDraw; DISTRIBUTIONS.len()],
    rng: Xoshiro256PlusPlus,
    is_reader: bool,
}

impl Keys<'_> {
    fn new(ledger: &Ledger, seed: u64, is_reader: bool) -> Keys<'_> {
        let draws = DISTRIBUTIONS.map(|(_, popularity)| KeyDraw::new(popularity, KEY_COUNT));
        Keys { ledger, draws, rng: Xoshiro256PlusPlus::seed_from_u64(seed), is_reader }
    }
}

impl Iterator for Keys<'_> {
    type Item = u64;

    /// Blocks a stalled reader's thread, so it handles no invalidations either.
    fn next(&mut self) -> Option<u64> {
        while self.is_reader && self.ledger.is_stalled.load(Ordering::Relaxed) {
            sleep(PAUSE);
        }
        let draw = &mut self.draws[self.ledger.distribution.load(Ordering::Relaxed)];
        (!self.ledger.is_over.load(Ordering::Relaxed)).then(|| draw.draw(&mut self.rng))
    }
}

/// Writes increasing numbers. A write counts as acknowledged only if no failover can lose it.
pub fn write(seed: u64, cluster: &Cluster, ledger: &Ledger) -> io::Result<()> {
    let (mut node, mut connection) = (0, None);
    for (key, value) in Keys::new(ledger, seed, false).zip(1_u64..) {
        let (name, text) = (key_name(key), value.to_string());
        let mut attempt = || {
            let connect = || Connection::connect(cluster.direct(node), WRITE_TIMEOUT);
            let mut open = connection.take().map_or_else(connect, Ok)?;
            // The version keeps a write that has timed out from replacing a later one.
            open.call(["VSET", &name, &text, "VER", &text])?;
            open.call(["PUBLISH", CHANNEL, &name])?;
            let is_safe = !cluster.may_fail_over(node) || open.call(["WAIT", "1", "20"])? == Value::Integer(1);
            connection = Some(open);
            Ok::<_, client::Error>(is_safe)
        };
        match attempt() {
            Ok(true) => ledger.record_write(key, value),
            Ok(false) => {}
            Err(_) => node = (node + 1) % NODE_COUNT,
        }
        sleep(PAUSE);
    }
    Ok(())
}

pub fn read(
    kind: Kind,
    seed: u64,
    (bound, python): (Duration, Option<&Path>),
    cluster: &Cluster,
    ledger: &Ledger,
) -> io::Result<()> {
    let keys = Keys::new(ledger, seed, true);
    match (kind, python) {
        (Kind::Python, Some(python)) => {
            let failed = |error| io::Error::other(format!("--python {}: {error}", python.display()));
            read_with_python(python, bound, cluster, keys).map_err(failed)
        }
        (Kind::Rust, _) => {
            let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
            runtime.block_on(read_with_client(bound, cluster, keys))
        }
        (Kind::Replica | Kind::Edge, _) => {
            read_from_server(kind, cluster, keys);
            Ok(())
        }
        _ => {
            read_with_baseline(kind, cluster, keys);
            Ok(())
        }
    }
}

/// Reads without a cache of its own. Its reads do not overlap, since a server's replies are in order anyway.
fn read_from_server(kind: Kind, cluster: &Cluster, keys: Keys<'_>) {
    let (ledger, mut known) = (keys.ledger, None::<(SocketAddr, Connection)>);
    for key in keys {
        let replica = cluster.direct(cluster.replica.load(Ordering::Relaxed));
        let address = if kind == Kind::Edge { cluster.edge.address() } else { replica };
        let connect = || {
            let mut connection = Connection::connect(address, READ_TIMEOUT)?;
            (kind == Kind::Replica).then(|| connection.call(["READONLY"])).transpose().map(|_| connection)
        };
        let connection = known.take().filter(|it| it.0 == address).map_or_else(connect, |it| Ok(it.1));
        let began_ns = now_ns();
        let value = connection.and_then(|mut connection| {
            let value = connection.call(["GET", &key_name(key)])?;
            known = Some((address, connection));
            Ok(number(value.as_bytes()))
        });
        ledger.record_read(kind, key, value.ok(), began_ns);
        sleep(PAUSE);
    }
}

fn read_with_baseline(kind: Kind, cluster: &Cluster, keys: Keys<'_>) {
    let (ledger, mut node, mut cache) = (keys.ledger, 0, None);
    for key in keys {
        cache = cache.or_else(|| Baseline::connect(kind, cluster.proxied[node]).ok());
        if cache.as_mut().is_none_or(|cache| cache.read(key, ledger).is_err()) {
            ledger.record_read(kind, key, None, 0);
            cache.take().into_iter().for_each(|cache| cache.close(ledger));
            node = (node + 1) % NODE_COUNT;
        }
        sleep(PAUSE);
    }
}

async fn read_with_client(bound: Duration, cluster: &Cluster, keys: Keys<'_>) -> io::Result<()> {
    let (ledger, url) = (keys.ledger, format!("redis://{}", cluster.proxied[THIRD]));
    let (builder, mut reads) = (Client::builder(&url).max_staleness(bound).timeout(READ_TIMEOUT), JoinSet::new());
    let mut client = None::<Client>;
    for key in keys {
        match client.clone() {
            None => client = builder.clone().connect().await.ok(),
            Some(client) => _ = reads.spawn(async move { (key, now_ns(), client.get(key_name(key)).await) }),
        }
        // The timer rounds up to the next millisecond.
        tokio::time::sleep(PAUSE / 10).await;
        while let Some(read) = reads.try_join_next() {
            let (key, began_ns, value) = read?;
            ledger.record_read(Kind::Rust, key, value.ok().map(|value| number(value.as_deref())), began_ns);
        }
    }
    Ok(())
}

/// The process reads the keys that it is sent. Its cache has no thread, so it is stalled with this one.
fn read_with_python(python: &Path, bound: Duration, cluster: &Cluster, mut keys: Keys<'_>) -> io::Result<()> {
    let (port, bound_s) = (cluster.proxied[THIRD].port().to_string(), bound.as_secs_f64().to_string());
    let mut command = tied(python);
    command.args(["-c", include_str!("reader.py"), &port, &bound_s]).stdin(Stdio::piped()).stdout(Stdio::piped());
    let mut process = Process::spawn(&mut command, Log::AsGiven)?;
    let (input, output, _) = process.pipes();
    let (mut input, output) = input.take().zip(output.take()).expect("both are pipes");
    let ledger = keys.ledger;
    std::thread::scope(|scope| {
        scope.spawn(|| BufReader::new(output).lines().map_while(Result::ok).for_each(|line| record(&line, ledger)));
        let sent = keys.try_for_each(|key| input.write_all(format!("{key}\n").as_bytes()).map(|()| sleep(PAUSE)));
        process.stop(Signal::KILL)?;
        sent.map_err(|_| io::Error::other("it has exited; install clients/python with pip"))
    })
}

fn record(line: &str, ledger: &Ledger) {
    let mut numbers = line.split(' ').map(|word| word.parse().ok());
    if let [Some(key), Some(began_ns), value] = [(); 3].map(|()| numbers.next().flatten()) {
        ledger.record_read(Kind::Python, key, value, began_ns);
    }
}
