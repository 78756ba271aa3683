//! Client-side caching (CLIENT TRACKING): clients cache what they read, and get an invalidation when it changes.
//!
//! ```text
//! GET k by client 7   --> the core that owns k records 7, then replies      (or 7 tracks a prefix of k)
//! SET k by any client --> that core messages the core of 7, after that reply --> 7 gets: invalidate k
//! ```
//!
//! Invariants
//! - No client keeps a stale value forever: the client is recorded before the value is read, and the invalidation
//!   follows every reply with that value. Both use the same queue between cores, and lent shards carry their
//!   invalidations.
//! - CLIENT TRACKING replies only after every core has applied it.
//! - Spurious invalidations are allowed, missing ones are not. An eviction invalidates, even if the SSD keeps the item.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bytes::Bytes;
use hashbrown::HashMap;
use keyspace::{CoreId, CoreSet, QueuedInvalidation};
use protocol::{Reply, Version};

use crate::pubsub::Pushed;
use crate::pubsub::prefixes::Prefixes;
use crate::session::{ClientIndex, ClientTracking, Clients, TrackingMode, mode};

/// What the clients of a core track.
#[derive(Clone, Debug, Default)]
pub struct TrackedKeys {
    /// Keys that they read.
    reads: bool,
    /// Keys with these prefixes.
    prefixes: Prefixes,
}

/// The client tracking state of one core.
#[derive(Debug, Default)]
pub struct TrackingState {
    /// Clients of this core with tracking on.
    clients: BTreeSet<ClientIndex>,
    /// Number of those clients that track the keys they read.
    reader_count: usize,
    /// The prefixes that they track, and each of them with each of its clients.
    prefixes: Prefixes,
    subscriptions: BTreeSet<(Bytes, ClientIndex)>,
    /// `prefixes` has changed since it was last announced.
    has_new_prefixes: bool,
    /// What each core tracks, including this one. Cores that track nothing are omitted.
    tracked: Vec<(CoreId, Arc<TrackedKeys>)>,
    /// The number of the last flush that each core has reported.
    flushes: HashMap<CoreId, u64>,
    /// The number of the last flush that clients were notified of.
    flushes_sent: u64,
}

impl TrackingState {
    /// Clients of this core with tracking on.
    pub fn client_count(&self) -> usize {
        self.clients.len()
    }

    /// Number of distinct prefixes tracked on all cores.
    pub fn prefix_count(&self) -> usize {
        let mut prefixes: Vec<&Bytes> = self.tracked.iter().flat_map(|(_, keys)| keys.prefixes.iter()).collect();
        prefixes.sort_unstable();
        prefixes.dedup();
        prefixes.len()
    }

    /// True if clients of any core track what they read.
    pub fn has_readers(&self) -> bool {
        self.tracked.iter().any(|(_, keys)| keys.reads)
    }

    /// True if clients of any core track prefixes.
    pub fn has_prefixes(&self) -> bool {
        self.tracked.iter().any(|(_, keys)| !keys.prefixes.is_empty())
    }

    fn clients_of(&self, prefix: &Bytes) -> impl Iterator<Item = ClientIndex> {
        let [first, last] = [0, u32::MAX].map(|index| (prefix.clone(), ClientIndex(index)));
        self.subscriptions.range(first..=last).map(|(_, client)| *client)
    }

    fn subscribe(&mut self, client: ClientIndex, prefix: &Bytes) {
        if self.clients_of(prefix).next().is_none() {
            self.prefixes.insert(prefix.clone());
            self.has_new_prefixes = true;
        }
        self.subscriptions.insert((prefix.clone(), client));
    }

    fn unsubscribe(&mut self, client: ClientIndex, prefix: &Bytes) {
        if self.subscriptions.remove(&(prefix.clone(), client)) && self.clients_of(prefix).next().is_none() {
            self.prefixes.remove(prefix);
            self.has_new_prefixes = true;
        }
    }

    pub fn set_tracked_by(&mut self, core: CoreId, keys: &Arc<TrackedKeys>) {
        self.tracked.retain(|(other, _)| *other != core);
        if keys.reads || !keys.prefixes.is_empty() {
            self.tracked.push((core, Arc::clone(keys)));
        }
    }

    /// What the clients of this core track; `None` if that has not changed since it was last announced.
    pub fn changed_tracked_keys(&mut self, own: CoreId) -> Option<Arc<TrackedKeys>> {
        let (reads, had_reads) = (self.reader_count > 0, self.tracked.iter().any(|it| it.0 == own && it.1.reads));
        let has_changed = std::mem::take(&mut self.has_new_prefixes) || reads != had_reads;
        has_changed.then(|| Arc::new(TrackedKeys { reads, prefixes: self.prefixes.clone() }))
    }

    /// Splits invalidations into one list for each core whose clients need them.
    pub fn split_by_core(
        &self,
        clients: &Clients,
        all: Vec<QueuedInvalidation>,
        core_count: usize,
    ) -> Vec<Vec<QueuedInvalidation>> {
        let mut lists: Vec<Vec<QueuedInvalidation>> = (0..core_count).map(|_| Vec::new()).collect();
        for stale in all {
            let cores_of = |readers: &[u64], cores: CoreSet| {
                readers.iter().fold(cores, |cores, id| cores.with(clients.core_of(*id)))
            };
            let of_core = |readers: &[u64], core| -> Vec<u64> {
                readers.iter().copied().filter(|id| clients.core_of(*id) == core).collect()
            };
            match stale {
                QueuedInvalidation::Key { key, readers, by } => {
                    for core in cores_of(&readers, self.cores_with_prefix_of(&key)).iter() {
                        let (key, readers) = (key.clone(), of_core(&readers, core));
                        lists[core.index()].push(QueuedInvalidation::Key { key, readers, by });
                    }
                }
                QueuedInvalidation::Untracked { key, readers } => {
                    for core in cores_of(&readers, CoreSet::default()).iter() {
                        let (key, readers) = (key.clone(), of_core(&readers, core));
                        lists[core.index()].push(QueuedInvalidation::Untracked { key, readers });
                    }
                }
                QueuedInvalidation::All(flushes) => {
                    lists.iter_mut().for_each(|list| list.push(QueuedInvalidation::All(flushes)))
                }
            }
        }
        lists
    }

    fn cores_with_prefix_of(&self, key: &[u8]) -> CoreSet {
        let tracked = self.tracked.iter().filter(|(_, keys)| keys.prefixes.of(key).next().is_some());
        tracked.fold(CoreSet::default(), |cores, (core, _)| cores.with(*core))
    }

    /// Turns the invalidations from core `from` into messages for the clients of this core.
    pub fn resolve(
        &mut self,
        clients: &Clients,
        from: CoreId,
        list: Vec<QueuedInvalidation>,
        core_count: usize,
    ) -> Vec<(ClientIndex, Invalidation)> {
        let mut messages = Vec::new();
        // Each changed key with the client that changed it last, for clients that track prefixes.
        let mut changed: BTreeMap<Bytes, u64> = BTreeMap::new();
        for stale in list {
            let (key, readers, by) = match stale {
                QueuedInvalidation::All(flush) => {
                    if self.completes_flush(from, flush, core_count) {
                        messages.extend(self.clients.iter().map(|client| (*client, Invalidation::All)));
                    }
                    continue;
                }
                QueuedInvalidation::Untracked { key, readers } => (Bytes::from(key), readers, None),
                QueuedInvalidation::Key { key, readers, by } => (Bytes::from(key), readers, Some(by)),
            };
            for id in readers {
                let Some(client) = clients.by_id(id) else { continue };
                let Some(options) = &clients.get(client).tracking else { continue };
                if options.scope != TrackingMode::Broadcast && !(options.is_noloop && by == Some(id)) {
                    messages.push((client, Invalidation::Keys(vec![key.clone()])));
                }
            }
            changed.extend(by.filter(|_| !self.prefixes.is_empty()).map(|by| (key, by)));
        }
        if !changed.is_empty() {
            self.resolve_prefixes(clients, &changed, &mut messages);
        }
        messages
    }

    /// Records that core `from` has reported flush number `flush`. Returns true once all cores have, so that clients
    /// are told only after every core's earlier replies. Number 0 is an invalidation by a single core, and is complete
    /// immediately.
    fn completes_flush(&mut self, from: CoreId, flush: u64, core_count: usize) -> bool {
        if flush == 0 {
            return true;
        }
        self.flushes.insert(from, flush);
        let reported = (0..core_count).map(|core| self.flushes.get(&CoreId(core as u16)).copied().unwrap_or_default());
        let complete = reported.min().unwrap_or_default();
        let is_new = complete > self.flushes_sent;
        self.flushes_sent = self.flushes_sent.max(complete);
        is_new
    }

    fn resolve_prefixes(
        &self,
        clients: &Clients,
        changed: &BTreeMap<Bytes, u64>,
        messages: &mut Vec<(ClientIndex, Invalidation)>,
    ) {
        let mut by_prefix = BTreeMap::<Bytes, Vec<(&Bytes, u64)>>::new();
        for (key, by) in changed {
            for prefix in self.prefixes.of(key) {
                by_prefix.entry(key.slice(..prefix.len())).or_default().push((key, *by));
            }
        }
        for (prefix, changed) in &by_prefix {
            for client in self.clients_of(prefix) {
                let session = clients.get(client);
                let is_noloop = session.tracking.as_ref().is_some_and(|options| options.is_noloop);
                let wanted = changed.iter().filter(|(_, by)| !is_noloop || *by != session.id());
                let keys = Vec::from_iter(wanted.map(|(key, _)| Bytes::clone(key)));
                if !keys.is_empty() {
                    messages.push((client, Invalidation::Keys(keys)));
                }
            }
        }
    }

    pub fn set_options(&mut self, clients: &mut Clients, client: ClientIndex, tracking: Option<ClientTracking>) {
        let session = clients.get_mut(client);
        session.set_mode(mode::TRACKING, tracking.is_some());
        let before = std::mem::replace(&mut session.tracking, tracking.map(Box::new));
        let both = [before.as_deref(), session.tracking.as_deref()];
        let [was_reader, is_reader] = both.map(|it| it.is_some_and(|it| it.scope != TrackingMode::Broadcast));
        self.reader_count = self.reader_count + usize::from(is_reader) - usize::from(was_reader);
        let [old, new] = both.map(|it| it.map_or(&[][..], |it| &it.prefixes));
        let kept = old.iter().zip(new).take_while(|(old, new)| old == new).count();
        old[kept..].iter().for_each(|prefix| self.unsubscribe(client, prefix));
        new[kept..].iter().for_each(|prefix| self.subscribe(client, prefix));
        _ = if session.tracking.is_some() { self.clients.insert(client) } else { self.clients.remove(&client) };
        clients.recount(client);
    }
}

/// What a client has to drop from its cache.
#[derive(Clone, Debug)]
pub enum Invalidation {
    Keys(Vec<Bytes>),
    /// Everything.
    All,
}

impl Invalidation {
    pub fn encode(&self, version: Version) -> Pushed {
        let (mut bytes, mut splices) = (Vec::new(), Vec::new());
        let mut reply = Reply::new(&mut bytes, &mut splices, version);
        match version {
            Version::Resp3 => {
                reply.push(2);
                reply.bulk(b"invalidate");
            }
            Version::Resp2 => {
                reply.push(3);
                reply.bulk(b"message");
                reply.bulk(b"__redis__:invalidate");
            }
        }
        match self {
            Invalidation::Keys(keys) => {
                reply.array(keys.len());
                keys.iter().for_each(|key| reply.bulk(key));
            }
            Invalidation::All => reply.null(),
        }
        bytes.into()
    }
}
