//! Counts disk faults and the server's responses to them.

use std::ops::AddAssign;

use cache::{DiskCounters, TierReport};

use crate::disks::{FAULT_NAMES, FaultCounts};

/// The disk coverage counters of a run.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct DiskCoverage {
    /// Injected disk faults, by kind.
    pub faults: FaultCounts,
    /// Keys that were read from an SSD.
    pub fetched: u64,
    /// Requests that waited for an SSD read.
    pub waited: u64,
    /// Reads and writes that the tiers treated as failed.
    pub errors: u64,
    /// Items that were corrupt when read back.
    pub damaged: u64,
    /// Reads that timed out.
    pub hung_reads: u64,
    /// Tiers that were disabled.
    pub off: u64,
    /// Items that were kept when their region was reused.
    pub reinserted: u64,
    /// Megabytes of items that the tiers have admitted.
    pub admitted_mb: u64,
}

impl DiskCoverage {
    /// Adds what a core has counted.
    pub fn add(&mut self, facts: &DiskCounters, tiers: &TierReport) {
        self.fetched += facts.reads;
        self.waited += facts.waits;
        self.hung_reads += facts.hung_reads;
        self.errors += tiers.stats.errors;
        self.damaged += tiers.stats.damaged;
        self.admitted_mb += tiers.stats.admitted_bytes >> 20;
        self.off += tiers.stats.off;
        self.reinserted += tiers.stats.reinserted;
    }

    /// The name and value of every counter.
    pub fn table(&self) -> impl Iterator<Item = (&'static str, u64)> {
        let made_of_it = [
            ("keys read from an SSD", self.fetched),
            ("requests that waited for one", self.waited),
            ("disk operations that tiers treated as failed", self.errors),
            ("items that came back damaged", self.damaged),
            ("reads that took too long", self.hung_reads),
            ("megabytes evicted to an SSD", self.admitted_mb),
            ("tiers that were disabled", self.off),
            ("items kept when a region was reused", self.reinserted),
        ];
        FAULT_NAMES.into_iter().zip(self.faults).chain(made_of_it)
    }
}

impl AddAssign for DiskCoverage {
    fn add_assign(&mut self, other: DiskCoverage) {
        self.faults.iter_mut().zip(other.faults).for_each(|(sum, more)| *sum += more);
        self.errors += other.errors;
        self.damaged += other.damaged;
        self.hung_reads += other.hung_reads;
        self.admitted_mb += other.admitted_mb;
        self.off += other.off;
        self.reinserted += other.reinserted;
        self.fetched += other.fetched;
        self.waited += other.waited;
    }
}
