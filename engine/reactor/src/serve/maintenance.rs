//! A core's checks between ticks: for a shutdown, changed settings, and periodic work.
//!
//! Invariant: on a usual tick these read only the `Signals`. The `Host` is called after a change, and after a sweep.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use uring::Wait;

use super::late_ticks::LateTicks;
use crate::heap;
use crate::pace::coalesce::{Coalescer, Sample};
use crate::pace::late::Counters;
use crate::pace::pulse::Pulse;
use crate::reactor::core::Core;
use crate::reactor::cores::offer;
use crate::reactor::periodic::SWEEP_EVERY_US;

/// How often a core publishes its accounted memory, for comparison with the RSS.
const ACCOUNT_EVERY_US: u64 = 1000;

/// The program that runs a core. Its methods are called on the core's thread, between ticks.
pub trait Host {
    /// The current settings of the loop.
    fn pacing(&self) -> Pacing;

    /// Applies changed settings to the core.
    fn apply_settings(&mut self, core: &mut Core);

    /// Publishes the core's stats and incidents, and passes it those of the process.
    fn exchange_stats(&mut self, core: &mut Core);

    /// Publishes the core's incidents.
    fn take_incidents(&mut self, core: &mut Core);

    /// Advances a requested shutdown.
    fn advance_shutdown(&mut self, core: &mut Core) -> ShutdownState;

    /// Records that this core has closed all its connections. Called once.
    fn note_drained(&mut self);

    /// True once all cores have drained or one has failed. Shards that are still lent then will not return.
    fn have_all_drained(&self) -> bool;
}

/// The settings that the loop itself follows.
#[derive(Clone, Copy, Debug)]
pub struct Pacing {
    /// The longest spin before a sleep, in microseconds.
    pub spin_us: u32,
    /// The core may have real-time priority.
    pub is_realtime: bool,
    /// The memory limit of the process, in bytes.
    pub memory_bytes: u64,
}

/// How far a core is in a shutdown.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ShutdownState {
    /// None has begun, or it was cancelled.
    Serving,
    /// It may still be cancelled.
    Preparing,
    /// The core closes its connections.
    Draining,
}

/// What a core shares with other threads, and can check or update on every tick.
pub struct Signals<'a> {
    /// Set to request a shutdown.
    pub stop: &'a AtomicBool,
    /// The number of changes to the settings.
    pub settings_revision: &'a AtomicU64,
    /// Receives the core's accounted memory.
    pub accounted_bytes: &'a AtomicU64,
    /// Shows that the core is not stuck.
    pub pulse: &'a Pulse,
}

/// A core's work between ticks.
pub struct Maintenance<'a> {
    host: &'a mut dyn Host,
    signals: Signals<'a>,
    pacing: Pacing,
    shutdown: ShutdownState,
    is_drained: bool,
    revision: u64,
    /// The time of the sweep after which it last exchanged stats.
    housekept_us: u64,
    /// It has changed the core since the last tick, which has not allowed for that in its sleep.
    pub(super) has_news: bool,
    accounted_us: u64,
    preemptions: u64,
    coalescer: Coalescer,
    late_ticks: LateTicks,
}

impl<'a> Maintenance<'a> {
    /// Any change to the settings since the process started is applied after the first tick.
    pub fn new(host: &'a mut dyn Host, signals: Signals<'a>, late_ticks: LateTicks) -> Maintenance<'a> {
        Maintenance {
            pacing: host.pacing(),
            host,
            signals,
            shutdown: ShutdownState::Serving,
            is_drained: false,
            revision: 0,
            housekept_us: 0,
            has_news: false,
            accounted_us: 0,
            preemptions: 0,
            coalescer: Coalescer::default(),
            late_ticks,
        }
    }

    /// A core with real-time priority must not spin, since that would keep all other threads off its CPU.
    pub(super) fn spin_us(&self) -> u32 {
        if self.pacing.is_realtime { 0 } else { self.pacing.spin_us }
    }

    /// Shows that this core is not stuck.
    #[inline]
    pub(super) fn beat(&self) {
        self.signals.pulse.beat();
    }

    /// Advances a requested shutdown. Returns true once the core should drain.
    #[inline]
    pub(super) fn is_stopping(&mut self, core: &mut Core) -> bool {
        let is_asked = self.signals.stop.load(Ordering::Relaxed) || core.shutdown_request.is_some();
        if self.shutdown == ShutdownState::Preparing || is_asked && self.shutdown == ShutdownState::Serving {
            self.note_change(core);
            self.shutdown = self.host.advance_shutdown(core);
        }
        self.shutdown == ShutdownState::Draining
    }

    /// Marks this core as drained (all its connections are closed), and returns true once all cores are. Until then,
    /// other cores may need its shards.
    pub(super) fn may_end(&mut self) -> bool {
        if !std::mem::replace(&mut self.is_drained, true) {
            self.host.note_drained();
        }
        self.have_all_drained()
    }

    /// True once all cores have drained or one has failed.
    pub(super) fn have_all_drained(&self) -> bool {
        self.host.have_all_drained()
    }

    /// Applies changed settings. Returns true if there were any.
    #[inline]
    pub(super) fn apply_settings(&mut self, core: &mut Core) -> bool {
        let revision = self.signals.settings_revision.load(Ordering::Acquire);
        let has_changed = revision != self.revision;
        if has_changed {
            self.revision = revision;
            self.note_change(core);
            self.host.apply_settings(core);
            self.pacing = self.host.pacing();
        }
        has_changed
    }

    fn note_change(&mut self, core: &mut Core) {
        (core.idle_until_us, self.has_news) = (0, true);
        core.periodic.note_event();
    }

    /// Ends `wait` in time for the sweep that the news have made due.
    #[cold]
    pub(super) fn shorten(&mut self, wait: Wait) -> Wait {
        self.has_news = false;
        let (Wait::AtMost(limit) | Wait::Coalesce { limit, .. }) = wait else { return wait };
        wait.with_limit(limit.min(Duration::from_micros(SWEEP_EVERY_US)))
    }

    /// The `Wait` for a sleep of at most `limit`.
    #[inline]
    pub(super) fn wait(&self, limit: Duration) -> Wait {
        if heap::unreturned_bytes() > 0 { Wait::No } else { self.coalescer.wait(limit) }
    }

    /// Does the periodic work that is due. Returns true if the core was preempted in an interval that has just ended.
    #[inline(always)]
    pub(super) fn housekeep(&mut self, core: &mut Core) -> bool {
        if self.shutdown == ShutdownState::Draining {
            // Hand over the incidents now, without waiting for the interval: this may be the last call.
            self.host.take_incidents(core);
        }
        self.late_ticks.after_tick(core);
        if heap::unreturned_bytes() > 0 {
            heap::return_some();
        }
        if core.now.mono_us - self.accounted_us >= ACCOUNT_EVERY_US {
            self.accounted_us = core.now.mono_us;
            let bytes = core.resident_bytes() + heap::unreturned_bytes() as u64;
            self.signals.accounted_bytes.store(bytes, Ordering::Relaxed);
        }
        core.periodic.swept_us != self.housekept_us && self.end_interval(core)
    }

    #[cold]
    #[inline(never)]
    fn end_interval(&mut self, core: &mut Core) -> bool {
        (self.housekept_us, core.idle_until_us) = (core.periodic.swept_us, 0);
        self.late_ticks.explain(core, true);
        heap::trim_spares(self.pacing.memory_bytes as usize / core.cache.shards.core_count(), core.spare_bytes_max());
        let (receives, requests) = core.ticks.traffic();
        let Counters { queued_us: waited_us, usage, .. } = self.late_ticks.counters;
        let (loans, disk_reads) = (core.loans.activity, core.disk.stats.reads);
        // A core with real-time priority is there to answer at once, whatever shares its CPU.
        let waited_us = if self.pacing.is_realtime { 0 } else { waited_us };
        self.coalescer.decide(Sample { now_us: core.now.mono_us, waited_us, receives, requests, loans, disk_reads });
        self.host.exchange_stats(core);
        if core.cache.shards.memory().is_adjusting() || core.cache.shards.memory().wants_feedback() {
            self.note_change(core);
        }
        heap::set_thread_cache(!core.cache.shards.memory().is_defragmenting());
        offer::maintain_home(core);
        self.beat();
        std::mem::replace(&mut self.preemptions, usage.involuntary_switches) < self.preemptions
    }
}
