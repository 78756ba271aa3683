//! A server process for a comparison, started on a free loopback port and killed on drop.

pub mod lock;
pub mod peer;

use std::env;
use std::fs::{self, File};
use std::io;
use std::net::{Ipv4Addr, SocketAddr, TcpListener};
use std::path::PathBuf;
use std::process::{Child, Command, Stdio};
use std::thread;
use std::time::Duration;

use self::peer::{Kind, Peer, on_path};
use crate::clock::{Clock, nanos};
use crate::compare::memory::rss_bytes;
use crate::load::target::Target;
use crate::query::is_listening;

const READY_MAX: Duration = Duration::from_secs(10);
const READY_POLL: Duration = Duration::from_millis(20);
const LOG_LINES_SHOWN: usize = 4;

/// A running server; dropping it kills the process and waits for its end.
pub struct ServerProcess {
    peer: Peer,
    child: Child,
    target: Target,
    log: PathBuf,
}

impl ServerProcess {
    /// Starts `peer` on the calling thread's core and waits until it accepts connections.
    pub fn start(peer: &Peer, core: usize, limit_mib: u64) -> io::Result<ServerProcess> {
        let address = free_address()?;
        let log = env::temp_dir().join(format!("pinion-bench-{}-{}.log", std::process::id(), address.port()));
        let file = File::create(&log)?;
        let mut command = tied_command(&peer.args(address.port(), core, limit_mib));
        command.stdin(Stdio::null()).stdout(file.try_clone()?).stderr(file).current_dir(env::temp_dir());
        let child = command.spawn()?;
        let mut server = ServerProcess { peer: peer.clone(), child, target: Target::Tcp(address), log };
        server.await_ready(address)?;
        Ok(server)
    }

    /// Its name in reports.
    pub fn name(&self) -> &str {
        &self.peer.name
    }

    /// The kind of server.
    pub fn kind(&self) -> Kind {
        self.peer.kind
    }

    /// The address that it listens on.
    pub fn target(&self) -> &Target {
        &self.target
    }

    /// The process ID.
    pub fn pid(&self) -> u32 {
        self.child.id()
    }

    /// Its resident memory.
    pub fn rss_bytes(&self) -> io::Result<u64> {
        rss_bytes(self.pid())
    }

    fn await_ready(&mut self, address: SocketAddr) -> io::Result<()> {
        let clock = Clock::start();
        loop {
            if let Some(status) = self.child.try_wait()? {
                return Err(io::Error::other(format!("did not start ({status}): {}", self.log_tail())));
            }
            if is_listening(address) {
                return Ok(());
            }
            if clock.now() > nanos(READY_MAX) {
                return Err(io::Error::other(format!("is not listening after {READY_MAX:?}: {}", self.log_tail())));
            }
            thread::sleep(READY_POLL);
        }
    }

    /// The last lines of its output.
    pub fn log_tail(&self) -> String {
        let text = fs::read_to_string(&self.log).unwrap_or_default();
        let lines: Vec<&str> = text.lines().filter(|line| !line.trim().is_empty()).collect();
        lines[lines.len().saturating_sub(LOG_LINES_SHOWN)..].join(" / ")
    }
}

impl Drop for ServerProcess {
    fn drop(&mut self) {
        // Nothing is persisted, so SIGKILL is safe, and it bounds the wait.
        let _ = self.child.kill();
        let _ = self.child.wait();
        let _ = fs::remove_file(&self.log);
    }
}

/// Builds a command that the kernel kills if we die without running `Drop`. This needs setpriv to be installed.
pub fn tied_command(args: &[String]) -> Command {
    let mut args = args.iter();
    let mut command = match on_path("setpriv") {
        Some(setpriv) => {
            let mut command = Command::new(setpriv);
            command.args(["--pdeathsig", "KILL", "--"]);
            command
        }
        None => Command::new(args.next().map_or("", String::as_str)),
    };
    command.args(args);
    command
}

/// A loopback address that is currently free.
pub fn free_address() -> io::Result<SocketAddr> {
    TcpListener::bind((Ipv4Addr::LOCALHOST, 0))?.local_addr()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn shell(script: &str) -> Peer {
        Peer { name: "test".into(), kind: Kind::Pinion, command: ["sh", "-c", script].map(String::from).to_vec() }
    }

    #[test]
    fn a_server_that_exits_at_once_is_reported_with_its_log() {
        // Occasionally another test binds the free port before the shell exits.
        let start = |_| ServerProcess::start(&shell("echo no such flag >&2; exit 3"), 0, 1).err();
        let error = (0..5).find_map(start).expect("it never listens");
        let text = error.to_string();
        assert!(text.contains("exit status: 3") && text.contains("no such flag"), "{text}");
    }

    #[test]
    fn dropping_a_server_ends_its_process() {
        let address = free_address().unwrap();
        let child = tied_command(&["sleep".into(), "600".into()]).spawn().unwrap();
        let pid = child.id();
        let log = env::temp_dir().join("pinion-bench-no-such-log");
        drop(ServerProcess { peer: shell(""), child, target: Target::Tcp(address), log });
        assert!(!PathBuf::from(format!("/proc/{pid}")).exists());
    }
}
