//! Computes the changes that a host needs before a server runs on it with a plan.
//!
//! Invariants
//! - A value that is already correct produces no change.
//! - Each change records the previous value.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use crate::cpus;
use crate::facts::HostLimits;
use crate::plan::Plan;
use crate::tree::Tree;

/// Kernel settings that are limits, so a higher value is acceptable.
const BOUNDS: [&str; 1] = ["net.core.somaxconn"];
/// The directories of systemd units and drop-ins, in order of precedence.
const UNIT_DIRECTORIES: [&str; 4] =
    ["etc/systemd/system", "run/systemd/system", "usr/lib/systemd/system", "lib/systemd/system"];
/// Our systemd drop-in file. It is under /run, so it disappears on reboot like all other changes, and its name sorts
/// after other drop-ins.
const DROP_IN: &str = "run/systemd/system/pinion.service.d/zz-pinion-tune.conf";

/// The changes that a host needs.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Preparation {
    /// The changes, in order.
    pub changes: Vec<Change>,
    /// Notes on what this tool cannot change.
    pub remarks: Vec<String>,
}

/// What a value written to a kernel file controls.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Subject {
    /// The CPUs of an interrupt: its number, and its name if it has one.
    Interrupt(String),
    /// The idle states of a CPU.
    IdleStates(usize),
    /// Transparent huge pages.
    HugePages,
    /// A kernel setting.
    Sysctl(String),
}

impl fmt::Display for Subject {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Subject::Interrupt(name) => write!(f, "interrupt {name}"),
            Subject::IdleStates(cpu) => write!(f, "the idle exit limit of CPU {cpu}"),
            Subject::HugePages => f.write_str("transparent_hugepage"),
            Subject::Sysctl(name) => f.write_str(name),
        }
    }
}

/// One change.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Change {
    /// Stops a service: its name, and the reason.
    Stop(&'static str, &'static str),
    /// Writes a value to a kernel file.
    Value {
        /// What the value controls.
        subject: Subject,
        /// The file, relative to the root directory.
        path: String,
        /// The current value.
        before: String,
        /// The desired value.
        after: String,
    },
    /// Sets the CPU frequency governor.
    Governor {
        /// The CPUs, which all have the same current governor.
        cpus: BTreeSet<usize>,
        /// The current governor.
        before: String,
        /// The desired governor.
        after: String,
    },
    /// Sets the limits of a systemd unit with a drop-in file.
    Limits {
        /// The file, relative to the root directory.
        path: String,
        /// Its current content, if it exists.
        before: Option<String>,
        /// Its desired lines.
        lines: Vec<String>,
    },
}

impl Change {
    /// Describes how the host differs from the plan.
    pub fn difference(&self) -> String {
        match self {
            Change::Stop(service, why) => format!("{service} runs: {why}"),
            Change::Value { subject, before, after, .. } => format!("{subject} is {before} now, {after} in the plan"),
            Change::Governor { cpus, before, after } => {
                format!("the governor of CPUs {} is {before} now, {after} in the plan", cpus::shown(cpus))
            }
            Change::Limits { lines, .. } => format!("the unit pinion.service lacks {}", lines[1..].join(", ")),
        }
    }

    /// The heading that it belongs under.
    pub fn title(&self) -> &'static str {
        match self {
            Change::Stop(..) => "Services",
            Change::Value { subject, .. } => match subject {
                Subject::Interrupt(_) => "Interrupts",
                Subject::IdleStates(_) => "Idle states",
                Subject::HugePages => "Memory",
                Subject::Sysctl(_) => "Kernel settings",
            },
            Change::Governor { .. } => "Frequency",
            Change::Limits { .. } => "Limits of the service",
        }
    }
}

/// The path of a CPU's governor file. `cpu` is a number or a shell variable.
pub fn governor_file(cpu: impl fmt::Display) -> String {
    format!("sys/devices/system/cpu/cpu{cpu}/cpufreq/scaling_governor")
}

impl Preparation {
    /// Compares a host with a plan.
    pub fn new(plan: &Plan, facts: &HostLimits, tree: &Tree) -> Preparation {
        let mut preparation = Preparation::default();
        preparation.interrupts(plan, facts);
        preparation.governor(plan, facts);
        preparation.idle_states(plan, tree);
        preparation.huge_pages(plan, facts);
        preparation.sysctls(plan, tree);
        preparation.open_files(plan, facts, tree);
        preparation
    }

    fn value(&mut self, subject: Subject, path: String, before: &str, after: &str) {
        if before != after {
            self.changes.push(Change::Value { subject, path, before: before.to_owned(), after: after.to_owned() });
        }
    }

    fn interrupts(&mut self, plan: &Plan, facts: &HostLimits) {
        if facts.moves_interrupts && !plan.irqs.is_empty() {
            self.changes.push(Change::Stop("irqbalance", "it would move interrupts back"));
        }
        let mut missing = BTreeSet::new();
        for planned in &plan.irqs {
            let found = planned.find(&plan.irqs, &facts.nics);
            let Some((irq, now)) = found.and_then(|irq| Some((irq, irq.cpus.as_ref()?))) else {
                missing.insert(planned.number as usize);
                continue;
            };
            let name = irq.name.as_ref().map(|name| format!(" ({name})")).unwrap_or_default();
            let path = format!("proc/irq/{}/smp_affinity_list", irq.number);
            self.value(Subject::Interrupt(format!("{}{name}", irq.number)), path, &cpus::shown(now), &planned.cpus);
        }
        if !missing.is_empty() {
            let list = cpus::shown(&missing);
            self.remarks.push(format!("there are no interrupts {list} of network cards; make a new plan"));
        }
    }

    fn governor(&mut self, plan: &Plan, facts: &HostLimits) {
        let Some(governor) = &plan.host.governor else { return };
        let mut used: BTreeSet<usize> = plan.cores.iter().map(|core| core.cpu).collect();
        used.extend(plan.irqs.iter().filter_map(|irq| cpus::parse(&irq.cpus)).flatten());
        let mut others: BTreeMap<&String, BTreeSet<usize>> = BTreeMap::new();
        for cpu in facts.cpus.iter().filter(|cpu| used.contains(&cpu.number)) {
            if let Some(now) = cpu.governor.as_ref().filter(|now| *now != governor) {
                others.entry(now).or_default().insert(cpu.number);
            }
        }
        let change =
            |(now, cpus): (&String, _)| Change::Governor { cpus, before: now.clone(), after: governor.clone() };
        self.changes.extend(others.into_iter().map(change));
    }

    fn idle_states(&mut self, plan: &Plan, tree: &Tree) {
        let Some(us) = plan.host.idle_exit_us else { return };
        for cpu in plan.cores.iter().map(|core| core.cpu) {
            let path = format!("sys/devices/system/cpu/cpu{cpu}/power/pm_qos_resume_latency_us");
            match tree.text(&path) {
                Some(now) => self.value(Subject::IdleStates(cpu), path, &now, &us.to_string()),
                None => self.remarks.push(format!("the kernel has no limit on the idle states of CPU {cpu}")),
            }
        }
    }

    fn huge_pages(&mut self, plan: &Plan, facts: &HostLimits) {
        if let (Some(mode), Some(now)) = (&plan.host.transparent_huge_pages, &facts.huge_pages.transparent) {
            let path = "sys/kernel/mm/transparent_hugepage/enabled".to_owned();
            self.value(Subject::HugePages, path, now, mode);
        }
    }

    fn sysctls(&mut self, plan: &Plan, tree: &Tree) {
        for (name, value) in &plan.host.sysctl {
            let path = format!("proc/sys/{}", name.replace('.', "/"));
            let is_name = |part: &str| {
                !part.is_empty() && part.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"_-".contains(&byte))
            };
            let Some(now) = name.split('.').all(is_name).then(|| tree.text(&path)).flatten() else {
                self.remarks.push(format!("there is no kernel setting {name}"));
                continue;
            };
            let serves = BOUNDS.contains(&name.as_str()) && now.parse().is_ok_and(|now: i64| now >= *value);
            if !serves {
                self.value(Subject::Sysctl(name.clone()), path, &now, &value.to_string());
            }
        }
    }

    fn open_files(&mut self, plan: &Plan, facts: &HostLimits, tree: &Tree) {
        let Some(wanted) = plan.host.open_files else { return };
        let Some(unit) =
            UNIT_DIRECTORIES.iter().find_map(|directory| tree.text(&format!("{directory}/pinion.service")))
        else {
            if let Some(now) = facts.limits.open_files.filter(|&now| now < wanted) {
                self.remarks.push(format!(
                    "this process may have {now} open files: start the server after `ulimit -n {wanted}`, or by its \
                     systemd unit"
                ));
            }
            return;
        };
        // Drop-ins apply in name order; of two with the same name, the one in the first directory wins.
        let mut additions = BTreeMap::new();
        for directory in UNIT_DIRECTORIES.iter().rev().map(|directory| format!("{directory}/pinion.service.d")) {
            let names = tree.names(&directory).into_iter();
            additions.extend(names.filter_map(|name| Some((name.clone(), tree.text(&format!("{directory}/{name}"))?))));
        }
        let lines = unit.lines().chain(additions.values().flat_map(|text| text.lines()));
        let limit = lines.filter_map(|line| line.strip_prefix("LimitNOFILE=")).next_back();
        // The server raises the soft limit to the hard one. Without a setting, systemd's hard limit is about half a
        // million.
        let hard = limit.and_then(|limit| limit.rsplit(':').next()?.trim().parse::<u64>().ok());
        if hard.is_some_and(|files| files < wanted) {
            let lines = vec!["[Service]".to_owned(), format!("LimitNOFILE={wanted}")];
            self.changes.push(Change::Limits { path: DROP_IN.to_owned(), before: tree.text(DROP_IN), lines });
        }
    }
}
