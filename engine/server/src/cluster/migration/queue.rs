//! The migrations that a node has been asked for, and their status for operators.

use std::collections::VecDeque;
use std::time::Duration;

use cache::ClusterStats;
use client::Connection;
use cluster::{MigrationState, MigrationStatus, Move, NodeId};

/// The number of ended migrations that are still reported.
const ENDED_MAX: usize = 8;

/// The slots that migrate to one node, and the progress so far.
pub struct Migration {
    pub to: NodeId,
    /// The remaining slots, in ascending order.
    pub slots: Vec<u16>,
    pub moved_slots: u64,
    pub moved_keys: u64,
    /// Consecutive failed attempts.
    pub failures: u32,
    /// Why the last attempt failed.
    pub error: String,
    /// When its progress was last logged, or its first batch began.
    pub logged_at: Option<Duration>,
    /// The connection to the cores, kept between batches: a core can take 100 ms to adopt a new one.
    pub local: Option<Connection>,
}

impl Migration {
    /// Records and logs why the migration cannot continue.
    pub fn fail(&mut self, why: &str) -> MigrationState {
        tracing::warn!("gave up migrating {} slots to {}: {why}; run PINION REBALANCE", self.slots.len(), self.to);
        why.clone_into(&mut self.error);
        MigrationState::Failed
    }

    fn status(&self, state: MigrationState) -> MigrationStatus {
        let Migration { to, moved_slots, moved_keys, .. } = *self;
        let (remaining_slots, error) = (self.slots.len() as u64, self.error.clone());
        MigrationStatus { to, state, remaining_slots, moved_slots, moved_keys, error }
    }
}

/// The migrations in the order in which they run, and those that have ended, newest first.
#[derive(Default)]
pub struct Queue {
    running: VecDeque<Migration>,
    ended: VecDeque<MigrationStatus>,
}

impl Queue {
    /// Merges a request into the migration to the same node, so that slots that are requested one by one move in
    /// batches.
    pub fn add(&mut self, Move { to, slots, .. }: Move) {
        let at = self.running.iter().position(|migration| migration.to == to).unwrap_or_else(|| {
            let (slots, error, logged_at) = (Vec::new(), String::new(), None);
            let new =
                Migration { to, slots, moved_slots: 0, moved_keys: 0, failures: 0, error, logged_at, local: None };
            self.running.push_back(new);
            self.running.len() - 1
        });
        let all = &mut self.running[at].slots;
        all.extend(slots);
        all.sort_unstable();
        all.dedup();
    }

    /// The migration whose turn it is.
    pub fn first(&mut self) -> Option<&mut Migration> {
        self.running.front_mut()
    }

    /// Ends the migration whose turn it is.
    pub fn end_first(&mut self, state: MigrationState) {
        if let Some(migration) = self.running.pop_front() {
            self.ended.push_front(migration.status(state));
            self.ended.truncate(ENDED_MAX);
        }
    }

    /// Reports the migrations that this node's primary was running when this node replaced it.
    pub fn inherit(&mut self, migrations: Vec<MigrationStatus>) {
        for migration in migrations.into_iter().filter(|migration| migration.state == MigrationState::Running) {
            let error = "its source was replaced by this node".to_owned();
            tracing::warn!("a migration to {} has ended: {error}; run PINION REBALANCE", migration.to);
            self.ended.push_front(MigrationStatus { state: MigrationState::Failed, error, ..migration });
        }
        self.ended.truncate(ENDED_MAX);
    }

    /// Ends all migrations.
    pub fn cancel(&mut self) {
        while let Some(migration) = self.first() {
            tracing::info!("cancelled the migration of {} slots to {}", migration.slots.len(), migration.to);
            self.end_first(MigrationState::Cancelled);
        }
    }

    /// Updates the statistics that commands and health reports read.
    pub fn publish(&self, stats: &mut ClusterStats) {
        stats.slots_to_move = self.running.iter().map(|migration| migration.slots.len() as u64).sum();
        let running = self.running.iter().map(|migration| migration.status(MigrationState::Running));
        stats.migrations = running.chain(self.ended.iter().cloned()).collect();
    }
}
