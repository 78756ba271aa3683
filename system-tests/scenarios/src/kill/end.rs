//! The ways to stop a server while its clients keep sending.

use std::fmt;
use std::io::{self, Read, Write};
use std::os::unix::process::ExitStatusExt as _;
use std::thread;
use std::time::Duration;

use client::Stream;
use harness::process::{Process, Signal};
use harness::timer::Timer;
use rand::RngExt;
use rand::rngs::StdRng;

use super::TIMEOUT;

/// A clean stop flushes memory to the SSD, which takes about this long here.
const STOP_US_MAX: u64 = 200_000;

/// A way to stop a server.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum StopMethod {
    /// SIGKILL.
    Kill,
    /// SIGTERM.
    Stop,
    /// The command SHUTDOWN.
    Shutdown,
    /// SIGTERM, then SIGKILL after a delay.
    StopThenKill { after_us: u64 },
    /// SIGTERM, then SIGINT after a delay.
    StopTwice { after_us: u64 },
}

impl StopMethod {
    /// Picks one at random.
    pub fn draw(rng: &mut StdRng) -> StopMethod {
        let after_us = rng.random_range(0..STOP_US_MAX);
        match rng.random_range(0..6) {
            0 | 1 => StopMethod::Kill,
            2 => StopMethod::Stop,
            3 => StopMethod::Shutdown,
            4 => StopMethod::StopThenKill { after_us },
            _ => StopMethod::StopTwice { after_us },
        }
    }

    /// Sends the signals or the command.
    pub fn begin(self, server: &Process) -> io::Result<()> {
        match self {
            StopMethod::Kill => server.signal(Signal::KILL),
            StopMethod::Stop => server.signal(Signal::TERM),
            StopMethod::Shutdown => shut_down(server),
            StopMethod::StopThenKill { after_us } => {
                server.signal(Signal::TERM)?;
                thread::sleep(Duration::from_micros(after_us));
                server.signal(Signal::KILL)
            }
            StopMethod::StopTwice { after_us } => {
                server.signal(Signal::TERM)?;
                thread::sleep(Duration::from_micros(after_us));
                server.signal(Signal::INT)
            }
        }
    }

    /// Waits until the process exits. Fails if the exit status is unexpected.
    pub fn wait(self, server: &mut Process) -> io::Result<()> {
        Timer::uninterrupted().until(&format!("{self} has ended the server"), || Ok(server.exit_status().is_some()))?;
        let status = server.wait()?;
        let is_killed = status.signal() == Some(Signal::KILL.as_raw());
        let is_fine = match self {
            StopMethod::Kill => is_killed,
            StopMethod::StopThenKill { .. } => is_killed || status.success(),
            // SIGINT forces an exit with status 1, if it arrives in time.
            StopMethod::StopTwice { .. } => matches!(status.code(), Some(0 | 1)),
            StopMethod::Stop | StopMethod::Shutdown => status.success(),
        };
        let how = format!("{status}: {}", server.log_tail());
        if is_fine { Ok(()) } else { Err(io::Error::other(format!("after {self} the server ended with {how}"))) }
    }
}

impl fmt::Display for StopMethod {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            StopMethod::Kill => f.write_str("SIGKILL"),
            StopMethod::Stop => f.write_str("SIGTERM"),
            StopMethod::Shutdown => f.write_str("SHUTDOWN"),
            StopMethod::StopThenKill { after_us } => write!(f, "SIGTERM and {} ms later SIGKILL", after_us / 1000),
            StopMethod::StopTwice { after_us } => write!(f, "SIGTERM and {} ms later SIGINT", after_us / 1000),
        }
    }
}

/// Sends SHUTDOWN, which succeeds by closing the connection.
fn shut_down(server: &Process) -> io::Result<()> {
    let mut stream = Stream::connect(server.address(), TIMEOUT)?;
    stream.write_all(b"SHUTDOWN\r\n")?;
    let mut reply = String::new();
    stream.read_to_string(&mut reply)?;
    if reply.is_empty() { Ok(()) } else { Err(io::Error::other(format!("SHUTDOWN was answered with {reply:?}"))) }
}
