//! Finds free ports for nodes, which bind them again after each restart.
//!
//! Invariant: the ports are outside the ephemeral range. Otherwise an outgoing connection could take a dead node's
//! port, or a client looking for that node could connect to itself.

use std::collections::BTreeSet;
use std::fs;
use std::io;
use std::net::{Ipv4Addr, TcpListener};
use std::sync::Mutex;

use rand::RngExt;
use rand::rngs::StdRng;

/// Lower ports are left to well-known services.
const FIRST: u16 = 10_000;
/// The default start of Linux's ephemeral port range.
const OUTGOING: u16 = 32_768;
const TRIES_MAX: usize = 10_000;

/// Ports that this process has handed out. Tests run in parallel, and a stopped node does not hold its port.
static TAKEN: Mutex<BTreeSet<u16>> = Mutex::new(BTreeSet::new());

/// Returns `count` distinct unused ports that no earlier call has returned.
pub fn free(count: usize, rng: &mut StdRng) -> io::Result<Vec<u16>> {
    let range = fs::read_to_string("/proc/sys/net/ipv4/ip_local_port_range").unwrap_or_default();
    let outgoing = range.split_whitespace().next().and_then(|first| first.parse().ok()).unwrap_or(OUTGOING);
    // On some hosts the ephemeral range covers nearly all ports.
    let end = if outgoing > FIRST + FIRST / 10 { outgoing } else { u16::MAX };
    let mut listeners: Vec<(u16, TcpListener)> = Vec::new();
    for _ in 0..TRIES_MAX {
        if listeners.len() == count {
            return Ok(listeners.into_iter().map(|(port, _)| port).collect());
        }
        let port = rng.random_range(FIRST..end);
        if TAKEN.lock().expect("no thread panics while it holds the lock").insert(port) {
            listeners.extend(TcpListener::bind((Ipv4Addr::LOCALHOST, port)).ok().map(|listener| (port, listener)));
        }
    }
    Err(io::Error::other(format!("cannot find {count} free ports on 127.0.0.1: stop other servers")))
}

#[cfg(test)]
mod tests {
    use rand::SeedableRng;

    use super::*;

    #[test]
    fn ports_are_distinct_and_can_be_bound() {
        let mut ports = free(20, &mut StdRng::seed_from_u64(1)).unwrap();
        ports.sort_unstable();
        ports.dedup();
        assert_eq!(ports.len(), 20);
    }

    #[test]
    fn no_port_is_handed_out_twice() {
        let [first, second] = [2, 2].map(|seed| free(5, &mut StdRng::seed_from_u64(seed)).unwrap());
        assert!(first.iter().all(|port| !second.contains(port)), "{first:?} {second:?}");
    }
}
