//! One node of the cluster under test: its process, its files, and what it tells an operator.

use std::fs::{self, File};
use std::io::{self, Read, Write};
use std::net::SocketAddr;
use std::os::unix::process::CommandExt as _;
use std::path::{Path, PathBuf};
use std::process::{Child, ExitStatus, Stdio};
use std::time::Duration;

use client::{Connection, Stream};
use rustix::process::{Pid, Signal, kill_process};

use super::network::{Network, Place};
use crate::query::Query;
use harness::program::tied;

/// How long a node may take for one reply.
pub const REPLY_TIMEOUT: Duration = Duration::from_secs(5);

/// A node. Its process is killed on drop.
pub struct Node {
    pub place: Place,
    /// Its `cluster-node-timeout` from the next start on.
    pub timeout_ms: u64,
    pub directory: PathBuf,
    /// The addresses for clients and for HTTP, as of the last start.
    pub address: SocketAddr,
    http: SocketAddr,
    log: PathBuf,
    child: Option<Child>,
}

impl Node {
    /// Creates a stopped node, with an empty directory under `root`.
    pub fn new(number: usize, timeout_ms: u64, root: &Path, network: &Network) -> io::Result<Node> {
        let place = Place { node: number, has_moved: false };
        let (directory, log) = (root.join(format!("node-{number}")), root.join(format!("node-{number}.txt")));
        let address = network.address(place);
        let node = Node { place, timeout_ms, directory, address, http: address, log, child: None };
        node.remove_files().map(|()| node)
    }

    /// Starts the process, and does not wait for it.
    pub fn start(&mut self, server: &Path, flags: &[String], network: &Network) -> io::Result<()> {
        assert!(self.child.is_none(), "the node is already running");
        let [port, cluster_port, http_port] = network.ports(self.place.node);
        self.address = network.address(self.place);
        self.http = (self.address.ip(), http_port).into();
        let cpus = core_affinity::get_core_ids().unwrap_or_default();
        let cpu = cpus.get(self.place.node % cpus.len().max(1)).map_or(0, |cpu| cpu.id);
        let mut command = tied(server);
        for (name, value) in [
            ("--bind", self.address.ip().to_string()),
            ("--port", port.to_string()),
            ("--cluster-port", cluster_port.to_string()),
            ("--cluster-announce-ip", self.place.ip().to_string()),
            ("--metrics-bind", self.http.to_string()),
            ("--cluster-node-timeout", self.timeout_ms.to_string()),
            ("--cores", cpu.to_string()),
        ] {
            command.args([name, &value]);
        }
        command.args(["--memcached-port", "0", "--spin-us", "0", "--maxmemory", "128mb", "--save", ""]);
        command.arg("--dir").arg(&self.directory).args(flags);
        if let Some(group) = network.group(self.place.node) {
            command.gid(group);
        }
        let log = File::options().create(true).append(true).open(&self.log)?;
        // A separate process group keeps Ctrl-C from reaching the node.
        command.process_group(0).stdin(Stdio::null()).stdout(log.try_clone()?).stderr(log);
        self.child = Some(command.spawn()?);
        Ok(())
    }

    /// The process ID, if it was started and has not been stopped.
    pub fn pid(&self) -> Option<u32> {
        self.child.as_ref().map(Child::id)
    }

    /// Sends a signal, and does not wait for its effect.
    pub fn signal(&self, signal: Signal) {
        // The child has not been reaped, so its PID cannot have been reused.
        let _ = self.pid().and_then(|pid| Pid::from_raw(pid as i32)).map(|pid| kill_process(pid, signal));
    }

    /// Kills the process with SIGKILL.
    pub fn kill(&mut self) {
        self.signal(Signal::KILL);
        let _ = self.child.take().map(|mut child| child.wait());
    }

    /// The exit status, once, if the process has ended by itself.
    pub fn take_exit(&mut self) -> Option<ExitStatus> {
        let status = self.child.as_mut()?.try_wait().ok()??;
        self.child = None;
        Some(status)
    }

    /// The last line that it printed.
    pub fn last_line(&self) -> String {
        let text = fs::read_to_string(&self.log).unwrap_or_default();
        text.lines().rfind(|line| !line.trim().is_empty()).unwrap_or_default().to_owned()
    }

    /// Empties its directory.
    pub fn remove_files(&self) -> io::Result<()> {
        let _ = fs::remove_dir_all(&self.directory);
        fs::create_dir(&self.directory)
    }

    pub fn connect(&self) -> io::Result<Connection> {
        Ok(Connection::connect(self.address, REPLY_TIMEOUT)?)
    }

    /// Calls a command that replies with a string, on a new connection.
    pub fn text(&self, args: &[&str]) -> io::Result<String> {
        self.connect()?.text(args)
    }

    /// A field of CLUSTER INFO; empty if the node does not answer.
    pub fn cluster_info(&self, field: &str) -> String {
        let text = self.text(&["CLUSTER", "INFO"]).unwrap_or_default();
        text.lines().find_map(|line| line.strip_prefix(field)?.strip_prefix(':')).unwrap_or_default().to_owned()
    }

    /// True if `/readyz` answers 200.
    pub fn is_ready(&self) -> bool {
        let ask = || -> io::Result<[u8; 12]> {
            let (mut stream, mut status) = (Stream::connect(self.http, REPLY_TIMEOUT)?, [0; 12]);
            stream.write_all(b"GET /readyz HTTP/1.1\r\nHost: pinion\r\nConnection: close\r\n\r\n")?;
            stream.read_exact(&mut status).map(|()| status)
        };
        ask().is_ok_and(|status| status.ends_with(b"200"))
    }
}

impl Drop for Node {
    fn drop(&mut self) {
        self.kill();
    }
}
