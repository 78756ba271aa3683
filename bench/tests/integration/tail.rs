//! `tail` runs the load beside each kind of work, and draws the results.

use std::process::Command;

use crate::BENCH;

#[test]
#[ignore = "needs root and two CPUs"]
fn every_neighbor_has_a_row() {
    let directory = tempfile::tempdir().unwrap();
    let svg = directory.path().join("tail.svg");
    let short =
        ["--rounds", "1", "--seconds", "0.2", "--size", "2000", "--rate", "2000", "--svg", svg.to_str().unwrap()];
    let server = format!("pinion={}", testkit::pinion_program().display());
    let output =
        Command::new(BENCH).args(["tail", "--servers", "pinion", "--server", &server]).args(short).output().unwrap();
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    let text = String::from_utf8(output.stdout).unwrap();
    assert_eq!(text.lines().filter(|line| line.starts_with('|') && line.contains("pinion")).count(), 7, "{text}");
    assert_eq!(std::fs::read_to_string(svg).unwrap().matches("(raw ").count(), 7);
}
