//! The loop that ticks a reactor until it has shut down, on io_uring or epoll.
//!
//! It spins before each sleep while that is useful (`pace::idle`), and moves the items in memory to the SSD on exit.
//!
//! Absent on purpose: creating the ring and the core, which the program does.

#[cfg(feature = "glommio")]
pub mod glommio;
mod late_ticks;
mod maintenance;

use std::io;
use std::time::Duration;

use cache::SpillCursor;
use l2::Tier;
use uring::{EpollRing, KernelRing, Ring, Wait};

pub use self::late_ticks::LateTicks;
pub use self::maintenance::{Host, Maintenance, Pacing, ShutdownState, Signals};
use crate::pace::clock::{Clock, HostClock};
use crate::pace::idle::Spinner;
use crate::pace::lender::Lender;
use crate::reactor::core::Core;
use crate::reactor::{Listener, Progress, Reactor};

/// How long a core that has closed all its connections sleeps between checks on whether the other cores have too.
const DRAINED_SLEEP: Duration = Duration::from_millis(1);

/// How long a shutdown may spend writing items from memory to the SSD.
const SPILL_US_MAX: u64 = 10_000_000;

/// The sleep between polls for the return of lent shards. Timer slack may add 50 us.
const LENT_SLEEP: Duration = Duration::from_micros(20);

/// A ring on the host's kernel.
pub enum HostRing {
    /// io_uring.
    Uring(Box<KernelRing>),
    /// epoll.
    Epoll(Box<EpollRing>),
}

/// A reactor on a `HostRing`.
pub struct EventLoop(AnyReactor);

enum AnyReactor {
    Uring(Box<Reactor<KernelRing, HostClock>>),
    Epoll(Box<Reactor<EpollRing, HostClock>>),
}

impl EventLoop {
    /// Creates the loop. `Reactor::new` describes the order of `listeners`.
    #[inline(never)]
    pub fn new(ring: HostRing, clock: HostClock, mut core: Box<Core>, listeners: Vec<Listener>) -> EventLoop {
        EventLoop(match ring {
            HostRing::Uring(mut ring) => {
                core.disk.prepare(&mut *ring);
                AnyReactor::Uring(Box::new(Reactor::new(*ring, clock, *core, listeners)))
            }
            HostRing::Epoll(mut ring) => {
                core.disk.prepare(&mut *ring);
                AnyReactor::Epoll(Box::new(Reactor::new(*ring, clock, *core, listeners)))
            }
        })
    }

    /// Serves on this thread until the core has drained.
    ///
    /// # Errors
    /// A one-line message that says why the core had to stop.
    #[inline(never)]
    pub fn serve(&mut self, mut maintenance: Maintenance<'_>) -> Result<(), String> {
        match &mut self.0 {
            AnyReactor::Uring(reactor) => serve(reactor, &mut maintenance),
            AnyReactor::Epoll(reactor) => serve(reactor, &mut maintenance),
        }
    }

    /// After `serve`, writes the items in memory to the SSD, hottest first and within a time limit. Returns the tiers
    /// whose indexes can be saved, with their shard numbers.
    ///
    /// # Errors
    /// The ring has failed.
    #[inline(never)]
    pub fn spill(&mut self) -> Result<Vec<(usize, Tier)>, String> {
        match &mut self.0 {
            AnyReactor::Uring(reactor) => spill(reactor),
            AnyReactor::Epoll(reactor) => spill(reactor),
        }
    }
}

fn spill<R: Ring>(reactor: &mut Reactor<R, HostClock>) -> Result<Vec<(usize, Tier)>, String> {
    let until_us = reactor.clock().now().mono_us + SPILL_US_MAX;
    let evictions = |core: &Core| (!core.cache.shards.is_lent()).then(|| core.cache.shards.observers.tier_evictions());
    let (mut spilling, evicted_before) = (SpillCursor::default(), evictions(reactor.core()));
    let tick = |reactor: &mut Reactor<R, HostClock>, wait| reactor.tick(wait).map(drop).map_err(ring_failed);
    // The writes of an unfinished script must not outlast the process.
    while !reactor.core().cache.shards.is_lent()
        && !reactor.core().cache.has_busy_data()
        && reactor.clock().now().mono_us < until_us
        && reactor.core().cache.shards.spill(&mut spilling)
    {
        let is_behind = reactor.core().cache.shards.observers.is_tier_backlogged();
        tick(reactor, if is_behind { Wait::AtMost(Duration::from_millis(1)) } else { Wait::No })?;
    }
    if reactor.core().cache.shards.is_lent() {
        return Ok(give_up("another core has not returned the shards that it borrowed"));
    }
    let (core, late_count) = (reactor.core().id().index(), reactor.core().cache.shards.unspilled_count(&spilling));
    if late_count + spilling.refused_count > 0 {
        tracing::warn!(
            "SSD tier: core {core} has not written all its items before the shutdown: {late_count} for lack of time, \
             and {} because of l2-max-value-size, l2-size, l2-seen-min or l2-write-rate",
            spilling.refused_count
        );
    }
    reactor.core().cache.shards.observers.write_tiers();
    tick(reactor, Wait::No)?;
    while !reactor.core().cache.shards.is_lent() {
        if reactor.core().disk.is_idle() && !reactor.core().cache.shards.has_unwritten_items() {
            if let Some(count @ 1..) = evictions(reactor.core()).zip(evicted_before).map(|(now, before)| now - before) {
                tracing::warn!(
                    "SSD tier: core {core} has dropped {count} items during the shutdown, because the file of a shard \
                     is full; raise l2-size"
                );
            }
            return Ok(reactor.core().cache.take_tiers());
        }
        if reactor.clock().now().mono_us > until_us + SPILL_US_MAX {
            return Ok(give_up("SSD writes timed out"));
        }
        reactor.core().cache.shards.observers.write_tiers();
        tick(reactor, Wait::AtMost(Duration::from_millis(1)))?;
    }
    Ok(give_up("another core has not returned the shards that it borrowed"))
}

/// Logs why a core saves no index, and returns no tiers.
fn give_up(reason: &str) -> Vec<(usize, Tier)> {
    tracing::error!("{reason} during shutdown; the next start recovers as after a crash");
    Vec::new()
}

/// Ticks until the drain is complete.
fn serve<R: Ring>(reactor: &mut Reactor<R, HostClock>, maintenance: &mut Maintenance<'_>) -> Result<(), String> {
    let mut spinner = Spinner::new(maintenance.spin_us());
    let (mut wait, mut lender) = (Wait::No, Lender::default());
    loop {
        let progress = reactor.tick(wait).map_err(ring_failed)?;
        if progress != Progress::Lent {
            lender.has_shards();
        }
        wait = match progress {
            Progress::Idle(longest) if spin(reactor, &mut spinner) => maintenance.wait(longest),
            Progress::Busy | Progress::Idle(_) => Wait::No,
            // Tick once more before giving up on the shards: they may have returned just before the last core drained.
            Progress::Lent if maintenance.have_all_drained() => match reactor.tick(Wait::No).map_err(ring_failed)? {
                Progress::Lent => return Ok(()),
                Progress::Busy | Progress::Idle(_) | Progress::Drained => Wait::No,
            },
            Progress::Lent => {
                maintenance.beat();
                wait_for_shards(&mut lender, reactor.core().sleep);
                continue;
            }
            Progress::Drained if maintenance.may_end() => return Ok(()),
            // Keep running until all cores have drained, since they may still need this core's shards.
            Progress::Drained => Wait::AtMost(DRAINED_SLEEP),
        };
        if maintenance.is_stopping(reactor.core()) {
            reactor.begin_drain();
        }
        if maintenance.apply_settings(reactor.core()) {
            spinner.set_max(maintenance.spin_us());
        }
        if maintenance.housekeep(reactor.core()) {
            spinner.preempted();
        }
        if maintenance.has_news {
            wait = maintenance.shorten(wait);
        }
    }
}

fn ring_failed(error: io::Error) -> String {
    format!("the kernel's ring failed: {error}")
}

/// Waits for lent shards. If the loan takes long, the borrower may need our CPU. A short sleep gives it up and returns
/// soon, whereas a yield could cost a whole time slice of several milliseconds.
fn wait_for_shards(lender: &mut Lender, sleep: fn(Duration)) {
    if lender.must_sleep() {
        sleep(LENT_SLEEP);
    } else {
        std::hint::spin_loop();
    }
}

/// Polls for work for as long as the spinner allows. Returns true if the core should now sleep.
#[inline]
fn spin<R: Ring>(reactor: &mut Reactor<R, HostClock>, spinner: &mut Spinner) -> bool {
    let spin_us = spinner.next_us();
    if spin_us == 0 {
        reactor.core().ticks.record_sleep();
        return true;
    }
    if reactor.has_submissions() {
        return false;
    }
    let (began_us, mut spun_us) = (reactor.ended_us(), 0);
    loop {
        for _ in 0..16 {
            if reactor.poll() {
                spinner.found_work(true);
                reactor.core().ticks.record_spin(true, spun_us);
                return false;
            }
            std::hint::spin_loop();
        }
        spun_us = reactor.clock().now().mono_us.saturating_sub(began_us);
        if spun_us >= u64::from(spin_us) {
            spinner.found_work(false);
            reactor.core().ticks.record_spin(false, spun_us);
            reactor.core().ticks.record_sleep();
            return true;
        }
    }
}
