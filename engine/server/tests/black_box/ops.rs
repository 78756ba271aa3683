//! The operations test, with a few seeds.

#![allow(clippy::unwrap_used, reason = "a test that cannot continue has failed")]

use std::env;

const SERVER: &str = env!("CARGO_BIN_EXE_pinion");

/// The files of a seed that fails stay in the target directory; the output names them.
fn ops(more: &[&str]) {
    let common = ["pinion-bench", "ops", "--server", SERVER, "--dir", env!("CARGO_TARGET_TMPDIR"), "--jobs", "3"];
    let run = pinion_bench::run([&common, more].concat());
    assert!(run.is_ok(), "{}", run.unwrap_err());
}

#[test]
fn no_action_of_an_operator_loses_promised_data() {
    ops(&["--first-seed", "7", "--seeds", "9"]);
}

#[test]
#[ignore = "needs redis-server on the PATH, PINION_TEST_REDIS_NEWEST and PINION_TEST_VALKEY"]
fn no_action_loses_promised_data_with_stock_servers_as_peers() {
    let mut programs =
        env::split_paths(&env::var("PATH").unwrap()).map(|path| path.join("redis-server")).collect::<Vec<_>>();
    programs.retain(|path| path.is_file());
    let redis = programs.first().expect("redis-server is on the PATH").to_str().unwrap();
    let [newest, valkey] = ["PINION_TEST_REDIS_NEWEST", "PINION_TEST_VALKEY"].map(|name| env::var(name).expect(name));
    ops(&["--first-seed", "7", "--seeds", "9", "--redis", redis, "--redis-newest", &newest, "--valkey", &valkey]);
}
