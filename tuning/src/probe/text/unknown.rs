//! Lists the facts that a host does not report, so that a missing line is not mistaken for an answer.
//!
//! Absent on purpose: facts that most hosts simply do not have, such as cgroup limits.

use std::collections::BTreeMap;

use crate::facts::{Disk, HostLimits, Nic};
use crate::probe::text::table::Table;

/// One line per unknown fact.
pub fn unknown(facts: &HostLimits) -> Table {
    let (cpus, limits, ring) = (&facts.cpus, &facts.limits, &facts.io_uring);
    let mut table = Table::default();
    for (is_unknown, what) in [
        (facts.kernel.is_none(), "kernel release"),
        (cpus.is_empty(), "CPUs"),
        (cpus.iter().any(|cpu| cpu.socket.is_none()), "socket of each CPU"),
        (cpus.iter().any(|cpu| cpu.node.is_none()), "node of each CPU"),
        (cpus.iter().any(|cpu| cpu.speed.is_none()), "whether some cores are faster"),
        (cpus.iter().any(|cpu| cpu.cache_mates.is_empty()), "which CPUs share a cache"),
        (cpus.iter().all(|cpu| cpu.governor.is_none()), "frequency governor"),
        (facts.nodes.iter().all(|node| node.distances.is_empty()), "NUMA nodes"),
        (facts.nodes.iter().any(|node| node.memory_bytes.is_none()), "memory of each node"),
        (limits.cpus.is_none(), "CPUs that this process may use"),
        (limits.locked_bytes.is_none(), "locked memory"),
        (limits.open_files.is_none(), "open files"),
        (facts.huge_pages.transparent.is_none(), "huge pages"),
        (facts.swap_bytes.is_none(), "swap"),
        (ring.features.is_empty() && ring.refusal.is_none() && ring.disabled.is_none(), "io_uring"),
        (facts.nics.is_empty(), "network cards"),
        (facts.disks.is_empty(), "disks"),
    ] {
        if is_unknown {
            table.line(what.to_owned());
        }
    }
    for (what, names) in of_devices(facts) {
        if !names.is_empty() {
            table.line(format!("{what} of {}", names.join(", ")));
        }
    }
    table
}

/// One line per file that could not be read. Files that differ only in numbers, as those of CPUs do, share a line.
pub fn unreadable(facts: &HostLimits) -> Table {
    let mut groups: BTreeMap<(String, &String), Vec<&String>> = BTreeMap::new();
    for (path, reason) in &facts.unreadable {
        groups.entry((path.replace(|c: char| c.is_ascii_digit(), ""), reason)).or_default().push(path);
    }
    let mut table = Table::default();
    for ((_, reason), paths) in groups {
        let more = if paths.len() > 1 { format!(" and {} like it", paths.len() - 1) } else { String::new() };
        table.line(format!("/{}{more}: {reason}", paths[0]));
    }
    table
}

/// Each fact that is unknown for some network cards or disks, with the names of those devices.
fn of_devices(facts: &HostLimits) -> [(&'static str, Vec<&str>); 4] {
    // With a single NUMA node, a device's node is obvious.
    let has_nodes = facts.nodes.len() > 1;
    let nics = |is_unknown: fn(&Nic) -> bool| {
        let nics = facts.nics.iter().filter(|nic| nic.is_up != Some(false));
        nics.filter(move |nic| is_unknown(nic)).map(|nic| nic.name.as_str())
    };
    let disks = facts.disks.iter().filter(|disk: &&Disk| disk.node.is_none()).map(|disk| disk.name.as_str());
    [
        ("speed", nics(|nic| nic.speed_mbit.is_none()).collect()),
        ("queues", nics(|nic| nic.queues == 0).collect()),
        ("interrupts", nics(|nic| nic.irqs.iter().all(|irq| irq.cpus.is_none())).collect()),
        ("node", nics(|nic| nic.node.is_none()).chain(disks).filter(|_| has_nodes).collect()),
    ]
}
