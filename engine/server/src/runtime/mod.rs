//! The process around the reactor: startup, threads, shutdown, and the three I/O runtimes (io_uring, epoll, glommio).
//!
//! This is the top of the crate. It wires the other directories together, and none of them imports it.

pub mod admin_thread;
pub mod background;
pub mod barrier;
pub mod check;
mod core_host;
pub mod epoll;
#[cfg(feature = "glommio")]
mod glommio;
pub mod listen;
pub mod node;
pub mod numa;
mod numa_room;
mod placement;
pub mod process;
mod realtime;
mod reload;
mod serve;
pub mod shared_state;
pub mod shutdown;
pub mod start;
mod startup_pages;
mod trainer;
mod umask;
pub mod uring;
pub(crate) mod worker;
mod writers;
