//! A cluster that is made here, and what it says to people who ask for something impossible.
//!
//! The server is the one beside the bench, where `cargo test --workspace` puts it; without it a test that needs it
//! says so and passes.

use std::path::Path;
use std::process::{Command, Output, Stdio};

const BENCH: &str = env!("CARGO_BIN_EXE_pinion-bench");

fn cluster(arguments: &[&str]) -> Output {
    Command::new(BENCH).arg("cluster").args(arguments).stdin(Stdio::null()).output().unwrap()
}

/// What a run that must succeed prints, and its JSON; `None` without a server.
fn run(arguments: &[&str]) -> Option<(String, serde_json::Value)> {
    let server = Path::new(BENCH).with_file_name("pinion");
    if !server.exists() {
        println!("skipped: no server at {}", server.display());
        return None;
    }
    let folder = tempfile::tempdir().unwrap();
    let json = folder.path().join("cluster.json");
    let output =
        cluster(&[arguments, &["--server", server.to_str().unwrap(), "--json", json.to_str().unwrap()]].concat());
    assert!(output.status.success(), "{output:?}");
    let report = serde_json::from_str(&std::fs::read_to_string(&json).unwrap()).unwrap();
    Some((String::from_utf8(output.stdout).unwrap(), report))
}

#[test]
fn a_replica_takes_over_and_nothing_that_wait_has_counted_is_lost() {
    // Ports come from the seed, so tests that run side by side have different ones.
    let Some((text, report)) = run(&["--kills", "1", "--seed", "101"]) else { return };
    assert!(text.contains("redis-cli -c -p ") && text.contains(" killed, "), "{text}");
    let fault = &report["faults"][0];
    let [copied, stale] = ["lost_copied", "stale"].map(|field| fault[field].as_u64().unwrap());
    assert_eq!((copied, stale, fault["heirs"].as_array().unwrap().len()), (0, 0, 1), "{fault}");
    assert!(report["writes"].as_u64() > Some(0) && fault["whole_after_s"].is_number(), "{report}");
}

#[test]
fn a_cluster_grows_and_shrinks_with_the_fewest_moves_and_keeps_its_keys() {
    let arguments =
        ["--replicas", "0", "--faults", "grow,shrink", "--kills", "2", "--preload", "1000", "--seed", "102"];
    let Some((text, report)) = run(&arguments) else { return };
    for (at, masters) in [(0, 4), (1, 3)] {
        let moves = &report["faults"][at]["rebalance"];
        let found = ["master_count", "slots_moved", "slots_moved_min"].map(|field| moves[field].as_u64().unwrap());
        assert_eq!(found, [masters, 4096, 4096], "{text}");
    }
    assert!(text.contains("\n0 of 1,000 preloaded keys"), "{text}");
}

#[test]
fn what_cannot_be_done_is_one_line_that_says_how_it_can() {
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
        // It ends at once, as it takes the flags for its own.
        (&["--kills", "1", "--server", own], "did not start"),
    ] {
        let output = cluster(arguments);
        let text = String::from_utf8(output.stderr).unwrap();
        assert_eq!(output.status.code(), Some(1), "{arguments:?}: {text}");
        assert!(text.contains(expected) && text.lines().count() == 1, "{arguments:?}: {text}");
    }
}
