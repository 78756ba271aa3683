//! The load generators of `compare`: our own, memtier_benchmark and redis-benchmark.
//!
//! An external generator supplies only request counts and latencies. The server's CPU time is read here, as for our own
//! generator, and divided by the completed requests. The generator's own rates are not used.

mod memtier;
mod redis_benchmark;

use std::net::SocketAddr;
use std::path::Path;
use std::sync::atomic::AtomicBool;
use std::time::Duration;
use std::{fs, io, thread};

use harness::clock::{Clock, Nanos, nanos};
use harness::cpu;
use harness::process::{Log, Process};
use harness::program::tied;

use crate::load::counters::Counters;
use crate::load::drive::{Load, Outcome};
use crate::load::protocol::Protocol;
use crate::load::target::Target;
use crate::load::workload::Workload;
use crate::rounds::check_stop;
use crate::servers::peer::locate;

/// A generator that runs this many times longer than planned, plus [`OVERRUN_MAX`], is taken to hang.
const SLOWDOWN_MAX: u32 = 20;
const OVERRUN_MAX: Duration = Duration::from_secs(30);
const POLL: Duration = Duration::from_millis(20);

/// The program that sends the requests.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub enum GeneratorKind {
    /// The built-in generator
    Pinion,
    /// memtier_benchmark
    Memtier,
    /// redis-benchmark: SETs, then as many GETs
    RedisBenchmark,
}

/// An installed external generator.
#[derive(Debug)]
pub struct External {
    tool: Tool,
    program: String,
}

/// What a comparison asks of a generator, apart from the requests.
pub struct Demands {
    /// The length of a round.
    pub seconds: f64,
    /// A fixed request rate is wanted.
    pub has_rate: bool,
    /// An arrival process was chosen.
    pub has_arrivals: bool,
}

#[derive(Clone, Copy, Debug)]
enum Tool {
    Memtier,
    RedisBenchmark,
}

/// What a generator reports about a run.
struct Completed {
    tally: Counters,
    elapsed_ns: Nanos,
}

impl External {
    /// Finds the generator at `program`, or on PATH. `None` for the built-in generator.
    pub fn find(kind: GeneratorKind, program: Option<&Path>) -> io::Result<Option<External>> {
        let tool = match (kind, program) {
            (GeneratorKind::Pinion, None) => return Ok(None),
            (GeneratorKind::Pinion, Some(_)) => {
                return Err(io::Error::other("--generator-program needs --generator memtier or redis-benchmark"));
            }
            (GeneratorKind::Memtier, _) => Tool::Memtier,
            (GeneratorKind::RedisBenchmark, _) => Tool::RedisBenchmark,
        };
        let missing = || match program {
            Some(path) => io::Error::other(format!("--generator-program {}: no such program", path.display())),
            None => io::Error::other(format!("no {} on PATH; give its path with --generator-program", tool.name())),
        };
        Ok(Some(External { tool, program: locate(program.unwrap_or(Path::new(tool.name()))).ok_or_else(missing)? }))
    }

    /// The program's usual name.
    pub fn name(&self) -> &'static str {
        self.tool.name()
    }

    /// Fails, naming the flag, if the generator cannot send this load.
    pub fn check(&self, workload: &Workload, demands: &Demands) -> io::Result<()> {
        let shared = [
            (!workload.commands.is_empty() || !workload.filling.is_empty(), "--command, --types or --scenarios"),
            (workload.keys_per_get > 1, "--keys-per-get"),
            (workload.ratio.deletes > 0, "DELs in --ratio"),
            (workload.sizes.min != workload.sizes.max || workload.sizes.min == 0, "empty or varying --value-bytes"),
            (workload.seed != Workload::default().seed, "--seed"),
            (demands.has_arrivals, "--arrivals"),
        ];
        let own = match self.tool {
            Tool::Memtier => memtier::unsupported(workload, demands),
            Tool::RedisBenchmark => redis_benchmark::unsupported(workload, demands),
        };
        match first_that_applies(shared).or(own) {
            None => Ok(()),
            Some(what) => Err(io::Error::other(format!("{} cannot be used with {what}", self.name()))),
        }
    }

    /// Whether it can load a server that has this protocol.
    pub fn speaks(&self, protocol: Protocol) -> bool {
        protocol == Protocol::Resp || matches!(self.tool, Tool::Memtier)
    }

    /// The width to which it pads the numbers in keys.
    pub fn key_digits(&self) -> usize {
        match self.tool {
            Tool::Memtier => 0,
            Tool::RedisBenchmark => redis_benchmark::KEY_DIGITS,
        }
    }

    /// Runs `load` on the calling thread's core for about `duration`. `rate_estimate` sizes the run of a generator that
    /// can only count requests.
    ///
    /// # Errors
    /// The generator failed, hung, or received an error reply.
    pub fn drive(
        &self,
        load: &Load<'_>,
        duration: Duration,
        rate_estimate: f64,
        stop: &AtomicBool,
    ) -> io::Result<Outcome> {
        let failed = |why: String| io::Error::other(format!("{}: {why}", self.name()));
        let (&Target::Tcp(address), Some(pid)) = (load.target, load.pid) else {
            unreachable!("`compare` starts its servers itself, on TCP ports");
        };
        let directory = tempfile::tempdir()?;
        let (json, mut command) = (directory.path().join("results.json"), tied(&self.program));
        command.args(match self.tool {
            Tool::Memtier => memtier::arguments(load, address, duration, &json),
            Tool::RedisBenchmark => redis_benchmark::arguments(load, address, rate_estimate * duration.as_secs_f64()),
        });
        let (cpu_before, usage_before) = (cpu::process_ns(pid)?, cpu::Usage::of(pid));
        let mut process = Process::spawn(&mut command, Log::Temporary)?;
        let (clock, limit) = (Clock::start(), duration * SLOWDOWN_MAX + OVERRUN_MAX);
        let pause = || {
            if clock.now() > nanos(limit) {
                return Err(io::Error::other(format!("the load generator did not finish within {limit:?}")));
            }
            thread::sleep(POLL);
            check_stop(stop)
        };
        // memtier_benchmark lingers for up to a second after its threads have ended, in which the idle server's timers
        // would count as the cost of requests.
        let mut had_workers = false;
        while process.exit_status().is_none() {
            let has_workers = matches!(self.tool, Tool::Memtier) && cpu::thread_count(process.pid()) > 1;
            if std::mem::replace(&mut had_workers, has_workers) && !has_workers {
                break;
            }
            pause()?;
        }
        let server_cpu_ns = cpu::process_ns(pid).ok().map(|after| after.saturating_sub(cpu_before));
        let server_usage = cpu::Usage::of(pid).since(&usage_before);
        while process.exit_status().is_none() {
            pause()?;
        }
        let (status, output) = (process.wait()?, process.log());
        if !status.success() {
            return Err(failed(format!("{status}: {}", complaint(&output))));
        }
        let completed = match self.tool {
            Tool::Memtier => memtier::parse(&output, &fs::read_to_string(&json).unwrap_or_default(), duration),
            Tool::RedisBenchmark => redis_benchmark::parse(&output),
        };
        let Completed { tally, elapsed_ns } = completed.map_err(failed)?;
        Ok(Outcome {
            tally,
            elapsed_ns,
            server_cpu_ns,
            server_usage,
            client_cpu_ns: 0,
            threads: 1,
            asked_rate: None,
            keys_per_get: 1,
        })
    }
}

impl Tool {
    fn name(self) -> &'static str {
        match self {
            Tool::Memtier => "memtier_benchmark",
            Tool::RedisBenchmark => "redis-benchmark",
        }
    }
}

fn first_that_applies<const N: usize>(cases: [(bool, &'static str); N]) -> Option<&'static str> {
    cases.into_iter().find_map(|(applies, text)| applies.then_some(text))
}

/// The flags for the server's address, which both programs share.
fn address_flags(address: SocketAddr) -> String {
    format!("-h {} -p {}", address.ip(), address.port())
}

/// The line that most likely explains a failure. A usage text may follow it.
fn complaint(output: &str) -> &str {
    let mut lines = output.split(['\r', '\n']).map(str::trim).filter(|line| !line.is_empty());
    let first = lines.clone().next().unwrap_or("no output");
    lines.find(|line| line.to_lowercase().contains("error") && !line.starts_with('-')).unwrap_or(first)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::compare::workloads;

    const PLAIN: Demands = Demands { seconds: 2.0, has_rate: false, has_arrivals: false };

    fn refusal(tool: Tool, flags: &str, demands: &Demands) -> String {
        let workload = workloads::parse(&format!("name:{flags}")).unwrap().1.workload();
        let checked = External { tool, program: String::new() }.check(&workload, demands);
        checked.err().map(|error| error.to_string()).unwrap_or_default()
    }

    #[test]
    fn a_load_that_a_generator_cannot_send_is_refused_by_its_flag() {
        for (tool, flags, demands, expected) in [
            (Tool::Memtier, "--command PING", PLAIN, "--command"),
            (Tool::Memtier, "-d 1-9", PLAIN, "--value-bytes"),
            (Tool::Memtier, "--distribution sequential", PLAIN, "--distribution"),
            (Tool::Memtier, "", Demands { seconds: 0.5, ..PLAIN }, "--seconds"),
            (Tool::Memtier, "", Demands { has_arrivals: true, ..PLAIN }, "--arrivals"),
            (Tool::RedisBenchmark, "", PLAIN, "--ratio"),
            (Tool::RedisBenchmark, "--ratio 1:1 --expire 5", PLAIN, "--expire"),
            (Tool::RedisBenchmark, "--ratio 1:1", Demands { has_rate: true, ..PLAIN }, "--rate"),
        ] {
            let text = refusal(tool, flags, &demands);
            assert!(text.starts_with(tool.name()) && text.contains(expected), "{flags}: {text}");
        }
        assert_eq!(refusal(Tool::Memtier, "--distribution zipf:1.2", &Demands { has_rate: true, ..PLAIN }), "");
        assert_eq!(refusal(Tool::RedisBenchmark, "--ratio 1:1 -d 4k", &Demands { seconds: 0.5, ..PLAIN }), "");
    }

    #[test]
    fn a_failure_is_explained_by_its_error_line() {
        assert_eq!(complaint("WARNING: x\n \rError from server: ERR no\n"), "Error from server: ERR no");
        assert_eq!(complaint("unknown option\nUsage:\n  --reconnect-on-error\n"), "unknown option");
        assert_eq!(complaint(""), "no output");
    }
}
