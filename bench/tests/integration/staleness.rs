//! `pinion-bench staleness`, with each fault once.

use crate::run_with_pinion;

#[test]
#[ignore = "slow"]
fn clients_replicas_and_edges_keep_their_bound_where_a_ttl_does_not() {
    let output = run_with_pinion(&["staleness", "--runs", "6", "--readers", "1"]);
    let table = String::from_utf8(output.stdout).unwrap();
    let is_bounded = |cache| table.lines().find(|line| line.contains(cache)).unwrap().ends_with("none");
    assert!(["Rust client", "replica", "edge"].into_iter().all(is_bounded) && !is_bounded("1 s TTL"), "{table}");
}
