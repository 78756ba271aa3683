//! A planned failover in a cluster: a replica takes all slots of this primary, which becomes its replica.
//!
//! Invariants
//! - The change is proposed only after the successor has acknowledged the end of the stream, with all clients paused.
//! - It is not proposed later than `FAILOVER_EXPIRY` after its request, when the operator may have been told that it
//!   has failed.

use std::sync::mpsc::channel;
use std::time::Duration;

use cache::ClusterState;
use client::Error;
use cluster::{Cause, Change, Deadline, FAILOVER_EXPIRY, Loss, Node, SLOT_COUNT, Status, View};
use consensus::Order;
use durability::migration::slots_command;
use environment::FOREVER;
use reactor::ReplicationEvent;

use super::Migrator;
use super::handover::{Handover, SourceNode};
use crate::cluster::peers::propose_and_wait;

/// How long a replica may take to catch up before clients are paused.
const CATCH_UP_TIMEOUT: Deadline = Deadline::new(3000, 100);
/// How long a stopping node keeps redirecting clients after a failover.
const LINGER_PERIOD: Duration = Duration::from_millis(200);
/// Failover attempts before a node stops.
const ATTEMPTS_MAX: usize = 8;

/// A replica's host and port, as its replication connection shows them.
type Address = (String, u16);

impl Migrator {
    /// Prepares this node to stop: fails over to a replica, and resigns as the Raft leader.
    pub(super) fn hand_over(&mut self) {
        for attempt in 0..ATTEMPTS_MAX {
            if self.has_ended() || !self.fail_over_to_any(attempt) {
                break;
            }
        }
        self.resign();
    }

    /// Makes one attempt to fail over to a replica that is not leaving. Returns false if there is none, or no slots.
    pub(super) fn fail_over_to_any(&mut self, attempt: usize) -> bool {
        let (state, healths) = (self.clustering.cluster_state(), self.clustering.stats().healths.clone());
        let may_succeed = |node: &&Node| {
            !node.is_down && Status::of(node, &healths).is_none_or(|it| !it.is_failover_disabled && !it.is_leaving)
        };
        let mut candidates = self.primary_role.stats().replicas;
        let replica_count = candidates.len();
        candidates.retain(|replica| {
            // Servers outside of the cluster may also replicate from this node.
            let member = find_replica(&state, &replica.host, replica.port);
            replica.state == "online" && member.filter(may_succeed).is_some()
        });
        if candidates.is_empty() || state.myself().slots.is_empty() {
            return false;
        }
        // If all replicas qualify, the first attempt takes whichever catches up first.
        let takes_any = attempt == 0 && candidates.len() == replica_count;
        let successor = candidates.swap_remove(attempt % candidates.len());
        self.fail_over((!takes_any).then_some((successor.host, successor.port)), self.now());
        self.sleep(LINGER_PERIOD);
        true
    }

    /// Passes the Raft leadership on, if this node has it.
    pub(super) fn resign(&self) {
        let (done, resigned) = channel();
        let _ = self.orders.send(Order::Resign(done));
        let _ = self.live.environment().receive(&resigned, FOREVER);
    }

    /// Promotes the replica at `target`, or the first replica that catches up.
    pub(super) fn fail_over(&mut self, target: Option<Address>, requested_at: Duration) {
        // Stop the PINGs in the replication stream. If the successor missed one, this node would be ahead of it and
        // could not resync partially as its replica.
        self.primary_role.set_failing_over(true);
        match self.try_fail_over(target, requested_at + self.within(FAILOVER_EXPIRY)) {
            Ok(node) => tracing::info!("failed over to replica {}:{}, with all data in memory", node.host(), node.port),
            Err(error) => tracing::warn!("failover failed: {error}"),
        }
        self.primary_role.set_failing_over(false);
    }

    fn try_fail_over(&mut self, target: Option<Address>, expires_at: Duration) -> Result<Node, Error> {
        let (settings, state) = (self.live.settings().clone(), self.clustering.cluster_state());
        let address = self.await_successor(target, self.within(CATCH_UP_TIMEOUT))?;
        let Some(successor) = find_replica(&state, &address.0, address.1) else {
            return Err(Error::Unexpected("the replica is not a member of the cluster".to_owned()));
        };
        // A leader without a majority would keep the failover in its log, and commit it at some later time.
        if let Some(Err(error)) = propose_and_wait(self.live.environment(), &self.orders, Change::nothing()) {
            return Err(Error::Unexpected(error.to_string()));
        }
        let (mut local, mut remote) = (self.connect_local()?, self.connect_to(successor)?);
        let paused_at = self.now();
        let result = local.call(slots_command(&["HOLD-SLOTS"], &(0..SLOT_COUNT).collect::<Vec<_>>())).and_then(|_| {
            self.await_successor(Some(address), settings.lease())?;
            if self.now() > expires_at {
                return Err(Error::Unexpected("the request has expired; repeat it".to_owned()));
            }
            let at_ms = self.live.environment().unix_ms();
            let loss = Loss { cause: Cause::Planned, at_ms, whole_until_ms: at_ms };
            let change = Change::Failover { primary: state.own, replica: successor.id, is_down: false, loss };
            let is_in_effect = |view: &View| view.node(successor.id).is_some_and(|node| node.primary.is_none());
            Handover { source: self, local: None }.switch_owner(&change, is_in_effect, &mut local, &mut remote)
        });
        Handover { source: self, local: None }.resume_clients(local, Some(paused_at));
        result.map(|()| successor.clone())
    }

    /// Waits until the replica at `target`, or any replica, has acknowledged the stream so far.
    fn await_successor(&mut self, target: Option<Address>, timeout: Duration) -> Result<Address, Error> {
        let (reply, successor) = channel();
        self.propagator.send(ReplicationEvent::AwaitReplica(target, reply));
        self.live
            .environment()
            .receive(&successor, timeout)
            .map_err(|_| Error::Unexpected("no replica caught up in time".to_owned()))
    }
}

/// The member of the cluster behind a replication connection of this node.
fn find_replica<'s>(state: &'s ClusterState, host: &str, port: u16) -> Option<&'s Node> {
    let mut matches: Vec<&Node> = state.view.replicas_of(state.own).filter(|node| node.port == port).collect();
    if matches.len() > 1 {
        // The host only breaks ties: a replica may connect from another address than the one it announces.
        matches.retain(|node| node.host() == host);
    }
    matches.first().copied().filter(|_| matches.len() == 1)
}
