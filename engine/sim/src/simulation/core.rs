//! One core of a simulated server, and the scheduler that runs the cores.
//!
//! Cores run in any order, one may be preempted for hundreds of turns, and wakes may be late or lost. So queues fill
//! up, replies from different cores overtake each other, and loans stall half-way.
//!
//! Invariant: the running core holds the network, and the simulation holds it between turns.

use std::collections::BTreeSet;

use rand::RngExt;
use reactor::{Core, Progress, Reactor};
use uring::{Ring, Wait};

use super::{LateEpochs, Simulation};
use crate::history::{History, Moment};
use crate::network::LinkId;
use crate::ring::SimRing;
use crate::time::SimClock;
use crate::{disks, trace};

/// The probability per turn of evicting everything to the SSD, and the maximum steps that this takes.
const EVICTION: f64 = 0.1;
/// The snapshot writer repeatedly accepts data for this many steps, then applies backpressure for twice as many.
const SAVE_SPELL_STEPS: u64 = 20;

/// A reactor and its scheduling state.
pub(super) struct SimulatedCore {
    pub reactor: Reactor<SimRing, SimClock>,
    /// The result of its last tick.
    pub progress: Progress,
    /// When its sleep ends by itself, in microseconds.
    pub asleep_until_us: Option<u64>,
    /// Its lost wakes after its last turn.
    lost_wakes: u64,
    /// It is preempted until this step.
    pub off_until: u64,
    /// It has had nothing left to serve since it was told to stop.
    pub has_drained: bool,
    /// Its connection counters at the end of its last turn.
    pub counters: cache::ConnectionCounters,
    /// Its connections that had a blocked command at the end of its last turn.
    pub parked: BTreeSet<LinkId>,
    /// The wake-up time that it requested in its last turn, in microseconds.
    pub wake_at_us: Option<u64>,
}

impl SimulatedCore {
    /// Wraps a reactor that has not run yet.
    pub fn new(reactor: Reactor<SimRing, SimClock>) -> SimulatedCore {
        SimulatedCore {
            reactor,
            progress: Progress::Busy,
            asleep_until_us: None,
            lost_wakes: 0,
            off_until: 0,
            has_drained: false,
            counters: cache::ConnectionCounters::default(),
            parked: BTreeSet::new(),
            wake_at_us: None,
        }
    }

    /// The core's state, which the reactor owns.
    pub fn node(&mut self) -> &mut Core {
        self.reactor.core()
    }

    /// True if its shards are not lent and it has nothing in flight.
    pub fn is_at_rest(&mut self) -> bool {
        let node = self.node();
        !node.cache.shards.is_lent() && node.is_quiescent() && node.loans.is_idle()
    }

    /// True if it has nothing in flight for any client; background disk I/O may continue.
    pub fn is_idle_for_clients(&mut self) -> bool {
        let node = self.node();
        !node.cache.shards.is_lent() && node.mesh.is_quiescent() && node.waiters.have_all_run() && node.loans.is_idle()
    }

    /// Formats its state for a failure message.
    pub fn shown(&mut self) -> String {
        let (progress, asleep_until_us) = (self.progress, self.asleep_until_us);
        let node = self.node();
        let mut connections = String::new();
        for slot in 0..node.connections.slot_count() as u32 {
            let Some(connection) = node.connections.at(slot) else { continue };
            connections.push_str(&format!(
                "; slot {slot}: {:?}, {:?}, paused {}, parked {}, peer ended {}, backlog {}, waits {}, away {}",
                connection.state,
                connection.transport.receiving(),
                connection.paused,
                connection.is_parked,
                connection.peer_ended,
                connection.backlog.len(),
                connection.replies.is_waiting(),
                connection.replies.pending_count(),
            ));
            connections.extend(connection.replies.job().map(|job| format!(", {:.1000}", format!("{job:?}"))));
        }
        format!(
            "{progress:?}, asleep until {asleep_until_us:?}, lent {}, quiet {}, keys waited for {}, disk idle {}, \
             loans at rest {}, connections {}, charged {}, jobs {}, run list {}{connections}",
            node.cache.shards.is_lent(),
            node.is_quiescent(),
            !node.waiters.have_all_run(),
            node.disk.is_idle(),
            node.loans.is_idle(),
            node.connections.len(),
            node.buffers.charged_bytes,
            node.jobs.len(),
            node.run_list.len(),
        )
    }
}

impl Simulation {
    /// Runs `work` on a core, lending it the network meanwhile.
    pub(super) fn on<T>(&mut self, core: usize, work: impl FnOnce(&mut Reactor<SimRing, SimClock>) -> T) -> T {
        let reactor = &mut self.cores[core].reactor;
        std::mem::swap(&mut self.network, &mut reactor.ring().network);
        let result = work(reactor);
        std::mem::swap(&mut self.network, &mut reactor.ring().network);
        result
    }

    /// Runs one tick of a single-core server. Virtual time passes if the core sleeps.
    pub(super) fn tick(&mut self) -> Result<(), String> {
        let wait = match self.cores[0].progress {
            Progress::Idle(limit) if self.rng.random_bool(0.8) => Wait::AtMost(limit),
            Progress::Idle(_) | Progress::Busy | Progress::Lent | Progress::Drained => Wait::No,
        };
        let was_idle = matches!(self.cores[0].progress, Progress::Idle(_));
        let step = self.summary.ticks;
        trace::line(|| format!("tick {step} at {} us {wait:?}", self.time.us()));
        self.turn(0, |reactor| reactor.tick(wait))?;
        let now_us = self.time.us();
        let core = &mut self.cores[0];
        let tally = core.reactor.ring().take_tally();
        let was_woken = std::mem::replace(&mut core.wake_at_us, core.reactor.core().cache.wake_at_us());
        let was_woken = was_woken.is_some_and(|us| us <= now_us);
        // An idle core may start I/O without new input for these reasons. With tracking, for example, expiry sends
        // invalidations to clients.
        let is_asked = self.layout.has_ssd()
            || self.has_resumed_client
            || was_woken
            || self.terms.has_tracking
            || self.terms.has_saves;
        if was_idle && tally.reaped == 0 && tally.started > 0 && !is_asked {
            return Err("the core reported idle and then did work without new input".to_owned());
        }
        Ok(())
    }

    /// Ends the stand-ins for good, so that the checks that follow find each core's shards and queues with that core.
    pub(super) fn begin_inspection(&mut self) {
        self.is_inspected = true;
        for number in 0..self.cores.len() {
            if self.cores[number].asleep_until_us.take().is_some() {
                self.on(number, Reactor::end_sleep);
                let is_lent = self.cores[number].node().cache.shards.is_lent();
                self.cores[number].progress = if is_lent { Progress::Lent } else { Progress::Busy };
            }
        }
    }

    /// Lets one of several cores run, unless it is asleep or preempted.
    pub(super) fn take_turn(&mut self, number: usize) -> Result<(), String> {
        let (step, now_us) = (self.summary.ticks, self.time.us());
        if self.cores[number].off_until > step {
            return Ok(());
        }
        if self.rng.random_bool(self.fault_rates.preempted) {
            self.cores[number].off_until = step + self.rng.random_range(0..self.fault_rates.preempted_steps);
        }
        if let Some(until_us) = self.cores[number].asleep_until_us {
            let has_work = self.on(number, |reactor| {
                reactor.ring().pass();
                reactor.ring().is_ready()
            });
            if !has_work && now_us < until_us {
                return Ok(());
            }
            let core = &mut self.cores[number];
            core.asleep_until_us = None;
            let lost_before = core.lost_wakes;
            self.turn(number, Reactor::turn)?;
            return self.check_wakes(number, lost_before, has_work);
        }
        let wait = match self.cores[number].progress {
            Progress::Idle(limit) => Wait::AtMost(limit),
            Progress::Busy | Progress::Lent | Progress::Drained => Wait::No,
        };
        let is_inspected = self.is_inspected;
        let sleeps = self.on(number, |reactor| {
            let (is_lent, mut wait) = (reactor.core().cache.shards.is_lent(), reactor.begin(wait));
            if is_inspected && !is_lent && reactor.core().cache.shards.is_lent() {
                // Withdraw the offer, and sleep without one.
                reactor.end_sleep();
                wait = reactor.announce_sleep(wait);
            }
            if !is_lent {
                reactor.ring().enter(Wait::No).map_err(|error| error.to_string())?;
            }
            Ok::<_, String>(if reactor.ring().is_ready() { Wait::No } else { wait })
        })?;
        if let Wait::AtMost(limit) = sleeps {
            trace::line(|| format!("core {number} sleeps"));
            self.on(number, |reactor| reactor.core().ticks.record_sleep());
            self.cores[number].asleep_until_us = Some(now_us + limit.as_micros() as u64);
            return Ok(());
        }
        self.turn(number, Reactor::turn)
    }

    /// Runs one turn of a core, and checks its replies, its snapshots and its use of the ring.
    fn turn(
        &mut self,
        number: usize,
        run: impl FnOnce(&mut Reactor<SimRing, SimClock>) -> std::io::Result<Progress>,
    ) -> Result<(), String> {
        let turn = self.checker.change_log().with_history(History::begin_turn);
        if self.layout.has_ssd() && !self.is_over && self.rng.random_bool(EVICTION) {
            self.evict(number);
        }
        if self.cores.len() > 1 {
            trace::line(|| format!("step {}: turn of core {number}", self.summary.ticks));
        }
        let progress = self.on(number, run).map_err(|error| format!("the tick failed: {error}"))?;
        self.late_epochs.iter_mut().for_each(LateEpochs::after_turn);
        let core = &mut self.cores[number];
        (core.progress, core.lost_wakes) = (progress, core.node().mesh.stats().lost_wakes);
        core.has_drained |= progress == Progress::Drained;
        let (now_ms, seen_ms) = (core.node().now.unix_ms, core.node().cache.clock_ms());
        self.summary.seen.turns_without_cache += u64::from(progress == Progress::Lent);
        self.checker.change_log().with_history(|history| history.end_turn(seen_ms));
        self.check_copies(turn, seen_ms)?;
        self.observe(number, turn)?;
        let rules = self.rules(now_ms);
        self.checker.end_turn(turn, rules)?;
        match self.cores[number].reactor.ring().breach.take() {
            Some(breach) => Err(format!("core {number}: a breach of the ring's invariants: {breach}")),
            None => Ok(()),
        }
    }

    /// Updates the snapshot backpressure, and checks a snapshot if one has just completed.
    fn check_copies(&mut self, turn: Moment, now_ms: u64) -> Result<(), String> {
        let goes_on = (self.summary.ticks / SAVE_SPELL_STEPS).is_multiple_of(3);
        self.copies.set_behind(!goes_on && !self.is_over);
        self.summary.seen.snapshot_timeouts += self.copies.take_timeouts();
        let forgets = self.layout.has_ssd();
        let checked =
            self.checker.change_log().with_history(|history| self.copies.look(history, turn, now_ms, forgets))?;
        if let Some((number, pieces)) = checked {
            self.summary.seen.snapshots += 1;
            self.copies.follower.take(number, pieces);
        }
        Ok(())
    }

    /// Evicts all items of a core, so that later reads must go to the disk.
    fn evict(&mut self, number: usize) {
        let does_write = self.rng.random_bool(0.5);
        let node = self.cores[number].node();
        if node.cache.shards.is_lent() {
            return;
        }
        trace::line(|| format!("core {number} evicts all"));
        disks::evict_all(&mut node.cache);
        if does_write {
            node.cache.shards.observers.write_tiers();
        }
    }

    /// Fails if a sleep timed out with messages pending, which means that a wake was missed.
    fn check_wakes(&mut self, number: usize, lost_before: u64, had_work: bool) -> Result<(), String> {
        let lost = self.cores[number].node().mesh.stats().lost_wakes > lost_before;
        // The messages behind a loan wait for its end, at which the borrower takes care of them.
        let is_lent = self.cores[number].node().cache.shards.is_lent();
        if lost && !had_work && !is_lent && !self.network.wakes.may_come(number) {
            return Err(format!("core {number} was not woken: messages were pending until its sleep timed out"));
        }
        Ok(())
    }
}
