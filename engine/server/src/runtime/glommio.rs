//! The glommio runtime, which runs one core.

use reactor::GlommioLoop;
use settings::Settings;
use uring::RingHandle;

use crate::runtime::worker::{CoreStart, Worker};

/// Runs a core on this thread until it has drained.
///
/// # Errors
/// A one-line message that says why the core could not start or had to stop.
pub fn run(start_args: CoreStart) -> Result<(), String> {
    start_args.pin_thread()?;
    let executor = GlommioLoop::new(start_args.live.settings().spin_us)?;
    let kernel = rustix::system::uname().release().to_string_lossy().into_owned();
    let Some(worker) = Worker::new(start_args, RingHandle(-1), &kernel, "io_uring")? else { return Ok(()) };
    worker.announce(&format_args!("glommio's io_uring on Linux {kernel}: ring depth {}", GlommioLoop::RING_DEPTH));
    let Worker { core, clock, listening, host, late_ticks, .. } = worker;
    host.maintain(late_ticks, |it| executor.serve((clock, *core), (listening.listeners, listening.sockets), it))
}

/// Checks that glommio can start on this host.
///
/// # Errors
/// A one-line message with the problem and its fix.
pub fn check(settings: &Settings) -> Result<(), String> {
    GlommioLoop::new(settings.spin_us).map(drop)
}
