//! Moves shards from busy cores to idle ones, one at a time, while the `rebalance` setting is on.
//!
//! ```text
//! first core, once per second: collect each shard's access count -> Balance decides -> quiescing loan -> move
//! ```
//!
//! A shard's load is its number of accesses in the last second, and a core's load is the sum over its shards.
//! Connections are not moved, so their work stays on their core.
//!
//! Absent on purpose: the policy and its hysteresis, which are in `cache::Balance`.

use cache::{Balance, Cache, CoreId, CoreTask, Move, ShardLoad, TaskResult};
use uring::Token;

use crate::reactor::cores::loans::{Loans, Purpose};
use crate::reactor::cores::mesh::Mesh;

/// The token of the rebalancer's tasks. No connection has it.
pub(super) const TOKEN: Token = Token { slot: u32::MAX, generation: 0 };

/// The interval between decisions.
const DECIDE_EVERY_US: u64 = 1_000_000;
/// The interval between decisions doubles for each consecutive move that a busy SSD prevents, at most this many times.
/// It backs off because every attempt stalls all clients.
const DOUBLINGS_MAX: u32 = 6;

/// The rebalancer's state. Only the first core uses it.
#[derive(Default)]
pub struct Rebalancer {
    balance: Balance,
    asked_us: u64,
    /// The answers received so far: for each core, the access count of each of its shards.
    answers: Vec<(CoreId, Vec<(usize, u64)>)>,
    is_asking: bool,
    /// The access counts by shard at the previous decision. Empty right after a move.
    before: Vec<u64>,
    /// The move that is waiting for its loan.
    next: Option<Move>,
    /// Consecutive moves that a busy SSD has prevented.
    prevented: u32,
}

impl Rebalancer {
    /// Asks all cores for their access counts if a decision is due. The first core calls this with each sweep.
    pub fn poll(&mut self, cache: &mut Cache, mesh: &mut Mesh, now_us: u64) {
        if mesh.is_single_core() || !self.is_due(now_us) || !cache.is_rebalancing() {
            return;
        }
        if self.is_asking || self.next.is_some() || mesh.is_quiescing || cache.saves.is_loading() {
            return;
        }
        (self.asked_us, self.is_asking) = (now_us, true);
        let task = CoreTask::of_accesses();
        for core in cache.shards.all_cores().without(mesh.id()).iter() {
            mesh.ask(core, TOKEN, task.clone());
        }
        let own = task.run(cache);
        self.on_answer(mesh.id(), own, cache.shards.core_count());
    }

    /// Records a core's access counts. Returns true once all cores have answered.
    pub(super) fn on_answer(&mut self, core: CoreId, answer: TaskResult, core_count: usize) -> bool {
        let Ok(accesses) = answer.downcast::<Vec<(usize, u64)>>() else { return false };
        self.answers.push((core, *accesses));
        self.is_asking = self.answers.len() < core_count;
        !self.is_asking
    }

    /// Decides from the answers whether to move a shard, and requests the loan for it.
    pub(super) fn decide(&mut self, cache: &Cache, loans: &mut Loans) {
        let mut shards = Vec::new();
        for (core, accesses) in self.answers.drain(..) {
            shards.extend(accesses.into_iter().map(|(number, accesses)| (number, core, accesses)));
        }
        shards.sort_unstable_by_key(|(number, ..)| *number);
        let now: Vec<u64> = shards.iter().map(|(_, _, accesses)| *accesses).collect();
        let before = std::mem::replace(&mut self.before, now);
        if before.len() != shards.len() {
            return;
        }
        let mut cores = vec![0; cache.shards.core_count()];
        let loads: Vec<ShardLoad> = shards
            .iter()
            .zip(before)
            .map(|((_, core, now), before)| ShardLoad { core: *core, load: now.saturating_sub(before) })
            .collect();
        loads.iter().for_each(|shard| cores[shard.core.index()] += shard.load);
        self.next = self.balance.decide(&cores, &loads);
        if self.next.is_some() {
            loans.request_all(Purpose::Rebalance, cache, true);
        }
    }

    /// Carries out the chosen move. Needs all shards.
    pub(super) fn move_shard(&mut self, cache: &mut Cache) {
        let Some(Move { shard, to }) = self.next.take() else { return };
        // Do not move a shard during a load: the loading thread distributes keys by the ownership that it saw at its
        // start.
        if !cache.saves.is_loading() {
            // The shard and the core are known to exist, so only a busy SSD can make this fail.
            self.record_move(cache.shards.move_shard(shard, to).is_ok());
        }
    }

    fn is_due(&self, now_us: u64) -> bool {
        now_us - self.asked_us >= DECIDE_EVERY_US << self.prevented.min(DOUBLINGS_MAX)
    }

    fn record_move(&mut self, is_moved: bool) {
        if is_moved {
            self.prevented = 0;
            self.before.clear();
        } else {
            self.prevented += 1;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// With a hung SSD, each attempted move stalls clients for 100 ms and then fails, so it must not be retried every
    /// second.
    #[test]
    fn moves_prevented_by_the_ssd_back_off() {
        let mut rebalancer = Rebalancer::default();
        for (is_moved, seconds) in [(false, 2), (false, 4), (true, 1), (false, 2)] {
            rebalancer.record_move(is_moved);
            assert!(!rebalancer.is_due(seconds * DECIDE_EVERY_US - 1));
            assert!(rebalancer.is_due(seconds * DECIDE_EVERY_US));
        }
        (0..100).for_each(|_| rebalancer.record_move(false));
        assert!(rebalancer.is_due(64 * DECIDE_EVERY_US));
    }
}
