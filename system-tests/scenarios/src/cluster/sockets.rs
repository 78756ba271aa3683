//! Finds the local process that owns the other end of a connection.
//!
//! The socket is looked up by its addresses with sock_diag(7). The fallback, scanning /proc/net/tcp, takes tens of
//! milliseconds after thousands of connections have closed.

use std::collections::HashSet;
use std::fs;
use std::io::Read;
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use socket2::{Domain, Protocol, Socket, Type};

const AF_NETLINK: i32 = 16;
const NETLINK_SOCK_DIAG: i32 = 4;
const SOCK_DIAG_BY_FAMILY: u16 = 20;
const NLM_F_REQUEST: u16 = 1;
const AF_INET: u8 = 2;
const IPPROTO_TCP: u8 = 6;
/// The netlink header plus the request.
const REQUEST_BYTES: u32 = 16 + 56;
/// The offset of the inode in a response: after two headers, the addresses and four integers.
const NUMBER_AT: usize = 16 + 4 + 48 + 16;
const TIMEOUT: Duration = Duration::from_millis(50);

/// A socket's inode number, as shown in /proc.
pub type Inode = u32;

/// Looks up sockets by address.
pub struct SocketFinder(Option<Socket>);

impl SocketFinder {
    /// Opens a netlink socket, or falls back to /proc.
    pub fn open() -> SocketFinder {
        let socket = Socket::new(Domain::from(AF_NETLINK), Type::DGRAM, Some(Protocol::from(NETLINK_SOCK_DIAG))).ok();
        SocketFinder(socket.filter(|socket| socket.set_read_timeout(Some(TIMEOUT)).is_ok()))
    }

    /// The socket connected from `from` to `to`; `None` if it is closed.
    pub fn find(&mut self, from: SocketAddr, to: SocketAddr) -> Option<Inode> {
        self.ask(from, to).or_else(|| {
            let table = fs::read_to_string("/proc/net/tcp").ok()?;
            // Connections to other destinations may share the local port.
            let ends = [listed(from)?, listed(to)?];
            table.lines().find_map(|line| number_of(line, &ends))
        })
    }

    fn ask(&mut self, from: SocketAddr, to: SocketAddr) -> Option<Inode> {
        let socket = self.0.as_mut()?;
        socket.send(&request(from, to)?).ok()?;
        let mut answer = [0; 512];
        let bytes = socket.read(&mut answer).ok()?;
        let is_found = u16::from_ne_bytes([answer[4], answer[5]]) == SOCK_DIAG_BY_FAMILY;
        let number = answer[..bytes].get(NUMBER_AT..)?.first_chunk().filter(|_| is_found)?;
        Some(Inode::from_ne_bytes(*number)).filter(|number| *number > 0)
    }
}

/// `struct nlmsghdr` and `struct inet_diag_req_v2`.
fn request(from: SocketAddr, to: SocketAddr) -> Option<Vec<u8>> {
    let mut bytes = REQUEST_BYTES.to_ne_bytes().to_vec();
    bytes.extend(SOCK_DIAG_BY_FAMILY.to_ne_bytes());
    bytes.extend(NLM_F_REQUEST.to_ne_bytes());
    bytes.extend([0; 8]);
    bytes.extend([AF_INET, IPPROTO_TCP, 0, 0]);
    // Match sockets in any TCP state.
    bytes.extend([0xff; 4]);
    bytes.extend(from.port().to_be_bytes());
    bytes.extend(to.port().to_be_bytes());
    for address in [from, to] {
        let IpAddr::V4(ip) = address.ip() else { return None };
        bytes.extend(ip.octets());
        bytes.extend([0; 12]);
    }
    // Match sockets on any network interface and with any socket cookie.
    bytes.extend([0; 4]);
    bytes.extend([0xff; 8]);
    debug_assert_eq!(bytes.len(), REQUEST_BYTES as usize);
    Some(bytes)
}

/// All sockets of a process.
pub fn sockets_of(pid: u32) -> HashSet<Inode> {
    let connections = fs::read_dir(format!("/proc/{pid}/fd")).into_iter().flatten().flatten();
    let number = |connection: fs::DirEntry| {
        let name = fs::read_link(connection.path()).ok()?;
        name.to_str()?.strip_prefix("socket:[")?.strip_suffix(']')?.parse().ok()
    };
    connections.filter_map(number).collect()
}

/// Formats an address as in /proc/net/tcp.
fn listed(address: SocketAddr) -> Option<String> {
    let IpAddr::V4(ip) = address.ip() else { return None };
    Some(format!("{:08X}:{:04X}", u32::from_ne_bytes(ip.octets()), address.port()))
}

/// The inode in a line of /proc/net/tcp, if the socket has these endpoints and is open.
fn number_of(line: &str, ends: &[String; 2]) -> Option<Inode> {
    let mut args = line.split_ascii_whitespace().skip(1);
    let is_it = ends.iter().all(|end| args.next() == Some(end));
    args.nth(6)?.parse().ok().filter(|number| is_it && *number > 0)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_other_end_of_a_connection_is_found_both_ways() {
        let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let own = client::Stream::connect(listener.local_addr().unwrap(), crate::query::TIMEOUT).unwrap();
        let [from, to] = [own.local_addr().unwrap(), own.peer_addr().unwrap()];
        let sockets = sockets_of(std::process::id());
        for mut finder in [SocketFinder::open(), SocketFinder(None)] {
            assert!(sockets.contains(&finder.find(from, to).unwrap()));
        }
        assert!(sockets_of(u32::MAX).is_empty());
    }

    #[test]
    fn a_connection_to_another_destination_does_not_match() {
        let line = "  7: 0100007F:9C40 0100007F:1F90 01 00000000:00000000 00:00000000 00000000     0        0 4242 1 0";
        let ends =
            |to: &str| [listed("127.0.0.1:40000".parse().unwrap()), listed(to.parse().unwrap())].map(Option::unwrap);
        assert_eq!(number_of(line, &ends("127.0.0.1:8080")), Some(4242));
        assert_eq!(number_of(line, &ends("127.0.0.1:8081")), None);
    }
}
