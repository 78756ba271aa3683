//! `pinion-bench origin`, the read-through benchmark, at a small size.

use std::process::Command;

use testkit::pinion_program;

use crate::BENCH;

#[test]
#[ignore = "needs PostgreSQL"]
fn a_herd_costs_one_query_per_wave_and_every_commit_invalidates() {
    let (server, directory) = (pinion_program(), tempfile::tempdir().unwrap());
    let bench = |line: &str| {
        let mut command = Command::new(BENCH);
        command.args(line.split(' ')).current_dir(directory.path());
        command
    };
    let line = "origin --parts herd,writes,changing,idle,invalidation --clients 50 --rows 1000 --seconds 1 \
                --nodes 1,2 --samples 5 --json run.json";
    let output = bench(line).arg("--server").arg(&server).output().unwrap();
    let errors = String::from_utf8_lossy(&output.stderr);

    assert!(output.status.success(), "{errors}");
    let read = |name: &str| std::fs::read_to_string(directory.path().join(name)).unwrap();
    let json: serde_json::Value = serde_json::from_str(&read("run.json")).unwrap();
    assert_eq!(json["herd"]["without"]["queries"], 250);
    assert_eq!(json["herd"]["with"]["queries"], 5);
    assert_eq!(json["invalidation"][5]["latency"]["count"], 5);
    assert_eq!((&json["writes"]["errors"], &json["changing"]["reads"]), (&0.into(), &1000.into()));
    assert!(json["idle"]["busy_percent"].as_f64().unwrap() > 0.0);
    assert!(bench("report run.json").output().unwrap().status.success());
    assert!(read("report.html").contains("read-through: 1 query"));
}
