//! `pinion-bench replay`: the store's hit ratios on a synthetic trace match those of an independent simulator.

use std::fmt::Write;
use std::fs;
use std::process::Command;

use crate::BENCH;

/// The hit ratios of libCacheSim 0.3.5 on `trace()`, with its default parameters. Pinion's LRU policy is CLOCK.
const REFERENCE: &str = "trace,mode,policy,cache_size,object_hit_ratio
synthetic,objects,S3FIFO,1000,0.293980
synthetic,objects,S3FIFO,5000,0.557235
synthetic,objects,Clock,1000,0.190695
synthetic,objects,Clock,5000,0.479370
synthetic,bytes,S3FIFO,8000000,0.390550
synthetic,bytes,S3FIFO,32000000,0.610975
synthetic,bytes,Clock,8000000,0.287450
synthetic,bytes,Clock,32000000,0.550280
";
/// In percentage points. The store evicts whole segments, which the simulator does not model.
const DIFFERENCE_MAX: f64 = 0.5;

/// 200,000 reads with a skewed popularity whose hot set shifts three times. Every fifth key is read only once.
///
/// Uses its own integer generator, so that no dependency update can invalidate `REFERENCE`.
fn trace() -> String {
    const KEYS: u64 = 50_000;
    let mut state = 1_u64;
    let mut draw = || {
        state = state.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
        (state >> 33) % KEYS
    };
    let mut text = String::from("time,key,size,op,ttl\n");
    for time in 0..200_000 {
        let key = match time % 5 {
            0 => 100_000 + time,
            _ => draw() * draw() * draw() / KEYS.pow(2) * draw() / KEYS + time / 50_000 * 500,
        };
        writeln!(text, "{time},{key},{},get,", 512 * (1 + key % 16)).unwrap();
    }
    text
}

#[test]
#[ignore = "slow"]
fn hit_ratios_match_the_reference_simulator() {
    let directory = tempfile::tempdir().unwrap();
    fs::write(directory.path().join("synthetic.csv"), trace()).unwrap();
    fs::write(directory.path().join("reference.csv"), REFERENCE).unwrap();
    let arguments = ["replay", "synthetic.csv", "--reference", "reference.csv", "--json", "replay.json"];
    let output = Command::new(BENCH).args(arguments).current_dir(&directory).output().unwrap();
    assert!(output.status.success(), "{output:?}");
    let report = fs::read_to_string(directory.path().join("replay.json")).unwrap();
    let report: serde_json::Value = serde_json::from_str(&report).unwrap();
    let rows = report["rows"].as_array().unwrap();
    assert_eq!(rows.len(), REFERENCE.lines().count() - 1, "{rows:?}");
    for row in rows {
        let difference = row["hit_ratio"].as_f64().unwrap() - row["reference"].as_f64().unwrap();
        assert!(difference.abs() < DIFFERENCE_MAX, "{row}");
    }
}
