//! The glommio runtime: the same reactor on a glommio executor instead of Pinion's own ring.
//!
//! ```text
//! accept task per listener -----.                               .--> send(2) at once; a task waits for a slow peer
//! receive task per connection ---+--> Events --> driver: tick --+
//! alarm ------------------------'                               '--> starts and cancels receives, closes sockets
//! ```
//!
//! glommio hides its rings behind tasks and futures, so `GlommioRing` implements `Ring` with tasks. They queue
//! completions in `Events`, and one more task, the driver, ticks the reactor whenever there are any. The reactor still
//! handles limits, backpressure, jobs and shutdown, as in the other runtimes.
//!
//! Invariants
//! - No borrow of shared state is held across an await. All access is inside poll functions.
//! - The driver sleeps only while `Events` is empty, and never longer than the reactor allows.
//!
//! Absent on purpose: multishot operations, provided buffers, deferred task work and the adaptive spin, none of which
//! glommio has. It spins before every sleep, for the `spin-us` that was set at startup.

mod accept;
mod events;
mod ring;
mod socket;

use std::future::{Future, poll_fn};
use std::os::fd::OwnedFd;
use std::pin::Pin;
use std::rc::Rc;
use std::task::{Context, Poll};
use std::time::Duration;

use glommio::timer::Timer;
use glommio::{LocalExecutor, LocalExecutorBuilder, Placement};
use uring::Wait;

use crate::heap;
use crate::pace::clock::HostClock;
use crate::reactor::core::Core;
use crate::reactor::{Listener, Progress, Reactor};
use crate::serve::Maintenance;
use events::Events;
use ring::GlommioRing;

/// glommio's minimum for file I/O buffers, which are never used.
const FILE_MEMORY_BYTES: usize = 64 * 1024;
/// Effectively disables glommio's preemption timer. If that timer expires just as glommio 0.9 starts to run tasks,
/// glommio goes to sleep with runnable tasks and may never wake. `POLL_EVERY_US` takes its place.
const PREEMPTED_AFTER: Duration = Duration::from_secs(3600);
/// The driver lets glommio poll its rings at least this often, which is the precision of TTLs.
const POLL_EVERY_US: u64 = 1_000;
/// The shortest wait that makes glommio poll its rings. A zero wait does not.
const SHORTEST_WAIT: Duration = Duration::from_micros(1);

/// A glommio executor that can run a core.
pub struct GlommioLoop(LocalExecutor);

impl GlommioLoop {
    /// The submission queue depth, as in the io_uring runtime.
    pub const RING_DEPTH: usize = 1024;

    /// Creates the executor of this thread, which spins for `spin_us` before each sleep.
    ///
    /// # Errors
    /// A one-line message with the problem and its fix.
    pub fn new(spin_us: u32) -> Result<GlommioLoop, String> {
        let builder = LocalExecutorBuilder::new(Placement::Unbound)
            .spin_before_park(Duration::from_micros(spin_us.into()))
            .io_memory(FILE_MEMORY_BYTES)
            .ring_depth(Self::RING_DEPTH)
            .preempt_timer(PREEMPTED_AFTER);
        builder.make().map(GlommioLoop).map_err(|error| {
            let fix = "allow 512 KiB of locked memory (ulimit -l, LimitMEMLOCK=) and io_uring, or set runtime to uring";
            format!("glommio does not start: {error}; {fix}")
        })
    }

    /// Serves on this thread until the core has drained. `sockets` are those of `listeners`.
    ///
    /// # Errors
    /// A one-line message that says why the core could not start or had to stop.
    #[inline(never)]
    pub fn serve(
        &self,
        (clock, core): (HostClock, Core),
        (listeners, sockets): (Vec<Listener>, Vec<OwnedFd>),
        mut maintenance: Maintenance<'_>,
    ) -> Result<(), String> {
        self.0.run(async move {
            let events = Rc::new(Events::default());
            let ring = GlommioRing::new(Rc::clone(&events), sockets)?;
            serve(&mut Reactor::new(ring, clock, core, listeners), &events, &mut maintenance).await
        })
    }
}

/// Ticks until the drain is complete.
async fn serve(
    reactor: &mut Reactor<GlommioRing, HostClock>,
    events: &Events,
    maintenance: &mut Maintenance<'_>,
) -> Result<(), String> {
    let mut alarm = Alarm::default();
    let mut polled_us = 0;
    loop {
        let progress = reactor.tick(Wait::No).map_err(|error| format!("the ring failed: {error}"))?;
        let now_us = reactor.core().now.mono_us;
        let is_turn_wanted = events.is_turn_wanted();
        match progress {
            Progress::Idle(longest) if events.is_empty() && !is_turn_wanted && heap::unreturned_bytes() == 0 => {
                alarm.set(now_us, longest);
                reactor.core().ticks.record_sleep();
                sleep(events, &mut alarm).await;
                polled_us = now_us;
            }
            Progress::Idle(_) if !is_turn_wanted && now_us - polled_us < POLL_EVERY_US => {}
            // Let glommio collect new input between ticks, as `enter` does in the other runtimes.
            Progress::Idle(_) | Progress::Busy => {
                poll_rings().await;
                polled_us = now_us;
                events.begin_turn();
            }
            Progress::Lent => unreachable!("a single core never lends its shards"),
            Progress::Drained => return Ok(()),
        }
        if maintenance.is_stopping(reactor.core()) {
            reactor.begin_drain();
        }
        maintenance.apply_settings(reactor.core());
        maintenance.housekeep(reactor.core());
    }
}

/// Lets glommio poll its rings, by waiting on a very short timer. A timer that has already expired when it is first
/// polled does not yield to glommio, and with cold CPU caches that can happen every time. So the wait doubles until the
/// timer is pending once.
async fn poll_rings() {
    let (mut wait, mut has_begun) = (SHORTEST_WAIT, false);
    let mut timer = Timer::new(wait);
    poll_fn(|cx| {
        while Pin::new(&mut timer).poll(cx).is_ready() {
            if has_begun {
                return Poll::Ready(());
            }
            wait *= 2;
            timer = Timer::new(wait);
        }
        has_begun = true;
        Poll::Pending
    })
    .await;
}

/// Sleeps until an event is queued or the alarm fires.
async fn sleep(events: &Events, alarm: &mut Alarm) {
    let mut has_slept = false;
    poll_fn(|cx| {
        if has_slept || alarm.is_over(cx) {
            return Poll::Ready(());
        }
        has_slept = true;
        events.wake_for_next(cx.waker());
        Poll::Pending
    })
    .await;
}

/// The timer that ends the driver's sleep. It stays armed across many short sleeps: firing early costs one tick, and
/// re-arming it for every sleep would cost more.
#[derive(Default)]
struct Alarm {
    timer: Option<Timer>,
    /// When it fires.
    at_us: u64,
    /// True once the timer has been polled, and so has the driver's waker.
    is_watched: bool,
}

impl Alarm {
    /// Makes the alarm fire no later than `longest` after `now_us`.
    fn set(&mut self, now_us: u64, longest: Duration) {
        let until_us = now_us + u64::try_from(longest.as_micros()).unwrap_or(u64::MAX / 2);
        // Keep the current timer if it fires soon enough. One that is already due may have fired unnoticed, so it is
        // replaced.
        if now_us < self.at_us && self.at_us <= until_us {
            return;
        }
        self.timer = Some(Timer::new(longest));
        self.at_us = until_us;
        self.is_watched = false;
    }

    /// True if the alarm fired before it was first polled. Otherwise it will wake the task of `cx`.
    fn is_over(&mut self, cx: &mut Context<'_>) -> bool {
        if self.is_watched {
            return false;
        }
        self.is_watched = true;
        let Some(timer) = &mut self.timer else { return false };
        Pin::new(timer).poll(cx).is_ready()
    }
}
