//! Ports: free ones for nodes that listen on them again after each restart.
//!
//! Invariant: the kernel gives none of them to an outgoing connection. One would else take the port of a dead node, or
//! a client that looks for the node would reach itself.

use std::collections::BTreeSet;
use std::fs;
use std::io;
use std::net::{Ipv4Addr, TcpListener};
use std::sync::Mutex;

use rand::RngExt;
use rand::rngs::StdRng;

/// Below are those of usual services.
const FIRST: u16 = 10_000;
/// Where Linux begins to give ports to outgoing connections, if it does not say.
const OUTGOING: u16 = 32_768;
const TRIES_MAX: usize = 10_000;

/// Ports that this process has handed out. Tests run side by side, and a stopped node does not hold its port.
static TAKEN: Mutex<BTreeSet<u16>> = Mutex::new(BTreeSet::new());

/// So many distinct ports that are not in use, and that no earlier call has returned.
pub fn free(count: usize, rng: &mut StdRng) -> io::Result<Vec<u16>> {
    let range = fs::read_to_string("/proc/sys/net/ipv4/ip_local_port_range").unwrap_or_default();
    let outgoing = range.split_whitespace().next().and_then(|first| first.parse().ok()).unwrap_or(OUTGOING);
    // A host may give nearly all of them to outgoing connections.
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
    Err(io::Error::other(format!("127.0.0.1 has no {count} free ports: end other servers")))
}

#[cfg(test)]
mod tests {
    use rand::SeedableRng;

    use super::*;

    #[test]
    fn every_port_is_another_and_can_be_listened_on() {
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
