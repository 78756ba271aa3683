//! The final phase of a run: all requests are answered, all keys are read back and flushed, and the server stops.

use cache::ClientResources;
use rand::RngExt;
use reactor::{Progress, Reactor};

use super::Simulation;
use super::core::SimulatedCore;
use crate::behavior::Behavior;
use crate::client::Client;
use crate::command::{Command, Key, KeyOp};
use crate::fault_rates::CALM_WINDOW_BYTES;
use crate::near::Near;
use crate::trace;
use crate::workload::{self, Workload};
use crate::world::World;

/// Maximum steps per core for each goal after fault injection ends.
const CALM_TICKS_MAX: u64 = 400_000;
/// The rounds that clients get to receive invalidations, and the steps per core in each.
const TRACKING_ROUNDS_MAX: usize = 40;
const TRACKING_STEPS: usize = 100;
/// In a database with fewer keys than this, the final audit also checks each key's TTL.
const AUDITED_SINGLY_MAX: usize = 100;
/// The most keys that the final audit reads with one MGET.
const AUDITED_TOGETHER_MAX: usize = 50;

impl Simulation {
    /// Stops all fault injection and client misbehaviour.
    pub(super) fn calm(&mut self) {
        trace::line(|| "fault injection ends".to_owned());
        self.fault_rates.calm();
        self.network.widen(CALM_WINDOW_BYTES);
        for core in &mut self.cores {
            core.reactor.ring().calm();
            core.off_until = 0;
        }
        self.clients.iter_mut().for_each(Client::calm);
    }

    /// Stops the faults, and runs until every request is answered or its blocked client has disconnected.
    pub(super) fn answer_everything(&mut self) -> Result<(), String> {
        self.calm();
        self.until("blocked clients are served", Simulation::is_served)?;
        self.clients.iter_mut().for_each(Client::stop_blocking);
        self.until("everything is answered", Simulation::is_answered)
    }

    /// Checks that client-side caches become current and that all messages arrive.
    pub(super) fn check_tracking(&mut self) -> Result<(), String> {
        if !self.terms.has_tracking {
            return Ok(());
        }
        let mut fault = None;
        for _ in 0..TRACKING_ROUNDS_MAX {
            fault = self.tracking_fault();
            if fault.is_none() {
                break;
            }
            for _ in 0..TRACKING_STEPS * self.cores.len() {
                self.step()?;
            }
        }
        let nears = self.clients.iter().filter_map(|client| client.conversation.as_ref()?.near.as_ref());
        for (kept, heard) in nears.map(Near::counts) {
            self.summary.seen.values_kept += kept as u64;
            self.summary.seen.messages_heard += heard as u64;
        }
        fault.map_or(Ok(()), Err)
    }

    fn tracking_fault(&self) -> Option<String> {
        let rules = self.rules(self.time.now().unix_ms);
        let published = self.clients.iter().filter_map(Client::published).collect();
        let conversations = self.clients.iter().filter_map(|client| client.conversation.as_ref());
        let of_living = conversations.filter(|conversation| !conversation.is_dead);
        let nears: Vec<&Near> = of_living.filter_map(|conversation| conversation.near.as_ref()).collect();
        self.checker.change_log().with_history(|history| {
            let fault = |near: &&Near| near.stale(history, rules).or_else(|| near.lacks(&published));
            let disorder = || nears.windows(2).find_map(|pair| pair[0].disagrees(pair[1]));
            nears.iter().find_map(fault).or_else(disorder)
        })
    }

    /// True if the only pending requests are blocked on empty keys.
    fn is_served(&mut self) -> bool {
        let is_settled = |client: &mut Client| client.waits_for_ever() || client.is_done(&self.network);
        let are_settled = self.clients.iter_mut().all(is_settled);
        let mut awaited = self.clients.iter().filter_map(|client| client.conversation.as_ref()?.awaited());
        let forgets = self.layout.world == World::BadSsd;
        are_settled && awaited.all(|(key, touch)| self.checker.has_nothing(key, &touch, forgets))
    }

    fn is_answered(&mut self) -> bool {
        self.clients.iter_mut().all(|client| client.is_done(&self.network))
    }

    fn until(&mut self, goal: &str, is_reached: impl Fn(&mut Simulation) -> bool) -> Result<(), String> {
        let ticks_max = CALM_TICKS_MAX * self.cores.len() as u64;
        let owed = |it: &Simulation| it.clients.iter().flat_map(|it| &it.conversation).map(|it| it.owed).sum::<usize>();
        let (mut last_tick, mut owed_before) = (self.summary.ticks + ticks_max, owed(self));
        while !is_reached(self) {
            // While a disk hangs, each script of a pipeline takes a whole timeout. That is slow, but not stuck.
            if self.summary.ticks >= last_tick && self.layout.world == World::BadSsd && owed(self) < owed_before {
                (last_tick, owed_before) = (last_tick + ticks_max, owed(self));
            }
            if self.summary.ticks >= last_tick {
                let states: Vec<String> = self.cores.iter_mut().map(SimulatedCore::shown).collect();
                return Err(format!("{goal}: not within {ticks_max} calm ticks\n  {}", states.join("\n  ")));
            }
            self.step()?;
        }
        Ok(())
    }

    /// Disconnects all clients. Then one new client reads every key and flushes every database.
    pub(super) fn audit(&mut self) -> Result<(), String> {
        self.begin_inspection();
        for client in &mut self.clients {
            client.leave(&mut self.rng, &mut self.network);
        }
        self.network.forget_the_gone();
        self.until("all clients are gone", |simulation| simulation.network.open_count() == 0)?;
        // Wait for the departed clients' in-flight requests, which would otherwise take effect during the audit.
        self.until("what they asked for is over", |simulation| {
            simulation.cores.iter_mut().all(SimulatedCore::is_idle_for_clients)
                && simulation.check_nothing_is_held().is_ok()
        })?;
        self.check_changes()?;
        self.check_follower()?;
        for core in &mut self.cores {
            // Lift the connection limits, which the audit's large replies could exceed.
            let limits = &mut core.node().limits;
            (limits.unsent_hard_bytes, limits.unsent_soft_bytes, limits.idle) = (None, None, None);
        }
        let script = self.questions();
        trace::line(|| format!("an audit of {} commands", script.len()));
        let number = self.clients.len();
        let behavior = Behavior::auditor();
        let filler = workload::filler(&mut self.rng, self.terms.large_bytes_max);
        let workload = Workload::new(number, filler, &self.terms, self.layout);
        let password = self.terms.password;
        let mut auditor = Client::new(number, behavior, workload, password).with_script(script);
        auditor.calm();
        self.clients.push(auditor);
        self.until("the audit is over", Simulation::is_answered)?;
        self.check_changes()?;
        self.until("the memory of what was flushed is free", |simulation| {
            simulation.cores.iter_mut().all(|core| {
                let node = core.node();
                let is_free = |usage: cache::Usage| usage.live_bytes == 0 && usage.heap_bytes == 0;
                !node.cache.shards.is_lent() && is_free(node.cache.usage())
            })
        })
    }

    /// Checks that a replica that applied the whole stream equals the server.
    fn check_follower(&mut self) -> Result<(), String> {
        if !self.copies.follower.is_settled() {
            // Its snapshot includes the items on the SSD, like an AOF's base, and so fails while a disk hangs.
            let number = self.copies.saves.current();
            self.until("the snapshot ends", |simulation| {
                number.is_none() || simulation.copies.saves.current() != number
            })?;
            self.cores.iter_mut().for_each(|core| core.reactor.ring().heal());
        }
        self.until("the replica has a copy", |simulation| simulation.copies.follower.is_settled())?;
        let (now, forgets) = (self.time.now(), self.layout.has_ssd());
        self.checker.change_log().with_history(|history| self.copies.follower.check(history, &self.terms, now, forgets))
    }

    /// The commands of the audit.
    fn questions(&self) -> Vec<Command> {
        let mut script = Vec::new();
        for db in 0..16 {
            let names = self.checker.names(db);
            script.push(Command::Select(db));
            script.push(Command::Keys(db));
            let keys: Vec<Key> = names.into_iter().map(|name| Key { db, name }).collect();
            if keys.len() < AUDITED_SINGLY_MAX {
                script.extend(keys.iter().cloned().map(|key| Command::One(key, KeyOp::TtlMillis)));
            }
            script.extend(keys.chunks(AUDITED_TOGETHER_MAX).map(|keys| Command::Mget(keys.to_vec())));
            script.push(Command::Size(db));
            script.push(Command::Flush(db));
            script.push(Command::Size(db));
            if self.layout.has_ssd() {
                // Read the keys again, to check that the flush also removed them from the SSD.
                script.extend(keys.chunks(AUDITED_TOGETHER_MAX).map(|keys| Command::Mget(keys.to_vec())));
            }
        }
        script
    }

    /// Checks that every change was requested, and that the change stream matches the cores' contents.
    fn check_changes(&mut self) -> Result<(), String> {
        self.until("no shards are lent", |simulation| {
            simulation.cores.iter_mut().all(|core| !core.node().cache.shards.is_lent())
        })?;
        let now_ms = self.time.now().unix_ms;
        self.checker.close(self.rules(now_ms))?;
        let times_ms: Vec<u64> = self.cores.iter_mut().map(|core| core.node().cache.clock_ms()).collect();
        let caches = self.cores.iter_mut().map(|core| &*core.reactor.core().cache);
        self.checker.change_log().check(caches, &times_ms)
    }

    /// Checks that no per-client state remains after all clients have left.
    fn check_nothing_is_held(&mut self) -> Result<(), String> {
        for (number, core) in self.cores.iter_mut().enumerate() {
            let node = core.node();
            let (holdings, parked, charged) =
                (node.cache.client_resources(), node.waiting.entry_count(), node.buffers.charged_bytes);
            if holdings != ClientResources::default() || parked != 0 {
                let shown = core.shown();
                return Err(format!("core {number} leaked client state: {holdings:?}, {parked} parked: {shown}"));
            }
            if charged != 0 {
                return Err(format!("{charged} bytes are charged for connections of core {number}, which has none"));
            }
        }
        Ok(())
    }

    /// Drains the server and checks that all resources are released.
    pub(super) fn end(&mut self) -> Result<(), String> {
        self.begin_inspection();
        self.is_over = true;
        self.cores.iter_mut().for_each(|core| core.reactor.ring().heal());
        self.until("the disks are done", |simulation| {
            simulation.cores.iter_mut().all(|core| core.node().disk.is_idle())
        })?;
        // Test a shutdown during a shard move. Skip it if clients are still busy and the checker relies on shards
        // staying on their cores.
        if self.layout.has_moves || self.cores.len() > 1 && !self.terms.drains_busy {
            self.leave_a_move_behind()?;
        }
        trace::line(|| "the server drains".to_owned());
        self.drained_from_us = Some(self.time.us());
        self.until("the stop", |simulation| {
            // As in the runtime, a core learns of the stop only while it has its shards.
            for number in 0..simulation.cores.len() {
                if simulation.cores[number].progress != Progress::Lent {
                    simulation.on(number, Reactor::begin_drain);
                }
            }
            simulation.cores.iter().all(|core| core.has_drained)
        })?;
        // A real process would exit here, after each core has saved its shards, so no loan may be unfinished.
        for core in &mut self.cores {
            let node = core.node();
            if node.loans.is_borrowing() || node.cache.shards.is_lent() && !node.mesh.has_messages() {
                return Err(format!("a core stops in the middle of a loan: {}", core.shown()));
            }
        }
        self.until("the drain", |simulation| {
            simulation.cores.iter_mut().all(|core| core.progress == Progress::Drained && core.is_at_rest())
        })?;
        if self.cores.len() > 1 && self.terms.drains_busy {
            // A core may have exited before it learned that another core's client left or arrived.
            return Ok(());
        }
        self.check_nothing_is_held()?;
        for number in 0..self.cores.len() {
            let leaks = self.on(number, |reactor| reactor.ring().leaks());
            let core = &mut self.cores[number];
            if !leaks.is_empty() {
                return Err(format!("core {number} leaks: {}", leaks.join("; ")));
            }
            if !core.node().connections.is_empty() || core.node().cache.client_count() != 0 {
                return Err(format!("core {number} has drained, and has clients: {}", core.shown()));
            }
        }
        if self.loads.total() != 0 {
            return Err(format!("{} connections are counted, and there is none", self.loads.total()));
        }
        Ok(())
    }

    /// Requests a shard move and disconnects without waiting for it.
    fn leave_a_move_behind(&mut self) -> Result<(), String> {
        let behavior = Behavior::auditor();
        let workload = Workload::new(0, workload::filler(&mut self.rng, 0), &self.terms, self.layout);
        let script = vec![Command::MoveShard(0, self.layout.cores - 1)];
        self.clients.push(Client::new(self.clients.len(), behavior, workload, self.terms.password).with_script(script));
        for _ in 0..self.rng.random_range(10..60) {
            self.step()?;
        }
        if let Some(client) = self.clients.last_mut() {
            client.leave(&mut self.rng, &mut self.network);
        }
        Ok(())
    }

    /// Collects the coverage counters of the network and all cores into the summary.
    pub(super) fn sum_up(&mut self) {
        self.summary.commands = self.checker.checked;
        let links = self.network.links();
        self.summary.connections = links.len() as u64;
        let seen = &mut self.summary.seen;
        seen.half_closes += links.iter().filter(|link| link.client_ended).count() as u64;
        seen.wakes_lost += self.network.wakes.lost;
        for core in &mut self.cores {
            *seen += core.reactor.ring().seen;
            let node = core.reactor.core();
            seen.add_counters(&node.counters);
            seen.add_usage(&node.cache.usage());
            let facts = node.mesh.stats();
            seen.envelopes += facts.requests_sent;
            seen.sleeps += facts.sleeps;
            seen.wakes += facts.wakes_sent;
            seen.stand_ins += node.mesh.counters.stand_ins;
            seen.envelopes_without_credit += node.mesh.counters.credit_shortages;
            seen.loans_begun_again += node.loans.retries;
            seen.reads_of_copies += node.cache.report().counters.copy_hits;
            seen.loans_withdrawn += node.loans.withdrawals;
            self.summary.disk_coverage.add(&node.disk.stats, &node.cache.report().tiers.unwrap_or_default());
        }
        self.summary.disk_coverage.faults = self.ssds.faults();
    }
}
