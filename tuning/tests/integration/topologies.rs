//! Probes and plans hosts that are not uniform: in their CPUs, their memory or their network cards.

use std::path::PathBuf;

use settings::Cores;
use tuning::apply::{Change, Preparation};
use tuning::facts::HostLimits;
use tuning::plan::{Options, Plan, foreign, propose};
use tuning::tree::Tree;
use tuning::{cpus, probe};

use crate::plan::{facts, irq_cpus, loaded, loops, plan};
use crate::probe::files;

const CPU: &str = "sys/devices/system/cpu";

/// The facts of a fixture host in which some files have other content. An empty file counts as missing.
fn changed<P: Into<String>, T: Into<String>>(host: &str, changes: impl IntoIterator<Item = (P, T)>) -> HostLimits {
    let mut files = files(host);
    files.extend(changes.into_iter().map(|(path, text)| (path.into(), text.into())));
    probe::read(&Tree::Files(files))
}

/// The CPUs of the event loops, and those of the interrupts.
fn roles(facts: &HostLimits, options: &Options) -> [String; 2] {
    let plan = plan(facts, options);
    [cpus::shown(&loops(&plan)), cpus::shown(&irq_cpus(&plan))]
}

fn cores(count: usize) -> Options {
    Options { cores: Some(count), ..Options::default() }
}

/// Regression test: the plan put event loops on offline CPUs.
#[test]
fn offline_cpus_that_a_node_lists_are_in_the_topology_but_have_no_role() {
    let lists = [("online", "0-3,6-62"), ("offline", "4-5,64-255"), ("cpu63/online", "0")];
    let facts = changed("graviton", lists.map(|(name, text)| (format!("{CPU}/{name}"), text)));
    assert_eq!((cpus::shown(&facts.nodes[0].cpus), cpus::shown(&facts.offline)), ("0-3,6-62".into(), "4-5".into()));
    let plan = plan(&facts, &Options { irq_cores: Some(0), ..Options::default() });
    assert_eq!((cpus::shown(&loops(&plan)).as_str(), plan.nodes[0].cpus.as_str()), ("0-3,6-62", "0-63"));
    assert_eq!(foreign(&plan, &facts), None);
    let absent = changed("graviton", ["online", "present"].map(|name| (format!("{CPU}/{name}"), "0-7")));
    assert_eq!(absent.cpus.len(), 8);
}

#[test]
fn masks_stand_in_for_missing_lists() {
    let (node, topology) = ("sys/devices/system/node/node1", format!("{CPU}/cpu1/topology"));
    let changes = [
        (format!("{node}/cpulist"), ""),
        (format!("{node}/cpumap"), "ffff0000,00000000,ffff0000"),
        (format!("{topology}/thread_siblings_list"), ""),
        (format!("{topology}/thread_siblings"), "2,00000000,00000002"),
    ];
    assert_eq!(changed("xeon_snc", changes), facts("xeon_snc"));
}

#[test]
fn event_loops_get_fast_cores_and_interrupts_slow_ones() {
    assert_eq!(roles(&facts("laptop"), &cores(6)), ["0,2,4,6,8,10", "12"]);
    let capacities = |fast_from: usize, slow: u32| {
        let capacity = move |cpu| if cpu < fast_from { slow } else { 1024 };
        changed("graviton", (0..64).map(|cpu| (format!("{CPU}/cpu{cpu}/cpu_capacity"), capacity(cpu).to_string())))
    };
    assert_eq!(roles(&capacities(60, 700), &cores(4)), ["60-63", "0"]);
    // By default, slow cores run event loops only if that raises the throughput.
    assert_eq!(roles(&capacities(32, 800), &Options::default()), ["16-63", "0-15"]);
    assert_eq!(roles(&capacities(32, 600), &Options::default()), ["32-63", "0-15"]);
    // A few percent make no other kind of core.
    assert_eq!(roles(&capacities(60, 990), &cores(4)), ["1-4", "0"]);
}

/// Regression test: equal cores with ranked clock rates became several kinds.
#[test]
fn only_a_gap_in_clock_rates_separates_kinds_of_cores() {
    let khz = |cpu| if cpu < 32 { 2_500_000 } else { 4_000_000 + (cpu - 32) * 100_000 };
    let rates = (0..64).map(|cpu| (format!("{CPU}/cpu{cpu}/cpufreq/cpuinfo_max_freq"), khz(cpu).to_string()));
    let speeds: Vec<_> = changed("graviton", rates).cpus.iter().map(|cpu| cpu.speed).collect();
    assert_eq!(speeds, [[Some(35); 32], [Some(100); 32]].concat());
}

#[test]
fn speeds_are_unknown_unless_all_cpus_have_a_rating() {
    let changes = ["cpu_capacity", "cpufreq/cpuinfo_max_freq"].map(|file| (format!("{CPU}/cpu3/{file}"), "0"));
    assert!(changed("laptop", changes).cpus.iter().all(|cpu| cpu.speed.is_none()));
}

#[test]
fn cores_without_local_memory_come_last() {
    let mut facts = facts("xeon_snc");
    // The network card's node.
    facts.nodes[2].memory_bytes = Some(0);
    assert_eq!(roles(&facts, &cores(8)), ["48-55", "32-33,96-97"]);
    assert_eq!(plan(&facts, &cores(8)).memory.bind, Some(true));
    assert!(probe::text(&facts, false).contains("node 2   no memory"));
}

#[test]
fn each_mlx4_queue_is_placed_once_and_on_one_cpu() {
    let plan = plan(&facts("interleaved"), &Options::default());
    let of_card: Vec<&str> = plan.irqs.iter().filter(|irq| irq.number >= 60).map(|irq| irq.cpus.as_str()).collect();
    assert_eq!(of_card, ["1,3,5,7", "1", "3", "5", "7", "1", "3", "5", "7"]);
}

/// Regression test: `apply` moved the first interrupt of a name repeatedly, and the others never.
#[test]
fn interrupts_that_share_a_name_are_each_moved_once() {
    let mut facts = facts("graviton");
    facts.nics[0].irqs.iter_mut().for_each(|irq| irq.name = Some("ens5".to_owned()));
    let mut plan = plan(&facts, &Options::default());
    let moved = |plan: &Plan, facts: &HostLimits| -> Vec<u32> {
        let changes = Preparation::new(plan, facts, &Tree::Files(files("graviton"))).changes;
        let number = |change| match change {
            Change::Value { path, .. } => path.strip_prefix("proc/irq/")?.split('/').next()?.parse().ok(),
            _ => None,
        };
        changes.into_iter().filter_map(number).collect()
    };
    let numbers = |facts: &HostLimits| Vec::from_iter(facts.nics[0].irqs.iter().map(|irq| irq.number));
    assert_eq!(moved(&plan, &facts), numbers(&facts));
    let mut rebooted = facts.clone();
    rebooted.nics[0].irqs.iter_mut().for_each(|irq| irq.number += 1);
    assert_eq!(moved(&plan, &rebooted), numbers(&rebooted));
    plan.irqs.remove(0);
    assert_eq!(moved(&plan, &facts), numbers(&facts)[1..]);
}

#[test]
fn the_named_card_decides_which_cores_are_near() {
    let mut facts = facts("interleaved");
    let named = |name: &str| Options { nic: vec![name.to_owned()], ..cores(4) };
    assert_eq!(roles(&facts, &cores(4)), ["3,5,7,9", "1"]);
    assert_eq!(roles(&facts, &named("eno1")), ["2,4,6,8", "0"]);
    let line = propose(&facts, &named("bond0")).unwrap_err();
    assert!(line.starts_with("--nic bond0: no such network card; choose from eno1, ens2, ens2d1 ("), "{line}");
    // Its node counts even if it has no interrupts, and those of the other cards still get a core of their own.
    facts.nics[0].irqs.clear();
    assert_eq!(roles(&facts, &named("eno1")), ["2,4,6,8", "0"]);
    facts.nics.clear();
    assert!(propose(&facts, &named("eno1")).unwrap_err().ends_with("omit --nic"));
}

/// The server assigns its shards to cores and to SSDs in order, so both lists must go node by node.
#[test]
fn cores_with_interleaved_numbers_are_in_the_order_of_their_ssds() {
    let [first, second] = ["/mnt/ssd0", "/mnt/ssd1"].map(PathBuf::from);
    let options = Options { l2_path: vec![second.clone(), first.clone()], irq_cores: Some(0), ..Options::default() };
    let settings = loaded(&propose(&facts("interleaved"), &options).unwrap().toml()).settings;
    assert_eq!(settings.cores, Cores::List(vec![0, 2, 4, 6, 8, 10, 12, 14, 1, 3, 5, 7, 9, 11, 13, 15]));
    assert_eq!(settings.l2_path, [first, second]);
}
