//! Compares a plan with the host's current state, and with a fresh plan.

use std::collections::{BTreeMap, BTreeSet};

use crate::apply::Preparation;
use crate::cpus;
use crate::facts::HostLimits;
use crate::plan::format::Plan;

const OPEN_FILES: &str = "host.open-files";

/// One line per difference. `new` is the plan that this host would get now.
pub fn differences(plan: &Plan, new: &Plan, facts: &HostLimits, preparation: &Preparation) -> Vec<String> {
    let (planned, proposed) = (lines(plan), lines(new));
    let places: BTreeSet<&String> = planned.keys().chain(proposed.keys()).collect();
    let shown = |line: Option<&String>| line.map_or("nothing", |line| line).to_owned();
    // A new plan omits `open-files` if the limit has been raised in the meantime, which is not a difference. A limit
    // that is still too low is reported through `preparation`.
    let is_met = |place: &str| place == OPEN_FILES && !proposed.contains_key(place);
    let lines = places.into_iter().filter(|place| planned.get(*place) != proposed.get(*place) && !is_met(place));
    let lines = lines.map(|place| {
        let (planned, proposed) = (shown(planned.get(place)), shown(proposed.get(place)));
        format!("{place}: {planned} in the plan, {proposed} in a new one")
    });
    let host = foreign(plan, facts).map(|why| format!("host: the plan is for another one: {why}"));
    let now = preparation.changes.iter().map(|change| format!("host: {}", change.difference()));
    let missing = preparation.remarks.iter().map(|remark| format!("host: {remark}"));
    host.into_iter().chain(lines).chain(now).chain(missing).collect()
}

/// Why a plan does not fit this host's topology, if it does not.
pub fn foreign(plan: &Plan, facts: &HostLimits) -> Option<String> {
    let online = cpus::shown(&facts.cpus.iter().map(|cpu| cpu.number).collect());
    let different = plan.nodes.iter().find_map(|node| {
        let here = facts.nodes.iter().find(|here| here.number == node.number);
        match here.map(|here| cpus::shown(&here.listed_cpus())) {
            None => Some(format!("there is no node {}", node.number)),
            Some(here) if here != node.cpus => {
                Some(format!("node {} has CPUs {here}, and the plan says {}", node.number, node.cpus))
            }
            Some(_) => None,
        }
    });
    let is_there = |cpu| facts.cpus.iter().any(|here| here.number == cpu);
    let serving = plan.irqs.iter().flat_map(|irq| cpus::parse(&irq.cpus).unwrap_or_default());
    let absent = plan.cores.iter().map(|core| core.cpu).chain(serving).find(|&cpu| !is_there(cpu));
    let is_planned = |number| plan.nodes.is_empty() || plan.nodes.iter().any(|node| node.number == number);
    let more = facts.nodes.iter().find(|here| !is_planned(here.number));
    different
        .or_else(|| absent.map(|cpu| format!("there is no CPU {cpu}, but {online}")))
        .or_else(|| more.map(|here| format!("there is a node {}, too", here.number)))
}

/// A plan's values by key.
fn lines(plan: &Plan) -> BTreeMap<String, String> {
    let mut lines = BTreeMap::new();
    let mut put = |place: String, line: Option<String>| {
        if let Some(line) = line {
            lines.insert(place, line);
        }
    };
    put(
        "event loops".to_owned(),
        Some(format!("CPUs {}", cpus::shown(&plan.cores.iter().map(|core| core.cpu).collect()))),
    );
    for core in &plan.cores {
        put(format!("queue of CPU {}", core.cpu), core.queue.clone());
    }
    for node in &plan.nodes {
        put(format!("node {}", node.number), Some(format!("CPUs {}", node.cpus)));
    }
    for irq in &plan.irqs {
        let name = irq.name.clone().unwrap_or_else(|| irq.number.to_string());
        put(format!("interrupt {name}"), Some(format!("CPUs {}", irq.cpus)));
    }
    for ssd in &plan.ssds {
        let depth = ssd.read_depth.map(|depth| format!("read-depth {depth}"));
        put(format!("ssd {}", ssd.path.display()), Some(depth.unwrap_or_else(|| "no read-depth".to_owned())));
    }
    put("memory.bind".to_owned(), plan.memory.bind.map(|bind| bind.to_string()));
    put("memory.huge-pages".to_owned(), plan.memory.huge_pages.clone());
    for (name, value) in &plan.settings {
        put(format!("settings.{name}"), Some(value.to_string()));
    }
    put("host.governor".to_owned(), plan.host.governor.clone());
    put("host.idle-exit-us".to_owned(), plan.host.idle_exit_us.map(|us| us.to_string()));
    put("host.transparent-huge-pages".to_owned(), plan.host.transparent_huge_pages.clone());
    put(OPEN_FILES.to_owned(), plan.host.open_files.map(|files| files.to_string()));
    for (name, value) in &plan.host.sysctl {
        put(format!("host.sysctl.{name}"), Some(value.to_string()));
    }
    lines
}
