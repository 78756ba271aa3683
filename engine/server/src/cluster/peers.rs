//! Does the blocking cluster work of a core in jobs: it opens connections to other nodes, and carries
//! out the changes that cluster commands propose.

use std::io;
use std::os::fd::IntoRawFd;
use std::sync::mpsc::channel;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use cache::{ClusterState, Clustering};
use client::Error;
use cluster::{Change, Deadline, Move, View};
use consensus::{Applied, Order};
use durability::migration::slots_command;
use durability::replication::fetch_node_id;
use environment::{Environment, FOREVER};
use reactor::WakingSender;
use reactor::{Connect, ConnectRequest, CoreMessage, PeerSocket, Proposal};
use tokio::sync::mpsc::UnboundedSender;
use uring::Socket;

use crate::cluster::dial::{Dialer, connect, connect_as_peer, fetch_view};
use crate::cluster::users;
use crate::control::Control;

/// The most attempts to commit a planned slot layout, and the delay between them, in which the cores can apply the
/// competing view that was committed first.
const PLAN_ATTEMPTS_MAX: u32 = 20;
const PLAN_RETRY_DELAY: Duration = Duration::from_millis(50);
/// How long a CLUSTER MEET waits for the join that an earlier one has started.
const JOIN_TIMEOUT: Deadline = Deadline::new(5000, 200);

/// Why a cluster command has had no effect.
#[derive(Debug, thiserror::Error)]
enum ChangeError {
    #[error("CLUSTER MEET with {0}:{1} failed: {2}")]
    Meet(String, u16, Error),
    #[error("{0}:{1} did not start the failover: {2}")]
    Failover(String, u16, Error),
    #[error("{0}:{1} did not start the slot migration: {2}")]
    Migration(String, u16, Error),
    #[error("this node no longer participates in the cluster")]
    Stopped,
    #[error(transparent)]
    Consensus(#[from] consensus::Error),
}

/// Work for the migration task.
#[derive(Debug)]
pub enum MigrationTask {
    /// Take over those of these slots that no node can serve, without their keys.
    Claim(Vec<u16>),
    /// Migrate slots to another primary.
    Move(Move),
    /// Fail over to the replica at this host and port, or to any replica. Also has the time of the request.
    Failover(Option<(String, u16)>, Duration),
    /// Fail over and resign as the Raft leader, because this node is about to stop. Unless the timeout is zero, leave
    /// the cluster first.
    Leave(Duration),
    /// Cancel the migrations that were requested so far.
    Cancel,
}

/// A core's implementation of [`Connect`].
pub struct PeerDialer {
    /// Starts the jobs.
    pub control: Control,
    /// The core's inbox.
    pub inbox: WakingSender,
    /// Opens the connections.
    pub dialer: Dialer,
    /// The queue of the Raft member.
    pub orders: Option<UnboundedSender<Order>>,
    /// The queue of the migration task.
    pub tasks: UnboundedSender<MigrationTask>,
    /// Shared by all cores, and locked while a CLUSTER MEET waits for this node to join another.
    pub joining: Arc<Mutex<()>>,
}

impl Connect for PeerDialer {
    fn connect(&mut self, request: ConnectRequest) {
        let (inbox, dialer, token) = (self.inbox.clone(), self.dialer.clone(), request.token);
        let open = move || inbox.send(CoreMessage::PeerConnected(token, open_for_core(&request, &dialer)));
        self.control.start_job(open);
    }

    fn propose(&mut self, proposal: Proposal) {
        let (Some(orders), Some(clustering)) = (self.orders.clone(), self.dialer.clustering.clone()) else { return };
        let (state, tasks) = (clustering.cluster_state(), self.tasks.clone());
        // Proposals that need no reply from another node are queued right here, which keeps them in order.
        match proposal {
            Proposal::Change(Change::Forget { node }) => _ = orders.send(Order::LockOut(node)),
            Proposal::Change(change) => _ = orders.send(Order::Change(change)),
            Proposal::Users(change) => {
                let environment = self.control.environment;
                self.control.spawn(async move { change.finish(users::commit(environment, &change, &orders).await) });
            }
            Proposal::ClaimSlots(slots) => _ = tasks.send(MigrationTask::Claim(slots)),
            Proposal::Reset => _ = orders.send(Order::Reset),
            Proposal::Recover => _ = orders.send(Order::Recover),
            Proposal::CancelMigrations => {
                let mut stats = clustering.stats();
                (stats.must_cancel_migrations, stats.cancel_count) = (true, stats.cancel_count + 1);
                let _ = tasks.send(MigrationTask::Cancel);
            }
            Proposal::HandOver(successor) => {
                clustering.stats().requested_failovers += 1;
                let _ = tasks.send(MigrationTask::Failover(successor, self.control.environment.now()));
            }
            Proposal::Leave(timeout) => {
                let mut stats = clustering.stats();
                (stats.is_handing_over, stats.is_leaving) = (true, !timeout.is_zero());
                stats.must_cancel_migrations |= stats.is_leaving;
                let _ = tasks.send(MigrationTask::Leave(timeout));
            }
            Proposal::MoveSlots(None, moves) if moves.iter().all(|it| it.from == state.own) => {
                moves.into_iter().for_each(|it| _ = tasks.send(MigrationTask::Move(it)));
            }
            Proposal::MoveSlots(change, moves) => {
                let cancel_count = clustering.stats().cancel_count;
                self.spawn(move |dialer| {
                    if let Some(change) = change {
                        commit_plan(dialer.live.environment(), &orders, &clustering, &state.view, &change)?;
                    }
                    let is_cancelled = || clustering.stats().cancel_count != cancel_count;
                    // Ask every primary, even if an earlier one does not respond.
                    let wanted = moves.iter().filter(|_| !is_cancelled());
                    let results: Vec<_> =
                        wanted.map(|it| request_move(&state.view, it, dialer, is_cancelled)).collect();
                    results.into_iter().collect()
                });
            }
            Proposal::Meet(host, port) => {
                let joining = Arc::clone(&self.joining);
                self.spawn(move |dialer| {
                    meet_in_turn(&orders, &clustering, &joining, (&host, port), dialer)
                        .map_err(|error| ChangeError::Meet(host, port, error))
                });
            }
            Proposal::TakeOver => self.spawn(move |dialer| {
                let Some(primary) = state.primary() else { return Ok(()) };
                request_failover(&primary.host, primary.port, state.myself().host(), dialer)
                    .map_err(|error| ChangeError::Failover(primary.host, primary.port, error))
            }),
        }
    }
}

impl PeerDialer {
    /// Runs `work` as a job, and logs its error.
    fn spawn(&self, work: impl FnOnce(&Dialer) -> Result<(), ChangeError> + Send + 'static) {
        let dialer = self.dialer.clone();
        let log = |error: ChangeError| tracing::warn!("cluster change failed: {error}");
        self.control.start_job(move || work(&dialer).unwrap_or_else(log));
    }
}

/// Proposes a change and waits for the outcome; `None` if the Raft member has stopped.
pub fn propose_and_wait(
    environment: Environment,
    orders: &UnboundedSender<Order>,
    change: Change,
) -> Option<Result<Applied, consensus::Error>> {
    let (reply, outcome) = channel();
    orders.send(Order::ChangeWithReply(change, reply)).ok()?;
    environment.receive(&outcome, FOREVER).ok()
}

/// Carries out CLUSTER MEET. A node can join only one other, so if it is told to meet several at once, the later ones
/// wait for that join, and are then asked to join this node.
fn meet_in_turn(
    orders: &UnboundedSender<Order>,
    clustering: &Clustering,
    joining: &Mutex<()>,
    (host, port): (&str, u16),
    dialer: &Dialer,
) -> Result<(), Error> {
    let is_alone = || clustering.cluster_state().view.nodes().len() == 1;
    let state = clustering.cluster_state();
    let Some(order) = meet(&state, host, port, dialer)? else { return Ok(()) };
    let _turn = dialer.live.environment().lock(joining);
    let has_joined = state.view.nodes().len() == 1 && !is_alone();
    let order = if has_joined { meet(&clustering.cluster_state(), host, port, dialer)? } else { Some(order) };
    order.into_iter().for_each(|order| _ = orders.send(order));
    dialer.live.environment().wait_until(JOIN_TIMEOUT.of(state.view.lease()), || !is_alone());
    Ok(())
}

/// Brings another node and this one into one cluster: the node that is alone, or whose cluster has no slots yet, joins
/// the other. Returns the request for the Raft member if this node has to join.
pub fn meet(state: &ClusterState, host: &str, port: u16, dialer: &Dialer) -> Result<Option<Order>, Error> {
    let (mut node, settings) = (connect(host, port, dialer)?, dialer.settings());
    let own_ip = node.stream().local_addr()?.ip().to_canonical();
    let their_ip = node.stream().peer_addr()?.ip().to_canonical();
    let view = fetch_view(&mut node)?;
    if view.node(state.own).is_some() || their_ip == own_ip && [settings.port, settings.tls_port].contains(&port) {
        return Ok(None);
    }
    match (state.view.nodes().len(), view.nodes().len()) {
        (ours, _) if ours == 1 || state.view.assigned_slots() == 0 && view.assigned_slots() > 0 => {
            let entry = view.node(fetch_node_id(&mut node)?);
            let entry = entry.ok_or_else(|| Error::Unexpected("the node is missing from its own view".to_owned()))?;
            let (host, own, may_leave) = (their_ip.to_string(), own_ip.to_string(), view.assigned_slots() > 0);
            Ok(Some(Order::Join { host, port: entry.bus_port, own, may_leave }))
        }
        (_, 1) => node
            .call([
                "CLUSTER",
                "MEET",
                &settings.cluster_announce_ip.unwrap_or(own_ip).to_string(),
                &settings.announced_port().to_string(),
            ])
            .map(|_| None),
        (ours, theirs) => Err(Error::Unexpected(format!(
            "the nodes already belong to clusters of {ours} and {theirs} nodes; run CLUSTER RESET on all nodes of one"
        ))),
    }
}

/// Opens a connection on which a core forwards requests. The core enforces its own timeouts.
fn open_for_core(request: &ConnectRequest, dialer: &Dialer) -> io::Result<PeerSocket> {
    let node =
        connect_as_peer((&request.host, request.port), request.node, request.protocol, request.may_relay, dialer)?;
    let stream = node.into_reader().into_inner();
    stream.set_timeout(None)?;
    let (socket, session) = stream.into_parts().ok_or(io::ErrorKind::NotConnected)?;
    Ok((Socket(socket.into_raw_fd()), session.map(Box::new)))
}

/// Commits a change of the slot layout that was planned against `view`. The client that requested it already has its
/// reply, so if another change is committed first, the plan is rebased on the newer view and proposed again.
fn commit_plan(
    environment: Environment,
    orders: &UnboundedSender<Order>,
    clustering: &Clustering,
    view: &View,
    plan: &Change,
) -> Result<(), ChangeError> {
    let (mut change, mut attempts_left) = (plan.clone(), PLAN_ATTEMPTS_MAX);
    loop {
        let revision = clustering.revision();
        let outcome = propose_and_wait(environment, orders, change).ok_or(ChangeError::Stopped)??;
        let Err(rejection) = outcome.map_err(|why| consensus::Error::Refused(why).into()) else { return Ok(()) };
        attempts_left -= 1;
        let (Change::Arrange { nodes, .. }, 1..) = (plan, attempts_left) else { return Err(rejection) };
        environment.wait_until(PLAN_RETRY_DELAY, || clustering.revision() != revision);
        change = clustering.cluster_state().view.rebase(view, nodes).ok_or(rejection)?;
    }
}

/// Asks a primary to migrate slots to another one, and repeats a cancellation that may have overtaken the request.
fn request_move(
    view: &View,
    Move { from, to, slots }: &Move,
    dialer: &Dialer,
    is_cancelled: impl Fn() -> bool,
) -> Result<(), ChangeError> {
    let Some((host, port)) = view.node(*from).map(|from| (from.host(), from.port)) else { return Ok(()) };
    let requested = connect(host, port, dialer).and_then(|mut node| {
        node.call(slots_command(&["MOVE-SLOTS", &to.to_string()], slots))?;
        is_cancelled().then(|| node.call(["CLUSTER", "CANCELSLOTMIGRATIONS"])).transpose()
    });
    requested.map(drop).map_err(|error| ChangeError::Migration(host.to_owned(), port, error))
}

/// Asks a primary to fail over to this node.
fn request_failover(host: &str, port: u16, own_host: &str, dialer: &Dialer) -> Result<(), Error> {
    let mut primary = connect(host, port, dialer)?;
    let own_ip = primary.stream().local_addr()?.ip().to_canonical().to_string();
    let own_port = dialer.settings().announced_port().to_string();
    let mut request = |host| primary.call(["FAILOVER", "TO", host, &own_port, "TIMEOUT", "3000"]).map(drop);
    // An older version knows its replicas by the source addresses of their connections.
    request(own_host).or_else(|_| request(&own_ip))
}
