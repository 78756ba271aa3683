//! The cluster and its faults: a primary with a replica, a third node that the keys' slot visits, and an edge.

use std::net::SocketAddr;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::thread::sleep;
use std::time::Duration;
use std::{fs, io};

use client::{Connection, key_slot};
use rustix::process::{Pid, Signal, kill_process};
use tempfile::TempDir;

use super::edge;
use super::gate::{Direction, Gate};
use super::ledger::{Ledger, key_name};
use crate::host;
use crate::query::{Query, TIMEOUT};
use harness::launch::Launch;
use harness::process::Process;
use harness::timer::Timer;

/// The node without a replica.
pub const THIRD: usize = 2;
const MEMORY_MIB: u64 = 128;
/// The writes between two faults.
const CALM_WRITES: u64 = 150;
/// Partitions and stalls last this many times the bound.
const FAULT_BOUNDS: u32 = 4;
const REPEAT_AFTER_NS: u64 = 2_000_000_000;

/// Gets the primary of the keys, and the bound.
type Fault = fn(&Cluster, usize, Duration, &Ledger, &Timer<'_>) -> io::Result<()>;

pub const FAULTS: [(&str, Fault); 6] = [
    ("replies are held", |cluster, _, bound, _, _| cluster.partition(Direction::Replies, bound)),
    ("requests are held", |cluster, _, bound, _, _| cluster.partition(Direction::Requests, bound)),
    ("the readers are stopped", |cluster, primary, bound, ledger, _| {
        let copies = [Some(&cluster.nodes[1 - primary].process), cluster.edge.as_ref().map(|edge| &edge.0)];
        let signal_all = |it| copies.iter().flatten().try_for_each(|process| signal(process.pid(), it));
        cluster.stopped.store(1 - primary, Ordering::Relaxed);
        ledger.is_stalled.store(true, Ordering::Relaxed);
        let outcome = signal_all(Signal::STOP);
        sleep(bound * FAULT_BOUNDS);
        ledger.is_stalled.store(false, Ordering::Relaxed);
        // The replica and the edge find new reads beside the news that they have missed.
        sleep(bound / 10);
        cluster.stopped.store(THIRD, Ordering::Relaxed);
        signal_all(Signal::CONT).and(outcome)
    }),
    ("the primary is stopped", |cluster, primary, _, ledger, timer| {
        signal(cluster.nodes[primary].process.pid(), Signal::STOP)?;
        cluster.stopped.store(primary, Ordering::Relaxed);
        let outcome = await_writes(ledger, timer);
        cluster.stopped.store(THIRD, Ordering::Relaxed);
        signal(cluster.nodes[primary].process.pid(), Signal::CONT).and(outcome)
    }),
    ("a planned failover", |cluster, primary, _, _, timer| {
        cluster.order(1 - primary, "CLUSTER FAILOVER", timer, || cluster.is_replica(primary))
    }),
    ("a migration", |cluster, primary, _, ledger, timer| {
        cluster.migrate(primary, THIRD, timer)?;
        await_writes(ledger, timer)?;
        cluster.migrate(THIRD, primary, timer)
    }),
];

pub struct Node {
    /// The address that the writer uses, and that of the gate, which the cluster announces.
    pub direct: SocketAddr,
    pub gated: SocketAddr,
    process: Process,
}

pub struct Cluster {
    pub nodes: Vec<Node>,
    pub edge: Option<(Process, SocketAddr)>,
    /// The node that was the replica before the current fault.
    pub replica: AtomicUsize,
    /// The node that is stopped; `THIRD` if none is.
    stopped: AtomicUsize,
    gate: Gate,
    directory: TempDir,
}

impl Cluster {
    pub fn start(launch: &Launch, bound: Duration, timer: &Timer<'_>) -> io::Result<Cluster> {
        let _progress = timer.begin("starting three nodes and an edge");
        let mut cluster = Cluster {
            nodes: Vec::new(),
            edge: None,
            replica: 1.into(),
            stopped: THIRD.into(),
            gate: Gate::default(),
            directory: tempfile::tempdir()?,
        };
        (0..=THIRD).try_for_each(|_| cluster.add_node(launch))?;
        let until = |node, command: &str, part: &str| {
            timer.until(&format!("{command} has {part}"), || Ok(cluster.ask(node, command).contains(part)))
        };
        until(0, "CLUSTER ADDSLOTSRANGE 0 16383", "OK")?;
        for node in 1..=THIRD {
            until(node, &format!("CLUSTER MEET 127.0.0.1 {}", cluster.nodes[0].direct.port()), "OK")?;
            until(node, "CLUSTER INFO", &format!("cluster_known_nodes:{}", node + 1))?;
        }
        (0..=THIRD).try_for_each(|node| until(node, "CLUSTER INFO", "cluster_voters:3"))?;
        until(1, &format!("CLUSTER REPLICATE {}", cluster.ask(0, "CLUSTER MYID")), "OK")?;
        until(0, &format!("PINION SET-CONSISTENCY {{s}} BOUNDED {}", bound.as_millis()), "OK")?;
        let place = (cluster.directory.path(), &host::allowed_cpus()?[..]);
        cluster.edge = Some(edge::start(launch, place, cluster.nodes[THIRD].gated, "key = '{{s}}{id:i64}'")?);
        Ok(cluster)
    }

    /// Waits until writes succeed and the replica is in sync. Returns its primary.
    pub fn settle(&self, ledger: &Ledger, timer: &Timer<'_>) -> io::Result<usize> {
        await_writes(ledger, timer)?;
        let mut replica = None;
        timer.until("the replica is in sync", || {
            replica = (0..THIRD).find(|node| self.ask(*node, "INFO replication").contains("master_link_status:up"));
            Ok(replica.is_some_and(|replica| self.has_slot(1 - replica)))
        })?;
        self.replica.store(replica.unwrap_or_default(), Ordering::Relaxed);
        Ok(1 - replica.unwrap_or_default())
    }

    /// True if a node has a running replica that could replace it. Partitions are too short for a failover.
    pub fn may_fail_over(&self, node: usize) -> bool {
        node != THIRD && self.stopped.load(Ordering::Relaxed) != 1 - node && !self.gate.is_holding()
    }

    fn add_node(&mut self, launch: &Launch) -> io::Result<()> {
        let (listener, directory) = (Gate::listen()?, self.directory.path().join(self.nodes.len().to_string()));
        let (gated, bus_port, file) =
            (listener.local_addr()?, harness::ports::Ports::claim(1)?[0], directory.join("pinion.toml"));
        let (path, port) = (serde_json::Value::from(directory.display().to_string()), gated.port());
        fs::create_dir(&directory)?;
        let settings = format!(
            "dir = {path}\nsave = ''\ncluster-enabled = true\ncluster-port = {bus_port}\n\
             cluster-announce-port = {port}\ncluster-announce-bus-port = {bus_port}\ncluster-node-timeout = 2500\n"
        );
        fs::write(&file, settings)?;
        let process = launch.start_with_file(&file, &host::allowed_cpus()?, MEMORY_MIB)?;
        let direct = edge::address_of(&process);
        self.gate.forward(listener, direct)?;
        self.nodes.push(Node { direct, gated, process });
        Ok(())
    }

    /// The reply's text, or that of its error.
    fn ask(&self, node: usize, command: &str) -> String {
        let args: Vec<&str> = command.split(' ').collect();
        let connection = Connection::connect(self.nodes[node].direct, TIMEOUT).map_err(io::Error::from);
        connection.and_then(|mut connection| connection.text(&args)).unwrap_or_else(|error| error.to_string())
    }

    fn is_replica(&self, node: usize) -> bool {
        self.ask(node, "INFO replication").contains("role:slave")
    }

    fn has_slot(&self, node: usize) -> bool {
        self.ask(node, &format!("TYPE {}", key_name(u64::MAX))) == "none"
    }

    fn partition(&self, direction: Direction, bound: Duration) -> io::Result<()> {
        self.gate.hold(Some(direction));
        sleep(bound * FAULT_BOUNDS);
        self.gate.hold(None);
        Ok(())
    }

    fn migrate(&self, from: usize, to: usize, timer: &Timer<'_>) -> io::Result<()> {
        let (slot, id) = (key_slot(key_name(0).as_bytes()), self.ask(to, "CLUSTER MYID"));
        self.order(from, &format!("PINION MOVE-SLOTS {id} {slot} {slot}"), timer, || self.has_slot(to))
    }

    /// Repeats a command until it has had its effect. It runs in the background, and may fail soon after another fault.
    fn order(&self, node: usize, command: &str, timer: &Timer<'_>, is_done: impl Fn() -> bool) -> io::Result<()> {
        let mut due_ns = 0;
        timer.until(&format!("{command} has succeeded"), || {
            if !is_done() && timer.now() >= due_ns && self.ask(node, command) == "OK" {
                due_ns = timer.now() + REPEAT_AFTER_NS;
            }
            Ok(is_done())
        })
    }
}

fn await_writes(ledger: &Ledger, timer: &Timer<'_>) -> io::Result<()> {
    let wanted = ledger.write_count.load(Ordering::Relaxed) + CALM_WRITES;
    let is_done = || ledger.write_count.load(Ordering::Relaxed) >= wanted || ledger.is_over.load(Ordering::Relaxed);
    timer.until("writes succeed", || Ok(is_done()))
}

fn signal(pid: u32, signal: Signal) -> io::Result<()> {
    Ok(Pid::from_raw(pid as i32).map_or(Ok(()), |pid| kill_process(pid, signal))?)
}
