//! One server process of the cluster, with its own directory and ports. It can be killed and restarted.

use std::ffi::OsStr;
use std::fs::{self, File};
use std::io;
use std::net::{Ipv4Addr, SocketAddr};
use std::os::unix::process::CommandExt as _;
use std::path::{Path, PathBuf};
use std::process::{Child, Stdio};

use rustix::process::{Pid, Signal, kill_process};
use socket2::{Domain, Socket, Type};

use super::proxy;
use crate::query::is_listening;
use harness::program::tied;

const LOG_LINES_SHOWN: usize = 4;

/// How nodes are started.
pub struct Launch {
    /// The current server binary, and the one for the next upgrade.
    pub servers: [PathBuf; 2],
    /// Nodes per group: a primary and its replicas, numbered consecutively.
    pub group_size: usize,
    /// The number of zones to spread the nodes over, at least 2.
    pub zone_count: Option<usize>,
    /// Data cores of each node.
    pub node_core_count: usize,
    /// Memory of each node.
    pub memory_mb: u64,
    /// Where the logs are kept after the run.
    pub logs: Option<PathBuf>,
    /// Cores of this machine, which the nodes share.
    pub core_count: usize,
    /// False for a single server without cluster mode.
    pub is_cluster: bool,
    /// Nodes connect to each other through the proxy.
    pub is_proxied: bool,
    /// Extra flags, appended to ours.
    pub flags: Vec<String>,
}

/// The zone of a node. Primaries are assigned round-robin, and their replicas to the other zones.
pub fn zone_of(number: usize, group_size: usize, zone_count: usize) -> usize {
    let offset = (number % group_size).checked_sub(1).map_or(0, |replica| 1 + replica % (zone_count - 1));
    (number / group_size + offset) % zone_count
}

/// A cluster node. Its process is killed on drop.
pub struct Node {
    /// The loopback address for clients.
    pub address: SocketAddr,
    /// The port for other nodes and the proxy.
    pub cluster_port: u16,
    number: usize,
    directory: PathBuf,
    child: Option<Child>,
    is_paused: bool,
    is_stopping: bool,
    log: PathBuf,
    /// Bound sockets that reserve its ports until the first start.
    reserved: Vec<Socket>,
}

impl Node {
    /// Creates a stopped node with its directory under `root`.
    pub fn new(number: usize, [port, cluster_port]: [u16; 2], root: &Path, launch: &Launch) -> io::Result<Node> {
        let directory = root.join(port.to_string());
        fs::create_dir(&directory)
            .map_err(|error| io::Error::new(error.kind(), format!("cannot create {}: {error}", directory.display())))?;
        let address = (Ipv4Addr::LOCALHOST, port).into();
        let log = launch.logs.as_deref().unwrap_or(root).join(format!("{port}.log"));
        let reserved = [port, cluster_port].into_iter().filter_map(reserve).collect();
        Ok(Node {
            address,
            cluster_port,
            number,
            directory,
            child: None,
            is_paused: false,
            is_stopping: false,
            log,
            reserved,
        })
    }

    /// Starts the process. The kernel kills it when the calling thread exits.
    pub fn start(&mut self, launch: &Launch) -> io::Result<()> {
        assert!(self.child.is_none(), "the node is already running");
        let log = File::options().create(true).append(true).open(&self.log)?;
        let mut command = tied(&launch.servers[0]);
        self.reserved.clear();
        // Primaries are spread over the cores, and a replica runs on the core after its primary's.
        let first = (self.number / launch.group_size + self.number % launch.group_size) * launch.node_core_count;
        let cores: Vec<String> =
            (first..first + launch.node_core_count).map(|core| (core % launch.core_count).to_string()).collect();
        let (port, cluster_port) = (self.address.port().to_string(), self.cluster_port.to_string());
        command.args(["--bind", "127.0.0.1", "--port", &port, "--cluster-port", &cluster_port]);
        command.args(["--cluster-enabled", if launch.is_cluster { "yes" } else { "no" }]);
        command.args(["--memcached-port", "0", "--metrics-bind", "", "--save", ""]);
        command.args([
            "--cores",
            &cores.join(","),
            "--spin-us",
            "0",
            "--maxmemory",
            &format!("{}mb", launch.memory_mb),
        ]);
        if let Some(zone_count) = launch.zone_count {
            let zone = zone_of(self.number, launch.group_size, zone_count);
            command.args(["--availability-zone", &format!("zone-{zone}")]);
        }
        if launch.is_proxied {
            command.args(["--cluster-announce-ip", &proxy::address_of(self.number).to_string()]);
        }
        command.args([OsStr::new("--dir"), self.directory.as_os_str()]).args(&launch.flags);
        // A separate process group keeps Ctrl-C from reaching the node.
        command.process_group(0).stdin(Stdio::null()).stdout(log.try_clone()?).stderr(log);
        let cannot = |error| io::Error::other(format!("cannot start {}: {error}", launch.servers[0].display()));
        self.child = Some(command.spawn().map_err(cannot)?);
        Ok(())
    }

    /// True once it accepts connections.
    ///
    /// # Errors
    /// The process has exited.
    pub fn is_ready(&mut self) -> io::Result<bool> {
        match self.end() {
            Some(end) => Err(io::Error::other(format!("a node did not start: {end}"))),
            None => Ok(is_listening(self.address)),
        }
    }

    /// The process ID, if started.
    pub fn pid(&self) -> Option<u32> {
        self.child.as_ref().map(Child::id)
    }

    /// True if it was started and not killed.
    pub fn is_started(&self) -> bool {
        self.child.is_some()
    }

    /// True if it is running, and neither paused nor stopping.
    pub fn is_responsive(&self) -> bool {
        self.is_started() && !self.is_paused && !self.is_stopping
    }

    /// Kills the process with SIGKILL.
    pub fn kill(&mut self) -> io::Result<()> {
        self.is_paused = false;
        self.child.take().map_or(Ok(()), |mut child| {
            child.kill()?;
            child.wait().map(drop)
        })
    }

    /// Sends SIGTERM. The node counts as started until [`Node::end`] sees it exit.
    pub fn terminate(&mut self) -> io::Result<()> {
        self.is_stopping = true;
        self.signal(Signal::TERM)
    }

    /// Removes its files, so that it starts as a new node.
    pub fn wipe(&self) -> io::Result<()> {
        fs::remove_dir_all(&self.directory)?;
        fs::create_dir(&self.directory)
    }

    /// Pauses the process with SIGSTOP.
    pub fn pause(&mut self) -> io::Result<()> {
        self.is_paused = true;
        self.signal(Signal::STOP)
    }

    /// Resumes the process with SIGCONT.
    pub fn resume(&mut self) -> io::Result<()> {
        self.is_paused = false;
        self.signal(Signal::CONT)
    }

    /// Sends a signal, and does not wait for its effect.
    pub fn signal(&self, signal: Signal) -> io::Result<()> {
        // The child has not been reaped, so its PID cannot have been reused.
        let pid = self.child.as_ref().and_then(|child| Pid::from_raw(child.id() as i32));
        Ok(pid.map_or(Ok(()), |pid| kill_process(pid, signal))?)
    }

    /// Describes an unexpected exit, with the end of the log. `None` if it is running, was killed here, or exited
    /// cleanly on SIGTERM.
    pub fn end(&mut self) -> Option<String> {
        let status = self.child.as_mut()?.try_wait().ok()??;
        if self.is_stopping && status.success() {
            (self.child, self.is_stopping) = (None, false);
            return None;
        }
        let text = fs::read_to_string(&self.log).unwrap_or_default();
        let lines: Vec<&str> = text.lines().filter(|line| !line.trim().is_empty()).collect();
        let args = lines[lines.len().saturating_sub(LOG_LINES_SHOWN)..].join(" / ");
        Some(format!("{} ended with {status}: {args}", self.address))
    }
}

impl Drop for Node {
    fn drop(&mut self) {
        // The node's data is no longer needed, so there is no reason for a clean shutdown.
        let _ = self.kill();
    }
}

fn reserve(port: u16) -> Option<Socket> {
    let socket = Socket::new(Domain::IPV4, Type::STREAM, None).ok()?;
    socket.bind(&SocketAddr::from((Ipv4Addr::LOCALHOST, port)).into()).ok()?;
    Some(socket)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn zones_are_even_and_no_replica_is_in_that_of_its_primary() {
        for (group_size, zone_count) in [(1, 3), (2, 2), (2, 3), (3, 3), (4, 3), (3, 2)] {
            let zones: Vec<usize> = (0..6 * group_size).map(|at| zone_of(at, group_size, zone_count)).collect();
            assert!(zones.chunks(group_size).all(|group| !group[1..].contains(&group[0])), "{zones:?}");
            assert_eq!(zones.iter().filter(|zone| **zone == 0).count(), zones.len() / zone_count);
        }
    }
}
