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

/// The requests of all commands that are not skipped, with the type of their values. They are ordered by type, and
/// then by command.
pub fn all_requests(server: &mut LargeServer) -> Vec<(ValueType, Request)> {
    let docs = server.ask(&[b"COMMAND", b"DOCS"]);
    let mut requests = requests::of_commands(&docs, server.size().elements);
    requests.retain(|request| !SKIPPED.contains(&request.command.as_str()));
    let all = ValueType::all().flat_map(|kind| requests.iter().map(move |request| (kind, request.clone())));
    all.filter(|(kind, request)| request.has_keys() != (*kind == ValueType::Keys)).collect()
}

/// The flags of a command, as COMMAND INFO has them.
pub fn flags_of(server: &mut LargeServer, command: &str) -> Vec<String> {
    let info = server.ask(&[b"COMMAND", b"INFO", command.as_bytes()]);
    info.items()[0].items()[2].items().iter().filter_map(|flag| flag.as_str().map(str::to_owned)).collect()
}

/// True for the request that is known to run at once: a SET that compares digests on another core, which would cost
/// every forwarded SET a test.
pub fn runs_at_once(request: &Request, core_count: usize) -> bool {
    core_count > 1 && request.command == "set" && request.to_string().contains(" IFD")
}

/// The entries of a map in RESP2.
fn entries(map: &Value) -> impl Iterator<Item = (&str, &Value)> {
    map.items().as_chunks().0.iter().filter_map(|[name, value]| Some((name.as_str()?, value)))
}
