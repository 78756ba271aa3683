//! The control loop: one thread for all coordination with a low rate.
//!
//! Its tasks wait for timers, sockets and the node's notifications. Whatever may block, they run as a job on another
//! thread, so a hung disk or peer delays no heartbeat. They are dropped once the cores have stopped.

use environment::Environment;
use tokio::runtime::Handle;

/// A handle to the loop, for any thread.
#[derive(Clone)]
pub struct Control {
    /// The environment of the node.
    pub environment: Environment,
    /// The loop.
    pub handle: Handle,
}

impl Control {
    /// Adds a task.
    pub fn spawn(&self, task: impl Future<Output = ()> + Send + 'static) {
        self.handle.spawn(Box::pin(task) as std::pin::Pin<Box<dyn Future<Output = ()> + Send>>);
    }

    /// Has the loop start a job. A thread that a core started itself would share the core's CPU.
    pub fn start_job(&self, job: impl FnOnce() + Send + 'static) {
        let environment = self.environment;
        self.spawn(async move { environment.start_job(job) });
    }
}
