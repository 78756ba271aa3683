//! The cluster and its faults: a primary with a replica, a third node that the keys' slot visits, and an edge.

use std::net::SocketAddr;
use std::path::Path;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::thread::sleep;
use std::time::Duration;
use std::{fs, io};

use client::{Connection, key_slot};
use harness::launch::Launch;
use harness::ports::Ports;
use harness::process::{Process, Signal};
use harness::proxy::{Fault, Links, Proxy};
use harness::timer::Timer;
use tempfile::TempDir;

use super::edge;
use super::ledger::{Ledger, key_name};
use crate::host;
use crate::query::{Query, TIMEOUT};

/// The node without a replica.
pub const THIRD: usize = 2;
const MEMORY_MIB: u64 = 128;
/// The writes between two faults.
const CALM_WRITES: u64 = 150;
/// Partitions and stalls last this many times the bound.
const FAULT_BOUNDS: u32 = 4;
const REPEAT_AFTER_NS: u64 = 2_000_000_000;

/// Gets the primary of the keys, and the bound.
type Injection = fn(&Cluster, usize, Duration, &Ledger, &Timer<'_>) -> io::Result<()>;

pub const FAULTS: [(&str, Injection); 6] = [
    ("replies are held", |cluster, _, bound, _, _| cluster.partition(Fault::HoldReplies, bound)),
    ("requests are held", |cluster, _, bound, _, _| cluster.partition(Fault::HoldRequests, bound)),
    ("the readers are stopped", |cluster, primary, bound, ledger, _| {
        let copies = [&cluster.nodes[1 - primary].process, &cluster.edge];
        let signal_all = |it| copies.iter().try_for_each(|process| process.signal(it));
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
        cluster.nodes[primary].process.signal(Signal::STOP)?;
        cluster.stopped.store(primary, Ordering::Relaxed);
        let outcome = await_writes(ledger, timer);
        cluster.stopped.store(THIRD, Ordering::Relaxed);
        cluster.nodes[primary].process.signal(Signal::CONT).and(outcome)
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
    /// The address that the writer uses, and that of the proxy, which the cluster announces.
    pub direct: SocketAddr,
    pub proxied: SocketAddr,
    process: Process,
    _bus_port: Ports,
}

impl Node {
    fn start(launch: &Launch, proxy: &Proxy, directory: &Path) -> io::Result<Node> {
        // The node must announce the proxy's port before its own is known. The claimed port stands in until then.
        let (claim, file) = (Ports::claim(1)?, directory.join("pinion.toml"));
        let (proxied, bus_port) = (proxy.forward(claim.address(0))?, claim[0]);
        let (path, port) = (serde_json::Value::from(directory.display().to_string()), proxied.port());
        fs::create_dir(directory)?;
        let settings = format!(
            "dir = {path}\nsave = ''\ncluster-enabled = true\ncluster-port = {bus_port}\n\
             cluster-announce-port = {port}\ncluster-announce-bus-port = {bus_port}\ncluster-node-timeout = 2500\n"
        );
        fs::write(&file, settings)?;
        let process = launch.start_with_file(&file, &host::allowed_cpus()?, MEMORY_MIB)?;
        proxy.retarget(proxied, process.address());
        Ok(Node { direct: process.address(), proxied, process, _bus_port: claim })
    }

    /// The reply's text, or that of its error.
    fn ask(&self, command: &str) -> String {
        let args: Vec<&str> = command.split(' ').collect();
        let connection = Connection::connect(self.direct, TIMEOUT).map_err(io::Error::from);
        connection.and_then(|mut connection| connection.text(&args)).unwrap_or_else(|error| error.to_string())
    }
}

pub struct Cluster {
    pub nodes: Vec<Node>,
    pub edge: Process,
    /// The node that was the replica before the current fault.
    pub replica: AtomicUsize,
    /// The node that is stopped; `THIRD` if none is.
    stopped: AtomicUsize,
    proxy: Proxy,
    _directory: TempDir,
}

impl Cluster {
    pub fn start(launch: &Launch, bound: Duration, timer: &Timer<'_>) -> io::Result<Cluster> {
        let _progress = timer.begin("starting three nodes and an edge");
        let (proxy, directory) = (Proxy::start()?, tempfile::tempdir()?);
        let start = |number: usize| Node::start(launch, &proxy, &directory.path().join(number.to_string()));
        let nodes = (0..=THIRD).map(start).collect::<io::Result<Vec<Node>>>()?;
        let until = |node: usize, command: &str, part: &str| {
            timer.until(&format!("{command} has {part}"), || Ok(nodes[node].ask(command).contains(part)))
        };
        until(0, "CLUSTER ADDSLOTSRANGE 0 16383", "OK")?;
        for node in 1..=THIRD {
            until(node, &format!("CLUSTER MEET 127.0.0.1 {}", nodes[0].direct.port()), "OK")?;
            until(node, "CLUSTER INFO", &format!("cluster_known_nodes:{}", node + 1))?;
        }
        (0..=THIRD).try_for_each(|node| until(node, "CLUSTER INFO", "cluster_voters:3"))?;
        until(1, &format!("CLUSTER REPLICATE {}", nodes[0].ask("CLUSTER MYID")), "OK")?;
        until(0, &format!("PINION SET-CONSISTENCY {{s}} BOUNDED {}", bound.as_millis()), "OK")?;
        let place = (directory.path(), &host::allowed_cpus()?[..]);
        let edge = edge::start(launch, place, nodes[THIRD].proxied, "key = '{{s}}{id:i64}'")?;
        Ok(Cluster { nodes, edge, replica: 1.into(), stopped: THIRD.into(), proxy, _directory: directory })
    }

    /// Waits until writes succeed and the replica is in sync. Returns its primary.
    pub fn settle(&self, ledger: &Ledger, timer: &Timer<'_>) -> io::Result<usize> {
        await_writes(ledger, timer)?;
        let mut replica = None;
        timer.until("the replica is in sync", || {
            replica =
                (0..THIRD).find(|node| self.nodes[*node].ask("INFO replication").contains("master_link_status:up"));
            Ok(replica.is_some_and(|replica| self.has_slot(1 - replica)))
        })?;
        self.replica.store(replica.unwrap_or_default(), Ordering::Relaxed);
        Ok(1 - replica.unwrap_or_default())
    }

    /// True if a node has a running replica that could replace it. Partitions are too short for a failover.
    pub fn may_fail_over(&self, node: usize) -> bool {
        node != THIRD && self.stopped.load(Ordering::Relaxed) != 1 - node && self.proxy.fault().is_none()
    }

    fn is_replica(&self, node: usize) -> bool {
        self.nodes[node].ask("INFO replication").contains("role:slave")
    }

    fn has_slot(&self, node: usize) -> bool {
        self.nodes[node].ask(&format!("TYPE {}", key_name(u64::MAX))) == "none"
    }

    fn partition(&self, fault: Fault, bound: Duration) -> io::Result<()> {
        self.proxy.inject(Links::All, fault);
        sleep(bound * FAULT_BOUNDS);
        self.proxy.repair();
        Ok(())
    }

    fn migrate(&self, from: usize, to: usize, timer: &Timer<'_>) -> io::Result<()> {
        let (slot, id) = (key_slot(key_name(0).as_bytes()), self.nodes[to].ask("CLUSTER MYID"));
        self.order(from, &format!("PINION MOVE-SLOTS {id} {slot} {slot}"), timer, || self.has_slot(to))
    }

    /// Repeats a command until it has had its effect. It runs in the background, and may fail soon after another fault.
    fn order(&self, node: usize, command: &str, timer: &Timer<'_>, is_done: impl Fn() -> bool) -> io::Result<()> {
        let mut due_ns = 0;
        timer.until(&format!("{command} has succeeded"), || {
            if !is_done() && timer.now() >= due_ns && self.nodes[node].ask(command) == "OK" {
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
