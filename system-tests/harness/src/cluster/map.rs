//! Parses the cluster topology from CLUSTER NODES.

use std::net::{Ipv4Addr, SocketAddr};
use std::ops::RangeInclusive;

/// A line of CLUSTER NODES.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Member {
    /// The node ID.
    pub id: String,
    /// The address for clients.
    pub address: SocketAddr,
    /// The id of its primary; `None` for a primary.
    pub primary: Option<String>,
    /// The node is flagged as failing.
    pub is_down: bool,
    /// The config epoch.
    pub epoch: u64,
    /// The slot ranges that it serves.
    pub slots: Vec<RangeInclusive<u16>>,
}

impl Member {
    /// Iterates over its slots.
    pub fn each_slot(&self) -> impl Iterator<Item = u16> {
        self.slots.iter().cloned().flatten()
    }
}

/// Converts an announced address, which may be that of the proxy, to the node's own address.
pub fn direct(address: &str) -> Option<SocketAddr> {
    let address: SocketAddr = address.parse().ok()?;
    Some((Ipv4Addr::LOCALHOST, address.port()).into())
}

/// Parses the output of CLUSTER NODES or PINION NODES; `None` if a line is malformed.
pub fn parse(text: &str) -> Option<Vec<Member>> {
    text.lines().filter(|line| !line.starts_with("vars ")).map(parse_line).collect()
}

fn parse_line(line: &str) -> Option<Member> {
    let mut args = line.split(' ');
    let mut next = || args.next();
    let (id, address, flags, primary) = (next()?, next()?, next()?, next()?);
    let epoch = args.nth(2)?.parse().ok()?;
    let range = |range: &str| {
        let (first, last) = range.split_once('-').unwrap_or((range, range));
        Some(first.parse().ok()?..=last.parse().ok().filter(|last| *last < client::SLOT_COUNT)?)
    };
    Some(Member {
        id: id.to_owned(),
        address: direct(address.split('@').next()?)?,
        primary: (primary != "-").then(|| primary.to_owned()),
        is_down: flags.split(',').any(|flag| flag.starts_with("fail")),
        epoch,
        // Skip the link state.
        slots: args.skip(1).filter_map(range).collect(),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn primaries_replicas_and_dead_nodes_are_told_apart() {
        let text = "a1 127.0.0.1:7001@17001 myself,master - 0 0 0 connected 0-5460 7000\n\
                    c3 127.0.0.1:7005@17005,host master - 0 1797938887999 19 connected 5461-10922\n\
                    10 127.0.0.1:7002@17002 slave,fail c3 0 1797938887999 0 disconnected\n";
        let members = parse(text).unwrap();
        let descriptions = |at: usize| {
            let Member { address, primary, is_down, epoch, slots, .. } = &members[at];
            (address.port(), primary.as_deref(), *is_down, *epoch, slots.clone())
        };
        assert_eq!(descriptions(0), (7001, None, false, 0, vec![0..=5460, 7000..=7000]));
        assert_eq!(descriptions(1), (7005, None, false, 19, vec![5461..=10922]));
        assert_eq!(descriptions(2), (7002, Some("c3"), true, 0, vec![]));
        assert_eq!(parse("ERR no\n"), None);
    }
}
