//! The epoll runtime, for hosts where io_uring is unavailable or not wanted.
//!
//! It has all features of the io_uring runtime, but needs two or three system calls per request instead of a fraction
//! of one.

use std::thread;

use environment::{FOREVER, Simulation};
use reactor::HostRing;
use uring::{EpollRing, FileWorker, Ring, Setup};

use crate::runtime::serve;
use crate::runtime::worker::{CoreStart, Worker};

/// The receive buffers have the same total size as io_uring's, but are fewer and larger, because each receive is a
/// system call.
const SETUP: Setup = Setup { sq_entries: 0, cq_entries: 0, buffer_count: 256, buffer_bytes: 16 * 1024 };

/// Threads per core for SSD I/O, which also limits the reads in flight. They run on the core's CPU.
const FILE_WORKERS: usize = 16;
/// In a simulation, two suffice to reorder reads and writes.
const SIMULATED_FILE_WORKERS: usize = 2;
/// The stack size of the SSD threads. They do little but system calls, yet an unoptimized build needs more than 64 KiB.
const STACK_BYTES: usize = 256 * 1024;

/// Runs a core on this thread until it has drained.
///
/// # Errors
/// A one-line message that says why the core could not start or had to stop.
pub fn run(start_args: CoreStart) -> Result<(), String> {
    start_args.pin_thread()?;
    let mut ring = EpollRing::new(SETUP).map_err(|error| {
        format!("cannot create the core's epoll instance: {error}; raise the limit of open files (ulimit -n)")
    })?;
    let has_files = start_args.common.storage.is_some();
    match start_args.common.environment.simulation() {
        None if has_files => (0..FILE_WORKERS).try_for_each(|_| start(ring.file_worker()))?,
        None => {}
        Some(simulation) => simulate(simulation, &mut ring, has_files),
    }
    let refusal = start_args.common.uring_error.clone();
    let kernel = rustix::system::uname().release().to_string_lossy().into_owned();
    let Some(worker) = Worker::new(start_args, ring.handle(), &kernel, "epoll")? else { return Ok(()) };
    match refusal {
        Some(why) => worker.announce(&format_args!("epoll on Linux {kernel}, which costs more than io_uring: {why}")),
        None => worker.announce(&format_args!("epoll on Linux {kernel}")),
    }
    serve::run(worker, HostRing::Epoll(Box::new(ring)))
}

fn start(worker: FileWorker) -> Result<(), String> {
    let builder = thread::Builder::new().name("pinion-files".to_owned()).stack_size(STACK_BYTES);
    #[allow(clippy::disallowed_methods, reason = "the runtime is where threads begin")]
    let thread = builder.spawn(|| worker.run());
    // The thread exits when the ring is dropped.
    thread.map(drop).map_err(|error| {
        format!("cannot start a thread for the SSD: {error}; raise the limit of processes (ulimit -u)")
    })
}

/// Makes the ring and its file workers wait in simulated time.
fn simulate(simulation: &'static dyn Simulation, ring: &mut EpollRing, has_files: bool) {
    ring.sleep_with(Box::new(|epoll, time| simulation.wait_for_epoll(epoll, time)));
    for worker in (0..SIMULATED_FILE_WORKERS).filter(|_| has_files).map(|_| ring.file_worker()) {
        let run = move || {
            while !worker.has_ended() {
                simulation.wait(FOREVER, &mut || worker.has_job() || worker.has_ended());
                // The files are preallocated, so a full disk fails no write.
                let _ = simulation.await_disk(false);
                worker.run_one();
            }
        };
        simulation.spawn("pinion-files", Box::new(run));
    }
}
