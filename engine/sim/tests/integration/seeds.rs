//! Seeds that every change must pass, and the faults that they must cover.

use std::iter::Sum;
use std::sync::Mutex;
use std::thread;

use pinion_sim::change_log::Plant;
use pinion_sim::nodes;
use pinion_sim::simulation::{self, STEPS_DEFAULT, Summary, Violation};
use pinion_sim::trace;
use pinion_sim::world::World;

/// The first single-core seed of a test run. The fifty from here cover every fault.
const SEED_FIRST: u64 = 100;
/// The number of single-core seeds.
const SEED_COUNT: u64 = 50;
/// The number of seeds for each multi-core scenario.
const CORES_SEED_COUNT: u64 = 210;
/// The number of seeds with 16 or 64 cores.
const MANY_CORES_SEED_COUNT: u64 = 40;
/// Fault-injection steps per multi-core run: a third of the command line's default.
const CORES_STEPS: u64 = 1_000;
/// Steps of the extra `BadSsd` runs that are added while some fault has not occurred yet: enough to fill a small SSD.
const LONG_STEPS: u64 = 6_000;
/// The extra runs are made in batches of this many.
const LONG_BATCH_SEEDS: u64 = 10;
/// The test fails if a fault is unseen after this many batches. The rarest occurs about once in ten.
const LONG_BATCHES_MAX: u64 = 100;
/// The number of seeds for the replication simulation.
const NODES_SEED_COUNT: u64 = 150;

fn run(world: World, seed: u64, steps: u64) -> Summary {
    match simulation::run(world, seed, steps, false) {
        Ok(summary) => summary,
        Err(violation) => panic!("{}\nviolation in seed {seed} of {world:?}: {}", trace::tail(), violation.0),
    }
}

/// The names of the faults and rare events that these seeds did not meet.
fn unseen(summary: &Summary) -> Vec<&'static str> {
    let table = summary.seen.table().into_iter().chain(summary.disk_coverage.table());
    table.filter(|(_, count)| *count == 0).map(|(name, _)| name).collect()
}

/// Runs the seeds on two threads and sums their results.
fn on_two_threads<Seed, Seen: Sum + Send>(
    seeds: impl Iterator<Item = Seed> + Send,
    run: impl Fn(Seed) -> Seen + Sync,
) -> Seen {
    let seeds = Mutex::new(seeds);
    let next = || seeds.lock().expect("the lock is not poisoned").next();
    let work = || std::iter::from_fn(next).map(&run).sum::<Seen>();
    thread::scope(|scope| {
        let workers = [scope.spawn(work), scope.spawn(work)];
        workers.map(|worker| worker.join().expect("its seeds pass")).into_iter().sum()
    })
}

#[test]
fn seeds_of_all_worlds_keep_every_promise_and_meet_every_fault() {
    trace::install_panic_hook();
    let alone = (SEED_FIRST..SEED_FIRST + SEED_COUNT).map(|seed| (World::OneCore, seed, STEPS_DEFAULT));
    let worlds = [World::Cores, World::Ssd, World::BadSsd];
    let several = (0..CORES_SEED_COUNT).flat_map(|seed| worlds.map(|world| (world, seed, CORES_STEPS)));
    let many = (0..MANY_CORES_SEED_COUNT).map(|seed| (World::ManyCores, seed, CORES_STEPS));
    let mut never =
        unseen(&on_two_threads(alone.chain(several).chain(many), |(world, seed, steps)| run(world, seed, steps)));
    // Add long runs until every fault has occurred. Short runs seldom reuse an SSD region, and any change to the
    // workload changes which seeds do.
    for batch in 0..LONG_BATCHES_MAX {
        if never.is_empty() {
            break;
        }
        let seeds = batch * LONG_BATCH_SEEDS..(batch + 1) * LONG_BATCH_SEEDS;
        let still = unseen(&on_two_threads(seeds, |seed| run(World::BadSsd, seed, LONG_STEPS)));
        never.retain(|name| still.contains(name));
    }

    assert!(never.is_empty(), "never seen, so not tested: {never:?}");
}

#[test]
fn a_seed_determines_the_whole_run() {
    for world in [World::OneCore, World::Cores, World::BadSsd] {
        for seed in [1, 2, 3] {
            assert_eq!(run(world, seed, 500), run(world, seed, 500), "seed {seed} of {world:?}");
        }
    }
}

/// Each planted fault would corrupt a consumer of the change stream without any client noticing.
#[test]
fn faults_planted_in_the_stream_of_changes_are_found() {
    for (plant, world) in [(Plant::SilentRemovals, World::OneCore), (Plant::LateFlushes, World::Cores)] {
        let run = |seed| simulation::run_planted(world, seed, CORES_STEPS, false, Some(plant)).err();
        let found: Vec<Violation> = (0..60).filter_map(run).take(5).collect();
        assert!(found.len() >= 5, "{plant:?} was found in {} of 60 seeds: {found:?}", found.len());
    }
}

/// Each planted fault leaves a stale value in a client's cache, or loses a pub/sub message.
#[test]
#[ignore = "slow"]
fn faults_planted_in_push_messages_are_found() {
    let has_tracking = |seed: &u64| simulation::SEEDS_WITH_TRACKING.contains(&(seed % simulation::SEEDS_PER_TRACKING));
    let plants = [
        (Plant::SwappedInvalidation, World::OneCore),
        (Plant::LostExpiry, World::OneCore),
        (Plant::SkippedMessage, World::Cores),
        (Plant::PingForSync, World::Cores),
    ];
    for (plant, world) in plants {
        let run = |seed| simulation::run_planted(world, seed, CORES_STEPS, false, Some(plant)).err();
        let found: Vec<Violation> = (0..400).filter(has_tracking).filter_map(run).take(3).collect();
        assert!(found.len() >= 3, "{plant:?} was found in {} of 100 seeds: {found:?}", found.len());
    }
}

/// A write that ends its key's copies only after its reply lets other cores serve the old value.
#[test]
#[ignore = "slow"]
fn a_late_invalidation_of_hot_key_copies_is_found() {
    let plant = Some(Plant::LateInvalidation);
    let run = |seed| simulation::run_planted(World::Cores, seed, CORES_STEPS, false, plant).err();
    let found: Vec<Violation> = (0..40).map(|seed| seed * simulation::SEEDS_PER_HOT_KEYS).filter_map(run).collect();
    assert!(found.len() >= 5, "it was found in {} of 40 seeds: {found:?}", found.len());
    assert!(found.iter().all(|violation| violation.0.contains("right at no moment")), "{found:?}");
}

/// Simulates replication between two or three servers.
#[test]
fn replicas_keep_every_promise_whatever_happens_between_servers() {
    trace::install_panic_hook();
    let seen = on_two_threads(0..NODES_SEED_COUNT, |seed| match nodes::run(seed, nodes::STEPS_DEFAULT, false) {
        Ok(summary) => summary,
        Err(violation) => panic!("{}\nviolation in seed {seed} of nodes: {}", trace::tail(), violation.0),
    });
    let never: Vec<&str> = seen.table().into_iter().filter(|(_, count)| *count == 0).map(|(name, _)| name).collect();
    assert!(never.is_empty(), "never seen, so not tested: {never:?}");
}
