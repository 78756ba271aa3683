//! Tests `pinion-tune probe` on the fixture hosts, on malformed files, and on the local host.
//!
//! After an intended change, `PINION_RENEW=1 cargo test -p pinion-tune --test integration probe` regenerates the
//! expected reports. Review the diff.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};
use std::process::{Command, Output};

use tuning::facts::HostLimits;
use tuning::probe::{problems, read, text};
use tuning::tree::Tree;

use crate::hosts;

pub fn files(host: &str) -> BTreeMap<String, String> {
    let (_, tree) = hosts::all().into_iter().find(|(name, _)| *name == host).unwrap();
    let Tree::Files(files) = tree else { panic!("{host} is composed") };
    files
}

/// The facts when one file has other content, or is missing.
fn facts_with(mut files: BTreeMap<String, String>, path: &str, text: Option<&str>) -> HostLimits {
    files.remove(path);
    files.extend(text.map(|text| (path.to_owned(), text.to_owned())));
    read(&Tree::Files(files))
}

fn probe(arguments: &[&str]) -> Output {
    Command::new(env!("CARGO_BIN_EXE_pinion-tune")).arg("probe").args(arguments).output().unwrap()
}

fn json(arguments: &[&str]) -> HostLimits {
    let output = probe(&[arguments, &["--json"]].concat());
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    serde_json::from_slice(&output.stdout).unwrap()
}

#[track_caller]
pub fn check_golden(file: &str, found: &str) {
    let file: PathBuf = Path::new(env!("CARGO_MANIFEST_DIR")).join(file);
    if std::env::var_os("PINION_RENEW").is_some() {
        fs::write(&file, found).unwrap();
    }
    let golden = fs::read_to_string(&file).unwrap_or_default();
    assert!(golden == found, "{} is another page now:\n{found}", file.display());
}

#[test]
fn each_host_has_its_page() {
    for (name, tree) in hosts::all() {
        check_golden(&format!("tests/probe/{name}.txt"), &text(&read(&tree), false));
    }
    check_golden(
        "tests/probe/small_vm.json",
        &(serde_json::to_string_pretty(&read(&hosts::small_vm())).unwrap() + "\n"),
    );
}

#[test]
fn json_has_all_facts() {
    for (name, tree) in hosts::all() {
        let facts = read(&tree);
        let json = serde_json::to_string(&facts).unwrap();
        assert_eq!(serde_json::from_str::<HostLimits>(&json).unwrap(), facts, "{name}");
    }
}

#[test]
fn a_strange_file_ends_nothing_and_costs_only_its_own_facts() {
    let strange = ["", "-1", "99999999999999999999", "0-99999999", "\u{0}\u{1b}[2J", "a b c - d e", ": : :", "[", "\\"];
    for host in ["small_vm", "container"] {
        let (files, facts) = (files(host), read(&Tree::Files(files(host))));
        assert!(!facts.disks.is_empty());
        for path in files.keys().filter(|path| !path.contains("/cpu/cpu") || path.contains("/cpu0/")) {
            for text_there in strange.into_iter().map(Some).chain([None]) {
                let found = facts_with(files.clone(), path, text_there);
                let page = text(&found, false);
                assert!(!page.chars().any(|letter| letter.is_control() && letter != '\n'), "{path}: {page:?}");
                let same = [
                    found.kernel == facts.kernel,
                    found.processor == facts.processor,
                    found.cpus == facts.cpus,
                    found.nodes == facts.nodes,
                    found.limits == facts.limits,
                    found.huge_pages == facts.huge_pages,
                    found.nics == facts.nics,
                    found.disks == facts.disks,
                    found.mitigations == facts.mitigations,
                ];
                let others = same.iter().filter(|same| !**same).count();
                // The CPU list feeds both CPUs and nodes, and mountinfo both disks and cgroups.
                assert!(others <= 2, "{host}: {path} = {text_there:?} changes {others} kinds of facts");
            }
        }
    }
}

#[test]
fn control_groups_of_both_versions_limit() {
    let limits = |mounts: &str, group: &str, settings: &[(&str, &str)]| {
        let mut files = files("small_vm");
        let settings = settings.iter().map(|(path, text)| (format!("sys/fs/cgroup/{path}"), (*text).to_owned()));
        files.extend(settings);
        files.insert("proc/self/mountinfo".to_owned(), mounts.to_owned());
        files.insert("proc/self/cgroup".to_owned(), group.to_owned());
        let limits = read(&Tree::Files(files)).limits;
        (limits.cpu_quota, limits.memory_bytes)
    };
    let second = "30 1 0:26 / /sys/fs/cgroup rw - cgroup2 cgroup2 rw";
    // The lowest limit of a cgroup and its ancestors applies, and the throttling threshold `high` counts as a limit.
    let around = [
        ("a/cpu.max", "150000 100000"),
        ("a/b/cpu.max", "max 100000"),
        ("a/memory.max", "max"),
        ("a/b/memory.max", "4096000"),
        ("a/b/memory.high", "2048000"),
        ("c/memory.max", "1"),
    ];
    assert_eq!(limits(second, "0::/a/b", &around), (Some(1.5), Some(2_048_000)));
    // Docker without a cgroup namespace mounts the container's cgroup at the root.
    let own = "30 1 0:26 /docker/5c1 /sys/fs/cgroup ro - cgroup2 cgroup2 rw";
    assert_eq!(limits(own, "0::/docker/5c1", &[("memory.max", "4096")]), (None, Some(4096)));
    let first = "30 1 0:26 / /sys/fs/cgroup/cpu,cpuacct rw - cgroup cgroup rw,cpu,cpuacct\n\
                 31 1 0:27 / /sys/fs/cgroup/memory rw - cgroup cgroup rw,memory\n\
                 32 1 0:28 / /sys/fs/cgroup/unified rw - cgroup2 cgroup2 rw";
    let settings = [
        ("cpu,cpuacct/a/cpu.cfs_quota_us", "50000"),
        ("cpu,cpuacct/a/cpu.cfs_period_us", "100000"),
        ("cpu,cpuacct/cpu.cfs_quota_us", "-1"),
        ("cpu,cpuacct/cpu.cfs_period_us", "100000"),
        ("memory/memory.limit_in_bytes", "9223372036854771712"),
    ];
    assert_eq!(limits(first, "4:cpu,cpuacct:/a\n5:memory:/\n0::/", &settings), (Some(0.5), None));
}

#[test]
fn an_nvme_disk_with_several_ways_has_the_node_of_a_controller() {
    let mut files = files("epyc_2s");
    let device = "sys/block/nvme2n1/device";
    files.remove(&format!("{device}/../../numa_node")).unwrap();
    files.insert(format!("{device}/nvme2/numa_node"), "1".to_owned());
    files.insert("sys/block/nvme2c0n1/device/model".to_owned(), "one way to nvme2n1".to_owned());
    files.insert("sys/block/nvme2c0n1/hidden".to_owned(), "1".to_owned());
    assert_eq!(read(&Tree::Files(files)), read(&hosts::epyc_2s()));
}

#[test]
fn a_file_system_is_as_large_as_its_volume_or_partition() {
    let mut files = files("xeon_snc");
    files.insert("sys/block/dm-0/size".to_owned(), "209715200".to_owned());
    files.insert("sys/block/nvme0n1/nvme0n1p2/size".to_owned(), "2097152".to_owned());
    let facts = read(&Tree::Files(files));
    let sizes: Vec<_> = facts.disks[0].mounts.iter().map(|mount| (mount.path.as_str(), mount.bytes)).collect();
    assert_eq!(sizes, [("/", Some(100 << 30)), ("/boot", Some(1 << 30)), ("/boot/efi", None)]);
}

#[test]
fn a_host_without_io_uring_is_told_first_what_that_costs() {
    let on_epoll = |facts: &HostLimits| {
        let found = problems(facts);
        assert!(found.iter().all(|problem| !problem.remedy.is_empty()), "{found:?}");
        found.first().map(|problem| problem.what.clone()).filter(|what| what.contains("runs on epoll"))
    };
    assert_eq!(on_epoll(&read(&hosts::epyc_2s())), None);
    assert!(on_epoll(&read(&hosts::container())).unwrap().contains("io_uring is switched off"));
    let mut old = facts_with(files("small_vm"), "proc/sys/kernel/osrelease", Some("5.10.0-33-amd64"));
    assert!(on_epoll(&old).unwrap().contains("5.10.0-33"));
    // A successfully created ring overrides what the kernel version suggests.
    old.io_uring.features = vec![("single-issuer".to_owned(), true)];
    assert_eq!(on_epoll(&old), None);
}

#[test]
fn the_local_host_is_probed() {
    let facts = json(&[]);
    assert!(!facts.cpus.is_empty() && facts.kernel.is_some());
    assert!(facts.io_uring.features.is_empty() != facts.io_uring.refusal.is_none(), "{:?}", facts.io_uring);
    let page = probe(&[]);
    assert!(page.status.success());
    assert!(String::from_utf8(page.stdout).unwrap().contains(&facts.kernel.unwrap()));
}

#[test]
fn a_host_that_hides_sys_still_has_cpus_and_memory() {
    let directory = tempfile::tempdir().unwrap();
    symlink("/proc", directory.path().join("proc")).unwrap();
    let facts = json(&["--root", directory.path().to_str().unwrap()]);
    assert!(!facts.cpus.is_empty() && facts.nodes[0].memory_bytes.is_some(), "{facts:?}");
    assert!(facts.nics.is_empty() && facts.disks.is_empty());
}

#[test]
fn a_copy_of_the_files_serves_however_damaged() {
    let directory = tempfile::tempdir().unwrap();
    let root = directory.path();
    let write = |path: &str, bytes: &[u8]| {
        fs::create_dir_all(root.join(path).parent().unwrap()).unwrap();
        fs::write(root.join(path), bytes).unwrap();
    };
    write("sys/devices/pci0000:00/0000:00:03.0/numa_node", b"1\n");
    write("sys/devices/pci0000:00/0000:00:03.0/msi_irqs/38", b"msix\n");
    write("sys/devices/pci0000:00/0000:00:03.0/virtio2/status", b"0x0f\n");
    write("sys/class/net/eth0/queues/rx-0/rps_cpus", b"0\n");
    symlink("../../../devices/pci0000:00/0000:00:03.0/virtio2", root.join("sys/class/net/eth0/device")).unwrap();
    write("sys/devices/system/cpu/online", b"0-1\n");
    // Binary, not a file, a dangling link, and oversized.
    write("proc/sys/kernel/osrelease", b"\xff\xfe");
    fs::create_dir_all(root.join("sys/devices/system/cpu/isolated")).unwrap();
    symlink("nowhere", root.join("sys/devices/system/cpu/offline")).unwrap();
    File::create(root.join("proc/cpuinfo")).unwrap().set_len(1 << 40).unwrap();

    let facts = json(&["--root", root.to_str().unwrap()]);
    assert_eq!((facts.cpus.len(), facts.kernel, facts.processor), (2, None, None));
    let nic = &facts.nics[0];
    assert_eq!((nic.name.as_str(), nic.node, nic.queues, nic.irqs[0].number), ("eth0", Some(1), 1, 38));

    write("sys/devices/system/cpu/cpu0/cpu_capacity", b"\xff");
    write("sys/devices/system/cpu/cpu0/topology/physical_package_id", b"\xff");
    write("sys/devices/system/cpu/cpu1/topology/physical_package_id", b"\xff");
    let page = String::from_utf8(probe(&["--root", root.to_str().unwrap()]).stdout).unwrap();
    let expected = "Could not be read
  /proc/cpuinfo: too large
  /proc/sys/kernel/osrelease: not text
  /sys/devices/system/cpu/cpu0/cpu_capacity: not text
  /sys/devices/system/cpu/cpu0/topology/physical_package_id and 1 like it: not text
  /sys/devices/system/cpu/isolated: not a regular file

";
    assert!(page.contains(expected) && page.contains("\n  interrupts of eth0\n"), "{page}");
}

#[test]
fn a_directory_without_such_files_is_refused_in_one_line() {
    let directory = tempfile::tempdir().unwrap();
    let output = probe(&["--root", directory.path().to_str().unwrap()]);
    let line = String::from_utf8(output.stderr).unwrap();
    assert!(!output.status.success() && line.contains("neither sys nor proc") && line.lines().count() == 1, "{line}");
}
