//! Tests `pinion-tune compare` on a copy of a host's files, with scripts in place of `pinion` and `pinion-bench`.

use std::fs;
use std::os::linux::net::SocketAddrExt;
use std::os::unix::fs::PermissionsExt;
use std::os::unix::net::{SocketAddr, UnixDatagram};
use std::path::Path;
use std::process::{Command, Output};

use rustix::fs::{CWD, Mode, mkfifoat};

use crate::apply::{Host, text};

/// Records its flags and one of the host's settings, and has the test report that it is ready.
const SERVER: &str = r#"#!/bin/sh
echo "$1 $2 swappiness $(cat ../root*/proc/sys/vm/swappiness)$PINION_DIR" >> ../calls
echo $$ > ../pid
echo "$NOTIFY_SOCKET" > ../fifo
exec tail -f /dev/null
"#;
/// The second round is the fastest, and the third the median. `$AFTER` runs during each load with the plan.
const BENCH: &str = r#"#!/bin/sh
[ "$1" = report ] && { echo "table of $2 $3" > "$5"; exit; }
case $8 in after*) eval "$AFTER";; esac
case $8 in *-1.json) rate=10;; *-2.json) rate=30;; *) rate=20;; esac
echo "{\"rate\": $rate}" > "$8"
"#;

/// Runs a comparison that starts `server_count` servers.
fn compare(host: &Host, flags: &[&str], after: &str, server_count: usize) -> Output {
    let directory = host.directory.path();
    for (name, script) in [("pinion", SERVER), ("pinion-bench", BENCH)] {
        fs::write(directory.join(name), script).unwrap();
        fs::set_permissions(directory.join(name), fs::Permissions::from_mode(0o755)).unwrap();
    }
    let fifo = directory.join("fifo");
    let _ = fs::remove_file(&fifo);
    mkfifoat(CWD, &fifo, Mode::RWXU).unwrap();
    let notify = move || {
        for _ in 0..server_count {
            let address = SocketAddr::from_abstract_name(&fs::read_to_string(&fifo).unwrap().trim()[1..]).unwrap();
            UnixDatagram::unbound().unwrap().send_to_addr(b"READY=1", &address).unwrap();
        }
    };
    std::thread::Builder::new().spawn(notify).unwrap();
    let mut command = Command::new(env!("CARGO_BIN_EXE_pinion-tune"));
    command.args(["compare", "plan.toml", "--bin", ".", "-o", "out", "--root"]).arg(host.root()).args(flags);
    command.envs([("AFTER", after), ("PINION_DIR", " with real data")]).current_dir(directory).output().unwrap()
}

fn read(host: &Host, name: &str) -> String {
    fs::read_to_string(host.directory.path().join(name)).unwrap()
}

#[test]
fn rounds_alternate_and_the_medians_are_reported() {
    let host = Host::new("small_vm");
    let before = host.files();
    let output = compare(&host, &["--yes"], "echo WARNING: too few cores", 6);
    assert!(text(&output.stdout).contains("table of before=before-3.json after=after-3.json"), "{output:?}");
    assert!(
        text(&output.stdout).contains("\nWARNING: too few cores\n\nThe rounds of both sides overlap"),
        "{output:?}"
    );
    assert_eq!(read(&host, "calls"), "--cores all swappiness 60\n--plan plan.toml swappiness 1\n".repeat(3));
    assert_eq!(host.files(), before);

    let again = compare(&host, &[], "", 0);
    assert!(text(&again.stderr).ends_with("name a new directory with --output\n"), "{again:?}");
    assert!(read(&host, "out/report.html").starts_with("table"));
}

#[test]
fn without_yes_only_the_servers_performance_settings_change() {
    let host = Host::new("small_vm");
    let risky =
        "ssd = [{ path = \"/l2\" }]\n[settings]\ndir = \"/data\"\nspin-us = 7\n[host.sysctl]\n\"vm.swappiness\" = 1";
    fs::write(&host.plan, format!("version = 1\ncore = [{{ cpu = 0 }}]\n{risky}")).unwrap();
    let output = compare(&host, &["--rounds", "1"], "", 2);
    assert!(text(&output.stdout).contains("--yes would make.\nNot measured: the SSD tier, dir.\n"), "{output:?}");
    assert_eq!(read(&host, "calls"), "--cores all swappiness 60\n--plan plan.toml swappiness 60\n");
    let measured = read(&host, "out/plan.toml");
    assert!(measured.contains("spin-us = 7") && !measured.contains('/'), "{measured}");
}

#[test]
fn a_failure_or_a_signal_restores_the_host_and_ends_the_server() {
    for (after, error) in [
        ("echo no connection; exit 1", "pinion-tune: pinion-bench failed: no connection\n"),
        ("kill -TERM $PPID; exec tail -f /dev/null", "pinion-tune: stopped by a signal\n"),
    ] {
        let host = Host::new("small_vm");
        let before = host.files();
        let output = compare(&host, &["--yes"], after, 2);
        assert_eq!((output.status.code(), text(&output.stderr)), (Some(1), error));
        assert!(read(&host, "calls").ends_with("swappiness 1\n") && host.files() == before, "{after}");
        assert!(!Path::new("/proc").join(read(&host, "pid").trim()).exists(), "{after}");
        assert!(!host.directory.path().join("out").exists(), "{after}");
    }
}

#[test]
fn a_revert_script_that_fails_is_kept() {
    let host = Host::new("small_vm");
    let output = compare(&host, &["--yes"], "rm -r ../root*/proc/sys/vm; exit 1", 2);
    assert!(text(&output.stderr).ends_with("run `sh out/revert.sh`\n"), "{output:?}");
    assert!(read(&host, "out/revert.sh").contains("put 60 "));
}
