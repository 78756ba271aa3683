//! The nodes of a cluster with their roles and slots, as PINION NODES lists them, and the names of nodes.

use std::net::{IpAddr, ToSocketAddrs};

use cluster::{Node, NodeId, View, slot_count};
use status::text::printable;

use crate::address::{Address, split_host};
use crate::failure::{Failure, Kind};
use crate::nodes::short_id;

/// The shortest start of an ID that names a node.
const PREFIX_DIGITS_MIN: usize = 3;

/// One node's view of the cluster.
#[derive(Clone)]
pub struct Layout {
    pub view: View,
}

impl Layout {
    /// Reads the format of PINION NODES, including the flag of nodes that are down.
    pub fn parse(text: &str) -> Result<Layout, Failure> {
        let unreadable = |why: String| {
            let why = printable(why.as_bytes());
            Kind::Unsupported.because(format!("cannot read the list of nodes: {why}; upgrade pinion-ctl"))
        };
        let view = View::parse(text).map_err(unreadable)?.view;
        let has_failed = |line: &&str| line.split(' ').nth(2).is_some_and(|it| it.split(',').any(|it| it == "fail"));
        let down: Vec<_> =
            text.lines().filter(has_failed).filter_map(|it| NodeId::parse(it.split(' ').next()?)).collect();
        let nodes = view.nodes().iter().map(|node| Node { is_down: down.contains(&node.id), ..node.clone() });
        Ok(Layout { view: View::new(view.epoch(), nodes.collect()).map_err(unreadable)? })
    }

    /// The node list with another weight for one node.
    pub fn text_with_weight(&self, id: NodeId, weight: u64) -> String {
        let weigh = |node: &Node| Node { weight: if node.id == id { weight } else { node.weight }, ..node.clone() };
        let view = View::new(self.view.epoch(), self.view.nodes().iter().map(weigh).collect());
        view.expect("weights do not make a view invalid").file(None)
    }

    /// A node that an operation has been working with.
    pub fn node(&self, id: NodeId) -> Result<&Node, Failure> {
        let gone = || format!("node {} has left the cluster; run pinion-ctl cluster status", short_id(&id.to_string()));
        self.view.node(id).ok_or_else(|| Kind::Refused.because(gone()))
    }

    pub fn live_replicas(&self, primary: NodeId) -> impl Iterator<Item = &Node> {
        self.view.replicas_of(primary).filter(|replica| !replica.is_down)
    }

    /// The node that an operator means by an ID, the start of one, a `host:port` or a host.
    pub fn find(&self, name: &str) -> Result<&Node, Failure> {
        let (shown, prefix) = (printable(name.trim().as_bytes()), name.trim().to_ascii_lowercase());
        let place = split_host(&prefix).ok().filter(|(host, _)| !host.is_empty());
        let is_at = |node: &Node, hosts: &[String]| {
            let is_port = place.and_then(|(_, port)| port).is_none_or(|it| it == node.port || it == node.tls_port);
            is_port && hosts.iter().any(|host| *host == node.ip || host.eq_ignore_ascii_case(&node.hostname))
        };
        let has_id = |node: &Node| prefix.len() >= PREFIX_DIGITS_MIN && node.id.to_string().starts_with(&prefix);
        let given: Vec<String> = place.iter().map(|(host, _)| (*host).to_owned()).collect();
        let mut found: Vec<&Node> = self.view.nodes().iter().filter(|it| has_id(it) || is_at(it, &given)).collect();
        if let (Some((host, Some(_))), []) = (place, &found[..]) {
            let hosts = resolve(host);
            found.extend(self.view.nodes().iter().filter(|node| is_at(node, &hosts)));
        }
        match found[..] {
            [node] => Ok(node),
            [] => Err(Kind::Usage.because(format!(
                "the cluster has no node '{shown}'; give a HOST:PORT or an ID that pinion-ctl cluster status lists"
            ))),
            _ => {
                let labels: Vec<String> = found.into_iter().map(label).collect();
                Err(Kind::Usage.because(format!("'{shown}' may mean {}; give the ID", labels.join(" or "))))
            }
        }
    }
}

/// `cache1:6379`.
pub fn address(node: &Node) -> String {
    Address::Tcp(node.host().to_owned(), node.port).to_string()
}

/// `cache1:6379 (1f0c55aa)`.
pub fn label(node: &Node) -> String {
    format!("{} ({})", address(node), short(node))
}

/// The start of the node's ID, for the commands that messages suggest.
pub fn short(node: &Node) -> String {
    short_id(&node.id.to_string())
}

pub fn slots(node: &Node) -> u64 {
    slot_count(&node.slots) as u64
}

fn resolve(host: &str) -> Vec<String> {
    let addresses = (host, 0).to_socket_addrs().into_iter().flatten();
    addresses.map(|address| IpAddr::to_canonical(&address.ip()).to_string()).collect()
}

#[cfg(test)]
pub mod tests {
    use super::*;

    /// A layout from lines such as `aaa1 192.0.2.1:7001 master - 0-99`, whose IDs are filled up with zeros.
    pub fn layout(lines: &[&str]) -> Layout {
        let line = |line: &&str| {
            let words: Vec<&str> = line.split(' ').collect();
            let primary = if words[3] == "-" { "-".to_owned() } else { format!("{:0<40}", words[3]) };
            format!("{:0<40} {} {} {primary} 0 0 0 connected {}\n", words[0], words[1], words[2], words[4..].join(" "))
        };
        Layout::parse(&lines.iter().map(line).collect::<String>()).unwrap()
    }

    #[test]
    fn a_node_is_named_by_its_id_or_its_address() {
        let layout = layout(&[
            "aaa1 192.0.2.1:7001@0,cache1,tls-port=8001 master - 0-16383",
            "aaa2 192.0.2.2:7001 slave,fail aaa1",
            "bbb3 192.0.2.2:7001 master -",
            "ccc4 ::1:7004 master -",
        ]);
        for (name, expected) in [
            ("AAA1", "aaa10000"),
            ("bbb", "bbb30000"),
            ("192.0.2.1:7001", "aaa10000"),
            ("Cache1:8001", "aaa10000"),
            ("cache1", "aaa10000"),
            ("[::1]:7004", "ccc40000"),
            ("aaa", "may mean 192.0.2.1:7001 (aaa10000) or 192.0.2.2:7001 (aaa20000)"),
            ("192.0.2.2:7001", "give the ID"),
            ("192.0.2.1:7002", "has no node"),
            ("b", "has no node"),
            ("", "has no node"),
        ] {
            let found = layout.find(name).map_or_else(|failure| failure.message, short);
            assert!(found.contains(expected), "{name}: {found}");
        }
        assert!(layout.find("aaa2").unwrap().is_down && !layout.find("aaa1").unwrap().is_down);
    }
}
