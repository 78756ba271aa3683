//! Clients that are blocked in WAIT or WAITAOF, and the offsets that they wait for.

use cache::AckCounts;

use super::replica::{Replica, Stage};

struct Waiter {
    /// The end of the replication stream when the client blocked.
    offset: u64,
    /// The length of the AOF at that time.
    aof_bytes: u64,
    counts: AckCounts,
}

/// All blocked clients.
#[derive(Default)]
pub struct AckWaiters(Vec<Waiter>);

impl AckWaiters {
    /// Adds a client that waits for the stream up to `offset`, and for everything appended to the AOF so far.
    pub fn add(&mut self, counts: AckCounts, offset: u64, aof_bytes: u64) {
        self.0.push(Waiter { offset, aof_bytes, counts });
    }

    /// Translates the awaited offsets when the stream's offsets change.
    pub fn map_offsets(&mut self, translate: impl Fn(u64) -> u64) {
        self.0.iter_mut().for_each(|waiter| waiter.offset = translate(waiter.offset));
    }

    /// Unblocks all clients with their current counts.
    pub fn release_all(&mut self) {
        self.0.drain(..).for_each(|waiter| waiter.counts.end());
    }

    /// Updates the counts of every client, and forgets clients that are no longer blocked.
    pub fn update(&mut self, replicas: &[Replica], synced_bytes: Option<u64>) {
        let online = replicas.iter().filter(|replica| replica.stage == Stage::Online);
        let acks = online.filter_map(|replica| Some((replica.acked_offset?, replica.fsynced_offset)));
        self.0.retain(|Waiter { offset, aof_bytes, counts }| {
            let applied = acks.clone().filter(|(acked, _)| acked >= offset).count();
            // A replica without an AOF reports an fsynced offset of 0, which must not count even if `offset` is 0.
            let fsynced = acks.clone().filter(|(_, fsynced)| *fsynced >= (*offset).max(1)).count();
            counts.set_replicas(applied, fsynced);
            if synced_bytes >= Some(*aof_bytes) {
                counts.set_on_disk();
            }
            counts.is_awaited()
        });
    }
}
