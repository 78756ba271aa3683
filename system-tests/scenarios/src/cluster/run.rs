//! Drives a cluster under traffic through its faults, one at a time.
//!
//! ```text
//!   healthy --fault--> some slots have no primary --a replica takes over--> every key is read
//!      ^                                                                         |
//!      '---------------------------- killed nodes restart <----------------------'
//! ```
//!
//! All waiting goes through `Run::idle`, which polls the nodes and checks the clients' replies.

use std::collections::HashMap;
use std::io;
use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::Duration;

use harness::clock::{Nanos, nanos};
use harness::cluster::Nodes;
use harness::cluster::map::Member;
use harness::cluster::setup::Operator;
use harness::cluster::shards::shard_of;
use harness::node::State;
use harness::stats::{duration, grouped};
use rand::rngs::StdRng;
use rand::seq::SliceRandom;

use super::console::Console;
use super::failures::Isolation;
use super::fault::Kind;
use super::history::{History, Term};
use super::outcome::{Fault, seconds};
use super::traffic::Traffic;
use super::{Options, bulk, failovers, failures, handover, resize};

/// How often the nodes' topology is polled.
const POLL_EVERY: Duration = Duration::from_millis(20);
const LINE_EVERY: Duration = Duration::from_millis(500);
/// The timeout of any wait. It must cover the full sync of a restarted node.
const STEP_MAX: Duration = Duration::from_secs(60);
/// Clients stop deleting while the history tracks this many deleted keys.
const DELETED_MAX: usize = 200_000;
const NS_PER_S: f64 = 1e9;
const NS_PER_US: f64 = 1e3;

/// The state of a cluster run.
pub struct Run<'a> {
    /// The servers.
    pub nodes: Nodes,
    /// State shared with the clients.
    pub traffic: &'a Traffic,
    /// The consistency checker.
    pub history: History,
    /// Each node's view of the topology at the last poll.
    pub maps: Vec<Option<Vec<Member>>>,
    /// The address of every node id that was seen.
    pub addresses: HashMap<String, SocketAddr>,
    /// How many preloaded keys were read back at the end.
    pub preloaded_checked: u64,
    /// The terminal.
    pub console: &'a Console,
    /// Set to end the run early.
    pub stop: &'a AtomicBool,
    /// Chooses the victims of faults.
    pub rng: StdRng,
    /// The result of each fault.
    pub faults: Vec<Fault>,
    /// The user has requested a fault that has not started yet.
    pub wants_kill: bool,
    /// The time of the last status line, and the write count at that time.
    pub line: (Nanos, u64),
}

/// The error that unwinds the current step when the user ends the run.
pub fn interrupted() -> io::Error {
    io::ErrorKind::Interrupted.into()
}

impl Operator for Run<'_> {
    fn nodes(&mut self) -> &mut Nodes {
        &mut self.nodes
    }

    fn wait(&mut self, trouble: &str, mut is_done: impl FnMut(&mut Nodes) -> bool) -> io::Result<()> {
        self.until(trouble, |run| Ok(is_done(&mut run.nodes)))
    }
}

impl Run<'_> {
    /// Sleeps briefly, then polls the nodes and the terminal.
    ///
    /// # Errors
    /// The run was interrupted, or a node exited unexpectedly.
    pub fn idle(&mut self) -> io::Result<()> {
        if self.stop.load(Ordering::Relaxed) {
            return Err(interrupted());
        }
        match self.console.key() {
            Some(b'q' | b'Q') => return Err(interrupted()),
            Some(b'k' | b'K') => self.wants_kill = true,
            _ => {}
        }
        if let Some(end) = self.nodes.end() {
            let what = if self.traffic.shared().pulse.writes == 0 { "a node did not start" } else { "a node failed" };
            return Err(io::Error::other(format!("{what}: {end}")));
        }
        self.poll();
        self.draw();
        thread::sleep(POLL_EVERY);
        Ok(())
    }

    /// Waits until `end`.
    pub fn wait_until_time(&mut self, end: Nanos) -> io::Result<()> {
        while self.traffic.clock.now() < end {
            self.idle()?;
        }
        Ok(())
    }

    /// Waits until `is_done`. `trouble` is the error message on timeout.
    pub fn until(&mut self, trouble: &str, mut is_done: impl FnMut(&mut Self) -> io::Result<bool>) -> io::Result<()> {
        let end = self.traffic.clock.now() + nanos(STEP_MAX);
        while !is_done(self)? {
            if self.traffic.clock.now() > end {
                return Err(io::Error::new(io::ErrorKind::TimedOut, format!("{trouble} after {STEP_MAX:?}")));
            }
            self.idle()?;
        }
        Ok(())
    }

    /// Waits until all replies so far have been checked.
    pub fn await_checked(&mut self) -> io::Result<()> {
        self.until("a node does not answer", |run| Ok(run.poll()))
    }

    /// Polls the topology of all nodes. If all reply, checks the clients' earlier replies and returns true.
    fn poll(&mut self) -> bool {
        let began = self.traffic.clock.now();
        let maps = self.nodes.maps();
        let mut known: Vec<&Member> = self.maps.iter().flatten().flatten().collect();
        for member in maps.iter().flatten().flatten() {
            if !known.contains(&member) {
                known.push(member);
                self.addresses.insert(member.id.clone(), member.address);
                let term = Term { epoch: member.epoch, node: member.address };
                member.each_slot().for_each(|slot| self.history.learn(slot, term));
            }
        }
        self.maps = maps;
        let mut shared = self.traffic.shared();
        (shared.member_count, shared.may_delete) = (self.nodes.count, self.history.deleted_count() < DELETED_MAX);
        let events = std::mem::take(&mut shared.events);
        drop(shared);
        events.into_iter().for_each(|event| self.history.record(event));
        let has_all =
            self.nodes.all.iter().zip(&self.maps).all(|(node, map)| node.state() != State::Running || map.is_some());
        if has_all {
            self.history.check_replies(began);
        }
        has_all
    }

    fn draw(&mut self) {
        let now = self.traffic.clock.now();
        let (drawn_at, writes_then) = self.line;
        if now < drawn_at + nanos(LINE_EVERY) {
            return;
        }
        let shared = self.traffic.shared();
        let (writes, errors, longest) = (shared.pulse.writes, shared.pulse.errors, shared.pulse.longest(now));
        drop(shared);
        let rate = (writes - writes_then) as f64 * NS_PER_S / (now - drawn_at) as f64;
        self.line = (now, writes);
        let longest = duration(longest as f64 / NS_PER_US);
        let [rate, errors] = [rate.round() as u64, errors].map(grouped);
        self.console.draw(&format!("{rate} writes/s, {errors} errors, longest gap {longest}"));
    }

    /// Injects a fault, waits until all slots are served again, and appends the result to `faults`.
    pub fn inject(&mut self, kind: Kind, options: &Options) -> io::Result<()> {
        if matches!(kind, Kind::Leader | Kind::Zone) {
            self.await_voters()?;
        }
        self.await_healthy()?;
        let leader = self.leader()?;
        let (before, at) = (self.history.findings.clone(), self.traffic.clock.now());
        self.history.is_resharding = kind.growth() != 0;
        self.traffic.shared().is_planned = kind.is_planned();
        self.traffic.shared().pulse.forget_gaps();
        let number = self.faults.len() as u32 + 1;
        let mut fault = Fault { number, at_s: seconds(at), kind: kind.done().to_owned(), ..Fault::default() };
        let [hold, delay] = [options.hold_ms, options.delay_ms].map(|ms| nanos(Duration::from_millis(ms.into())));
        match kind {
            Kind::Kill => failures::kill_primary(self, &mut fault),
            Kind::Leader => failures::kill_with_leader(self, leader, &mut fault),
            Kind::Zone => failures::kill_zone(self, &mut fault),
            Kind::Pause => failures::isolate(self, Isolation::Pause, hold, &mut fault),
            Kind::Cut => failures::isolate(self, Isolation::Cut, hold, &mut fault),
            Kind::Delay => failures::isolate(self, Isolation::Delay(delay), hold, &mut fault),
            Kind::OneWay => failures::cut_one_way(self, hold, &mut fault),
            Kind::Handover => handover::hand_over(self, &mut fault),
            Kind::Upgrade => handover::upgrade(self, &mut fault),
            Kind::Grow => resize::grow(self, &mut fault),
            Kind::Shrink => resize::shrink(self, &mut fault),
        }?;
        self.traffic.shared().is_planned = false;
        fault.is_leader_hit = leader.map(|leader| fault.hit().contains(&leader.port()));
        bulk::read_all(self)?;
        failovers::audit(self, kind.is_planned(), at, &mut fault)?;
        let findings = &self.history.findings;
        fault.lost = findings.lost - before.lost;
        fault.lost_copied = findings.lost_copied - before.lost_copied;
        fault.lost_planned = findings.lost_planned - before.lost_planned;
        fault.lost_unreported = findings.lost_unreported - before.lost_unreported;
        fault.stale = findings.stale + findings.deposed - before.stale - before.deposed;
        self.faults.push(fault);
        Ok(())
    }

    /// Restarts the killed nodes, and waits until the cluster is healthy.
    pub fn recover(&mut self) -> io::Result<()> {
        for at in 0..self.nodes.count {
            if self.nodes.all[at].state() == State::Stopped {
                self.nodes.start_one(at)?;
            }
        }
        self.await_healthy()?;
        if let Some(fault) = self.faults.last_mut() {
            fault.whole_after_s = Some(seconds(self.traffic.clock.now()) - fault.at_s);
        }
        Ok(())
    }

    /// Waits until all nodes agree on the map, and every primary has its replicas online.
    pub fn await_healthy(&mut self) -> io::Result<()> {
        let mut problem = None;
        let whole = self.until("the cluster is not healthy", |run| {
            problem = run.nodes.problem();
            Ok(problem.is_none())
        });
        whole.map_err(|error| match problem {
            Some(problem) if error.kind() == io::ErrorKind::TimedOut => io::Error::other(format!("{error}: {problem}")),
            _ => error,
        })?;
        self.await_checked()?;
        self.history.confirm_primaries(self.traffic.clock.now());
        Ok(())
    }

    /// Waits until the cluster has the right number of voters for its size, if the server reports it.
    pub fn await_voters(&mut self) -> io::Result<()> {
        let wanted = match self.nodes.count {
            0..=2 => "1",
            3..=4 => "3",
            _ => "5",
        };
        self.until(&format!("the cluster does not have {wanted} voters"), |run| {
            Ok(run.nodes.field("cluster_voters").iter().all(|count| count == wanted))
        })
    }

    /// The nodes as of the last poll, in random order.
    pub fn members(&mut self) -> Vec<Member> {
        let mut members = self.maps.iter().flatten().next().cloned().unwrap_or_default();
        // Sort by number so that the shuffle is reproducible: ports and node IDs differ from run to run.
        members.sort_by_key(|member| self.nodes.at(member.address).ok());
        members.shuffle(&mut self.rng);
        members
    }

    /// A random node that satisfies `fits`.
    pub fn member(&mut self, fits: impl FnMut(&Member) -> bool) -> io::Result<Member> {
        self.members().into_iter().find(fits).ok_or_else(|| io::Error::other("the cluster has no node for this fault"))
    }

    /// The shards that have any of these slots.
    pub fn shards_of(&self, slots: impl Iterator<Item = u16>) -> Vec<usize> {
        let mut is_hit = vec![false; self.traffic.shard_count];
        slots.for_each(|slot| is_hit[shard_of(slot, self.traffic.shard_count)] = true);
        (0..is_hit.len()).filter(|shard| is_hit[*shard]).collect()
    }

    /// The node that has taken over from a primary, if any.
    pub fn successor(&self, primary: &Member) -> Option<SocketAddr> {
        self.history.primary(primary.each_slot().next()?).filter(|successor| *successor != primary.address)
    }

    /// Waits until another node has taken over.
    pub fn await_successor(&mut self, primary: &Member) -> io::Result<SocketAddr> {
        self.until(&format!("no node has taken over from {}", primary.address), |run| {
            Ok(run.successor(primary).is_some())
        })?;
        Ok(self.successor(primary).expect("the wait has succeeded"))
    }

    /// Waits until every shard has acknowledged another write, so that any period without writes has ended and can be
    /// measured.
    pub fn await_writes(&mut self) -> io::Result<()> {
        let (traffic, since) = (self.traffic, self.traffic.clock.now());
        self.until("some shards accept no writes", |_| {
            Ok((0..traffic.shard_count).all(|shard| traffic.shared().pulse.last_at(shard) > since))
        })
    }

    /// Records in `fault` the gaps (periods without an acknowledged write) since the last call. Returns the longest gap
    /// among the shards in `hit`, in seconds.
    pub fn take_gaps(&mut self, hit: &[usize], fault: &mut Fault) -> io::Result<f64> {
        self.await_writes()?;
        let pulse = &mut self.traffic.shared().pulse;
        let gap_s = hit.iter().map(|shard| seconds(pulse.gap(*shard))).fold(0.0, f64::max);
        let others = (0..self.traffic.shard_count).filter(|shard| !hit.contains(shard));
        fault.gap_s = fault.gap_s.max(gap_s);
        fault.other_gap_s = others.map(|shard| seconds(pulse.gap(shard))).chain(fault.other_gap_s).reduce(f64::max);
        pulse.forget_gaps();
        Ok(gap_s)
    }

    /// The Raft leader that all nodes agree on; `None` if the server does not report it.
    fn leader(&mut self) -> io::Result<Option<SocketAddr>> {
        let mut leader = None;
        self.until("the nodes do not agree on a leader", |run| {
            let ids = run.nodes.field("cluster_leader");
            leader = ids.first().and_then(|id| run.addresses.get(id)).copied();
            Ok(ids.iter().all(|id| leader.is_some() && *id == ids[0]))
        })?;
        Ok(leader)
    }
}
