//! `pinion-tune jitter`: measures on each CPU how late a thread wakes, with normal and with real-time priority.
//!
//! What only the normal thread suffers comes from other threads. What both suffer comes from interrupts, idle states,
//! the firmware or a hypervisor.

use std::collections::BTreeSet;
use std::fmt::Write;
use std::num::NonZeroU64;
use std::thread;
use std::time::{Duration, Instant};

use hdrhistogram::Histogram;
use indicatif::ProgressBar;
use rustix::thread::{CpuSet, sched_getaffinity, sched_setaffinity, set_current_timer_slack};
use serde::{Deserialize, Serialize};
use uring::scheduler::set_realtime_priority;

use crate::tree::Tree;
use crate::words::print;

/// Each sleep lasts long enough for a CPU to enter a deep idle state.
const SLEEP: Duration = Duration::from_micros(500);
/// The priority that is measured, and that a plan proposes.
pub const PRIORITY: u8 = 10;
/// A p99.9 above this matters to a server.
const DELAY_US_MIN: u64 = 100;
/// The slowest exit from an idle state that a plan allows.
pub const IDLE_EXIT_US_MAX: u64 = 10;

/// Flags of the subcommand.
#[derive(Debug, clap::Args)]
pub struct Args {
    /// How long to measure. Do it while the host's other programs run, and Pinion does not
    #[arg(long, default_value_t = 10, value_parser = clap::value_parser!(u64).range(1..=3600))]
    seconds: u64,
    /// Print JSON, for `pinion-tune plan --jitter`
    #[arg(long)]
    json: bool,
}

/// The measurements of a host.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct Jitter {
    /// Each CPU that the process may use.
    pub cpus: Vec<CpuJitter>,
}

/// The measurements of one CPU.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct CpuJitter {
    /// Its number.
    pub cpu: usize,
    /// With normal priority.
    pub normal: Delays,
    /// With real-time priority, if the process may use that.
    pub realtime: Option<Delays>,
    /// The exit latency of its deepest idle state, if the kernel reports any.
    pub idle_exit_us: Option<u64>,
}

/// How late wake-ups were.
#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize)]
pub struct Delays {
    /// The median.
    pub p50_us: u64,
    /// The 99.9th percentile.
    pub p999_us: u64,
    /// The worst.
    pub max_us: u64,
}

impl CpuJitter {
    /// The delays that no priority avoids.
    fn least(&self) -> Delays {
        self.realtime.unwrap_or(self.normal)
    }
}

impl Jitter {
    /// The CPUs whose p99.9 is more than three times the usual.
    pub fn noisy_cpus(&self) -> BTreeSet<usize> {
        let usual_us = self.median(|cpu| Some(cpu.least().p999_us)).unwrap_or(0);
        self.cpus.iter().filter(|it| it.least().p999_us > (3 * usual_us).max(DELAY_US_MIN)).map(|it| it.cpu).collect()
    }

    /// The p99.9 with normal and with real-time priority, on the worst of the CPUs where that at least halves it.
    pub fn gain_of_priority(&self) -> Option<[u64; 2]> {
        let both = self.cpus.iter().filter_map(|cpu| Some([cpu.normal.p999_us, cpu.realtime?.p999_us]));
        both.filter(|[normal_us, realtime_us]| *normal_us > (2 * realtime_us).max(DELAY_US_MIN)).max()
    }

    /// The usual median delay, if deep idle states can explain it.
    pub fn cost_of_idle_states(&self) -> Option<u64> {
        self.median(|cpu| cpu.idle_exit_us).filter(|us| *us > IDLE_EXIT_US_MAX)?;
        self.median(|cpu| Some(cpu.least().p50_us)).filter(|us| *us > IDLE_EXIT_US_MAX)
    }

    fn median(&self, figure: fn(&CpuJitter) -> Option<u64>) -> Option<u64> {
        let mut figures = Vec::from_iter(self.cpus.iter().filter_map(figure));
        figures.sort_unstable();
        figures.get(figures.len().checked_sub(1)? / 2).copied()
    }

    fn text(&self) -> String {
        let mut text = format!(
            "Wake-up delay in µs\n{:>4} {:>29} {:>29}\n",
            "CPU", "normal: p50   p99.9     max", "real-time: p50   p99.9     max"
        );
        let cells = |it: Delays| format!("{:>13} {:>7} {:>7}", it.p50_us, it.p999_us, it.max_us);
        let noisy = self.noisy_cpus();
        for CpuJitter { cpu, normal, realtime, .. } in &self.cpus {
            let (realtime, mark) =
                (realtime.map_or("not permitted".to_owned(), cells), if noisy.contains(cpu) { "  noisy" } else { "" });
            writeln!(text, "{cpu:>4} {} {realtime:>30}{mark}", cells(*normal)).expect("a string takes all");
        }
        text + "\n`pinion-tune jitter --json > FILE` and `pinion-tune plan --jitter FILE` plan against these delays.\n"
    }
}

/// Measures all CPUs at once, and prints the result.
///
/// # Errors
/// One line if a thread cannot run on its CPU.
pub fn run(args: &Args) -> Result<(), String> {
    let allowed = sched_getaffinity(None).map_err(|error| format!("cannot read the CPUs of this process: {error}"))?;
    let (progress, length) = (ProgressBar::new(args.seconds), Duration::from_secs(args.seconds));
    let cpus = thread::scope(|scope| {
        let cpus = (0..CpuSet::MAX_CPU).filter(|cpu| allowed.is_set(*cpu));
        let threads = Vec::from_iter(cpus.map(|cpu| scope.spawn(move || measure(cpu, length))));
        for _ in 0..args.seconds {
            thread::sleep(Duration::from_secs(1));
            progress.inc(1);
        }
        threads.into_iter().map(|thread| thread.join().expect("it does not panic")).collect::<Result<_, _>>()
    });
    progress.finish_and_clear();
    let jitter = Jitter { cpus: cpus? };
    print(&if args.json {
        serde_json::to_string_pretty(&jitter).map_err(|it| it.to_string())? + "\n"
    } else {
        jitter.text()
    })
}

/// The two priorities take turns, so that both see the same load.
#[expect(clippy::disallowed_methods, reason = "it measures time")]
fn measure(cpu: usize, length: Duration) -> Result<CpuJitter, String> {
    const WAKES_PER_TURN: usize = 100;
    let mut only = CpuSet::new();
    only.set(cpu);
    sched_setaffinity(None, &only).map_err(|error| format!("cannot run on CPU {cpu}: {error}"))?;
    // Otherwise the kernel delays each timer of a normal thread by up to 50 us on purpose.
    let _ = set_current_timer_slack(NonZeroU64::new(1));
    let (began, mut histograms) =
        (Instant::now(), [0, 1].map(|_| Histogram::<u64>::new(2).expect("2 digits are valid")));
    for turn in (0..2).cycle().take_while(|_| began.elapsed() < length) {
        let is_realtime = turn == 1 && set_realtime_priority(0, PRIORITY).is_ok();
        for _ in 0..WAKES_PER_TURN {
            let asleep = Instant::now();
            thread::sleep(SLEEP);
            histograms[usize::from(is_realtime)] += asleep.elapsed().saturating_sub(SLEEP).as_micros() as u64;
        }
        let _ = set_realtime_priority(0, 0).map(|()| set_current_timer_slack(NonZeroU64::new(1)));
    }
    let delays = |it: &Histogram<u64>| Delays {
        p50_us: it.value_at_quantile(0.5),
        p999_us: it.value_at_quantile(0.999),
        max_us: it.max(),
    };
    let (tree, states) = (Tree::directory("/".as_ref()), format!("sys/devices/system/cpu/cpu{cpu}/cpuidle"));
    let idle_exit_us =
        tree.names(&states).iter().filter_map(|state| tree.number(&format!("{states}/{state}/latency"))).max();
    let [normal, realtime] = &histograms;
    Ok(CpuJitter {
        cpu,
        normal: delays(normal),
        realtime: (!realtime.is_empty()).then(|| delays(realtime)),
        idle_exit_us,
    })
}
