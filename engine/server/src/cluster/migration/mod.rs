//! The migration task. It moves slots with their keys to another primary in batches, and runs planned failovers.
//!
//! Its jobs drive both nodes with `PINION` subcommands, and reach this node's cores over a socket pair.
//!
//! Absent on purpose: a slot with two primaries. Clients see -MOVED, never -ASK.

mod abandoned;
mod auto_handover;
mod claims;
mod failover;
pub mod handover;
mod queue;
mod scaling;

use std::os::unix::net::UnixStream;
use std::time::Duration;

use cache::{Clustering, PrimaryRole};
use client::{Connection, Error, Stream};
use cluster::{Change, Deadline, MigrationState, MigrationStatus, Node, Status};
use consensus::{Applied, Order};
use durability::replication::check_node_id;
use environment::random;
use reactor::WakingSender;
use reactor::{CoreMessage, ReplicationSink};
use settings::LiveSettings;
use tokio::sync::mpsc::{UnboundedReceiver, UnboundedSender};

use self::abandoned::AbandonedImports;
use self::auto_handover::HealthWatch;
use self::claims::Claims;
use self::handover::{Batch, Handover, SourceNode};
use self::queue::{Migration, Queue};
use self::scaling::Rebalancer;
use crate::cluster::dial;
use crate::cluster::peers::{MigrationTask, propose_and_wait};

/// How long a node may take for one reply.
const REPLY_TIMEOUT: Deadline = Deadline::new(30_000, 300);
/// The delay before a retry, and between two looks at the health reports.
const RETRY_DELAY: Duration = Duration::from_millis(200);
/// Attempts to migrate one batch.
const ATTEMPTS_MAX: u32 = 25;
/// How often progress is logged.
const LOG_EVERY: Duration = Duration::from_secs(5);

/// The state of the migration task.
pub(crate) struct Migrator {
    /// The shared cluster state.
    pub clustering: Clustering,
    /// The current settings.
    pub live: LiveSettings,
    /// The queue of the Raft member.
    pub orders: UnboundedSender<Order>,
    /// The shared state of this node's replicas.
    pub primary_role: PrimaryRole,
    /// The queue of the propagation thread.
    pub propagator: Box<dyn ReplicationSink>,
    /// The inbox of the first core.
    pub first_core: WakingSender,
    /// Returns true once all cores have stopped serving.
    pub has_ended: Box<dyn Fn() -> bool + Send>,
}

/// What the task keeps between its steps.
#[derive(Default)]
struct Work {
    queue: Queue,
    /// On a replica: the migrations that its primary last reported.
    of_primary: Vec<MigrationStatus>,
    rebalancer: Rebalancer,
    health_watch: HealthWatch,
    abandoned: AbandonedImports,
    claims: Claims,
}

impl Migrator {
    /// Runs one step at a time, each as a job.
    pub async fn run(mut self, mut tasks: UnboundedReceiver<MigrationTask>) {
        let (environment, mut work) = (self.live.environment(), Work::default());
        loop {
            let may_act = self.observe(&mut work);
            let task = match work.queue.first().is_some_and(|migration| migration.failures == 0) {
                true => tasks.try_recv().ok(),
                false => match tokio::time::timeout(RETRY_DELAY, tasks.recv()).await {
                    Ok(None) => return,
                    task => task.ok().flatten(),
                },
            };
            let task = work.claims.collect(task, &mut tasks).await;
            if may_act || task.is_some() || !work.claims.is_empty() {
                ((), self, work) = environment.run_job(move || (self.step(&mut work, task), self, work)).await;
            }
        }
    }

    /// Follows the cluster's state without blocking. Returns true if `step` may have something to do.
    fn observe(&self, Work { queue, of_primary, rebalancer, health_watch, abandoned, .. }: &mut Work) -> bool {
        match self.clustering.cluster_state().myself().primary {
            None => queue.inherit(std::mem::take(of_primary)),
            Some(primary) => {
                let stats = self.clustering.stats();
                let status = stats.healths.get(&primary).and_then(|health| health.status.as_ref());
                status.into_iter().for_each(|status| of_primary.clone_from(&status.migrations));
            }
        }
        if queue.first().is_none() {
            rebalancer.poll(self, queue);
        }
        queue.publish(&mut self.clustering.stats());
        health_watch.observe(self) | abandoned.overdue(self).is_some() | queue.first().is_some()
    }

    fn step(
        &mut self,
        Work { queue, rebalancer, health_watch, abandoned, claims, .. }: &mut Work,
        task: Option<MigrationTask>,
    ) {
        health_watch.act(self);
        abandoned.cancel_overdue(self);
        let propose = |change| propose_and_wait(self.live.environment(), &self.orders, change);
        claims.commit(&self.clustering.cluster_state(), |change| matches!(propose(change), Some(Ok(Ok(_)))));
        match task {
            Some(MigrationTask::Claim(_)) => unreachable!("`Claims::collect` has taken it"),
            Some(MigrationTask::Move(next)) => queue.add(next),
            Some(MigrationTask::Failover(successor, requested_at)) => {
                self.clustering.stats().requested_failovers -= 1;
                self.fail_over(successor, requested_at);
            }
            Some(MigrationTask::Cancel) => {
                self.clustering.stats().must_cancel_migrations = false;
                queue.cancel();
                rebalancer.back_off(self.now());
            }
            Some(MigrationTask::Leave(timeout)) => {
                queue.cancel();
                if timeout.is_zero() || !self.leave_cluster(queue, timeout) {
                    self.hand_over();
                }
                self.clustering.stats().is_handing_over = false;
            }
            None => {
                if let Some(state) = queue.first().and_then(|migration| self.advance(migration)) {
                    queue.end_first(state);
                    if state == MigrationState::Failed {
                        rebalancer.back_off(self.now());
                    }
                }
            }
        }
    }

    /// Migrates the next batch. Returns the migration's final state if it has ended.
    fn advance(&self, migration: &mut Migration) -> Option<MigrationState> {
        let state = self.clustering.cluster_state();
        if state.myself().primary.is_some() && !migration.slots.is_empty() {
            return Some(migration.fail("this node is no longer a primary"));
        }
        migration.slots.retain(|slot| state.owns(*slot));
        // A target that has failed over is now a replica of the node that takes its place.
        let target =
            state.view.node(migration.to).and_then(|node| node.primary.map_or(Some(node), |id| state.view.node(id)));
        let Some(target) = target.filter(|target| target.id != state.own) else {
            return Some(migration.fail("the target is no longer a primary of this cluster"));
        };
        if !migration.slots.is_empty() && Status::is_leaving(target, &self.clustering.stats().healths) {
            tracing::info!("stopped migrating {} slots to {}, which is leaving", migration.slots.len(), target.id);
            return Some(MigrationState::Cancelled);
        }
        let (name, left) = (format!("{}:{}", target.host(), target.port), migration.slots.len());
        let logged_at = *migration.logged_at.get_or_insert(self.now());
        if migration.moved_slots > 0 && (left == 0 || self.now() - logged_at >= LOG_EVERY) {
            let Migration { moved_slots, moved_keys, .. } = migration;
            tracing::info!("migrated {moved_slots} slots with {moved_keys} keys to {name}; {left} slots remain");
            migration.logged_at = Some(self.now());
        }
        if left == 0 {
            return Some(MigrationState::Success);
        }
        migration.error = self.migrate_batch(target, migration).err()?.to_string();
        migration.failures += 1;
        let error = &migration.error;
        match migration.failures {
            1 => tracing::warn!("cannot migrate {left} slots to {name}: {error}; retrying"),
            ATTEMPTS_MAX => tracing::warn!("gave up migrating {left} slots to {name}: {error}; run PINION REBALANCE"),
            _ => {}
        }
        (migration.failures == ATTEMPTS_MAX).then_some(MigrationState::Failed)
    }

    fn migrate_batch(&self, target: &Node, migration: &mut Migration) -> Result<(), Error> {
        let mut handover = Handover { source: self, local: migration.local.take_if(|local| local.is_alive()) };
        let (has_functions, timeout) = (migration.moved_slots == 0, self.live.settings().lease());
        let moved = handover.migrate(&Batch {
            target,
            slots: &migration.slots,
            session: random() >> 1,
            has_functions,
            timeout,
        });
        migration.local = handover.local;
        let (slot_count, key_count) = moved?;
        migration.slots.drain(..slot_count);
        migration.moved_slots += slot_count as u64;
        migration.moved_keys += key_count;
        (migration.failures, migration.error) = (0, String::new());
        Ok(())
    }
}

impl SourceNode for Migrator {
    type Stream = Stream;

    fn clustering(&self) -> &Clustering {
        &self.clustering
    }

    /// The first core admits the socket as an authenticated client.
    fn connect_local(&self) -> Result<Connection, Error> {
        let (ours, cores_end) = UnixStream::pair()?;
        self.first_core.send(CoreMessage::MigrationLink(cores_end));
        let mut local = Connection::new(self.live.environment().adopt(ours));
        local.stream().set_timeout(Some(self.within(dial::TIMEOUT)))?;
        local.call(["PINION", "PEER"])?;
        local.stream().set_timeout(Some(self.within(REPLY_TIMEOUT)))?;
        Ok(local)
    }

    fn connect_to(&self, node: &Node) -> Result<Connection, Error> {
        let dialer = dial::Dialer { live: self.live.clone(), clustering: Some(self.clustering.clone()) };
        let mut connection = dial::connect(node.host(), node.port, &dialer)?;
        connection.stream().set_timeout(Some(self.within(REPLY_TIMEOUT)))?;
        check_node_id(&mut connection, node.id).map(|()| connection)
    }

    fn set_timeout(&self, stream: &Stream, timeout: Duration) -> Result<(), Error> {
        Ok(stream.set_timeout(Some(timeout))?)
    }

    fn commit(&self, change: &Change) -> Option<Applied> {
        std::iter::from_fn(|| propose_and_wait(self.live.environment(), &self.orders, change.clone()))
            .find_map(Result::ok)
    }

    fn has_consensus_stopped(&self) -> bool {
        self.orders.is_closed()
    }

    fn has_ended(&self) -> bool {
        (self.has_ended)()
    }

    fn now(&self) -> Duration {
        self.live.environment().now()
    }

    fn sleep(&self, time: Duration) {
        self.live.environment().sleep(time);
    }
}
