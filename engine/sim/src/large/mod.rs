//! Runs every command of the table on large values of every type, and measures the longest tick of each request.
//!
//! The caller chooses the measure: counted work for the test, CPU time for the benchmark.
//!
//! Invariant: the requests come from COMMAND DOCS, so a new command or option is included unless `SKIPPED` names it.
//!
//! Absent on purpose: the kernel's work, scripts and transactions, and requests with many arguments.

mod requests;
mod server;
mod values;

use client::Value;

pub use self::requests::Request;
pub use self::server::{LargeServer, Meter};
pub use self::values::{Size, ValueType};

/// The commands that would end the run or change the server for later ones, that need a migration, or that are tests.
const SKIPPED: [&str; 13] = [
    "pinion|export",
    "shutdown",
    "replicaof",
    "slaveof",
    "failover",
    "sync",
    "psync",
    "save",
    "bgsave",
    "bgrewriteaof",
    "client|pause",
    "pinion|move-shard",
    "pfselftest",
];

/// A request and the longest tick that it has caused.
#[derive(Clone, Debug)]
pub struct Measured {
    /// The request.
    pub request: Request,
    /// The type of the values at its keys.
    pub value_type: ValueType,
    /// The cost of the longest tick, in the meter's unit.
    pub longest: u64,
    /// The cost of all ticks.
    pub total: u64,
}

/// Runs the requests of the commands that `is_chosen`. Returns those that did not fail, and reports its progress.
pub fn run_all(
    server: &mut LargeServer,
    is_chosen: impl Fn(&str) -> bool,
    mut progress: impl FnMut(ValueType),
) -> Vec<Measured> {
    let docs = server.ask(&[b"COMMAND", b"DOCS"]);
    let mut requests = requests::of_commands(&docs, server.size().elements);
    requests.retain(|request| is_chosen(&request.command) && !SKIPPED.contains(&request.command.as_str()));
    let mut results = Vec::new();
    for value_type in ValueType::ALL {
        progress(value_type);
        let fits = |request: &&Request| request.has_keys() != (value_type == ValueType::Keys);
        results.extend(requests.iter().filter(fits).filter_map(|request| server.measure(request, value_type)));
    }
    results
}

/// True for the requests that are known to run at once: SORT that may read other keys, which cannot be shared in
/// advance, and a SET that compares digests on another core, which would cost every forwarded SET a test.
pub fn runs_at_once(request: &Request, core_count: usize) -> bool {
    let text = request.to_string();
    match request.command.as_str() {
        "sort" | "sort_ro" => text.contains(" GET ") || text.contains(" BY "),
        "set" => core_count > 1 && text.contains(" IFD"),
        _ => false,
    }
}

/// The entries of a map in RESP2.
fn entries(map: &Value) -> impl Iterator<Item = (&str, &Value)> {
    map.items().chunks_exact(2).filter_map(|pair| Some((pair[0].as_str()?, &pair[1])))
}
