//! NUMA placement: finds each core's node, and measures where its memory really is.
//!
//! ```text
//! /sys/devices/system/node --NumaNodes--> the node of a core's CPU --> its territory is bound to that node
//! /proc/self/numa_maps, smaps --PageSurvey--> local, remote and huge-page bytes: INFO numa
//! ```
//!
//! Invariant: surveys of page placement take at most 0.5 % of the time (one takes a second for 100 GiB in small pages).
//! They read one mapping at a time, because no thread can map or unmap memory while the kernel walks the page tables.
//!
//! Absent on purpose: migrating pages that are already allocated.

use std::collections::BTreeSet;
use std::fs::File;
use std::io::{BufRead, BufReader};
use std::path::Path;
use std::sync::OnceLock;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::mpsc::Sender;

use cache::{Placement, Territories};
use environment::{Environment, monotonic_ns};
use rustix::time::{ClockId, clock_gettime};
use settings::{NumaPolicy, ReadText, cpus_of, cpus_text};

use crate::runtime::numa_room;

/// The pause between surveys is this multiple of the last one's CPU time, and at least `PAUSE_NS_MIN`.
const PAUSE_FACTOR: u64 = 200;
const PAUSE_NS_MIN: u64 = 1_000_000_000;
/// The pause is longer by this time unless the resident memory has changed by `CHANGE_BYTES_MIN`.
const STEADY_PAUSE_NS: u64 = 60_000_000_000;
const CHANGE_BYTES_MIN: u64 = 512 * 1024;
/// Bytes per read from /proc, less than the text for one mapping. The kernel locks the memory map until it has filled
/// the buffer, so with 8 KiB it would walk all cores' memory under one lock.
const PIECE_BYTES: usize = 64;

/// Creates the territories of cores on `cpus`. With `numa bind` on several nodes, it also starts the thread that
/// watches their room, which ends with the sender.
///
/// # Errors
/// That thread cannot be created.
pub fn place(
    environment: Environment,
    cpus: &[Option<usize>],
    policy: NumaPolicy,
) -> Result<(Option<&'static Territories>, Option<Sender<()>>), String> {
    if environment.is_simulated() {
        return Ok((None, None));
    }
    let host = NumaNodes::read(&|path| std::fs::read_to_string(path).ok());
    let nodes = Vec::from_iter(cpus.iter().map(|cpu| host.of((*cpu)?)));
    let territories = Territories::new(&nodes, policy != NumaPolicy::None, policy == NumaPolicy::Bind);
    let used = Vec::from_iter(BTreeSet::from_iter(nodes.into_iter().flatten()));
    let is_watched = policy == NumaPolicy::Bind && host.0.len() > 1;
    Ok((Some(territories), is_watched.then(|| numa_room::start(territories, used)).transpose()?))
}

/// The CPUs of each NUMA node.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct NumaNodes(pub Vec<(usize, Vec<usize>)>);

impl NumaNodes {
    /// Reads this host's nodes. The list is empty if the kernel does not report any.
    pub fn read(read: ReadText<'_>) -> NumaNodes {
        let directory = Path::new("/sys/devices/system/node");
        let online = read(&directory.join("online")).and_then(|text| cpus_of(text.trim())).unwrap_or_default();
        let cpus = |node: usize| read(&directory.join(format!("node{node}/cpulist")));
        NumaNodes(
            online
                .into_iter()
                .map(|node| (node, cpus(node).and_then(|text| cpus_of(text.trim())).unwrap_or_default()))
                .collect(),
        )
    }

    /// Describes how this host differs from `planned`, the nodes in a tuning plan. Returns `None` if it matches, or if
    /// its topology is unknown.
    pub fn difference(&self, planned: &[(usize, Vec<usize>)]) -> Option<String> {
        if self.0.is_empty() {
            return None;
        }
        let shown = |cpus: &[usize]| if cpus.is_empty() { "none".to_owned() } else { cpus_text(cpus) };
        for (node, cpus) in planned {
            // An edited plan may list the CPUs in any order.
            let cpus = Vec::from_iter(BTreeSet::from_iter(cpus.iter().copied()));
            match self.0.iter().find(|(number, _)| number == node) {
                None => return Some(format!("there is no node {node}")),
                Some((_, here)) if *here != cpus => {
                    return Some(format!("node {node} has CPUs {}, and the plan says {}", shown(here), shown(&cpus)));
                }
                Some(_) => {}
            }
        }
        let more = self.0.iter().find(|(number, _)| planned.iter().all(|(node, _)| node != number))?;
        Some(format!("node {} is not in the plan", more.0))
    }

    /// The node of a CPU.
    pub fn of(&self, cpu: usize) -> Option<usize> {
        self.0.iter().find(|(_, cpus)| cpus.contains(&cpu)).map(|(node, _)| *node)
    }
}

/// The location of a core's memory. The core sets its node once, and the admin thread updates the counts.
#[derive(Debug, Default)]
pub struct CoreMemory {
    location: OnceLock<(&'static Territories, Option<usize>)>,
    local_bytes: AtomicU64,
    remote_bytes: AtomicU64,
    huge_bytes: AtomicU64,
}

impl CoreMemory {
    /// Records the node of the core's CPU, and where to look up its addresses.
    pub fn begin(&self, territories: &'static Territories, node: Option<usize>) {
        self.location.get_or_init(|| (territories, node));
    }

    /// The placement for INFO, for a core pinned to `cpu`.
    pub fn placement(&self, cpu: Option<usize>) -> Placement {
        let bytes = |figure: &AtomicU64| figure.load(Ordering::Relaxed);
        Placement {
            cpu,
            node: self.location.get().and_then(|(_, node)| *node),
            local_bytes: bytes(&self.local_bytes),
            remote_bytes: bytes(&self.remote_bytes),
            huge_bytes: bytes(&self.huge_bytes),
        }
    }
}

/// Periodically asks the kernel where the cores' pages are.
#[derive(Debug, Default)]
pub struct PageSurvey {
    next_ns: u64,
    /// The resident memory at the last survey that found all cores, in bytes.
    resident_bytes: u64,
}

impl PageSurvey {
    /// Surveys the memory of all cores, if a survey is due.
    pub fn advance<'a>(&mut self, resident_bytes: u64, cores: impl Iterator<Item = &'a CoreMemory>) {
        let is_steady = resident_bytes.abs_diff(self.resident_bytes) < CHANGE_BYTES_MIN;
        if monotonic_ns() < self.next_ns + if is_steady { STEADY_PAUSE_NS } else { 0 } {
            return;
        }
        let begun_ns = thread_ns();
        let cores = Vec::from_iter(cores);
        self.resident_bytes = if cores.iter().all(|core| core.location.get().is_some()) { resident_bytes } else { 0 };
        survey(&cores);
        self.next_ns = monotonic_ns() + ((thread_ns() - begun_ns) * PAUSE_FACTOR).max(PAUSE_NS_MIN);
    }
}

/// This thread's CPU time.
fn thread_ns() -> u64 {
    let time = clock_gettime(ClockId::ThreadCPUTime);
    time.tv_sec as u64 * 1_000_000_000 + time.tv_nsec as u64
}

fn survey(cores: &[&CoreMemory]) {
    let reader = |file| BufReader::with_capacity(PIECE_BYTES, file);
    let lines = |path: &str| File::open(path).map(|file| reader(file).lines().map_while(Result::ok));
    let mut found = vec![Placement::default(); cores.len()];
    let Some((territories, _)) = cores.iter().find_map(|memory| memory.location.get()) else { return };
    let core_of = |address: usize| territories.core_at(address);
    for line in lines("/proc/self/numa_maps").into_iter().flatten() {
        if let Some(address) = start_of(&line)
            && let Some(core) = core_of(address)
        {
            let node = cores[core].location.get().and_then(|(_, node)| *node);
            add_pages(&line, node, &mut found[core]);
        }
    }
    let mut core = None;
    for line in lines("/proc/self/smaps").into_iter().flatten() {
        if let Some(kib) = line.strip_prefix("AnonHugePages:") {
            let kib: u64 = kib.trim().trim_end_matches(" kB").parse().unwrap_or(0);
            core.into_iter().for_each(|core: usize| found[core].huge_bytes += kib * 1024);
        } else if let Some(address) = start_of(&line) {
            core = core_of(address);
        }
    }
    for (memory, found) in cores.iter().zip(found) {
        memory.local_bytes.store(found.local_bytes, Ordering::Relaxed);
        memory.remote_bytes.store(found.remote_bytes, Ordering::Relaxed);
        memory.huge_bytes.store(found.huge_bytes, Ordering::Relaxed);
    }
}

/// The address at the start of a line of numa_maps or smaps.
fn start_of(line: &str) -> Option<usize> {
    usize::from_str_radix(line.split([' ', '-']).next()?, 16).ok()
}

/// Adds the pages in a line of numa_maps, such as `7f0000000000 prefer:0 anon=9 dirty=9 N0=8 N1=1 kernelpagesize_kB=4`.
/// If the core's node is unknown, all count as local.
fn add_pages(line: &str, node: Option<usize>, to: &mut Placement) {
    let fields = || line.split_ascii_whitespace().filter_map(|field| field.split_once('='));
    let page_kib = fields().find(|(name, _)| *name == "kernelpagesize_kB").and_then(|(_, kib)| kib.parse().ok());
    let page_bytes: u64 = page_kib.unwrap_or(4) * 1024;
    for (name, pages) in fields() {
        let number: Option<usize> = name.strip_prefix('N').and_then(|number| number.parse().ok());
        let (Some(number), Ok(pages)) = (number, pages.parse::<u64>()) else { continue };
        let is_local = node.is_none_or(|node| node == number);
        *(if is_local { &mut to.local_bytes } else { &mut to.remote_bytes }) += pages * page_bytes;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn nodes_are_found_by_their_cpus() {
        let read = |path: &Path| match path.to_str()? {
            "/sys/devices/system/node/online" => Some("0-1,4\n".to_owned()),
            "/sys/devices/system/node/node0/cpulist" => Some("0-3,8-11\n".to_owned()),
            "/sys/devices/system/node/node1/cpulist" => Some("4-7\n".to_owned()),
            "/sys/devices/system/node/node4/cpulist" => Some("\n".to_owned()),
            _ => None,
        };
        let nodes = NumaNodes::read(&read);
        assert_eq!((nodes.of(9), nodes.of(4), nodes.of(12)), (Some(0), Some(1), None));
        assert_eq!(nodes.0[2], (4, vec![]), "a node without CPUs");
        assert_eq!(NumaNodes::read(&|_| None), NumaNodes::default());
    }

    #[test]
    fn a_plan_names_cpus_in_any_order() {
        let nodes = NumaNodes(vec![(0, vec![0, 1, 4])]);
        assert_eq!(nodes.difference(&[(0, vec![4, 0, 1])]), None);
        let other = nodes.difference(&[(0, vec![5, 0, 1])]);
        assert_eq!(other.as_deref(), Some("node 0 has CPUs 0,1,4, and the plan says 0,1,5"));
    }

    #[test]
    fn pages_are_counted_by_node() {
        let line = "7f12a0000000 bind:1 anon=1030 dirty=1030 active=0 N0=6 N1=1024 kernelpagesize_kB=4";
        for (node, local, remote) in [(Some(1), 1024, 6), (Some(0), 6, 1024), (None, 1030, 0)] {
            let mut placement = Placement::default();
            add_pages(line, node, &mut placement);
            assert_eq!((placement.local_bytes, placement.remote_bytes), (local * 4096, remote * 4096), "{node:?}");
        }
        let mut placement = Placement::default();
        add_pages("7f00 default huge anon=2 N0=2 kernelpagesize_kB=2048", Some(0), &mut placement);
        assert_eq!(placement.local_bytes, 4 << 20);
        assert_eq!(start_of("7f12a0000000-7f12a0200000 rw-p 00000000 00:00 0"), Some(0x7f12_a000_0000));
    }
}
