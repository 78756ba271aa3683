//! Maps a replica's AOF to the replication offsets of its primary.
//!
//! The file holds the effects of the primary's commands, not their bytes, so its length says nothing about offsets. The
//! propagation thread therefore samples the applied offset together with the file's length, and reports the offset once
//! the file is synced up to that length. The replica link sends the offset as `FACK`, which WAITAOF counts.
//!
//! Invariant: a reported offset survives a crash of the host.

use std::collections::VecDeque;

use cache::{ReplicaLinkStats, ReplicaRole};

use super::aof_queue::AofQueue;
use crate::persistence::aof::AofLog;
use crate::persistence::replica_position::save_aof_position;

/// The most samples that can wait for an fsync. Beyond that, a new sample replaces the newest one.
const SAMPLES_MAX: usize = 64;

/// Offsets that are applied, and not yet known to be on disk.
#[derive(Default)]
pub struct FsyncTracker {
    /// Identifies the connection to the primary on which the sampled offsets were received.
    link_number: u64,
    /// Pairs of a replication offset and the bytes appended to the file up to it; oldest first.
    samples: VecDeque<(u64, u64)>,
}

impl FsyncTracker {
    /// Reports how much of the primary's stream is on disk. The AOF must have all writes up to `link`'s offset.
    pub fn report(&mut self, replica_role: &ReplicaRole, link: &ReplicaLinkStats, aof: &AofQueue) {
        let synced = aof.synced().filter(|_| link.is_connected);
        if synced.is_none() || self.link_number != link.link_number {
            *self = FsyncTracker { link_number: link.link_number, ..FsyncTracker::default() };
            replica_role.note_fsynced(link.link_number, 0);
        }
        let Some(synced) = synced else { return };
        self.sample(link.offset, aof.appended());
        if let Some(offset) = self.take_synced(synced) {
            replica_role.note_fsynced(link.link_number, offset);
        }
    }

    fn sample(&mut self, offset: u64, appended_bytes: u64) {
        if self.samples.back().is_some_and(|(last, _)| *last == offset) {
            return;
        }
        self.samples.truncate(SAMPLES_MAX - 1);
        self.samples.push_back((offset, appended_bytes));
    }

    /// Removes the samples that `synced_bytes` cover, and returns the highest offset among them.
    fn take_synced(&mut self, synced_bytes: u64) -> Option<u64> {
        let count = self.samples.partition_point(|(_, appended_bytes)| *appended_bytes <= synced_bytes);
        self.samples.drain(..count).next_back().map(|(offset, _)| offset)
    }
}

/// Stores the replication position next to the AOF. Call this after the final sync.
pub fn save_position(replica_role: &ReplicaRole, aof: &AofLog) {
    if let (Some(files), Some(position)) = (aof.files(), replica_role.stats().applied)
        && let Err(error) = save_aof_position(&files, position)
    {
        tracing::warn!("cannot store the replication offset: {error}; the next start needs a full sync");
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_offset_counts_once_the_file_is_synced_up_to_its_sample() {
        let mut tracker = FsyncTracker::default();
        (1..=100).for_each(|number| tracker.sample(number, number * 10));
        let found = [9, 25, 29, 999, 1000].map(|synced_bytes| tracker.take_synced(synced_bytes));
        assert_eq!(found, [None, Some(2), None, Some(SAMPLES_MAX as u64 - 1), Some(100)]);
    }
}
