//! A machine-wide lock, because two comparisons on the same cores would distort each other.

use std::env;
use std::fs::{File, OpenOptions, TryLockError};
use std::io;
use std::sync::atomic::AtomicBool;
use std::thread;
use std::time::Duration;

use harness::print;

use crate::rounds::check_stop;

const POLL: Duration = Duration::from_millis(200);

/// Holds the lock until it is dropped or the process exits.
pub struct MachineLock {
    _lock: File,
}

impl MachineLock {
    /// Waits until no other comparison runs on this machine.
    pub fn take(stop: &AtomicBool) -> io::Result<MachineLock> {
        let path = env::temp_dir().join("pinion-bench.lock");
        let lock = OpenOptions::new().write(true).create(true).truncate(false).open(path)?;
        let mut is_told = false;
        loop {
            match lock.try_lock() {
                Ok(()) => return Ok(MachineLock { _lock: lock }),
                Err(TryLockError::Error(e)) => return Err(e),
                Err(TryLockError::WouldBlock) if is_told => {}
                Err(TryLockError::WouldBlock) => {
                    print::stderr("another comparison is running on this machine; waiting for it to finish");
                    is_told = true;
                }
            }
            check_stop(stop)?;
            thread::sleep(POLL);
        }
    }
}
