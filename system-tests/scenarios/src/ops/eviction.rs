//! Keeps the primary of a seed with eviction full, and compares what it and its replicas have evicted.
//!
//! Invariants
//! - The policy is `volatile-*`, and of the model's keys only the filler keys have a TTL. The model therefore stays
//!   exact for all others.
//! - A filler key is in the model like any other key, except that it may be missing.
//!
//! Absent on purpose: checks of which keys a policy evicts, and of how many.

use harness::check::{Check, Outcome};

use super::node::Node;
use super::read;
use super::run::Run;
use super::writes::Write;

/// The filler keys of one transaction.
const BATCH_KEYS: usize = 16;
/// Enough to write over twice `maxmemory`.
const BATCHES_MAX: usize = 1500;

/// In a seed with eviction, writes filler keys until the primary evicts.
pub fn fill(run: &mut Run) -> Outcome {
    if run.settings.volatile_policy.is_none() {
        return Ok(());
    }
    let before = evicted_count(run)?;
    for batch in 1..=BATCHES_MAX {
        let write = Write::transaction(0, (0..BATCH_KEYS).map(|_| run.writer.filler()));
        run.send(write)?;
        if evicted_count(run)? == before {
            continue;
        }
        let written = run.history.dataset().keys().filter(|key| key.is_filler()).count();
        let held = read::filler_names(run.primary())?.len();
        if held < written {
            run.note(format_args!("full after {} filler writes: {held} of {written} keys remain", batch * BATCH_KEYS));
            return Ok(());
        }
    }
    Err(run.primary().violation(Check::InfoCounter, "has evicted no filler key, or has not counted it"))
}

/// Checks that a replica that has caught up has the same filler keys as its primary. The model checks their values.
pub fn compare(primary: &mut Node, replica: &mut Node) -> Outcome {
    let (ahead, behind) = (read::filler_names(primary)?, read::filler_names(replica)?);
    let Some(name) = ahead.symmetric_difference(&behind).next() else { return Ok(()) };
    let (count, wanted, holder) = (behind.len(), ahead.len(), if ahead.contains(name) { "primary" } else { "replica" });
    let what = format!("has {count} filler keys, and its primary {wanted}; only the {holder} has {name}");
    Err(replica.violation(Check::ReplicaDiffers, &what))
}

fn evicted_count(run: &mut Run) -> Outcome<u64> {
    Ok(run.primary().info("stats")?.number("evicted_keys"))
}
