//! A server that can be stopped and started again, with the same address, directory and log.

use std::net::SocketAddr;
use std::os::unix::process::CommandExt as _;
use std::path::{Path, PathBuf};
use std::process::{Command, ExitStatus};
use std::time::Duration;
use std::{fs, io};

use client::Connection;

use crate::cluster::map::{self, Member};
use crate::process::{Log, Process, Signal};
use crate::query::{Fields, Query};

/// A server. Its process is killed on drop.
pub struct Node {
    /// The number by which reports name it.
    pub number: usize,
    /// The address for clients.
    pub address: SocketAddr,
    /// The value of `dir`.
    pub directory: PathBuf,
    /// The file with the output of all its starts.
    pub log: PathBuf,
    /// How long it may take for one reply.
    timeout: Duration,
    /// The last process, which is kept after its exit for its log.
    process: Option<Process>,
    state: State,
}

/// What the test has done to a node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum State {
    /// It was never started, was killed, or has been seen to exit.
    Stopped,
    /// It was started.
    Running,
    /// It got SIGSTOP.
    Paused,
    /// It got SIGTERM.
    Stopping,
}

impl Node {
    /// Creates a stopped node with its directory and log under `root`.
    pub fn new(number: usize, address: SocketAddr, root: &Path, timeout: Duration) -> io::Result<Node> {
        let (directory, log) = (root.join(format!("node-{number}")), root.join(format!("node-{number}.log")));
        fs::create_dir_all(&directory)
            .map_err(|error| io::Error::new(error.kind(), format!("cannot create {}: {error}", directory.display())))?;
        Ok(Node { number, address, directory, log, timeout, process: None, state: State::Stopped })
    }

    /// The flags for its address and directory, which Redis and Valkey know too.
    pub fn flags(&self) -> [String; 6] {
        let (ip, port, directory) = (self.address.ip(), self.address.port(), self.directory.display());
        ["--bind", &ip.to_string(), "--port", &port.to_string(), "--dir", &directory.to_string()].map(String::from)
    }

    /// Starts the process, and does not wait for it.
    pub fn spawn(&mut self, command: &mut Command) -> io::Result<()> {
        assert_eq!(self.state, State::Stopped, "node {} is already running", self.number);
        // A separate process group keeps Ctrl-C from reaching the node.
        self.process = Some(Process::spawn(command.process_group(0), Log::File(&self.log))?);
        self.state = State::Running;
        Ok(())
    }

    /// What the test has done to it.
    pub fn state(&self) -> State {
        self.state
    }

    /// The process, unless the node is stopped.
    pub fn process(&self) -> Option<&Process> {
        self.process.as_ref().filter(|_| self.state != State::Stopped)
    }

    /// The process ID, unless the node is stopped.
    pub fn pid(&self) -> Option<u32> {
        self.process().map(Process::pid)
    }

    /// Sends a signal unless the node is stopped, and does not wait for its effect.
    pub fn signal(&mut self, signal: Signal) -> io::Result<()> {
        let Some(process) = self.process() else { return Ok(()) };
        process.signal(signal)?;
        self.state = match signal {
            Signal::STOP => State::Paused,
            Signal::CONT => State::Running,
            Signal::TERM => State::Stopping,
            _ => self.state,
        };
        Ok(())
    }

    /// Sends SIGKILL, and waits for the exit.
    pub fn kill(&mut self) {
        self.state = State::Stopped;
        // This fails only if the process is gone.
        let _ = self.process.as_mut().map(|process| process.stop(Signal::KILL));
    }

    /// The exit status, if the process has ended. Only the first call after the exit returns it.
    pub fn take_exit(&mut self) -> Option<ExitStatus> {
        let status = self.process.as_mut().filter(|_| self.state != State::Stopped)?.exit_status()?;
        self.state = State::Stopped;
        Some(status)
    }

    /// The end of what its last process has printed.
    pub fn log_tail(&self) -> String {
        self.process.as_ref().map(Process::log_tail).unwrap_or_default()
    }

    /// The last line that its last process has printed.
    pub fn last_line(&self) -> String {
        let text = self.process.as_ref().map(Process::log).unwrap_or_default();
        text.lines().rfind(|line| !line.trim().is_empty()).unwrap_or_default().to_owned()
    }

    /// Empties its directory, so that it starts as a new node.
    pub fn remove_files(&self) -> io::Result<()> {
        fs::remove_dir_all(&self.directory)?;
        fs::create_dir(&self.directory)
    }

    /// Opens a connection.
    pub fn connect(&self) -> io::Result<Connection> {
        Ok(Connection::connect(self.address, self.timeout)?)
    }

    /// Calls a command that replies with a string, on a new connection.
    pub fn text(&self, args: &[&str]) -> io::Result<String> {
        self.connect()?.text(args)
    }

    /// A field of CLUSTER INFO; empty if the node does not answer.
    pub fn cluster_info(&self, field: &str) -> String {
        Fields::parse(&self.text(&["CLUSTER", "INFO"]).unwrap_or_default()).text(field).to_owned()
    }

    /// Its CLUSTER NODES; empty if it does not answer.
    pub fn members(&self) -> Vec<Member> {
        self.text(&["CLUSTER", "NODES"]).ok().and_then(|text| map::parse(&text)).unwrap_or_default()
    }
}
