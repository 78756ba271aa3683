//! The job of PINION SET-CONSISTENCY: proposes the change, and replies once this node's view has it.
//!
//! Invariant: the first class is proposed only if every node supports classes, since an older one would drop them from
//! its log. From then on, the leader lets no older node join.

use cluster::{Change, Node, NodeId, Status};
use interface::CommandError;
use protocol::Reply;

use crate::cluster::ClusterMember;
use crate::dispatch::{Cache, Effect, Event, JobState};
use crate::session::ClientIndex;
use crate::wait::{Wait, WaitReason};

const TIMEOUT_US: u64 = 10_000_000;
/// Health reports wake no core.
const POLL_US: u64 = 50_000;

const UNCONFIRMED: CommandError = CommandError::text(
    "CLUSTERDOWN the change was not confirmed by a majority in time, and may still take effect; see PINION CONSISTENCY",
);

/// A change of one class.
#[derive(Debug)]
pub struct ClassChange {
    prefix: Vec<u8>,
    bound_ms: Option<u64>,
    until_us: u64,
    /// The epoch of this node's view when the change was proposed.
    proposed_in: Option<u64>,
}

impl ClassChange {
    /// A change of the class of `prefix` that begins at `now_us`.
    pub fn new(prefix: &[u8], bound_ms: Option<u64>, now_us: u64) -> ClassChange {
        ClassChange { prefix: prefix.into(), bound_ms, until_us: now_us + TIMEOUT_US, proposed_in: None }
    }
}

impl Event for ClassChange {
    fn poll(&mut self, cache: &mut Cache, _: ClientIndex, reply: &mut Reply<'_>) -> JobState {
        let member = cache.cluster.membership.as_ref().expect("the command needs a cluster");
        let view = &member.cluster_state.view;
        if self.proposed_in.is_some_and(|epoch| epoch < view.epoch()) && view.classes.get(&self.prefix) == self.bound_ms
        {
            reply.ok();
            return JobState::Done;
        }
        let obstacle = (self.proposed_in.is_none() && view.classes.is_empty()).then(|| older_node(member)).flatten();
        if cache.now.mono_us >= self.until_us {
            let older = |id| format!("ERR node {id} is down, or too old for consistency classes; start or upgrade it");
            cache.reply_error(&obstacle.map(older).map_or(UNCONFIRMED, CommandError::new), reply);
            return JobState::Done;
        }
        if self.proposed_in.is_none() && obstacle.is_none() {
            self.proposed_in = Some(view.epoch());
            let change = Change::Class { prefix: self.prefix.clone(), bound_ms: self.bound_ms };
            cache.effects.push(Effect::ChangeCluster(change));
        }
        JobState::Waits(Wait::new(WaitReason::Node).until(self.until_us).retry_at(cache.now.mono_us + POLL_US))
    }
}

/// A node that is not known to support classes.
fn older_node(ClusterMember { clustering, cluster_state: state, .. }: &ClusterMember) -> Option<NodeId> {
    let healths = &clustering.stats().healths;
    let has_support = |node: &Node| Status::of(node, healths).is_some_and(|status| status.supports_classes);
    state.view.nodes().iter().find(|node| node.id != state.own && !has_support(node)).map(|node| node.id)
}
