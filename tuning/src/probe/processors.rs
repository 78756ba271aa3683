//! Reads the CPU topology, caches, NUMA nodes and vulnerability mitigations.
//!
//! Invariants
//! - Every node's CPUs are online, and every CPU that is online has an entry.

use std::collections::{BTreeMap, BTreeSet};

use crate::cpus;
use crate::facts::{Cpu, Node};
use crate::probe::speeds;
use crate::tree::Tree;

const CPU_DIRECTORY: &str = "sys/devices/system/cpu";
const NODE_DIRECTORY: &str = "sys/devices/system/node";
/// The maximum number of cache entries read per CPU. A CPU has two for L1, and one for each further level.
const CACHES_MAX: usize = 8;

/// Names of ARM cores, for which /proc/cpuinfo has only implementer and part numbers. From the kernel's `cputype.h`.
const ARM_CORES: [(&str, &str, &str); 8] = [
    ("0x41", "0xd0c", "ARM Neoverse N1"),
    ("0x41", "0xd40", "ARM Neoverse V1"),
    ("0x41", "0xd49", "ARM Neoverse N2"),
    ("0x41", "0xd4f", "ARM Neoverse V2"),
    ("0x41", "0xd84", "ARM Neoverse V3"),
    ("0x41", "0xd8e", "ARM Neoverse N3"),
    ("0xc0", "0xac3", "Ampere-1"),
    ("0xc0", "0xac4", "Ampere-1a"),
];

/// Reads a file that holds a CPU list; empty if there is no such file.
fn list(tree: &Tree, path: &str) -> BTreeSet<usize> {
    tree.text(path).and_then(|text| cpus::parse(&text)).unwrap_or_default()
}

/// Reads a set of CPUs from the file `list_name`, or from the mask that older kernels have instead.
fn list_or_mask(tree: &Tree, directory: &str, list_name: &str, mask_name: &str) -> BTreeSet<usize> {
    let listed = tree.text(&format!("{directory}/{list_name}")).and_then(|text| cpus::parse(&text));
    listed.or_else(|| cpus::parse_mask(&tree.text(&format!("{directory}/{mask_name}"))?)).unwrap_or_default()
}

/// The CPUs that are present but offline. The kernel's list also has the empty slots for hot-plugged CPUs.
pub fn offline(tree: &Tree) -> BTreeSet<usize> {
    let present = list(tree, &format!("{CPU_DIRECTORY}/present"));
    let mut offline = list(tree, &format!("{CPU_DIRECTORY}/offline"));
    offline.retain(|number| present.is_empty() || present.contains(number));
    offline
}

/// All CPUs that are online.
pub fn cpus(tree: &Tree, nodes: &[Node]) -> Vec<Cpu> {
    let isolated = list(tree, &format!("{CPU_DIRECTORY}/isolated"));
    // This file contains "(null)" if no CPU is tickless, which is read as an empty list.
    let tickless = list(tree, &format!("{CPU_DIRECTORY}/nohz_full"));
    let online = online(tree);
    let speeds = speeds::read(tree, &online);
    let cpu = |&number: &usize| {
        let directory = format!("{CPU_DIRECTORY}/cpu{number}");
        let mut siblings = list_or_mask(tree, &directory, "topology/thread_siblings_list", "topology/thread_siblings");
        siblings.retain(|sibling| online.contains(sibling));
        siblings.insert(number);
        let (cache_mates, cache_bytes) = last_cache(tree, &directory);
        Cpu {
            number,
            socket: tree.number(&format!("{directory}/topology/physical_package_id")),
            node: nodes.iter().find(|node| node.cpus.contains(&number)).map(|node| node.number),
            siblings,
            cache_mates,
            cache_bytes,
            speed: speeds.get(&number).copied(),
            is_isolated: isolated.contains(&number),
            is_tickless: tickless.contains(&number),
            governor: tree.text(&format!("{directory}/cpufreq/scaling_governor")),
        }
    };
    online.iter().map(cpu).collect()
}

/// The online CPUs according to /sys, or /proc/cpuinfo if /sys lists none.
fn online(tree: &Tree) -> BTreeSet<usize> {
    let mut listed = list(tree, &format!("{CPU_DIRECTORY}/online"));
    // Add each node's CPUs: in containers, lxcfs fakes the `online` file, but not the per-node lists or the process's
    // affinity.
    for number in node_numbers(tree) {
        listed.extend(node_cpus(tree, number));
    }
    if listed.is_empty() {
        let text = tree.text("proc/cpuinfo").unwrap_or_default();
        let numbers = text.lines().filter_map(|line| value(line, "processor")?.parse::<usize>().ok());
        listed.extend(numbers.filter(|&number| number <= cpus::NUMBER_MAX));
    }
    // Some kernels, such as those for POWER, keep offline and absent CPUs in the per-node lists.
    let present = list(tree, &format!("{CPU_DIRECTORY}/present"));
    listed.retain(|number| present.is_empty() || present.contains(number));
    let offline = list(tree, &format!("{CPU_DIRECTORY}/offline"));
    let is_off = |number: &usize| tree.number(&format!("{CPU_DIRECTORY}/cpu{number}/online")) == Some(0_u8);
    listed.retain(|number| !offline.contains(number) && !is_off(number));
    listed
}

fn node_cpus(tree: &Tree, number: usize) -> BTreeSet<usize> {
    list_or_mask(tree, &format!("{NODE_DIRECTORY}/node{number}"), "cpulist", "cpumap")
}

/// The CPUs that share the cache of the highest level, and its size.
fn last_cache(tree: &Tree, cpu_directory: &str) -> (BTreeSet<usize>, Option<u64>) {
    let directories = (0..CACHES_MAX).map(|index| format!("{cpu_directory}/cache/index{index}"));
    let levels =
        directories.filter_map(|directory| Some((tree.number::<u32>(&format!("{directory}/level"))?, directory)));
    let Some((_, directory)) = levels.max() else { return Default::default() };
    let size = tree.text(&format!("{directory}/size"));
    let kib = size.and_then(|size| size.strip_suffix('K')?.parse::<u64>().ok());
    (list_or_mask(tree, &directory, "shared_cpu_list", "shared_cpu_map"), kib.and_then(|kib| kib.checked_mul(1024)))
}

/// The NUMA nodes; a single one with everything if the host reports none.
pub fn nodes(tree: &Tree) -> Vec<Node> {
    let (numbers, online) = (node_numbers(tree), online(tree));
    if numbers.is_empty() {
        let memory = tree.text("proc/meminfo").unwrap_or_default();
        let (memory_bytes, free_bytes) = (bytes(&memory, "MemTotal:"), bytes(&memory, "MemFree:"));
        return vec![Node { cpus: online, memory_bytes, free_bytes, ..Node::default() }];
    }
    let node = |number| {
        let directory = format!("{NODE_DIRECTORY}/node{number}");
        let memory = tree.text(&format!("{directory}/meminfo")).unwrap_or_default();
        let distances = tree.text(&format!("{directory}/distance")).unwrap_or_default();
        let (cpus, offline) = node_cpus(tree, number).into_iter().partition(|cpu| online.contains(cpu));
        Node {
            number,
            cpus,
            offline,
            memory_bytes: bytes(&memory, "MemTotal:"),
            free_bytes: bytes(&memory, "MemFree:"),
            distances: distances.split_whitespace().map_while(|distance| distance.parse().ok()).collect(),
        }
    };
    numbers.into_iter().map(node).collect()
}

fn node_numbers(tree: &Tree) -> Vec<usize> {
    let names = tree.names(NODE_DIRECTORY);
    let numbers = names.iter().filter_map(|name| name.strip_prefix("node")?.parse().ok());
    let mut numbers: Vec<usize> = numbers.filter(|&number| number <= cpus::NUMBER_MAX).collect();
    numbers.sort_unstable();
    numbers
}

/// A line such as `Node 0 MemTotal:  131072 kB`, in bytes.
pub fn bytes(text: &str, field: &str) -> Option<u64> {
    let (_, rest) = text.split_once(field)?;
    rest.split_whitespace().next()?.parse::<u64>().ok()?.checked_mul(1024)
}

/// The processor's model name.
pub fn name(tree: &Tree) -> Option<String> {
    let text = tree.text("proc/cpuinfo")?;
    let field = |name| text.lines().find_map(|line| value(line, name));
    if let Some(name) = field("model name") {
        return Some(name.to_owned());
    }
    let (maker, part) = (field("CPU implementer")?, field("CPU part")?);
    let known = ARM_CORES.iter().find(|core| (core.0, core.1) == (maker, part));
    Some(known.map_or_else(|| format!("ARM core {maker}:{part}"), |core| core.2.to_owned()))
}

/// The value of a line such as `model name : Neoverse`.
fn value<'a>(line: &'a str, name: &str) -> Option<&'a str> {
    let (found, value) = line.split_once(':')?;
    (found.trim() == name && !value.trim().is_empty()).then(|| value.trim())
}

/// The mitigation of each vulnerability, omitting those that cost a server nothing.
pub fn mitigations(tree: &Tree) -> Vec<(String, String)> {
    let directory = format!("{CPU_DIRECTORY}/vulnerabilities");
    let flaws = tree.names(&directory).into_iter().filter_map(|flaw| {
        let text = tree.text(&format!("{directory}/{flaw}"))?;
        // Include "Vulnerable: ..." lines: a failed mitigation such as "Clear CPU buffers attempted" still costs time.
        let done = text.strip_prefix("Mitigation: ").or_else(|| text.strip_prefix("Vulnerable: "))?.to_owned();
        costs(&flaw, &done).then_some((flaw, done))
    });
    flaws.collect::<BTreeMap<_, _>>().into_iter().collect()
}

/// False for mitigations that apply at compile time, on request, or only to hypervisors.
fn costs(flaw: &str, done: &str) -> bool {
    !(flaw == "spectre_v1" || flaw == "l1tf" || flaw == "itlb_multihit" || done.ends_with("via prctl"))
}
