//! The origin templates of a process, shared by the cores and the database client.
//!
//! Invariant: when a reload removes a template or changes its values, its items are removed, and none is stored later.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, PoisonError};

use cluster::Classes;
use item::{Fill, Tag};
use keyspace::{CoreId, tag_of};

use crate::origins::{Home, KeyAction, KeyEvent, Mailbox, OriginEvent, Query, Template, Tenure};

/// The client of a database or a bucket, which answers a template's queries.
pub trait Database: Send + Sync {
    /// Accepts queries without blocking. Each is answered within a bounded time. Queries for one key are answered in
    /// order if one of them writes.
    fn send(&self, queries: Vec<Query>);

    /// Asks for the keys to warm, which arrive through [`Origins::warm`].
    fn warm(&self);

    /// The client's named counters.
    fn stats(&self) -> Vec<(&'static str, u64)>;

    /// The last slow queries, newest first.
    fn slow_queries(&self) -> Vec<SlowQuery>;

    /// The memory of the objects in flight, in bytes. Cheap, and takes no lock.
    fn held_bytes(&self) -> usize {
        0
    }
}

/// An entry of the slow query log.
#[derive(Clone, Debug)]
pub struct SlowQuery {
    /// When it ran, in Unix milliseconds.
    pub at_ms: u64,
    /// Its duration.
    pub took_us: u64,
    /// Number of keys in the query.
    pub key_count: usize,
    /// One of the keys.
    pub first_key: Vec<u8>,
    /// It was a write.
    pub is_write: bool,
}

/// The per-core counters of a template.
#[derive(Clone, Copy)]
pub(crate) enum Count {
    OversizedFill,
    Hit,
    NegativeHit,
    StaleHit,
    Miss,
    Refresh,
    Fill,
    VoidFill,
}

const COUNT_NAMES: [&str; 8] =
    ["oversized_fills", "hits", "negative_hits", "stale_hits", "misses", "refreshes", "fills", "void_fills"];

/// Aligned so that each core writes its own cache lines.
#[derive(Default)]
#[repr(align(128))]
struct Counts([AtomicU64; COUNT_NAMES.len()]);

/// A template and its runtime state. The atomics are written only a few times a second, so all cores can read them
/// without contending for their cache line.
pub struct Source {
    pub(crate) template: Template,
    /// The tags of its items. The first identifies the template itself.
    pub(crate) tags: Vec<Tag>,
    /// The link to the origin.
    pub database: Box<dyn Database>,
    /// Warming was asked for since this server last became able to store items.
    pub(crate) is_warm: AtomicBool,
    /// Set for an edge, whose stamps are by slot.
    pub home: Option<Home>,
    stamp: AtomicU64,
    heard_ms: AtomicU64,
    is_failing: AtomicBool,
    /// A reload has replaced or removed it.
    is_retired: AtomicBool,
    /// One set per core.
    counts: Arc<[Counts]>,
    tenure: Arc<Tenure>,
}

impl Source {
    /// The name of its template.
    pub fn name(&self) -> &str {
        &self.template.name
    }

    /// Records that all changes up to `at_ms`, in Unix milliseconds, have been applied.
    pub fn set_heard_ms(&self, at_ms: u64) {
        self.heard_ms.store(at_ms, Ordering::Release);
    }

    /// Sets whether queries currently fail immediately.
    pub fn set_failing(&self, is_failing: bool) {
        self.is_failing.store(is_failing, Ordering::Relaxed);
    }

    /// All named counters.
    pub fn stats(&self, now_ms: u64) -> Vec<(&'static str, u64)> {
        let sum = |at: usize| self.counts.iter().map(|counts| counts.0[at].load(Ordering::Relaxed)).sum();
        let mut stats = vec![("failing", self.is_failing().into())];
        if self.template.lag_ms_max.is_some() {
            let heard_ms = self.heard_ms.load(Ordering::Relaxed);
            stats.push(("behind", (self.trusted_until_ms(0) <= now_ms).into()));
            stats.extend((heard_ms > 0).then(|| ("lag_ms", now_ms.saturating_sub(heard_ms))));
        }
        stats.extend(COUNT_NAMES.iter().enumerate().map(|(at, name)| (*name, sum(at))));
        stats.extend(self.database.stats());
        stats
    }

    pub(crate) fn is_retired(&self) -> bool {
        self.is_retired.load(Ordering::Acquire)
    }

    /// True if what was read under this source is valid under one for `template`.
    fn has_values_of(&self, template: &Template) -> bool {
        let identity = |it: &Template| (it.fingerprint, it.lag_ms_max.is_some(), it.private_stamp.is_some());
        let own = &self.template;
        own.name == template.name && own.tags == template.tags && identity(own) == identity(template)
    }

    pub(crate) fn stamp(&self) -> u64 {
        let stamp = self.stamp.load(Ordering::Acquire);
        match self.template.private_stamp {
            None => stamp,
            Some(_) => stamp.wrapping_add(self.tenure.role_change_count()) | Fill::WATCHED,
        }
    }

    pub(crate) fn is_failing(&self) -> bool {
        self.is_failing.load(Ordering::Relaxed)
    }

    /// Until when a value read at `read_ms` is known to be within the allowed lag.
    pub(crate) fn trusted_until_ms(&self, read_ms: u64) -> u64 {
        let known_ms = read_ms.max(self.heard_ms.load(Ordering::Acquire));
        self.template.lag_ms_max.map_or(u64::MAX, |lag_ms| known_ms.saturating_add(lag_ms))
    }

    pub(crate) fn count(&self, core: CoreId, count: Count) {
        let counter = &self.counts[core.index()].0[count as usize];
        counter.store(counter.load(Ordering::Relaxed) + 1, Ordering::Relaxed);
    }
}

/// All origin templates, with an event queue per core.
pub struct Origins {
    /// Which keys this server alone writes.
    pub tenure: Arc<Tenure>,
    /// One per core.
    pub(crate) mailboxes: Vec<Arc<Mailbox>>,
    /// Each core works with a copy, which it replaces when `revision` has changed.
    sources: Mutex<Arc<[Arc<Source>]>>,
    revision: AtomicU64,
}

impl Origins {
    /// Creates the origins, without templates.
    pub fn new(core_count: usize) -> Origins {
        let mailboxes = (0..core_count).map(|_| Arc::default()).collect();
        Origins { tenure: Arc::default(), mailboxes, sources: Mutex::default(), revision: 0.into() }
    }

    /// The current templates.
    pub fn sources(&self) -> Arc<[Arc<Source>]> {
        Arc::clone(&self.sources.lock().unwrap_or_else(PoisonError::into_inner))
    }

    /// Creates a source for `publish`. It continues the counters of the current one with its name, and keeps that one's
    /// items if they are the same.
    pub fn create(&self, template: Template, database: Box<dyn Database>) -> Arc<Source> {
        let sources = self.sources();
        let old = sources.iter().find(|old| old.name() == template.name);
        let own = format!("origin:{}", template.name);
        let tags: Vec<_> = std::iter::once(&own).chain(&template.tags).map(|name| tag_of(name.as_bytes())).collect();
        let (stamp, heard_ms) = match old.filter(|old| old.has_values_of(&template)) {
            Some(old) => (old.stamp.load(Ordering::Acquire), old.heard_ms.load(Ordering::Acquire)),
            // `set_stamp` replaces this.
            None if template.lag_ms_max.is_some() => (Fill::WATCHED, 0),
            // An even stamp would mark a copied item.
            None => (template.private_stamp.unwrap_or(template.fingerprint >> 1 | 1), 0),
        };
        let new_counts = || self.mailboxes.iter().map(|_| Counts::default()).collect();
        let counts = old.map_or_else(new_counts, |old| Arc::clone(&old.counts));
        let (stamp, heard_ms, (is_warm, is_failing, is_retired)) = (stamp.into(), heard_ms.into(), Default::default());
        let (tenure, home) = (Arc::clone(&self.tenure), template.is_edge.then(|| Home::new(tags[0])));
        Arc::new(Source {
            template,
            tags,
            database,
            is_warm,
            home,
            stamp,
            heard_ms,
            is_failing,
            is_retired,
            counts,
            tenure,
        })
    }

    /// Replaces the templates. No two may match the same key. The cores follow within their sampling interval.
    pub fn publish(&self, sources: Vec<Arc<Source>>) {
        let before =
            std::mem::replace(&mut *self.sources.lock().unwrap_or_else(PoisonError::into_inner), sources[..].into());
        self.revision.fetch_add(1, Ordering::Release);
        for old in before.iter().filter(|old| !sources.iter().any(|new| Arc::ptr_eq(old, new))) {
            old.is_retired.store(true, Ordering::Release);
            if !sources.iter().any(|new| old.has_values_of(&new.template)) {
                self.flush(old);
            }
        }
    }

    /// Reports changed rows. `applied` is called once no core has their old values.
    pub fn changed(&self, keys: Vec<Vec<u8>>, applied: Box<dyn FnOnce() + Send>) {
        self.mailboxes[0].post(OriginEvent::Keys(KeyEvent::new(keys, KeyAction::Invalidate, Some(applied))));
    }

    /// Reads those of the keys that this server owns and has not cached.
    pub fn warm(&self, keys: Vec<Vec<u8>>) {
        self.mailboxes[0].post(OriginEvent::Keys(KeyEvent::new(keys, KeyAction::Warm, None)));
    }

    /// Sets a new stamp for a template with a change feed, which invalidates everything read under earlier stamps.
    pub fn set_stamp(&self, source: &Source, stamp: u64) {
        if source.template.lag_ms_max.is_some() {
            let stamp = (stamp ^ source.template.fingerprint) | Fill::WATCHED;
            // Remove the template's items, unless the stamp is unchanged or is the first since startup. The first may
            // equal that of the previous process, whose items on the SSD are then still valid.
            if ![stamp, Fill::WATCHED].contains(&source.stamp.swap(stamp, Ordering::AcqRel)) {
                self.flush(source);
            }
        }
    }

    /// Invalidates everything that an edge has read on one link.
    pub fn reset_link(&self, home: &Home, link: u16, stamp: u64) {
        home.set_stamp(link, stamp);
        self.post_to_all(&OriginEvent::Flushed(home.tag(link)));
    }

    /// Sets an edge's link for each slot, which invalidates everything that was read on a link that loses one.
    pub fn set_routes(&self, home: &Home, links: &[u16]) {
        home.set_routes(links).into_iter().for_each(|link| self.post_to_all(&OriginEvent::Flushed(home.tag(link))));
    }

    /// Sets the consistency classes of an edge's home.
    pub fn set_classes(&self, home: &Home, classes: Classes) {
        if home.set_classes(classes) {
            self.revision.fetch_add(1, Ordering::Release);
        }
    }

    pub(crate) fn revision(&self) -> u64 {
        self.revision.load(Ordering::Acquire)
    }

    fn flush(&self, source: &Source) {
        self.post_to_all(&OriginEvent::Flushed(source.tags[0]));
    }

    fn post_to_all(&self, event: &OriginEvent) {
        self.mailboxes.iter().for_each(|mailbox| mailbox.post(event.clone()));
    }
}
