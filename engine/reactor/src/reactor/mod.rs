//! The event loop of one core. Each tick parses the input that has arrived, executes it in batches and sends replies.
//!
//! ```text
//! enter -> reap completions -> other cores' requests -> parse + execute new input -> backlogs -> jobs -> loans
//!       -> seal the batch, run its requests for this core and for sleeping ones
//!       -> maintenance (a bounded amount of expiry and reclaim) -> settle (send, receive, close) -> enter
//! ```
//!
//! The files form three layers, and imports only point down:
//! 1. `Reactor` owns the ring and runs the tick.
//! 2. Functions that take `&mut Core` coordinate the subsystems.
//! 3. `Core` holds the subsystems, each a type with its own state and methods.
//!
//! Invariants
//! - There is one `enter` (the ring's system call) per tick. It submits the previous tick's operations and collects
//!   completions.
//! - If an idle core wakes only because replies have been sent, it runs no tick.
//! - A tick uses one timestamp, read after `enter`. The clock is read again only for stats and the cluster lease.
//!   With several cores, commands see the time of their ticket instead.
//! - Input is served only after a drain of the mesh that began after the input had arrived.
//! - The phases that serve this core's clients share one budget, and leave the rest for the next tick.
//! - A receive buffer is returned to the ring in the tick that received it, after the last request that borrows from
//!   it.
//! - Every connection whose state changed (is dirty) has its next I/O started (is settled) before the next `enter`,
//!   except in a burst of new clients, closes or messages.
//!
//! Absent on purpose: threads, files, signals and any particular ring. The simulator runs this code unchanged.

mod accounts;
pub mod clients;
pub mod cluster;
pub mod core;
pub mod cores;
pub mod doorbell;
pub mod execute;
pub mod fetch;
mod inbox;
pub mod message;
pub mod periodic;
pub mod pressure;
pub mod replication;
mod sleep;
pub mod snapshot;

use std::io;
use std::time::Duration;

use cache::{Cache, Incident, WaitReason};
use uring::{Chunk, Completion, Errno, Event, Ring, Socket, Token, Wait};

use crate::connection::CloseReason;
use crate::pace::clock::Clock;
use crate::reactor::clients::listeners::Listeners;
pub use crate::reactor::clients::listeners::{Listener, Scope};
use crate::reactor::clients::tls::Decrypted;
use crate::reactor::clients::{
    accept, bursts, grants, holders, input, lifecycle, progress, stalls, timeouts, unsynced,
};
use crate::reactor::cluster::forward;
use crate::reactor::core::Core;
use crate::reactor::cores::{borrow, exchange, offer};
use crate::reactor::execute::batch::BatchStorage;
use crate::reactor::execute::{effects, jobs, long, scripts};
use crate::reactor::fetch::{resume, ssd};

/// Completions handled per tick. The rest stay in the ring.
const COMPLETIONS_PER_TICK_MAX: usize = 1024;
/// A core is behind if the requests of other cores take this many budgets in one tick.
const BEHIND_BUDGETS: u64 = 4;
/// Each connection's time limits are checked this often.
const TIMEOUTS_EVERY_US: u64 = 1_000_000;
/// How long a shutdown waits for outstanding replies to be sent.
const DRAIN_US_MAX: u64 = 5_000_000;
/// How long it then waits for the end of this core's loans.
const LAST_LOAN_US_MAX: u64 = 1_000_000;

/// What the caller should do after a tick.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Progress {
    /// Work is left: tick again without sleeping.
    Busy,
    /// There is nothing to do until an event arrives or this much time has passed.
    Idle(Duration),
    /// The shards are lent to another core, or this core waits for borrowed ones. Nothing can run, but not for long.
    Lent,
    /// The shutdown is complete on this core: every reply is sent or its client is gone, and no shards are borrowed.
    Drained,
}

/// The event loop of one core.
pub struct Reactor<R, C> {
    ring: R,
    clock: C,
    core: Core,
    listeners: Listeners,
    completions: Vec<Completion>,
    /// The buffers received in this tick, with their connections' slots.
    arrivals: Vec<(u32, Chunk)>,
    /// The same for TLS connections.
    decrypted: Decrypted,
    storage: BatchStorage,
    sweep_from: usize,
    drain_until_us: Option<u64>,
    /// The shutdown has stopped waiting for replies.
    has_closed_all: bool,
    /// The last tick may have queued operations that the next `enter` has to submit.
    has_submissions: bool,
    /// The kernel has more events than it has delivered in this tick.
    has_more_events: bool,
    /// When the last tick ended, in monotonic microseconds.
    ended_us: u64,
    /// Maintenance has work left.
    maintain_more: bool,
    /// Saving or loading a snapshot has work left.
    snapshot_more: bool,
    sleep: Sleep,
    /// `sleep_on` has taken the events that ended the sleep.
    has_woken: bool,
}

/// What a core has told the others about its sleep.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Sleep {
    Awake,
    /// They wake it when they send a message.
    Announced,
    /// They may stand in for it. It stays in this state until it has its part back.
    Offered,
}

impl<R: Ring, C: Clock> Reactor<R, C> {
    /// Creates a loop that starts accepting on its first tick. Shared listeners must come first in `listeners`, in the
    /// same order on every core.
    pub fn new(mut ring: R, clock: C, mut core: Core, listeners: Vec<Listener>) -> Reactor<R, C> {
        core.cache.set_hang_up_probe(|fd| R::has_hung_up(Socket(fd)));
        core.ticks.responses.idle_ms = Some(R::idle_ms);
        core.doorbell.into_iter().for_each(|doorbell| doorbell.listen(&mut ring));
        Reactor {
            ring,
            clock,
            listeners: Listeners::new(listeners, core.is_first()),
            core,
            completions: Vec::with_capacity(COMPLETIONS_PER_TICK_MAX),
            arrivals: Vec::with_capacity(COMPLETIONS_PER_TICK_MAX),
            decrypted: Decrypted::default(),
            storage: BatchStorage::default(),
            sweep_from: 0,
            drain_until_us: None,
            has_closed_all: false,
            has_submissions: false,
            has_more_events: false,
            ended_us: 0,
            maintain_more: false,
            snapshot_more: false,
            sleep: Sleep::Awake,
            has_woken: false,
        }
    }

    /// The core's state.
    pub fn core(&mut self) -> &mut Core {
        &mut self.core
    }

    /// The core's ring.
    pub fn ring(&mut self) -> &mut R {
        &mut self.ring
    }

    /// The core's clock, for busy-polling between ticks.
    pub fn clock(&mut self) -> &mut C {
        &mut self.clock
    }

    /// True if a tick would find work. Makes no system call.
    #[inline]
    pub fn is_ready(&self) -> bool {
        self.ring.is_ready() || self.core.mesh.has_messages()
    }

    /// Like `is_ready`, but may make a system call. For a core that is otherwise idle.
    #[inline]
    pub fn poll(&mut self) -> bool {
        self.core.mesh.has_messages() || self.ring.look()
    }

    /// True if operations may be waiting for the next tick to submit them. Busy-polling before that tick would delay
    /// them.
    #[inline]
    pub fn has_submissions(&self) -> bool {
        self.has_submissions
    }

    /// When the last tick ended, in monotonic microseconds. Saves the busy-poll loop from reading the clock.
    pub fn ended_us(&self) -> u64 {
        self.ended_us
    }

    /// Runs one tick, sleeping first for as long as `wait` allows.
    ///
    /// # Errors
    /// The ring has failed, and the core cannot continue.
    #[inline(always)]
    pub fn tick(&mut self, wait: Wait) -> io::Result<Progress> {
        if !self.core.waits_for_shards() {
            let wait = self.begin_with_shards(wait);
            self.ring.enter(wait)?;
            if self.sleep == Sleep::Offered
                && let Some(limit) = self.sleep_on()
            {
                self.ring.enter(wait.with_limit(limit))?;
            }
        }
        self.turn()
    }

    /// The part of a tick before `enter`. Returns how long `enter` may sleep, and announces a sleep to the other cores.
    #[inline(always)]
    pub fn begin(&mut self, wait: Wait) -> Wait {
        if self.core.waits_for_shards() { Wait::No } else { self.begin_with_shards(wait) }
    }

    #[inline(always)]
    fn begin_with_shards(&mut self, wait: Wait) -> Wait {
        if self.drain_until_us.is_none() {
            self.listeners.start_accepts(&mut self.ring);
        }
        if wait == Wait::No || self.core.mesh.is_single_core() {
            return wait;
        }
        self.begin_sleep(wait)
    }

    /// Announces a sleep, and offers this core's part if that is possible.
    #[inline(never)]
    fn begin_sleep(&mut self, wait: Wait) -> Wait {
        let wait = self.announce_sleep(wait);
        if let Wait::AtMost(limit) | Wait::Coalesce { limit, .. } = wait
            && offer::offer(&mut self.core, limit)
        {
            self.sleep = Sleep::Offered;
        }
        wait
    }

    /// Tells the other cores to wake this one for a message. Returns `Wait::No` if one has sent a message already.
    #[inline(always)]
    pub fn announce_sleep(&mut self, wait: Wait) -> Wait {
        if !self.core.mesh.begin_sleep() {
            return Wait::No;
        }
        self.sleep = Sleep::Announced;
        wait
    }

    /// Completes the last tick's sends without ending the offer. Returns how long the core may sleep on.
    #[inline(never)]
    pub fn sleep_on(&mut self) -> Option<Duration> {
        if !(self.sleep == Sleep::Offered && std::mem::take(&mut self.has_submissions) && self.ring.is_ready()) {
            return None;
        }
        self.ring.reap(&mut self.completions, COMPLETIONS_PER_TICK_MAX);
        self.core.now = self.clock.now();
        let idle_us = self.core.idle_until_us.saturating_sub(self.core.now.mono_us);
        if idle_us > 0 && !self.core.cache.is_clustered() && self.finish_sends() && self.core.mesh.sleeps_on() {
            self.ended_us = self.core.now.mono_us;
            self.core.ticks.record_wake(self.ended_us);
            self.core.ticks.record_sleep();
            return Some(Duration::from_micros(idle_us));
        }
        (self.core.idle_until_us, self.has_woken) = (0, true);
        None
    }

    /// Ends the sleep that `begin` has announced, as `turn` does. Returns false while a stand-in has this core's part.
    #[inline(never)]
    pub fn end_sleep(&mut self) -> bool {
        if self.sleep == Sleep::Offered && !offer::take_back(&mut self.core) {
            self.note_lent();
            return false;
        }
        self.sleep = Sleep::Awake;
        self.core.mesh.end_sleep(!std::mem::take(&mut self.has_woken) && !self.ring.is_ready());
        true
    }

    #[inline]
    fn note_lent(&mut self) {
        self.core.ticks.note_lent(|| self.clock.now().mono_us);
        self.core.idle_until_us = 0;
    }

    /// The part of a tick after `enter`.
    ///
    /// # Errors
    /// The ring has failed, and the core cannot continue.
    pub fn turn(&mut self) -> io::Result<Progress> {
        if self.sleep != Sleep::Awake && !self.end_sleep() {
            return Ok(Progress::Lent);
        }
        if self.core.waits_for_shards()
            && let Some(progress) = self.wait_for_shards()?
        {
            return Ok(progress);
        }
        self.core.now = self.clock.now();
        let idle_us = std::mem::take(&mut self.core.idle_until_us).saturating_sub(self.core.now.mono_us);
        let reads = !self.core.loans.is_gathering() && !exchange::is_interrupted(&self.core);
        self.core.ticks.begin_tick(self.core.now.mono_us, reads);
        if reads {
            self.ring.reap(&mut self.completions, COMPLETIONS_PER_TICK_MAX);
            self.has_more_events = self.completions.len() >= bursts::SETTLED_PER_TICK && self.ring.is_ready();
            if idle_us > 0 && self.finish_sends() {
                (self.ended_us, self.has_submissions) = (self.core.now.mono_us, false);
                self.core.idle_until_us = self.ended_us + idle_us;
                self.core.ticks.record_wake(self.ended_us);
                return Ok(Progress::Idle(Duration::from_micros(idle_us)));
            }
        }
        self.run_phases()
    }

    /// Handles the completions if all are sends. Returns true if that was all there is to do.
    #[inline(always)]
    fn finish_sends(&mut self) -> bool {
        let is_send = |completion: &Completion| matches!(completion.event, Event::Sent { .. });
        if self.completions.is_empty() || !self.completions.iter().all(is_send) {
            return false;
        }
        let mut needs_tick = self.core.stopping || self.core.mesh.has_messages();
        while let Some(Completion { token, event: Event::Sent { out, result } }) = self.completions.pop() {
            needs_tick |= lifecycle::on_sent(&mut self.core, &mut self.ring, token, out, result);
        }
        !needs_tick
    }

    #[inline]
    fn run_phases(&mut self) -> io::Result<Progress> {
        self.core.tick += 1;
        let lost_lease = self.core.cache.cluster.has_lost_lease(self.core.now.mono_us);
        self.core.cache.begin_tick(self.core.now);
        if self.core.cache.has_tiers() {
            self.core.cache.set_absent_us(self.core.ticks.absent_us(self.core.now.mono_us));
        }
        if lost_lease {
            unsynced::hold_for_lease(&mut self.core);
        }
        periodic::refresh(&mut self.core);
        let buffers_used = self.serve();
        borrow::report_if_quiescent(&mut self.core);
        self.maintain();
        // Propagate what maintenance has expired or evicted.
        self.core.flush_journal();
        // Send client tracking invalidations only now that this tick's replies to other cores are queued, so that no
        // invalidation overtakes the reply to the read that it refers to.
        self.core.cache.flush_notifications();
        effects::apply(&mut self.core);
        let has_disk_ops = self.core.cache.has_tiers() && ssd::submit(&mut self.core, &mut self.ring);
        if self.core.now.mono_us >= periodic::next_sweep_us(&self.core) {
            self.sweep();
        }
        if !self.core.lingering.is_empty() {
            lifecycle::end_lingering(&mut self.core, &mut self.ring);
        }
        self.core.uncork_due();
        // Flush again, because requests whose SSD reads timed out may have run just now.
        self.core.flush_journal();
        self.core.mesh.batches.retire();
        if self.core.cache.admitted_part_bytes > 0 {
            self.core.mesh.batches.release_admitted(&mut self.core.cache.admitted_part_bytes);
        }
        if self.core.cache.is_clustered() && self.core.cache.cluster.has_lost_lease(self.clock.now().mono_us) {
            unsynced::hold_for_lease(&mut self.core);
        }
        self.settle();
        self.has_submissions |= has_disk_ops | self.core.peers.flush(&mut self.ring);
        self.ended_us = self.clock.now().mono_us;
        self.core.ticks.record_tick([self.core.now.mono_us, self.ended_us], buffers_used);
        let progress = self.progress();
        if self.core.mesh.is_single_core() && !self.core.mesh.is_halted { Ok(progress) } else { self.publish(progress) }
    }

    /// Ends the tick of one of several cores: lends its shards if a loan is due, and wakes cores that have messages.
    #[inline(never)]
    fn publish(&mut self, progress: Progress) -> io::Result<Progress> {
        self.core.ticks.record_awaited(self.core.mesh.batches.oldest_ticket());
        let is_halted = std::mem::take(&mut self.core.mesh.is_halted);
        if is_halted {
            self.core.idle_until_us = 0;
            borrow::lend_if_asked(&mut self.core);
        }
        // Wake-ups for other cores are submitted by the next `enter`, so busy-polling before it would keep those cores
        // asleep.
        self.has_submissions |= self.core.mesh.publish(&mut self.ring);
        if is_halted {
            // Submit now: this tick's sends must not wait for the shards, and the loan's other cores have to be woken.
            self.ring.enter(Wait::No)?;
            return Ok(if self.core.loans.has_gathered() { Progress::Busy } else { Progress::Lent });
        }
        Ok(progress)
    }

    /// Runs this tick's requests, or this core's loan. Returns the number of receive buffers that were used.
    #[inline]
    fn serve(&mut self) -> usize {
        self.core.budget.begin_tick();
        if self.core.loans.is_gathering() {
            exchange::run_loan(&mut self.core, &mut self.storage);
            exchange::return_shards(&mut self.core, &mut self.ring);
            return 0;
        }
        let is_behind = self.read_messages();
        self.handle_completions(is_behind);
        let buffers_used = self.arrivals.len();
        self.serve_arrivals();
        if self.core.buffers.is_crowded() {
            input::throttle_all(&mut self.core);
        }
        if !self.core.mesh.is_halted {
            if !self.core.run_list.is_empty() {
                input::serve_run_list(&mut self.core, &mut self.storage);
            }
            self.resume_long_work();
        }
        self.core.flush_journal();
        if !self.core.mesh.is_single_core() {
            exchange::send(&mut self.core, &mut self.ring, &self.listeners, &mut self.storage);
        }
        buffers_used
    }

    /// Stops accepting, sends outstanding replies and closes every connection. `tick` then returns `Drained`.
    #[cold]
    pub fn begin_drain(&mut self) {
        if self.drain_until_us.is_some() {
            return;
        }
        self.core.stopping = true;
        // Read the clock again: the last tick's timestamp is stale if the process was suspended.
        self.drain_until_us = Some(self.clock.now().mono_us + DRAIN_US_MAX);
        self.listeners.cancel_accepts(&mut self.ring);
        for index in self.core.connections.slots() {
            if let Some(connection) = self.core.connections.at(index) {
                connection.set_close_reason(CloseReason::Shutdown);
            }
            self.core.drain(index);
        }
        self.settle();
    }

    /// Reads messages from other cores and from origins. Returns true if their requests took far too long.
    #[inline]
    fn read_messages(&mut self) -> bool {
        let is_behind = !self.core.mesh.is_single_core() && {
            exchange::receive(&mut self.core, &mut self.ring, &self.listeners);
            self.core.budget.spent_ns() > BEHIND_BUDGETS * self.core.limits.budget_ns
        };
        self.core.mesh.broadcast_deferred(&mut self.core.cache);
        if self.core.waiters.needs_polling(&self.core.cache) {
            resume::after_flights(&mut self.core);
        }
        // Commands that another core ran on our lent shards may have queued effects for our clients.
        effects::apply(&mut self.core);
        is_behind
    }

    /// Advances the work that spans ticks: jobs, a slow script, a loan, a snapshot.
    #[inline]
    fn resume_long_work(&mut self) {
        if !self.core.jobs.is_empty() || self.core.cache.waits.has_due() {
            jobs::run(&mut self.core);
        }
        if self.core.cache.scripts.has_slow_script() | self.core.stopping {
            scripts::advance(&mut self.core);
        }
        if self.core.cache.scripts.awaits_lock() {
            scripts::release_waiters(&mut self.core);
        }
        if self.core.loans.has_requests() {
            borrow::advance(&mut self.core, &mut self.storage);
        }
        if self.core.has_long_work() {
            long::run(&mut self.core);
        }
        if self.core.has_snapshot_work() {
            self.advance_snapshots();
        }
        if self.core.peers.is_connecting() || self.core.receives_views() && self.core.cache.cluster.take_announcement()
        {
            inbox::read(&mut self.core, &mut self.ring);
        }
    }

    /// Saves or loads the next slice of a snapshot.
    #[cold]
    fn advance_snapshots(&mut self) {
        let was_loading = self.core.snapshot_input.is_some();
        let core = &mut self.core;
        let is_awaited = core.cache.waits.held().contains(WaitReason::Snapshot)
            || core.snapshot_input.as_ref().is_some_and(|load| load.waits_for_snapshot(&core.cache));
        self.snapshot_more = core.saver.advance(&mut core.cache, core.now.mono_us, is_awaited) | core.advance_load();
        if was_loading {
            // Poll the inbox on every tick of a load, because the loading thread blocks on each message that it sends.
            inbox::read(&mut self.core, &mut self.ring);
        }
        if self.core.mesh.is_frozen {
            self.core.unfreeze_if_cancelled();
        }
    }

    /// Handles only loan messages, until the shards are back or those of the lenders have arrived. Returns `None` if
    /// this core's loan can run now.
    #[inline(never)]
    fn wait_for_shards(&mut self) -> io::Result<Option<Progress>> {
        self.note_lent();
        exchange::receive_loan_messages(&mut self.core);
        if self.core.loans.is_gathering() {
            self.core.loans.abandon_if_late(&mut self.core.mesh, self.clock.now().mono_us);
        }
        // Shards that this core has returned may still be in the outbox, if a queue was full.
        self.core.mesh.flush_controls();
        if self.core.mesh.publish(&mut self.ring) {
            self.ring.enter(Wait::No)?;
        }
        let progress = if self.core.waits_for_shards() { Progress::Lent } else { Progress::Busy };
        Ok((!self.core.loans.has_gathered()).then_some(progress))
    }

    /// Runs expiry, reclaim and lazy frees: at most once per millisecond (the precision of TTLs), or every tick while
    /// work is left. Subscriptions that RESET has ended are removed before its reply is sent.
    #[inline]
    fn maintain(&mut self) {
        let now_ms = self.core.now.unix_ms;
        let is_due = std::mem::replace(&mut self.core.periodic.considered_ms, now_ms) != now_ms
            && periodic::wants_maintenance(&self.core);
        if is_due || self.maintain_more || self.core.cache.pubsub.must_sweep() {
            periodic::begin_maintenance(&mut self.core);
            self.core.review_accounts();
            if self.core.pressure.holders.is_due(&self.core.cache.accounts, self.core.now.mono_us) {
                holders::survey(&mut self.core);
                self.core.review_accounts();
            }
            let sink = self.core.replication.sink.as_ref().filter(|_| self.core.cache.has_tiers());
            self.core.cache.replication.is_queue_long = sink.is_some_and(|it| it.is_long());
            self.maintain_more = self.core.cache.maintain();
            if !self.core.grants.is_idle() {
                grants::resume(&mut self.core);
            }
        }
    }

    fn handle_completions(&mut self, is_behind: bool) {
        let is_behind =
            is_behind || self.completions.len() >= COMPLETIONS_PER_TICK_MAX || self.core.cache.scripts.awaits_lock();
        let now_us = self.core.now.mono_us;
        self.core.overload.record_tick(now_us, self.core.run_list.longest_wait_us(now_us), is_behind);
        // The phase of new input includes the single receives that are served here.
        self.core
            .budget
            .begin_phase(usize::from(!self.core.run_list.is_empty()) + usize::from(self.core.has_long_work()));
        for Completion { token, event } in self.completions.drain(..) {
            let (core, ring) = (&mut self.core, &mut self.ring);
            match event {
                Event::Received { result, more } => {
                    lifecycle::on_received(core, ring, token, result, more, (&mut self.arrivals, &mut self.decrypted));
                }
                Event::Sent { out, result } => _ = lifecycle::on_sent(core, ring, token, out, result),
                Event::Accepted { result, more } => on_accepted(core, ring, &mut self.listeners, token, result, more),
                Event::Filled { into, got } => {
                    lifecycle::on_filled(core, ring, token, into, got, (&mut self.storage, &mut self.decrypted));
                }
                Event::Read { into, got } => ssd::on_read(core, token, into, got),
                Event::Written { result } => core.disk.on_written(&mut core.cache, token, result),
            }
        }
    }

    fn serve_arrivals(&mut self) {
        if self.arrivals.is_empty() && self.decrypted.is_empty() {
            return;
        }
        let mut batch = self.storage.lend();
        for (index, chunk) in &self.arrivals {
            input::serve_received(&mut self.core, &mut batch, *index, self.ring.chunk(chunk));
        }
        for (index, plaintext) in self.decrypted.pieces() {
            input::serve_received(&mut self.core, &mut batch, index, plaintext);
        }
        batch.run(&mut self.core);
        self.storage.reclaim(batch);
        self.decrypted.clear();
        for (_, chunk) in self.arrivals.drain(..) {
            self.ring.recycle(chunk);
        }
    }

    #[inline(always)]
    fn settle(&mut self) {
        if self.core.cache.flights.is_active() {
            self.core.cache.flights.send_queries();
        }
        let had_unsynced = !self.core.unsynced.is_empty();
        if had_unsynced | self.core.unsynced.awaited.is_some() | self.core.cache.shards.observers.is_journaled() {
            unsynced::release(&mut self.core, &mut self.ring);
        }
        if self.core.dirty.len() > bursts::SETTLED_PER_TICK || !self.core.unsettled.is_empty() {
            bursts::spread(&mut self.core, self.has_more_events);
        }
        let count = self.core.dirty.len();
        self.has_submissions = had_unsynced | (count > 0);
        for at in 0..count {
            let index = self.core.dirty[at];
            lifecycle::settle(&mut self.core, &mut self.ring, index);
        }
        debug_assert_eq!(self.core.dirty.len(), count, "settling marks no connection dirty");
        self.core.dirty.clear();
        if !self.core.unsynced.is_empty() {
            self.core.unsynced.awaited.into_iter().for_each(|count| self.core.ticks.responses.hold(count));
        }
        self.core.review_if_changed();
    }

    /// Runs the periodic work of all subsystems: every 100 ms, unless the core is quiet.
    #[cold]
    #[inline(never)]
    fn sweep(&mut self) {
        let (core, ring) = (&mut self.core, &mut self.ring);
        let now_us = core.now.mono_us;
        let elapsed_us = (now_us - std::mem::replace(&mut core.periodic.swept_us, now_us)).min(TIMEOUTS_EVERY_US);
        core.overload.end_interval(now_us);
        core.mesh.loads.set_overloaded(&mut core.mesh.share, core.overload.is_overloaded());
        if core.overload.is_lasting(now_us) {
            let delay_ms = core.overload.delay_us.div_ceil(1000);
            core.cache.incidents().note(Incident::Overloaded, || delay_ms.to_string());
        }
        self.listeners.retry_failed();
        self.decrypted.shrink();
        let count = core.connections.slot_count();
        for _ in 0..(count as u64 * elapsed_us).div_ceil(TIMEOUTS_EVERY_US) {
            if self.sweep_from >= count {
                self.sweep_from = 0;
            }
            timeouts::enforce(core, ring, self.sweep_from as u32);
            self.sweep_from += 1;
        }
        progress::restart_stuck(core);
        stalls::close_stalled::<R>(core);
        core.report_held_commands();
        core.mesh.shrink_pool();
        ssd::maintain(core);
        core.publish(ring.usage());
        log_hot_keys(&mut core.cache);
        if core.is_first() && !core.stopping {
            core.rebalancer.poll(&mut core.cache, &mut core.mesh, now_us);
        }
        core.saver.maintain(&core.cache, &mut core.loans);
        if core.is_first() && !core.stopping {
            core.saver.request_if_due(&core.cache, &mut core.loans);
            core.replication.request_full_sync_if_due(&core.cache, &mut core.loans);
        }
        inbox::read(core, ring);
        forward::maintain_links(core, ring);
        periodic::end_sweep(core);
    }

    /// True if a shutdown need not wait for this core any longer. Closes the clients that are left at `until_us`.
    #[cold]
    fn has_drained(&mut self, until_us: u64) -> bool {
        let core = &mut self.core;
        let is_late = core.now.mono_us >= until_us;
        if is_late && !std::mem::replace(&mut self.has_closed_all, true) {
            // Their requests would borrow again, and the lenders could not save their SSD tiers.
            for index in core.connections.slots() {
                core.connections.at(index).into_iter().for_each(|connection| connection.close_asap = true);
                core.mark_dirty(index);
            }
            self.drain_until_us = Some(core.now.mono_us + LAST_LOAN_US_MAX);
            self.settle();
            return false;
        }
        let is_flushed = self.has_closed_all || core.connections.is_empty() && !core.mesh.is_backlogged();
        // A loan can outlast its client, and the lenders need their shards back before they can stop.
        is_late || is_flushed && !core.loans.is_borrowing()
    }

    fn progress(&mut self) -> Progress {
        if self.drain_until_us.is_some_and(|until_us| self.has_drained(until_us)) {
            return Progress::Drained;
        }
        let core = &mut self.core;
        let is_busy = self.maintain_more || self.snapshot_more && core.has_snapshot_work() || sleep::has_work(core);
        match if is_busy { 0 } else { sleep::us_max(core) } {
            0 => Progress::Busy,
            sleep_us => {
                (core.idle_until_us, core.ticks.sleep_us_max) = (core.now.mono_us + sleep_us, sleep_us);
                Progress::Idle(Duration::from_micros(sleep_us))
            }
        }
    }
}

#[cold]
fn on_accepted(
    core: &mut Core,
    ring: &mut impl Ring,
    listeners: &mut Listeners,
    token: Token,
    result: Result<Socket, Errno>,
    more: bool,
) {
    core.periodic.note_event();
    let listener = listeners.on_accepted(token, result.is_ok(), more);
    match result {
        Ok(socket) if !core.stopping => {
            accept::assign(core, ring, socket, listener, listeners);
            if core.overload.count_accept() && core.mesh.loads.is_any_overloaded() {
                core.counters.accept_pauses += 1;
                listeners.pause_accepts(ring);
            }
        }
        Ok(socket) => ring.close(socket),
        Err(Errno::CANCELED) => {}
        Err(error) => {
            core.counters.accept_errors += 1;
            let reason = || io::Error::from_raw_os_error(error.0).to_string();
            core.cache.incidents().note(Incident::AcceptFailed, reason);
        }
    }
}

/// Logs the busiest of the new hot keys. The cache raises alerts once per second, so this logs at most that often.
fn log_hot_keys(cache: &mut Cache) {
    if !cache.has_hot_alerts() {
        return;
    }
    let alerts = cache.take_hot_alerts();
    let Some(busiest) = alerts.iter().max_by_key(|alert| alert.rate) else { return };
    let (key, database, rate) = (busiest.key.escape_ascii(), busiest.database, busiest.rate);
    let others = match alerts.len() - 1 {
        0 => String::new(),
        others => format!("; HOTKEYS ALERTS has {others} more"),
    };
    tracing::warn!("hot key \"{key}\" of database {database}: about {rate} requests per second{others}");
}
