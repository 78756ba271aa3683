//! The operations test, with a few seeds.

#![allow(clippy::unwrap_used, reason = "a test that cannot continue has failed")]

use std::os::unix::fs::PermissionsExt;
use std::{env, fs};

const SERVER: &str = env!("CARGO_BIN_EXE_pinion");

/// The files of a seed that fails stay in the target directory; the output names them.
fn ops(more: &[&str]) {
    let common = ["pinion-bench", "ops", "--server", SERVER, "--dir", env!("CARGO_TARGET_TMPDIR"), "--jobs", "3"];
    let run = pinion_bench::run([&common, more].concat());
    assert!(run.is_ok(), "{}", run.unwrap_err());
}

#[test]
fn no_action_of_an_operator_loses_promised_data() {
    ops(&["--first-seed", "7", "--seeds", "6"]);
}

/// The operations test itself: it must notice a server whose directory is emptied before each start.
#[test]
fn a_server_that_loses_its_files_fails() {
    let directory = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
    let script = directory.path().join("forgetful");
    let forget = r#"for word; do [ "$flag" = --dir ] && find "$word" -mindepth 1 -delete; flag=$word; done"#;
    fs::write(&script, format!("#!/bin/sh\n{forget}\nexec '{SERVER}' \"$@\"\n")).unwrap();
    fs::set_permissions(&script, fs::Permissions::from_mode(0o700)).unwrap();
    let [script, directory] = [&script, directory.path()].map(|path| path.to_str().unwrap());
    let notices = |seed: u32| {
        let arguments = ["pinion-bench", "ops", "--server", script, "--dir", directory, "--seed", &seed.to_string()];
        pinion_bench::run(arguments).is_err_and(|error| error.to_string().contains("restart-lost-data"))
    };
    assert!((7..17).any(notices));
}

#[test]
#[ignore = "needs redis-server on the PATH, PINION_TEST_REDIS_NEWEST and PINION_TEST_VALKEY"]
fn no_action_loses_promised_data_with_stock_servers_as_peers() {
    let mut programs =
        env::split_paths(&env::var("PATH").unwrap()).map(|path| path.join("redis-server")).collect::<Vec<_>>();
    programs.retain(|path| path.is_file());
    let redis = programs.first().expect("redis-server is on the PATH").to_str().unwrap();
    let [newest, valkey] = ["PINION_TEST_REDIS_NEWEST", "PINION_TEST_VALKEY"].map(|name| env::var(name).expect(name));
    ops(&["--first-seed", "7", "--seeds", "6", "--redis", redis, "--redis-newest", &newest, "--valkey", &valkey]);
}
