//! Builds a plan from a host's facts and the user's options, with a reason for each line and a full explanation.
//!
//! Invariants
//! - A pure function: the same facts and options give the same plan, also after it was applied.
//! - What the host does not report is left unchanged, never guessed.
//!
//! Absent on purpose: kernel settings that do not affect a cache.

use std::collections::BTreeSet;

use toml::Value;

use crate::facts::{Cpu, HostLimits};
use crate::plan::cores::{Interrupts, Roles};
use crate::plan::format::{Core, Node, Plan, Reasons, VERSION};
use crate::plan::irqs::Cards;
use crate::plan::memory::{self, Room};
use crate::plan::{Options, cores, irqs, latency, ssd};
use crate::probe;
use crate::words::{counted, size};

/// The open-file limit that the server's default of 10,000 clients needs, with some to spare.
const OPEN_FILES: u64 = 16_384;
/// With this many event loops, a connection storm can overflow the default listen backlog of 511.
const STORM_LOOPS_MIN: usize = 8;
const BACKLOG: i64 = 4096;
/// Microseconds that an event loop spins before it sleeps: on a dedicated core, on an isolated one, and on one whose
/// sibling thread may be busy.
const SPIN_QUIET_US: i64 = 50;
const SPIN_ISOLATED_US: i64 = 200;
const SPIN_US: i64 = 20;
/// Larger huge pages, as with 64 KiB base pages, would waste memory on a few items.
const HUGE_PAGE_BYTES_MAX: u64 = 32 << 20;

/// A plan with its reasons.
#[derive(Clone, Debug, Default)]
pub struct Proposal {
    /// The plan.
    pub plan: Plan,
    /// One sentence per key.
    pub reasons: Reasons,
    /// The header: what the plan is for, and any warnings.
    pub head: Vec<String>,
    /// The full explanation, as titled paragraphs.
    pub story: Vec<(&'static str, String)>,
}

impl Proposal {
    /// The plan as a file.
    pub fn toml(&self) -> String {
        self.plan.write(&self.head, &self.reasons)
    }

    pub(super) fn reason(&mut self, place: impl Into<String>, reason: impl Into<String>) {
        self.reasons.insert(place.into(), reason.into());
    }

    pub(super) fn set(&mut self, name: &str, value: impl Into<Value>, reason: impl Into<String>) {
        self.plan.settings.insert(name.to_owned(), value.into());
        self.reason(format!("settings.{name}"), reason);
    }

    fn sysctl(&mut self, name: &str, value: i64, reason: impl Into<String>) {
        self.plan.host.sysctl.insert(name.to_owned(), value);
        self.reason(format!("host.sysctl.{name}"), reason);
    }

    pub(super) fn tell(&mut self, title: &'static str, text: String) {
        self.story.push((title, text));
    }
}

/// Proposes how to run on a host.
///
/// # Errors
/// One line if the host cannot satisfy an option.
pub fn propose(facts: &HostLimits, options: &Options) -> Result<Proposal, String> {
    if let (Some(wanted), Some(allowed)) = (options.memory, memory::allowed_bytes(facts))
        && wanted > allowed
    {
        let (wanted, allowed) = (size(wanted), size(allowed));
        return Err(format!("--memory: {wanted} exceeds the {allowed} available; use less"));
    }
    let is_known = |number| facts.cpus.iter().any(|cpu| cpu.number == number);
    if options.jitter.as_ref().is_some_and(|it| it.cpus.is_empty() || !it.cpus.iter().all(|it| is_known(it.cpu))) {
        return Err("--jitter: the file does not describe this host's CPUs; run pinion-tune jitter --json there".into());
    }
    irqs::check_names(facts, options)?;
    let roles = cores::assign(facts, options)?;
    let mut proposal = Proposal { plan: Plan { version: VERSION, ..Plan::default() }, ..Proposal::default() };
    let steps =
        [head, nodes, event_loops, interrupts, memory, ssds, spinning, latency::propose, limits, host, left_out];
    steps.iter().for_each(|step| step(&mut proposal, facts, options, &roles));
    Ok(proposal)
}

fn head(proposal: &mut Proposal, facts: &HostLimits, options: &Options, _: &Roles) {
    let processor = facts.processor.as_deref().unwrap_or("an unknown processor");
    let kernel = facts.kernel.as_deref().map(|kernel| format!(", Linux {kernel}")).unwrap_or_default();
    let memory = memory::allowed_bytes(facts).map(|bytes| format!(", {}", size(bytes))).unwrap_or_default();
    let cpus = match (cores::allowed(facts).len(), facts.cpus.len()) {
        (allowed, all) if allowed < all => format!("{allowed} of {all} CPUs"),
        (_, all) => counted(all, "CPU"),
    };
    let host = format!("{processor}, {cpus}{memory}{kernel}.");
    proposal.head = vec![
        format!("How Pinion runs on this host: {host}"),
        "Start the server with `pinion --plan FILE`; before that, `pinion-tune apply FILE` shows what the host needs \
         for it. `pinion-tune plan --explain` has all reasons."
            .to_owned(),
    ];
    let directories = ssd::candidates(facts);
    if options.l2_path.is_empty() && options.measured.is_empty() && !directories.is_empty() {
        proposal.head.push(format!("An SSD tier would have room in {}: --l2-path adds one.", directories.join(", ")));
    } else if options.l2_path.is_empty() && options.measured.is_empty() && !ssd::idle(facts).is_empty() {
        let disks = ssd::idle(facts).join(", ");
        proposal
            .head
            .push(format!("An SSD tier would have room on {disks}, once there is a file system: see --explain."));
    }
    let (major, minor) = probe::KERNEL_MIN;
    if probe::is_old(facts) {
        proposal.head.push(format!(
            "Warning: the server needs Linux {major}.{minor} or newer for io_uring. On an older kernel it \
             runs on epoll, which takes more CPU time for each request."
        ));
    }
    let is_closed = facts.io_uring.disabled == Some(2) || facts.io_uring.refusal.is_some();
    if is_closed && cores::is_shared(facts) {
        proposal.head.push(
            "Warning: this process may not use io_uring, so the server runs on epoll, which takes more CPU time for \
             each request. To enable it, set kernel.io_uring_disabled = 0, and a seccomp profile that \
             allows io_uring."
                .to_owned(),
        );
    }
    if facts.limits.cpu_quota.is_some() && cores::allowed(facts).len() == facts.cpus.len() {
        proposal.head.push(
            "Warning: this process has a CPU quota and no dedicated CPUs, so other programs may be pinned to \
             the same ones. Give it some (docker --cpuset-cpus, the static CPU manager of Kubernetes), and make the \
             plan there."
                .to_owned(),
        );
    }
    let isolated: BTreeSet<usize> = facts.cpus.iter().filter(|cpu| cpu.is_isolated).map(|cpu| cpu.number).collect();
    if !isolated.is_empty() && cores::allowed(facts).is_disjoint(&isolated) {
        let list = crate::cpus::shown(&isolated);
        proposal.head.push(format!(
            "Warning: CPUs {list} are isolated. Put `taskset -c {list}` before both pinion-tune and pinion to use them \
             (systemd: CPUAffinity={list})."
        ));
    }
}

fn nodes(proposal: &mut Proposal, facts: &HostLimits, _: &Options, _: &Roles) {
    if facts.cpus.iter().any(|cpu| cpu.node.is_none()) {
        // Some CPU's NUMA node is unknown. Leave the topology out of the plan, since the server would reject an
        // incomplete one.
        return;
    }
    let node = |node: &crate::facts::Node| Node { number: node.number, cpus: crate::cpus::shown(&node.listed_cpus()) };
    proposal.plan.nodes = facts.nodes.iter().map(node).collect();
    proposal.reason("node", "The topology of this host. The server refuses this plan on a different one.");
}

fn event_loops(proposal: &mut Proposal, facts: &HostLimits, options: &Options, roles: &Roles) {
    let loop_count = roles.loops.len();
    let core = |(cpu, core): &(usize, cores::Core)| Core { cpu: *cpu, node: core.node, queue: None };
    proposal.plan.cores = roles.loops.iter().map(core).collect();
    let has_siblings = roles.loops.iter().any(|(_, core)| core.cpus.len() > 1);
    let per_core = roles.loops.iter().filter(|(cpu, core)| *cpu != core.cpus[0]).count();
    let threads = match (has_siblings, per_core) {
        (false, _) => String::new(),
        (true, 0) => ", on the first thread of each core".to_owned(),
        (true, count) => format!(", {count} of them on second threads"),
    };
    let bound = roles.bound.as_ref().map(|why| format!(" No more, because {why}.")).unwrap_or_default();
    let quota = facts.limits.cpu_quota.map(|quota| format!(" and the time of {quota} CPUs")).unwrap_or_default();
    let cores = format!("{}{quota}", counted(roles.core_count, "core"));
    proposal.reason("core", format!("{} for {cores}{threads}.{bound}", counted(loop_count, "event loop")));
    if facts.nodes.len() > 1 {
        head_nodes(proposal, facts, options, roles);
    }
    let mut text = format!(
        "An event loop owns its part of the keys and never waits, so each has its own core: {} for {cores}{threads}.",
        counted(loop_count, "event loop")
    );
    if has_siblings && per_core == 0 {
        text.push_str(
            " The second threads stay idle: two event loops on one core share its caches and units, which makes both \
             slower for little more in all. --cores with a higher number uses them.",
        );
    }
    text.push_str(&bound);
    let (_, caches) = caches_of(roles);
    if caches > 1 {
        text.push_str(&format!(
            " They were taken cache by cache ({caches} last-level caches), those near the network card first: cores \
             that share a cache hand requests to each other fastest."
        ));
    }
    let left = roles.core_count.saturating_sub(caches_of(roles).0 + roles.irq_cores.len());
    if left > 0 && roles.bound.is_some() {
        text.push_str(&format!(" {} left over: a second server would have room there.", counted(left, "core")));
    }
    if roles.loops_by_node().len() > 1 {
        text.push_str(
            " A request for a key of another node crosses the interconnect; if latency matters more than \
             throughput, --cores with a lower number keeps to the nearest.",
        );
    }
    if roles.loops.iter().any(|(_, core)| core.is_isolated) {
        text.push_str(" Isolated CPUs come first, as the kernel puts nothing else there.");
    }
    proposal.tell("Event loops", text + &unequal_cores(facts, roles));
}

/// Explains how slow cores and nodes without memory affected the choice; empty if the host has neither.
fn unequal_cores(facts: &HostLimits, roles: &Roles) -> String {
    let mut text = String::new();
    if facts.cpus.iter().any(|cpu| cpu.speed.is_some_and(|speed| speed < 100)) {
        text.push_str(
            " Fast cores come first: event loops own equal shares of the keys, so the slowest sets the pace.",
        );
        let slow_count = roles.loops.iter().filter(|(_, core)| core.speed < 100).count();
        if (1..roles.loops.len()).contains(&slow_count) {
            text.push_str(&format!(
                " Slower cores run {slow_count} of them; if latency matters more than throughput, use --cores {}.",
                roles.loops.len() - slow_count
            ));
        }
    }
    if facts.nodes.iter().any(|node| !node.cpus.is_empty() && memory::node_bytes(facts, node) == Some(0)) {
        text.push_str(" Cores on nodes without memory come last, as all of their memory is remote.");
    }
    text
}

/// How many cores and how many last-level caches have event loops.
fn caches_of(roles: &Roles) -> (usize, usize) {
    let cores: BTreeSet<usize> = roles.loops.iter().map(|(_, core)| core.cpus[0]).collect();
    let caches: BTreeSet<usize> = roles.loops.iter().map(|(_, core)| core.cache).collect();
    (cores.len(), caches.len())
}

/// Adds a comment to the plan above the first event loop of each NUMA node.
fn head_nodes(proposal: &mut Proposal, facts: &HostLimits, options: &Options, roles: &Roles) {
    let cards = Cards::of(facts, options);
    for (node, count) in roles.loops_by_node() {
        let (first, core) = roles.loops.iter().find(|(_, core)| core.node == Some(node)).expect("it has some");
        let here: Vec<&str> =
            cards.main.iter().filter(|card| card.node == Some(node)).map(|card| card.name.as_str()).collect();
        let place = match (here.as_slice(), cards.nodes().is_empty()) {
            ([], true) => String::new(),
            ([], false) => format!(", at distance {} from the network card (10 is local)", core.distance),
            (here, _) => format!(", with {}", here.join(" and ")),
        };
        proposal.reason(format!("core.{first}"), format!("Node {node}{place}: {}.", counted(count, "event loop")));
    }
}

fn interrupts(proposal: &mut Proposal, facts: &HostLimits, options: &Options, roles: &Roles) {
    let (irqs, queues) = irqs::place(facts, options, roles);
    for (cpu, names) in queues {
        let core = proposal.plan.cores.iter_mut().find(|core| core.cpu == cpu).expect("it is an event loop's");
        core.queue = Some(names);
    }
    proposal.plan.irqs = irqs;
    let cards: Vec<&str> = Cards::of(facts, options).all.iter().map(|card| card.name.as_str()).collect();
    let cards = cards.join(" and ");
    let irq_cpus = crate::cpus::shown(&roles.irq_cores.iter().flat_map(|core| core.cpus.iter().copied()).collect());
    let threads = if roles.irq_cores.iter().any(|core| core.cpus.len() > 1) { ", on both threads" } else { "" };
    let is_wished = options.irq_cores == Some(0);
    let per_core = counted(roles.loops.len().div_ceil(roles.irq_cores.len().max(1)), "event loop");
    let (reason, text) = match roles.interrupts {
        Interrupts::Hidden => (
            String::new(),
            "No network interrupts are visible, as in most containers, so they are left unchanged.".to_owned(),
        ),
        Interrupts::Left => (
            String::new(),
            format!(
                "The interrupts of {cards} are left unchanged: the host is shared, and they are \
                 global. --irq-cores moves them anyway."
            ),
        ),
        Interrupts::Apart => (
            format!(
                "Interrupts of {cards}, on {} of their own (CPUs {irq_cpus}): packets interrupt no event loop.",
                counted(roles.irq_cores.len(), "core")
            ),
            format!(
                "The kernel processes incoming packets in the interrupts of {cards}. They have {} of their own, near \
                 the card (CPUs {irq_cpus}{threads}), one for {per_core}: an interrupt in the middle of a batch is \
                 what causes tail latency. If one of these CPUs is never idle under load \
                 (`mpstat -P {irq_cpus} 1`), they are too few: --irq-cores sets another number. Each queue stays on \
                 one CPU. No queue belongs to an event loop, as the server gives each new connection to the one that \
                 has the fewest.",
                counted(roles.irq_cores.len(), "core")
            ),
        ),
        Interrupts::Shared => (
            format!(
                "Interrupts of {cards}, spread over the cores of the event loops{}.",
                if is_wished { ", as requested" } else { ": there are too few to dedicate some" }
            ),
            format!(
                "The kernel processes incoming packets in the interrupts of {cards}. {}, so each queue is served where \
                 an event loop runs, on the core's idle thread if it has one. `queue` says which queue that is.",
                if is_wished {
                    "As requested, they have no cores of their own".to_owned()
                } else {
                    format!("Of {} none can be spared for them", counted(roles.core_count, "core"))
                }
            ),
        ),
    };
    proposal.reason("irq", reason);
    let disks = " NVMe interrupts are managed by the kernel, one per CPU, and cannot be moved.";
    proposal.tell("Interrupts", if facts.disks.is_empty() { text } else { text + disks });
}

fn memory(proposal: &mut Proposal, facts: &HostLimits, options: &Options, roles: &Roles) {
    let mut text = match (memory::wanted_bytes(facts, options), options.memory) {
        (Some(bytes), None) => format!("The server takes half of the available memory: {}.", size(bytes)),
        (Some(bytes), Some(_)) => format!("The server takes {}, as requested.", size(bytes)),
        (None, _) => "The host does not report its memory; the server determines it at startup.".to_owned(),
    };
    if let Some(bytes) = options.memory {
        proposal.set("maxmemory", memory::setting(bytes), "Given on the command line.");
    } else if let Some(bytes) = memory::left_bytes(facts) {
        let reason = "Half of the memory that is not reserved for explicit huge pages (vm.nr_hugepages).";
        proposal.set("maxmemory", memory::setting(bytes), reason);
    }
    if facts.nodes.len() > 1 {
        let (bind, reason) = match memory::room(facts, options, roles) {
            _ if cores::is_shared(facts) => (
                false,
                "Prefer the local node without binding to it: the host is shared, and the node may fill up.".to_owned(),
            ),
            Room::Unknown => {
                (false, "Prefer the local node without binding to it: the host does not report its size.".to_owned())
            }
            Room::Short { node } => {
                (false, format!("Node {node} has too little for its event loops: the rest comes from other nodes."))
            }
            room => {
                if let Room::Only { bytes, node } = room {
                    let reason =
                        format!("More than that does not fit into node {node}, of which a quarter stays free.");
                    proposal.set("maxmemory", memory::setting(bytes), reason);
                }
                (true, "Each event loop allocates from its own node, since remote memory is slower.".to_owned())
            }
        };
        text.push_str(&format!(" {reason}"));
        proposal.plan.memory.bind = Some(bind);
        proposal.reason("memory.bind", reason);
    }
    let (choice, reason) = huge_pages(facts, memory::is_huge(facts, options, roles));
    proposal.plan.memory.huge_pages = Some(choice.to_owned());
    proposal.reason("memory.huge-pages", reason.clone());
    text.push_str(&format!(" {reason}"));
    let reserved = memory::reserved_bytes(facts);
    if reserved > 0 {
        text.push_str(&format!(
            " {} are reserved for explicit huge pages (vm.nr_hugepages), which Pinion does not use.",
            size(reserved)
        ));
    }
    proposal.tell("Memory", text);
}

/// The huge page mode and its reason. `is_huge` is whether the server will request them.
fn huge_pages(facts: &HostLimits, is_huge: bool) -> (&'static str, String) {
    let page_bytes = facts.huge_pages.bytes.filter(|&bytes| bytes > HUGE_PAGE_BYTES_MAX);
    match (facts.huge_pages.transparent.as_deref(), page_bytes) {
        (_, Some(bytes)) => {
            ("none", format!("A huge page is {} on this kernel, which would waste memory.", size(bytes)))
        }
        (Some("never"), None) if cores::is_shared(facts) => {
            ("none", "Disabled on this host (transparent_hugepage is never).".to_owned())
        }
        (now, None) if is_huge || now == Some("always") => ("transparent", "2 MiB pages reduce TLB misses.".to_owned()),
        _ => {
            ("transparent", "2 MiB pages, used once each event loop has 1 GiB; with less they waste memory.".to_owned())
        }
    }
}

fn ssds(proposal: &mut Proposal, facts: &HostLimits, options: &Options, roles: &Roles) {
    let choices = ssd::choose(facts, options, roles);
    if choices.is_empty() {
        let candidates = ssd::candidates(facts);
        let text = match candidates.as_slice() {
            [] if !ssd::idle(facts).is_empty() => format!(
                "None: no directory was named. Nothing is mounted from {}: if no other program uses that, make a file \
                 system there and name a directory in it with --l2-path.",
                ssd::idle(facts).join(", ")
            ),
            [] => "None: no directory was named (--l2-path), and there is no disk of its own for one.".to_owned(),
            paths => format!(
                "None: no directory was named. These are on disks that would do, each with --l2-path: {}.",
                paths.join(", ")
            ),
        };
        return proposal.tell("SSD tier", text);
    }
    if let Some((bytes, reason)) = ssd::size(facts, options, roles, &choices) {
        proposal.set("l2-size", memory::setting(bytes), reason);
    } else {
        proposal.head.push("Warning: l2-size is missing, as the disk's size is unknown. Pass --l2-size.".to_owned());
    }
    let several =
        if choices.len() > 1 { " The keys are spread so that most event loops read one near them." } else { "" };
    proposal.reason("ssd", format!("Holds the items that do not fit in memory.{several}"));
    let texts: Vec<String> =
        choices.iter().map(|choice| format!("{}: {}", choice.ssd.path.display(), choice.reason)).collect();
    proposal.tell("SSD tier", format!("{}{several}", texts.join(" ")));
    for choice in choices {
        proposal.reason(format!("ssd.{}", choice.ssd.path.display()), choice.reason);
        proposal.plan.ssds.push(choice.ssd);
    }
}

fn spinning(proposal: &mut Proposal, facts: &HostLimits, _: &Options, roles: &Roles) {
    let is_isolated = roles.loops.iter().all(|(_, core)| core.is_isolated);
    let has_idle_threads =
        roles.loops.iter().all(|(_, core)| core.cpus.len() > 1) && roles.loops.len() <= roles.core_count;
    let (spin_us, reason) = if facts.limits.cpu_quota.is_some() {
        (0, "Sleeps immediately when idle, since spinning would use up the CPU quota.")
    } else if is_isolated {
        (SPIN_ISOLATED_US, "Spins for a long time before sleeping, since nothing else runs on isolated CPUs.")
    } else if roles.has_quiet_loops() {
        (SPIN_QUIET_US, "Spins before sleeping to save wake-ups, since these cores are dedicated.")
    } else if has_idle_threads {
        (SPIN_US, "Spins briefly before sleeping; other work can run on the sibling threads.")
    } else {
        (0, "Sleeps immediately when idle: everything else on this host needs the same CPUs.")
    };
    proposal.set("spin-us", spin_us, reason);
    proposal.tell("Idle event loops", format!("{reason} (spin-us = {spin_us})"));
}

/// Limits of the process.
fn limits(proposal: &mut Proposal, facts: &HostLimits, _: &Options, _: &Roles) {
    let Some(files) = facts.limits.open_files.filter(|&files| files < probe::OPEN_FILES_MIN) else { return };
    proposal.plan.host.open_files = Some(OPEN_FILES);
    let reason =
        format!("10,000 clients, the server's default, need 10,500 open files, and this process may have {files}.");
    proposal.tell("Limits", reason.clone());
    proposal.reason("host.open-files", reason);
}

fn host(proposal: &mut Proposal, facts: &HostLimits, options: &Options, roles: &Roles) {
    if cores::is_shared(facts) {
        let text = "The host is shared, so its frequency governor, huge pages and kernel settings are left unchanged.";
        return proposal.tell("The host", text.to_owned());
    }
    let used = roles.loops.iter().map(|(_, core)| core).chain(&roles.irq_cores);
    let used: Vec<usize> = used.flat_map(|core| core.cpus.iter().copied()).collect();
    let has_governor = |cpu: &Cpu| cpu.governor.is_some() && used.contains(&cpu.number);
    if facts.cpus.iter().any(has_governor) {
        proposal.plan.host.governor = Some("performance".to_owned());
        proposal.reason("host.governor", "Keeps full frequency; otherwise a core is slow after sleeping.");
    }
    if let Some(now) =
        facts.huge_pages.transparent.as_ref().filter(|_| proposal.plan.memory.huge_pages.as_deref() != Some("none"))
    {
        let (mode, reason) = match (now.as_str(), memory::is_huge(facts, options, roles)) {
            ("never", true) => ("madvise", "Huge pages on request, which Pinion uses; with never it gets none."),
            (now, true) => (now, "Unchanged: Pinion asks for huge pages, and gets them."),
            ("always", false) => ("always", "Unchanged: Pinion gets huge pages without asking."),
            (now, false) => (now, "Unchanged: Pinion asks for huge pages from 1 GiB per event loop."),
        };
        proposal.plan.host.transparent_huge_pages = Some(mode.to_owned());
        proposal.reason("host.transparent-huge-pages", reason);
    }
    // Leave `io_uring_disabled = 1` alone: it allows io_uring for one group, which the server may belong to.
    if let Some(now @ (0 | 2)) = facts.io_uring.disabled {
        let group = " 0 opens it to all programs; 1 to one group, which kernel.io_uring_group names.";
        let reason = format!(
            "Without io_uring the server runs on epoll, which takes more CPU time.{}",
            if now == 2 { group } else { "" }
        );
        proposal.sysctl("kernel.io_uring_disabled", 0, reason);
    }
    if facts.nodes.len() > 1 && facts.moves_memory.is_some() {
        let reason = "Memory is already local to each event loop, and automatic balancing costs page faults.";
        proposal.sysctl("kernel.numa_balancing", 0, reason);
    }
    if roles.loops.len() >= STORM_LOOPS_MIN {
        let reason = "Lets thousands of clients connect at once, as after a restart.";
        proposal.set("tcp-backlog", BACKLOG, reason);
        proposal.sysctl("net.core.somaxconn", BACKLOG, "What tcp-backlog needs, at least.");
    }
    if facts.swap_bytes > Some(0) {
        proposal.sysctl("vm.swappiness", 1, "A cache that is read from swap is slower than none.");
    }
    let places = proposal.reasons.iter().filter_map(|(place, reason)| Some((place.strip_prefix("host.")?, reason)));
    let places = places.filter(|(place, _)| *place != "open-files");
    let lines: Vec<String> = places.map(|(place, reason)| format!("- {place}: {reason}")).collect();
    proposal.tell("The host", lines.join("\n"));
}

/// Further tuning that a plan does not apply.
fn left_out(proposal: &mut Proposal, facts: &HostLimits, _: &Options, roles: &Roles) {
    let mut lines = Vec::new();
    if roles.has_quiet_loops() && !cores::is_shared(facts) && roles.loops.iter().all(|(_, core)| !core.is_isolated) {
        let cpus = roles.loops.iter().flat_map(|(_, core)| core.cpus.iter().copied()).collect();
        lines.push(format!(
            "- isolcpus={} on the kernel's command line would keep everything else off the event loops' cores, and on \
             those of the interrupts. That is for a host that does nothing else: no other program gets them back \
             before a restart.",
            crate::cpus::shown(&cpus)
        ));
    }
    if proposal.plan.host.governor.is_some() && proposal.plan.host.idle_exit_us.is_none() {
        lines.push(
            "- Idle cores fall asleep, and take some tenths of a millisecond to wake from the deepest sleep. `cpupower \
             idle-set -D 10` allows only what ends within 10 µs, and costs power."
                .to_owned(),
        );
    }
    let flaws = probe::costly_flaws(facts);
    if !flaws.is_empty() {
        lines.push(format!(
            "- The mitigations for CPU vulnerabilities ({}) make each system call slower. Whether this \
             host can do without (mitigations=off) depends on who else may run programs here.",
            flaws.join(", ")
        ));
    }
    if !lines.is_empty() {
        proposal.tell("Left out", lines.join("\n"));
    }
}
