//! The differential test, with a few seeds.

use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::process::Command;

use testkit::{pinion_program, program_from};

use crate::{BENCH, run_with_pinion};

#[test]
#[ignore = "needs PINION_TEST_VALKEY"]
fn random_commands_get_the_same_replies_as_from_valkey() {
    run_with_pinion(&["diff", "--peer", &program_from("PINION_TEST_VALKEY"), "--seeds", "40", "--commands", "500"]);
}

#[test]
#[ignore = "needs PINION_TEST_REDIS_NEWEST"]
fn the_commands_of_redis_8_get_the_same_replies_as_from_redis() {
    let peer = program_from("PINION_TEST_REDIS_NEWEST");
    run_with_pinion(&["diff", "--peer", &peer, "--family", "redis", "--seeds", "12", "--commands", "500"]);
}

/// Tests the differential test: it must detect a peer without LLEN, and reduce the case.
#[test]
#[ignore = "needs PINION_TEST_VALKEY"]
fn a_server_that_answers_differently_fails_with_a_short_reproduction() {
    let directory = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
    let (script, valkey) = (directory.path().join("peer"), program_from("PINION_TEST_VALKEY"));
    fs::write(&script, format!("#!/bin/sh\nexec '{valkey}' \"$@\" --rename-command LLEN ''\n")).unwrap();
    fs::set_permissions(&script, fs::Permissions::from_mode(0o700)).unwrap();
    let mut command = Command::new(BENCH);
    command.args(["diff", "--seed", "1", "--family", "list", "--commands", "300", "--cores", "1"]);
    let output = command.arg("--server").arg(pinion_program()).arg("--peer").arg(&script).output().unwrap();
    let stdout = String::from_utf8_lossy(&output.stdout);
    let report = stdout.split("\n\n").find(|report| report.starts_with("LLEN: integer instead of ERR unknown command"));
    // The kind, the command line, two settings, LLEN and two replies.
    assert_eq!((output.status.success(), report.map(|report| report.lines().count())), (false, Some(7)), "{stdout}");
}
