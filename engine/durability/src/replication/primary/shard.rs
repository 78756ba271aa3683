//! What the propagation thread does only in a cluster: it gives each stream a term, stores positions in the AOF, and
//! lets a halted replica hand its writes to the next primary.
//!
//! Invariant: a term has one stream. When that ends, the next term begins.

use cache::{Clustering, Commands};

use super::Propagator;
use super::stream::ReplicationStream;
use crate::persistence::shard_position::Mark;

impl Propagator {
    fn clustering(&self) -> Option<&Clustering> {
        self.prover.as_ref().map(|prover| &prover.cluster.clustering)
    }

    /// A new stream, which names the current term if this node is its writer.
    pub(super) fn new_stream(&self) -> ReplicationStream {
        let stream = ReplicationStream::start();
        let Some(copy) = self.clustering().map(Clustering::copy).filter(|copy| copy.is_writer) else { return stream };
        ReplicationStream { id: copy.position.stream_id(&stream.id), term: copy.position.term, ..stream }
    }

    /// Drops the stream, and ends its term.
    pub(super) fn drop_stream(&mut self) {
        let ReplicationStream { term, written, .. } = std::mem::take(&mut self.stream);
        if let Some(mut copy) = self.clustering().map(Clustering::copy)
            && copy.is_writer
            && copy.position.term == term
        {
            let position = copy.position;
            copy.advance(term, written);
            copy.begin_term(position.shard, position.epoch());
        }
    }

    /// Publishes a primary's position, and appends it to the AOF.
    pub(super) fn publish_position(&mut self) {
        let Some(mut copy) = self.clustering().map(Clustering::copy) else { return };
        copy.advance(self.stream.term, self.stream.written);
        let position = copy.is_writer.then_some(copy.position);
        drop(copy);
        let Some(position) = position else { return };
        if self.stream.term != position.term {
            self.end_stream("this node has become the primary of its shard");
        }
        self.aof.mark(Mark { position, is_complete: self.replicas.is_empty() || self.queue.barrier.waits_for_fsync() });
    }

    /// The position of a node that is not the writer of its shard.
    pub(super) fn replica_mark(&self) -> Option<Mark> {
        let copy = self.clustering().map(Clustering::copy).filter(|copy| !copy.is_writer)?;
        Some(Mark { position: copy.position, is_complete: copy.is_complete })
    }

    /// Adds a SELECT after the start of a full sync. It counts as a write, so the replicas that start here and those
    /// that have followed the stream reach the same position.
    pub(super) fn align_positions(&mut self) {
        if self.stream.term > 0 {
            self.push_commands(Commands { bytes: &[], database: 0, database_after: 0 });
        }
    }

    /// On a halted replica, starts a stream that continues the one of its primary.
    pub(super) fn start_donation(&mut self) {
        let Some((link, Mark { position, .. })) = self.primary_role.upstream().zip(self.replica_mark()) else { return };
        let previous = link.stats().applied.map(|it| it.0);
        let mut stream = ReplicationStream::start();
        match &previous {
            Some((_, offset)) => link.tail().read_until(*offset, |bytes| {
                stream.backlog.shift(offset - bytes.len() as u64);
                stream.backlog.push(bytes);
            }),
            None => stream.backlog.shift(position.offset),
        }
        self.end_stream("another node fetches this replica's writes");
        self.stream = ReplicationStream { id: position.stream_id(&stream.id), previous, ..stream };
    }

    fn is_refusing_for_snapshot(&self) -> bool {
        // The settings are locked only after a failure.
        let settings = self.saves.has_failed().then(|| self.live.settings());
        settings.is_some_and(|it| self.saves.refuses_writes(it.stop_writes_on_bgsave_error, &it.save))
    }

    /// Shows that this thread runs, and follows the replicas' addresses. Disconnects the nodes that have left the
    /// cluster: they can never be promoted, so WAIT must not count them.
    pub(super) fn follow_cluster(&mut self) {
        let Some(cluster) = self.prover.as_ref().map(|prover| &prover.cluster) else { return };
        cluster.pulses.feed.beat();
        if self.aof.is_working(self.now.mono_us, self.queue.barrier.waits_for_fsync() || self.is_aof_full())
            && !self.is_refusing_for_snapshot()
        {
            cluster.pulses.aof.beat();
        }
        let revision = cluster.clustering.revision();
        if std::mem::replace(&mut self.checked_members, (revision, self.replica_count)) != self.checked_members {
            let state = cluster.clustering.cluster_state();
            for replica in &mut self.replicas {
                if let Some(node) = replica.handshake.node.and_then(|id| state.view.node(id)) {
                    replica.set_address(node.host(), node.port);
                }
            }
            let has_left = |id: &_| state.view.node(*id).is_none();
            if self.replicas.iter().filter_map(|replica| replica.handshake.node.as_ref()).any(has_left) {
                self.disconnect(|replica| {
                    replica.handshake.node.filter(has_left).map(|_| "it has left the cluster".to_owned())
                });
            }
        }
    }
}
