//! Tells fast cores from slow ones.
//!
//! Absent on purpose: a measurement. A clock rate overstates an efficiency core, which also does less per cycle.

use std::collections::{BTreeMap, BTreeSet};

use crate::tree::Tree;

/// The files that rate a CPU, the most reliable first.
const RATINGS: [&str; 3] = ["cpu_capacity", "cpufreq/cpuinfo_max_freq", "cpufreq/base_frequency"];
/// A core with at least this percentage of the next higher rating is of the same kind. AMD's firmware ranks equal cores
/// by clock rates that are a few percent apart, so only a gap separates two kinds, however wide each one is.
const SAME_KIND_PERCENT: u64 = 90;

/// The speed of each CPU's kind of core, in percent of the fastest kind. Empty unless the host rates all of `cpus`.
pub fn read(tree: &Tree, cpus: &BTreeSet<usize>) -> BTreeMap<usize, u8> {
    let mut speeds = BTreeMap::new();
    for file in RATINGS {
        let rating = |cpu: &usize| tree.number(&format!("sys/devices/system/cpu/cpu{cpu}/{file}")).filter(|&it| it > 0);
        let Some(ratings) = cpus.iter().map(rating).collect::<Option<Vec<u32>>>() else { continue };
        speeds = cpus.iter().copied().zip(percentages(&ratings)).collect();
        // Equal ratings prove nothing: x86 kernels may give all cores of a hybrid processor the same capacity.
        if speeds.values().any(|&speed| speed < 100) {
            break;
        }
    }
    speeds
}

/// Replaces each rating by the highest of its kind, in percent of the highest of all.
fn percentages(ratings: &[u32]) -> Vec<u8> {
    let distinct: BTreeSet<u64> = ratings.iter().copied().map(u64::from).collect();
    let highest = distinct.last().copied().unwrap_or(1);
    let (mut kind, mut previous, mut percentages) = (highest, highest, BTreeMap::new());
    for rating in distinct.into_iter().rev() {
        if rating * 100 < previous * SAME_KIND_PERCENT {
            kind = rating;
        }
        previous = rating;
        percentages.insert(rating, (kind * 100 / highest) as u8);
    }
    ratings.iter().map(|&rating| percentages[&u64::from(rating)]).collect()
}
