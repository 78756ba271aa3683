//! Simulated clusters follow the rules of leases and failover, and planted bugs are found.

mod world;

use world::{Bug, Coverage, Scenario};

/// The default number of seeds; PINION_SEEDS overrides it.
const SEEDS: u64 = 200;
/// Each planted bug must be found within this many seeds.
const BUG_SEEDS: u64 = 1000;

#[test]
fn no_seed_violates_a_safety_property() {
    let mut total = Coverage::default();
    for seed in testkit::seeds(SEEDS) {
        match world::run(seed, None, false) {
            Ok(seen) => total += seen,
            Err(violation) => panic!("seed {seed}: {}", violation.0),
        }
    }
    println!("{}", total.summary());
}

#[test]
#[ignore = "slow"]
fn planted_bugs_are_found() {
    let storms = || (0..BUG_SEEDS).filter(|seed| Scenario::of(*seed) == Scenario::RandomFaults);
    for (bug, expected) in Bug::ALL {
        let mut violations = storms().filter_map(|seed| world::run(seed, Some(bug), false).err());
        assert!(violations.any(|violation| violation.0.contains(expected)), "{bug:?} is not found");
    }
}

/// A replica that still replicates a deposed primary must not count as caught up with its successor.
#[test]
fn a_replica_that_has_missed_a_failover_understates_no_loss() {
    if let Err(violation) = world::run(5956, None, false) {
        panic!("{}", violation.0);
    }
}
