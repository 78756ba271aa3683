//! Tests `pinion-tune draw`. `PINION_RENEW=1` regenerates the expected pictures, including the manual's.

use std::fs;
use std::process::Command;

use tuning::draw::{Picture, svg, text};
use tuning::facts::Node;
use tuning::plan::{Options, Plan, propose};
use tuning::probe;

use crate::hosts;
use crate::plan::{facts, plan};
use crate::probe::check_golden;

fn with_ssds() -> Options {
    Options { l2_path: vec!["/mnt/ssd0".into(), "/mnt/ssd1".into()], ..Options::default() }
}

#[test]
fn the_manual_shows_a_real_picture() {
    let facts = probe::read(&hosts::epyc_nps4());
    check_golden("../docs/images/host.svg", &svg(&Picture::new(&facts, &plan(&facts, &with_ssds()))));
}

#[test]
fn the_manual_shows_a_real_terminal_picture() {
    const MANUAL: &str = "../docs/operate/tuning.md";
    let facts = facts("laptop");
    let picture = text(&Picture::new(&facts, &plan(&facts, &Options { cores: Some(6), ..Options::default() })), false);
    let manual = fs::read_to_string(format!("{}/{MANUAL}", env!("CARGO_MANIFEST_DIR"))).unwrap();
    let (before, rest) = manual.split_once("```text\n").unwrap();
    let (_, after) = rest.split_once("```").unwrap();
    check_golden(MANUAL, &format!("{before}```text\n{picture}```{after}"));
}

#[test]
fn the_terminal_shows_roles_without_colours() {
    let shared = Options { irq_cores: Some(0), ..with_ssds() };
    for (name, options) in [("laptop", Options { cores: Some(6), ..Options::default() }), ("interleaved", shared)] {
        let facts = facts(name);
        check_golden(&format!("tests/draw/{name}.txt"), &text(&Picture::new(&facts, &plan(&facts, &options)), false));
    }
}

#[test]
fn each_cpu_and_device_is_drawn_once() {
    let (mut one_node, mut lost) = (facts("epyc_2s"), facts("xeon_snc"));
    one_node.nodes.truncate(1);
    one_node.cpus.iter_mut().for_each(|cpu| cpu.node = Some(0));
    // The node of the card is offline, and its CPUs are not.
    lost.nodes.remove(2);
    lost.cpus.iter_mut().for_each(|cpu| cpu.node = cpu.node.filter(|&node| node != 2));
    for facts in hosts::all().iter().map(|(_, tree)| probe::read(tree)).chain([one_node, lost]) {
        let image = svg(&Picture::new(&facts, &Plan::default()));
        let ssds = facts.disks.iter().filter(|disk| disk.is_rotational == Some(false));
        let devices = ssds.map(|disk| &disk.name).chain(facts.nics.iter().map(|nic| &nic.name));
        let cpus = facts.cpus.iter().map(|cpu| format!(">{}<", cpu.number));
        for label in cpus.chain(devices.map(|name| format!(" {name},"))) {
            assert_eq!(image.matches(&label).count(), 1, "{label} of {:?}", facts.processor);
        }
    }
}

#[test]
fn an_event_loop_is_counted_in_one_node_if_several_list_its_cpu() {
    let mut facts = facts("laptop");
    facts.nodes.push(Node { number: 1, ..facts.nodes[0].clone() });
    let picture = text(&Picture::new(&facts, &plan(&facts, &Options::default())), false);
    assert!(picture.contains("Node 1, 32 GiB, no CPUs\n"), "{picture}");
}

#[test]
fn names_stay_text() {
    let mut facts = facts("laptop");
    let name = "<b>&\u{1b}\u{ffff}";
    (facts.processor, facts.nics[0].name, facts.disks[0].name) = (Some(name.into()), name.into(), name.into());
    let options = Options { l2_path: vec![format!("/{name}").into()], ..Options::default() };
    let picture = Picture::new(&facts, &plan(&facts, &options));
    // The processor's name is in the title too.
    assert_eq!(svg(&picture).matches("&lt;b&gt;&amp;??").count(), 5);
    assert!(!text(&picture, false).contains('\u{1b}'));
}

#[test]
fn a_plan_is_drawn_only_on_its_own_host() {
    let directory = tempfile::tempdir().unwrap();
    let write = |name: &str, text: String| fs::write(directory.path().join(name), text).unwrap();
    write("plan.toml", propose(&facts("laptop"), &Options::default()).unwrap().toml());
    let draw = |host: &str| {
        write("host.json", serde_json::to_string(&facts(host)).unwrap());
        let mut command = Command::new(env!("CARGO_BIN_EXE_pinion-tune"));
        command.args(["draw", "plan.toml", "--facts", "host.json", "--svg"]).current_dir(&directory).output().unwrap()
    };
    assert!(String::from_utf8(draw("laptop").stdout).unwrap().contains(">Plan: 13 event loops"));
    let line = String::from_utf8(draw("small_vm").stderr).unwrap();
    assert!(line.contains("plan.toml is for another host") && line.lines().count() == 1, "{line}");
}
