//! Runs every command on large values, and reports the CPU time of its longest tick.
//!
//! A request with a tick above the limit is repeated, and the median counts. The exit status is 1 if that is above too.

#![forbid(unsafe_code)]

use std::process::ExitCode;
use std::sync::LazyLock;
use std::time::Instant;

use clap::Parser;
use pinion_sim::large::{self, LargeServer, Measured, Meter, Request, Size, ValueType};
use reactor::heap::{self, Heap};
use rustix::time::{ClockId, clock_gettime};

/// The server's allocator.
#[global_allocator]
static HEAP: Heap = Heap;

const LIMIT_NS: u64 = 1_000_000;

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
    /// The most runs of a request whose first exceeds the limit
    #[arg(long, default_value_t = 7)]
    rounds: usize,
}

#[expect(clippy::disallowed_methods, reason = "a bench reads the clock")]
fn main() -> ExitCode {
    static BEGAN: LazyLock<Instant> = LazyLock::new(Instant::now);
    let Options { commands, elements, string_bytes, cores, rounds } = Options::parse();
    heap::trim_spares(4 << 30, 0);
    let meter = Meter { read: cpu_ns, stopwatch: || 1 + BEGAN.elapsed().as_nanos() as u64, after_tick: return_pages };
    let mut server = LargeServer::new(cores.max(1), Size { elements, string_bytes }, meter);
    let is_chosen = |name: &str| commands.is_empty() || commands.iter().any(|it| it.eq_ignore_ascii_case(name));
    let mut requests = large::all_requests(&mut server);
    requests.retain(|(_, request)| is_chosen(&request.command));
    let (mut tried_count, mut count, mut late_count) = (0, 0, 0);
    println!("done  longest ms  total ms  each command's slowest request");
    for group in requests.chunk_by(|a, b| (a.0, &a.1.command) == (b.0, &b.1.command)) {
        let all =
            Vec::from_iter(group.iter().filter_map(|(kind, request)| measure(&mut server, request, *kind, rounds)));
        (tried_count, count) = (tried_count + group.len(), count + all.len());
        late_count += all.iter().filter(|it| it.longest > LIMIT_NS).count();
        if let Some(Measured { request, value_type, longest, total }) = all.iter().max_by_key(|it| it.longest) {
            let (percent, [longest, total]) =
                (100 * tried_count / requests.len(), [*longest, *total].map(|ns| ns as f64 / 1e6));
            println!("{percent:3}% {longest:11.2} {total:9.1}  {request} ({value_type:?})");
        }
    }
    println!("{late_count} of {count} requests have a tick above 1 ms of CPU");
    ExitCode::from(u8::from(late_count > 0))
}

/// The first run if it is within the limit. Otherwise the median, once more than half of the rounds agree.
fn measure(server: &mut LargeServer, request: &Request, value_type: ValueType, rounds: usize) -> Option<Measured> {
    let mut runs = vec![server.measure(request, value_type)?];
    while runs[0].longest > LIMIT_NS {
        let late_count = runs.iter().filter(|it| it.longest > LIMIT_NS).count();
        if late_count.max(runs.len() - late_count) > rounds / 2 {
            break;
        }
        let Some(run) = server.measure(request, value_type) else { break };
        runs.push(run);
    }
    runs.sort_by_key(|it| it.longest);
    Some(runs.swap_remove(runs.len() / 2))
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
