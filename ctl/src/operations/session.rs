//! The connection to a cluster during an operation, and the steps that operations share.
//!
//! Invariant: the layout's epoch never goes back, also when another node takes the place of one that has failed.

use std::thread;
use std::time::{Duration, Instant};

use client::Value;
use cluster::{Deadline, Node, NodeId};
use serde_json::json;
use status::Cluster;

use super::layout::{Layout, address, label};
use super::plan::Plan;
use crate::arguments::Consent;
use crate::failure::{Failure, Kind};
use crate::link::Link;
use crate::nodes::cluster_of;
use crate::output::Output;
use crate::target::Target;

/// How long the cluster may take to commit one change.
pub const CHANGE_TIMEOUT: Deadline = Deadline::new(30_000, 800);
const POLL_EVERY: Duration = Duration::from_millis(100);
/// How long an election may take.
const ELECTION_TIMEOUT: Deadline = Deadline::new(8000, 300);
/// How long the other nodes may take to apply a change.
const SETTLE_TIMEOUT: Deadline = Deadline::new(3000, 50);

pub struct Session<'s> {
    /// The server that the operator has named.
    pub entry: &'s Target,
    pub consent: &'s Consent,
    pub output: &'s mut Output,
    pub layout: Layout,
    /// From the status, which can be a second older than the layout.
    pub cluster: Cluster,
    /// A change has been accepted.
    pub has_begun: bool,
    entry_id: NodeId,
    /// The node that is asked about the cluster.
    link: Link,
    link_id: NodeId,
}

/// The result of one look at something that is awaited.
pub enum Poll {
    Ready,
    /// With a line for the operator. A different line counts as progress.
    Pending(String),
}

impl<'s> Session<'s> {
    pub fn open(entry: &'s Target, consent: &'s Consent, output: &'s mut Output) -> Result<Session<'s>, Failure> {
        let mut link = Link::open(entry)?;
        let cluster = cluster_of(entry, &link.report()?.status)?.clone();
        let layout = Layout::parse(&link.text(&["PINION", "NODES"])?)?;
        let entry_id = layout.find(&cluster.myself)?.id;
        Ok(Session { entry, consent, output, layout, cluster, has_begun: false, entry_id, link, link_id: entry_id })
    }

    /// Runs a command that only reads, on another node if the usual one has stopped answering.
    pub fn read(&mut self, command: &[&str]) -> Result<Value, Failure> {
        match self.link.call(command) {
            Err(failure) if failure.kind == Kind::Unreachable => {
                self.switch_node(&[]).map_err(|_| failure)?;
                self.link.call(command)
            }
            reply => reply,
        }
    }

    pub fn read_text(&mut self, command: &[&str]) -> Result<String, Failure> {
        Ok(String::from_utf8_lossy(self.read(command)?.as_bytes().unwrap_or_default()).into_owned())
    }

    /// Runs a command that changes the cluster, on any node.
    pub fn change(&mut self, command: &[&str]) -> Result<Value, Failure> {
        let reply = self.link.call(command);
        self.has_begun |= reply.as_ref().err().is_none_or(|failure| failure.kind == Kind::Unreachable);
        reply
    }

    /// Runs a command that changes the cluster on one node, once that node knows the current layout.
    pub fn change_on(&mut self, id: NodeId, command: &[&str]) -> Result<(), Failure> {
        let mut link = self.connect(id)?;
        let epoch = || Some(Layout::parse(&link.text(&["PINION", "NODES"]).ok()?).ok()?.view.epoch());
        self.await_epoch(Instant::now() + self.within(SETTLE_TIMEOUT), epoch);
        link.call(command)?;
        self.has_begun = true;
        Ok(())
    }

    /// The length of a deadline in this cluster.
    pub fn within(&self, deadline: Deadline) -> Duration {
        deadline.of(Duration::from_millis(self.cluster.node_timeout_ms))
    }

    /// A new connection to a node.
    pub fn connect(&self, id: NodeId) -> Result<Link, Failure> {
        Link::open(&self.target_of(id)?)
    }

    /// How to reach a node.
    pub fn target_of(&self, id: NodeId) -> Result<Target, Failure> {
        let node = self.layout.node(id)?;
        // The entry may be reachable only in the way that the operator has named it.
        let other = (id != self.entry_id).then(|| self.entry.node(node.host(), node.port, node.tls_port));
        Ok(other.unwrap_or_else(|| self.entry.clone()).in_cluster(&self.cluster))
    }

    pub fn refresh(&mut self) -> Result<(), Failure> {
        let layout = Layout::parse(&self.read_text(&["PINION", "NODES"])?)?;
        if layout.view.epoch() >= self.layout.view.epoch() {
            self.layout = layout;
        }
        Ok(())
    }

    pub fn refresh_status(&mut self) -> Result<(), Failure> {
        self.cluster = cluster_of(self.entry, &self.link.report()?.status)?.clone();
        Ok(())
    }

    /// What the status says about a node.
    pub fn health(&self, id: NodeId) -> Option<&status::Node> {
        self.cluster.nodes.iter().find(|node| node.id == id.to_string())
    }

    /// False for a replica that is known to lack its first full sync.
    pub fn has_data(&self, id: NodeId) -> bool {
        self.health(id).is_none_or(|node| node.has_data != Some(false))
    }

    /// Shows the plan, and asks whether to apply it. Returns false in a dry run, and fails if the answer is no.
    pub fn confirm(&mut self, plan: &Plan) -> Result<bool, Failure> {
        self.output.context = json!({ "plan": plan });
        plan.lines(&self.layout).iter().for_each(|line| self.output.say(line));
        let Consent { dry_run, yes, abandon_data, .. } = *self.consent;
        if dry_run || yes && (abandon_data || !plan.abandons_data) {
            return Ok(!dry_run);
        }
        let (question, answers, flags) = match plan.abandons_data {
            true => ("Type 'abandon' to give up these keys: ", &["abandon"][..], "--yes --abandon-data"),
            false => ("Continue? [y/N] ", &["y", "yes"][..], "--yes"),
        };
        match (!yes).then(|| self.output.ask(question)).flatten() {
            Some(answer) if answers.contains(&answer.as_str()) => Ok(true),
            Some(_) => Err(Kind::Refused.because("not confirmed; nothing was changed")),
            None => Err(Kind::Refused.because(format!("nothing was changed; to confirm this plan, give {flags}"))),
        }
    }

    /// Confirms the plan that `make` returns, and again if it has changed while the operator was deciding.
    pub fn agree(&mut self, make: impl Fn(&mut Session<'_>) -> Result<Plan, Failure>) -> Result<bool, Failure> {
        let mut plan = make(self)?;
        while self.confirm(&plan)? {
            self.refresh()?;
            self.refresh_status()?;
            let next = make(self)?;
            if std::mem::replace(&mut plan, next) == plan {
                return Ok(true);
            }
            self.output.say("The cluster has changed, and so has the plan.");
        }
        Ok(false)
    }

    /// Refreshes the layout and calls `look` until it is ready. Returns false after `patience` without progress.
    pub fn wait(
        &mut self,
        patience: Duration,
        mut look: impl FnMut(&mut Session<'_>) -> Result<Poll, Failure>,
    ) -> Result<bool, Failure> {
        let (mut last, mut since) = (String::new(), Instant::now());
        while since.elapsed() <= patience {
            self.refresh()?;
            let Poll::Pending(line) = look(self)? else { return Ok(true) };
            self.output.progress(&line);
            if line != last {
                (last, since) = (line, Instant::now());
            }
            thread::sleep(POLL_EVERY);
        }
        Ok(false)
    }

    /// Waits until the layout shows a change that has been requested. `what` completes "waiting until".
    pub fn await_change(&mut self, what: &str, is_applied: impl Fn(&Layout) -> bool) -> Result<(), Failure> {
        let pending = || Poll::Pending(format!("Waiting until {what}"));
        let look = |session: &mut Session<'_>| Ok(if is_applied(&session.layout) { Poll::Ready } else { pending() });
        let timeout = self.within(CHANGE_TIMEOUT);
        if self.wait(timeout, look)? {
            return Ok(());
        }
        let problem = format!("waited {} s in vain until {what}", timeout.as_secs());
        Err(self.unfinished(&problem, "run pinion-ctl doctor"))
    }

    /// The failure for a request that has not shown in the layout. Without a majority it may be in the Raft log.
    pub fn unfinished(&mut self, problem: &str, hint: &str) -> Failure {
        Kind::Failed.because(match self.refresh_status().is_ok() && self.cluster.has_lease {
            true => format!("{problem}; {hint}"),
            false => format!("{problem}; the cluster has no majority, and may still apply the change once it has one"),
        })
    }

    /// Waits for the end of an election.
    pub fn await_majority(&mut self) -> Result<(), Failure> {
        let has_majority = self.wait(self.within(ELECTION_TIMEOUT), |session| {
            session.refresh_status()?;
            Ok(if session.cluster.has_lease { Poll::Ready } else { Poll::Pending("Waiting for a majority".to_owned()) })
        })?;
        has_majority.then_some(()).ok_or_else(|| {
            let hint = "start the missing nodes, or run pinion-ctl cluster recover if they are lost for good";
            Kind::Refused.because(format!("{} has no majority; {hint}", self.entry.address))
        })
    }

    /// Waits until a node answers or is marked down. In between, the cluster accepts requests that it cannot fulfil.
    pub fn await_verdict_on(&mut self, id: NodeId) -> Result<(), Failure> {
        let mut silence = None;
        self.wait(self.within(CHANGE_TIMEOUT), |session| {
            let node = session.layout.node(id)?;
            let ping = || session.connect(id).and_then(|mut link| link.call(&["PING"])).err();
            silence = (!node.is_down).then(ping).flatten().filter(|failure| failure.kind == Kind::Unreachable);
            let line = format!("{} does not answer; waiting until it is marked down", address(node));
            Ok(if silence.is_some() { Poll::Pending(line) } else { Poll::Ready })
        })?;
        silence.map_or(Ok(()), |failure| {
            let hint = "but the other nodes reach it; run pinion-ctl on a host that reaches every node";
            Err(Kind::Unreachable.because(format!("{}, {hint}", failure.message)))
        })
    }

    /// Like `await_verdict_on`, and for a dead primary also on its replicas, which may have died with it.
    pub fn await_verdict_on_shard(&mut self, id: NodeId) -> Result<(), Failure> {
        self.await_verdict_on(id)?;
        let is_down = self.layout.node(id)?.is_down;
        let replicas: Vec<NodeId> = self.layout.live_replicas(id).filter(|_| is_down).map(|node| node.id).collect();
        replicas.into_iter().try_for_each(|replica| self.await_verdict_on(replica))
    }

    /// Removes nodes without slots from the cluster, in this order.
    pub fn forget(&mut self, nodes: &[Node]) -> Result<(), Failure> {
        let ids: Vec<NodeId> = nodes.iter().map(|node| node.id).collect();
        if ids.contains(&self.link_id) {
            self.switch_node(&ids)?;
        }
        for node in nodes {
            self.change_on(self.link_id, &["CLUSTER", "FORGET", &node.id.to_string()])?;
            self.await_change(&format!("{} is removed", address(node)), |it| it.view.node(node.id).is_none())?;
            self.output.say(&format!("Removed {}.", label(node)));
        }
        Ok(())
    }

    /// Gives the live nodes a moment to show the layout in their status, so that the next command finds it there.
    pub fn await_agreement(&self) {
        let deadline = Instant::now() + self.within(SETTLE_TIMEOUT);
        let live = self.layout.view.nodes().iter().filter(|node| !node.is_down);
        for mut link in live.take_while(|_| Instant::now() < deadline).filter_map(|node| self.connect(node.id).ok()) {
            self.await_epoch(deadline, || Some(link.report().ok()?.status.cluster?.epoch));
        }
    }

    /// Waits until a node's epoch is that of the layout, or is not known.
    fn await_epoch(&self, deadline: Instant, mut epoch: impl FnMut() -> Option<u64>) {
        while epoch().is_some_and(|epoch| epoch < self.layout.view.epoch()) && Instant::now() < deadline {
            thread::sleep(POLL_EVERY);
        }
    }

    /// Asks another node from now on, but none of `excluded`.
    fn switch_node(&mut self, excluded: &[NodeId]) -> Result<(), Failure> {
        let mut nodes: Vec<&Node> = self.layout.view.nodes().iter().filter(|it| !excluded.contains(&it.id)).collect();
        nodes.sort_by_key(|node| (node.is_down, node.id == self.link_id));
        let answering = nodes.iter().find_map(|node| {
            let mut link = self.connect(node.id).ok()?;
            link.call(&["PINION", "NODES"]).ok().map(|_| (link, node.id))
        });
        (self.link, self.link_id) = answering.ok_or_else(|| Kind::Unreachable.because("no other node answers"))?;
        Ok(())
    }
}
