//! What a replica does only in a cluster: it tracks its position in the shard's history, and sets its data aside before
//! a full sync replaces writes that its primary lacks.

use cluster::{Cause, Position};

use super::socket::PrimaryConnection;
use super::{LinkError, ReplicaLink, handshake};
use crate::persistence::aside;
use crate::replication::node_id::check_node_id;
use crate::replication::proof::TimedCluster;

/// The state of the link in a cluster.
pub(super) struct ShardLink {
    pub cluster: TimedCluster,
    /// The primary's history; empty for a donor, and for a primary of an older version.
    history: Vec<Position>,
    /// The term of the stream, and the offset at which a donor's writes end.
    term: u64,
    offset_max: u64,
    /// The epoch of the view at startup, or at the last completed sync.
    synced_epoch: u64,
    /// The epoch for which the data has last been set aside or given up.
    kept_epoch: Option<u64>,
}

impl ShardLink {
    pub fn new(cluster: TimedCluster) -> ShardLink {
        let synced_epoch = cluster.clustering.cluster_state().view.epoch();
        ShardLink { cluster, history: Vec::new(), term: 0, offset_max: 0, synced_epoch, kept_epoch: None }
    }

    /// Exchanges node IDs. An empty node may have taken over the primary's address, and would wipe the data.
    pub fn introduce(&mut self, link: &mut PrimaryConnection) -> Result<(), LinkError> {
        let (state, donor) = (self.cluster.clustering.cluster_state(), self.cluster.clustering.copy().donor);
        let source = donor.map(|(id, _)| id).or(state.myself().primary);
        check_node_id(link, source.ok_or(LinkError::Transient("the cluster view is changing".to_owned()))?)?;
        self.offset_max = donor.map_or(u64::MAX, |(_, position)| position.offset);
        let args = ["REPLCONF", "node-id", &state.own.to_string(), "capa", "fetch"];
        let answer = handshake::call(link, &args[..if donor.is_some() { 5 } else { 3 }])?;
        // A primary without a history has yet to begin its term. An older version answers -ERR.
        if answer.starts_with("-NOMASTERLINK") || answer == "+OK" && donor.is_none() {
            return Err(LinkError::Transient("it does not serve as this node's primary now".to_owned()));
        }
        self.history = Position::parse_all(answer.as_bytes());
        Ok(())
    }

    /// Records that the stream `id` starts at `offset`.
    pub fn note_synced(&mut self, id: &str, offset: u64, is_full_sync: bool) {
        self.synced_epoch = self.cluster.clustering.cluster_state().view.epoch();
        let mut copy = self.cluster.clustering.copy();
        let term = match is_full_sync {
            true => copy.follow(id, offset.min(self.offset_max), &self.history),
            false => copy.resume(id, &self.history),
        };
        self.term = if copy.is_writer { 0 } else { term };
    }

    pub fn note_applied(&self, offset: u64) {
        self.cluster.clustering.copy().advance(self.term, offset.min(self.offset_max));
    }

    /// The epoch in which the shard went on without some of this node's writes, if it may have.
    fn diverged_in(&self) -> Option<u64> {
        let clustering = &self.cluster.clustering;
        let (state, copy) = (clustering.cluster_state(), clustering.copy().clone());
        let (own, donor) = (copy.position, copy.donor.map(|(_, position)| position));
        let epoch = match self.history.last().copied().or(donor) {
            Some(theirs) if own.term > 0 => {
                (own.shard == theirs.shard && own.term != theirs.term && !own.is_in(&self.history))
                    .then(|| theirs.epoch())
            }
            // Neither node's files had a position, so either may have been newer.
            Some(theirs) if own == Position::UNKNOWN && self.history.contains(&own) => Some(theirs.epoch()),
            _ => {
                let demotion = state.view.failovers.recent.iter().rfind(|failover| failover.primary == state.own);
                demotion.filter(|it| it.loss.cause != Cause::Planned && it.epoch > self.synced_epoch).map(|it| it.epoch)
            }
        };
        epoch.filter(|_| clustering.has_copy() && epoch != self.kept_epoch)
    }
}

impl ReplicaLink {
    /// Call before a full sync. Closes the link if a snapshot has to be saved, so that the primary does not wait.
    pub(super) fn set_aside_if_diverged(&mut self, link: &PrimaryConnection, revision: u64) -> Result<(), LinkError> {
        let Some((shard, epoch)) = self.shard.as_ref().and_then(|it| Some((it, it.diverged_in()?))) else {
            return Ok(());
        };
        let (settings, clustering) = (self.live.settings().clone(), &shard.cluster.clustering);
        let has_files = settings.appendonly || !settings.save.is_empty();
        let is_in_files = aside::is_in_files(&settings, &self.saves, clustering);
        let kept = aside::keep(epoch, &settings, clustering, |to| {
            if is_in_files {
                return aside::link_files(&settings, to);
            }
            link.stream().stream.shutdown_handle().shutdown();
            aside::save(&self.live, &self.saves, to, || self.is_interrupted(revision))
        });
        match kept {
            Err(why) if self.is_interrupted(revision) => return Err(LinkError::Transient(why)),
            Err(why) if has_files => return Err(LinkError::Persistent(why)),
            // A cache without persistence may have no disk, and its shard needs the replica.
            Err(why) => tracing::error!("{why}. This node has no persistence, so it gives up writes that only it has"),
            Ok(()) => {}
        }
        self.shard.iter_mut().for_each(|shard| shard.kept_epoch = Some(epoch));
        if is_in_files { Ok(()) } else { Err(LinkError::Transient("connecting again for the full sync".to_owned())) }
    }

    fn is_interrupted(&self, revision: u64) -> bool {
        self.replica_role.must_halt() || !self.replica_role.is_current(revision) || (self.has_ended)()
    }
}
