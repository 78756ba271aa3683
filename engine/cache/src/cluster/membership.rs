//! One core's view of the cluster, and the decision whether this node serves a slot.
//!
//! ```text
//! view: nodes and their slots --> served here | -MOVED, -CROSSSLOT, -CLUSTERDOWN
//! ```
//!
//! Invariants
//! - The view changes while one core holds all shards, so no key is served under two views.
//! - Keys are served only while this node has a lease, because another node may own their slots once it has expired.
//!   Reads of READONLY clients are exempt, unless their keys have a consistency class. So are all such reads with
//!   `cluster-allow-reads-when-down`.
//! - A request that has waited for a loan is checked again before it runs.
//! - A slot taken over from another node is served only after that node has released it or lost its lease.
//!
//! The server persists the view and communicates with the other nodes.

use std::sync::Arc;

use cluster::{Classes, Node, NodeId, SLOT_COUNT};
use interface::CommandError;
use interface::config::CacheSettings;
use keyspace::{Shards, SlotMap};

use crate::cluster::{ClusterState, Clustering};
use crate::persistence::SaveState;
use crate::session::{ClientIndex, Clients};
use crate::stats::Incidents;

/// Keys removed or slots checked per tick by `sweep_foreign_keys`, which takes some tens of microseconds.
const FOREIGN_KEYS_PER_TICK: usize = 256;

const _: () = assert!(SLOT_COUNT == keyspace::SLOT_COUNT);

const NOT_SERVED: CommandError = CommandError::text("CLUSTERDOWN Hash slot not served");
const SLOT_NOT_RELEASED: CommandError =
    CommandError::text("CLUSTERDOWN Hash slot not served until its previous owner releases it, try again");
const NO_PRIMARY: CommandError = CommandError::text("CLUSTERDOWN Hash slot not served: its master is down");
const NO_LEASE: CommandError = CommandError::text("CLUSTERDOWN The cluster is down: this node cannot reach a majority");
const AWAITS_REPLICA: CommandError =
    CommandError::text("CLUSTERDOWN Hash slot not served: its master waits for a replica that may have newer data");
const DOWN: CommandError = CommandError::text("CLUSTERDOWN The cluster is down");
const DOWN_FOR_WRITES: CommandError =
    CommandError::text("CLUSTERDOWN The cluster is down and only accepts read commands");

/// Why a request is not served here.
#[derive(Debug)]
pub enum SlotError {
    /// Its keys belong to different slots.
    CrossSlot,
    /// Another node serves its slot.
    Moved { slot: u16, node: NodeId },
    /// No node serves it; the error says why.
    Refused(CommandError),
    /// The slot is changing owners, and the request must wait.
    Held,
}

impl SlotError {
    /// The error reply for a client on a plain port or on a TLS port.
    #[cold]
    pub fn into_error(self, local: &LocalNode, settings: &CacheSettings, is_tls_port: bool) -> CommandError {
        match self {
            SlotError::CrossSlot => CommandError::text("CROSSSLOT Keys in request don't hash to the same slot"),
            SlotError::Moved { slot, node } => {
                let Some(node) = local.node(node) else { return NOT_SERVED };
                if node.is_down {
                    // Its address may belong to a different server by now.
                    return NO_PRIMARY;
                }
                let name =
                    settings.cluster_preferred_endpoint_type.select(node.host(), &node.hostname).unwrap_or_default();
                CommandError::new(format!("MOVED {slot} {name}:{}", node.client_port(is_tls_port)))
            }
            SlotError::Refused(error) => error,
            SlotError::Held => SLOT_NOT_RELEASED,
        }
    }
}

const WORDS: usize = SLOT_COUNT as usize / u64::BITS as usize;

/// This server as a cluster node, as one core sees it.
#[derive(Default)]
pub struct LocalNode {
    /// `None` on a standalone server.
    pub membership: Option<Box<ClusterMember>>,
}

/// One core's copy of the cluster state.
pub struct ClusterMember {
    pub clustering: Clustering,
    /// The state that this core currently applies.
    pub cluster_state: Arc<ClusterState>,
    revision: u64,
    /// This node had a valid lease at the start of the tick.
    pub is_leased: bool,
    /// Its lease had just expired, and requests wait for the next one.
    pub awaits_lease: bool,
    /// Epochs in which this node gained slots that their previous owner may still serve.
    unsettled: Vec<u64>,
    /// Slots that `sweep_foreign_keys` still has to check.
    slots_to_sweep: Vec<u16>,
    /// How many of the first of those were listed at startup, and can only have keys from files.
    startup_slots: usize,
    /// Forwarded requests in flight that were sent under the current view, and under older views.
    pub(crate) forwards: usize,
    pub(crate) older_forwards: usize,
    /// A bitmap, indexed by slot position, of the slots that every client may read and write here.
    open: Box<[u64; WORDS]>,
}

impl ClusterMember {
    /// A member without a lease. `refresh_view` must be called before it serves.
    pub fn new(clustering: Clustering) -> ClusterMember {
        ClusterMember {
            cluster_state: clustering.cluster_state(),
            clustering,
            revision: 0,
            is_leased: false,
            awaits_lease: false,
            unsettled: Vec::new(),
            slots_to_sweep: (0..SLOT_COUNT).collect(),
            startup_slots: SLOT_COUNT.into(),
            forwards: 0,
            older_forwards: 0,
            open: Box::new([0; WORDS]),
        }
    }

    /// Rechecks the lease, and forgets the epochs whose slots have been released by their previous owners. True if that
    /// changes which slots are served.
    pub fn refresh_lease(&mut self, now_us: u64, settings: &CacheSettings) -> bool {
        let until_us = self.clustering.leased_until_us();
        let is_leased = until_us > now_us;
        let awaits_lease = !is_leased
            && until_us > 0
            && now_us < until_us + self.clustering.lease_wait_us(settings.cluster_lease_wait, now_us);
        let has_changed = (self.is_leased, self.awaits_lease) != (is_leased, awaits_lease);
        (self.is_leased, self.awaits_lease) = (is_leased, awaits_lease);
        let unsettled_before = self.unsettled.len();
        self.unsettled.retain(|epoch| !self.clustering.is_settled(*epoch));
        has_changed || self.unsettled.len() < unsettled_before
    }

    /// Rereads the shared state; true if it has changed.
    pub fn refresh_view(&mut self) -> bool {
        let revision = self.clustering.revision();
        if std::mem::replace(&mut self.revision, revision) == revision {
            return false;
        }
        let cluster_state = self.clustering.cluster_state();
        self.slots_to_sweep.extend(slots_to_sweep(&self.cluster_state, &cluster_state));
        self.unsettled = cluster_state.slots().map(|slot| cluster_state.view.owned_since(slot)).collect();
        self.unsettled.dedup();
        self.unsettled.retain(|epoch| !self.clustering.is_settled(*epoch));
        if cluster_state.view.epoch() != self.cluster_state.view.epoch() {
            self.older_forwards += std::mem::take(&mut self.forwards);
        }
        self.cluster_state = cluster_state;
        true
    }

    /// Recomputes the bitmap of open slots.
    pub fn refresh_open_slots(&mut self, map: SlotMap, settings: &CacheSettings) {
        let cluster_state = &self.cluster_state;
        self.open.fill(0);
        if !self.is_leased
            || settings.cluster_require_full_coverage && cluster_state.view.assigned_slots() < usize::from(SLOT_COUNT)
        {
            return;
        }
        for slot in cluster_state.slots() {
            let is_open = !self.is_closed(slot) && cluster_state.held.binary_search(&slot).is_err();
            let position = map.position(slot);
            self.open[usize::from(position) / 64] |= u64::from(is_open) << (position % 64);
        }
    }

    /// True while a previous owner may still serve some slot of this node.
    pub fn has_unsettled_slots(&self) -> bool {
        !self.unsettled.is_empty()
    }

    /// True while requests for some slots may have to wait.
    pub fn holds_requests(&self) -> bool {
        !self.cluster_state.held.is_empty()
            || self.has_unsettled_slots()
            || self.older_forwards > 0
            || self.awaits_lease
    }

    /// Number of this node's slots that their previous owner may still serve.
    pub fn closed_slots(&self) -> usize {
        self.cluster_state.slots().filter(|slot| self.is_closed(*slot)).count()
    }

    /// The error for a request that cannot run yet: normally it waits. If this node has had no lease for a while, the
    /// wait could be long, so the request fails instead.
    fn hold(&self) -> SlotError {
        if self.is_leased || self.awaits_lease {
            return SlotError::Held;
        }
        SlotError::Refused(if self.clustering.stats().awaited.is_some() { AWAITS_REPLICA } else { NO_LEASE })
    }

    /// True if the previous owner may still serve this slot.
    pub(crate) fn is_closed(&self, slot: u16) -> bool {
        self.unsettled.contains(&self.cluster_state.view.owned_since(slot))
    }
}

impl LocalNode {
    /// The node that owns a key, if it is another node.
    pub fn remote_owner(&self, key: &[u8]) -> Option<NodeId> {
        let cluster_state = &self.membership.as_ref()?.cluster_state;
        cluster_state.view.owner(keyspace::slot(key)).map(|owner| owner.id).filter(|owner| *owner != cluster_state.own)
    }

    /// Counts a forwarded request, and returns the epoch for `Cache::end_forward`.
    pub fn begin_forward(&mut self) -> u64 {
        let Some(membership) = &mut self.membership else { return 0 };
        membership.forwards += 1;
        membership.cluster_state.view.epoch()
    }

    /// True while requests routed under an older view are in flight. Later requests must not overtake them.
    pub fn is_rerouting(&self) -> bool {
        self.membership.as_ref().is_some_and(|membership| membership.older_forwards > 0)
    }

    /// The node with this id.
    pub fn node(&self, id: NodeId) -> Option<&Node> {
        self.membership.as_ref()?.cluster_state.view.node(id)
    }

    /// The other nodes of the cluster.
    pub fn other_nodes(&self) -> Vec<NodeId> {
        let Some(membership) = &self.membership else { return Vec::new() };
        let ids = membership.cluster_state.view.nodes().iter().map(|node| node.id);
        ids.filter(|id| *id != membership.cluster_state.own).collect()
    }

    /// Removes some keys of slots that other nodes own. True if there may be more.
    pub(crate) fn sweep_foreign_keys(
        &mut self,
        shards: &mut Shards,
        saves: &SaveState,
        incidents: &mut Incidents,
    ) -> bool {
        let Some(membership) = &mut self.membership else { return false };
        // Do not sweep while slots are being handed over: clients are waiting, and sweeping would prolong that.
        if membership.slots_to_sweep.is_empty()
            || !membership.cluster_state.held.is_empty()
            || shards.is_replica()
            || saves.is_loading()
        {
            return false;
        }
        let (cluster_state, mut left) = (&membership.cluster_state, FOREIGN_KEYS_PER_TICK);
        while let Some(&slot) = membership.slots_to_sweep.last().filter(|_| left > 0) {
            let is_foreign_slot = cluster_state.is_foreign(slot) && cluster_state.expected(slot).is_none();
            let removed = if is_foreign_slot { shards.remove_some(slot, left) } else { 0 };
            if removed > 0 && membership.slots_to_sweep.len() <= membership.startup_slots {
                incidents.note_outdated_keys("keys in memory");
                membership.startup_slots = 0;
            }
            if removed < left {
                membership.slots_to_sweep.pop();
                membership.startup_slots = membership.startup_slots.min(membership.slots_to_sweep.len());
            }
            left -= removed.max(1);
        }
        !membership.slots_to_sweep.is_empty()
    }

    /// True while all slots are held for a failover. The dataset must not change then.
    pub(crate) fn is_handing_over(&self) -> bool {
        self.membership
            .as_ref()
            .is_some_and(|membership| membership.cluster_state.held.len() == usize::from(SLOT_COUNT))
    }

    /// The shared cluster state; `None` on a standalone server.
    pub fn clustering(&self) -> Option<&Clustering> {
        self.membership.as_ref().map(|membership| &membership.clustering)
    }

    /// True once after a new view has been sent to the first core.
    #[inline]
    pub fn take_announcement(&self) -> bool {
        self.clustering().is_some_and(Clustering::take_announcement)
    }

    /// True if this node owns slots and its lease has expired since the start of the tick.
    #[inline]
    pub fn has_lost_lease(&self, now_us: u64) -> bool {
        let lost = |membership: &ClusterMember| {
            membership.is_leased
                && membership.clustering.leased_until_us() <= now_us
                && !membership.cluster_state.myself().slots.is_empty()
        };
        self.membership.as_ref().is_some_and(|membership| lost(membership))
    }

    #[inline]
    pub(crate) fn is_open(&self, position: u16) -> bool {
        let open = self.membership.as_ref().map(|membership| membership.open[usize::from(position) / 64]);
        open.is_some_and(|word| word >> (position % 64) & 1 != 0)
    }

    /// Holds keyless writes while any slot is held: a flush would miss keys that were already sent to another node.
    pub(crate) fn check_keyless(&self, may_write: bool) -> Result<(), SlotError> {
        match &self.membership {
            Some(membership) if may_write && !membership.cluster_state.held.is_empty() => Err(membership.hold()),
            Some(_) | None => Ok(()),
        }
    }

    /// True while requests wait for the next lease.
    pub fn awaits_lease(&self) -> bool {
        self.membership.as_ref().is_some_and(|membership| membership.awaits_lease)
    }

    /// True if this node is a primary that has lost its lease, and is set to serve reads anyway.
    pub(crate) fn reads_when_down(&self, settings: &CacheSettings) -> bool {
        let is_down = |it: &ClusterMember| {
            !it.is_leased && it.clustering.leased_until_us() > 0 && it.cluster_state.myself().primary.is_none()
        };
        settings.cluster_allow_reads_when_down && self.membership.as_deref().is_some_and(is_down)
    }

    /// Refuses a request while this node has no lease.
    pub fn check_leased(&self) -> Result<(), SlotError> {
        if self.is_leased() { Ok(()) } else { Err(SlotError::Refused(NO_LEASE)) }
    }

    /// True if this node had a lease at the start of the tick, or needs none.
    pub fn is_leased(&self) -> bool {
        self.membership.as_ref().is_none_or(|membership| membership.is_leased)
    }

    /// Like `is_importer`, for any slot.
    pub fn is_migration_link(&self, client: u64) -> bool {
        self.membership.iter().flat_map(|it| &it.cluster_state.expected).any(|expected| expected.client == client)
    }

    /// True if the client with this ID sends the keys of a slot that is migrating here.
    pub(crate) fn is_importer(&self, client: u64, slot: u16) -> bool {
        let expected = self.membership.as_ref().and_then(|membership| membership.cluster_state.expected(slot));
        expected.is_some_and(|expected| expected.client == client)
    }

    /// Checks that a client may import keys into `slot`. Only the connection that announced the import may, because
    /// keys from an earlier, abandoned attempt can still arrive on another one.
    pub(crate) fn check_import(
        &self,
        settings: &CacheSettings,
        clients: &Clients,
        client: ClientIndex,
        slot: u16,
    ) -> Result<(), SlotError> {
        let session = clients.get(client);
        match self.membership.as_ref().and_then(|membership| membership.cluster_state.expected(slot)) {
            Some(_) if self.is_handing_over() => Err(SlotError::Held),
            Some(expected) if expected.client == session.id() => Ok(()),
            _ if session.is_peer => {
                Err(SlotError::Refused(CommandError::text("ERR this slot migration has been cancelled")))
            }
            _ => self.check_slot(settings, slot, false, true, false),
        }
    }

    /// The cluster's consistency classes.
    pub(crate) fn classes(&self) -> Option<&Classes> {
        self.membership.as_ref().map(|membership| &membership.cluster_state.view.classes)
    }

    /// True if this node is a replica that is within `bound_ms` of its primary for a slot.
    pub(crate) fn is_within(&self, bound_ms: u64, slot: u16, now_us: u64) -> bool {
        self.membership.as_deref().is_some_and(|ClusterMember { clustering, cluster_state: state, .. }| {
            bound_ms != Classes::STRICT
                && state.myself().primary.is_some()
                && clustering.proof().covers(&state.view, slot, bound_ms, now_us)
        })
    }

    /// True if this node is a replica of `node`, and has its data.
    pub(crate) fn has_copy_of(&self, node: NodeId) -> bool {
        let has_it = |it: &ClusterMember| it.cluster_state.myself().primary == Some(node) && it.clustering.has_copy();
        self.membership.as_deref().is_some_and(has_it)
    }

    /// Checks that this node serves `slot` for the given kind of access.
    pub(crate) fn check_slot(
        &self,
        settings: &CacheSettings,
        slot: u16,
        is_message: bool,
        writes: bool,
        reads_replicas: bool,
    ) -> Result<(), SlotError> {
        let Some(membership) = &self.membership else { return Ok(()) };
        let ClusterState { view, own, held, .. } = &*membership.cluster_state;
        let Some(owner) = view.owner(slot) else { return Err(SlotError::Refused(NOT_SERVED)) };
        let is_down = settings.cluster_require_full_coverage && view.assigned_slots() < usize::from(SLOT_COUNT);
        if is_down && !is_message {
            match settings.cluster_allow_reads_when_down {
                false => return Err(SlotError::Refused(DOWN)),
                true if writes => return Err(SlotError::Refused(DOWN_FOR_WRITES)),
                true => {}
            }
        }
        let may_read = (reads_replicas || is_message) && !writes;
        if owner.id == *own && !may_read && (!membership.is_leased || membership.is_closed(slot)) {
            return Err(membership.hold());
        }
        if held.binary_search(&slot).is_ok() {
            return Err(membership.hold());
        }
        // A replica without a copy would report every key as missing.
        let may_serve = || may_read && (is_message || membership.clustering.has_copy());
        if owner.id == *own || membership.cluster_state.myself().primary == Some(owner.id) && may_serve() {
            return Ok(());
        }
        Err(SlotError::Moved { slot, node: owner.id })
    }
}

/// The slots in which this node may have keys that it no longer owns, after the change from `before` to `next`.
fn slots_to_sweep(before: &ClusterState, next: &ClusterState) -> Vec<u16> {
    if next.myself().primary.is_some() {
        return Vec::new();
    }
    if before.myself().primary.is_some() || before.view.assigned_slots() != next.view.assigned_slots() {
        return (0..SLOT_COUNT).collect();
    }
    let expected = before.expected.iter().flat_map(|expected| expected.slots.iter().copied());
    before.slots().chain(expected).filter(|slot| !next.owns(*slot)).collect()
}
