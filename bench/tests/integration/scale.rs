//! `scale` runs every workload on one and two cores without an error reply.

use crate::run_with_pinion;

#[test]
fn every_workload_has_a_row_per_core_count() {
    let short = ["--rounds", "1", "--seconds", "0.02", "--warm-up", "0.01", "--keys", "200", "--limit-mib", "128"];
    let output = run_with_pinion(&[&["scale", "--cores", "2", "-c", "4", "-P", "3"], &short[..]].concat());
    let text = String::from_utf8(output.stdout).unwrap();
    for workload in ["uniform", "Zipf", "MSET", "EVALSHA", "MULTI", "XREADGROUP"] {
        let rows = text.lines().filter(|line| line.starts_with('|') && line.contains(workload));
        assert_eq!(rows.count(), 2, "{workload}: {text}");
    }
}
