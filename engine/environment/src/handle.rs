//! The handle that a node passes to its parts.

use std::sync::{Condvar, Mutex, Weak};
use std::task::Waker;

use tokio::sync::Notify;

use crate::simulation::Simulation;

/// The environment of one node. The default is the host.
#[derive(Clone, Copy, Debug)]
pub struct Environment {
    pub(crate) simulation: Option<&'static dyn Simulation>,
    pub(crate) changes: &'static Changes,
}

/// Counts a node's notifications, and wakes the threads and tasks that wait for one.
#[derive(Debug, Default)]
pub(crate) struct Changes {
    pub count: Mutex<u64>,
    pub threads: Condvar,
    pub tasks: Notify,
    /// For threads that wait in a system call.
    pub watchers: Mutex<Vec<Weak<Waker>>>,
}

impl Default for Environment {
    fn default() -> Environment {
        static CHANGES: Changes = Changes {
            count: Mutex::new(0),
            threads: Condvar::new(),
            tasks: Notify::const_new(),
            watchers: Mutex::new(Vec::new()),
        };
        Environment { simulation: None, changes: &CHANGES }
    }
}

impl Environment {
    /// The environment of a new simulated process. Its few bytes are never freed.
    pub fn simulated(simulation: &'static dyn Simulation) -> Environment {
        Environment { simulation: Some(simulation), changes: Box::leak(Box::default()) }
    }

    /// False on the host.
    pub fn is_simulated(self) -> bool {
        self.simulation.is_some()
    }

    /// `None` on the host.
    pub fn simulation(self) -> Option<&'static dyn Simulation> {
        self.simulation
    }

    /// Ends the process at once, with exit code 1.
    pub fn fail(self) -> ! {
        self.simulation.map_or_else(|| std::process::exit(1), Simulation::fail)
    }
}
