//! The cluster and its faults: a primary with a replica, a third node that the keys' slot visits, and an edge.

use std::net::SocketAddr;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::thread::sleep;
use std::time::Duration;
use std::{fs, io};

use client::{Connection, key_slot};
use harness::cluster::{self, Nodes, setup};
use harness::host;
use harness::launch::Launch;
use harness::process::{Process, Signal};
use harness::proxy::{Fault, Links, Proxy};
use harness::query::{Query, TIMEOUT};
use harness::timer::Timer;

use super::edge;
use super::ledger::{Ledger, key_name};

/// The node without a replica.
pub const THIRD: usize = 2;
pub const NODE_COUNT: usize = 3;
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
        let copies = [cluster.process(1 - primary), &cluster.edge];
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
        cluster.process(primary).signal(Signal::STOP)?;
        cluster.stopped.store(primary, Ordering::Relaxed);
        let outcome = await_writes(ledger, timer);
        cluster.stopped.store(THIRD, Ordering::Relaxed);
        cluster.process(primary).signal(Signal::CONT).and(outcome)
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

pub struct Cluster {
    /// The addresses of the nodes on the proxy, which the cluster announces.
    pub proxied: Vec<SocketAddr>,
    pub edge: Process,
    /// The node that was the replica before the current fault.
    pub replica: AtomicUsize,
    /// The node that is stopped; `THIRD` if none is.
    stopped: AtomicUsize,
    proxy: Proxy,
    nodes: Nodes,
}

impl Cluster {
    pub fn start(launch: &Launch, bound: Duration, timer: &Timer<'_>) -> io::Result<Cluster> {
        let _progress = timer.begin("starting three nodes and an edge");
        let (cpus, proxy, mut proxied) = (host::allowed_cpus()?, Proxy::start()?, Vec::new());
        let mut nodes = Nodes::prepare(NODE_COUNT, NODE_COUNT, settings(launch, cpus[0])?)?;
        for node in 0..NODE_COUNT {
            proxied.push(proxy.forward(nodes.all[node].address)?);
            let [port, bus_port] = [proxied[node].port(), nodes.cluster_port(node)].map(|port| port.to_string());
            nodes
                .start_one_with(node, &["--cluster-announce-port", &port, "--cluster-announce-bus-port", &bus_port])?;
        }
        setup::form(&mut (&mut nodes, timer), 1)?;
        timer.until("all nodes vote", || Ok(nodes.field("cluster_voters") == ["3"; NODE_COUNT]))?;
        let command = ["PINION", "SET-CONSISTENCY", "{s}", "BOUNDED", &bound.as_millis().to_string()];
        timer.until("the keys have their bound", || Ok(nodes.call(0, &command).is_ok()))?;
        let directory = nodes.all[THIRD].directory.with_file_name("edge");
        fs::create_dir(&directory)?;
        let edge = edge::start(launch, (&directory, &cpus), proxied[THIRD], "key = '{{s}}{id:i64}'")?;
        Ok(Cluster { proxied, edge, replica: 1.into(), stopped: THIRD.into(), proxy, nodes })
    }

    /// The address of a node that bypasses the proxy.
    pub fn direct(&self, node: usize) -> SocketAddr {
        self.nodes.all[node].address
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
        node != THIRD && self.stopped.load(Ordering::Relaxed) != 1 - node && self.proxy.fault().is_none()
    }

    fn process(&self, node: usize) -> &Process {
        self.nodes.all[node].process().expect("no fault ends a node")
    }

    /// The reply's text, or that of its error.
    fn ask(&self, node: usize, command: &str) -> String {
        let args: Vec<&str> = command.split(' ').collect();
        let connection = Connection::connect(self.direct(node), TIMEOUT).map_err(io::Error::from);
        connection.and_then(|mut connection| connection.text(&args)).unwrap_or_else(|error| error.to_string())
    }

    fn is_replica(&self, node: usize) -> bool {
        self.ask(node, "INFO replication").contains("role:slave")
    }

    fn has_slot(&self, node: usize) -> bool {
        self.ask(node, &format!("TYPE {}", key_name(u64::MAX))) == "none"
    }

    fn partition(&self, fault: Fault, bound: Duration) -> io::Result<()> {
        self.proxy.inject(Links::All, fault);
        sleep(bound * FAULT_BOUNDS);
        self.proxy.repair();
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

/// The event loops of all nodes share one CPU.
fn settings(launch: &Launch, cpu: usize) -> io::Result<cluster::Launch> {
    let flags = format!("--cores {cpu} --cluster-node-timeout 2500");
    Ok(cluster::Launch {
        servers: [launch.program()?, launch.program()?],
        group_size: 2,
        zone_count: None,
        node_core_count: 1,
        memory_mb: MEMORY_MIB,
        logs: None,
        core_count: 1,
        is_cluster: true,
        is_proxied: false,
        flags: flags.split(' ').chain(launch.flags()).map(String::from).collect(),
    })
}

fn await_writes(ledger: &Ledger, timer: &Timer<'_>) -> io::Result<()> {
    let wanted = ledger.write_count.load(Ordering::Relaxed) + CALM_WRITES;
    let is_done = || ledger.write_count.load(Ordering::Relaxed) >= wanted || ledger.is_over.load(Ordering::Relaxed);
    timer.until("writes succeed", || Ok(is_done()))
}
