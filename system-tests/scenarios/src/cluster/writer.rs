//! A cluster client that writes the keys of one shard in turn, and finds their primary again after any fault.
//!
//! ```text
//!   SET key N GET or GETDEL key, GET another key of the slot, WAIT 1 --> primary
//!     -MOVED: follow it      error, no connection: try the next node      timeout: next node, with a new key
//! ```
//!
//! After a redirect it reloads the whole slot map, as cluster clients do, so one move causes one redirect.

use std::collections::HashMap;
use std::io;
use std::net::SocketAddr;
use std::thread;
use std::time::Duration;

use client::{Connection, Value};
use harness::clock::{Nanos, nanos};
use harness::cluster::map::{self, direct};
use harness::cluster::shards::{SLOT_COUNT, shard_of};
use harness::query::Query;

use super::history::{Event, KeyId, Observed, Write};
use super::traffic::Traffic;

/// Keys per client. The longer until a key is rewritten, the more lost writes are detected.
const KEYS: usize = 500;
/// Every Nth write is a delete. N is coprime with `KEYS`, so every key gets deleted eventually.
const DELETE_EVERY: usize = 17;
/// Timeout of a request to the primary.
const TIMEOUT: Duration = Duration::from_millis(250);
/// Timeout while searching for the primary.
const TIMEOUT_SEARCHING: Duration = Duration::from_millis(50);
const RETRY_EVERY: Duration = Duration::from_millis(3);
/// Retry interval during a planned change, and between nodes that redirect to each other.
const RETRY_EVERY_PLANNED: Duration = Duration::from_micros(250);
/// The maximum interval between writes to a shard whose handover pause is being measured (`Shared::watched`).
const WATCH_EVERY: Duration = Duration::from_millis(1);
/// The timeout argument of WAIT, in milliseconds.
const WAIT_MS: &str = "50";
/// How long WAIT is skipped after no replica acknowledged.
const WAIT_BACKOFF: Duration = Duration::from_secs(1);

struct Key {
    id: KeyId,
    name: String,
    last: Write,
}

/// One writing client.
pub struct Writer<'a> {
    traffic: &'a Traffic,
    shard: usize,
    /// Keys `KEYS / 2` apart share a slot.
    keys: Vec<Key>,
    /// Writes so far.
    count: usize,
    /// The last known primary of each slot.
    routes: Vec<SocketAddr>,
    node: SocketAddr,
    connections: HashMap<SocketAddr, Connection>,
    is_searching: bool,
    waits_from: Nanos,
}

/// The outcome of a write.
enum Outcome {
    /// Acknowledged at this time.
    Done(Nanos),
    /// Not executed; redirected to this node.
    Moved(SocketAddr),
    /// Not executed.
    Refused,
    /// May have been executed, or may still be.
    Unknown,
}

impl<'a> Writer<'a> {
    /// Creates client `number`. Clients are assigned to shards round-robin.
    pub fn new(traffic: &'a Traffic, number: usize, sends_wait: bool) -> Writer<'a> {
        let shard = number % traffic.shard_count;
        let tags = (0..).map(|salt: u64| format!("{{{number}.{salt}}}"));
        let tags =
            tags.filter(|tag| shard_of(client::key_slot(tag.as_bytes()), traffic.shard_count) == shard).take(KEYS / 2);
        let keys = tags.cycle().take(KEYS).map(|tag| open(traffic, &tag)).collect();
        let node = traffic.nodes[0];
        let (routes, connections) = (vec![node; SLOT_COUNT], HashMap::new());
        let waits_from = if sends_wait { 0 } else { Nanos::MAX };
        Writer { traffic, shard, keys, count: 0, routes, node, connections, is_searching: false, waits_from }
    }

    /// Writes once per `every` until the traffic ends. Writes missed during an outage are skipped.
    pub fn run(mut self, every: Duration) {
        let mut due = self.traffic.clock.now();
        while !self.traffic.is_over() {
            let now = self.traffic.clock.now();
            thread::sleep(Duration::from_nanos(due.saturating_sub(now)));
            let is_watched = self.traffic.shared().watched.contains(&self.shard);
            due = now.max(due) + nanos(if is_watched { every.min(WATCH_EVERY) } else { every });
            self.write();
        }
    }

    /// Writes the next key, retrying until it succeeds.
    fn write(&mut self) {
        self.count += 1;
        let (traffic, at) = (self.traffic, self.count % KEYS);
        let route = self.routes[usize::from(client::key_slot(self.keys[at].name.as_bytes()))];
        let began = traffic.clock.now();
        let mut deletes =
            self.count.is_multiple_of(DELETE_EVERY) && self.keys[at].last > 0 && traffic.shared().may_delete;
        if deletes {
            traffic.shared().events.push(Event::Deleting(self.keys[at].id, began));
        }
        let mut is_redirected = false;
        self.node = route;
        while !traffic.is_over() {
            match self.try_write(at, deletes).unwrap_or(Outcome::Unknown) {
                Outcome::Done(now) => {
                    self.is_searching = false;
                    if deletes {
                        self.keys[at] = open(traffic, &self.keys[at].name);
                    }
                    // A changed node counts as a redirect too: after a timeout, the client may have found the new
                    // primary without getting -MOVED.
                    if is_redirected || self.node != route {
                        traffic.note_redirect(now - began);
                        self.read_routes();
                    }
                    return;
                }
                Outcome::Moved(node) if node != self.node => {
                    if is_redirected {
                        thread::sleep(RETRY_EVERY_PLANNED);
                    }
                    (self.node, is_redirected) = (node, true);
                }
                Outcome::Moved(_) | Outcome::Refused => self.search(),
                Outcome::Unknown => {
                    self.connections.remove(&self.node);
                    traffic.shared().events.push(Event::Abandoned(self.keys[at].id));
                    (self.keys[at], deletes) = (open(traffic, &self.keys[at].name), false);
                    self.search();
                }
            }
        }
    }

    /// Moves to the next node after an error.
    fn search(&mut self) {
        let mut shared = self.traffic.shared();
        shared.pulse.errors += 1;
        let (member_count, is_planned) = (shared.member_count, shared.is_planned);
        drop(shared);
        self.is_searching = true;
        let at = self.traffic.nodes.iter().position(|node| *node == self.node).map_or(0, |at| at + 1);
        self.node = self.traffic.nodes[at % member_count];
        thread::sleep(if is_planned { RETRY_EVERY_PLANNED } else { RETRY_EVERY });
    }

    /// Reloads the slot map from the node that has just replied.
    fn read_routes(&mut self) {
        let Some(mut connection) = self.connections.remove(&self.node) else { return };
        let Ok(text) = connection.text(&["CLUSTER", "NODES"]) else { return };
        for member in map::parse(&text).unwrap_or_default() {
            member.each_slot().for_each(|slot| self.routes[usize::from(slot)] = member.address);
        }
        self.connections.insert(self.node, connection);
    }

    /// Sends the write to the current node. An error means that its outcome is unknown.
    fn try_write(&mut self, at: usize, deletes: bool) -> io::Result<Outcome> {
        let Writer { traffic, node, .. } = *self;
        let timeout = if self.is_searching { TIMEOUT_SEARCHING } else { TIMEOUT };
        let connection = match self.connections.remove(&node).map_or_else(|| Connection::connect(node, timeout), Ok) {
            Ok(connection) => self.connections.entry(node).or_insert(connection),
            Err(_) => return Ok(Outcome::Refused),
        };
        connection.stream().set_timeout(Some(timeout))?;
        let (other_id, other) = {
            let key = &self.keys[(at + KEYS / 2) % KEYS];
            (key.id, key.name.clone())
        };
        let key = &mut self.keys[at];
        let (write, sent) = (key.last + 1, traffic.clock.now());
        let waits = sent >= self.waits_from && !traffic.shared().is_planned;
        let value = write.to_string();
        let change: &[&str] = if deletes { &["GETDEL", &key.name] } else { &["SET", &key.name, &value, "GET"] };
        let observed = if deletes { Observed::Deleted } else { Observed::Written };
        let requests: [&[&str]; 3] = [change, &["GET", &other], &["WAIT", "1", WAIT_MS]];
        requests[..if waits { 3 } else { 2 }].iter().for_each(|args| connection.send(*args));
        let outcome = match connection.receive()? {
            Value::Error(text) => error_outcome(&text),
            before => {
                key.last = write;
                traffic.note(self.shard, key.id, node, sent, observed(write, number(&before)));
                Outcome::Done(traffic.clock.now())
            }
        };
        // From here on the outcome of the write is known.
        let copies = connection.receive().and_then(|reply| {
            if !matches!(reply, Value::Error(_)) {
                traffic.note(self.shard, other_id, node, sent, Observed::Read(number(&reply)));
            }
            Ok(waits && matches!(connection.receive()?, Value::Integer(1..)))
        });
        match copies {
            Ok(true) if matches!(outcome, Outcome::Done(_)) => {
                traffic.note(self.shard, key.id, node, sent, Observed::Replicated(write))
            }
            Ok(false) if waits => self.waits_from = traffic.clock.now() + nanos(WAIT_BACKOFF),
            Ok(_) => {}
            Err(_) => drop(self.connections.remove(&node)),
        }
        Ok(outcome)
    }
}

/// Creates an unused key in the slot of `sibling`.
fn open(traffic: &Traffic, sibling: &str) -> Key {
    let (id, name) = traffic.open_key(sibling);
    Key { id, name, last: 0 }
}

fn error_outcome(text: &[u8]) -> Outcome {
    let text = String::from_utf8_lossy(text);
    let node = text.strip_prefix("MOVED ").and_then(|rest| direct(rest.split(' ').nth(1)?));
    node.map_or(Outcome::Refused, Outcome::Moved)
}

/// The write number stored in a value; 0 for a missing key.
pub fn number(value: &Value) -> Write {
    match value {
        Value::Bulk(text) => std::str::from_utf8(text).ok().and_then(|text| text.parse().ok()).unwrap_or(Write::MAX),
        _ => 0,
    }
}
