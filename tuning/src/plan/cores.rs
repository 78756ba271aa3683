//! Chooses the cores that run event loops and those that serve network interrupts.
//!
//! ```text
//! CPUs that are allowed --siblings--> cores: fast ones first, then those near the network card, cache by cache
//!                                       | 1 of 4, if there are 8 or more      | the rest
//!                                       v                                     v
//!                                 interrupts, on all of its threads     an event loop on its first thread
//! ```
//!
//! Invariants
//! - Event loops run only on CPUs that this process may use, and at most one on each.
//! - By default no physical core has two event loops: its second hardware thread adds only a fifth more throughput, and
//!   slows the first.
//!
//! Absent on purpose: which interrupt goes to which CPU (`irqs`).

use std::cmp::Reverse;
use std::collections::BTreeSet;

use crate::cpus;
use crate::facts::{Cpu, HostLimits};
use crate::jitter::Jitter;
use crate::plan::irqs::Cards;
use crate::plan::{Options, memory};

/// Maximum event loops per server.
pub const LOOPS_MAX: usize = 128;
/// With at least this many cores, some are dedicated to interrupts.
const APART_CORES_MIN: usize = 8;
/// The ratio of event loops to interrupt cores. An unpipelined small request costs about 0.6 µs of interrupt time on
/// loopback, and 1 µs more with a real card. According to published measurements of other caches, one interrupt core
/// can then receive about 600,000 requests per second, while an event loop serves 150,000 to 200,000.
const LOOPS_PER_IRQ_CORE: usize = 4;
/// The server's minimum memory per event loop.
const LOOP_BYTES_MIN: u64 = 8 << 20;
/// The NUMA distance of a node to itself.
const HERE: u32 = 10;
/// The distance to another node, if the host does not report it.
const REMOTE: u32 = 20;

/// A core, with those of its hardware threads that may be used.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Core {
    /// The CPU numbers of the usable hardware threads.
    pub cpus: Vec<usize>,
    /// Its NUMA node.
    pub node: Option<usize>,
    /// Identifies its last-level cache, by the first CPU that shares that cache.
    pub cache: usize,
    /// The NUMA distance from the network card's node to this core's node.
    pub distance: u32,
    /// Its speed, in percent of the fastest core's; 100 if unknown.
    pub speed: u8,
    /// False if its node has no memory that this process may use.
    pub has_memory: bool,
    /// Kept free of other processes.
    pub is_isolated: bool,
}

/// How network interrupts are placed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Interrupts {
    /// None are visible.
    Hidden,
    /// The host is shared, so they are left alone.
    Left,
    /// They have cores of their own.
    Apart,
    /// They share the cores of event loops.
    Shared,
}

/// The role of each core.
#[derive(Clone, Debug)]
pub struct Roles {
    /// Event loops, each with its CPU and its core.
    pub loops: Vec<(usize, Core)>,
    /// Cores that serve interrupts and have no event loop.
    pub irq_cores: Vec<Core>,
    /// How interrupts are placed.
    pub interrupts: Interrupts,
    /// Cores suitable for event loops.
    pub core_count: usize,
    /// What limits the number of event loops, if cores are left over.
    pub bound: Option<String>,
}

impl Roles {
    /// Each NUMA node that has event loops, with the number of event loops on it.
    pub fn loops_by_node(&self) -> Vec<(usize, usize)> {
        let nodes: BTreeSet<usize> = self.loops.iter().filter_map(|(_, core)| core.node).collect();
        let count = |node| self.loops.iter().filter(|(_, core)| core.node == Some(node)).count();
        nodes.into_iter().map(|node| (node, count(node))).collect()
    }

    /// True if each event loop has a physical core to itself, without network interrupts.
    pub fn has_quiet_loops(&self) -> bool {
        let cores: BTreeSet<usize> = self.loops.iter().map(|(_, core)| core.cpus[0]).collect();
        self.interrupts == Interrupts::Apart && cores.len() == self.loops.len()
    }
}

/// CPUs that this process may use.
pub fn allowed(facts: &HostLimits) -> BTreeSet<usize> {
    let online = facts.cpus.iter().map(|cpu| cpu.number);
    match &facts.limits.cpus {
        Some(allowed) => online.filter(|cpu| allowed.contains(cpu)).collect(),
        None => online.collect(),
    }
}

/// True if the host appears to be shared: the process has a CPU quota, sees no network card (as in a container), or is
/// restricted to some CPUs that are not isolated.
pub fn is_shared(facts: &HostLimits) -> bool {
    let allowed = allowed(facts);
    let has_isolated = facts.cpus.iter().any(|cpu| cpu.is_isolated && allowed.contains(&cpu.number));
    let is_outside = |cpu: &Cpu| !cpu.is_isolated && !allowed.contains(&cpu.number);
    let has_part = !has_isolated && facts.cpus.iter().any(is_outside);
    facts.limits.cpu_quota.is_some() || facts.nics.is_empty() || has_part
}

/// Gives each core its role.
///
/// # Errors
/// One line if the host cannot satisfy an option.
pub fn assign(facts: &HostLimits, options: &Options) -> Result<Roles, String> {
    let cards = Cards::of(facts, options);
    let allowed = allowed(facts);
    let mut cores = cores(facts, &allowed, &cards.nodes());
    if cores.is_empty() {
        return Err("the facts name no CPU that may be used; make them with `pinion-tune probe --json`".to_owned());
    }
    let isolated_count = cores.iter().filter(|core| core.is_isolated).count();
    let has_others = facts.cpus.iter().any(|cpu| !cpu.is_isolated);
    let uses_isolated = isolated_count > 0 && has_others && options.cores.is_none_or(|count| count <= isolated_count);
    if uses_isolated {
        cores.retain(|core| core.is_isolated);
    }
    let noisy = options.jitter.as_ref().map(Jitter::noisy_cpus).unwrap_or_default();
    let is_quiet = |core: &Core| core.cpus.iter().all(|cpu| !noisy.contains(cpu));
    if cores.iter().filter(|core| is_quiet(core)).count() >= options.cores.unwrap_or(1) + options.irq_cores.unwrap_or(0)
    {
        cores.retain(is_quiet);
    }
    let core_count = cores.len();
    let interrupts = interrupts(facts, options, &cards, uses_isolated || core_count >= APART_CORES_MIN);
    let irq_core_count = match interrupts {
        Interrupts::Apart => irq_core_count(options, &cards, core_count, uses_isolated),
        Interrupts::Hidden | Interrupts::Left | Interrupts::Shared => 0,
    };
    let irq_cores: Vec<Core> = if uses_isolated {
        // The event loops run on the isolated CPUs, so interrupts get cores that are not isolated.
        let others = facts.cpus.iter().filter(|cpu| !cpu.is_isolated).map(|cpu| cpu.number).collect();
        self::cores(facts, &others, &cards.nodes()).into_iter().take(irq_core_count).collect()
    } else {
        nearest(&cores, irq_core_count.min(core_count - 1), cards.nodes().len())
    };
    if options.irq_cores.is_some_and(|count| interrupts == Interrupts::Apart && count > irq_cores.len()) {
        let (count, most) = (irq_core_count, irq_cores.len());
        return Err(format!(
            "--irq-cores {count}: there are {most} besides those for event loops; use {most} or fewer"
        ));
    }
    cores.retain(|core| !irq_cores.contains(core));
    let interrupts = match interrupts {
        Interrupts::Apart if irq_cores.is_empty() => Interrupts::Shared,
        other => other,
    };
    let (count, bound) = loop_count(facts, options, &cores)?;
    let first = cores.iter().map(|core| (core.cpus[0], core.clone()));
    let further = cores.iter().flat_map(|core| core.cpus[1..].iter().map(|&cpu| (cpu, core.clone())));
    let loops = first.chain(further).take(count).collect();
    Ok(Roles { loops, irq_cores, interrupts, core_count, bound })
}

/// Groups `cpus` into physical cores. Sorts isolated ones first, then fast ones, then those with local memory, then by
/// distance from `homes` (the network cards' NUMA nodes), then by last-level cache.
fn cores(facts: &HostLimits, cpus: &BTreeSet<usize>, homes: &[usize]) -> Vec<Core> {
    let mut seen = BTreeSet::new();
    let mut cores = Vec::new();
    for cpu in facts.cpus.iter().filter(|cpu| cpus.contains(&cpu.number)) {
        if !seen.insert(cpu.number) {
            continue;
        }
        let siblings: Vec<usize> =
            cpu.siblings.intersection(cpus).copied().filter(|&other| seen.insert(other)).collect();
        let node = facts.nodes.iter().find(|node| Some(node.number) == cpu.node);
        cores.push(Core {
            cpus: std::iter::once(cpu.number).chain(siblings).collect(),
            node: cpu.node,
            cache: cpu.cache_mates.first().copied().unwrap_or(0),
            distance: distance(facts, homes, cpu.node),
            speed: cpu.speed.unwrap_or(100),
            has_memory: node.is_none_or(|node| memory::node_bytes(facts, node) != Some(0)),
            is_isolated: cpu.is_isolated,
        });
    }
    cores.sort_by_key(|core| {
        (!core.is_isolated, Reverse(core.speed), !core.has_memory, core.distance, core.node, core.cache, core.cpus[0])
    });
    cores
}

/// The NUMA distance to `node` from the nearest of `homes`, the nodes of the network cards.
fn distance(facts: &HostLimits, homes: &[usize], node: Option<usize>) -> u32 {
    if homes.is_empty() || node.is_some_and(|node| homes.contains(&node)) {
        return HERE;
    }
    let place = facts.nodes.iter().position(|other| Some(other.number) == node);
    let homes = facts.nodes.iter().filter(|home| homes.contains(&home.number));
    homes.filter_map(|home| home.distances.get(place?)).min().copied().unwrap_or(REMOTE)
}

fn interrupts(facts: &HostLimits, options: &Options, cards: &Cards<'_>, has_spare: bool) -> Interrupts {
    match options.irq_cores {
        _ if cards.all.is_empty() => Interrupts::Hidden,
        Some(0) => Interrupts::Shared,
        Some(_) => Interrupts::Apart,
        None if is_shared(facts) => Interrupts::Left,
        None if !has_spare => Interrupts::Shared,
        None => Interrupts::Apart,
    }
}

/// The number of dedicated interrupt cores. They are taken from the `core_count` cores for event loops, unless
/// `has_others` says that other cores are available.
fn irq_core_count(options: &Options, cards: &Cards<'_>, core_count: usize, has_others: bool) -> usize {
    let loop_count = options.cores.unwrap_or(core_count).min(LOOPS_MAX);
    let left = options.cores.filter(|_| !has_others).map_or(usize::MAX, |count| core_count.saturating_sub(count));
    let count = loop_count.div_ceil(LOOPS_PER_IRQ_CORE).min(cards.queue_count()).min(left);
    options.irq_cores.unwrap_or(count)
}

/// Picks `count` cores for interrupts, nearest to the network cards first. It takes a node's slowest cores, and at most
/// half of them if it can, so that some event loops are near the cards too.
fn nearest(cores: &[Core], count: usize, card_nodes: usize) -> Vec<Core> {
    let mut cores = cores.to_vec();
    cores.sort_by_key(|core| (core.distance, core.node, core.is_isolated, core.speed));
    let mut nodes: Vec<(u32, Option<usize>)> = cores.iter().map(|core| (core.distance, core.node)).collect();
    nodes.dedup();
    let mut chosen: Vec<Core> = Vec::new();
    for (distance, node) in nodes {
        let of_node: Vec<&Core> = cores.iter().filter(|core| core.node == node).collect();
        let share = if distance == HERE { count.div_ceil(card_nodes.max(1)) } else { count };
        let room = share.min(of_node.len().div_ceil(2)).min(count - chosen.len());
        chosen.extend(of_node.into_iter().take(room).cloned());
    }
    // If the per-node limits left fewer than `count` cores, fill up with any others.
    let others: Vec<Core> = cores.iter().filter(|core| !chosen.contains(core)).cloned().collect();
    chosen.extend(others.into_iter().take(count - chosen.len()));
    chosen
}

/// The number of event loops to run on these cores, and the reason for that limit if cores are left over.
fn loop_count(facts: &HostLimits, options: &Options, cores: &[Core]) -> Result<(usize, Option<String>), String> {
    let threads: BTreeSet<usize> = cores.iter().flat_map(|core| core.cpus.iter().copied()).collect();
    let quota = facts.limits.cpu_quota.map_or(usize::MAX, |quota| (quota as usize).max(1));
    let by_memory = usize::try_from(memory::wanted_bytes(facts, options).unwrap_or(u64::MAX) / LOOP_BYTES_MIN);
    let are = if threads.len() == 1 { "is 1 CPU".to_owned() } else { format!("are {} CPUs", threads.len()) };
    let bounds = [
        (threads.len(), format!("there {are} for event loops ({})", cpus::shown(&threads))),
        (quota, format!("this process may use the time of {} CPUs", facts.limits.cpu_quota.unwrap_or_default())),
        (LOOPS_MAX, format!("one server runs at most {LOOPS_MAX} event loops")),
        (by_memory.unwrap_or(usize::MAX).max(1), "each event loop needs 8 MiB of memory".to_owned()),
    ];
    let (most, why) = bounds.into_iter().min_by_key(|(most, _)| *most).expect("there are four");
    match options.cores {
        Some(count) if count > most => Err(format!("--cores {count}: {why}; use {most} or fewer")),
        Some(count) => Ok((count, (count < cores.len()).then(|| "that many were requested".to_owned()))),
        None => Ok(match worthwhile_count(&cores[..most.min(cores.len())]) {
            count if count < most.min(cores.len()) => (count, Some("the slower cores would hold back the rest".into())),
            count => (count, (count < cores.len()).then_some(why)),
        }),
    }
}

/// How many of the first cores give the highest throughput. Each event loop owns an equal share of the keys, so all of
/// them run at the pace of the slowest.
fn worthwhile_count(cores: &[Core]) -> usize {
    let throughput =
        |count: &usize| count * cores[..*count].iter().map(|core| core.speed.into()).min().unwrap_or(0_usize);
    (1..=cores.len()).max_by_key(throughput).unwrap_or(0)
}
