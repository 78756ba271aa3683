//! The process of an external generator, killed on drop.

use std::fs::File;
use std::io;
use std::path::Path;
use std::process::{Child, ExitStatus, Stdio};
use std::sync::atomic::AtomicBool;
use std::thread;
use std::time::Duration;

use crate::clock::{Clock, nanos};
use crate::cpu;
use crate::rounds::check_stop;
use crate::servers::tied_command;

const POLL: Duration = Duration::from_millis(20);

/// A running generator. Waiting for it fails once it has run for its time limit, or when `stop` is set.
pub struct Process {
    child: Child,
    clock: Clock,
    limit: Duration,
}

impl Process {
    /// Starts `command`, with its output in `log`.
    pub fn start(command: &[String], log: &Path, limit: Duration) -> io::Result<Process> {
        let file = File::create(log)?;
        let child = tied_command(command).stdin(Stdio::null()).stdout(file.try_clone()?).stderr(file).spawn()?;
        Ok(Process { child, clock: Clock::start(), limit })
    }

    /// Waits until the threads that it starts have ended, or until it exits.
    pub fn await_workers(&mut self, stop: &AtomicBool) -> io::Result<()> {
        let mut had_workers = false;
        while self.child.try_wait()?.is_none() {
            let has_workers = cpu::thread_count(self.child.id()) > 1;
            if had_workers && !has_workers {
                break;
            }
            had_workers = has_workers;
            self.pause(stop)?;
        }
        Ok(())
    }

    /// Waits until it exits.
    pub fn await_exit(&mut self, stop: &AtomicBool) -> io::Result<ExitStatus> {
        loop {
            if let Some(status) = self.child.try_wait()? {
                return Ok(status);
            }
            self.pause(stop)?;
        }
    }

    fn pause(&self, stop: &AtomicBool) -> io::Result<()> {
        if self.clock.now() > nanos(self.limit) {
            return Err(io::Error::other(format!("the load generator did not finish within {:?}", self.limit)));
        }
        thread::sleep(POLL);
        check_stop(stop)
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}
