//! The demo of read-through, at a small size. Without a server beside the bench or PostgreSQL it says so and passes.

use std::path::Path;
use std::process::Command;

const BENCH: &str = env!("CARGO_BIN_EXE_pinion-bench");

#[test]
fn a_herd_costs_one_query_per_wave_and_every_commit_is_heard() {
    let (server, folder) = (Path::new(BENCH).with_file_name("pinion"), tempfile::tempdir().unwrap());
    let bench = |line: &str| {
        let mut command = Command::new(BENCH);
        command.args(line.split(' ')).current_dir(folder.path());
        command
    };
    let line = "origin --parts herd,invalidation --clients 50 --rows 1000 --nodes 1,2 --samples 5 --json run.json";
    let output = bench(line).arg("--server").arg(&server).output().unwrap();
    let errors = String::from_utf8_lossy(&output.stderr);
    if !server.exists() || errors.contains("PostgreSQL is missing") || errors.contains("PostgreSQL refuses root") {
        return println!("skipped: {errors}");
    }
    assert!(output.status.success(), "{errors}");
    let read = |name: &str| std::fs::read_to_string(folder.path().join(name)).unwrap();
    let json: serde_json::Value = serde_json::from_str(&read("run.json")).unwrap();
    assert_eq!(json["herd"]["without"]["queries"], 250);
    assert_eq!(json["herd"]["with"]["queries"], 5);
    assert_eq!(json["invalidation"][5]["latency"]["count"], 5);
    assert!(bench("report run.json").output().unwrap().status.success());
    assert!(read("report.html").contains("read-through: 1 query"));
}
