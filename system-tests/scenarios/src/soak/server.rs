//! The server under test: either started here on free loopback ports, or already running.

use std::env;
use std::fs::{self, File};
use std::io;
use std::net::{Ipv4Addr, SocketAddr, TcpListener};
use std::path::{Path, PathBuf};
use std::process::{Child, Stdio};
use std::thread;
use std::time::Duration;

use crate::clock::{Clock, nanos};
use crate::query::is_listening;
use harness::program::tied;

const READY_MAX: Duration = Duration::from_secs(20);
const READY_POLL: Duration = Duration::from_millis(20);
const LOG_LINES_SHOWN: usize = 6;

/// A server. If it was started here, it is killed on drop.
pub struct Server {
    /// The RESP address.
    pub resp: SocketAddr,
    /// The memcached address, if any.
    pub text: Option<SocketAddr>,
    /// The metrics address, if any.
    pub metrics: Option<SocketAddr>,
    /// The process ID.
    pub pid: u32,
    started: Option<(Child, PathBuf)>,
}

impl Server {
    /// Attaches to a running server.
    pub fn attach(resp: SocketAddr, text: Option<SocketAddr>, pid: u32) -> Server {
        Server { resp, text, metrics: None, pid, started: None }
    }

    /// Starts the binary at `path` with `flags` appended to ours, and waits until it accepts connections.
    pub fn start(path: &Path, maxmemory: &str, flags: &[String]) -> io::Result<Server> {
        let [resp, text, metrics] = free_addresses()?;
        let log = env::temp_dir().join(format!("pinion-soak-{}-{}.log", std::process::id(), resp.port()));
        let file = File::create(&log)?;
        let mut command = tied(path);
        command.args(["--port", &resp.port().to_string(), "--memcached-port", &text.port().to_string()]);
        // On a slow host the server would shed expensive commands, and their replies could not be verified.
        command.args(["--overload-timeout", "0"]);
        command.args([
            "--maxmemory",
            maxmemory,
            "--metrics-bind",
            &metrics.to_string(),
            "--enable-debug-command",
            "local",
            "--dir",
            &env::temp_dir().to_string_lossy(),
            "--dbfilename",
            &snapshot(&log).file_name().unwrap_or_default().to_string_lossy(),
        ]);
        command.args(flags).stdin(Stdio::null()).stdout(file.try_clone()?).stderr(file);
        let child = command.spawn()?;
        let (pid, metrics) = (child.id(), Some(metrics));
        let mut server = Server { resp, text: Some(text), metrics, pid, started: Some((child, log)) };
        server.await_ready()?;
        Ok(server)
    }

    fn await_ready(&mut self) -> io::Result<()> {
        let clock = Clock::start();
        while !is_listening(self.resp) {
            if let Some(end) = self.end() {
                return Err(io::Error::other(format!("the server did not start: {end}")));
            }
            if clock.now() > nanos(READY_MAX) {
                return Err(io::Error::other(format!("the server is not listening after {READY_MAX:?}")));
            }
            thread::sleep(READY_POLL);
        }
        Ok(())
    }

    /// Kills it with SIGKILL.
    pub fn kill(&self) -> io::Result<()> {
        self.signal("-KILL")
    }

    /// Stops it with SIGTERM and waits, so that it leaves nothing in shared memory.
    pub fn stop(mut self) -> io::Result<()> {
        self.signal("-TERM")?;
        self.started.as_mut().map_or(Ok(()), |(child, _)| child.wait().map(drop))
    }

    fn signal(&self, signal: &str) -> io::Result<()> {
        // The child has not been reaped, so its PID cannot have been reused.
        let status = std::process::Command::new("kill").args([signal, &self.pid.to_string()]).status()?;
        if status.success() { Ok(()) } else { Err(io::Error::other("the server cannot be killed")) }
    }

    /// The exit status and the end of the log of a server started here; `None` while it runs.
    pub fn end(&mut self) -> Option<String> {
        let (child, log) = self.started.as_mut()?;
        let status = child.try_wait().ok()??;
        let text = fs::read_to_string(log).unwrap_or_default();
        let lines: Vec<&str> = text.lines().filter(|line| !line.trim().is_empty()).collect();
        Some(format!("{status}: {}", lines[lines.len().saturating_sub(LOG_LINES_SHOWN)..].join(" / ")))
    }
}

/// The path of the snapshot, next to the log.
fn snapshot(log: &Path) -> PathBuf {
    log.with_extension("rdb")
}

impl Drop for Server {
    fn drop(&mut self) {
        if let Some((child, log)) = &mut self.started {
            // Nothing needs to be persisted, so SIGKILL is safe, and it bounds the wait.
            let _ = child.kill();
            let _ = child.wait();
            let _ = fs::remove_file(&*log);
            let _ = fs::remove_file(snapshot(log));
        }
    }
}

/// Distinct loopback addresses that are currently free.
fn free_addresses<const COUNT: usize>() -> io::Result<[SocketAddr; COUNT]> {
    let mut listeners = Vec::new();
    for _ in 0..COUNT {
        listeners.push(TcpListener::bind((Ipv4Addr::LOCALHOST, 0))?);
    }
    let addresses = listeners.iter().map(TcpListener::local_addr).collect::<io::Result<Vec<_>>>()?;
    Ok(addresses.try_into().expect("as many as listeners"))
}
