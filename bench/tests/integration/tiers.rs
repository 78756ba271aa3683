//! `pinion-bench tiers` on a small trace, with a directory as the bucket.

use std::fs;
use std::process::Command;

use testkit::pinion_program;

use crate::BENCH;

#[test]
#[ignore = "slow"]
fn each_read_is_attributed_to_the_tier_that_answered_it() {
    let directory = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
    // Two rounds over 48 MB of objects, which do not fit in memory.
    let requests: String = (0..1600).map(|at| format!("{at},{},60000\n", at % 800)).collect();
    fs::write(directory.path().join("trace.csv"), format!("time,key,size\n{requests}")).unwrap();
    let mut command = Command::new(BENCH);
    command.args("tiers trace.csv --memory 40 --ssd 0,256 --svg chart.svg --server".split(' ')).arg(pinion_program());
    let output = command.current_dir(directory.path()).output().unwrap();
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));

    let table = String::from_utf8(output.stdout).unwrap();
    let percents = |tier: &str| {
        let percent = |line: &str| line.rsplit_once(tier)?.1.split_whitespace().next()?.parse::<f64>().ok();
        Vec::from_iter(table.lines().filter_map(percent))
    };
    let (ssd, bucket) = (percents(" SSD "), percents(" bucket "));
    assert!(ssd[0] == 0.0 && ssd[1] > 0.0 && bucket[0] > bucket[1] && bucket[1] >= 50.0, "{table}");
    assert!(fs::read_to_string(directory.path().join("chart.svg")).unwrap().contains("256 MiB of SSD"));
}
