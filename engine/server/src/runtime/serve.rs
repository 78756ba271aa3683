//! The loop that ticks a reactor until it has shut down. The io_uring and epoll runtimes use it.
//!
//! It spins before each sleep while that is useful (`pace::idle`), and saves the SSD tier on exit.
//!
//! Absent on purpose: creating the ring, which `uring` and `epoll` do.

use std::io;
use std::time::Duration;

use cache::SpillCursor;
use uring::{Ring, Wait};

use crate::pace::clock::{Clock, HostClock};
use crate::pace::idle::Spinner;
use crate::pace::lender::Lender;
use crate::reactor::{Progress, Reactor};
use crate::runtime::start::Listening;
use crate::runtime::worker::{Maintenance, Worker};
use crate::ssd::Storage;

/// How long a core that has closed all its connections sleeps between checks on whether the other cores have too.
const DRAINED_SLEEP: Duration = Duration::from_millis(1);

/// How long a shutdown may spend writing items from memory to the SSD.
const SPILL_US_MAX: u64 = 10_000_000;

/// The sleep between polls for the return of lent shards. Timer slack may add 50 us.
const LENT_SLEEP: Duration = Duration::from_micros(20);

/// Serves on this thread until the core has drained.
///
/// # Errors
/// A one-line message that says why the core had to stop.
pub fn run<R: Ring>(worker: Worker, mut ring: R) -> Result<(), String> {
    let Worker { mut core, clock, listening: Listening { listeners, sockets, unix, environment }, maintenance, .. } =
        worker;
    if !environment.is_simulated() {
        uring::scheduler::sleep_instead_of_yielding(core.sleep);
    }
    core.disk.prepare(&mut ring);
    let mut reactor = Reactor::new(ring, clock, core, listeners);
    let (storage, saves) = (maintenance.storage(), reactor.core().cache.saves.clone());
    let ended = serve(&mut reactor, maintenance);
    drop((sockets, unix));
    if let (Ok(()), Some(storage)) = (&ended, storage) {
        let core = reactor.core();
        if core.is_first() && saves.last_outcome() == Some(true) {
            storage.pairing().record();
        }
        return save_ssd_tiers(&mut reactor, &storage);
    }
    ended
}

/// Writes the items in memory to the SSD, hottest first and within a time limit, and then saves the indexes.
fn save_ssd_tiers<R: Ring>(reactor: &mut Reactor<R, HostClock>, storage: &Storage) -> Result<(), String> {
    let until_us = reactor.clock().now().mono_us + SPILL_US_MAX;
    let mut spilling = SpillCursor::default();
    let tick = |reactor: &mut Reactor<R, HostClock>, wait| reactor.tick(wait).map(drop).map_err(ring_failed);
    // The writes of an unfinished script must not outlast the process.
    while !reactor.core().cache.shards.is_lent()
        && !reactor.core().cache.has_busy_data()
        && reactor.clock().now().mono_us < until_us
        && reactor.core().cache.shards.spill(&mut spilling)
    {
        tick(reactor, Wait::No)?;
    }
    if reactor.core().cache.shards.is_lent() {
        // The core that borrowed the shards has failed.
        return Ok(());
    }
    reactor.core().cache.shards.observers.write_tiers();
    tick(reactor, Wait::No)?;
    while !reactor.core().disk.is_idle() {
        if reactor.clock().now().mono_us > until_us + SPILL_US_MAX {
            tracing::error!("SSD writes timed out during shutdown; the next start recovers as after a crash");
            return Ok(());
        }
        tick(reactor, Wait::AtMost(DRAINED_SLEEP))?;
    }
    for (shard, tier) in reactor.core().cache.take_tiers() {
        if let Err(line) = storage.save(shard, tier) {
            tracing::error!("{line}; this shard will be empty at the next start");
        }
    }
    Ok(())
}

/// Ticks until the drain is complete.
fn serve<R: Ring>(reactor: &mut Reactor<R, HostClock>, mut maintenance: Maintenance) -> Result<(), String> {
    let mut spinner = Spinner::new(spin_us(&maintenance));
    let (mut wait, mut lender) = (Wait::No, Lender::default());
    loop {
        let progress = reactor.tick(wait).map_err(ring_failed)?;
        if progress != Progress::Lent {
            lender.has_shards();
        }
        wait = match progress {
            Progress::Busy => Wait::No,
            Progress::Idle(longest) if spin(reactor, &mut spinner) => maintenance.wait(longest),
            Progress::Idle(_) => Wait::No,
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
            spinner.set_max(spin_us(&maintenance));
        }
        if maintenance.housekeep(reactor.core()) {
            spinner.preempted();
        }
    }
}

/// A core with real-time priority must not spin, since that would keep all other threads off its CPU.
fn spin_us(maintenance: &Maintenance) -> u32 {
    let settings = maintenance.settings();
    if settings.realtime_priority > 0 { 0 } else { settings.spin_us }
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
