//! Pipelined access to many keys: preloading, and reading back the clients' keys after a fault.

use std::collections::HashMap;
use std::io;
use std::net::SocketAddr;
use std::time::Duration;

use client::{Connection, Value};
use harness::clock::Nanos;
use harness::cluster::shards::shard_of;
use harness::query::shown;

use super::history::Observed;
use super::run::Run;
use super::writer::number;

/// An upper bound on the memory that a preloaded key uses.
pub const ITEM_BYTES_MAX: u64 = 3 * VALUE_BYTES as u64;
const VALUE_BYTES: usize = 100;
/// During an election, a node holds requests for keys for up to 10 s.
const TIMEOUT: Duration = Duration::from_secs(12);
/// Requests per pipeline.
const PIPELINE: usize = 100;
/// The number of requests for preloaded keys that are built in memory at a time.
const BATCH: u64 = 50_000;

/// A command, its key, and any further arguments.
type Request = Vec<String>;

/// Reads every client key to reveal lost writes, and waits until all replies are checked.
pub fn read_all(run: &mut Run<'_>) -> io::Result<()> {
    run.await_checked()?;
    let (traffic, keys) = (run.traffic, run.history.keys());
    let requests: Vec<Request> = keys.iter().map(|(_, name)| vec!["GET".to_owned(), name.clone()]).collect();
    ask_primaries(run, &requests, 0, |at, node, sent, reply| {
        let shard = shard_of(client::key_slot(keys[at].1.as_bytes()), traffic.shard_count);
        traffic.note(shard, keys[at].0, node, sent, Observed::Read(number(reply)));
    })?;
    run.await_checked()?;
    run.history.forget_unused();
    Ok(())
}

/// Writes `count` keys that no client touches, and waits until all replicas have them.
pub fn preload(run: &mut Run<'_>, count: u64) -> io::Result<()> {
    for first in (0..count).step_by(BATCH as usize) {
        let keys = first..count.min(first + BATCH);
        let requests: Vec<Request> = keys.map(|key| vec!["SET".to_owned(), name_of(key), value_of(key)]).collect();
        ask_primaries(run, &requests, run.nodes.launch.group_size - 1, |_, _, _, _| {})?;
        run.idle()?;
    }
    Ok(())
}

/// Reads the preloaded keys. Each that is missing or has another value is a violation.
pub fn check_preloaded(run: &mut Run<'_>, count: u64) -> io::Result<()> {
    for first in (0..count).step_by(BATCH as usize) {
        let keys = first..count.min(first + BATCH);
        let requests: Vec<Request> = keys.map(|key| vec!["GET".to_owned(), name_of(key)]).collect();
        let mut wrong = Vec::new();
        ask_primaries(run, &requests, 0, |at, node, _, reply| {
            if *reply != Value::Bulk(value_of(first + at as u64).into()) {
                let what = if *reply == Value::Null { "no" } else { "a wrong" };
                wrong.push(format!("{node} has {what} value for {}", requests[at][1]));
            }
        })?;
        run.preloaded_checked += requests.len() as u64;
        run.history.findings.preloaded_wrong += wrong.len() as u64;
        wrong.into_iter().for_each(|text| run.history.findings.report_violation(text));
        run.idle()?;
    }
    Ok(())
}

fn name_of(key: u64) -> String {
    format!("preloaded:{key}")
}

fn value_of(key: u64) -> String {
    format!("{key:.<VALUE_BYTES$}")
}

/// Sends each request to its key's primary, retrying after errors, and waits for `copies` replicas. `take` receives the
/// request's index, the primary, the send time and the reply.
fn ask_primaries(
    run: &mut Run<'_>,
    requests: &[Request],
    copies: usize,
    mut take: impl FnMut(usize, SocketAddr, Nanos, &Value),
) -> io::Result<()> {
    let mut left: Vec<usize> = (0..requests.len()).collect();
    let mut last_error = String::new();
    let outcome = run.until("some keys are not served", |run| {
        let mut by_primary: HashMap<SocketAddr, Vec<usize>> = HashMap::new();
        for at in left.drain(..) {
            let primary = run.history.primary(client::key_slot(requests[at][1].as_bytes()));
            by_primary.entry(primary.ok_or_else(|| io::Error::other("a slot has no primary"))?).or_default().push(at);
        }
        for (node, indexes) in by_primary {
            let named = |error| io::Error::other(format!("{node} does not answer for its keys: {error}"));
            let mut connection = Connection::connect(node, TIMEOUT).map_err(named)?;
            for indexes in indexes.chunks(PIPELINE) {
                indexes.iter().for_each(|at| connection.send(&requests[*at]));
                let sent = run.traffic.clock.now();
                for at in indexes {
                    match connection.receive().map_err(named)? {
                        Value::Error(text) => {
                            last_error = format!(": {node} said {}", shown(&text));
                            left.push(*at);
                        }
                        reply => take(*at, node, sent, &reply),
                    }
                }
            }
            if copies > 0 {
                await_copies(run, &mut connection, copies)?;
            }
        }
        Ok(left.is_empty())
    });
    outcome.map_err(|error| io::Error::new(error.kind(), format!("{error}{last_error}")))
}

fn await_copies(run: &mut Run<'_>, connection: &mut Connection, copies: usize) -> io::Result<()> {
    run.until("replicas lack preloaded keys", |_| {
        connection.send(["WAIT", &copies.to_string(), "100"]);
        Ok(connection.receive()?.as_integer() >= Some(copies as i64))
    })
}
