//! Finds host settings that slow a cache server down, with a remedy for each.
//!
//! Absent on purpose: warnings about unknown values.

use std::collections::BTreeSet;

use uring::SetupError;

use crate::cpus;
use crate::facts::{HostLimits, Nic};

/// The oldest kernel that has what the server needs of io_uring.
pub const KERNEL_MIN: (u32, u32) = (6, 1);
/// The server's default `maxclients`, plus its own files.
pub const OPEN_FILES_MIN: u64 = 10_000 + 500;
/// Mitigations that markedly slow down every system call or interrupt.
const COSTLY: [&str; 5] = ["PTI", "Clear CPU buffers", "untrained return thunk", "Safe RET", "Stuffing"];
/// Costly only without a suffix: `IBRS_FW` affects firmware calls, and `IBPB: conditional` is opt-in.
const COSTLY_ALONE: [&str; 2] = ["IBRS", "IBPB"];
/// At this swappiness, swapping is a last resort.
const SWAPPINESS_MAX: u32 = 1;

/// The consequence of missing io_uring.
const ON_EPOLL: &str = ": the server runs on epoll, which takes more CPU time for each request";

/// A performance problem of the host.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Problem {
    /// The problem and its consequence.
    pub what: String,
    /// How to fix it.
    pub remedy: String,
}

/// All problems, the costliest first.
pub fn problems(facts: &HostLimits) -> Vec<Problem> {
    let mut found = Vec::new();
    let mut slows = |what: String, remedy: &str| {
        found.push(Problem { what, remedy: remedy.to_owned() });
    };
    processors(facts, &mut slows);
    memory(facts, &mut slows);
    devices(facts, &mut slows);
    no_ring(facts).into_iter().chain(found).collect()
}

/// Why io_uring is unavailable, if it is. A successfully created ring overrides the kernel version and settings.
fn no_ring(facts: &HostLimits) -> Option<Problem> {
    let told = |text: &str| {
        let (what, remedy) = text.split_once(": ").unwrap_or((text, ""));
        Some(Problem { what: format!("{what}{ON_EPOLL}"), remedy: remedy.to_owned() })
    };
    if !facts.io_uring.features.is_empty() {
        return None;
    }
    if let Some(refusal) = &facts.io_uring.refusal {
        return told(refusal);
    }
    if let Some(level @ 1..) = facts.io_uring.disabled {
        return told(&SetupError::Disabled { level: u8::try_from(level).unwrap_or(u8::MAX) }.to_string());
    }
    let release = facts.kernel.as_deref().filter(|_| is_old(facts))?;
    Some(Problem {
        what: format!("Linux {release} may lack what Pinion needs of io_uring{ON_EPOLL}"),
        remedy: format!("use Linux {}.{} or newer", KERNEL_MIN.0, KERNEL_MIN.1),
    })
}

/// True if the kernel seems too old for io_uring, and no ring was created to prove otherwise.
pub fn is_old(facts: &HostLimits) -> bool {
    let release = facts.kernel.as_deref().and_then(version);
    facts.io_uring.features.is_empty() && release.is_some_and(|release| release < KERNEL_MIN)
}

/// The first two numbers of a release such as `6.8.0-45-generic`.
pub fn version(release: &str) -> Option<(u32, u32)> {
    let mut numbers = release.split(|letter: char| !letter.is_ascii_digit()).map(str::parse);
    Some((numbers.next()?.ok()?, numbers.next()?.ok()?))
}

fn processors(facts: &HostLimits, slows: &mut impl FnMut(String, &str)) {
    let slow =
        facts.cpus.iter().filter(|cpu| cpu.governor.as_deref().is_some_and(|governor| governor != "performance"));
    let governors: BTreeSet<&str> = slow.filter_map(|cpu| cpu.governor.as_deref()).collect();
    if !governors.is_empty() {
        let governors = Vec::from_iter(governors).join(", ");
        slows(
            format!("the governor {governors} lets cores slow down between requests"),
            "cpupower frequency-set -g performance",
        );
    }
    let allowed = facts.limits.cpus.as_ref().map_or(facts.cpus.len(), BTreeSet::len);
    if let Some(quota) = facts.limits.cpu_quota.filter(|&quota| quota < allowed as f64) {
        slows(
            format!("the cgroup has a quota of {quota} CPUs on {allowed}: once it is used up, all cores are throttled"),
            "no more event loops than that, or no quota (CPUQuota=, --cpus)",
        );
    }
    let flaws = costly_flaws(facts);
    if !flaws.is_empty() {
        slows(
            format!("the mitigations for {} make each system call slower", flaws.join(", ")),
            "a newer processor, or mitigations=off if no untrusted code runs here",
        );
    }
}

/// The CPU vulnerabilities whose mitigations cost time in every system call.
pub fn costly_flaws(facts: &HostLimits) -> Vec<&str> {
    let costly = facts.mitigations.iter().filter(|(_, done)| is_costly(done));
    costly.map(|(flaw, _)| flaw.as_str()).collect()
}

/// True if the mitigation described by `done` slows down system calls. `Enhanced IBRS` does not: the processor does it
/// at almost no cost.
fn is_costly(done: &str) -> bool {
    done.split("; ").any(|part| COSTLY_ALONE.contains(&part) || COSTLY.iter().any(|costly| part.starts_with(costly)))
}

fn memory(facts: &HostLimits, slows: &mut impl FnMut(String, &str)) {
    if facts.huge_pages.transparent.as_deref() == Some("never") {
        slows(
            "huge pages are off: a large cache takes about a sixth more CPU time".to_owned(),
            "echo madvise > /sys/kernel/mm/transparent_hugepage/enabled",
        );
    }
    if facts.nodes.len() > 1 && facts.moves_memory == Some(true) {
        slows("automatic NUMA balancing unmaps pages to sample their use".to_owned(), "sysctl kernel.numa_balancing=0");
    }
    if facts.swap_bytes.is_some_and(|bytes| bytes > 0) && facts.swappiness.is_none_or(|s| s > SWAPPINESS_MAX) {
        slows("the kernel may move the cache to a disk (swap)".to_owned(), "swapoff -a, or sysctl vm.swappiness=1");
    }
    if let Some(files) = facts.limits.open_files.filter(|&files| files < OPEN_FILES_MIN) {
        slows(
            format!("{files} open files are fewer than 10,000 clients need"),
            "ulimit -n 1048576, or LimitNOFILE=1048576",
        );
    }
}

fn devices(facts: &HostLimits, slows: &mut impl FnMut(String, &str)) {
    if facts.moves_interrupts && facts.cpus.len() > 1 {
        slows(
            "irqbalance moves interrupts onto cores that are busy with requests".to_owned(),
            "systemctl disable --now irqbalance, or ban those cores in IRQBALANCE_BANNED_CPULIST",
        );
    }
    for nic in facts.nics.iter().filter(|nic| nic.is_up != Some(false)) {
        let name = &nic.name;
        if nic.queues == 1 && facts.cpus.len() > 1 {
            slows(
                format!("{name} has one queue: one core receives all packets"),
                &format!("ethtool -L {name} combined {}, if the card has more", facts.cpus.len()),
            );
        } else if let Some(cpu) = only_cpu(nic) {
            slows(
                format!("CPU {cpu} serves all interrupts of {name}"),
                "let each queue have its own: pinion-tune plan says which",
            );
        }
    }
    let ordered = |scheduler: &Option<String>| scheduler.as_deref().is_some_and(|scheduler| scheduler != "none");
    for disk in facts.disks.iter().filter(|disk| disk.is_rotational == Some(false) && ordered(&disk.scheduler)) {
        let (name, scheduler) = (&disk.name, disk.scheduler.as_deref().unwrap_or_default());
        slows(
            format!("{scheduler} orders the requests to {name}, which an SSD has no use for"),
            &format!("echo none > /sys/block/{name}/queue/scheduler"),
        );
    }
}

/// The single CPU that serves all queues of a multi-queue card, if there is one.
fn only_cpu(nic: &Nic) -> Option<String> {
    if nic.queues < 2 || nic.irqs.len() < nic.queues {
        return None;
    }
    let sets: BTreeSet<_> = nic.irqs.iter().map(|irq| irq.cpus.as_ref()).collect();
    let only = sets.first().copied().flatten().filter(|cpus| sets.len() == 1 && cpus.len() == 1)?;
    Some(cpus::shown(only))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_is_done_in_each_system_call_is_costly() {
        for (done, expected) in [
            ("PTI", true),
            ("Clear CPU buffers; SMT vulnerable", true),
            ("untrained return thunk; SMT enabled with STIBP protection", true),
            ("Safe RET", true),
            ("Safe RET, no microcode", true),
            ("IBPB; SMT disabled", true),
            ("IBRS; IBPB: conditional; RSB filling", true),
            ("IBPB on VMEXIT only", false),
            ("Enhanced / Automatic IBRS; IBPB: conditional; PBRSB-eIBRS: SW sequence", false),
            ("Retpolines; IBPB: conditional; IBRS_FW; STIBP: disabled; PBRSB-eIBRS: Not affected", false),
            ("CSV2, BHB", false),
        ] {
            assert_eq!(is_costly(done), expected, "{done}");
        }
    }
}
