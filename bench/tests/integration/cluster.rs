//! `pinion-bench cluster`: failover and rebalancing runs, and errors for impossible options.

use std::process::{Command, Output, Stdio};

use testkit::{node_timeout, path_text};

use crate::{BENCH, run_with_pinion};

fn cluster(arguments: &[&str]) -> Output {
    Command::new(BENCH).arg("cluster").args(arguments).stdin(Stdio::null()).output().unwrap()
}

/// Runs it successfully. Returns its output and its JSON report.
fn run(arguments: &[&str]) -> (String, serde_json::Value) {
    let directory = tempfile::tempdir().unwrap();
    let json = directory.path().join("cluster.json");
    let flags = ["--", "--cluster-node-timeout", &node_timeout()];
    let output = run_with_pinion(&[&["cluster", "--json", path_text(&json)], arguments, &flags].concat());
    let report = serde_json::from_str(&std::fs::read_to_string(&json).unwrap()).unwrap();
    (String::from_utf8(output.stdout).unwrap(), report)
}

#[test]
fn a_failover_loses_no_write_that_wait_acknowledged() {
    let (text, report) = run(&["--kills", "1", "--seed", "101"]);
    assert!(text.contains("redis-cli -c -p ") && text.contains(" killed, "), "{text}");
    let fault = &report["faults"][0];
    let [copied, stale] = ["lost_copied", "stale"].map(|field| fault[field].as_u64().unwrap());
    assert_eq!((copied, stale, fault["heirs"].as_array().unwrap().len()), (0, 0, 1), "{fault}");
    assert!(report["writes"].as_u64() > Some(0) && fault["whole_after_s"].is_number(), "{report}");
}

#[test]
#[ignore = "slow"]
fn a_cluster_grows_and_shrinks_with_the_fewest_moves_and_keeps_its_keys() {
    let arguments =
        ["--replicas", "0", "--faults", "grow,shrink", "--kills", "2", "--preload", "1000", "--seed", "102"];
    let (text, report) = run(&arguments);
    for (at, primaries) in [(0, 4), (1, 3)] {
        let moves = &report["faults"][at]["rebalance"];
        let found = ["master_count", "slots_moved", "slots_moved_min"].map(|field| moves[field].as_u64().unwrap());
        assert_eq!(found, [primaries, 4096, 4096], "{text}");
    }
    assert!(text.contains("\n0 of 1,000 preloaded keys"), "{text}");
}

#[test]
fn impossible_options_give_one_line_with_a_fix() {
    let own = std::env::current_exe().unwrap();
    let own = own.to_str().unwrap();
    for (arguments, expected) in [
        (&["--server", own][..], "--kills"),
        (&["--kills", "1", "--local", "1", "--server", own], "--replicas 2"),
        (&["--kills", "1", "--server", "/no/such/file"], "--server"),
        (&["--kills", "1", "--server", own, "--next-server", "/no/such/file"], "--next-server"),
        (&["--kills", "1", "--server", own, "--replicas", "0"], "--replicas 1"),
        (&["--kills", "1", "--server", own, "--faults", "zone"], "--zones 3"),
        (&["--kills", "3", "--server", own, "--faults", "shrink"], "fewer --kills"),
        (&["--kills", "2", "--server", own, "--faults", "shrink,leader"], "--faults leader"),
        (&["--kills", "1", "--server", own, "--node-cores", "9999"], "--node-cores"),
        // The test program exits at once, because it does not know the server's flags.
        (&["--kills", "1", "--server", own], "did not start"),
    ] {
        let output = cluster(arguments);
        let text = String::from_utf8(output.stderr).unwrap();
        assert_eq!(output.status.code(), Some(1), "{arguments:?}: {text}");
        assert!(text.contains(expected) && text.lines().count() == 1, "{arguments:?}: {text}");
    }
}
