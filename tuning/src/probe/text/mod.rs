//! Formats the facts as a text report, from the sockets down to the performance problems.
//!
//! Invariants
//! - Unknown facts are listed under their own heading, and appear nowhere else.
//! - Cores are shown by their first threads, then `+` and their second ones: `0-7 + 192-199`.

mod interrupts;
mod table;
mod unknown;

use std::collections::BTreeSet;

use console::Style;

use crate::cpus;
use crate::facts::{Cpu, Disk, HostLimits, HugePages, IoUring, Limits, Nic, Node};
use crate::probe::problems::problems;
use crate::words::{counted, link_speed, memory_size, printable, size};
use interrupts::runs;
use table::Table;
use unknown::{unknown, unreadable};

/// The report, optionally coloured.
pub fn text(facts: &HostLimits, has_colours: bool) -> String {
    let bold = Style::new().bold().force_styling(has_colours);
    let processor = facts.processor.as_deref().unwrap_or("unknown processor");
    let kernel = facts.kernel.as_deref().map(|release| format!(", Linux {release}")).unwrap_or_default();
    let mut page = format!("{}\n", bold.apply_to(printable(&format!("{processor}{kernel}"))));
    for (heading, table) in [
        ("Processors", processors(facts)),
        ("Network cards", nics(&facts.nics)),
        ("Disks", disks(&facts.disks)),
        ("This process may use", limits(&facts.limits, &facts.nodes)),
        ("Kernel", kernel_settings(facts)),
        ("Not reported by this host", unknown(facts)),
        ("Could not be read", unreadable(facts)),
    ] {
        if !table.is_empty() {
            page += &format!("\n{}\n{table}", bold.apply_to(heading));
        }
    }
    page + &verdict(facts, has_colours)
}

/// The section on performance problems.
fn verdict(facts: &HostLimits, has_colours: bool) -> String {
    let found = problems(facts);
    let [yellow, green] =
        [Style::new().yellow().bold(), Style::new().green().bold()].map(|style| style.force_styling(has_colours));
    if found.is_empty() {
        return format!("\n{}\n", green.apply_to("No performance problems were found."));
    }
    let mut page = format!("\n{}\n", yellow.apply_to("Performance problems"));
    for problem in found {
        let mark = yellow.apply_to("slows");
        page += &format!("  {mark}  {}\n", printable(&problem.what));
        page += &format!("         -> {}\n", printable(&problem.remedy));
    }
    page
}

/// The table of sockets, nodes and caches.
fn processors(facts: &HostLimits) -> Table {
    let mut table = Table::default();
    let sockets: BTreeSet<Option<usize>> = facts.cpus.iter().map(|cpu| cpu.socket).collect();
    for socket in sockets {
        let in_socket: Vec<&Cpu> = facts.cpus.iter().filter(|cpu| cpu.socket == socket).collect();
        let name = socket.map_or_else(|| "unknown socket".to_owned(), |socket| format!("socket {socket}"));
        table.row([name, String::new(), core_count(&in_socket), threads(&in_socket)]);
        for node in &facts.nodes {
            let in_node: Vec<&Cpu> = in_socket.iter().copied().filter(|cpu| node.cpus.contains(&cpu.number)).collect();
            if !in_node.is_empty() {
                table.row(node_row(node, core_count(&in_node), threads(&in_node)));
                caches(&mut table, facts, node, &in_node);
            }
        }
    }
    for node in facts.nodes.iter().filter(|node| node.cpus.is_empty()) {
        table.row(node_row(node, String::new(), "no CPUs".to_owned()));
    }
    let speeds: BTreeSet<u8> = facts.cpus.iter().filter_map(|cpu| cpu.speed).collect();
    for &speed in speeds.iter().rev().filter(|_| speeds.len() > 1) {
        let of_kind: Vec<&Cpu> = facts.cpus.iter().filter(|cpu| cpu.speed == Some(speed)).collect();
        table.row([format!("{speed}% speed"), String::new(), core_count(&of_kind), threads(&of_kind)]);
    }
    table
}

fn node_row(node: &Node, cores: String, threads: String) -> [String; 5] {
    let free_bytes = node.free_bytes.filter(|_| node.memory_bytes != Some(0));
    let mut remarks: Vec<String> = free_bytes.map(|bytes| format!("{} free", size(bytes))).into_iter().collect();
    if node.distances.len() > 1 {
        let distances: Vec<String> = node.distances.iter().map(u32::to_string).collect();
        remarks.push(format!("distances {}", distances.join(" ")));
    }
    let memory = node.memory_bytes.map(memory_size).unwrap_or_default();
    [format!("  node {}", node.number), memory, cores, threads, remarks.join(", ")]
}

fn caches(table: &mut Table, facts: &HostLimits, node: &Node, in_node: &[&Cpu]) {
    let mut shown = BTreeSet::new();
    for cpu in in_node.iter().filter(|cpu| !cpu.cache_mates.is_empty()) {
        if !shown.insert(&cpu.cache_mates) {
            continue;
        }
        let mates: Vec<&Cpu> = in_node.iter().copied().filter(|mate| cpu.cache_mates.contains(&mate.number)).collect();
        let others = facts.nodes.iter().filter(|other| other.number != node.number);
        let others = others.filter(|other| !other.cpus.is_disjoint(&cpu.cache_mates));
        let mut remarks: Vec<String> = others.map(|other| format!("shared with node {}", other.number)).collect();
        remarks.extend(allowed(&facts.limits, &mates));
        let bytes = cpu.cache_bytes.map(size).unwrap_or_default();
        table.row(["    cache".to_owned(), bytes, core_count(&mates), threads(&mates), remarks.join(", ")]);
    }
}

/// Which of these CPUs the process may use, if it may use some and not others.
fn allowed(limits: &Limits, cpus: &[&Cpu]) -> Option<String> {
    let allowed: BTreeSet<usize> = cpus.iter().map(|cpu| cpu.number).collect();
    let allowed: BTreeSet<usize> = allowed.intersection(limits.cpus.as_ref()?).copied().collect();
    let is_part = !allowed.is_empty() && allowed.len() < cpus.len();
    is_part.then(|| format!("this process: {}", cpus::shown(&allowed)))
}

fn core_count(cpus: &[&Cpu]) -> String {
    let cores: BTreeSet<_> = cpus.iter().map(|cpu| &cpu.siblings).collect();
    counted(cores.len(), "core")
}

/// Formats CPU numbers grouped by hardware thread: the first threads of all cores, then the second ones.
fn threads(cpus: &[&Cpu]) -> String {
    let mut places: Vec<BTreeSet<usize>> = Vec::new();
    for cpu in cpus {
        let place = cpu.siblings.range(..cpu.number).count();
        places.resize(places.len().max(place + 1), BTreeSet::new());
        places[place].insert(cpu.number);
    }
    let places: Vec<String> = places.iter().filter(|place| !place.is_empty()).map(cpus::shown).collect();
    places.join(" + ")
}

fn nics(nics: &[Nic]) -> Table {
    let mut table = Table::default();
    for nic in nics {
        let driver = nic.driver.clone().unwrap_or_default();
        let queues = if nic.queues > 0 { counted(nic.queues, "queue") } else { String::new() };
        table.row([nic.name.clone(), node_name(nic.node), queues, link_speed(nic).unwrap_or_default(), driver]);
        for run in runs(&nic.irqs) {
            table.line(format!("  {run}"));
        }
    }
    table
}

fn disks(disks: &[Disk]) -> Table {
    let mut table = Table::default();
    for disk in disks {
        let kind = disk.is_rotational.map(|turns| if turns { "rotational" } else { "SSD" }).unwrap_or_default();
        let depth = disk.depth.map(|depth| format!("{depth} requests")).unwrap_or_default();
        let bytes = disk.bytes.map(size).unwrap_or_default();
        let scheduler = disk.scheduler.as_ref().map(|name| format!("scheduler {name}")).unwrap_or_default();
        let model = disk.model.clone().unwrap_or_default();
        table.row([disk.name.clone(), node_name(disk.node), bytes, kind.to_owned(), depth, scheduler, model]);
        for mount in &disk.mounts {
            table.line(format!("  {} ({})", mount.path, mount.kind));
        }
    }
    table
}

fn limits(limits: &Limits, nodes: &[Node]) -> Table {
    let mut table = Table::default();
    let mut row = |name: &str, value: Option<String>| {
        if let Some(value) = value {
            table.row([name.to_owned(), value]);
        }
    };
    row("CPUs", limits.cpus.as_ref().map(cpus::shown));
    row("processor time", limits.cpu_quota.map(|quota| format!("that of {quota} CPUs")));
    row("memory", limits.memory_bytes.map(size));
    let is_bound = |allowed: &&BTreeSet<usize>| nodes.iter().any(|node| !allowed.contains(&node.number));
    row("memory of nodes", limits.nodes.as_ref().filter(is_bound).map(cpus::shown));
    let any = |limit: u64, shown: String| if limit == u64::MAX { "any".to_owned() } else { shown };
    row("locked memory", limits.locked_bytes.map(|bytes| any(bytes, size(bytes))));
    row("open files", limits.open_files.map(|files| any(files, files.to_string())));
    table
}

fn kernel_settings(facts: &HostLimits) -> Table {
    let mut table = Table::default();
    let mut row = |name: &str, value: String| {
        if !value.is_empty() {
            table.row([name.to_owned(), value]);
        }
    };
    row("governor", by_cpu(facts, |cpu| cpu.governor.as_deref()));
    row("isolated", by_cpu(facts, |cpu| cpu.is_isolated.then_some("isolcpus")));
    row("tickless", by_cpu(facts, |cpu| cpu.is_tickless.then_some("nohz_full")));
    row("offline", cpus::shown(&facts.offline));
    row("huge pages", huge_pages(&facts.huge_pages));
    row("NUMA balancing", facts.moves_memory.map(on_or_off).unwrap_or_default());
    row("irqbalance", if facts.moves_interrupts { "runs".to_owned() } else { String::new() });
    let swappiness = facts.swappiness.map(|swappiness| format!(", swappiness {swappiness}")).unwrap_or_default();
    let swap = facts.swap_bytes.map(|bytes| if bytes == 0 { "none".to_owned() } else { size(bytes) + &swappiness });
    row("swap", swap.unwrap_or_default());
    row("io_uring", io_uring(&facts.io_uring));
    for (index, (flaw, done)) in facts.mitigations.iter().enumerate() {
        row(if index == 0 { "mitigations" } else { "" }, format!("{flaw}: {done}"));
    }
    table
}

/// Formats a per-CPU setting: one value if uniform, else each value with its CPUs.
fn by_cpu<'a>(facts: &'a HostLimits, setting: impl Fn(&'a Cpu) -> Option<&'a str>) -> String {
    let values: BTreeSet<&str> = facts.cpus.iter().filter_map(&setting).collect();
    let shown = |value: &&str| {
        let having = facts.cpus.iter().filter(|cpu| setting(cpu) == Some(*value));
        let having: BTreeSet<usize> = having.map(|cpu| cpu.number).collect();
        if having.len() == facts.cpus.len() {
            (*value).to_owned()
        } else {
            format!("{} ({value})", cpus::shown(&having))
        }
    };
    values.iter().map(shown).collect::<Vec<_>>().join(", ")
}

fn huge_pages(pages: &HugePages) -> String {
    let named = |name: &str, value: &Option<String>| value.as_ref().map(|value| format!("{name}{value}"));
    let reserved = pages.reserved_bytes.filter(|&bytes| bytes > 0);
    let parts = [
        named("", &pages.transparent),
        pages.bytes.filter(|&bytes| bytes != 2 << 20).map(|bytes| format!("{} each", size(bytes))),
        named("defrag ", &pages.defragments),
        named("shared memory ", &pages.in_shared_memory),
        reserved.map(|bytes| format!("{} reserved", size(bytes))),
    ];
    parts.into_iter().flatten().collect::<Vec<_>>().join(", ")
}

fn io_uring(ring: &IoUring) -> String {
    let names = |wanted| {
        let names =
            ring.features.iter().filter(move |(_, is_there)| *is_there == wanted).map(|(name, _)| name.as_str());
        names.collect::<Vec<_>>().join(" ")
    };
    match (&ring.refusal, ring.disabled) {
        (Some(_), _) => "refused".to_owned(),
        (None, _) if !ring.features.is_empty() => {
            let lacks = names(false);
            names(true) + &if lacks.is_empty() { lacks } else { format!("; without {lacks}") }
        }
        (None, Some(0)) => "allowed".to_owned(),
        (None, Some(1)) => "for privileged processes".to_owned(),
        (None, Some(_)) => "off".to_owned(),
        (None, None) => String::new(),
    }
}

fn node_name(node: Option<usize>) -> String {
    node.map(|node| format!("node {node}")).unwrap_or_default()
}

fn on_or_off(flag: bool) -> String {
    if flag { "on" } else { "off" }.to_owned()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn without_any_facts_there_is_still_a_page() {
        let page = text(&HostLimits::default(), false);
        assert!(page.starts_with("unknown processor\n\nNot reported by this host\n  kernel release\n"), "{page}");
        assert!(page.ends_with("\n\nNo performance problems were found.\n"), "{page}");
        assert!(text(&HostLimits::default(), true).contains("\u{1b}["));
    }
}
