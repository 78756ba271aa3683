//! The replica's socket to its primary.
//!
//! Invariant: in every phase, a read fails once the primary has been silent for the current `repl-timeout`.

use std::io::{self, Read, Write};
use std::time::Duration;

use cache::ReplicaRole;
use client::{Connection, Stream};
use rustix::event::{PollFd, PollFlags};
use settings::{LiveSettings, Settings};

/// How often a waiting read checks the timeout, which CONFIG SET may change.
const CHECK_EVERY: Duration = Duration::from_millis(100);
/// The lower bound on `repl-timeout`. A socket would interpret a timeout of zero as no timeout.
const TIMEOUT_MIN: Duration = Duration::from_secs(1);
/// How often the time of the last read is published, in milliseconds. INFO shows whole seconds.
const PUBLISH_EVERY_MS: u64 = 50;
/// How often the primary gets a newline during a full sync, in nanoseconds: at least twice per `repl-timeout`.
const KEEP_ALIVE_EVERY_NS: u64 = 400_000_000;

/// The connection to the primary.
pub type PrimaryConnection = Connection<PrimarySocket>;

/// A stream that enforces `repl-timeout`, and counts what it receives for INFO.
pub struct PrimarySocket {
    /// The underlying stream.
    pub stream: Stream,
    /// A second read timeout, which applies if it is shorter than `repl-timeout`.
    pub timeout_max: Duration,
    /// When the last keep-alive was sent, in monotonic nanoseconds; `None` while keep-alives are off.
    keep_alive_ns: Option<u64>,
    live: LiveSettings,
    replica_role: ReplicaRole,
    revision: u64,
    published_ms: u64,
}

/// How long the primary may be silent.
pub fn repl_timeout(settings: &Settings) -> Duration {
    settings.repl_timeout.max(TIMEOUT_MIN)
}

impl PrimarySocket {
    /// Wraps a stream to the primary. `revision` identifies the REPLICAOF change that selected this primary.
    pub fn new(stream: Stream, live: LiveSettings, replica_role: ReplicaRole, revision: u64) -> PrimarySocket {
        let timeout_max = Duration::MAX;
        PrimarySocket { stream, timeout_max, keep_alive_ns: None, live, replica_role, revision, published_ms: 0 }
    }

    /// Turns keep-alives on or off.
    pub fn set_keep_alive(&mut self, is_on: bool) {
        self.keep_alive_ns = is_on.then(|| self.live.environment().now_ns());
    }

    /// Sends a keep-alive newline if one is due. A failed write turns keep-alives off.
    pub fn keep_alive(&mut self) {
        if self.keep_alive_ns.is_some_and(|sent_ns| self.live.environment().now_ns() - sent_ns >= KEEP_ALIVE_EVERY_NS) {
            let is_sent = self.stream.write_all(b"\n").is_ok();
            self.set_keep_alive(is_sent);
        }
    }

    /// Fails with `TimedOut` if a read that started at `started_ns` has waited too long.
    pub fn check_timeout(&self, started_ns: u64) -> io::Result<()> {
        let timeout = repl_timeout(&self.live.settings()).min(self.timeout_max);
        let is_expired = Duration::from_nanos(self.live.environment().now_ns() - started_ns) > timeout;
        if is_expired { Err(io::ErrorKind::TimedOut.into()) } else { Ok(()) }
    }

    /// Reads from a stream that has input, or whose socket is readable. `None` if a TLS record is still incomplete.
    pub fn read_ready(&mut self, out: &mut [u8]) -> io::Result<Option<usize>> {
        let Some(count) = self.stream.read_once(out)? else { return Ok(None) };
        self.replica_role.count_input(count as u64);
        let now_ms = self.live.environment().unix_ms();
        if count > 0 && now_ms.abs_diff(self.published_ms) >= PUBLISH_EVERY_MS {
            self.published_ms = now_ms;
            // A handshake or an unfinished full sync does not make this replica's data any newer.
            self.replica_role.update_stats(self.revision, |stats| {
                if stats.is_connected {
                    stats.heard_ms = now_ms;
                }
            });
        }
        Ok(Some(count))
    }
}

impl Read for PrimarySocket {
    fn read(&mut self, out: &mut [u8]) -> io::Result<usize> {
        let started_ns = self.live.environment().now_ns();
        loop {
            self.keep_alive();
            let is_ready = self.stream.has_input()
                || self.live.environment().poll(&mut [PollFd::new(&self.stream, PollFlags::IN)], CHECK_EVERY)?;
            match if is_ready { self.read_ready(out)? } else { None } {
                Some(count) => return Ok(count),
                None => self.check_timeout(started_ns)?,
            }
        }
    }
}

impl Write for PrimarySocket {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.stream.write(bytes)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.stream.flush()
    }
}
