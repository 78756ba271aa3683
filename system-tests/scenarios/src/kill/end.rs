//! The ways to stop a server while its clients keep sending.

use std::fmt;
use std::io::{self, Read, Write};
use std::process::Command;
use std::thread;
use std::time::Duration;

use client::Stream;
use rand::RngExt;
use rand::rngs::StdRng;

use super::TIMEOUT;
use crate::clock::{Clock, nanos};
use crate::soak::server::Server;

/// A clean stop flushes memory to the SSD, which takes about this long here.
const STOP_US_MAX: u64 = 200_000;
const END_POLL: Duration = Duration::from_millis(2);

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
    /// SIGTERM, then a second SIGTERM after a delay.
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
    pub fn begin(self, server: &Server) -> io::Result<()> {
        match self {
            StopMethod::Kill => server.kill(),
            StopMethod::Stop => terminate(server),
            StopMethod::Shutdown => shut_down(server),
            StopMethod::StopThenKill { after_us } => {
                terminate(server)?;
                thread::sleep(Duration::from_micros(after_us));
                server.kill()
            }
            StopMethod::StopTwice { after_us } => {
                terminate(server)?;
                thread::sleep(Duration::from_micros(after_us));
                terminate(server)
            }
        }
    }

    /// Waits until the process exits. Fails if the exit status is unexpected.
    pub fn wait(self, server: &mut Server) -> io::Result<()> {
        let clock = Clock::start();
        let how = loop {
            if let Some(how) = server.end() {
                break how;
            }
            if clock.now() > nanos(TIMEOUT) {
                return Err(io::Error::other(format!("the server still runs {TIMEOUT:?} after {self}")));
            }
            thread::sleep(END_POLL);
        };
        let is_killed = how.starts_with("signal: 9 ");
        let is_fine = match self {
            StopMethod::Kill => is_killed,
            StopMethod::StopThenKill { .. } => is_killed || how.starts_with("exit status: 0"),
            // A second signal forces an exit with status 1, if it arrives in time.
            StopMethod::StopTwice { .. } => {
                ["exit status: 0", "exit status: 1"].iter().any(|wanted| how.starts_with(wanted))
            }
            StopMethod::Stop | StopMethod::Shutdown => how.starts_with("exit status: 0"),
        };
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
            StopMethod::StopTwice { after_us } => write!(f, "SIGTERM and {} ms later another", after_us / 1000),
        }
    }
}

fn terminate(server: &Server) -> io::Result<()> {
    // The child has not been reaped, so its PID cannot have been reused. It may have exited already.
    Command::new("kill").args(["-TERM", &server.pid.to_string()]).status().map(drop)
}

/// Sends SHUTDOWN, which succeeds by closing the connection.
fn shut_down(server: &Server) -> io::Result<()> {
    let mut stream = Stream::connect(server.resp, TIMEOUT)?;
    stream.write_all(b"SHUTDOWN\r\n")?;
    let mut reply = String::new();
    stream.read_to_string(&mut reply)?;
    if reply.is_empty() { Ok(()) } else { Err(io::Error::other(format!("SHUTDOWN was answered with {reply:?}"))) }
}
