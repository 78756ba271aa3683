//! The operations test, with a few seeds.

use std::os::unix::fs::PermissionsExt;
use std::process::Command;
use std::{env, fs};

use testkit::{pinion_program, program_from};

use crate::{BENCH, run_with_pinion};

/// The files of a seed that fails stay in the target directory; the output names them.
fn ops(more: &[&str]) {
    run_with_pinion(&[&["ops", "--dir", env!("CARGO_TARGET_TMPDIR"), "--jobs", "3"], more].concat());
}

#[test]
fn no_action_of_an_operator_loses_promised_data() {
    ops(&["--first-seed", "7", "--seeds", "6"]);
}

#[test]
#[ignore = "slow"]
fn no_old_value_returns_from_an_ssd_a_backup_or_a_cached_object() {
    ops(&["--ssd", "--bucket", "--first-seed", "30", "--seeds", "6"]);
}

/// This seed fills the memory with a backlog.
#[test]
fn consumers_drain_a_full_server_and_nothing_runs_halfway() {
    ops(&["--first-seed", "23", "--seeds", "1"]);
}

/// This seed has an AOF and a replica, both with two cores.
#[test]
fn a_full_server_with_concurrent_clients_saves_syncs_restarts_and_fails_over() {
    ops(&["--eviction", "--clients", "--seed", "10", "--actions", "save,rewrite,interrupt-sync,failover"]);
}

/// Tests the operations test: it must detect a server whose directory is emptied before each start.
#[test]
fn a_server_that_loses_its_files_fails() {
    let directory = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
    let script = directory.path().join("forgetful");
    let forget = r#"for word; do [ "$flag" = --dir ] && find "$word" -mindepth 1 -delete; flag=$word; done"#;
    fs::write(&script, format!("#!/bin/sh\n{forget}\nexec '{}' \"$@\"\n", pinion_program().display())).unwrap();
    fs::set_permissions(&script, fs::Permissions::from_mode(0o700)).unwrap();
    let [script, directory] = [&script, directory.path()].map(|path| path.to_str().unwrap());
    let notices = |seed: u32| {
        let arguments = ["ops", "--server", script, "--dir", directory, "--seed", &seed.to_string()];
        let output = Command::new(BENCH).args(arguments).output().unwrap();
        !output.status.success() && String::from_utf8_lossy(&output.stderr).contains("restart-lost-data")
    };
    assert!((7..17).any(notices));
}

#[test]
#[ignore = "needs redis-server on the PATH, PINION_TEST_REDIS_NEWEST and PINION_TEST_VALKEY"]
fn no_action_loses_promised_data_with_redis_and_valkey_as_peers() {
    let mut programs =
        env::split_paths(&env::var("PATH").unwrap()).map(|path| path.join("redis-server")).collect::<Vec<_>>();
    programs.retain(|path| path.is_file());
    let redis = programs.first().expect("redis-server is on the PATH").to_str().unwrap();
    let [newest, valkey] = ["PINION_TEST_REDIS_NEWEST", "PINION_TEST_VALKEY"].map(program_from);
    ops(&["--first-seed", "7", "--seeds", "6", "--redis", redis, "--redis-newest", &newest, "--valkey", &valkey]);
}
