//! Samples the server's memory throughout the run.

use std::io;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::Duration;

use client::Connection;
use harness::query::{Query as _, info_field};

use crate::load::target::Target;
use crate::servers::rss_bytes;

const INTERVAL: Duration = Duration::from_millis(100);

/// The highest values seen, in bytes.
#[derive(Clone, Copy, Debug, Default)]
pub struct Peaks {
    /// INFO's `used_memory`.
    pub used: u64,
    /// Resident memory.
    pub rss: u64,
    /// INFO's `maxmemory`; 0 if there is no limit.
    pub limit: u64,
    /// Samples for which INFO failed.
    pub failures: u64,
}

/// Samples until `is_done` is set. With a `pid`, resident memory is also read from the kernel.
pub fn watch(target: &Target, pid: Option<u32>, is_done: &AtomicBool) -> Peaks {
    let (mut peaks, mut connection) = (Peaks::default(), None);
    while !is_done.load(Ordering::Relaxed) {
        match info(target, &mut connection) {
            Ok(text) => {
                let field = |name| info_field(&text, name).unwrap_or(0);
                peaks.used = peaks.used.max(field("used_memory"));
                peaks.rss = peaks.rss.max(field("used_memory_rss"));
                peaks.limit = peaks.limit.max(field("maxmemory"));
            }
            Err(_) => peaks.failures += 1,
        }
        peaks.rss = peaks.rss.max(pid.and_then(|pid| rss_bytes(pid).ok()).unwrap_or(0));
        thread::sleep(INTERVAL);
    }
    peaks
}

/// Calls INFO, and keeps the connection if that succeeds.
fn info(target: &Target, kept: &mut Option<Connection>) -> io::Result<String> {
    let mut connection = kept.take().map_or_else(|| target.connect().map(Connection::new), Ok)?;
    let text = connection.text(&["INFO", "memory"])?;
    *kept = Some(connection);
    Ok(text)
}
