//! Carries out `cluster-auto-handover`: the Raft leader sends CLUSTER FAILOVER to the replica of a degraded primary.

use client::Error;
use cluster::{AutoHandover, HandoverStep, Node, NodeId};

use super::Migrator;
use super::handover::SourceNode;
use crate::cluster::dial;

/// The history of the nodes' health, and what has been logged about it.
#[derive(Default)]
pub(super) struct HealthWatch {
    history: AutoHandover,
    /// The last reason for which a degraded primary kept its role.
    logged: Option<(NodeId, &'static str)>,
}

impl HealthWatch {
    /// Follows the health reports. Returns true if this node decides on handovers. Call it often.
    pub fn observe(&mut self, migrator: &Migrator) -> bool {
        let (state, is_on) = (migrator.clustering.cluster_state(), migrator.live.settings().cluster_auto_handover);
        let stats = migrator.clustering.stats();
        self.history.observe(&state.view, &stats.healths, migrator.now());
        is_on && stats.leader == Some(state.own)
    }

    /// Takes the next step, if this node decides.
    pub fn act(&mut self, migrator: &Migrator) {
        if !self.observe(migrator) {
            return;
        }
        let (state, now) = (migrator.clustering.cluster_state(), migrator.now());
        let healths = migrator.clustering.stats().healths.clone();
        let node = |id| state.view.node(id).expect("steps name nodes of the view");
        let name = |id| format!("{}:{}", node(id).host(), node(id).port);
        match self.history.decide(&state.view, &healths, state.own, now) {
            Some(HandoverStep::HandOver { primary, replica }) => {
                let (from, to, reason) = (name(primary), name(replica), &healths[&primary].reason);
                match request_failover(migrator, node(replica)) {
                    Ok(()) => tracing::warn!("automatic handover from {from} to {to}: {reason}"),
                    Err(error) => tracing::warn!("automatic handover from {from} to {to} failed: {error}; retrying"),
                }
                self.logged = None;
            }
            Some(HandoverStep::Resign) => {
                tracing::warn!("this node is degraded, and passes the Raft leadership on");
                migrator.resign();
            }
            Some(HandoverStep::Keep(primary, why)) if self.logged.replace((primary, why)) != Some((primary, why)) => {
                tracing::warn!("no automatic handover from the degraded primary {}: {why}", name(primary));
            }
            Some(HandoverStep::Keep(..)) | None => {}
        }
    }
}

fn request_failover(migrator: &Migrator, replica: &Node) -> Result<(), Error> {
    let mut connection = migrator.connect_to(replica)?;
    connection.stream().set_timeout(Some(migrator.within(dial::TIMEOUT)))?;
    connection.call(["CLUSTER", "FAILOVER"]).map(drop)
}
