//! Tests `pinion-tune plan` on the fixture hosts, and its invariants on random ones.
//!
//! After an intended change, `PINION_RENEW=1 cargo test -p pinion-tune --test integration plan` regenerates the
//! expected plans. Review the diff.

use std::collections::BTreeSet;
use std::ffi::OsString;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Command, Output};

use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use settings::{Cores, FileText, Loaded, NumaPolicy, Startup, load};
use tuning::facts::{Cpu, HostLimits, Irq, Limits, Nic, Node};
use tuning::jitter::{CpuJitter, Delays, Jitter};
use tuning::plan::{Measured, Options, Plan, Proposal, propose};
use tuning::tree::Tree;
use tuning::{cpus, probe};

use crate::hosts;

const GIB: u64 = 1 << 30;

pub fn facts(host: &str) -> HostLimits {
    let (_, tree) = hosts::all().into_iter().find(|(name, _)| *name == host).unwrap();
    probe::read(&tree)
}

pub fn plan(facts: &HostLimits, options: &Options) -> Plan {
    propose(facts, options).unwrap().plan
}

pub fn loops(plan: &Plan) -> BTreeSet<usize> {
    let cpus: BTreeSet<usize> = plan.cores.iter().map(|core| core.cpu).collect();
    assert_eq!(cpus.len(), plan.cores.len(), "no CPU has two event loops");
    cpus
}

pub fn irq_cpus(plan: &Plan) -> BTreeSet<usize> {
    plan.irqs.iter().flat_map(|irq| cpus::parse(&irq.cpus).unwrap()).collect()
}

#[test]
fn each_host_has_its_plan() {
    let directory = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/plans");
    for (name, tree) in hosts::all() {
        let proposal = propose(&probe::read(&tree), &Options::default()).unwrap();
        let (file, text) = (directory.join(format!("{name}.toml")), proposal.toml());
        if std::env::var_os("PINION_RENEW").is_some() {
            fs::write(&file, &text).unwrap();
        }
        let golden = fs::read_to_string(&file).unwrap_or_default();
        let line = golden.lines().zip(text.lines()).position(|(golden, text)| golden != text);
        assert!(golden == text, "{name}: another plan, from line {:?} on:\n{text}", line.map(|line| line + 1));
        assert_eq!(Plan::read(&text).unwrap(), proposal.plan, "{name}");
        has_reasons(&proposal);
    }
}

/// Loads a plan with the server's own reader.
pub fn loaded(plan: &str) -> Loaded {
    let read = |_: &Path| Ok(FileText { text: plan.to_owned(), mode: 0o644 });
    let args = ["pinion", "--plan", "plan.toml"].map(OsString::from);
    let host = settings::HostLimits { memory_bytes: 512 * GIB, clients_max: 100_000, cpus: 256 };
    let Ok(Startup::Run(loaded)) = load(args, &settings::Environment::default(), &read, &host) else {
        panic!("{plan}")
    };
    *loaded
}

#[test]
fn the_server_runs_by_each_plan() {
    for (name, tree) in hosts::all() {
        let proposal = propose(&probe::read(&tree), &Options::default()).unwrap();
        let text = proposal.toml();
        let loaded = loaded(&text);
        let mut cpus: Vec<usize> = loops(&proposal.plan).into_iter().collect();
        if name == "interleaved" {
            cpus.sort_by_key(|cpu| cpu % 2);
        }
        assert_eq!(loaded.settings.cores, Cores::List(cpus), "{name}");
        let nodes: Vec<_> = proposal.plan.nodes.iter().map(|node| node.number).collect();
        assert_eq!(loaded.planned_nodes.iter().map(|(node, _)| *node).collect::<Vec<_>>(), nodes, "{name}");
        let is_bound = loaded.settings.numa == NumaPolicy::Bind;
        assert_eq!(is_bound, text.contains("\nbind = true\n"), "{name}");
    }
}

#[test]
fn the_server_warns_of_each_setting_that_overrides_the_plan() {
    let plan = "version = 1\ncore = [{ cpu = 2 }, { cpu = 3 }]\n[settings]\nmaxmemory = \"1gb\"";
    let check = |config: &str, flags: &[&str], expected: &[(&str, &str)]| {
        let read = |path: &Path| Ok(FileText { text: if path == "p" { plan } else { config }.to_owned(), mode: 0o600 });
        let args = ["pinion", "c.toml", "--plan", "p"].iter().chain(flags).map(OsString::from);
        let host = settings::HostLimits { memory_bytes: 8 * GIB, clients_max: 100_000, cpus: 8 };
        let Ok(Startup::Run(loaded)) = load(args, &settings::Environment::default(), &read, &host) else { panic!() };
        let line = |(by, of): &(&str, &str)| format!("{by} overrides the plan ({of}); remove it to follow the plan");
        assert_eq!(loaded.warnings, expected.iter().map(line).collect::<Vec<_>>(), "{config} {flags:?}");
    };
    // The package's configuration file.
    check("cores = \"all\"", &[], &[("c.toml:1: cores", "p:2: cores")]);
    check(
        "threads = 1",
        &["--maxmemory", "2gb"],
        &[("--maxmemory", "p:4: maxmemory"), ("c.toml:1: threads", "p:2: cores")],
    );
    check("cores = \"all\"\nthreads = 0", &["--cores", "2-3", "--maxmemory", "1024mb"], &[]);
    check("threads = 2\nport = 7000", &[], &[]);
}

#[test]
fn the_server_has_an_ssd_on_each_node_in_the_order_of_its_cores() {
    let [far, near] = ["/srv/cache/pinion", "/srv/fast disk/pinion"].map(PathBuf::from);
    let options = Options { l2_path: vec![far.clone(), near.clone()], ..Options::default() };
    let proposal = propose(&facts("epyc_2s"), &options).unwrap();
    assert_eq!(proposal.plan.ssds.iter().map(|ssd| ssd.node).collect::<Vec<_>>(), [Some(1), Some(0)]);
    assert_eq!(loaded(&proposal.toml()).settings.l2_path, [near, far]);
}

/// Every setting and every list has a comment above it.
fn has_reasons(proposal: &Proposal) {
    let text = proposal.toml();
    let lines: Vec<&str> = text.lines().collect();
    for (above, line) in lines.iter().zip(&lines[1..]) {
        let begins = line.contains(" = ") && !line.starts_with([' ', '#']) && !line.starts_with("version");
        assert!(!begins || above.starts_with('#'), "{line:?} has no reason:\n{text}");
    }
}

/// A random host with random process limits.
fn any_facts(random: &mut StdRng) -> HostLimits {
    let threads = random.random_range(1..=2);
    let (node_count, cores_per_node) = (random.random_range(1..=4), random.random_range(1..=70));
    let core_count = node_count * cores_per_node;
    let cores_per_cache = random.random_range(1..=cores_per_node);
    let threads_of = |core: usize| (0..threads).map(move |thread| thread * core_count + core);
    let isolated_from = if random.random_bool(0.2) { random.random_range(0..core_count) } else { core_count };
    let cpu = |number: usize| {
        let (core, first) = (number % core_count, number % core_count / cores_per_cache * cores_per_cache);
        Cpu {
            number,
            node: Some(core / cores_per_node),
            siblings: threads_of(core).collect(),
            cache_mates: (first..(first + cores_per_cache).min(core_count)).flat_map(threads_of).collect(),
            is_isolated: core >= isolated_from,
            ..Cpu::default()
        }
    };
    let node = |number: usize| Node {
        number,
        cpus: (number * cores_per_node..(number + 1) * cores_per_node).flat_map(threads_of).collect(),
        memory_bytes: Some(64 * GIB),
        distances: (0..node_count).map(|other| if other == number { 10 } else { 20 }).collect(),
        ..Node::default()
    };
    let nic = |index: usize, random: &mut StdRng| Nic {
        name: format!("eth{index}"),
        node: random.random_bool(0.8).then(|| random.random_range(0..node_count)),
        irqs: (0..random.random_range(0..70))
            .map(|i| Irq { number: (100 * index + i) as u32, name: Some(format!("eth{index}-{i}")), cpus: None })
            .collect(),
        ..Nic::default()
    };
    let all = core_count * threads;
    let limits = Limits {
        cpus: random.random_bool(0.5).then(|| (0..all).filter(|_| random.random_bool(0.7)).collect()),
        cpu_quota: random.random_bool(0.3).then(|| random.random_range(0.1..10.0)),
        ..Limits::default()
    };
    HostLimits {
        cpus: (0..all).map(cpu).collect(),
        nodes: (0..node_count).map(node).collect(),
        nics: (0..random.random_range(0..4)).map(|index| nic(index, random)).collect(),
        limits,
        ..HostLimits::default()
    }
}

#[test]
#[ignore = "slow"]
fn what_a_server_needs_of_a_plan_holds_on_any_host() {
    let mut random = StdRng::seed_from_u64(7);
    let (mut apart_count, mut refused_count) = (0, 0);
    for round in 0..3000 {
        let facts = any_facts(&mut random);
        let options = Options {
            cores: random.random_bool(0.3).then(|| random.random_range(1..200)),
            irq_cores: random.random_bool(0.2).then(|| random.random_range(0..20)),
            ..Options::default()
        };
        let allowed = facts.limits.cpus.clone().unwrap_or_else(|| facts.cpus.iter().map(|cpu| cpu.number).collect());
        let proposal = match propose(&facts, &options) {
            Ok(proposal) => proposal,
            Err(line) => {
                assert!(allowed.is_empty() || line.starts_with("--"), "round {round}: {line}");
                refused_count += 1;
                continue;
            }
        };
        let loops = loops(&proposal.plan);
        assert!(!loops.is_empty() && loops.len() <= 128 && loops.is_subset(&allowed), "round {round}: {loops:?}");
        assert!(options.cores.is_none_or(|count| count == loops.len()), "round {round}: {options:?}");
        assert!(facts.limits.cpu_quota.is_none_or(|quota| loops.len() as f64 <= quota.max(1.0)), "round {round}");
        let cores = facts.cpus.iter().filter(|cpu| loops.contains(&cpu.number)).map(|cpu| cpu.siblings.first());
        let cores: BTreeSet<_> = cores.collect();
        let is_one_each = cores.len() == loops.len();
        assert!(is_one_each || options.cores.is_some(), "round {round}: two event loops on a core");
        for core in &proposal.plan.cores {
            let node = facts.nodes.iter().find(|node| Some(node.number) == core.node).unwrap();
            assert!(node.cpus.contains(&core.cpu), "round {round}");
        }
        let irq_cpus = irq_cpus(&proposal.plan);
        let usable = facts.cpus.iter().filter(|cpu| allowed.contains(&cpu.number)).map(|cpu| cpu.siblings.first());
        if usable.collect::<BTreeSet<_>>().len() >= 8 && options.cores.is_none() && options.irq_cores != Some(0) {
            assert!(irq_cpus.is_disjoint(&loops), "round {round}: {irq_cpus:?} {loops:?}");
            apart_count += usize::from(!irq_cpus.is_empty());
        }
        assert_eq!(Plan::read(&proposal.toml()).unwrap(), proposal.plan, "round {round}");
        has_reasons(&proposal);
    }
    assert!(apart_count > 300 && refused_count < 1000, "{apart_count} apart, {refused_count} refused");
}

#[test]
fn the_nodes_near_the_network_card_come_first() {
    let facts = facts("xeon_snc");
    let plan = plan(&facts, &Options { cores: Some(20), ..Options::default() });
    // Node 2 has the card, and 5 cores for its interrupts; node 3 is of the same socket.
    assert_eq!(cpus::shown(&loops(&plan)), "37-56");
    assert_eq!(cpus::shown(&irq_cpus(&plan)), "32-36,96-100");
}

#[test]
fn two_cards_have_their_interrupts_each_on_its_own_node() {
    let mut facts = facts("epyc_2s");
    let speed = facts.nics[0].speed_mbit;
    let second = &mut facts.nics[1];
    (second.node, second.is_up, second.speed_mbit) = (Some(1), Some(true), speed);
    let plan = plan(&facts, &Options::default());
    for (nic, expected) in facts.nics.iter().zip(["0-15,192-207", "96-111,288-303"]) {
        let of_card = |number| nic.irqs.iter().any(|irq| irq.number == number);
        let irqs = plan.irqs.iter().filter(|irq| of_card(irq.number));
        let cpus: BTreeSet<usize> = irqs.flat_map(|irq| cpus::parse(&irq.cpus).unwrap()).collect();
        assert_eq!(cpus::shown(&cpus), expected, "{}", nic.name);
    }
    assert_eq!(cpus::shown(&loops(&plan)), "16-95,112-159");
}

#[test]
fn isolated_cpus_are_for_event_loops_and_the_others_for_interrupts() {
    let mut facts = facts("graviton");
    for cpu in &mut facts.cpus[16..] {
        cpu.is_isolated = true;
    }
    // The process may use the isolated CPUs, as when it is started with taskset.
    facts.limits.cpus = Some((16..64).collect());
    let plan = plan(&facts, &Options::default());
    assert_eq!((cpus::shown(&loops(&plan)).as_str(), cpus::shown(&irq_cpus(&plan)).as_str()), ("16-63", "0-11"));

    // A process started from a shell may not use the isolated CPUs, so the plan explains how to get them.
    facts.limits.cpus = Some((0..16).collect());
    let proposal = propose(&facts, &Options::default()).unwrap();
    assert!(loops(&proposal.plan).iter().all(|&cpu| cpu < 16));
    assert!(proposal.toml().contains("taskset -c 16-63"), "{}", proposal.toml());
}

#[test]
fn sibling_threads_serve_interrupts_on_small_hosts_or_on_request() {
    let mut facts = facts("xeon_snc");
    facts.cpus.retain(|cpu| [32, 33, 96, 97].contains(&cpu.number));
    facts.limits.cpus = None;
    let small = plan(&facts, &Options::default());
    assert_eq!(cpus::shown(&loops(&small)), "32-33");
    assert_eq!(cpus::shown(&irq_cpus(&small)), "96-97");
    assert!(small.cores[0].queue.as_ref().unwrap().starts_with("ens3f0np0 rx 0, ens3f0np0 rx 2"));
    let all = plan(&facts, &Options { cores: Some(4), ..Options::default() });
    assert_eq!(cpus::shown(&loops(&all)), "32-33,96-97");
}

#[test]
fn bound_memory_fits_into_each_node() {
    let facts = facts("xeon_snc");
    // Half of 504 GiB is twice what the card's node has.
    let near = plan(&facts, &Options { cores: Some(8), ..Options::default() });
    assert_eq!((near.memory.bind, near.settings["maxmemory"].as_str()), (Some(true), Some("94gb")));
    let options = Options { cores: Some(8), memory: Some(200 * GIB), ..Options::default() };
    let wished = plan(&facts, &options);
    assert_eq!((wished.memory.bind, wished.settings["maxmemory"].as_str()), (Some(false), Some("200gb")));
    let everywhere = plan(&facts, &Options::default());
    assert_eq!((everywhere.memory.bind, everywhere.settings.get("maxmemory")), (Some(true), None));
}

#[test]
fn a_node_without_memory_takes_it_from_others() {
    let mut facts = facts("epyc_2s");
    facts.nodes[1].memory_bytes = Some(0);
    let plan = plan(&facts, &Options::default());
    assert_eq!((plan.memory.bind, plan.settings.get("maxmemory")), (Some(false), None));
}

#[test]
fn an_ssd_has_its_node_and_its_part_of_the_knee() {
    let facts = facts("xeon_snc");
    let mut options = Options { l2_path: vec!["/var/lib/pinion/l2".into()], ..Options::default() };
    let plan_of = |options: &Options| {
        let plan = plan(&facts, options);
        let ssd = plan.ssds[0].clone();
        (ssd.node, ssd.read_depth, plan.settings["l2-size"].as_str().unwrap().to_owned())
    };
    assert_eq!(plan_of(&options), (Some(3), Some(16), "1788gb".to_owned()));
    // The measurement was made in another directory on the same disk, so it still applies.
    options.measured = vec![Measured { directory: "/var/lib/pinion".into(), knee: 4800 }];
    assert_eq!(plan_of(&options), (Some(3), Some(100), "1788gb".to_owned()));
    // The size is capped, because the index for a 1.8 TB tier would not fit in memory.
    options.memory = Some(8 * GIB);
    assert_eq!(plan_of(&options).2, "200gb");
    options.l2_size = Some(64 * GIB);
    assert_eq!(plan_of(&options).2, "64gb");
    // The measured directory is the one used.
    options.l2_path.clear();
    assert_eq!(plan_of(&options).0, Some(3));
}

#[test]
fn half_of_a_small_volume_is_less_than_half_of_its_disk() {
    let mut facts = facts("xeon_snc");
    for mount in &mut facts.disks[1].mounts {
        mount.bytes = Some(100 * GIB);
    }
    let options = Options { l2_path: vec!["/var/lib/pinion".into()], ..Options::default() };
    assert_eq!(plan(&facts, &options).settings["l2-size"].as_str(), Some("50gb"));
}

#[test]
fn a_driver_with_names_of_its_own_has_as_many_cores_for_its_interrupts() {
    let mut facts = facts("graviton");
    let usual = irq_cpus(&plan(&facts, &Options::default()));
    for irq in &mut facts.nics[0].irqs {
        irq.name = Some(format!("card {}", irq.number));
    }
    assert_eq!(irq_cpus(&plan(&facts, &Options::default())), usual);
}

#[test]
fn interrupts_share_cores_on_request() {
    let proposal = propose(&facts("graviton"), &Options { irq_cores: Some(0), ..Options::default() }).unwrap();
    let reason = &proposal.reasons["irq"];
    assert!(reason.ends_with("spread over the cores of the event loops, as requested."), "{reason}");
}

#[test]
fn huge_pages_that_are_too_huge_are_not_asked_for() {
    let mut facts = facts("graviton");
    facts.huge_pages.bytes = Some(512 << 20);
    let plan = plan(&facts, &Options::default());
    assert_eq!((plan.memory.huge_pages.as_deref(), plan.host.transparent_huge_pages), (Some("none"), None));
}

/// Regression test: the plan claimed huge pages although the server would not request any.
#[test]
fn little_memory_for_each_event_loop_has_no_huge_pages() {
    let mut facts = facts("graviton");
    let reasons = |facts: &HostLimits, memory: u64| {
        let mut reasons = propose(facts, &Options { memory: Some(memory), ..Options::default() }).unwrap().reasons;
        ["memory.huge-pages", "host.transparent-huge-pages"].map(|place| reasons.remove(place).unwrap())
    };
    assert!(reasons(&facts, 48 * GIB)[1].ends_with("asks for huge pages, and gets them."));
    for reason in reasons(&facts, 47 * GIB) {
        assert!(reason.contains("1 GiB"), "{reason}");
    }
    facts.huge_pages.transparent = Some("always".to_owned());
    assert!(reasons(&facts, 47 * GIB)[1].ends_with("without asking."));
}

#[test]
fn memory_that_is_set_aside_for_others_is_not_planned_with() {
    let mut facts = facts("xeon_snc");
    // 400 of 504 GiB.
    facts.huge_pages.reserved_bytes = Some(400 * GIB);
    assert_eq!(plan(&facts, &Options::default()).settings["maxmemory"].as_str(), Some("52gb"));
    // If the cgroup's limit is lower than the unreserved memory, that limit decides, as it does in the server.
    facts.limits.memory_bytes = Some(8 * GIB);
    assert_eq!(plan(&facts, &Options::default()).settings.get("maxmemory"), None);
}

/// The kernel refuses to bind memory to a node that the control group may not use, and the server does not start then.
#[test]
fn memory_is_not_bound_to_nodes_that_may_not_be_used() {
    let (_, tree) = hosts::all().swap_remove(0);
    let Tree::Files(mut files) = tree else { panic!("composed") };
    let status = files["proc/self/status"].clone();
    files.insert("proc/self/status".to_owned(), format!("{status}Mems_allowed_list:\t0-2\n"));
    let facts = probe::read(&Tree::Files(files));
    assert_eq!(facts.limits.nodes, Some([0, 1, 2].into()));
    assert_eq!(plan(&facts, &Options::default()).memory.bind, Some(false));
    assert!(probe::text(&facts, false).contains("memory of nodes  0-2"));
}

#[test]
fn huge_pages_of_a_gib_are_set_aside_as_well() {
    let (_, tree) = hosts::all().swap_remove(0);
    let Tree::Files(mut files) = tree else { panic!("composed") };
    files.insert("sys/kernel/mm/hugepages/hugepages-1048576kB/nr_hugepages".to_owned(), "400\n".to_owned());
    let facts = probe::read(&Tree::Files(files));
    assert_eq!(facts.huge_pages.reserved_bytes, Some(400 * GIB));
    assert_eq!(plan(&facts, &Options::default()).settings["maxmemory"].as_str(), Some("52gb"));
}

/// Regression test: lxcfs shows a container CPUs 0 to N-1, whichever it really has. The probe believed that, and found
/// no usable CPU or recorded a topology that the server rejected.
#[test]
fn cpus_that_a_container_is_shown_are_not_those_that_it_has() {
    let (_, tree) = hosts::all().swap_remove(0);
    let Tree::Files(mut files) = tree else { panic!("composed") };
    files.insert("sys/devices/system/cpu/online".to_owned(), "0-1\n".to_owned());
    files.insert("proc/self/status".to_owned(), "Cpus_allowed_list:\t4-5\n".to_owned());
    let plan = plan(&probe::read(&Tree::Files(files)), &Options::default());
    assert_eq!((loops(&plan), plan.nodes[0].cpus.as_str()), ([4, 5].into(), "0-15,64-79"));
}

/// Regression test: device and file system names go into comments, where TOML forbids control characters.
#[test]
#[ignore = "slow"]
fn a_plan_from_strange_files_is_one_that_the_server_reads() {
    // Most changes yield the same plan, and loading one is slow in a debug build.
    let mut plans = BTreeSet::new();
    for name in ["small_vm", "container", "graviton"] {
        let (_, tree) = hosts::all().into_iter().find(|(host, _)| *host == name).unwrap();
        let Tree::Files(files) = tree else { panic!("composed") };
        for path in files.keys().filter(|path| !path.contains("/cpu/cpu") || path.contains("/cpu0/")) {
            for strange in
                ["", "-1", "0-70000", "5", "\u{0}\u{1b}[2J\u{7f}\"'#", "a b c - d e", ": : :", "18446744073709551615"]
            {
                let mut files = files.clone();
                // If the file has several fields, put the strange text in the last one.
                let old = files[path].trim_end().to_owned();
                let (start, _) = old.rsplit_once([':', '\t']).unwrap_or_default();
                for text in [strange.to_owned(), format!("{start}: {strange}")] {
                    files.insert(path.clone(), text.clone());
                    let facts = probe::read(&Tree::Files(files.clone()));
                    let options = Options { l2_path: vec!["/l2".into()], l2_size: Some(GIB), ..Options::default() };
                    let Ok(proposal) = propose(&facts, &options) else { continue };
                    assert_eq!(Plan::read(&proposal.toml()).as_ref(), Ok(&proposal.plan), "{path} = {text:?}");
                    if plans.insert(proposal.toml()) {
                        loaded(&proposal.toml());
                    }
                }
            }
        }
    }
}

#[test]
fn a_quota_without_dedicated_cpus_gets_a_warning() {
    let mut facts = facts("container");
    let warns = |facts: &HostLimits| propose(facts, &Options::default()).unwrap().toml().contains("--cpuset-cpus");
    assert!(!warns(&facts));
    facts.limits.cpus = None;
    assert!(warns(&facts));
}

fn run(arguments: &[&str]) -> Output {
    Command::new(env!("CARGO_BIN_EXE_pinion-tune")).arg("plan").args(arguments).output().unwrap()
}

#[test]
fn a_plan_is_written_once_and_replaced_by_force() {
    let directory = tempfile::tempdir().unwrap();
    let path = |name: &str| directory.path().join(name).to_str().unwrap().to_owned();
    let (facts_file, disk_file, plan_file) = (path("facts.json"), path("disk.json"), path("plan.toml"));
    fs::write(&facts_file, serde_json::to_string(&facts("epyc_2s")).unwrap()).unwrap();
    fs::write(&disk_file, r#"{ "folder": "/srv/cache", "knee": 256, "reads": [] }"#).unwrap();
    let given = ["--facts", &facts_file, "--disk", &disk_file, "--cores", "16"];
    let printed = run(&given);
    let text = String::from_utf8(printed.stdout).unwrap();
    let plan = Plan::read(&text).unwrap();
    assert_eq!((plan.cores.len(), plan.ssds[0].read_depth, plan.ssds[0].node), (16, Some(16), Some(1)));

    let check = |flags: &[&str], error: &str| {
        let output = run(&[&given[..], flags].concat());
        let line = String::from_utf8(output.stderr).unwrap();
        assert_eq!(output.status.success(), error.is_empty(), "{flags:?}: {line}");
        assert!(line.contains(error) && line.lines().count() <= 1, "{flags:?}: {line}");
    };
    check(&["-o", &plan_file], "");
    assert_eq!(fs::read_to_string(&plan_file).unwrap(), text);
    fs::write(&plan_file, "mine").unwrap();
    check(&["-o", &plan_file], "--force replaces it");
    assert_eq!(fs::read_to_string(&plan_file).unwrap(), "mine");
    check(&["-o", &plan_file, "--force"], "");
    assert_eq!(fs::read_to_string(&plan_file).unwrap(), text);
    check(&["--disk", &plan_file], "pinion-tune disk --json");
    check(&["-o", &path("none/plan.toml")], "cannot write");
}

#[test]
fn impossible_options_are_refused_with_the_limit() {
    for (host, cores, error) in [
        ("container", 3, "--cores 3: this process may use the time of 2.5 CPUs; use 2 or fewer"),
        ("small_vm", 2, "--cores 2: there is 1 CPU for event loops (0); use 1 or fewer"),
        ("epyc_2s", 129, "--cores 129: one server runs at most 128 event loops; use 128 or fewer"),
    ] {
        let options = Options { cores: Some(cores), ..Options::default() };
        assert_eq!(propose(&facts(host), &options).unwrap_err(), error);
    }
    let options = Options { irq_cores: Some(64), ..Options::default() };
    let error = "--irq-cores 64: there are 63 besides those for event loops; use 63 or fewer";
    assert_eq!(propose(&facts("graviton"), &options).unwrap_err(), error);
    let options = Options { memory: Some(16 * GIB), ..Options::default() };
    let error = "--memory: 16 GiB exceeds the 8 GiB available; use less";
    assert_eq!(propose(&facts("container"), &options).unwrap_err(), error);
}

#[test]
fn the_explanation_has_the_real_numbers() {
    for (name, tree) in hosts::all() {
        let proposal = propose(&probe::read(&tree), &Options::default()).unwrap();
        let titles: Vec<&str> = proposal.story.iter().map(|(title, _)| *title).collect();
        for title in ["Event loops", "Interrupts", "Memory", "SSD tier", "Idle event loops", "The host"] {
            assert!(titles.contains(&title), "{name}: {titles:?}");
        }
        let (_, text) = &proposal.story[0];
        assert!(text.contains(&format!("{} event loop", proposal.plan.cores.len())), "{name}: {text}");
    }
}

#[test]
fn measured_jitter_moves_event_loops_and_adds_the_settings_that_would_help() {
    let delays = |p50_us, p999_us| Delays { p50_us, p999_us, max_us: 9000 };
    let planned = |facts: &HostLimits, normal: Delays, irq_cores| {
        let realtime = |cpu| Some(delays(normal.p50_us, if cpu == 20 { 900 } else { 40 }));
        let cpus = (0..facts.cpus.len()).map(|cpu| CpuJitter {
            cpu,
            normal,
            realtime: realtime(cpu),
            idle_exit_us: Some(170),
        });
        let options = Options { jitter: Some(Jitter { cpus: cpus.collect() }), irq_cores, ..Options::default() };
        let text = propose(facts, &options).unwrap().toml();
        let (plan, settings) = (Plan::read(&text).unwrap(), loaded(&text).settings);
        assert!(!loops(&plan).contains(&20) && loops(&plan).contains(&21));
        (settings.realtime_priority, plan.host.idle_exit_us, settings.busy_poll_us)
    };
    let old = facts("graviton");
    assert_eq!(planned(&old, delays(4, 50), None), (0, None, 0));
    assert_eq!(planned(&old, delays(90, 3000), None), (10, Some(10), 0));
    let mut few = HostLimits { kernel: Some("6.12.1".into()), ..old };
    few.cpus.retain(|cpu| cpu.number < 24);
    assert_eq!(planned(&few, delays(4, 50), Some(0)), (0, None, 50));
}

#[test]
fn a_measurement_of_this_host_can_be_planned_against() {
    let directory = tempfile::tempdir().unwrap();
    let tune = |arguments: &[&str]| {
        let output = Command::new(env!("CARGO_BIN_EXE_pinion-tune")).args(arguments).current_dir(&directory).output();
        String::from_utf8(output.unwrap().stdout).unwrap()
    };
    let json = tune(&["jitter", "--seconds", "1", "--json"]);
    assert!(serde_json::from_str::<Jitter>(&json).unwrap().cpus.iter().all(|cpu| cpu.normal.max_us > 0));
    fs::write(directory.path().join("jitter.json"), json).unwrap();
    assert!(tune(&["plan", "--jitter", "jitter.json", "--explain"]).contains("\nJitter\n"));
}
