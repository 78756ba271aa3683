//! Runs a core's event loop on io_uring or epoll, and saves its SSD tiers on exit.

use reactor::{EventLoop, HostRing};

use crate::runtime::start::Listening;
use crate::runtime::startup_pages;
use crate::runtime::worker::Worker;

/// Serves on this thread until the core has drained.
///
/// # Errors
/// A one-line message that says why the core had to stop.
pub fn run(worker: Worker, ring: HostRing) -> Result<(), String> {
    let Worker {
        core, clock, listening: Listening { listeners, sockets, unix, environment }, host, late_ticks, ..
    } = worker;
    let sleep = core.sleep;
    let (storage, saves, is_first) = (host.common.storage.clone(), core.cache.saves.clone(), core.is_first());
    let mut event_loop = EventLoop::new(ring, clock, core, listeners);
    if !environment.is_simulated() {
        uring::scheduler::sleep_instead_of_yielding(sleep);
        startup_pages::release_stack();
    }
    let ended = host.maintain(late_ticks, |maintenance| event_loop.serve(maintenance));
    drop((sockets, unix));
    let (Ok(()), Some(storage)) = (&ended, storage) else { return ended };
    if is_first && saves.last_outcome() == Some(true) {
        storage.pairing().record();
    }
    for (shard, tier) in event_loop.spill()? {
        if let Err(line) = storage.save(shard, tier) {
            tracing::error!("{line}; this shard will be empty at the next start");
        }
    }
    Ok(())
}
