//! Concurrent clients, which increment their own counters on the primary and read them back while an action runs.
//!
//! An increment that is lost or applied twice makes its counter *jump*. The clients only record jumps and errors. The
//! action declares those that it may cause, and any other fails the seed when the action is over.
//!
//! Invariants
//! - The counters are not in the model, because their writes have no place in its total order.
//! - The writes during one action stay far below the replication backlog.
//!
//! Absent on purpose: a floor. Where a stop may lose any acknowledged write, a counter may lose all of them.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Barrier, RwLock, RwLockWriteGuard};
use std::time::Duration;
use std::{io, mem, thread};

use harness::check::{Check, Outcome};

use super::client::{Client, Reply};
use super::node::Node;
use super::run::Run;

/// The start of the counters' keys.
pub const PREFIX: &str = "concurrent:";
/// The error that is recorded for a connection that fails.
pub const DISCONNECTED: &str = "a failed connection";
const CLIENT_COUNT: usize = 3;
const COUNTERS_PER_CLIENT: usize = 8;
/// The rounds of one client during one action. A round increments each of its counters.
const ROUNDS_MAX: usize = 500;
const ROUND_PAUSE: Duration = Duration::from_millis(5);

/// The clients of a seed.
pub struct Clients {
    pub target: Target,
    /// Empty in a seed without concurrent clients.
    counters: Vec<Counter>,
    /// The starts of the errors that the running action may cause.
    expected_errors: Vec<&'static str>,
    /// How often the running action may have lost acknowledged writes.
    loss_count: usize,
}

/// The primary's addresses. A client holds the read lock during a round.
#[derive(Clone)]
pub struct Target(Arc<RwLock<[SocketAddr; 2]>>);

impl Target {
    /// Waits for the rounds in progress, and keeps the clients idle until the guard is dropped.
    pub fn pause(&self) -> RwLockWriteGuard<'_, [SocketAddr; 2]> {
        self.0.write().expect("no thread panics while it holds the lock")
    }
}

impl Clients {
    /// Starts nothing.
    pub fn new(are_wanted: bool, primary: [SocketAddr; 2]) -> Clients {
        let count = if are_wanted { CLIENT_COUNT * COUNTERS_PER_CLIENT } else { 0 };
        let counters = (0..count).map(|index| Counter { key: format!("{PREFIX}{index}"), ..Counter::default() });
        let target = Target(Arc::new(RwLock::new(primary)));
        Clients { target, counters: counters.collect(), expected_errors: Vec::new(), loss_count: 0 }
    }

    /// Declares that the running action may cause errors that start with these texts.
    pub fn allow_errors(&mut self, errors: &[&'static str]) {
        self.expected_errors.extend(errors);
    }

    /// Declares that the running action may lose acknowledged writes once more.
    pub fn allow_loss(&mut self) {
        self.loss_count += 1;
    }
}

/// Performs an action while the seed's concurrent clients write, and then checks what they have seen.
pub fn during<'a>(run: &mut Run<'a>, action: impl FnOnce(&mut Run<'a>) -> Outcome) -> Outcome {
    if !run.settings.has_clients {
        return action(run);
    }
    (run.clients.expected_errors, run.clients.loss_count) = (Vec::from_iter(run.had_full_disk.then_some("MISCONF")), 0);
    let mut counters = mem::take(&mut run.clients.counters);
    let (target, timeout) = (run.clients.target.clone(), run.host.timeout());
    let shared = Shared { target, timeout, started: Barrier::new(CLIENT_COUNT + 1), is_over: AtomicBool::new(false) };
    let (outcome, errors) = thread::scope(|scope| {
        let clients = counters.chunks_mut(COUNTERS_PER_CLIENT).map(|own| scope.spawn(|| write(&shared, own)));
        let clients = Vec::from_iter(clients);
        shared.started.wait();
        let outcome = action(run);
        shared.is_over.store(true, Ordering::Relaxed);
        (outcome, Vec::from_iter(clients.into_iter().flat_map(|client| client.join().expect("clients do not panic"))))
    });
    outcome?;
    let is_expected = |error: &&String| run.clients.expected_errors.iter().any(|start| error.starts_with(start));
    if let Some(error) = errors.iter().find(|error| !is_expected(error)) {
        return Err(run.primary().refusal("a concurrent client", error));
    }
    for (counter, reply) in counters.iter_mut().zip(read(run.primary())?) {
        counter.observe(number(&reply));
        if let Some((from, to)) = counter.take_wrong_jump(run.clients.loss_count) {
            return Err(Check::WrongData.violated(format!("{} has jumped from {from} to {to}", counter.key)));
        }
    }
    run.clients.counters = counters;
    Ok(())
}

/// Checks that a replica that has caught up has the same counters as its primary. The clients must be paused.
pub fn compare(primary: &mut Node, replica: &mut Node) -> Outcome {
    let (ahead, behind) = (read(primary)?, read(replica)?);
    let Some(index) = ahead.iter().zip(&behind).position(|(wanted, found)| wanted != found) else { return Ok(()) };
    let what = format!("has {PREFIX}{index} at {:?}, and its primary at {:?}", behind[index], ahead[index]);
    Err(replica.violation(Check::ReplicaDiffers, &what))
}

/// What the clients of one action share.
struct Shared {
    target: Target,
    timeout: Duration,
    /// Passed once each client has finished a round.
    started: Barrier,
    is_over: AtomicBool,
}

/// What a client knows about one of its keys. A missing key counts as 0.
#[derive(Default)]
struct Counter {
    key: String,
    value: u64,
    /// The increments since `value` was seen whose replies were lost.
    in_doubt: u64,
    /// The highest value that it can ever have had.
    value_max: u64,
    /// For each jump during this action: the old value, the new value, and `value_max` at the time.
    jumps: Vec<(u64, u64, u64)>,
}

impl Counter {
    fn observe(&mut self, found: u64) {
        self.value_max = self.value_max.max(self.value + self.in_doubt);
        if !(self.value..=self.value + self.in_doubt).contains(&found) {
            self.jumps.push((self.value, found, self.value_max));
        }
        (self.value, self.in_doubt) = (found, 0);
    }

    /// Forgets the jumps, and returns one that `loss_count` losses of data do not explain.
    fn take_wrong_jump(&mut self, loss_count: usize) -> Option<(u64, u64)> {
        let mut jumps = mem::take(&mut self.jumps).into_iter().enumerate();
        jumps.find_map(|(index, (from, to, value_max))| (index >= loss_count || to > value_max).then_some((from, to)))
    }
}

/// Runs one client until the action is over. Returns the errors that it got.
fn write(shared: &Shared, counters: &mut [Counter]) -> BTreeSet<String> {
    let (mut errors, mut connection, mut round_count) = (BTreeSet::new(), None, 0);
    let mut started = Some(&shared.started);
    while round_count < ROUNDS_MAX && !shared.is_over.load(Ordering::Relaxed) {
        match round(shared, &mut connection, counters) {
            Ok(None) => round_count += 1,
            Ok(Some(error)) => drop(errors.insert(error)),
            Err(error) => drop(errors.insert(format!("{DISCONNECTED} ({error})"))),
        }
        if let Some(barrier) = started.take() {
            barrier.wait();
        }
        thread::sleep(ROUND_PAUSE);
    }
    errors
}

/// Increments each counter and reads it back, up to the first error reply. A connection that fails is dropped.
fn round(
    shared: &Shared,
    connection: &mut Option<(SocketAddr, Client)>,
    counters: &mut [Counter],
) -> io::Result<Option<String>> {
    let target = shared.target.0.read().expect("no thread panics while it holds the lock");
    let mut client = match connection.take() {
        Some((address, client)) if address == target[0] => client,
        _ => Client::connect(target[0], target[1], shared.timeout)?,
    };
    let mut error = None;
    for counter in counters {
        error = increment(&mut client, counter)?.error().map(str::to_owned);
        if error.is_some() {
            break;
        }
    }
    *connection = Some((target[0], client));
    Ok(error)
}

/// INCR, and then GET unless INCR is refused. Returns the last reply.
fn increment(client: &mut Client, counter: &mut Counter) -> io::Result<Reply> {
    let replies = client.pipeline(&[vec!["INCR", &counter.key]]);
    let reply = replies.inspect_err(|_| counter.in_doubt += 1)?.remove(0);
    if reply.error().is_some() {
        return Ok(reply);
    }
    counter.observe(number(&reply).saturating_sub(1));
    counter.value += 1;
    let reply = client.pipeline(&[vec!["GET", &counter.key]])?.remove(0);
    if reply.error().is_none() {
        counter.observe(number(&reply));
    }
    Ok(reply)
}

/// The values of all counters on a node.
fn read(node: &mut Node) -> Outcome<Vec<Reply>> {
    let keys = Vec::from_iter((0..CLIENT_COUNT * COUNTERS_PER_CLIENT).map(|index| format!("{PREFIX}{index}")));
    node.call(&["SELECT", "0"])?;
    Ok(node.call(&Vec::from_iter(["MGET"].into_iter().chain(keys.iter().map(String::as_str))))?.items().to_vec())
}

/// The counter in a reply. Anything but a number or a missing value becomes a number that no counter reaches.
fn number(reply: &Reply) -> u64 {
    if *reply == Reply::Null { 0 } else { reply.text().parse().unwrap_or(u32::MAX).into() }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_counter_may_jump_only_once_per_loss_and_only_to_a_value_that_it_had() {
        let cases: [(u64, &[u64], usize, bool); 8] = [
            (0, &[5, 5], 0, true),
            (1, &[6], 0, true),
            (1, &[5, 6], 0, false),
            (0, &[4], 0, false),
            (0, &[4], 1, true),
            (0, &[4, 0], 1, false),
            (0, &[0, 5], 2, true),
            (1, &[7], 1, false),
        ];
        for (in_doubt, reads, loss_count, is_right) in cases {
            let mut counter = Counter { value: 5, in_doubt, ..Counter::default() };
            reads.iter().for_each(|found| counter.observe(*found));
            assert_eq!(counter.take_wrong_jump(loss_count).is_none(), is_right, "{in_doubt} {reads:?} {loss_count}");
        }
    }
}
