//! pinion-environment: how a node reads clocks, waits, starts threads, and uses streams and files.
//!
//! ```text
//!   background code --> Environment --> the kernel
//!                                   '-> a Simulation, which runs all threads of all nodes in turn
//! ```
//!
//! Invariant: a node's threads block only in calls of its environment. A simulation could not continue otherwise.
//!
//! Absent on purpose: operations on directories, which a simulation leaves to the kernel.
#![forbid(unsafe_code)]

mod clocks;
mod files;
mod handle;
mod random;
mod simulation;
mod streams;
mod threads;
mod waiting;

pub use self::clocks::monotonic_ns;
pub use self::files::DataFile;
pub use self::handle::Environment;
pub use self::random::{random, random_name};
pub use self::simulation::Simulation;
pub use self::streams::Listener;
pub use self::threads::{JOB_THREAD, StartError, Thread, event_loop};
pub use self::waiting::FOREVER;
