//! `pinion-bench overload`: offers a server more than it can serve, and measures what other clients experience.
//!
//! ```text
//! senders:         | warm-up | peak: closed loop | overload: open loop | drain |
//! probes:   | idle                                                             | recovery |
//! ```

mod flood;
mod memory;
mod pool;
mod probe;
mod report;
mod sender;
pub mod totals;

use std::io;
use std::net::{Ipv4Addr, SocketAddr};
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::Duration;

use client::Connection;
use flood::Flood;
use harness::clock::{self, Clock};
use harness::host::{self, Machine};
use harness::launch::Launch;
use harness::process::Process;
use harness::progress::Progress;
use harness::query::Query as _;
use harness::stats::grouped;
use harness::{cpu, print};
use pool::Pool;
use report::Phases;

use crate::load::protocol::Protocol;
use crate::load::target::Target;
use crate::load::{self, RequestOptions};
use crate::rounds::check_stop;
use crate::servers;
use crate::servers::lock::MachineLock;

/// The GET probe reads this many keys in turn, so that it reaches all cores.
const PROBE_KEYS: usize = 256;

/// Flags of `pinion-bench overload`.
#[derive(clap::Args)]
#[command(mut_arg("ratio", |ratio| ratio.default_value("1:1")))]
#[command(mut_arg("keys", |keys| keys.default_value("2000000")))]
pub struct Options {
    #[command(flatten)]
    launch: Launch,
    /// Use the running server on this port of 127.0.0.1 instead of starting one. Its keys are overwritten
    #[arg(long, short, conflicts_with_all = ["server", "server_flags", "server_cores", "limit_mib"])]
    port: Option<u16>,
    /// Send PING and INFO to this port of 127.0.0.1, which the server must listen on [default: the server's port]
    #[arg(long, value_name = "PORT")]
    admin_port: Option<u16>,
    /// CPUs for the server, separated by commas [default: the first]
    #[arg(long, value_delimiter = ',', value_name = "CPUS")]
    server_cores: Vec<usize>,
    /// CPUs for the load, with one thread of senders each [default: the last]
    #[arg(long, value_delimiter = ',', value_name = "CPUS")]
    load_cores: Vec<usize>,
    /// Memory that the server may use, MiB; the default keys do not fit
    #[arg(long, default_value_t = 128)]
    limit_mib: u64,
    /// Connections of the senders
    #[arg(long, short, default_value_t = 100, value_parser = clap::value_parser!(u32).range(1..=60_000))]
    connections: u32,
    /// Requests that a sender writes together
    #[arg(long, short = 'P', default_value_t = 64, value_parser = clap::value_parser!(u32).range(1..=10_000))]
    pipeline: u32,
    #[command(flatten)]
    requests: RequestOptions,
    /// The offered rate, as a multiple of the peak
    #[arg(long, default_value_t = 2.0)]
    factor: f64,
    /// Seconds of overload
    #[arg(long, short, default_value_t = 60.0)]
    seconds: f64,
    /// Seconds for measuring the peak. The idle phase and the warm-up before it each take half as long
    #[arg(long, default_value_t = 5.0, value_name = "SECONDS")]
    peak_seconds: f64,
    /// Seconds for which the light clients continue after the senders have finished
    #[arg(long, default_value_t = 3.0, value_name = "SECONDS")]
    recovery_seconds: f64,
    /// During the overload, a sender reconnects when a request is unanswered for this long
    #[arg(long, value_name = "MS", value_parser = clap::value_parser!(u64).range(1..=3_600_000))]
    timeout_ms: Option<u64>,
    /// At the end, close the senders' connections instead of waiting for the remaining replies
    #[arg(long)]
    close_at_end: bool,
}

/// The server under test, and where the load runs.
struct Setup {
    /// The server and its number of cores, if we started it.
    own: Option<(Process, usize)>,
    target: Target,
    admin: Target,
    load_cpus: Vec<usize>,
}

/// Runs all phases and prints the report. Error replies and slowness are results; it fails if the server is gone.
pub fn run(options: &Options, stop: &AtomicBool) -> io::Result<()> {
    for seconds in [options.seconds, options.peak_seconds, options.recovery_seconds] {
        clock::seconds(seconds)?;
    }
    if !(options.factor.is_finite() && options.factor > 0.0) {
        return Err(io::Error::other("--factor must be a number above 0"));
    }
    let _turn = MachineLock::take(stop)?;
    let setup = Setup::new(options)?;
    host::pin_to(setup.load_cpus[0])?;
    let gets = prepare(options, &setup, stop)?;
    let pool = Pool::new(&options.requests.workload(), options.pipeline);
    let (clock, is_done) = (Clock::start(), AtomicBool::new(false));
    let (phases, probes, memory) = thread::scope(|scope| {
        let ping = scope.spawn(|| probe::run(&setup.admin, &[vec!["PING".to_owned()]], &clock, &is_done));
        let get = scope.spawn(|| probe::run(&setup.target, &gets, &clock, &is_done));
        let memory = scope.spawn(|| memory::watch(&setup.admin, setup.pid(), &is_done));
        let phases = run_phases(options, &setup, &pool, &clock, stop);
        is_done.store(true, Ordering::Relaxed);
        let probes = [("PING", ping), ("GET", get)].map(|(name, it)| (name, it.join().expect("probes do not panic")));
        (phases, probes, memory.join().expect("the sampler does not panic"))
    });
    check_stop(stop)?;
    print::line(format_args!("\n{}", report::describe(&phases?, &probes, &memory).trim_end()))?;
    setup.ping(&setup.target)
}

/// Fills the server, and returns the commands of the GET probe.
fn prepare(options: &Options, setup: &Setup, stop: &AtomicBool) -> io::Result<Vec<Vec<String>>> {
    setup.ping(&setup.target).and(setup.ping(&setup.admin))?;
    let workload = options.requests.workload();
    let requests = workload.mix();
    print::line(format_args!(
        "{} connections, pipeline {}, {} keys {}, {requests}, values {}; {} x the peak for {} s",
        options.connections,
        options.pipeline,
        grouped(workload.key_count),
        workload.popularity,
        workload.sizes,
        options.factor,
        options.seconds,
    ))?;
    if workload.commands.is_empty() || !workload.filling.is_empty() {
        load::fill_with(&setup.target, Protocol::Resp, &workload, stop)?;
    }
    let keys: Vec<String> = (0..PROBE_KEYS).map(|number| format!("{}probe:{number}", workload.key_prefix)).collect();
    let mut connection = Connection::new(setup.target.connect()?);
    keys.iter().try_for_each(|key| connection.query(&["SET", key, "value"], |_| Some(())))?;
    Ok(keys.into_iter().map(|key| vec!["GET".to_owned(), key]).collect())
}

fn run_phases(options: &Options, setup: &Setup, pool: &Pool, clock: &Clock, stop: &AtomicBool) -> io::Result<Phases> {
    let (peak_duration, idle_began_ns) = (clock::seconds(options.peak_seconds)?, clock.now());
    thread::sleep(peak_duration / 2);
    let idle = idle_began_ns..clock.now();
    let closed = Flood {
        target: &setup.target,
        pool,
        connections: options.connections as usize,
        cpus: &setup.load_cpus,
        rate: None,
        duration: peak_duration,
        timeout: None,
        closes_at_end: false,
    };
    Flood { duration: peak_duration / 2, ..closed }.run(clock, &Progress::new("warm-up"), stop)?;
    let cpu_ns = || setup.pid().and_then(|pid| cpu::process_ns(pid).ok());
    let (cpu_before, peak) = (cpu_ns(), closed.run(clock, &Progress::new("peak"), stop)?);
    let spent_ns = cpu_ns().zip(cpu_before).map(|(after, before)| after.saturating_sub(before));
    let available_ns = setup.own.as_ref().map(|(_, cores)| (clock.now() - peak.began_ns) * *cores as u64);
    let peak_server_share = spent_ns.zip(available_ns).map(|(spent, available)| spent as f64 / available as f64);
    if peak.totals.served == 0 {
        let example =
            peak.totals.errors.0.keys().next().map_or_else(String::new, |prefix| format!("; it replied {prefix}"));
        return Err(io::Error::other(format!("the server served no request in the closed loop{example}")));
    }
    let open = Flood {
        rate: Some(peak.per_second(peak.totals.served) * options.factor),
        duration: clock::seconds(options.seconds)?,
        timeout: options.timeout_ms.map(Duration::from_millis),
        closes_at_end: options.close_at_end,
        ..closed
    };
    let overload = open.run(clock, &Progress::new("overload"), stop)?;
    check_stop(stop)?;
    thread::sleep(clock::seconds(options.recovery_seconds)?);
    Ok(Phases { idle, peak, peak_server_share, overload })
}

impl Setup {
    /// Starts the server unless a port is given, and prints where everything runs.
    fn new(options: &Options) -> io::Result<Setup> {
        let allowed = host::allowed_cpus()?;
        let given_or = |given: &[usize], default: usize| if given.is_empty() { vec![default] } else { given.to_vec() };
        let load_cpus = given_or(&options.load_cores, allowed[allowed.len() - 1]);
        let loopback = |port: u16| Target::Tcp(SocketAddr::from((Ipv4Addr::LOCALHOST, port)));
        let (own, target, server) = match options.port {
            Some(port) => (None, loopback(port), loopback(port).to_string()),
            None => {
                let cpus = given_or(&options.server_cores, allowed[0]);
                let process = options.launch.start(&cpus, options.limit_mib)?;
                let shared = if cpus.iter().any(|cpu| load_cpus.contains(cpu)) { ", shared with the load" } else { "" };
                let server =
                    format!("{} on CPUs {}{shared}", servers::describe(&options.launch)?, host::cpu_list(&cpus));
                let target = Target::Tcp(process.address());
                (Some((process, cpus.len())), target, server)
            }
        };
        print::line(format_args!(
            "{}\n{server}; load on CPUs {}",
            Machine::read(allowed[0]),
            host::cpu_list(&load_cpus)
        ))?;
        Ok(Setup { own, admin: options.admin_port.map_or_else(|| target.clone(), loopback), target, load_cpus })
    }

    fn pid(&self) -> Option<u32> {
        self.own.as_ref().map(|(process, _)| process.pid())
    }

    /// Fails, with the end of our server's log, unless `target` answers.
    fn ping(&self, target: &Target) -> io::Result<()> {
        let answered = target.connect().and_then(|stream| Connection::new(stream).query(&["PING"], |_| Some(())));
        answered.map_err(|error| match &self.own {
            Some((process, _)) => io::Error::other(format!("{error}; the server's log ends: {}", process.log_tail())),
            None => error,
        })
    }
}
