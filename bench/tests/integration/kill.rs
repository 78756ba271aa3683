//! The SSD tier never serves stale values, however often the server is killed.

use testkit::path_text;

use crate::run_with_pinion;

fn kill(more: &[&str]) {
    let directory = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
    run_with_pinion(&[&["kill", "--folder", path_text(directory.path())], more].concat());
}

/// Each cycle has 100,000 acknowledged requests. After the kill a key may be missing, but never stale.
#[test]
#[ignore = "slow"]
fn a_killed_server_never_comes_back_with_old_values() {
    kill(&["--cycles", "20"]);
}

/// An SSD that was omitted for one start, or restored from a backup, must not serve its old values.
#[test]
#[ignore = "slow"]
fn no_sequence_of_stops_and_starts_brings_old_values_back() {
    for seed in ["1", "2"] {
        let few = ["--cycles", "12", "--operations", "2000", "--keys", "2000"];
        kill(&[&few[..], &["--changing-starts", "--seed", seed]].concat());
    }
}
