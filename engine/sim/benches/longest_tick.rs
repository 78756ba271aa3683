//! Runs every command on large values, and reports the CPU time of its longest tick.
//!
//! Each command's slowest requests are repeated, and the median counts. The exit status is 1 if one exceeds the limit.

use std::collections::BTreeMap;
use std::process::ExitCode;
use std::sync::LazyLock;
use std::time::Instant;

use clap::Parser;
use pinion_sim::large::{self, LargeServer, Measured, Meter, Size};
use rustix::time::{ClockId, clock_gettime};
use server::heap::{self, Heap};

/// The server's allocator.
#[global_allocator]
static HEAP: Heap = Heap;

const LIMIT_NS: u64 = 1_000_000;
/// Besides a command's slowest request, those with a tick above this are repeated.
const REPEATED_NS: u64 = 700_000;

/// Reports the longest tick of each command on large values
#[derive(Parser)]
struct Options {
    /// The commands, such as `hgetall` [default: all]
    commands: Vec<String>,
    /// The elements of each collection
    #[arg(long, default_value_t = 1_000_000)]
    elements: usize,
    /// The length of each string
    #[arg(long, default_value_t = 100_000_000)]
    string_bytes: usize,
    /// With several cores, the keys belong to another core than the client
    #[arg(long, default_value_t = 1)]
    cores: usize,
    /// How often the slowest requests are repeated
    #[arg(long, default_value_t = 7)]
    rounds: usize,
    /// Passed by `cargo bench`
    #[arg(long, hide = true)]
    bench: bool,
}

#[expect(clippy::disallowed_methods, reason = "a bench reads the clock")]
fn main() -> ExitCode {
    static BEGAN: LazyLock<Instant> = LazyLock::new(Instant::now);
    let Options { commands, elements, string_bytes, cores, rounds, .. } = Options::parse();
    heap::trim_spares(4 << 30);
    let meter = Meter { read: cpu_ns, stopwatch: || 1 + BEGAN.elapsed().as_nanos() as u64, after_tick: return_pages };
    let mut server = LargeServer::new(cores.max(1), Size { elements, string_bytes }, meter);
    let is_chosen = |name: &str| commands.is_empty() || commands.iter().any(|it| it.eq_ignore_ascii_case(name));
    let mut all = large::run_all(&mut server, is_chosen, |value_type| eprintln!("running on {value_type:?}"));
    let (count, worst) = (all.len(), slowest_by_command(&all));
    all.retain(|it| {
        it.longest > REPEATED_NS || worst.get(&it.request.command).is_some_and(|worst| worst.longest == it.longest)
    });
    eprintln!("repeating {} requests", all.len());
    for measured in &mut all {
        let again = (0..rounds).filter_map(|_| server.measure(&measured.request, measured.value_type));
        let mut again: Vec<Measured> = again.collect();
        again.sort_by_key(|it| it.longest);
        *measured = again.get(again.len() / 2).unwrap_or(measured).clone();
    }
    let mut rows: Vec<Measured> = slowest_by_command(&all).into_values().collect();
    rows.sort_by_key(|it| it.longest);
    println!("longest ms  total ms  request");
    for Measured { request, value_type, longest, total } in &rows {
        println!("{:10.2} {:9.1}  {request} ({value_type:?})", *longest as f64 / 1e6, *total as f64 / 1e6);
    }
    let late_count = rows.iter().filter(|it| it.longest > LIMIT_NS).count();
    println!("{count} requests; {late_count} of {} commands have a tick above 1 ms of CPU", rows.len());
    ExitCode::from(u8::from(late_count > 0))
}

fn slowest_by_command(all: &[Measured]) -> BTreeMap<String, Measured> {
    let mut sorted = all.to_vec();
    sorted.sort_by_key(|it| it.longest);
    sorted.into_iter().map(|it| (it.request.command.clone(), it)).collect()
}

fn cpu_ns() -> u64 {
    let time = clock_gettime(ClockId::ThreadCPUTime);
    time.tv_sec as u64 * 1_000_000_000 + time.tv_nsec as u64
}

/// As a core's thread does between ticks.
fn return_pages() -> bool {
    heap::return_some();
    heap::unreturned_bytes() > 0
}
