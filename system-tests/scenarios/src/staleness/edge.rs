//! Measures an edge whose home is 80 ms of round trip away: hits, misses, invalidations, and a broken link.

use std::net::SocketAddr;
use std::path::Path;
use std::thread::sleep;
use std::time::Duration;
use std::{fs, io};

use client::Connection;
use harness::launch::Launch;
use harness::process::Process;
use harness::proxy::{Fault, Links, Proxy};
use harness::query::{Query, TIMEOUT, info_field};
use harness::stats::median;
use harness::timer::Timer;
use harness::{cpu, host, print};

const ONE_WAY_NS: u64 = 40_000_000;
const MEMORY_MIB: u64 = 256;
const KEY_COUNT: usize = 20_000;
const SAMPLE_COUNT: usize = 300;
const CONNECTION_COUNT: usize = 50;
const CPU_ROUNDS: usize = 15;
const TURNS_PER_ROUND: usize = 400;
const VALUE: &str = "0123456789012345678901234567890123456789012345678901234567890123456789";

/// Starts an edge on the first of `cpus`. `settings` has the origin's lines other than its name and URL.
pub fn start(
    launch: &Launch,
    (directory, cpus): (&Path, &[usize]),
    home: SocketAddr,
    settings: &str,
) -> io::Result<Process> {
    let (file, path) = (directory.join("edge.toml"), serde_json::Value::from(directory.display().to_string()));
    fs::write(
        &file,
        format!("dir = {path}\nsave = ''\n[[origin]]\nname = 'home'\nurl = 'redis://{home}'\n{settings}"),
    )?;
    launch.start_with_file(&file, cpus, MEMORY_MIB)
}

pub fn run(launch: &Launch, timer: &Timer<'_>) -> io::Result<()> {
    let [edge_cpu, own_cpu, ..] = host::allowed_cpus()?[..] else { return Err(io::Error::other("it needs 2 CPUs")) };
    let (home, directory) = (launch.start(&[own_cpu], MEMORY_MIB)?, tempfile::tempdir()?);
    let proxy = host::on_cpus(&[own_cpu], Proxy::start)??;
    proxy.inject(Links::All, Fault::Delay(ONE_WAY_NS));
    let edge = start(launch, (directory.path(), &[edge_cpu]), proxy.forward(home.address())?, "key = 'e:{id:text}'")?;
    host::pin_to(own_cpu)?;
    let connect = |address| Connection::connect(address, TIMEOUT);
    let (mut at_home, mut at_edge) = (connect(home.address())?, connect(edge.address())?);
    for number in 0..KEY_COUNT {
        at_home.call(["SET", &format!("e:{number}"), VALUE])?;
        at_edge.call(["SET", &format!("l:{number}"), VALUE])?;
    }
    timer.until("the edge has its link", || Ok(at_edge.text(&["INFO", "origin"])?.contains("behind=0")))?;
    measure_times(&mut at_home, &mut at_edge, timer)?;
    read_all(&mut at_edge)?;
    for depth in [1, 16] {
        measure_hits(&edge, depth, timer)?;
    }
    measure_refill(&mut at_home, &mut at_edge, timer)
}

fn measure_times(home: &mut Connection, edge: &mut Connection, timer: &Timer<'_>) -> io::Result<()> {
    let (progress, mut times_ms) = (timer.begin("measuring misses and invalidations"), [Vec::new(), Vec::new()]);
    let ms_since = |began_ns: u64| (timer.now() - began_ns) as f64 / 1e6;
    for number in 0..SAMPLE_COUNT {
        let (key, began_ns) = (format!("e:{number}"), timer.now());
        edge.call(["GET", &key])?;
        times_ms[0].push(ms_since(began_ns));
        home.call(["SET", &key, VALUE])?;
        let began_ns = timer.now();
        // Unlike GET, it does not wait for the home.
        while edge.call(["MEMORY", "USAGE", &key])?.as_integer().is_some() {
            sleep(Duration::from_micros(200));
            timer.check()?;
        }
        times_ms[1].push(ms_since(began_ns));
        progress.set((number + 1) as f64 / SAMPLE_COUNT as f64);
    }
    for (what, mut times) in ["a miss", "an invalidation"].into_iter().zip(times_ms) {
        times.sort_unstable_by(f64::total_cmp);
        let [p50, p99] = [50, 99].map(|percent| times[times.len() * percent / 100]);
        print::line(format_args!("{what}: p50 {p50:.1} ms, p99 {p99:.1} ms"))?;
    }
    Ok(())
}

/// Compares the edge's CPU time for its home's keys with that for keys of its own, in alternating rounds.
fn measure_hits(edge: &Process, depth: usize, timer: &Timer<'_>) -> io::Result<()> {
    let connections = (0..CONNECTION_COUNT).map(|_| Connection::connect(edge.address(), TIMEOUT));
    let (mut connections, mut ratios) = (connections.collect::<Result<Vec<_>, _>>()?, Vec::new());
    let (progress, mut numbers) = (timer.begin("measuring hits"), (0..).map(|at: usize| at * 7919 % KEY_COUNT));
    for round in 0..CPU_ROUNDS {
        let mut cpu_ns = |prefix: &str| {
            let before_ns = cpu::process_ns(edge.pid())?;
            for _ in 0..TURNS_PER_ROUND {
                for connection in &mut connections {
                    numbers.by_ref().take(depth).for_each(|it| connection.send(["GET", &format!("{prefix}:{it}")]));
                    connection.flush()?;
                }
                connections.iter_mut().try_for_each(|it| (0..depth).try_for_each(|_| it.receive_raw().map(drop)))?;
            }
            io::Result::Ok((cpu::process_ns(edge.pid())? - before_ns) as f64)
        };
        ratios.push(cpu_ns("e")? / cpu_ns("l")?);
        progress.set((round + 1) as f64 / CPU_ROUNDS as f64);
        timer.check()?;
    }
    let ratio = median(&ratios).unwrap_or_default();
    print::line(format_args!("a hit, {depth} per pipeline: {ratio:.2} times the CPU of a local key"))
}

/// Breaks the link, and then reads every key four times, all at once.
fn measure_refill(home: &mut Connection, edge: &mut Connection, timer: &Timer<'_>) -> io::Result<()> {
    let reads = |home: &mut Connection| home.text(&["INFO", "stats"]).map(|it| info_field(&it, "keyspace_hits"));
    home.call(["CLIENT", "KILL", "TYPE", "normal", "SKIPME", "yes"])?;
    timer.until("the link is back", || Ok(edge.text(&["INFO", "origin"])?.contains("gaps=1")))?;
    let (before, began_ns) = (reads(home)?, timer.now());
    read_all(edge)?;
    let (count, seconds) = (reads(home)?.unwrap_or(0) - before.unwrap_or(0), (timer.now() - began_ns) as f64 / 1e9);
    print::line(format_args!(
        "after a broken link: {} reads of {KEY_COUNT} keys cost the home {count}, at {:.0} per second",
        4 * KEY_COUNT,
        count as f64 / seconds
    ))
}

fn read_all(edge: &mut Connection) -> io::Result<()> {
    let keys = Vec::from_iter((0..4 * KEY_COUNT).map(|at| format!("e:{}", at / 4)));
    for keys in keys.chunks(KEY_COUNT) {
        edge.call(std::iter::once("MGET").chain(keys.iter().map(String::as_str)).collect::<Vec<_>>())?;
    }
    Ok(())
}
