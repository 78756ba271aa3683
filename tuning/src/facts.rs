//! The description of a host, as far as the kernel reports it.
//!
//! Invariants
//! - What is unknown is `None`, or an empty list: nothing is guessed here.
//! - Lists are in the order of their numbers or names.
//!
//! Absent on purpose: where facts come from (`probe`) and what follows from them (`plan`).

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

/// Everything known about a host.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct HostLimits {
    /// The kernel's release, such as `6.8.0-45-generic`.
    pub kernel: Option<String>,
    /// The processor's name, as the kernel has it.
    pub processor: Option<String>,
    /// All CPUs that are online.
    pub cpus: Vec<Cpu>,
    /// CPUs that are present but offline.
    pub offline: BTreeSet<usize>,
    /// NUMA nodes; a single one if the host reports none.
    pub nodes: Vec<Node>,
    /// The limits on this process's use of CPUs, memory and files.
    pub limits: Limits,
    /// Pages larger than 4 KiB.
    pub huge_pages: HugePages,
    /// Network cards; no loopback, no bridges.
    pub nics: Vec<Nic>,
    /// Disks that can hold data.
    pub disks: Vec<Disk>,
    /// The kernel's support for io_uring.
    pub io_uring: IoUring,
    /// The active CPU vulnerability mitigations that have a cost, by vulnerability.
    pub mitigations: Vec<(String, String)>,
    /// Automatic NUMA balancing is on (`kernel.numa_balancing`).
    pub moves_memory: Option<bool>,
    /// Swap space, in bytes.
    pub swap_bytes: Option<u64>,
    /// `vm.swappiness`, from 0 to 200.
    pub swappiness: Option<u32>,
    /// `irqbalance` is running, and overrides manual interrupt affinities.
    pub moves_interrupts: bool,
    /// Files and directories that exist but could not be read, each with the reason.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub unreadable: BTreeMap<String, String>,
}

/// One CPU, as the kernel counts them: a hardware thread.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Cpu {
    /// Its number.
    pub number: usize,
    /// Its socket.
    pub socket: Option<usize>,
    /// Its NUMA node.
    pub node: Option<usize>,
    /// The CPUs that share its core, itself among them.
    pub siblings: BTreeSet<usize>,
    /// The CPUs that share its last-level cache, itself among them: a CCD of an EPYC, a socket of a Xeon. Empty if
    /// unknown.
    pub cache_mates: BTreeSet<usize>,
    /// Bytes of that cache.
    pub cache_bytes: Option<u64>,
    /// The speed of its kind of core, in percent of the fastest kind on the host.
    pub speed: Option<u8>,
    /// Kept free of other processes (`isolcpus`).
    pub is_isolated: bool,
    /// Runs without timer ticks while it has a single thread (`nohz_full`).
    pub is_tickless: bool,
    /// Its frequency governor, such as `performance`.
    pub governor: Option<String>,
}

/// A NUMA node.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Node {
    /// Its number; there may be gaps.
    pub number: usize,
    /// Its online CPUs; empty for a memory-only node.
    pub cpus: BTreeSet<usize>,
    /// Offline CPUs that the kernel still lists for it.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub offline: BTreeSet<usize>,
    /// Its memory, in bytes.
    pub memory_bytes: Option<u64>,
    /// Its free memory.
    pub free_bytes: Option<u64>,
    /// The distance to each node; 10 is local.
    pub distances: Vec<u32>,
}

impl Node {
    /// Its CPUs as the kernel lists them, which is what the server compares with a plan.
    pub fn listed_cpus(&self) -> BTreeSet<usize> {
        &self.cpus | &self.offline
    }
}

/// What a process may use.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Limits {
    /// CPUs that this process may run on.
    pub cpus: Option<BTreeSet<usize>>,
    /// NUMA nodes that its memory may come from.
    pub nodes: Option<BTreeSet<usize>>,
    /// The cgroup's CPU quota, in CPUs; `None` if unlimited.
    pub cpu_quota: Option<f64>,
    /// The cgroup's memory limit, in bytes; `None` if unlimited.
    pub memory_bytes: Option<u64>,
    /// Memory that the process may lock, in bytes (`ulimit -l`); `u64::MAX` if unlimited.
    pub locked_bytes: Option<u64>,
    /// The hard limit on open files (`ulimit -Hn`), to which Pinion raises the soft one; `u64::MAX` if unlimited.
    pub open_files: Option<u64>,
}

/// Huge page settings.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct HugePages {
    /// `always`, `madvise` or `never`.
    pub transparent: Option<String>,
    /// The defrag mode: `always`, `defer`, `defer+madvise`, `madvise` or `never`.
    pub defragments: Option<String>,
    /// The mode for shared memory: `always`, `within_size`, `advise`, `never`, `deny` or `force`.
    pub in_shared_memory: Option<String>,
    /// The size of a transparent huge page: 2 MiB, or 512 MiB with the 64 KiB base pages of some ARM hosts.
    pub bytes: Option<u64>,
    /// Bytes reserved for explicit huge pages of any size (`vm.nr_hugepages`, `hugepages=`).
    pub reserved_bytes: Option<u64>,
}

/// A network card.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Nic {
    /// Its name, such as `eth0`.
    pub name: String,
    /// Its NUMA node.
    pub node: Option<usize>,
    /// It has a link.
    pub is_up: Option<bool>,
    /// Megabits per second.
    pub speed_mbit: Option<u64>,
    /// Its driver.
    pub driver: Option<String>,
    /// Its number of receive queues.
    pub queues: usize,
    /// Its interrupts.
    pub irqs: Vec<Irq>,
}

/// An interrupt.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Irq {
    /// Its number.
    pub number: u32,
    /// What the driver calls it, such as `mlx5_comp3@pci:0000:81:00.0`.
    pub name: Option<String>,
    /// CPUs that may serve it.
    pub cpus: Option<BTreeSet<usize>>,
}

/// A disk.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Disk {
    /// Its name, such as `nvme0n1`.
    pub name: String,
    /// Its model name.
    pub model: Option<String>,
    /// Its NUMA node.
    pub node: Option<usize>,
    /// Its size.
    pub bytes: Option<u64>,
    /// It is a spinning disk.
    pub is_rotational: Option<bool>,
    /// Its queue depth, per queue.
    pub depth: Option<u64>,
    /// Its I/O scheduler, such as `none`.
    pub scheduler: Option<String>,
    /// Where its file systems are mounted.
    pub mounts: Vec<Mount>,
}

/// A file system.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Mount {
    /// Its mount point.
    pub path: String,
    /// Its kind, such as `ext4`.
    pub kind: String,
    /// The size of its partition or volume.
    pub bytes: Option<u64>,
}

/// io_uring.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct IoUring {
    /// `kernel.io_uring_disabled`: 0 allows all processes, 1 some, 2 none; `None` before Linux 6.6.
    pub disabled: Option<u32>,
    /// The features that Pinion can use, named as in the server's startup output; empty if unknown.
    pub features: Vec<(String, bool)>,
    /// Why this process cannot create a ring.
    pub refusal: Option<String>,
}
