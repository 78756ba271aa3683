//! Handles nodes that restart at another address, and duplicate processes started from a copy of a node's files.
//!
//! Invariant: a leader accepts a node's reports from another instance only after the previous instance's lease has
//! expired, and those of one instance only in the order in which they were sent.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use cluster::{Change, Node, NodeId};
use openraft::async_runtime::WatchReceiver;
use tonic::{Code, Status};

use super::{Member, lock};
use crate::raft;

/// How often this node compares its description with the view's.
const DESCRIBE_EVERY: Duration = Duration::from_millis(200);
/// A TLS port is compared only in one of this many rounds. Leaders of older versions drop it from every proposal.
const TLS_PORT_ROUNDS: u64 = 10;
/// While this node is missing from its own view, it announces its address in one of this many rounds.
const ABSENT_ROUNDS: u64 = 6;
/// How many lease periods the leader must keep rejecting this node as a duplicate before this node concludes that it is
/// one.
const LEASES_REFUSED_MAX: u32 = 3;

/// Tracks which process instance represents each node.
#[derive(Default)]
pub(super) struct Instances {
    /// On the leader: the instance that last reported for each node, when, and the sequence number of its report.
    heard: HashMap<NodeId, (u64, Instant, u64)>,
    /// When this node was first and last told that another process has its id.
    refused: Option<(Instant, Instant)>,
}

impl Member {
    /// On the leader, rejects a request for node `id` from the process instance `place` if another instance has
    /// recently reported for that node, or if a later report has overtaken this one. Other requests have `sequence` 0.
    pub(crate) fn check_instance(&self, id: NodeId, place: u64, sequence: u64) -> Result<(), Status> {
        let (plan, heard) = (&self.0.plan, &mut lock(&self.0.instances).heard);
        if place == 0 || !matches!(self.leader(), Ok(None)) {
            return Ok(());
        }
        heard.insert(plan.own, (plan.place, Instant::now(), 0));
        let latest = match heard.get(&id) {
            Some((other, at, _)) if *other != place && at.elapsed() < self.timing().over_after() => {
                return Err(Status::already_exists("another process has this node's id"));
            }
            Some((other, _, latest)) if *other == place => *latest,
            Some(_) | None => 0,
        };
        if (1..latest).contains(&sequence) {
            return Err(Status::aborted("a later report has arrived"));
        }
        heard.insert(id, (place, Instant::now(), latest.max(sequence)));
        Ok(())
    }

    /// Records the time if the leader rejected a request because another process has this node's ID.
    pub(super) fn note_refusal(&self, status: &Status) {
        if status.code() == Code::AlreadyExists {
            let (refused, now) = (&mut lock(&self.0.instances).refused, Instant::now());
            // Refusals that are far apart come from different restarts of the leader or of this node.
            let earlier = refused.filter(|(_, last)| now - *last < self.timing().lease * LEASES_REFUSED_MAX);
            *refused = Some((earlier.map_or(now, |(first, _)| first), now));
        }
    }

    /// True if another process keeps reporting under this node's ID.
    pub(super) fn is_duplicate(&self) -> bool {
        let timeout = self.timing().lease * LEASES_REFUSED_MAX;
        lock(&self.0.instances).refused.is_some_and(|(first, last)| last - first > timeout)
    }

    pub(super) fn note_found(&self, found: raft::Member) {
        if let Some(known) = self.known_view().node(found.node).and_then(raft::Member::of) {
            self.0.channels.note_move(known, found);
        }
    }

    /// Announces this node's address whenever the view has another one.
    pub(super) async fn run_describer(self) {
        let mut absent_rounds = 0;
        for round in (0_u64..).take_while(|_| !self.is_duplicate()) {
            let own = self.0.host.describe();
            let view = self.current().map(|current| Arc::clone(&current.views.borrow()));
            let differs = |known: &Node| {
                let tls_port = if round.is_multiple_of(TLS_PORT_ROUNDS) { own.tls_port } else { known.tls_port };
                *known != Node { tls_port, ..known.described_as(&own) }
            };
            // A node that has moved before it applied its own admission gets no log entries, so its view never tells.
            let is_absent = view.as_ref().is_some_and(|view| view.node(own.id).is_none());
            absent_rounds = if is_absent { absent_rounds + 1 } else { 0 };
            let is_outdated = absent_rounds % ABSENT_ROUNDS == ABSENT_ROUNDS - 1
                || view.is_some_and(|view| view.node(own.id).is_some_and(differs));
            let change = Change::Describe { node: own };
            if is_outdated && self.propose_once(&change).await.is_err() {
                // The other nodes may be unable to reach this one, so that it does not know the leader.
                for client in self.other_members().iter().filter_map(|other| self.client_of(other).ok()) {
                    if self.ask_to_propose(client, &change, true).await.is_ok() {
                        break;
                    }
                }
            }
            self.next_round(DESCRIBE_EVERY).await;
        }
    }

    /// The other nodes of the known view or, if it has none, of the Raft log.
    fn other_members(&self) -> Vec<raft::Member> {
        let mut members: Vec<_> = self.known_view().nodes().iter().filter_map(raft::Member::of).collect();
        if let Some(current) = self.current().filter(|_| members.len() <= 1) {
            let stored = Arc::clone(&current.raft.metrics().borrow_watched().membership_config);
            members.extend(stored.membership().nodes().map(|(_, member)| member.clone()));
        }
        members.retain(|member| member.node != self.0.plan.own);
        members
    }
}
