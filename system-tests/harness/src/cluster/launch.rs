//! The settings of a local cluster's nodes.

use std::path::PathBuf;
use std::process::Command;

use crate::launch::SHARED_HOST_FLAGS;
use crate::node::Node;
use crate::{host, program, proxy};

/// How nodes are started.
pub struct Launch {
    /// The current server binary, and the one for the next upgrade.
    pub servers: [PathBuf; 2],
    /// Nodes per group: a primary and its replicas, numbered consecutively.
    pub group_size: usize,
    /// The number of zones to spread the nodes over, at least 2.
    pub zone_count: Option<usize>,
    /// Data cores of each node.
    pub node_core_count: usize,
    /// Memory of each node.
    pub memory_mb: u64,
    /// Where the logs are kept after the run.
    pub logs: Option<PathBuf>,
    /// Cores of this machine, which the nodes share.
    pub core_count: usize,
    /// False for a single server without cluster mode.
    pub is_cluster: bool,
    /// Nodes connect to each other through the proxy.
    pub is_proxied: bool,
    /// Extra flags, appended to ours.
    pub flags: Vec<String>,
}

impl Launch {
    /// The command that starts a node.
    pub(super) fn command(&self, node: &Node, cluster_port: u16) -> Command {
        // Primaries are spread over the cores, and a replica runs on the core after its primary's.
        let first = (node.number / self.group_size + node.number % self.group_size) * self.node_core_count;
        let cores = Vec::from_iter((first..first + self.node_core_count).map(|core| core % self.core_count));
        let mut command = program::tied(&self.servers[0]);
        command.args(node.flags()).args(SHARED_HOST_FLAGS).args(["--cluster-port", &cluster_port.to_string()]);
        command.args(["--cluster-enabled", if self.is_cluster { "yes" } else { "no" }, "--save", ""]);
        command.args(["--cores", &host::cpu_list(&cores), "--maxmemory", &format!("{}mb", self.memory_mb)]);
        if let Some(zone_count) = self.zone_count {
            let zone = zone_of(node.number, self.group_size, zone_count);
            command.args(["--availability-zone", &format!("zone-{zone}")]);
        }
        if self.is_proxied {
            command.args(["--cluster-announce-ip", &proxy::address_of(node.number).to_string()]);
        }
        command.args(&self.flags);
        command
    }
}

/// The zone of a node. Primaries are assigned round-robin, and their replicas to the other zones.
pub fn zone_of(number: usize, group_size: usize, zone_count: usize) -> usize {
    let offset = (number % group_size).checked_sub(1).map_or(0, |replica| 1 + replica % (zone_count - 1));
    (number / group_size + offset) % zone_count
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn zones_are_even_and_no_replica_is_in_that_of_its_primary() {
        for (group_size, zone_count) in [(1, 3), (2, 2), (2, 3), (3, 3), (4, 3), (3, 2)] {
            let zones: Vec<usize> = (0..6 * group_size).map(|at| zone_of(at, group_size, zone_count)).collect();
            assert!(zones.chunks(group_size).all(|group| !group[1..].contains(&group[0])), "{zones:?}");
            assert_eq!(zones.iter().filter(|zone| **zone == 0).count(), zones.len() / zone_count);
        }
    }
}
