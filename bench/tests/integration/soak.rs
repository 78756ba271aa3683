//! A short soak test of the server.

use crate::run_with_pinion;

#[test]
#[ignore = "slow"]
fn the_server_passes_a_short_soak() {
    let directory = tempfile::tempdir().unwrap();
    let json = directory.path().join("summary.json");
    let json = json.to_str().unwrap();
    run_with_pinion(&["soak", "--minutes", "0.03", "--maxmemory", "64mb", "--json", json]);
    let summary: serde_json::Value = serde_json::from_str(&std::fs::read_to_string(json).unwrap()).unwrap();
    assert_eq!(summary["fault_count"].as_u64(), Some(0));
    for (family, name) in [("commands", "get"), ("commands", "exec"), ("commands", "client|kill"), ("verbs", "cas")] {
        assert!(summary[family][name]["calls"].as_u64() > Some(0), "{name}");
    }
}
