//! Health exchange: each node sends its report to the leader and receives those of all nodes.
//!
//! Absent on purpose: the Raft log. Safety does not depend on health reports, so they need no agreement.

use std::time::{Duration, Instant};

use cluster::Health;
use tokio::time::timeout;

use super::{Member, lock};
use crate::report_codec;
use crate::wire::Healths;

/// Each node sends its health report once a second in a cluster of up to this many nodes, and proportionally less often
/// in a larger one.
const NODES_PER_SECOND: usize = 32;
/// Rounds after which a node's report expires.
const ROUNDS_KEPT: u32 = 5;
/// After a change of the view or of this node's state, it exchanges reports this many times in quick succession.
const QUICK_ROUNDS: u32 = 3;
/// A round is this many times as long as a quick one.
const QUICK_PER_ROUND: u32 = 10;

impl Member {
    pub(super) async fn run_health_exchange(self) {
        let (mut last_state, mut quick_rounds, mut exchanged_at) = (None, 0, Instant::now());
        loop {
            let (view, own) = (self.known_view(), self.0.host.health());
            let round = Duration::from_secs(view.nodes().len().div_ceil(NODES_PER_SECOND) as u64);
            let state = Some((view.epoch(), own.as_ref().map(state_of)));
            if std::mem::replace(&mut last_state, state) != state {
                quick_rounds = QUICK_ROUNDS;
            }
            if quick_rounds > 0 || exchanged_at.elapsed() >= round - round / QUICK_PER_ROUND / 2 {
                (quick_rounds, exchanged_at) = (quick_rounds.saturating_sub(1), Instant::now());
                self.exchange_health(own, round).await;
            }
            self.next_round(round / QUICK_PER_ROUND).await;
        }
    }

    async fn exchange_health(&self, own: Option<Health>, round: Duration) {
        let (id, now) = (self.0.plan.own, self.0.host.now());
        let own = own.map(|health| Health { sent_at: now, ..health });
        let nodes = own.iter().map(|health| report_codec::health(id, health, now)).collect();
        if let Ok(Some((mut client, may_relay))) = self.client_to_leader()
            && let Ok(Ok(all)) = timeout(round, client.share_health(Healths { nodes, may_relay })).await
        {
            self.learn_healths(all.into_inner());
        }
        let mut table = lock(&self.0.healths);
        table.extend(own.map(|health| (id, health)));
        table.retain(|_, health| now < health.sent_at + round * ROUNDS_KEPT);
        self.0.host.note_healths(table.clone());
    }

    /// Merges reports that are newer than the stored ones.
    pub(crate) fn learn_healths(&self, healths: Healths) {
        let (mut table, now) = (lock(&self.0.healths), self.0.host.now());
        for (id, health) in healths.nodes.into_iter().flat_map(|health| report_codec::read_health(health, now)) {
            if table.get(&id).is_none_or(|known| known.sent_at < health.sent_at) {
                table.insert(id, health);
            }
        }
    }

    /// All stored reports.
    pub(crate) fn healths(&self) -> Healths {
        let (table, now) = (lock(&self.0.healths), self.0.host.now());
        let nodes = table.iter().map(|(id, health)| report_codec::health(*id, health, now));
        Healths { nodes: nodes.collect(), may_relay: false }
    }
}

/// The parts of a report whose changes the other nodes should learn of at once.
fn state_of(health: &Health) -> (Option<(bool, bool)>, bool) {
    (health.status.as_ref().map(|status| (status.has_copy, status.is_leaving)), health.usage.slots_to_move > 0)
}
