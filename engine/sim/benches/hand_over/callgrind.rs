//! Counts each core's instructions with callgrind.
//!
//! ```text
//! bench --for each case--> valgrind --tool=callgrind bench --child --> warm-up, instrumentation on, measurement
//!       <-- the inclusive cost of one function per core, from callgrind's output file
//! ```
//!
//! Absent on purpose: hardware counters, which most virtual machines lack.

use std::collections::BTreeMap;
use std::hint::black_box;
use std::path::Path;
use std::process::{self, Command, Stdio};
use std::{env, fs};

use crate::case::{Case, Costs};

/// The most cores that can be told apart.
pub const CORES_MAX: usize = 64;

/// Symbols stay mangled, because only their hashes tell the instances of `core_frame` apart.
const OPTIONS: [&str; 5] =
    ["--tool=callgrind", "--quiet", "--instr-atstart=no", "--demangle=no", "--compress-strings=no"];

/// Callgrind counts `rep movsb` and `rep stosb` once per byte, so glibc is told to use its vector loops instead.
const GLIBC_TUNABLES: &str =
    "glibc.cpu.x86_rep_movsb_threshold=0x10000000:glibc.cpu.x86_rep_stosb_threshold=0x10000000";

type Frame = fn(&mut dyn FnMut());

macro_rules! frames {
    ($($high:literal)*) => { [$(frames!($high; 0 1 2 3 4 5 6 7)),*] };
    ($high:literal; $($low:literal)*) => { [$(core_frame::<{ $high * 8 + $low }>),*] };
}

const FRAMES: [[Frame; 8]; CORES_MAX / 8] = frames!(0 1 2 3 4 5 6 7);

/// Instructions per request of the whole server.
#[derive(Clone, Copy)]
pub struct Instructions {
    /// On all cores together.
    pub total: f64,
    /// On the busiest core.
    pub busiest: f64,
    /// On a replica's `pinion-follow` thread.
    pub follower: f64,
}

/// Runs `work`, and attributes its instructions to a core.
pub fn count_for_core(core: usize, work: &mut dyn FnMut()) {
    FRAMES[core / 8][core % 8](work);
}

/// Runs `work`, and attributes its instructions to the `pinion-follow` thread.
pub fn count_for_follower(work: &mut dyn FnMut()) {
    follower_frame(work);
}

/// Runs a case in a child process under callgrind, which writes its profile to `path`.
///
/// # Errors
/// A line that says why valgrind or the child has failed.
pub fn measure(case: Case, path: &Path) -> Result<(Costs, Instructions), String> {
    let Case { workload, core_count, depth, requests_per_core } = case;
    let arguments = format!("{} --child --cores {core_count} -P {depth} -n {requests_per_core}", workload.name());
    let output = Command::new("valgrind")
        .env("GLIBC_TUNABLES", GLIBC_TUNABLES)
        .args(OPTIONS)
        .arg(format!("--callgrind-out-file={}", path.display()))
        .arg(env::current_exe().map_err(|error| format!("cannot find this program: {error}"))?)
        .args(arguments.split(' '))
        .stderr(Stdio::inherit())
        .output()
        .map_err(|error| format!("cannot run valgrind: {error}; install it, or omit --instructions"))?;
    let numbers = Vec::from_iter(String::from_utf8_lossy(&output.stdout).split_whitespace().flat_map(str::parse));
    let (true, &[ns, hand_offs, loans, lenders]) = (output.status.success(), &numbers[..]) else {
        return Err(format!("`{arguments}` has failed under valgrind: {}", output.status));
    };
    let profile = fs::read_to_string(path).map_err(|error| format!("cannot read {}: {error}", path.display()))?;
    let cores = inclusive_costs(&profile, "core_frame");
    if cores.len() != core_count {
        return Err(format!("callgrind has counted {} of {core_count} cores; are the symbols stripped?", cores.len()));
    }
    let per_request = |count: u64| count as f64 / case.request_count() as f64;
    let instructions = Instructions {
        total: per_request(cores.iter().sum()),
        busiest: per_request(cores.into_iter().max().unwrap_or(0)),
        follower: per_request(inclusive_costs(&profile, "follower_frame").iter().sum()),
    };
    Ok((Costs { ns, hand_offs, loans, lenders }, instructions))
}

/// The child's side of `measure`.
pub fn run_as_child(case: Case) {
    let Costs { ns, hand_offs, loans, lenders } = case.run(start_instrumentation);
    println!("{ns} {hand_offs} {loans} {lenders}");
}

/// Makes callgrind count from now on. Until then the program runs many times faster.
fn start_instrumentation() {
    let mut vgdb = Command::new("vgdb");
    vgdb.arg(format!("--pid={}", process::id())).args(["--max-invoke-ms=0", "instrumentation", "on"]);
    let mut vgdb = vgdb.stdout(Stdio::null()).stderr(Stdio::null()).spawn().expect("vgdb comes with valgrind");
    // Valgrind looks for commands only while the program runs, so this must not block.
    while vgdb.try_wait().expect("vgdb is a child of this process").is_none() {}
    assert!(vgdb.wait().is_ok_and(|status| status.success()), "vgdb has reached callgrind");
}

/// The instructions of each function whose symbol contains `name`, including those of the functions that it calls.
fn inclusive_costs(profile: &str, name: &str) -> Vec<u64> {
    let (mut costs, mut function) = (BTreeMap::<&str, u64>::new(), "");
    for line in profile.lines() {
        if let Some(symbol) = line.strip_prefix("fn=") {
            // Callgrind appends the recursion depth after an apostrophe.
            function = symbol.split('\'').next().unwrap_or(symbol);
        } else if function.contains(name) && line.starts_with(|first: char| "+-*0123456789".contains(first)) {
            // A position, then the function's own cost there or, after `calls=`, the inclusive cost of that call.
            *costs.entry(function).or_default() += line.split(' ').nth(1).and_then(|it| it.parse().ok()).unwrap_or(0);
        }
    }
    costs.into_values().collect()
}

#[inline(never)]
fn core_frame<const CORE: usize>(work: &mut dyn FnMut()) {
    work();
    // Prevents a tail call, and the merging of the instances.
    black_box(CORE);
}

#[inline(never)]
fn follower_frame(work: &mut dyn FnMut()) {
    work();
    black_box(CORES_MAX);
}
