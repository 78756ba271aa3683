//! `kv-cache` finds every prompt that fits in memory, and reports the others as broken.

use std::process::Command;

use testkit::Server;

use crate::BENCH;

/// Returns the report of a run with prompts of four 256 KiB blocks.
fn run(server: &Server, flags: &str) -> String {
    let line = format!("kv-cache -p {} -a secret --block-bytes 256k --blocks-per-prompt 4 {flags}", server.port);
    let output = Command::new(BENCH).args(line.split(' ')).output().unwrap();
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    String::from_utf8(output.stdout).unwrap()
}

/// The N of the line `NAME P% (N of M)`.
fn count(report: &str, name: &str) -> u64 {
    let line = report.lines().find(|line| line.trim_start().starts_with(name)).unwrap();
    line.split_once('(').unwrap().1.split(' ').next().unwrap().parse().unwrap()
}

#[test]
fn missing_blocks_are_reported_as_broken_prompts() {
    let server = Server::start(&["--maxmemory", "64mb", "--requirepass", "secret"]);
    let fits = run(&server, "--total-bytes 4m --passes 2 --write-rate 100");
    assert_eq!((count(&fits, "whole prompts"), count(&fits, "blocks found")), (8, 32), "{fits}");
    for part in ["  write ", "  rewrite ", "  probe ", "  read ", "(VmHWM)", "maxmemory of 64.0 MiB"] {
        assert!(fits.contains(part), "{part}: {fits}");
    }

    let evicted = run(&server, "--total-bytes 128m --protocol resp3");
    let [whole, usable, found] = ["whole prompts", "blocks usable", "blocks found"].map(|name| count(&evicted, name));
    assert!(4 * whole <= usable && usable <= found && (1..=256).contains(&found), "{evicted}");
}
