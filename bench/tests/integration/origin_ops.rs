//! The operations test for origins, with each action once.

use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::process::Command;

use testkit::pinion_program;

use crate::{BENCH, run_with_pinion};

const ACTIONS: &str = "dml,ddl,write-through,reload,restart-server,restart-database,switchover,pause-standby,failover,\
                       stall-stream,drop-slot,ddl";

#[test]
#[ignore = "needs PostgreSQL"]
fn no_read_is_stale_whatever_happens_to_either_side() {
    let flags = ["origin-ops", "--dir", env!("CARGO_TARGET_TMPDIR"), "--seeds", "3", "--actions", ACTIONS];
    let output = String::from_utf8(run_with_pinion(&flags).stdout).unwrap();
    assert!(output.contains(" reads") && !output.contains(" 0 reads"), "{output}");
}

/// Tests the operations test: it must detect a server whose templates have no `invalidate`.
#[test]
#[ignore = "needs PostgreSQL"]
fn a_server_that_follows_no_changes_fails() {
    let directory = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
    let script = directory.path().join("deaf");
    let remove = "sed -i -e /^invalidate/d -e /^standby/d pinion.toml";
    fs::write(&script, format!("#!/bin/sh\n{remove}\nexec '{}' \"$@\"\n", pinion_program().display())).unwrap();
    fs::set_permissions(&script, fs::Permissions::from_mode(0o700)).unwrap();
    let [script, directory] = [&script, directory.path()].map(|path| path.to_str().unwrap());
    let flags = ["origin-ops", "--server", script, "--dir", directory, "--seed", "1", "--actions", "dml,dml"];
    let output = Command::new(BENCH).args(flags).output().unwrap();
    let error = String::from_utf8_lossy(&output.stderr);
    assert!(!output.status.success() && error.contains("stale-read after dml"), "{error}");
}
