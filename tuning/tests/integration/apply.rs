//! Applies and reverts plans on copies of hosts' files in a temporary directory.

use std::collections::BTreeMap;
use std::fs;
use std::os::unix::fs::{PermissionsExt, symlink};
use std::path::{Path, PathBuf};
use std::process::{Command, Output};

use tempfile::TempDir;
use tuning::tree::Tree;

use crate::hosts;

/// A fake systemctl that records its arguments.
const SYSTEMCTL: &str = "#!/bin/sh\necho \"$@\" >> \"$(dirname \"$0\")/asked\"\n";

/// A host's files in a directory.
pub struct Host {
    pub directory: TempDir,
    pub plan: PathBuf,
    revert: PathBuf,
}

impl Host {
    /// A fixture host, with a plan for it.
    pub fn new(name: &str) -> Host {
        let directory = tempfile::tempdir().unwrap();
        let root = directory.path().join("root of it");
        let (_, tree) = hosts::all().into_iter().find(|(host, _)| *host == name).unwrap();
        let Tree::Files(files) = tree else { panic!("composed") };
        for (path, text) in &files {
            write(&root.join(path), text);
        }
        write(&root.join("proc/sys/net/core/somaxconn"), "128\n");
        write(&root.join("proc/sys/vm/swappiness"), "60\n");
        write(&root.join("etc/systemd/system/pinion.service"), "[Service]\nLimitNOFILE=1024\n");
        let systemctl = root.join("usr/bin/systemctl");
        fs::create_dir_all(systemctl.parent().unwrap()).unwrap();
        fs::write(&systemctl, SYSTEMCTL).unwrap();
        fs::set_permissions(&systemctl, fs::Permissions::from_mode(0o755)).unwrap();
        let (plan, revert) = (directory.path().join("plan.toml"), directory.path().join("back.sh"));
        let host = Host { directory, plan, revert };
        let output = host.run(&["plan", "-o", host.plan.to_str().unwrap()]);
        assert!(output.status.success(), "{}", text(&output.stderr));
        host
    }

    pub fn root(&self) -> PathBuf {
        self.directory.path().join("root of it")
    }

    fn run(&self, arguments: &[&str]) -> Output {
        let root = self.root();
        assert_ne!(root, Path::new("/"), "never on this host");
        let mut command = Command::new(env!("CARGO_BIN_EXE_pinion-tune"));
        command.args(arguments).arg("--root").arg(root).output().unwrap()
    }

    fn apply(&self, flags: &[&str]) -> Output {
        let revert = self.revert.to_str().unwrap();
        self.run(&[&["apply", self.plan.to_str().unwrap(), "--revert", revert], flags].concat())
    }

    fn diff(&self) -> Output {
        self.run(&["plan", "--diff", self.plan.to_str().unwrap()])
    }

    fn go_back(&self) -> Output {
        Command::new("sh").arg(&self.revert).output().unwrap()
    }

    fn asked(&self) -> String {
        fs::read_to_string(self.root().join("usr/bin/asked")).unwrap_or_default()
    }

    /// All files of the kernel, by path.
    pub fn files(&self) -> BTreeMap<PathBuf, String> {
        let (mut files, mut directories) = (BTreeMap::new(), vec![self.root().join("proc"), self.root().join("sys")]);
        while let Some(directory) = directories.pop() {
            for entry in fs::read_dir(directory).unwrap().map(Result::unwrap) {
                match entry.file_type().unwrap() {
                    kind if kind.is_dir() => directories.push(entry.path()),
                    kind if kind.is_file() => _ = files.insert(entry.path(), fs::read_to_string(entry.path()).unwrap()),
                    _ => {}
                }
            }
        }
        files
    }
}

/// Writes a file, or a network card's device link, creating its directory.
fn write(path: &Path, text: &str) {
    fs::create_dir_all(path.parent().unwrap()).unwrap();
    if path.ends_with("device") && text.starts_with("..") {
        fs::create_dir_all(path.parent().unwrap().join(text.trim())).unwrap();
        return symlink(text.trim(), path).unwrap();
    }
    if path.ends_with("driver") {
        return symlink(text.trim(), path).unwrap();
    }
    fs::write(path, text).unwrap();
}

pub fn text(bytes: &[u8]) -> &str {
    std::str::from_utf8(bytes).unwrap()
}

#[test]
fn a_host_is_prepared_and_put_back() {
    for name in ["xeon_snc", "epyc_2s", "graviton"] {
        let host = Host::new(name);
        let before = host.files();
        assert!(!host.diff().status.success(), "{name} has still to be prepared");
        let printed = host.apply(&[]);
        assert!(printed.status.success() && host.files() == before && !host.revert.exists(), "it only prints");

        let output = host.apply(&["--yes"]);
        assert!(output.status.success(), "{name}: {}", text(&output.stderr));
        assert_ne!(host.files(), before, "{name}");
        // The fake systemctl only records its calls. Check those, then remove irqbalance's /proc entry as a real stop
        // would.
        let balances = name == "xeon_snc";
        assert_eq!(host.asked(), if balances { "stop irqbalance\ndaemon-reload\n" } else { "" }, "{name}");
        let _ = fs::remove_dir_all(host.root().join("proc/1044"));
        let diff = host.diff();
        assert_eq!(
            (text(&diff.stdout), text(&diff.stderr)),
            ("", ""),
            "{name}: the plan holds, and a new one is the same"
        );
        assert!(text(&host.apply(&["--yes"]).stdout).contains("Nothing to change"), "{name}");

        let back = host.go_back();
        assert!(back.status.success(), "{name}: {}", text(&back.stderr));
        let after = host.files();
        for (path, file) in before.iter().filter(|(path, _)| !path.ends_with("1044/comm")) {
            assert_eq!(&after[path], file, "{name}: {}", path.display());
        }
        assert_eq!(host.asked().ends_with("daemon-reload\nstart irqbalance\n"), balances, "{name}");
        let drop_ins = fs::read_dir(host.root().join("run/systemd/system/pinion.service.d"));
        assert_eq!(drop_ins.into_iter().flatten().count(), 0, "{name}");
    }
}

#[test]
fn what_is_printed_does_the_same_as_yes() {
    let (printed, changed) = (Host::new("xeon_snc"), Host::new("xeon_snc"));
    let commands = printed.directory.path().join("commands.sh");
    fs::write(&commands, printed.apply(&[]).stdout).unwrap();
    let output = Command::new("sh").arg("-e").arg(&commands).output().unwrap();
    assert!(output.status.success(), "{}", text(&output.stderr));
    assert!(changed.apply(&["--yes"]).status.success());
    let files = |host: &Host| -> Vec<(PathBuf, String)> {
        let inner = |(path, text): (PathBuf, String)| (path.strip_prefix(host.root()).unwrap().to_owned(), text);
        host.files().into_iter().map(inner).collect()
    };
    assert_eq!(files(&printed), files(&changed));
    assert_eq!(printed.asked(), changed.asked());
}

#[test]
fn interrupts_are_found_by_name_and_a_plan_for_another_host_is_refused() {
    let host = Host::new("graviton");
    // Simulate a reboot after which one interrupt has a new number and another is gone.
    let (irqs, of_card) = (host.root().join("proc/irq"), host.root().join("sys/0000:00:05.0/msi_irqs"));
    fs::rename(irqs.join("67"), irqs.join("90")).unwrap();
    fs::rename(of_card.join("67"), of_card.join("90")).unwrap();
    fs::remove_file(of_card.join("68")).unwrap();
    let output = host.apply(&[]);
    let commands = text(&output.stdout);
    let moved = commands.lines().find(|line| line.contains("/proc/irq/90/")).expect(commands);
    assert!(moved.starts_with("echo 4 > ") && moved.ends_with("# was 20"), "{moved}");
    assert!(commands.contains("there are no interrupts 68 of network cards"), "{commands}");
    assert!(!commands.contains("irq/67/") && !commands.contains("irq/68/"), "{commands}");

    let other = Host::new("small_vm");
    fs::copy(&host.plan, &other.plan).unwrap();
    for output in [other.apply(&["--yes"]), other.apply(&[])] {
        let line = text(&output.stderr);
        assert!(!output.status.success() && line.contains("another host") && line.lines().count() == 1, "{line}");
    }
    assert!(!other.revert.exists());

    // The host has three more NUMA nodes than this plan, which the server would refuse too.
    let host = Host::new("xeon_snc");
    let node = r#"{ number = 0, cpus = "0-15,64-79" }"#;
    fs::write(&host.plan, format!("version = 1\nnode = [{node}]\ncore = [{{ cpu = 0 }}]\n")).unwrap();
    let line = host.apply(&[]).stderr;
    assert!(text(&line).contains("is for another host: there is a node 1, too; "), "{}", text(&line));
}

#[test]
fn a_service_gets_its_limits_back() {
    let host = Host::new("small_vm");
    let drop_in = host.root().join("run/systemd/system/pinion.service.d/zz-pinion-tune.conf");
    let read = || fs::read_to_string(&drop_in).unwrap();
    write(&drop_in, "[Service]\nLimitNOFILE=1024:2048\n");
    assert!(host.apply(&["--yes"]).status.success());
    assert_eq!(read(), "[Service]\nLimitNOFILE=16384\n");
    assert!(host.go_back().status.success());
    assert_eq!(read(), "[Service]\nLimitNOFILE=1024:2048\n");
    // A limit that is already higher than needed is left alone.
    write(&drop_in, "[Service]\nLimitNOFILE=1024:524288\n");
    assert!(!text(&host.apply(&[]).stdout).contains("LimitNOFILE"));
}

#[test]
fn differences_are_a_line_each() {
    let host = Host::new("xeon_snc");
    let output = host.diff();
    let lines: Vec<&str> = text(&output.stdout).lines().collect();
    for line in [
        "host: irqbalance runs: it would move interrupts back",
        "host: interrupt 419 (mlx5_comp8@pci:0000:98:00.0) is 40 now, 48 in the plan",
        "host: the governor of CPUs 0-63,96-103,112-119 is powersave now, performance in the plan",
        "host: kernel.numa_balancing is 1 now, 0 in the plan",
        "host: the unit pinion.service lacks LimitNOFILE=16384",
    ] {
        assert!(lines.contains(&line), "{line}\n{lines:#?}");
    }
    assert_eq!(text(&output.stderr).split(' ').nth(1), Some(lines.len().to_string().as_str()));

    // Edit the plan.
    let plan = fs::read_to_string(&host.plan).unwrap();
    fs::write(&host.plan, plan.replace("{ cpu = 0, node = 0 },", "").replace("spin-us = 50", "spin-us = 0")).unwrap();
    let output = host.diff();
    let shown = text(&output.stdout);
    assert!(
        shown.contains("event loops: CPUs 1-31,40-47,56-63 in the plan, CPUs 0-31,40-47,56-63 in a new one"),
        "{shown}"
    );
    assert!(shown.contains("settings.spin-us: 0 in the plan, 50 in a new one"), "{shown}");
}

#[test]
fn open_files_that_are_enough_by_now_are_no_difference() {
    let host = Host::new("small_vm");
    assert!(host.apply(&["--yes"]).status.success());
    let limits = host.root().join("proc/self/limits");
    let low = fs::read_to_string(&limits).unwrap();
    let raised: Vec<_> = low.lines().map(|line| line.replace("1024", "65536")).collect();
    assert_ne!(raised.join("\n"), low.trim_end());
    fs::write(&limits, raised.join("\n")).unwrap();
    let output = host.diff();
    assert_eq!((text(&output.stdout), text(&output.stderr)), ("", ""), "a plan from before the limit was raised");
}

#[test]
fn tuned_gets_a_remark_and_keeps_running() {
    let host = Host::new("small_vm");
    assert!(!text(&host.apply(&[]).stdout).contains("tuned"));
    write(&host.root().join("proc/900/comm"), "tuned\n");
    assert!(text(&host.apply(&["--yes"]).stdout).starts_with("# Mind: tuned runs"));
    assert!(!host.asked().contains("tuned") && host.diff().status.success());
}

/// Does what `systemctl restart pinion-tune` does, at boot and again after the plan was replaced.
#[test]
fn the_unit_applies_a_plan_and_replaces_an_earlier_one() {
    let host = Host::new("small_vm");
    let restart = || {
        let unit = include_str!("../../../packaging/pinion-tune.service");
        for (_, command) in unit.lines().filter_map(|line| line.strip_prefix("ExecStart")?.split_once('=')) {
            let command = command
                .replace("/usr/bin/pinion-tune apply", "\"$0\" apply --root \"$1\"")
                .replace("/etc/pinion-plan.toml", "plan.toml")
                .replace("/run/", "./");
            assert!(command.starts_with("/bin/") || command.contains("--root"), "never on this host");
            let mut shell = Command::new("sh");
            shell.args(["-c", &command, env!("CARGO_BIN_EXE_pinion-tune")]).arg(host.root());
            let output = shell.current_dir(&host.directory).output().unwrap();
            assert!(output.status.success(), "{command}: {output:?}");
        }
        ["vm/swappiness", "net/core/somaxconn"]
            .map(|name| host.files()[&host.root().join("proc/sys").join(name)].clone())
    };
    assert_eq!(restart(), ["1\n", "128\n"]);
    let plan = fs::read_to_string(&host.plan).unwrap();
    fs::write(&host.plan, plan.replace("\"vm.swappiness\" = 1", "\"net.core.somaxconn\" = 4096")).unwrap();
    assert_eq!(restart(), ["60\n", "4096\n"]);
}
