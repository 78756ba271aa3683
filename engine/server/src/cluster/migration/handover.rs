//! Hands one batch of slots to another primary. Connections, Raft and time come from a [`SourceNode`], so the
//! simulator runs the same code.
//!
//! ```text
//!   copy keys --> pause clients --> copy the last changes --> commit the change --> the target serves --> -MOVED
//! ```
//!
//! Invariants
//! - Once a change is proposed, clients resume only after this node has applied a view that includes or rejects it.
//! - The target has every key as it was when the last client was served here.

use std::io::{Read, Write};
use std::time::Duration;

use cache::Clustering;
use client::{Connection, Error};
use cluster::{Change, Deadline, Node, View};
use consensus::Applied;
use durability::migration::{SlotCopier, slots_command, unsigned};

/// How often a node is asked whether it has applied a new view. The interval grows with the wait.
const VIEW_POLL_MIN: Duration = Duration::from_micros(200);
const VIEW_POLL_MAX: Duration = Duration::from_millis(10);
/// The longest that clients stay paused while the target stores and applies the new view. Until it has, the target
/// would redirect them back here, so resuming them only turns the wait into errors.
const TARGET_VIEW_TIMEOUT: Deadline = Deadline::new(10_000, 200);
/// Clients resume earlier if the target does not answer for this long, since a replica may be about to replace it.
const TARGET_REPLY_TIMEOUT: Deadline = Deadline::new(1000, 50);
/// The time that the target may need to import a value that is sent in one piece.
const IMPORT_TIMEOUT: Deadline = Deadline::new(3000, 100);
const RECONNECT_DELAY: Duration = Duration::from_millis(200);

/// What a handover needs from the node that it runs on.
pub trait SourceNode {
    /// A blocking connection.
    type Stream: Read + Write;

    /// This node's cluster state.
    fn clustering(&self) -> &Clustering;

    /// Connects to this node's cores, as a peer.
    fn connect_local(&self) -> Result<Connection<Self::Stream>, Error>;

    /// Connects to another node as a peer, and checks its ID.
    fn connect_to(&self, node: &Node) -> Result<Connection<Self::Stream>, Error>;

    /// Limits each read and write of a connection.
    fn set_timeout(&self, stream: &Self::Stream, timeout: Duration) -> Result<(), Error>;

    /// Proposes a change until the cluster has committed or rejected it. `None` if consensus has stopped.
    fn commit(&self, change: &Change) -> Option<Applied>;

    /// True if no further view will arrive, although the cores still run.
    fn has_consensus_stopped(&self) -> bool;

    /// True once all cores have stopped serving.
    fn has_ended(&self) -> bool;

    /// The time on a monotonic clock.
    fn now(&self) -> Duration;

    /// Waits.
    fn sleep(&self, time: Duration);

    /// The length of a deadline in this cluster.
    fn within(&self, deadline: Deadline) -> Duration {
        deadline.of(self.clustering().cluster_state().view.lease())
    }
}

/// One attempt to migrate some slots.
pub struct Batch<'a> {
    /// The receiving primary.
    pub target: &'a Node,
    /// The slots that remain, in ascending order. The batch takes the first of them.
    pub slots: &'a [u16],
    /// Tells this attempt from all others. Below 2^63, because commands parse integers as signed.
    pub session: u64,
    /// The function libraries are copied too.
    pub has_functions: bool,
    /// How long the target's replicas may take to catch up.
    pub timeout: Duration,
}

/// The source's side of migrations and planned failovers.
pub struct Handover<'e, E: SourceNode> {
    /// The node.
    pub source: &'e E,
    /// A connection to the cores that can be used again: a core can take 100 ms to adopt a new one.
    pub local: Option<Connection<E::Stream>>,
}

impl<E: SourceNode> Handover<'_, E> {
    /// Migrates a batch, and returns its numbers of slots and keys.
    ///
    /// # Errors
    /// Why the slots have stayed with this node.
    pub fn migrate(&mut self, batch: &Batch<'_>) -> Result<(usize, u64), Error> {
        let (source, state) = (self.source, self.source.clustering().cluster_state());
        let replica_count = state.view.replicas_of(batch.target.id).filter(|replica| !replica.is_down).count() as u64;
        let mut local = self.local.take().map_or_else(|| source.connect_local(), Ok)?;
        let mut target = source.connect_to(batch.target)?;
        source.set_timeout(target.stream(), batch.timeout * 2 + source.within(IMPORT_TIMEOUT))?;
        let mut copier = SlotCopier::new(&mut local, &mut target, batch.slots, replica_count, source.clustering())?;
        let mut paused_at = None;
        let prepared = if batch.has_functions { copier.copy_functions() } else { Ok(()) };
        let (now, sleep) = (|| source.now(), |time| source.sleep(time));
        let copied =
            prepared.and_then(|()| copier.start(batch.session, batch.timeout, (&now, &sleep))).and_then(|()| {
                paused_at = Some(source.now());
                copier.finish(batch.timeout)
            });
        let SlotCopier { slots, key_count, .. } = copier;
        if let Err(error) = copied {
            self.resume_clients(local, paused_at);
            source.clustering().frozen().clear();
            // Nothing was proposed, so the target can drop the keys that it has imported.
            let cancel = slots_command(&["EXPECT-SLOTS", &batch.session.to_string()], &[]);
            let _ = source.connect_to(batch.target).and_then(|mut target| target.call(cancel));
            return Err(error);
        }
        let (slot_count, first) = (slots.len(), slots.first().copied());
        let change = Change::MoveSlots { from: state.own, to: batch.target.id, slots, session: batch.session };
        let is_in_effect =
            |view: &View| first.and_then(|slot| view.owner(slot)).is_some_and(|it| it.id == batch.target.id);
        let switched = self.switch_owner(&change, is_in_effect, &mut local, &mut target);
        self.resume_clients(local, paused_at);
        switched.map(|()| (slot_count, key_count))
    }

    /// Commits a change while clients are paused, and waits until both nodes have applied the resulting view.
    /// `is_in_effect` tells whether the target owns the slots in a view. If not, clients need not wait for the target.
    pub(super) fn switch_owner(
        &self,
        change: &Change,
        is_in_effect: impl Fn(&View) -> bool,
        local: &mut Connection<E::Stream>,
        target: &mut Connection<E::Stream>,
    ) -> Result<(), Error> {
        let source = self.source;
        let commit = |change: &Change| source.commit(change).ok_or_else(|| self.stop_serving());
        let outcome = commit(change)?;
        let epoch = match outcome {
            Ok(epoch) => epoch,
            // The change may have been rejected because an earlier attempt succeeded, so still wait for the current
            // view.
            Err(_) => commit(&Change::nothing())?.map_err(Error::Unexpected)?,
        };
        let lags = |node: &mut Connection<E::Stream>| {
            let applied = node.call(["PINION", "RELEASED", &epoch.to_string()]).and_then(unsigned);
            applied.is_ok_and(|applied| applied < epoch)
        };
        // `PINION RELEASED` tells the target that this node no longer serves the slots. If that does not arrive in
        // time, the target waits for the Raft leader's confirmation instead.
        let began = source.now();
        let pause = || source.sleep(((source.now() - began) / 10).clamp(VIEW_POLL_MIN, VIEW_POLL_MAX));
        let _ = source.set_timeout(target.stream(), source.within(TARGET_REPLY_TIMEOUT));
        let lacks_view = || source.clustering().cluster_state().view.epoch() < epoch;
        while lags(target) && (lacks_view() || is_in_effect(&source.clustering().cluster_state().view)) {
            if source.now() >= began + source.within(TARGET_VIEW_TIMEOUT) {
                tracing::warn!("clients may be redirected in a loop until the slots' new owner has stored the change");
                break;
            }
            pause();
        }
        while lacks_view() && !source.has_ended() {
            if source.has_consensus_stopped() {
                return Err(self.stop_serving());
            }
            // The request that `lags` sends also wakes the local cores, so that they apply the view.
            if lags(local) || lacks_view() {
                pause();
            }
        }
        outcome.map(drop).map_err(Error::Unexpected)
    }

    /// Revokes the lease: without the Raft member the cores cannot learn whether they still own the slots.
    fn stop_serving(&self) -> Error {
        self.source.clustering().revoke();
        Error::Unexpected("the consensus thread has stopped".to_owned())
    }

    /// Resumes the clients that were paused at `paused_at`, and ends change tracking. If `local` fails, this retries on
    /// new connections until the server stops.
    pub(super) fn resume_clients(&mut self, local: Connection<E::Stream>, paused_at: Option<Duration>) {
        let (source, mut local) = (self.source, Some(local));
        while self.local.is_none() && !source.has_ended() {
            let is_new = local.is_none();
            let resumed = local.take().map_or_else(|| source.connect_local(), Ok).and_then(|mut local| {
                local.call(slots_command(&["HOLD-SLOTS"], &[]))?;
                let resumed_at = source.now();
                local.call(slots_command(&["TRACK-SLOTS"], &[])).map(|_| (local, resumed_at))
            });
            match resumed {
                Ok((local, resumed_at)) => {
                    paused_at.into_iter().for_each(|at| source.clustering().stats().pauses.add(resumed_at - at));
                    self.local = Some(local);
                }
                Err(_) if is_new => source.sleep(RECONNECT_DELAY),
                Err(_) => {}
            }
        }
    }
}
