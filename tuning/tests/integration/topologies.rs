//! Probes and plans hosts that are not uniform: in their CPUs, their memory or their network cards.

use tuning::facts::HostLimits;
use tuning::plan::{Options, foreign};
use tuning::tree::Tree;
use tuning::{cpus, probe};

use crate::plan::{loops, plan};
use crate::probe::files;

const CPU: &str = "sys/devices/system/cpu";

/// The facts of a fixture host in which some files have other content. An empty file counts as missing.
fn changed<P: Into<String>, T: Into<String>>(host: &str, changes: impl IntoIterator<Item = (P, T)>) -> HostLimits {
    let mut files = files(host);
    files.extend(changes.into_iter().map(|(path, text)| (path.into(), text.into())));
    probe::read(&Tree::Files(files))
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
    assert_eq!(changed("xeon_snc", changes), probe::read(&crate::hosts::xeon_snc()));
}
