//! Decides whether a new replica resumes or needs a snapshot, and which replicas share one.
//!
//! A snapshot has one format for hash field TTLs. Replicas that need another format wait for the next snapshot.

use super::lag::Lag;
use cache::PendingReplica;
use cache::rdb::FieldTtls;
use client::Stream;

use super::Propagator;
use super::replica::{Replica, Stage};
use super::snapshot::{SnapshotJob, SnapshotResult};

/// The first major version of Valkey with hash field TTLs.
const VALKEY_WITH_FIELD_TTLS: u32 = 9;

impl Propagator {
    /// Adds a replica that has sent PSYNC or SYNC.
    pub(super) fn add_replica(&mut self, stream: Stream, handshake: PendingReplica) {
        self.replica_count += 1;
        if handshake.is_fetching {
            self.start_donation();
        }
        let Ok(replica) = Replica::new(self.replica_count, stream, handshake, self.now.mono_us) else { return };
        self.last_needed_us = self.now.mono_us;
        self.replicas.push(replica);
        if self.stream.pending_until_us.is_none() {
            self.choose_sync(self.replicas.len() - 1);
        }
        self.maintain();
    }

    /// Gives the waiting replica at `index` a partial resync if possible, and requests a snapshot otherwise.
    pub(super) fn choose_sync(&mut self, index: usize) {
        let replica = &mut self.replicas[index];
        // PSYNC names the next byte that the replica wants, counting from 1.
        let position = replica.handshake.position.as_ref();
        let offset = position.and_then(|(id, next)| self.stream.resume_offset(id, next.checked_sub(1)?));
        match offset.filter(|offset| replica.resume(&self.stream.id, *offset, self.now).is_ok()) {
            Some(offset) => {
                tracing::info!("replica {}: partial resync from offset {offset}", replica.name());
                self.primary_role.count_partial_sync();
                if replica.handshake.lacks_ssd_items {
                    self.ssd_sync.start(&self.primary_role, replica);
                }
            }
            None => {
                tracing::info!("replica {} needs a full sync", replica.name());
                if !replica.handshake.is_pinion && replica.handshake.port != 0 && self.prover.is_none() {
                    tracing::warn!(
                        "replica {} does not identify as Pinion: Redis and Valkey ignore INVALIDATE, versions, \
                         memcached flags and the state of idempotent producers",
                        replica.name()
                    );
                }
                self.primary_role.count_full_sync(replica.handshake.position.is_some());
                self.primary_role.set_waiting_replica(true);
                self.primary_role.set_wants_full_sync(true);
            }
        }
    }

    /// Assigns snapshot `number`, which has just started, to the waiting replicas and to a pending AOF rewrite.
    pub(super) fn start_full_sync(&mut self, number: u64) {
        if self.stream.pending_until_us.is_some() {
            // Stop waiting for the old primary's final offset after a promotion: the snapshot fixes this stream's
            // offsets, so they can no longer be shifted to continue from it.
            self.set_previous_stream(None);
        }
        self.primary_role.set_wants_full_sync(false);
        self.last_needed_us = self.now.mono_us;
        self.publish_position();
        if self.stream.id.is_empty() {
            self.stream = self.new_stream();
        }
        // Force a SELECT before the next command: a replica that starts from this snapshot has no database selected.
        self.stream.database = None;
        // With an SSD tier, a snapshot is either for the AOF or for replicas.
        let is_only_for_aof = self.primary_role.is_ssd_snapshot(number);
        let may_be_base = is_only_for_aof || self.live.settings().l2_path.is_empty();
        let (offset, field_ttls) = (self.stream.backlog.end(), self.next_format(may_be_base));
        let (mut replicas, mut names) = (Vec::new(), Vec::new());
        for replica in self.replicas.iter_mut().filter(|replica| replica.stage == Stage::Waiting) {
            if is_only_for_aof || format_for(&replica.handshake, self.prover.is_some()) != field_ttls {
                self.primary_role.set_wants_full_sync(true);
            } else if let Some(stream) = replica.start_full_sync(number, &self.stream.id, offset) {
                replicas.push(((replica.number, stream), replica.handshake.supports_eof_marker));
                names.push(replica.name());
                replica.lag = Lag::new(self.now.mono_us, true);
            }
        }
        self.publish_waiting();
        let base = may_be_base.then(|| self.aof.start_rewrite(number, self.now.mono_us)).flatten();
        if !replicas.is_empty() {
            self.align_positions();
        } else if base.is_some() {
            self.saves.aof_mailbox().rewrite_snapshot = Some(number);
        }
        if self.aof.wants_rewrite() {
            self.primary_role.set_wants_full_sync(true);
        }
        names.extend(base.as_ref().map(|_| "the append-only file".to_owned()));
        tracing::info!("snapshot started for {}", names.join(", "));
        if self.saves.current() == Some(number) {
            let _ = self.snapshot_jobs.send(SnapshotJob { number, replicas, base, field_ttls });
        } else {
            // The snapshot was aborted, but the writer may have taken a piece just before and be waiting for its job.
            let _ = self.snapshot_jobs.send(SnapshotJob { number, replicas: Vec::new(), base: None, field_ttls });
            let base = base.map(|_| Err("the snapshot was aborted".to_owned()));
            self.finish_full_sync(SnapshotResult { number, replicas: Vec::new(), base });
        }
    }

    /// Puts the replicas that received a snapshot online, and disconnects its other recipients.
    pub(super) fn finish_full_sync(&mut self, SnapshotResult { number, replicas, base }: SnapshotResult) {
        if let Some(base) = base {
            let now_us = self.now.mono_us;
            self.aof.run(move |writer| writer.finish_rewrite(number, base, now_us));
        }
        for (replica_number, stream) in replicas {
            if let Some(replica) = self.replicas.iter_mut().find(|replica| replica.number == replica_number)
                && replica.end_full_sync(stream, self.now).is_ok()
            {
                tracing::info!("replica {}: snapshot sent", replica.name());
                self.ssd_sync.start(&self.primary_role, replica);
            }
        }
        self.disconnect(|replica| (replica.stage == Stage::Syncing(number)).then(|| "full sync failed".to_owned()));
    }

    /// Tells the cores whether a replica waits for a snapshot.
    pub(super) fn publish_waiting(&self) {
        self.primary_role.set_waiting_replica(self.replicas.iter().any(|replica| replica.stage == Stage::Waiting));
    }

    /// The format of hash field TTLs in the next snapshot: Redis's if it serves a pending AOF rewrite, and otherwise
    /// the one that the longest-waiting replica reads.
    fn next_format(&self, may_be_base: bool) -> FieldTtls {
        let first = self.replicas.iter().find(|replica| replica.stage == Stage::Waiting);
        let format = first.map(|replica| format_for(&replica.handshake, self.prover.is_some()));
        format.filter(|_| !(may_be_base && self.aof.wants_rewrite())).unwrap_or(FieldTtls::Redis)
    }
}

/// The format of hash field TTLs that a replica reads, as far as its handshake shows.
fn format_for(handshake: &PendingReplica, is_clustered: bool) -> FieldTtls {
    // A client that announces no listening port is a tool, like `redis-cli --rdb`. It may be making a backup, so it
    // must get the TTLs.
    let is_tool = handshake.port == 0;
    if handshake.is_pinion || handshake.is_redis_8 {
        FieldTtls::Redis
    } else if handshake.valkey_major >= VALKEY_WITH_FIELD_TTLS {
        FieldTtls::Valkey
    } else if is_tool || is_clustered {
        FieldTtls::Redis
    } else {
        FieldTtls::Omit
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_handshake_decides_the_format() {
        for (port, is_pinion, valkey_major, is_clustered, expected) in [
            (6379, false, 0, false, FieldTtls::Omit),
            (6379, false, 8, false, FieldTtls::Omit),
            (6379, false, 9, false, FieldTtls::Valkey),
            (6379, true, 9, false, FieldTtls::Redis),
            (6379, false, 0, true, FieldTtls::Redis),
            (0, false, 0, false, FieldTtls::Redis),
        ] {
            let handshake = PendingReplica { port, is_pinion, valkey_major, ..PendingReplica::default() };
            assert_eq!(format_for(&handshake, is_clustered), expected, "{handshake:?}");
        }
    }
}
