//! The clients, and the two safety checks on what they were told.
//!
//! Each node has a writer that appends unique numbers to the same few lists, whether or not the node owns them. So a
//! node that wrongly believes that it owns a list acknowledges a write at once.

use std::collections::HashSet;
use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};

use client::{Connection, Error};

use super::network::NODES_MAX;
use super::node::REPLY_TIMEOUT;

/// The lists. Their slots are spread evenly.
pub const KEYS: [&str; 6] = ["k2", "k3", "k7", "k0", "k1", "k5"];
/// The pause between two rounds of a writer, and the timeout of WAIT in milliseconds.
const PAUSE: Duration = Duration::from_millis(50);
const WAIT_MS: &str = "100";
/// One round in this many is followed by evictions.
const DEMOTED_EVERY: u64 = 7;

/// An acknowledged write.
#[derive(Clone, Copy, Debug)]
struct Ack {
    key: usize,
    node: usize,
    number: u64,
    sent: Instant,
    received: Instant,
    /// When the first write was acknowledged since which this node has been the list's only writer without a refusal.
    serving_since: Instant,
    /// The write must survive.
    is_confirmed: bool,
}

#[derive(Default)]
struct Shared {
    acks: Mutex<Vec<Ack>>,
    addresses: Mutex<[Option<SocketAddr>; NODES_MAX]>,
    last_number: AtomicU64,
    is_over: AtomicBool,
    /// After some rounds, a writer evicts its lists to the SSD.
    demotes: bool,
}

/// The writers of all nodes. They stop on drop.
pub struct Writers {
    shared: Arc<Shared>,
    threads: [Option<JoinHandle<()>>; NODES_MAX],
    /// Writes are confirmed by WAIT, and not by `appendfsync always`.
    uses_wait: bool,
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().expect("no thread panics while it holds the lock")
}

impl Writers {
    pub fn new(uses_wait: bool, demotes: bool) -> Writers {
        Writers { shared: Arc::new(Shared { demotes, ..Shared::default() }), threads: Default::default(), uses_wait }
    }

    /// Starts a node's writer, or tells it the node's new address.
    pub fn aim(&mut self, node: usize, address: SocketAddr) {
        lock(&self.shared.addresses)[node] = Some(address);
        let (shared, uses_wait) = (Arc::clone(&self.shared), self.uses_wait);
        self.threads[node].get_or_insert_with(|| {
            thread::spawn(move || {
                while !shared.is_over.load(Ordering::Relaxed) {
                    let _ = write_until_error(&shared, node, uses_wait);
                    thread::sleep(PAUSE);
                }
            })
        });
    }

    /// The number of acknowledged writes.
    pub fn count(&self) -> u64 {
        lock(&self.shared.acks).len() as u64
    }

    /// Describes a list to which no write that was sent after `since` has been acknowledged.
    pub fn find_unserved(&self, since: Instant) -> Option<String> {
        let acks = lock(&self.shared.acks);
        let key = (0..KEYS.len()).find(|key| !acks.iter().rev().any(|ack| ack.key == *key && ack.sent > since))?;
        Some(format!("no node accepts writes to {}", KEYS[key]))
    }

    /// Describes a write that one node acknowledged while another was serving the same list.
    pub fn find_two_primaries(&self) -> Option<String> {
        let acks = lock(&self.shared.acks).clone();
        (0..KEYS.len()).find_map(|key| {
            let (inner, outer) = overlap(acks.iter().filter(|ack| ack.key == key))?;
            Some(format!(
                "node {} acknowledged a write to {} while node {} served it",
                inner.node, KEYS[key], outer.node
            ))
        })
    }

    /// Describes the confirmed writes that are missing from a list whose reading began at `read_at`.
    pub fn find_lost(&self, key: usize, numbers: &[u64], read_at: Instant) -> Option<String> {
        let (acks, present) = (lock(&self.shared.acks), numbers.iter().collect::<HashSet<_>>());
        let due = acks.iter().filter(|ack| ack.key == key && ack.is_confirmed && ack.received < read_at);
        let lost: Vec<&Ack> = due.filter(|ack| !present.contains(&ack.number)).collect();
        let (first, name) = (lost.first(), KEYS[key]);
        if present.len() < numbers.len() {
            return Some(format!("{name} has a write twice"));
        }
        first.map(|first| {
            let (count, seconds) = (lost.len(), (read_at - first.received).as_secs_f64());
            format!("{name} lacks {count} confirmed writes, the first from node {} {seconds:.1} s ago", first.node)
        })
    }
}

impl Drop for Writers {
    fn drop(&mut self) {
        self.shared.is_over.store(true, Ordering::Relaxed);
        self.threads.iter_mut().filter_map(Option::take).for_each(|thread| _ = thread.join());
    }
}

/// Among the writes to one list, finds one that happened entirely while another node was serving it, and a write that
/// the other node acknowledged afterwards.
fn overlap<'a>(acks: impl Iterator<Item = &'a Ack> + Clone) -> Option<(&'a Ack, &'a Ack)> {
    let mut last_of_runs: Vec<&Ack> = Vec::new();
    for ack in acks.clone() {
        last_of_runs.retain(|last| (last.node, last.serving_since) != (ack.node, ack.serving_since));
        last_of_runs.push(ack);
    }
    acks.into_iter().find_map(|inner| {
        let is_around = |outer: &&&Ack| outer.serving_since < inner.sent && inner.received < outer.sent;
        Some((inner, *last_of_runs.iter().filter(|outer| outer.node != inner.node).find(is_around)?))
    })
}

fn write_until_error(shared: &Shared, node: usize, uses_wait: bool) -> Result<(), Error> {
    let address = lock(&shared.addresses)[node].expect("a writer starts with an address");
    let mut connection = Connection::connect(address, REPLY_TIMEOUT)?;
    // By list: since when the node serves it, and its length after the last write.
    let mut runs: [Option<(Instant, i64)>; KEYS.len()] = Default::default();
    while !shared.is_over.load(Ordering::Relaxed) {
        let (first, sent) = (shared.last_number.fetch_add(KEYS.len() as u64, Ordering::Relaxed), Instant::now());
        for (number, key) in (first..).zip(KEYS) {
            connection.send(["RPUSH", key, &number.to_string()]);
        }
        let mut acks = Vec::new();
        for (key, run) in runs.iter_mut().enumerate() {
            let (length, received) = (connection.receive()?.as_integer(), Instant::now());
            let unbroken = run.filter(|(_, last)| Some(last + 1) == length);
            *run = length.map(|length| (unbroken.map_or(received, |(since, _)| since), length));
            let number = first + key as u64;
            let ack = |since| Ack { key, node, number, sent, received, serving_since: since, is_confirmed: !uses_wait };
            acks.extend(run.map(|(since, _)| ack(since)));
        }
        let waited = if uses_wait && !acks.is_empty() { Some(connection.call(["WAIT", "1", WAIT_MS])) } else { None };
        if waited.as_ref().is_some_and(|reply| reply.as_ref().is_ok_and(|count| count.as_integer() > Some(0))) {
            acks.iter_mut().for_each(|ack| ack.is_confirmed = true);
        }
        lock(&shared.acks).extend(acks);
        if let Some(Err(error)) = waited {
            return Err(error);
        }
        if shared.demotes && first % DEMOTED_EVERY == 0 {
            KEYS.iter().for_each(|key| connection.send(["PINION", "DEMOTE", key]));
            // Only a list's owner accepts this.
            KEYS.iter().try_for_each(|_| connection.receive().map(drop))?;
        }
        thread::sleep(PAUSE);
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_handover_is_told_from_two_primaries() {
        let start = Instant::now();
        let at = |ms| start + Duration::from_millis(ms);
        let ack = |(node, since, sent)| Ack {
            key: 0,
            node,
            number: sent,
            sent: at(sent),
            received: at(sent + 5),
            serving_since: at(since),
            is_confirmed: true,
        };
        let has_overlap = |acks: [(usize, u64, u64); 3]| overlap(acks.map(ack).iter()).is_some();
        assert!(has_overlap([(0, 5, 0), (1, 15, 10), (0, 5, 20)]));
        assert!(!has_overlap([(0, 5, 0), (1, 15, 10), (0, 25, 20)]), "the slot moved there and back");
        assert!(!has_overlap([(0, 5, 0), (1, 15, 10), (0, 5, 12)]), "the last two writes were concurrent");
    }

    #[test]
    fn every_third_of_the_slots_has_a_list() {
        let thirds = KEYS.map(|key| client::key_slot(key.as_bytes()) / (client::SLOT_COUNT / 3 + 1));
        assert!((0..3).all(|third| thirds.contains(&third)), "{thirds:?}");
    }
}
