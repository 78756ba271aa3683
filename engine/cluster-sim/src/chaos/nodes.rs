//! The cluster of a run, and what its operator sees and does.

use std::cell::RefCell;
use std::fs;
use std::path::{Path, PathBuf};
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use cache::ClusterState;
use cluster::{Cause, Deadline, NodeId, SLOT_COUNT};

use crate::kernel::{HostId, chance, now, pick, random, sleep};
use crate::node::Server;
use crate::run::directory;

/// The hash tags that clients use. Their slots are far apart.
pub const TAGS: [&str; 3] = ["b", "c", "a"];
/// How soon after the last fault a cluster must be healthy. A replica waits a minute after an error of its disk.
const RECOVERY_MAX: Deadline = Deadline::new(90_000, 3000);
/// The subdirectory that stands in for `/dev/shm`.
pub const SHARED_MEMORY: &str = "shm";
const FIRST_PORT: u16 = 7001;

/// What differs between clusters.
#[derive(Clone, Debug)]
pub struct Settings {
    /// The number of nodes.
    pub node_count: usize,
    /// `cluster-replicas`.
    pub replicas: usize,
    /// `threads`.
    pub threads: usize,
    /// The longest `cluster-node-timeout`.
    pub lease: Duration,
    /// The flags for files.
    pub persistence: &'static str,
    /// The nodes have an SSD tier, to which the clients demote some of their keys.
    pub has_ssd: bool,
    /// Flags that only the last node has.
    pub of_last: &'static str,
    /// The time of a sync on a healthy disk.
    pub sync_time: Duration,
    /// The largest error in the rate of a clock.
    pub drift: f64,
}

impl Default for Settings {
    fn default() -> Settings {
        let (lease, sync_time) = (Duration::from_secs(1), Duration::from_micros(300));
        let (persistence, has_ssd, of_last) = Default::default();
        Settings { node_count: 5, replicas: 1, threads: 1, lease, persistence, has_ssd, of_last, sync_time, drift: 0.0 }
    }
}

impl Settings {
    pub(super) fn random() -> Settings {
        let (node_count, replicas) = pick(&[(3, 2), (3, 2), (3, 2), (3, 2), (4, 1), (5, 1), (5, 1), (6, 2)]);
        Settings {
            node_count,
            replicas,
            threads: pick(&[1, 1, 1, 2, 4]),
            // The cores' periodic work does not follow the timeout, so a long one takes much CPU time.
            lease: Duration::from_secs(if chance(4) { pick(&[5, 5, 15, 15, 60]) } else { pick(&[1, 1, 1, 2]) }),
            persistence: match chance(65) {
                true => pick(&["--appendonly=yes", "--appendonly=yes --appendfsync=always"]),
                false => pick(&["", "--save=5,1"]),
            },
            has_ssd: chance(20),
            of_last: pick(&["", "--replica-priority=0", "--cluster-node-timeout=1000", "--repl-backlog-size=16kb"]),
            sync_time: Duration::from_micros(pick(&[300, 300, 3000, 60_000])),
            drift: if chance(50) { 0.04 } else { 0.0 },
        }
    }
}

/// A host with its directory, and the server that last ran there.
pub struct Member {
    pub host: HostId,
    pub directory: PathBuf,
    flags: RefCell<Vec<String>>,
    server: RefCell<Server>,
}

impl Member {
    pub fn server(&self) -> Server {
        self.server.borrow().clone()
    }

    pub fn cluster_state(&self) -> Option<Arc<ClusterState>> {
        Some(self.server().state()?.clustering.as_ref()?.cluster_state())
    }

    pub fn start_if_stopped(&self) {
        if !self.server().process.is_alive() {
            self.host.with(|host| host.boot());
            self.server.replace(Server::spawn(self.host, self.server().port, &self.directory, &self.flags.borrow()));
        }
    }

    /// Says why it is not a settled member in `epoch`.
    fn check(&self, epoch: u64) -> Result<(), &'static str> {
        let server = self.server();
        let shared = server.state().ok_or("is not running")?;
        let clustering = shared.clustering.as_ref().expect("it is a cluster node");
        let (state, stats, link) = (clustering.cluster_state(), clustering.stats(), shared.replica_role.stats());
        let problems = [
            (shared.saves.has_failed() && self.flags.borrow().iter().any(|it| it.starts_with("--save")), "cannot save"),
            (state.view.epoch() != epoch, "has another view"),
            (state.view.assigned_slots() < SLOT_COUNT.into(), "knows of unassigned slots"),
            (state.view.nodes().iter().any(|node| node.is_down), "knows of a node that is down"),
            (shared.saves.is_loading(), "is loading"),
            (link.primary.is_some() && !link.is_connected, "has no link to its primary"),
            (stats.is_stuck, "is stuck"),
            (!stats.is_ready || !stats.has_settled || !stats.are_voters_settled, "is not ready"),
            (stats.slots_to_move > 0, "is migrating slots"),
        ];
        problems.into_iter().find(|(applies, _)| *applies).map_or(Ok(()), |(_, why)| Err(why))
    }
}

/// The nodes of a run.
pub struct Cluster {
    /// How they were started.
    pub settings: Settings,
    pub(super) members: Vec<Member>,
}

/// The roles in a healthy cluster. Nodes are named by their index.
pub struct Survey {
    /// By tag: the primary, and then its replicas.
    pub shards: [Vec<usize>; TAGS.len()],
    /// The Raft leader.
    pub leader: Option<usize>,
    /// The epoch of the view.
    pub epoch: u64,
}

impl Cluster {
    /// Starts the nodes with each other as seeds, and waits until they are healthy.
    pub fn form(settings: Settings) -> Rc<Cluster> {
        tracing::info!("{settings:?}");
        let Settings { node_count, replicas, threads, lease, persistence, has_ssd, of_last, sync_time, drift } =
            settings;
        let ports = FIRST_PORT..FIRST_PORT + node_count as u16;
        let seeds = Vec::from_iter(ports.clone().map(|port| format!("127.0.0.1:{port}"))).join(",");
        let start = |port| {
            let (host, directory, lease_ms) = (HostId::add(), directory(), lease.as_millis());
            host.with(|host| host.sync_time = sync_time);
            host.with(|host| host.set_drift(random(-drift..=drift)));
            let flags = format!(
                "--cluster-enabled=yes --cluster-replicas={replicas} --cluster-node-timeout={lease_ms} \
                 --threads={threads} --cluster-require-full-coverage=no --rdbcompression=no {persistence} {}",
                if port + 1 == ports.end { of_last } else { "" }
            );
            let mut flags = Vec::from_iter(flags.split_whitespace().map(|flag| flag.replace(',', " ")));
            flags.push(format!("--cluster-seeds={seeds}"));
            if has_ssd {
                for (flag, name) in [("--l2-path", "ssd"), ("--l2-index-path", SHARED_MEMORY)] {
                    fs::create_dir(directory.join(name)).expect("the directory is writable");
                    flags.push(format!("{flag}={}", directory.join(name).display()));
                }
                flags.push("--l2-size=64mb".to_owned());
            }
            Member {
                server: Server::spawn(host, port, &directory, &flags).into(),
                host,
                directory,
                flags: flags.into(),
            }
        };
        let cluster = Rc::new(Cluster { members: ports.clone().map(start).collect(), settings });
        cluster.recover(lease).expect("the cluster forms");
        cluster
    }

    /// The server that last ran on a node.
    pub fn server(&self, node: usize) -> Server {
        self.members[node].server()
    }

    /// A node's `dir`.
    pub fn directory(&self, node: usize) -> &Path {
        &self.members[node].directory
    }

    /// The shortest `cluster-node-timeout` of any node.
    pub(super) fn shortest_lease(&self) -> Duration {
        if self.settings.of_last.contains("node-timeout") { Duration::from_secs(1) } else { self.settings.lease }
    }

    /// True if a node may not be promoted.
    pub(super) fn is_barred(&self, node: usize) -> bool {
        self.members[node].flags.borrow().iter().any(|flag| flag == "--replica-priority=0")
    }

    /// True if a node's backlog is too short for the writes of an episode.
    pub(super) fn has_short_backlog(&self, node: usize) -> bool {
        self.members[node].flags.borrow().iter().any(|flag| flag.starts_with("--repl-backlog-size"))
    }

    /// True if a node's log, after its first `skipped_bytes`, has a full sync from another node than `primary`.
    pub(super) fn has_synced_elsewhere(&self, node: usize, skipped_bytes: usize, primary: usize) -> bool {
        let (log, address) = (self.server(node).log(), format!(":{}:", self.server(primary).port));
        let mut lines = log.get(skipped_bytes..).unwrap_or_default().lines();
        lines.any(|line| line.contains("full sync started") && !line.contains(&address))
    }

    /// Adds a flag for a node's next start.
    pub fn add_flag(&self, node: usize, flag: &str) {
        self.members[node].flags.borrow_mut().push(flag.to_owned());
    }

    /// The current roles, as the first running node sees them.
    pub fn survey(&self) -> Survey {
        let server = self.members.iter().map(Member::server).find(|it| it.state().is_some()).expect("a node runs");
        let clustering = server.state().and_then(|it| it.clustering.as_ref()).expect("the cluster is healthy");
        let (view, leader) = (&clustering.cluster_state().view, clustering.stats().leader);
        let index = |id: NodeId| view.node(id).map(|node| usize::from(node.port - FIRST_PORT));
        let shard = |tag: &str| {
            let primary = view.owner(cache::slot(tag.as_bytes())).expect("all slots are assigned").id;
            [primary].into_iter().chain(view.replicas_of(primary).map(|node| node.id)).filter_map(index).collect()
        };
        Survey { shards: TAGS.map(shard), leader: leader.and_then(index), epoch: view.epoch() }
    }

    /// A node whose lease is valid on its own clock, although another node has applied its automatic failover.
    pub(super) fn replaced_with_lease(&self) -> Option<usize> {
        let newest = self.members.iter().filter_map(Member::cluster_state).max_by_key(|state| state.view.epoch())?;
        let is_replaced = |member: &Member| {
            let (server, state) = (member.server(), member.cluster_state()?);
            let mut unseen = newest.view.failovers.recent.iter().filter(|it| it.epoch > state.view.epoch());
            unseen.find(|it| it.primary == state.own && !matches!(it.loss.cause, Cause::Planned | Cause::Forced))?;
            let now_us = server.state()?.clock.mono_us_at(member.host.with(|host| host.uptime()).as_nanos() as u64);
            Some(!state.myself().slots.is_empty() && server.state()?.clustering.as_ref()?.leased_until_us() > now_us)
        };
        self.members.iter().position(|member| is_replaced(member) == Some(true))
    }

    /// Promotes a replica that may not take over by itself, if CLUSTER NODES shows its primary as failed.
    fn force_barred_failovers(&self) {
        for (index, member) in self.members.iter().enumerate().filter(|(index, _)| self.is_barred(*index)) {
            let Some(state) = member.cluster_state() else { continue };
            if state.myself().primary.and_then(|id| state.view.node(id)).is_some_and(|primary| primary.is_down) {
                self.server(index).client().send(&["CLUSTER FAILOVER FORCE"]);
            }
        }
    }

    /// Restarts the nodes that have exited, and waits until all have been healthy for `calm`. The operator reads no
    /// log, and restarts no node that runs.
    pub(super) fn recover(&self, calm: Duration) -> Result<(), String> {
        let (lease, began, mut healthy_since, mut has_forced) = (self.settings.lease, now(), None, false);
        loop {
            if now() - began > RECOVERY_MAX.of(lease) / 2 && !std::mem::replace(&mut has_forced, true) {
                self.force_barred_failovers();
            }
            let epoch = self.members[0].cluster_state().map_or(0, |state| state.view.epoch());
            self.members.iter().for_each(Member::start_if_stopped);
            let check = |member: &Member| member.check(epoch).map_err(|why| format!("host {} {why}", member.host.0));
            match self.members.iter().try_for_each(check) {
                Err(why) if now() - began > RECOVERY_MAX.of(lease) => return Err(why),
                Err(_) => healthy_since = None,
                Ok(()) if now() - *healthy_since.get_or_insert(now()) >= calm => return Ok(()),
                Ok(()) => {}
            }
            sleep(lease / 10);
        }
    }
}
