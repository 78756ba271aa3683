//! Free loopback ports for servers, which bind them again after each restart.
//!
//! Invariants
//! - The ports are outside the ephemeral range. Otherwise an outgoing connection could take a dead server's port, or a
//!   client looking for that server could connect to itself.
//! - A claim excludes other claims, also those of other processes: it holds the UDP port of the same number.

use std::hash::{BuildHasher, RandomState};
use std::net::{Ipv4Addr, SocketAddr, TcpListener, UdpSocket};
use std::ops::Deref;
use std::{fs, io};

/// Lower ports are left to well-known services.
const FIRST: u16 = 10_000;
/// The default start of Linux's ephemeral port range.
const OUTGOING: u16 = 32_768;
const TRIES_MAX: usize = 10_000;

/// Distinct ports, which are claimed until drop.
#[derive(Default)]
pub struct Ports {
    numbers: Vec<u16>,
    claims: Vec<UdpSocket>,
}

impl Ports {
    /// Claims `count` ports on which nothing listens.
    pub fn claim(count: usize) -> io::Result<Ports> {
        let range = fs::read_to_string("/proc/sys/net/ipv4/ip_local_port_range").unwrap_or_default();
        let outgoing = range.split_whitespace().next().and_then(|first| first.parse().ok()).unwrap_or(OUTGOING);
        // On some hosts the ephemeral range covers nearly all ports.
        let end = if outgoing > FIRST + FIRST / 10 { outgoing } else { u16::MAX };
        let (random, mut ports) = (RandomState::new(), Ports::default());
        for attempt in 0..TRIES_MAX {
            if ports.len() == count {
                return Ok(ports);
            }
            let port = FIRST + (random.hash_one(attempt) % u64::from(end - FIRST)) as u16;
            let address = (Ipv4Addr::LOCALHOST, port);
            if let Ok(claim) = UdpSocket::bind(address)
                && TcpListener::bind(address).is_ok()
            {
                ports.numbers.push(port);
                ports.claims.push(claim);
            }
        }
        Err(io::Error::other(format!("cannot find {count} free ports on 127.0.0.1: stop other servers")))
    }

    /// The loopback address of the port at `index`.
    pub fn address(&self, index: usize) -> SocketAddr {
        (Ipv4Addr::LOCALHOST, self[index]).into()
    }
}

impl Deref for Ports {
    type Target = [u16];

    fn deref(&self) -> &[u16] {
        &self.numbers
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn no_port_is_claimed_twice() {
        // Unclaimed, this many ports would collide almost certainly.
        let claims = [300, 300].map(|count| Ports::claim(count).unwrap());
        assert_eq!(BTreeSet::from_iter(claims.iter().flat_map(|ports| ports.iter())).len(), 600);
    }
}
