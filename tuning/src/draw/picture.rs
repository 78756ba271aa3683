//! What a picture shows, independent of its format.
//!
//! Invariants
//! - Each online CPU, network card and SSD appears exactly once.
//! - No text has control characters.

use std::collections::{BTreeMap, BTreeSet};

use crate::cpus;
use crate::facts::{Cpu, Disk, HostLimits, Nic};
use crate::plan::{Plan, disk_of};
use crate::words::{counted, link_speed, memory_size, printable, size};

/// A longer list of CPUs is replaced by their count.
const LIST_CHARS_MAX: usize = 24;

/// A host with a plan.
pub struct Picture {
    /// Lines about the whole host, the title first.
    pub(super) head: Vec<String>,
    pub(super) parts: Vec<Part>,
    /// The roles that some CPU has; empty without a plan.
    pub(super) legend: Vec<Role>,
}

pub(super) enum Part {
    /// A labelled box around other parts.
    Group { level: Level, label: String, parts: Vec<Part> },
    /// Physical cores, each with the numbers and roles of its CPUs.
    Cores(Vec<Vec<(usize, Role)>>),
    /// A network card or a disk, and what the plan does with it.
    Device { level: Level, label: String, planned: Option<String> },
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Level {
    Socket,
    Node,
    Cache,
    /// The cores of one speed.
    Speed,
    Nic,
    Disk,
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Role {
    EventLoop,
    Interrupts,
    Both,
    Unused,
}

impl Role {
    pub(super) fn name(self) -> &'static str {
        match self {
            Role::EventLoop => "event loop",
            Role::Interrupts => "NIC interrupts",
            Role::Both => "event loop and NIC interrupts",
            Role::Unused => "not in the plan",
        }
    }
}

impl Picture {
    /// Lays `plan` over the host. An empty plan leaves only the host.
    pub fn new(facts: &HostLimits, plan: &Plan) -> Picture {
        let irq_cpus = plan.irqs.iter().filter_map(|irq| cpus::parse(&irq.cpus)).flatten().collect();
        let host = Host { facts, plan, irq_cpus };
        let roles: BTreeSet<Role> = facts.cpus.iter().map(|cpu| host.role(cpu.number)).collect();
        let legend = roles.into_iter().filter(|_| !plan.cores.is_empty()).collect();
        Picture { head: host.head(), parts: host.parts(), legend }
    }
}

struct Host<'a> {
    facts: &'a HostLimits,
    plan: &'a Plan,
    irq_cpus: BTreeSet<usize>,
}

impl Host<'_> {
    fn role(&self, cpu: usize) -> Role {
        match (self.plan.cores.iter().any(|core| core.cpu == cpu), self.irq_cpus.contains(&cpu)) {
            (true, true) => Role::Both,
            (true, false) => Role::EventLoop,
            (false, true) => Role::Interrupts,
            (false, false) => Role::Unused,
        }
    }

    fn head(&self) -> Vec<String> {
        let Host { facts, plan, irq_cpus } = self;
        let processor = printable(facts.processor.as_deref().unwrap_or("Unknown processor"));
        let offline = (!facts.offline.is_empty()).then(|| format!("offline: {}", cpu_list(&facts.offline)));
        let mut head = vec![joined([Some(processor), Some(counted(facts.cpus.len(), "CPU")), offline])];
        if !plan.cores.is_empty() {
            head.push(joined([
                Some(format!("Plan: {}", counted(plan.cores.len(), "event loop"))),
                (!irq_cpus.is_empty()).then(|| format!("NIC interrupts on {}", counted(irq_cpus.len(), "CPU"))),
                (plan.memory.bind == Some(true)).then(|| "memory bound to each loop's node".to_owned()),
            ]));
        }
        head
    }

    /// The sockets with their nodes, then the nodes that are not within one socket, then the devices of no known node.
    fn parts(&self) -> Vec<Part> {
        let mut nodes = grouped(&Vec::from_iter(&self.facts.cpus), |cpu| cpu.node);
        self.facts.nodes.iter().for_each(|node| _ = nodes.entry(Some(node.number)).or_default());
        let (mut sockets, mut others) = (BTreeMap::<usize, Vec<Part>>::new(), Vec::new());
        for (node, cpus) in nodes {
            let by_socket = grouped(&cpus, |cpu| cpu.socket);
            match by_socket.keys().collect::<Vec<_>>()[..] {
                [&Some(socket)] => sockets.entry(socket).or_default().push(self.node(node, self.caches(&cpus))),
                _ => {
                    let inner = by_socket.iter().flat_map(|(&number, cpus)| socket(number, self.caches(cpus)));
                    others.push(self.node(node, inner.collect()));
                }
            }
        }
        let sockets = sockets.into_iter().flat_map(|(number, nodes)| socket(Some(number), nodes));
        sockets.chain(others).chain(self.devices(None)).collect()
    }

    fn node(&self, number: Option<usize>, mut parts: Vec<Part>) -> Part {
        let Some(node) = self.facts.nodes.iter().find(|node| Some(node.number) == number) else {
            return Part::Group { level: Level::Node, label: "Unknown node".to_owned(), parts };
        };
        // Faulty firmware lists a CPU in several nodes. It is drawn, and counted, in one.
        let cpus = self.facts.cpus.iter().filter(|cpu| cpu.node == number);
        let loop_count = cpus.filter(|cpu| self.plan.cores.iter().any(|core| core.cpu == cpu.number)).count();
        let label = joined([
            Some(format!("Node {}", node.number)),
            node.memory_bytes.map(memory_size),
            parts.is_empty().then(|| "no CPUs".to_owned()),
            (loop_count > 0).then(|| counted(loop_count, "event loop")),
        ]);
        parts.extend(self.devices(number));
        Part::Group { level: Level::Node, label, parts }
    }

    fn caches(&self, cpus: &[&Cpu]) -> Vec<Part> {
        let caches = grouped(cpus, |cpu| cpu.cache_mates.first().copied());
        let cache = |(first, mates): (Option<usize>, Vec<&Cpu>)| {
            let sharing = self.facts.cpus.iter().filter(|cpu| cpu.cache_mates.first().copied() == first);
            let shared = (sharing.count() > mates.len()).then(|| "shared with other nodes".to_owned());
            let label = joined([Some("Cache".to_owned()), mates[0].cache_bytes.map(size), shared]);
            group(Level::Cache, first.map(|_| label), self.speeds(&mates))
        };
        caches.into_iter().flat_map(cache).collect()
    }

    fn speeds(&self, cpus: &[&Cpu]) -> Vec<Part> {
        let is_hybrid = self.facts.cpus.iter().any(|cpu| cpu.speed.is_some_and(|speed| speed < 100));
        let kind = |(speed, cpus): (Option<u8>, Vec<&Cpu>)| {
            let label = speed.filter(|_| is_hybrid).map(|speed| match speed {
                100 => "Fast cores".to_owned(),
                _ => format!("Slow cores, {speed}% speed"),
            });
            let threads = |core: Vec<&Cpu>| core.iter().map(|cpu| (cpu.number, self.role(cpu.number))).collect();
            let cores = grouped(&cpus, |cpu| cpu.siblings.first().copied().unwrap_or(cpu.number));
            group(Level::Speed, label, vec![Part::Cores(cores.into_values().map(threads).collect())])
        };
        grouped(cpus, |cpu| cpu.speed).into_iter().rev().flat_map(kind).collect()
    }

    /// The cards and disks on a node, or those of no known node.
    fn devices(&self, number: Option<usize>) -> Vec<Part> {
        let is_here = |node: Option<usize>| match &self.facts.nodes[..] {
            [only] => number == Some(only.number),
            nodes => number == node.filter(|&node| nodes.iter().any(|known| known.number == node)),
        };
        let nics = self.facts.nics.iter().filter(|nic| is_here(nic.node)).map(|nic| self.nic(nic));
        let disks = self.facts.disks.iter().filter(|disk| is_here(disk.node)).filter_map(|disk| self.disk(disk));
        nics.chain(disks).collect()
    }

    fn nic(&self, nic: &Nic) -> Part {
        let irqs = &self.plan.irqs;
        let planned =
            irqs.iter().filter(|irq| irq.find(irqs, &self.facts.nics).is_some_and(|it| nic.irqs.contains(it)));
        let cpus: BTreeSet<usize> = planned.filter_map(|irq| cpus::parse(&irq.cpus)).flatten().collect();
        let queues = (nic.queues > 0).then(|| counted(nic.queues, "queue"));
        Part::Device {
            level: Level::Nic,
            label: joined([Some(format!("NIC {}", nic.name)), link_speed(nic), queues]),
            planned: (!cpus.is_empty()).then(|| format!("interrupts on {}", cpu_list(&cpus))),
        }
    }

    /// `None` for a rotational disk that the plan does not use.
    fn disk(&self, disk: &Disk) -> Option<Part> {
        // Compare mounts, since a RAID has its file system on several disks.
        let is_on_disk = |path| disk_of(self.facts, path).is_some_and(|(_, mount)| disk.mounts.contains(mount));
        let paths = self.plan.ssds.iter().filter(|ssd| is_on_disk(&ssd.path));
        let paths = joined(paths.map(|ssd| Some(ssd.path.display().to_string())));
        let planned = (!paths.is_empty()).then(|| format!("SSD tier in {paths}"));
        let kind = if disk.is_rotational == Some(false) { "SSD" } else { "Disk" };
        let label = joined([Some(format!("{kind} {}", disk.name)), disk.bytes.map(size)]);
        let is_shown = disk.is_rotational != Some(true) || planned.is_some();
        is_shown.then_some(Part::Device { level: Level::Disk, label, planned })
    }
}

/// Puts a box around `parts` if there is a label for it.
fn group(level: Level, label: Option<String>, parts: Vec<Part>) -> Vec<Part> {
    match label {
        Some(label) => vec![Part::Group { level, label, parts }],
        None => parts,
    }
}

fn socket(number: Option<usize>, parts: Vec<Part>) -> Vec<Part> {
    group(Level::Socket, number.map(|number| format!("Socket {number}")), parts)
}

fn grouped<'a, K: Ord>(cpus: &[&'a Cpu], key: impl Fn(&Cpu) -> K) -> BTreeMap<K, Vec<&'a Cpu>> {
    let mut groups: BTreeMap<K, Vec<&Cpu>> = BTreeMap::new();
    cpus.iter().for_each(|cpu| groups.entry(key(cpu)).or_default().push(cpu));
    groups
}

fn joined(items: impl IntoIterator<Item = Option<String>>) -> String {
    printable(&items.into_iter().flatten().collect::<Vec<_>>().join(", "))
}

fn cpu_list(cpus: &BTreeSet<usize>) -> String {
    match cpus::shown(cpus) {
        list if list.len() > LIST_CHARS_MAX => counted(cpus.len(), "CPU"),
        list if cpus.len() == 1 => format!("CPU {list}"),
        list => format!("CPUs {list}"),
    }
}
