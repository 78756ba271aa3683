//! Membership: this server as a node of a cluster.
//!
//! ```text
//!   the view: nodes and their slots --> keys served here | -MOVED, -CROSSSLOT, -CLUSTERDOWN
//! ```
//!
//! Invariants
//! - All cores change their view while one of them has all data: no key is served under two views.
//! - A key is served while this node has a lease, and no longer: another node may have its slot then. Only who has sent
//!   READONLY is served all the same.
//! - Keys that another node may have changed are removed before this one serves their slot.
//! - A slot that another node had is served once that one knows, or has no lease any more.
//!
//! Absent on purpose: the file of the view, and the other nodes. The server has them.

use std::collections::{BTreeSet, HashMap};
use std::fmt;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};

use cluster::{Health, Healths, Node, NodeId, SLOT_COUNT, View};
use keyspace::Busy;
use protocol::{Reply, Request};

use crate::serve::{Cache, Master, Outcome, Prepared, Refusal, Verdict, cache_mode};
use crate::session::ClientIndex;
use crate::spec::{Command, flag, keys};

const _: () = assert!(SLOT_COUNT == keyspace::SLOT_COUNT);

const NOT_SERVED: Refusal = Refusal::text("CLUSTERDOWN Hash slot not served");
const NOT_YET: Refusal = Refusal::text("CLUSTERDOWN Hash slot not served until its last node knows, try again");
const NO_LEASE: Refusal =
    Refusal::text("CLUSTERDOWN The cluster is down: this node does not hear from most of the others");
const DOWN: Refusal = Refusal::text("CLUSTERDOWN The cluster is down");
const DOWN_TO_WRITERS: Refusal = Refusal::text("CLUSTERDOWN The cluster is down and only accepts read commands");

/// CAS numbers that a core may give out under one view.
const CAS_BITS: u32 = 40;

/// Why a request is not served here.
#[derive(Debug)]
pub(crate) enum Misplaced {
    /// Its keys are of several slots.
    Crossed,
    /// Another node serves its slot.
    Moved { slot: u16, node: NodeId },
    /// No node does.
    Refused(Refusal),
    /// This node does so in a moment, or another one.
    Held,
}

impl Misplaced {
    /// What the client is told.
    #[cold]
    pub fn refusal(self, cache: &Cache) -> Refusal {
        match self {
            Misplaced::Crossed => Refusal::text("CROSSSLOT Keys in request don't hash to the same slot"),
            Misplaced::Moved { slot, node } => {
                let Some(node) = cache.cluster_node(node) else { return NOT_SERVED };
                let name = Endpoint::preferred(cache).name(node.host(), &node.hostname).unwrap_or_default();
                Refusal::new(format!("MOVED {slot} {name}:{}", node.port))
            }
            Misplaced::Refused(refusal) => refusal,
            Misplaced::Held => NOT_YET,
        }
    }
}

/// What the server does for its view.
pub trait Registry: Send + Sync {
    /// Writes the view down for the next start. The log says if it cannot.
    fn keep(&self, standing: &Standing);
}

/// A view, and which of its nodes this server is.
#[derive(Clone, Debug)]
pub struct Standing {
    /// All nodes.
    pub view: View,
    /// This one.
    pub own: NodeId,
    /// Its slots that another node may still serve, in ascending order.
    pub closed: Vec<u16>,
    /// Its slots whose clients wait while their last changes go to another node, in ascending order.
    pub held: Vec<u16>,
}

impl Standing {
    /// That of node `own`, which serves all of its slots.
    pub fn new(view: View, own: NodeId) -> Standing {
        Standing { view, own, closed: Vec::new(), held: Vec::new() }
    }

    /// What comes after this with another view. `is_settled`: other nodes know this one.
    #[must_use]
    fn next(&self, view: View, is_settled: bool) -> Standing {
        let is_closed = |slot: &u16| {
            let owned = |view: &View| view.owner(*slot).map(|owner| owner.id == self.own);
            let was_closed = !is_settled && self.closed.binary_search(slot).is_ok();
            owned(&view) == Some(true) && (owned(&self.view) == Some(false) || was_closed)
        };
        let closed = (0..SLOT_COUNT).filter(is_closed).collect();
        let is_own = |slot: &u16| view.owner(*slot).is_some_and(|owner| owner.id == self.own);
        let held = self.held.iter().copied().filter(is_own).collect();
        Standing { closed, held, view, own: self.own }
    }

    /// True if the keys of a slot are not what its clients have written last, once `next` comes. `expected`: the slots
    /// whose items come before them, by the number of their move.
    fn is_stale(&self, next: &Standing, slot: u16, expected: &Expected) -> bool {
        if self.myself().master.is_some() {
            // Its master's stream says what has gone.
            return false;
        }
        if next.is_foreign(slot) {
            return !expected.values().any(|slots| slots.binary_search(&slot).is_ok());
        }
        let session = next.view.session_of(slot).and_then(|session| expected.get(&session));
        if session.is_some_and(|slots| slots.binary_search(&slot).is_ok()) {
            return false;
        }
        // It may have had another master between two views that this node has seen. A node that was alone had none.
        let has_missed = self.view.nodes().len() > 1
            && self.view.owner(slot).is_some_and(|owner| owner.id == self.own)
            && self.view.owned_since(slot) != next.view.owned_since(slot);
        self.is_foreign(slot) || has_missed
    }

    /// This node.
    pub fn myself(&self) -> &Node {
        self.view.node(self.own).expect("a server is a node of its view")
    }

    /// The master that this node replicates, where replicas reach it.
    pub fn master(&self) -> Option<Master> {
        let master = self.view.node(self.myself().master?)?;
        Some(Master { host: master.host().to_owned(), port: master.port })
    }

    /// True if another node has a slot.
    fn is_foreign(&self, slot: u16) -> bool {
        self.view.owner(slot).is_some_and(|owner| owner.id != self.own)
    }
}

/// Slots whose items come before them, by the number of their move; in ascending order.
type Expected = HashMap<u64, Vec<u16>>;

/// What this node has measured and heard of its cluster. No request depends on it.
#[derive(Clone, Debug, Default)]
pub struct ClusterFigures {
    /// Who leads the nodes that vote.
    pub leader: Option<NodeId>,
    /// How many vote.
    pub voter_count: usize,
    /// The health of this node, once it was measured.
    pub health: Option<Health>,
    /// That of all nodes.
    pub healths: Healths,
    /// Slots that this node has yet to hand over.
    pub slots_to_move: u64,
}

struct Shared {
    registry: Box<dyn Registry>,
    standing: Mutex<Arc<Standing>>,
    revision: AtomicU64,
    /// Until when this node may serve, by the cores' monotonic clock, in microseconds.
    leased_until_us: AtomicU64,
    /// No other node serves slots as of an older epoch.
    settled: AtomicU64,
    is_ready: AtomicBool,
    /// A view is on its way to the first core.
    is_awaited: AtomicBool,
    figures: Mutex<ClusterFigures>,
    expected: Mutex<Expected>,
    /// Slots that a person moves key by key, which is done at once instead.
    leaving: Mutex<BTreeSet<u16>>,
}

/// The view of all cores.
// Arc, Mutex and atomics: one for all cores. The lease is read once per tick, the view when it changes.
#[derive(Clone)]
pub struct Clustering(Arc<Shared>);

impl fmt::Debug for Clustering {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.debug_tuple("Clustering").field(&self.standing()).finish()
    }
}

impl Clustering {
    /// Begins with what `registry` has kept.
    pub fn new(registry: Box<dyn Registry>, standing: Standing) -> Clustering {
        let standing = Mutex::new(Arc::new(standing));
        let [revision, leased_until_us, settled] = [1, 0, 0].map(AtomicU64::new);
        Clustering(Arc::new(Shared {
            registry,
            standing,
            revision,
            leased_until_us,
            settled,
            is_ready: AtomicBool::new(false),
            is_awaited: AtomicBool::new(false),
            figures: Mutex::default(),
            expected: Mutex::default(),
            leaving: Mutex::default(),
        }))
    }

    /// A view is on its way to the first core.
    pub fn announce(&self) {
        self.0.is_awaited.store(true, Ordering::Release);
    }

    /// What is measured and heard; to be held for a moment only.
    pub fn figures(&self) -> MutexGuard<'_, ClusterFigures> {
        self.0.figures.lock().expect("nobody panics with it")
    }

    /// Notes whether clients are well served here.
    pub fn set_ready(&self, is_ready: bool) {
        self.0.is_ready.store(is_ready, Ordering::Relaxed);
    }

    /// True if clients are well served here: by a master that may serve, or a replica that has its data.
    pub fn is_ready(&self) -> bool {
        self.0.is_ready.load(Ordering::Relaxed)
    }

    /// This node may serve until then, and no other one serves slots as of an older epoch than `settled`.
    pub fn allow(&self, until_us: u64, settled: u64) {
        self.0.settled.fetch_max(settled, Ordering::AcqRel);
        self.0.leased_until_us.fetch_max(until_us, Ordering::AcqRel);
    }

    /// This node may not serve any more.
    pub fn revoke(&self) {
        self.0.leased_until_us.store(0, Ordering::Release);
    }

    /// Until when this node may serve, by the cores' monotonic clock.
    #[inline]
    pub fn leased_until_us(&self) -> u64 {
        self.0.leased_until_us.load(Ordering::Acquire)
    }

    fn is_settled(&self, epoch: u64) -> bool {
        self.0.settled.load(Ordering::Acquire) >= epoch
    }

    fn lock(&self) -> MutexGuard<'_, Arc<Standing>> {
        self.0.standing.lock().expect("nobody panics with it")
    }

    /// The view in force.
    pub fn standing(&self) -> Arc<Standing> {
        Arc::clone(&self.lock())
    }

    fn replace(&self, standing: Standing) {
        *self.lock() = Arc::new(standing);
        self.0.revision.fetch_add(1, Ordering::Release);
    }
}

const WORDS: usize = SLOT_COUNT as usize / u64::BITS as usize;

/// What a core knows of the cluster.
pub(crate) struct Membership {
    clustering: Clustering,
    /// The view that this core obeys.
    pub standing: Arc<Standing>,
    revision: u64,
    /// This node may serve, as of this tick.
    pub is_leased: bool,
    /// Other nodes know its view.
    is_settled: bool,
    /// By position: slots that every client may read and write here.
    open: Box<[u64; WORDS]>,
}

impl Membership {
    /// Slots of this node that another one may still serve.
    pub fn closed_slots(&self) -> usize {
        if self.is_settled { 0 } else { self.standing.closed.len() }
    }
}

/// By which of its names clients are to reach a node: `cluster-preferred-endpoint-type`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Endpoint {
    Ip,
    Hostname,
    /// The one by which the client has reached this node.
    Unknown,
}

impl Endpoint {
    /// The setting.
    pub fn preferred(cache: &Cache) -> Endpoint {
        match cache.config.get("cluster-preferred-endpoint-type").as_deref() {
            Some("hostname") => Endpoint::Hostname,
            Some("unknown-endpoint") => Endpoint::Unknown,
            _ => Endpoint::Ip,
        }
    }

    /// The name that a client is told; `None` for the one that it has used.
    pub fn name<'n>(self, ip: &'n str, hostname: &'n str) -> Option<&'n str> {
        match self {
            Endpoint::Ip => Some(ip).filter(|ip| !ip.is_empty()),
            // What Redis says for a name that is yet to be configured.
            Endpoint::Hostname if hostname.is_empty() => Some("?"),
            Endpoint::Hostname => Some(hostname),
            Endpoint::Unknown => None,
        }
    }
}

impl Cache {
    /// Makes this server a node of a cluster.
    pub fn join_cluster(&mut self, clustering: Clustering) {
        let standing = clustering.standing();
        let (is_leased, is_settled, open) = (false, false, Box::new([0; WORDS]));
        let membership = Membership { clustering, standing, revision: 0, is_leased, is_settled, open };
        self.membership = Some(Box::new(membership));
        self.modes |= cache_mode::CLUSTERED;
        self.note_view();
    }

    /// The cluster that this server is a node of.
    pub fn clustering(&self) -> Option<&Clustering> {
        self.membership.as_ref().map(|membership| &membership.clustering)
    }

    /// True if this server is a node of a cluster.
    #[inline]
    pub fn is_clustered(&self) -> bool {
        self.modes & cache_mode::CLUSTERED != 0
    }

    /// Looks whether this node may serve; to be called at the beginning of a tick.
    pub(super) fn note_lease(&mut self) {
        let Some(membership) = &mut self.membership else { return };
        let is_leased = membership.clustering.leased_until_us() > self.now.mono_us;
        let is_settled = membership.is_settled || membership.clustering.is_settled(membership.standing.view.epoch());
        if (is_leased, is_settled) != (membership.is_leased, membership.is_settled) {
            (membership.is_leased, membership.is_settled) = (is_leased, is_settled);
            self.open_slots();
        }
    }

    /// True once if a view is on its way to the first core.
    #[inline]
    pub fn takes_announcement(&self) -> bool {
        let is_awaited = |membership: &Membership| {
            let awaited = &membership.clustering.0.is_awaited;
            awaited.load(Ordering::Relaxed) && awaited.swap(false, Ordering::AcqRel)
        };
        self.membership.as_ref().is_some_and(|membership| is_awaited(membership))
    }

    /// True if this node had a lease for its slots when the tick began, and has none now.
    #[inline]
    pub fn has_lost_lease(&self, now_us: u64) -> bool {
        let lost = |membership: &Membership| {
            membership.is_leased
                && membership.clustering.leased_until_us() <= now_us
                && !membership.standing.myself().slots.is_empty()
        };
        self.membership.as_ref().is_some_and(|membership| lost(membership))
    }

    /// Takes the view over if it is a new one.
    pub(super) fn note_view(&mut self) {
        let Some(membership) = &mut self.membership else { return };
        let revision = membership.clustering.0.revision.load(Ordering::Acquire);
        if std::mem::replace(&mut membership.revision, revision) != revision {
            membership.standing = membership.clustering.standing();
            membership.is_settled = membership.clustering.is_settled(membership.standing.view.epoch());
            self.open_slots();
            self.end_moved_waits();
        }
    }

    /// Notes which slots are open to everybody; the settings have a say in it.
    pub(super) fn open_slots(&mut self) {
        let Some(membership) = &mut self.membership else { return };
        let (standing, map) = (&membership.standing, self.shards.slot_map());
        // Those that wait for a slot look again.
        self.wakes += 1;
        let is_waiting = !standing.held.is_empty() || !membership.is_settled && !standing.closed.is_empty();
        self.modes &= !cache_mode::HOLDS_SLOTS;
        self.modes |= if is_waiting { cache_mode::HOLDS_SLOTS } else { 0 };
        membership.open.fill(0);
        if !membership.is_leased
            || self.in_force.needs_all_slots && standing.view.assigned_slots() < usize::from(SLOT_COUNT)
        {
            return;
        }
        for slots in &standing.myself().slots {
            let is_settled = membership.is_settled;
            let is_open = |slot: &u16| {
                (is_settled || standing.closed.binary_search(slot).is_err())
                    && standing.held.binary_search(slot).is_err()
            };
            let open = slots.clone().filter(is_open);
            for position in open.map(|slot| map.position(slot)) {
                membership.open[usize::from(position) / 64] |= 1 << (position % 64);
            }
        }
    }

    #[inline]
    fn is_open(&self, position: u16) -> bool {
        let open = self.membership.as_ref().map(|membership| membership.open[usize::from(position) / 64]);
        open.is_some_and(|word| word >> (position % 64) & 1 != 0)
    }

    /// Runs a request of a client without special wishes.
    #[inline(never)]
    pub(super) fn execute_as_node(
        &mut self,
        client: ClientIndex,
        prepared: &Prepared,
        request: Request<'_>,
        reply: &mut Reply<'_>,
    ) -> Outcome {
        match prepared.verdict {
            Verdict::Run(command) => {
                if command.shape().has_one_key && self.is_open(prepared.place.slot) {
                    return self.run(client, command, prepared, request, reply);
                }
                match self.redirect(client, command, prepared, request, reply) {
                    Some(outcome) => outcome,
                    None => self.run(client, command, prepared, request, reply),
                }
            }
            Verdict::Memcache(verb) => self.run_memcache(client, verb, prepared, request, reply),
            Verdict::Refuse(fault) => self.reject(client, fault, request, reply),
        }
    }

    /// Refuses a request whose keys are not served here.
    #[cold]
    pub(super) fn redirect(
        &mut self,
        client: ClientIndex,
        command: Command,
        prepared: &Prepared,
        request: Request<'_>,
        reply: &mut Reply<'_>,
    ) -> Option<Outcome> {
        let misplaced = self.find_misplaced(client, command, request).err()?;
        if let Misplaced::Held = misplaced {
            return Some(self.hold(client, prepared, request));
        }
        if let Some(outcome) = self.proxy(client, command, request, &misplaced, reply) {
            return Some(outcome);
        }
        let refusal = misplaced.refusal(self);
        if command == Command::Exec {
            self.take_transaction(client);
            self.unwatch(client);
        } else {
            self.abort_transaction(client);
        }
        self.statistics.rejected[command.index()] += 1;
        self.refuse(&refusal, reply);
        Some(Outcome::Done)
    }

    /// Whether all keys of a request are of one slot that is served here to this client.
    pub(super) fn find_misplaced(
        &mut self,
        client: ClientIndex,
        command: Command,
        request: Request<'_>,
    ) -> Result<(), Misplaced> {
        let mut slot = None;
        if matches!(command, Command::PinionExport | Command::PinionImport) {
            // So slots move that clients are not served here.
            return Ok(());
        }
        if command == Command::Exec {
            let queued = self.clients.get_mut(client).transaction().map(|transaction| {
                // Its commands are needed again, and their lookup needs the whole cache.
                std::mem::take(&mut transaction.queued)
            });
            let queued = queued.unwrap_or_default();
            let one = queued.iter().try_for_each(|request| {
                request.with(|request| match self.prepare(client, request).verdict {
                    Verdict::Run(command) => add_slots(command, request, &mut slot),
                    Verdict::Memcache(_) | Verdict::Refuse(_) => Ok(()),
                })
            });
            if let Some(transaction) = self.clients.get_mut(client).transaction() {
                transaction.queued = queued;
            }
            one?;
        } else {
            add_slots(command, request, &mut slot)?;
        }
        let Some(slot) = slot else { return Ok(()) };
        let is_message = matches!(command, Command::Ssubscribe | Command::Sunsubscribe | Command::Spublish);
        let writes = self.writes(client, command);
        self.check_slot(slot, is_message, writes, self.clients.get(client).reads_replicas)
    }

    /// Whether this node serves a slot to a client who wants this of it.
    pub(super) fn check_slot(
        &self,
        slot: u16,
        is_message: bool,
        writes: bool,
        reads_replicas: bool,
    ) -> Result<(), Misplaced> {
        let Some(membership) = &self.membership else { return Ok(()) };
        let Standing { view, own, closed, held } = &*membership.standing;
        let Some(owner) = view.owner(slot) else { return Err(Misplaced::Refused(NOT_SERVED)) };
        let is_down = self.in_force.needs_all_slots && view.assigned_slots() < usize::from(SLOT_COUNT);
        if is_down && !is_message {
            match self.in_force.reads_when_down {
                false => return Err(Misplaced::Refused(DOWN)),
                true if writes => return Err(Misplaced::Refused(DOWN_TO_WRITERS)),
                true => {}
            }
        }
        let may_read = (reads_replicas || is_message) && !writes;
        if owner.id == *own && !may_read {
            if !membership.is_leased {
                return Err(Misplaced::Refused(NO_LEASE));
            }
            if !membership.is_settled && closed.binary_search(&slot).is_ok() {
                return Err(Misplaced::Held);
            }
        }
        if held.binary_search(&slot).is_ok() {
            return Err(Misplaced::Held);
        }
        if owner.id == *own || may_read && membership.standing.myself().master == Some(owner.id) {
            return Ok(());
        }
        Err(Misplaced::Moved { slot, node: owner.id })
    }

    /// Refuses a command of a script whose keys are not served here. The master's run whatever they say.
    pub(super) fn check_slots_of_script(&self, command: Command, request: Request<'_>) -> Result<(), Refusal> {
        if !self.is_clustered() || self.now.unix_ms == 0 {
            return Ok(());
        }
        let mut slot = None;
        add_slots(command, request, &mut slot)
            .map_err(|_| Refusal::text("ERR Script attempted to access keys that do not hash to the same slot"))?;
        let Some(slot) = slot else { return Ok(()) };
        let writes = command.spec().flags & flag::WRITE != 0;
        self.check_slot(slot, false, writes, true)
            .map_err(|_| Refusal::text("ERR Script attempted to access a non local key in a cluster node"))
    }

    /// Has clients of these slots of this node wait, and those of others go on. The data of all cores are here, and
    /// nothing is under way. `None` outside of a cluster.
    pub(crate) fn hold_slots(&mut self, slots: Vec<u16>) -> Option<()> {
        let clustering = self.clustering()?.clone();
        clustering.replace(Standing { held: slots, ..(*clustering.standing()).clone() });
        self.note_view();
        Some(())
    }

    /// Gets ready for the items of slots that another node has. The data of all cores are here.
    pub(crate) fn expect_slots(&mut self, session: u64, slots: Vec<u16>) {
        let Some(clustering) = self.clustering().cloned() else { return };
        self.shards.remove_slots(|slot| slots.binary_search(&slot).is_ok());
        let mut expected = clustering.0.expected.lock().expect("nobody panics with it");
        // What was to come before has not.
        expected.retain(|_, others| others.iter().all(|slot| slots.binary_search(slot).is_err()));
        expected.insert(session, slots);
    }

    /// Notes that a person moves the keys of a slot, or does not.
    pub(crate) fn set_leaving(&mut self, slot: u16, is_leaving: bool) {
        let Some(clustering) = self.clustering() else { return };
        let mut leaving = clustering.0.leaving.lock().expect("nobody panics with it");
        if is_leaving {
            leaving.insert(slot)
        } else {
            leaving.remove(&slot)
        };
    }

    /// True if a person moves the keys of a slot.
    pub(crate) fn is_leaving(&self, slot: u16) -> bool {
        let is_leaving = |it: &Clustering| it.0.leaving.lock().expect("nobody panics with it").contains(&slot);
        self.clustering().is_some_and(is_leaving)
    }

    /// Takes over another view. The data of all cores are here, and nothing is under way.
    ///
    /// # Errors
    /// One line: why that is not possible now.
    pub fn obey_view(&mut self, view: View) -> Result<(), String> {
        let Some(membership) = &self.membership else { return Ok(()) };
        let (clustering, before) = (membership.clustering.clone(), Arc::clone(&membership.standing));
        if view.epoch() < before.view.epoch() {
            // After a start the nodes have yet to tell what they agreed on last.
            return Ok(());
        }
        if self.shards.busy() != Busy::No {
            return Err("a script is busy with the data".to_owned());
        }
        let standing = before.next(view, clustering.is_settled(before.view.epoch()));
        let master = standing.master();
        let followed = self.following.figures().master;
        if master != followed {
            if self.saves.is_loading() && followed.is_none() {
                return Err("the file of the last snapshot is still read".to_owned());
            }
            self.follow(master).map_err(|refusal| refusal.0.into_owned())?;
            // Whoever waited for another master is sent there.
            self.feeding.set_failing_over(false);
        }
        // What another node has served since is newer than what is here.
        let mut expected = clustering.0.expected.lock().expect("nobody panics with it");
        self.shards.remove_slots(|slot| before.is_stale(&standing, slot, &expected));
        expected.retain(|_, slots| slots.iter().any(|slot| standing.is_foreign(*slot)));
        drop(expected);
        // The last master of a slot has given out lower ones.
        self.shards.raise_cas(standing.view.epoch() << CAS_BITS);
        clustering.0.registry.keep(&standing);
        clustering.replace(standing);
        self.note_view();
        Ok(())
    }
}

/// Adds the slot of a command's keys and sharded channels.
fn add_slots(command: Command, request: Request<'_>, slot: &mut Option<u16>) -> Result<(), Misplaced> {
    let mut add = |key: &[u8]| {
        let next = keyspace::slot(key);
        if *slot.get_or_insert(next) == next { Ok(()) } else { Err(Misplaced::Crossed) }
    };
    match command {
        Command::Ssubscribe | Command::Sunsubscribe => {
            request.args()[1..].iter().try_for_each(|channel| add(channel.bytes()))
        }
        Command::Spublish => add(request.arg(1)),
        _ if command.spec().keys.are_none() => Ok(()),
        _ => {
            // A command whose arguments say nothing sensible is refused anyway.
            let positions = keys::positions(command.spec().keys, request.args()).unwrap_or_default();
            let target = keys::target(command, request.args());
            positions.into_iter().chain(target).try_for_each(|at| add(request.arg(at)))
        }
    }
}
