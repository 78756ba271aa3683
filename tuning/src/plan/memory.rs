//! Chooses `maxmemory`, and checks that each NUMA node can hold its share.

use crate::facts::{HostLimits, Node};
use crate::plan::Options;
use crate::plan::cores::Roles;

/// The fraction of a node's memory available for items; the rest is for the kernel, socket buffers and the page cache.
const NODE_PART_MAX: f64 = 0.75;
/// `maxmemory` is normally reduced to fit the node with the least memory per event loop, but not if the best node has
/// more than this many times as much. Some nodes have CPUs but no memory.
const UNEVEN_PART: u64 = 4;
/// Below this memory per event loop, the server does not request huge pages.
const HUGE_BYTES_MIN: u64 = GIB;
/// Sizes from here on are rounded to whole GiB.
const GIB: u64 = 1 << 30;
const MIB: u64 = 1 << 20;
/// Reserved huge pages are ignored if they amount to less than the usable memory divided by this.
const RESERVED_PART: u64 = 16;

/// Whether the nodes can hold the memory of their event loops.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Room {
    /// Each has room for the items of its event loops.
    Enough,
    /// Some nodes do not report their memory.
    Unknown,
    /// Only `bytes` fit in total, limited by the node with the least memory per event loop.
    Only {
        /// The largest `maxmemory` that fits.
        bytes: u64,
        /// The number of the limiting node.
        node: usize,
    },
    /// A node has too little memory, but `maxmemory` is not reduced: the user chose it, or the reduction would be too
    /// large.
    Short {
        /// The number of that node.
        node: usize,
    },
}

/// Memory reserved for explicit huge pages, which Pinion cannot use.
pub fn reserved_bytes(facts: &HostLimits) -> u64 {
    facts.huge_pages.reserved_bytes.unwrap_or(0)
}

/// A node's usable memory: its total minus an equal share of the reserved huge pages, which the kernel usually spreads
/// evenly. 0 if this process may not use the node.
pub fn node_bytes(facts: &HostLimits, node: &Node) -> Option<u64> {
    if facts.limits.nodes.as_ref().is_some_and(|allowed| !allowed.contains(&node.number)) {
        return Some(0);
    }
    let node_count = facts.nodes.iter().filter(|node| node.memory_bytes > Some(0)).count().max(1);
    Some(node.memory_bytes?.saturating_sub(reserved_bytes(facts) / node_count as u64))
}

/// A `maxmemory` of half the unreserved memory, if so much is reserved for huge pages that the server's default (half
/// of all memory) would be too high.
pub fn left_bytes(facts: &HostLimits) -> Option<u64> {
    let left = allowed_bytes(facts)?;
    let is_host_left = facts.limits.memory_bytes.is_none_or(|limit| limit > left);
    (is_host_left && reserved_bytes(facts) > left / RESERVED_PART).then(|| rounded(left / 2))
}

/// What this process may take of the host's memory.
pub fn allowed_bytes(facts: &HostLimits) -> Option<u64> {
    let mut nodes = facts.nodes.iter().map(|node| node_bytes(facts, node));
    let host = nodes.try_fold(0, |sum: u64, bytes| Some(sum.saturating_add(bytes?))).filter(|&bytes| bytes > 0);
    host.into_iter().chain(facts.limits.memory_bytes).min()
}

/// The requested memory, or the server's default of half.
pub fn wanted_bytes(facts: &HostLimits, options: &Options) -> Option<u64> {
    options.memory.or_else(|| allowed_bytes(facts).map(|bytes| bytes / 2))
}

/// Checks whether there is enough memory if each event loop allocates only from its own NUMA node.
pub fn room(facts: &HostLimits, options: &Options, roles: &Roles) -> Room {
    let Some(wanted) = wanted_bytes(facts, options) else { return Room::Unknown };
    let loop_count = roles.loops.len() as f64;
    let most = roles.loops_by_node().into_iter().filter_map(|(number, count)| {
        let node = facts.nodes.iter().find(|node| node.number == number)?;
        Some(((node_bytes(facts, node)? as f64 * NODE_PART_MAX * loop_count / count as f64) as u64, number))
    });
    let most: Vec<(u64, usize)> = most.collect();
    if most.len() < roles.loops_by_node().len() {
        return Room::Unknown;
    }
    let highest = most.iter().map(|(bytes, _)| *bytes).max().unwrap_or(0);
    match most.into_iter().min() {
        Some((bytes, node)) if bytes < wanted => {
            let is_uneven = bytes < highest / UNEVEN_PART;
            if options.memory.is_some() || is_uneven {
                Room::Short { node }
            } else {
                Room::Only { bytes: rounded(bytes), node }
            }
        }
        _ => Room::Enough,
    }
}

/// The memory that the server will use under this plan.
pub fn taken_bytes(facts: &HostLimits, options: &Options, roles: &Roles) -> Option<u64> {
    match room(facts, options, roles) {
        Room::Only { bytes, .. } => Some(bytes),
        Room::Enough | Room::Unknown | Room::Short { .. } => wanted_bytes(facts, options),
    }
}

/// True if the server will request huge pages, which depends on its memory per event loop.
pub fn is_huge(facts: &HostLimits, options: &Options, roles: &Roles) -> bool {
    taken_bytes(facts, options, roles).is_none_or(|bytes| bytes / roles.loops.len() as u64 >= HUGE_BYTES_MIN)
}

/// Rounds down to a size that is short to write.
pub fn rounded(bytes: u64) -> u64 {
    let unit = if bytes >= 4 * GIB { GIB } else { MIB };
    bytes / unit * unit
}

/// Formats a size as a server setting.
pub fn setting(bytes: u64) -> String {
    match bytes {
        bytes if bytes % GIB == 0 => format!("{}gb", bytes / GIB),
        bytes if bytes % MIB == 0 => format!("{}mb", bytes / MIB),
        bytes => bytes.to_string(),
    }
}
