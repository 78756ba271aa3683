//! The io_uring runtime.

use std::time::Duration;

use reactor::HostRing;
use settings::Settings;
use uring::{Features, KernelRing, Ring, Setup, SetupError};

use crate::runtime::serve;
use crate::runtime::worker::{CoreStart, Worker};

/// Creating a ring is retried while too much memory is locked. The kernel takes a few milliseconds to release the
/// locked memory of a killed server, and its successor may start sooner.
const RING_TRIES: usize = 50;
const RING_PAUSE: Duration = Duration::from_millis(10);

/// A core's receive buffers may take 1 / `BUFFERS_DIVISOR` of its memory, with at most `BUFFER_BYTES_MAX` each. Larger
/// buffers save receives and copies for values of 4 KiB and more, and only touched pages become resident.
const BUFFERS_DIVISOR: u64 = 64;
const BUFFER_BYTES_MAX: u64 = 32 * 1024;
/// With little memory there are fewer buffers, down to this many.
const BUFFER_COUNT_MIN: u64 = 128;

/// Runs a core on this thread until it has drained.
///
/// # Errors
/// A one-line message that says why the core could not start or had to stop.
pub fn run(start_args: CoreStart) -> Result<(), String> {
    start_args.pin_thread()?;
    let memory_bytes = start_args.live.settings().maxmemory / start_args.port.core_count() as u64;
    let ring = tested_ring(setup_for(memory_bytes)).map_err(|error| error.to_string())?;
    let busy_poll_us = start_args.live.settings().busy_poll_us;
    if busy_poll_us > 0 {
        let failed =
            |error| format!("--busy-poll-us: the kernel refuses it: {error}; use Linux 6.9 or newer, or set it to 0");
        ring.poll_network_cards(busy_poll_us).map_err(failed)?;
    }
    let Some(worker) = Worker::new(start_args, ring.handle(), &ring.features().kernel, "io_uring")? else {
        return Ok(());
    };
    worker.announce(ring.features());
    warn_of_kernel(ring.features(), &worker.host.settings());
    serve::run(worker, HostRing::Uring(Box::new(ring)))
}

/// Checks that io_uring is usable on this host.
///
/// # Errors
/// The kernel lacks a feature, or denies access.
pub fn check() -> Result<(), SetupError> {
    tested_ring(Setup::default()).map(drop)
}

/// The ring sizes for a core with `memory_bytes`.
fn setup_for(memory_bytes: u64) -> Setup {
    let (usual, total_bytes) = (Setup::default(), memory_bytes / BUFFERS_DIVISOR);
    let count = (total_bytes / u64::from(usual.buffer_bytes)).clamp(BUFFER_COUNT_MIN, usual.buffer_count.into());
    let bytes = (total_bytes / count).clamp(usual.buffer_bytes.into(), BUFFER_BYTES_MAX);
    Setup { buffer_count: 1 << count.ilog2(), buffer_bytes: 1 << bytes.ilog2(), ..usual }
}

fn tested_ring(setup: Setup) -> Result<KernelRing, SetupError> {
    let mut ring = retry_while_memory_locked(|| KernelRing::new(setup))?;
    uring::self_test(&mut ring)?;
    Ok(ring)
}

fn retry_while_memory_locked<T>(mut make: impl FnMut() -> Result<T, SetupError>) -> Result<T, SetupError> {
    for _ in 1..RING_TRIES {
        match make() {
            Err(SetupError::LockedMemory) => std::thread::sleep(RING_PAUSE),
            result => return result,
        }
    }
    make()
}

fn warn_of_kernel(features: &Features, settings: &Settings) {
    let has_unix = settings.unixsocket.is_some() || settings.memcached_unixsocket.is_some();
    if !features.unix_end_of_stream && has_unix && settings.timeout.is_zero() {
        tracing::warn!(
            "this kernel may not report that a Unix socket client has disconnected; set timeout, or use a newer kernel"
        );
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn receive_buffers_grow_with_the_memory() {
        let kib = [32, 511, 512, 2047, 2048, 1 << 20].map(|mib: u64| setup_for(mib << 20).buffer_bytes / 1024);
        assert_eq!(kib, [4, 4, 8, 16, 32, 32]);
        assert_eq!(
            [8, 64, 255, 256, 2048].map(|mib: u64| setup_for(mib << 20).buffer_count),
            [128, 256, 512, 1024, 1024]
        );
    }

    /// A server must be able to start right after its predecessor was killed, even with a low limit on locked memory.
    #[test]
    fn ring_creation_is_retried_only_while_memory_is_locked() {
        let mut tries = 0;
        let mut try_until = |last, error: fn() -> SetupError| {
            tries = 0;
            let made = retry_while_memory_locked(|| {
                tries += 1;
                if tries == last { Ok(()) } else { Err(error()) }
            });
            (made.is_ok(), tries)
        };
        assert_eq!(try_until(3, || SetupError::LockedMemory), (true, 3));
        assert_eq!(try_until(usize::MAX, || SetupError::LockedMemory), (false, RING_TRIES));
        assert_eq!(try_until(3, || SetupError::Descriptors), (false, 1));
    }
}
