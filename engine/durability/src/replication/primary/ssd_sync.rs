//! Sends the items on the SSD to replicas that have a tier, after their full sync.
//!
//! The cores add the items to the ordinary stream, so a replica serves meanwhile, and writes never pile up behind them.
//! A marker in the stream tells the replicas that they have all items.

use cache::PrimaryRole;
use client::request;

use super::backlog::Backlog;
use super::replica::{Replica, Stage};
use crate::persistence::ssd_commands::ALL_ITEMS_SENT;

/// The progress of the current round, in which every shard sends all its items once.
#[derive(Default)]
pub struct SsdSync {
    round: u64,
    sent_shards: usize,
    is_marker_due: bool,
}

impl SsdSync {
    /// Starts a new round, if the replica has a tier.
    pub fn start(&mut self, primary_role: &PrimaryRole, replica: &mut Replica) {
        if replica.handshake.has_ssd_tier {
            replica.lacks_ssd_items = true;
            tracing::info!("replica {}: the items on the SSD follow; see l2_sync_left_bytes in INFO", replica.name());
            *self = SsdSync { round: primary_role.request_ssd_sync(), ..SsdSync::default() };
        } else if let count @ 1.. = primary_role.ssd_keys() {
            tracing::warn!("replica {} has no SSD tier, so it lacks the keys on the SSD: {count}", replica.name());
        }
    }

    /// Records that `count` more of all `shard_count` shards have ended a round.
    pub fn note_sent(&mut self, round: u64, count: usize, shard_count: usize) {
        if round == self.round {
            self.sent_shards += count;
            self.is_marker_due = self.sent_shards >= shard_count;
        }
    }

    /// Appends the marker once the round has ended. It waits while a replica gets a snapshot, because that replica
    /// needs a later round.
    pub fn finish(&mut self, replicas: &mut [Replica], backlog: &mut Backlog) {
        let needs_later_round = |it: &Replica| it.handshake.has_ssd_tier && matches!(it.stage, Stage::Syncing(_));
        if self.is_marker_due && !replicas.iter().any(needs_later_round) {
            self.is_marker_due = false;
            replicas.iter_mut().for_each(|replica| replica.lacks_ssd_items = false);
            backlog.push(&request([b"PING", ALL_ITEMS_SENT]));
            tracing::info!("the items on the SSD have been sent to the replicas");
        }
    }
}
