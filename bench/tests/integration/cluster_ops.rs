//! The operations test for clusters, with each action once.

use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::process::Command;

use testkit::pinion_program;

use crate::{BENCH, run_with_pinion};

/// Four nodes with replicas and append-only files, which appear one by one. All actions apply to them.
const SEED: &str = "7";

/// The files of a seed that fails stay in the target directory; the output names them.
fn play(actions: &str, more: &[&str]) {
    let flags = ["cluster-ops", "--dir", env!("CARGO_TARGET_TMPDIR"), "--timeout", "90", "--seed", SEED];
    let output = run_with_pinion(&[&flags[..], &["--actions", actions], more].concat());
    let steps = String::from_utf8_lossy(&output.stderr);
    assert!(steps.contains("; 3 start together"), "{steps}");
    assert!(actions.split(',').all(|action| steps.contains(&format!(" s  {action}\n"))), "{steps}");
}

#[test]
#[ignore = "slow"]
fn a_cluster_survives_restarts_with_and_without_files() {
    play("kill,rolling-restart,rolling-replace,damage-file,kill-all,lose-majority", &[]);
}

#[test]
#[ignore = "slow"]
fn a_cluster_survives_broken_links_and_slow_disks() {
    play("cut,broken-link,packet-loss,pause,slow-syncs,cut-after-timeout-change", &[]);
}

#[test]
#[ignore = "slow"]
fn a_cluster_keeps_its_layout_while_it_grows_and_shrinks() {
    play("failover,move-replica,forget,scale-out,cut,scale-in", &["--network", "proxy"]);
}

/// Tests the operations test: it must detect nodes whose data files are removed before each start.
#[test]
#[ignore = "slow"]
fn a_cluster_that_loses_its_data_fails() {
    let directory = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
    let script = directory.path().join("forgetful");
    let forget = r#"for word; do [ "$flag" = --dir ] && rm -rf "$word/appendonlydir"; flag=$word; done"#;
    fs::write(&script, format!("#!/bin/sh\n{forget}\nexec '{}' \"$@\"\n", pinion_program().display())).unwrap();
    fs::set_permissions(&script, fs::Permissions::from_mode(0o700)).unwrap();
    let [script, directory] = [&script, directory.path()].map(|path| path.to_str().unwrap());
    let flags = ["cluster-ops", "--server", script, "--dir", directory, "--seed", SEED, "--actions", "kill-all"];
    let output = Command::new(BENCH).args(flags).args(["--timeout", "90"]).output().unwrap();
    let error = String::from_utf8_lossy(&output.stderr);
    assert!(!output.status.success() && error.contains("confirmed-write-lost after kill-all"), "{error}");
}
