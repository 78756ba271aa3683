//! Assigns network interrupts to CPUs.
//!
//! Invariants
//! - Each queue has one CPU, so that a connection's packets stay in order and in one cache.
//! - An interrupt is placed once, even if the ports of a card share it.
//! - Interrupts that belong to no queue fire rarely, and may go to any of the CPUs that serve the card's queues.
//!
//! Absent on purpose: NVMe interrupts. The kernel manages them per CPU, and they cannot be moved.

use std::collections::BTreeSet;

use crate::cpus;
use crate::facts::{HostLimits, Irq, Nic};
use crate::plan::cores::{Core, Interrupts, Roles};
use crate::plan::{Options, format};

/// The words that precede the queue number in the interrupt names of various drivers.
const QUEUE_NAMES: [&str; 8] = ["comp", "rx", "tx", "input", "output", "ntfy-blk", "mana_q", "-fp-"];

/// The network cards that are up and expose their interrupts.
pub struct Cards<'a> {
    /// All of them.
    pub all: Vec<&'a Nic>,
    /// The cards that carry the cache's traffic: those of `--nic`, or else the fastest.
    pub main: Vec<&'a Nic>,
}

impl<'a> Cards<'a> {
    /// Finds a host's cards.
    pub fn of(facts: &'a HostLimits, options: &Options) -> Cards<'a> {
        let is_named = |nic: &Nic| options.nic.contains(&nic.name);
        let is_used = |nic: &&Nic| (nic.is_up != Some(false) || is_named(nic)) && !nic.irqs.is_empty();
        let all: Vec<&Nic> = facts.nics.iter().filter(is_used).collect();
        let fastest = all.iter().map(|nic| nic.speed_mbit).max().flatten();
        let main = if options.nic.is_empty() {
            all.iter().copied().filter(|nic| nic.speed_mbit == fastest).collect()
        } else {
            facts.nics.iter().filter(|nic| is_named(nic)).collect()
        };
        Cards { all, main }
    }

    /// The NUMA nodes of the main cards.
    pub fn nodes(&self) -> Vec<usize> {
        let nodes: BTreeSet<usize> = self.main.iter().filter_map(|nic| nic.node).collect();
        nodes.into_iter().collect()
    }

    /// The queue count of the main cards, which bounds the useful number of interrupt CPUs. If they have no interrupts,
    /// all cards count: a synthetic card, as on Azure, receives through the interrupts of a virtual function.
    pub fn queue_count(&self) -> usize {
        let cards = if self.main.iter().all(|card| card.irqs.is_empty()) { &self.all } else { &self.main };
        cards.iter().map(|card| card.queues.max(1).min(card.irqs.len())).sum()
    }
}

/// Checks that each `--nic` names a card.
///
/// # Errors
/// One line that lists the host's cards.
pub fn check_names(facts: &HostLimits, options: &Options) -> Result<(), String> {
    let names: Vec<&str> = facts.nics.iter().map(|nic| nic.name.as_str()).collect();
    match options.nic.iter().find(|name| !names.contains(&name.as_str())) {
        None => Ok(()),
        Some(name) if names.is_empty() => Err(format!("--nic {name}: no network card is visible here; omit --nic")),
        Some(name) => Err(format!(
            "--nic {name}: no such network card; choose from {} (for a bond, bridge or VLAN, name its ports)",
            names.join(", ")
        )),
    }
}

/// The queue in a name such as `mlx5_comp3@pci:0000:81:00.0`, `eth0-TxRx-3`, `virtio0-input.3`, or the name of the
/// `card` with a number.
fn queue(card: &str, irq: &Irq) -> Option<usize> {
    let name = irq.name.as_deref()?.split('@').next()?.to_lowercase();
    let stem = name.trim_end_matches(|c: char| c.is_ascii_digit());
    let number: usize = name[stem.len()..].parse().ok()?;
    let kind = stem.trim_end_matches(['-', '.']);
    if kind == "mlx4" {
        // Its vector 0 is for asynchronous events.
        return number.checked_sub(1);
    }
    let is_queue = QUEUE_NAMES.iter().any(|name| kind.ends_with(name.trim_end_matches('-')));
    (is_queue || kind.eq_ignore_ascii_case(card)).then_some(number)
}

/// True unless the interrupt is for transmission only.
fn receives(irq: &Irq) -> bool {
    let name = irq.name.as_deref().unwrap_or_default().to_lowercase();
    !name.contains("output") && (!name.contains("tx") || name.contains("rx"))
}

/// Assigns the interrupts. Returns the CPUs of each interrupt, and, keyed by an event loop's CPU, the queues that are
/// served on its core.
pub fn place(facts: &HostLimits, options: &Options, roles: &Roles) -> (Vec<format::Irq>, Vec<(usize, String)>) {
    if matches!(roles.interrupts, Interrupts::Hidden | Interrupts::Left) {
        return Default::default();
    }
    let mut irqs = Vec::new();
    let mut queues: Vec<(usize, String)> = Vec::new();
    let (cards, mut placed) = (Cards::of(facts, options), BTreeSet::new());
    for card in &cards.all {
        let places = places(roles, card.node, &cards.nodes());
        let all = cpus::shown(&places.iter().map(|(cpu, _)| *cpu).collect());
        // A driver may allocate more vectors than it uses. The others have no name, and cannot be moved.
        let has_names = card.irqs.iter().any(|irq| irq.name.is_some());
        for irq in card.irqs.iter().filter(|irq| (irq.name.is_some() || !has_names) && placed.insert(irq.number)) {
            let place = |cpus| format::Irq { number: irq.number, name: irq.name.clone(), cpus };
            let Some(queue) = queue(&card.name, irq) else {
                irqs.push(place(all.clone()));
                continue;
            };
            let (cpu, event_loop) = places[queue % places.len()];
            irqs.push(place(cpu.to_string()));
            let Some(event_loop) = event_loop.filter(|_| receives(irq)) else { continue };
            match queues.iter_mut().find(|(cpu, _)| *cpu == event_loop) {
                Some((_, names)) => names.push_str(&format!(", {} rx {queue}", card.name)),
                None => queues.push((event_loop, format!("{} rx {queue}", card.name))),
            }
        }
    }
    irqs.sort_by_key(|irq| irq.number);
    if facts.cpus.len() == 1 {
        // With a single CPU, all interrupts are already on it.
        irqs.clear();
    }
    (irqs, queues)
}

/// The CPUs that may serve the interrupts of a card on NUMA node `node`. Each comes with the CPU of the event loop on
/// the same core, if any. `homes` lists the nodes of the cards.
fn places(roles: &Roles, node: Option<usize>, homes: &[usize]) -> Vec<(usize, Option<usize>)> {
    if roles.interrupts == Interrupts::Shared {
        let loops: BTreeSet<usize> = roles.loops.iter().map(|(cpu, _)| *cpu).collect();
        let idle = |core: &Core| core.cpus.iter().copied().find(|cpu| !loops.contains(cpu));
        return roles.loops.iter().map(|(cpu, core)| (idle(core).unwrap_or(*cpu), Some(*cpu))).collect();
    }
    // Leave the cores on another card's node to that card, unless no other cores remain.
    let is_free = |core: &&Core| core.node == node || core.node.is_none_or(|node| !homes.contains(&node));
    let mut cores: Vec<&Core> = roles.irq_cores.iter().filter(is_free).collect();
    if cores.is_empty() {
        cores = roles.irq_cores.iter().collect();
    }
    // List the first hardware thread of every core before any second thread.
    let depth = cores.iter().map(|core| core.cpus.len()).max().unwrap_or(0);
    let threads = (0..depth).flat_map(|thread| cores.iter().filter_map(move |core| core.cpus.get(thread)));
    threads.map(|&cpu| (cpu, None)).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn queues_are_known_by_the_names_of_many_drivers() {
        for (name, expected) in [
            ("mlx5_comp12@pci:0000:98:00.0", Some(12)),
            ("mlx5_async@pci:0000:98:00.0", None),
            ("mlx5_async0@pci:0000:98:00.0", None),
            ("ice-enp65s0f0np0-TxRx-95", Some(95)),
            ("ice-0000:41:00.0:misc", None),
            ("ens5-Tx-Rx-3", Some(3)),
            ("ena-mgmnt@pci:0000:00:05.0", None),
            ("virtio0-input.2", Some(2)),
            ("virtio0-config", None),
            ("gve-ntfy-blk7@pci:0000:00:04.0", Some(7)),
            ("bnx2x-eth0-fp-4", Some(4)),
            ("eth0-rx-1", Some(1)),
            ("eth0", None),
            ("eth0-5", Some(5)),
            ("mlx4-1@0000:03:00.0", Some(0)),
            ("mlx4-comp-2@pci:0000:03:00.0", Some(2)),
            ("mlx4-async@pci:0000:03:00.0", None),
        ] {
            let irq = Irq { name: Some(name.to_owned()), ..Irq::default() };
            assert_eq!(queue("eth0", &irq), expected, "{name}");
        }
        assert_eq!(queue("eth0", &Irq::default()), None);
    }
}
