//! What a simulator provides in place of the kernel. Each call concerns the node whose thread is running.

use std::fs::File;
use std::io;
use std::net::SocketAddr;
use std::os::fd::{BorrowedFd, OwnedFd};
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use client::SimulatedNetwork;
use object_store::ObjectStore;
use rustix::event::PollFd;
use tokio::runtime::Runtime;

/// A simulated host. Its sockets and files have real descriptors, but it controls their data and timing.
pub trait Simulation: SimulatedNetwork {
    /// The function that reads the time since boot, in nanoseconds.
    fn stopwatch(&self) -> fn() -> u64;
    /// The wall clock, since the Unix epoch.
    fn wall_time(&self) -> Duration;
    /// The function that suspends the running thread for a time.
    fn sleeper(&self) -> fn(Duration);
    /// Runs other threads until `is_ready` returns true, or `timeout` has passed.
    fn wait(&self, timeout: Duration, is_ready: &mut dyn FnMut() -> bool);
    /// Waits for an event on any of `descriptors`, and sets their events. Returns false after `timeout`.
    fn poll(&self, descriptors: &mut [PollFd<'_>], timeout: Duration) -> bool;
    /// Waits for an event of an epoll instance whose registrations are all edge-triggered.
    fn wait_for_epoll(&self, epoll: BorrowedFd<'_>, timeout: Duration);
    /// Starts a thread.
    fn spawn(&self, name: &str, run: Box<dyn FnOnce() + Send>);
    /// Runs `side` on a new thread and `main` on this one, and returns when both have.
    fn run_both(&self, side: Box<dyn FnOnce() + Send + '_>, main: Box<dyn FnOnce() + '_>);
    /// Runs an event loop until `work` is complete.
    fn run_loop(&self, runtime: &Runtime, work: Pin<&mut dyn Future<Output = ()>>);
    /// Ends the process.
    fn fail(&self) -> !;
    /// Opens a listener.
    fn listen(&self, address: SocketAddr) -> io::Result<OwnedFd>;
    /// Connects without waiting. `None` if no answer will come.
    fn connect(&self, address: SocketAddr) -> Option<io::Result<OwnedFd>>;
    /// The bucket that all nodes share.
    fn bucket(&self) -> Arc<dyn ObjectStore>;
    /// Waits for one access to the disk.
    fn await_disk(&self, is_write: bool) -> io::Result<()>;
    /// Writes some of `bytes`.
    fn write_file(&self, file: &File, bytes: &[u8]) -> io::Result<usize>;
    /// Makes a file's content survive a power failure.
    fn sync_file(&self, file: &File) -> io::Result<()>;
}
