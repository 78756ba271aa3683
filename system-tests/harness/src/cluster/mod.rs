//! A local cluster: its nodes, and queries about their view of it.

mod launch;
pub mod map;
pub mod setup;
pub mod shards;

use std::io;
use std::net::SocketAddr;
use std::time::Duration;

use client::Connection;
use tempfile::TempDir;

pub use self::launch::{Launch, zone_of};
use self::map::Member;
use crate::host;
use crate::node::{Node, State};
use crate::ports::Ports;
use crate::proxy::Proxy;
use crate::query::Query;

/// An upper bound on the open files for one node's ports, proxy routes and clients.
const FILES_PER_NODE: u64 = 32;
/// A running node replies within this time, even while all nodes start on a few cores.
pub const TIMEOUT: Duration = Duration::from_secs(2);

/// The nodes of a cluster. All are killed on drop.
pub struct Nodes {
    /// Ordered by group, each starting with its initial primary.
    pub all: Vec<Node>,
    /// The first `count` nodes are members; the others join when the cluster grows.
    pub count: usize,
    connections: Vec<Option<Connection>>,
    /// How they are started.
    pub launch: Launch,
    /// The proxy between them, if they have one.
    pub proxy: Option<Proxy>,
    /// For each node: the port for clients, and that for other nodes.
    ports: Ports,
    /// Declared after the nodes, so that it is removed after they are killed.
    _directory: TempDir,
}

impl Nodes {
    /// Starts `count` independent nodes, and prepares for up to `count_max`.
    pub fn start(count: usize, count_max: usize, launch: Launch) -> io::Result<Nodes> {
        let mut nodes = Nodes::prepare(count, count_max, launch)?;
        (0..count).try_for_each(|at| nodes.start_one(at))?;
        Ok(nodes)
    }

    /// Like [`Nodes::start`], but leaves all nodes stopped.
    pub fn prepare(count: usize, count_max: usize, launch: Launch) -> io::Result<Nodes> {
        // If this fails, the current limit may still do.
        let _ = host::allow_files(count_max as u64 * FILES_PER_NODE);
        let (directory, ports) = (TempDir::with_prefix("pinion-cluster-")?, Ports::claim(count_max * 2)?);
        let node = |number| {
            let mut node = Node::new(number, ports.address(number * 2), directory.path(), TIMEOUT)?;
            node.log = launch.logs.as_ref().map_or(node.log, |logs| logs.join(format!("{}.log", node.address.port())));
            Ok(node)
        };
        let all = (0..count_max).map(node).collect::<io::Result<Vec<Node>>>()?;
        let proxy = launch.is_proxied.then(|| Proxy::between_nodes(ports.chunks(2))).transpose()?;
        let connections = (0..count_max).map(|_| None).collect();
        Ok(Nodes { all, count, connections, launch, proxy, ports, _directory: directory })
    }

    /// Starts a stopped node. The kernel kills it when the calling thread exits.
    pub fn start_one(&mut self, at: usize) -> io::Result<()> {
        self.start_one_with(at, &[])
    }

    /// Like [`Nodes::start_one`], with more flags.
    pub fn start_one_with(&mut self, at: usize, flags: &[&str]) -> io::Result<()> {
        self.connections[at] = None;
        let mut command = self.launch.command(&self.all[at], self.cluster_port(at));
        self.all[at].spawn(command.args(flags))
    }

    /// The port on which a node listens for other nodes.
    pub fn cluster_port(&self, at: usize) -> u16 {
        self.ports[at * 2 + 1]
    }

    /// The index of the node at `address`.
    pub fn at(&self, address: SocketAddr) -> io::Result<usize> {
        let at = self.all.iter().position(|node| node.address == address);
        at.ok_or_else(|| io::Error::other(format!("{address} is not one of our nodes")))
    }

    /// Sends a command to a node and returns its string reply.
    pub fn call(&mut self, at: usize, args: &[&str]) -> io::Result<String> {
        match self.call_once(at, args) {
            // A primary whose lease lapses closes its connections. An operator would send the command again.
            Err(error) if matches!(error.kind(), io::ErrorKind::UnexpectedEof | io::ErrorKind::ConnectionReset) => {
                self.call_once(at, args)
            }
            answer => answer,
        }
    }

    fn call_once(&mut self, at: usize, args: &[&str]) -> io::Result<String> {
        let mut connection = self.connections[at].take().map_or_else(|| self.all[at].connect(), Ok)?;
        let text = connection.text(args);
        // The connection survives an error reply. After a timeout, a late reply would be mistaken for the next one.
        if text.as_ref().map_or_else(|error| error.kind() == io::ErrorKind::Other, |_| true) {
            self.connections[at] = Some(connection);
        }

        text.map_err(|error| match error.kind() == io::ErrorKind::TimedOut {
            true => {
                let (node, command) = (self.all[at].address, args.join(" "));
                io::Error::new(error.kind(), format!("{node} did not answer {command} within {TIMEOUT:?}"))
            }
            false => error,
        })
    }

    /// Each node's view of the topology; `None` for a node that does not reply.
    pub fn maps(&mut self) -> Vec<Option<Vec<Member>>> {
        (0..self.count).map(|at| map::parse(&self.call_running(at, &["CLUSTER", "NODES"])?)).collect()
    }

    /// True if every node knows all others.
    pub fn know_each_other(&mut self) -> bool {
        self.maps().iter().all(|map| map.as_ref().is_some_and(|map| map.len() == self.count))
    }

    /// A field of CLUSTER INFO, from each node that has it.
    pub fn field(&mut self, name: &str) -> Vec<String> {
        let value =
            |text: String| text.lines().find_map(|line| Some(line.strip_prefix(name)?.strip_prefix(':')?.into()));
        (0..self.count).filter_map(|at| value(self.call_running(at, &["CLUSTER", "INFO"])?)).collect()
    }

    /// A node's own line in CLUSTER NODES.
    pub fn own_line(&mut self, at: usize) -> Option<Member> {
        let text = self.call(at, &["CLUSTER", "NODES"]).ok()?;
        map::parse(text.lines().find(|line| line.contains("myself"))?)?.pop()
    }

    /// Why the cluster is not healthy yet. It is healthy when all nodes know each other and all replicas are in sync.
    pub fn problem(&mut self) -> Option<String> {
        let count = self.count;
        let maps = self.maps();
        for (at, map) in maps.iter().enumerate() {
            let problem = match map {
                None => Some("it does not answer".to_owned()),
                Some(map) => topology_problem(map, count, self.launch.group_size).or_else(|| {
                    let first = maps[0].as_ref()?;
                    map.iter()
                        .any(|member| !first.contains(member))
                        .then(|| "its map differs from the others".to_owned())
                }),
            };
            if let Some(problem) = problem {
                return Some(format!("{}: {problem}", self.all[at].address));
            }
        }
        (0..count).find_map(|at| self.replication_problem(at))
    }

    /// Why a node's replication is not in sync yet.
    pub fn replication_problem(&mut self, at: usize) -> Option<String> {
        let text = self.call(at, &["INFO", "replication"]).unwrap_or_default();
        let says = |line: &str| text.lines().any(|found| found.trim_end() == line);
        if says("role:master") && text.matches("state=online").count() + 1 < self.launch.group_size {
            return Some(format!("{}: not all its replicas are online", self.all[at].address));
        }
        let has_all = says("role:master") || says("master_link_status:up") && says("master_sync_in_progress:0");
        (!has_all).then(|| format!("{}: not in sync with its primary", self.all[at].address))
    }

    /// Describes a node that has exited, unless it was killed, or did so cleanly on SIGTERM.
    pub fn end(&mut self) -> Option<String> {
        self.all.iter_mut().find_map(|node| {
            let is_stopping = node.state() == State::Stopping;
            let status = node.take_exit().filter(|status| !(is_stopping && status.success()))?;
            Some(format!("{} ended with {status}: {}", node.address, node.log_tail()))
        })
    }

    /// The reply of a node that is neither stopped, paused nor stopping.
    fn call_running(&mut self, at: usize, args: &[&str]) -> Option<String> {
        (self.all[at].state() == State::Running).then(|| self.call(at, args).ok())?
    }
}

/// What is missing from one node's view: nodes, primaries or replicas.
fn topology_problem(map: &[Member], count: usize, group_size: usize) -> Option<String> {
    if map.len() != count {
        return Some(format!("it knows {} of {count} nodes", map.len()));
    }
    if let Some(member) = map.iter().find(|member| member.is_down) {
        return Some(format!("{} is down", member.address));
    }
    let masters = || map.iter().filter(|member| member.primary.is_none());
    if let Some(idle) = masters().find(|primary| primary.slots.is_empty()) {
        return Some(format!("{} has no slots and no primary", idle.address));
    }
    let replicas_of = |id: &str| map.iter().filter(|member| member.primary.as_deref() == Some(id)).count();
    let lonely = masters().find(|primary| replicas_of(&primary.id) != group_size - 1);
    lonely.map(|primary| format!("{} has {} replicas", primary.address, replicas_of(&primary.id)))
}
