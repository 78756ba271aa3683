//! The state of one seed, and the steps that all actions use.

use std::path::Path;
use std::time::{Duration, Instant};
use std::{fmt, thread};
use std::{fs, io};

use harness::check::{Check, Outcome};
use harness::cluster::map::Member;
use harness::process::Signal;
use harness::seeds::Trial;
use rand::rngs::StdRng;
use rand::seq::IndexedRandom;
use rand::{RngExt, SeedableRng};

use super::Options;
use super::network::Network;
use super::node::Node;
use super::writers::Writers;

/// The `cluster-node-timeout` of a new node.
pub const TIMEOUT_MS: u64 = 1_000;

/// The cluster that a seed starts with.
#[derive(Clone, Copy)]
pub struct Plan {
    pub node_count: usize,
    /// Replicas per primary.
    pub replicas: usize,
    /// `appendonly` with `appendfsync always`.
    pub has_aof: bool,
    /// `tls-cluster`.
    pub has_tls: bool,
    /// Every node has an SSD tier, to which the writers evict their lists.
    pub has_ssd: bool,
}

impl fmt::Display for Plan {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let files = if self.has_aof { "appendfsync always" } else { "no data files" };
        let tls = if self.has_tls { ", tls-cluster" } else { "" };
        let ssd = if self.has_ssd { ", SSD tiers" } else { "" };
        write!(f, "{} nodes, cluster-replicas {}, {files}{tls}{ssd}", self.node_count, self.replicas)
    }
}

/// The flags for `tls-cluster` with a self-signed certificate, which the first call creates in `root`.
fn tls_flags(root: &Path) -> io::Result<Vec<String>> {
    let path = root.join("node.pem");
    if !path.exists() {
        let made = rcgen::generate_simple_self_signed(["node".to_owned()]).map_err(io::Error::other)?;
        fs::write(&path, made.cert.pem() + &made.signing_key.serialize_pem())?;
    }
    let files = ["cert", "key", "ca-cert"].map(|kind| [format!("--tls-{kind}-file"), path.display().to_string()]);
    Ok(files.into_iter().flatten().chain(["--tls-cluster", "yes"].map(String::from)).collect())
}

/// One seed.
pub struct Run<'a> {
    pub options: &'a Options,
    pub network: &'a Network,
    pub plan: Plan,
    pub rng: StdRng,
    /// The nodes that belong to the cluster. They are dropped first, so that no writer waits for one.
    pub nodes: Vec<Node>,
    pub writers: Writers,
    /// By node: its line in CLUSTER NODES when the cluster last had its wanted layout.
    pub layout: Vec<Member>,
    /// The longest time from the end of an action to the wanted layout.
    pub longest_recovery: Duration,
    trial: &'a Trial<'a>,
}

impl<'a> Run<'a> {
    pub fn new(options: &'a Options, network: &'a Network, trial: &'a Trial) -> Run<'a> {
        let (seed, mut rng) = (trial.seed, StdRng::seed_from_u64(trial.seed));
        let (node_count, replicas) =
            *[(3, 0), (3, 2), (4, 1), (4, 1), (5, 1), (6, 1)].choose(&mut rng).expect("a list");
        let plan = Plan {
            node_count,
            replicas,
            has_aof: rng.random_bool(0.5) || replicas == 0,
            has_tls: seed.is_multiple_of(2),
            has_ssd: seed.is_multiple_of(3) || options.ssd,
        };
        trial.describe(plan);
        let (nodes, layout, longest_recovery) = Default::default();
        let writers = Writers::new(replicas > 0, plan.has_ssd);
        Run { options, network, plan, rng, nodes, writers, layout, longest_recovery, trial }
    }

    /// Records a step.
    pub fn note(&self, step: impl fmt::Display) {
        self.trial.note(step);
    }

    /// Adds a stopped node without files, and returns its index.
    pub fn add_node(&mut self) -> Outcome<usize> {
        let is_free = |number: &usize| self.nodes.iter().all(|node| node.place.node != *number);
        let number = (0..).find(is_free).expect("the numbers do not end");
        self.nodes.push(Node::new(number, TIMEOUT_MS, self.trial.directory(), self.network)?);
        Ok(self.nodes.len() - 1)
    }

    /// The number by which logs name the node with this index.
    pub fn number(&self, index: usize) -> usize {
        self.nodes[index].place.node
    }

    /// Starts a node. Its seeds are the current addresses of all nodes, as a service name would resolve.
    pub fn start(&mut self, index: usize) -> Outcome {
        let seed = |node: &Node| format!("{}:{}", node.place.ip(), self.network.ports(node.place.node)[0]);
        let seeds = self.nodes.iter().map(seed).collect::<Vec<_>>().join(",");
        let (replicas, aof) = (self.plan.replicas.to_string(), if self.plan.has_aof { "yes" } else { "no" });
        let flags = ["--cluster-seeds", &seeds, "--cluster-replicas", &replicas, "--appendonly", aof];
        let flags = flags.into_iter().chain(["--appendfsync", "always"]).map(String::from);
        let tls_flags = if self.plan.has_tls { tls_flags(self.trial.directory())? } else { Vec::new() };
        let node = &mut self.nodes[index];
        let directory = node.directory.display().to_string();
        let ssd_flags =
            ["--l2-path", &directory, "--l2-index-path", &directory, "--l2-size", "120mb"].map(String::from);
        let flags = flags.chain(tls_flags).chain(ssd_flags.into_iter().filter(|_| self.plan.has_ssd));
        let flags: Vec<String> = flags.chain(self.options.flags.iter().cloned()).collect();
        node.start(&self.options.server, &flags, self.network)?;
        self.writers.aim(node.place.node, node.address);
        Ok(())
    }

    /// Stops a node with SIGTERM.
    pub fn terminate(&mut self, index: usize) -> Outcome {
        self.nodes[index].signal(Signal::TERM)?;
        self.await_exit(index)
    }

    /// Waits for the successful exit of a node that was told to stop.
    pub fn await_exit(&mut self, index: usize) -> Outcome {
        let (number, timeout, mut exit) = (self.number(index), self.timeout(), None);
        self.trial.timer.within(timeout, || {
            exit = self.nodes[index].take_exit();
            Outcome::Ok(exit.is_some())
        })?;
        match exit {
            Some(status) if status.success() => Ok(()),
            Some(status) => Err(Check::ExitStatus.violated(format!("node {number}: {status}"))),
            None => Err(Check::Unresponsive.violated(format!("node {number} does not stop"))),
        }
    }

    fn timeout(&self) -> Duration {
        Duration::from_secs(self.options.timeout)
    }

    /// Repeats an attempt until it succeeds. After `--timeout`, its last error violates `check`.
    pub fn until<T>(&mut self, check: Check, mut attempt: impl FnMut(&mut Run) -> Result<T, String>) -> Outcome<T> {
        let mut result = Err(String::new());
        self.trial.timer.polling_slowly().within(self.timeout(), || {
            result = attempt(self);
            match self.nodes.iter_mut().find_map(|node| Some((node.take_exit()?, node.number, node.last_line()))) {
                Some((status, number, line)) => {
                    Err(Check::Crashed.violated(format!("node {number} ended with {status}: {line}")))
                }
                None => Ok(result.is_ok()),
            }
        })?;
        result.map_err(|why| check.violated(why))
    }

    /// Sends an operator's command to a node, until it is accepted.
    pub fn command(&mut self, index: usize, args: &[&str]) -> Outcome {
        self.note(format_args!("node {}: {}", self.number(index), args.join(" ")));
        self.until(Check::CommandRefused, |run| {
            let reply = run.nodes[index].connect().and_then(|mut node| Ok(node.call(args)?));
            reply.map(drop).map_err(|error| format!("{}: {error}", args.join(" ")))
        })
    }

    /// Waits until a node's `/readyz` answers 200.
    pub fn await_ready(&mut self, index: usize) -> Outcome {
        let why = format!("node {} is not ready", self.number(index));
        self.until(Check::NeverReady, |run| run.nodes[index].is_ready().then_some(()).ok_or_else(|| why.clone()))
    }

    /// Waits until every list has accepted a write that was sent after `since`.
    pub fn await_served(&mut self, since: Instant) -> Outcome {
        self.until(Check::NotServed, |run| run.writers.find_unserved(since).map_or(Ok(()), Err))
    }

    /// The longest `cluster-node-timeout` of any node.
    pub fn lease_max(&self) -> Duration {
        Duration::from_millis(self.nodes.iter().map(|node| node.timeout_ms).max().unwrap_or_default())
    }

    /// Sleeps for a random time of up to this many milliseconds.
    pub fn linger(&mut self, ms_max: u64) {
        thread::sleep(Duration::from_millis(self.rng.random_range(0..=ms_max)));
    }

    /// A random node among those whose line in the layout matches.
    pub fn choose(&mut self, matches: impl Fn(&Member) -> bool) -> Option<usize> {
        let indexes: Vec<usize> = (0..self.layout.len()).filter(|index| matches(&self.layout[*index])).collect();
        // One draw in any case, so that later choices do not depend on the roles.
        let draw = self.rng.random_range(0..usize::from(u16::MAX));
        indexes.get(draw % indexes.len().max(1)).copied()
    }

    /// A random node, which is a primary with slots in two cases out of three.
    pub fn choose_target(&mut self) -> usize {
        let may_be_any = self.rng.random_bool(1.0 / 3.0);
        self.choose(|member| may_be_any || !member.slots.is_empty()).expect("the slots have an owner")
    }

    /// The Raft leader, as the first node sees it.
    pub fn leader(&self) -> usize {
        let id = self.nodes[0].cluster_info("cluster_leader");
        self.layout.iter().position(|member| member.id == id).unwrap_or(0)
    }
}
