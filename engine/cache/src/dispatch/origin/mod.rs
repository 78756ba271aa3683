//! Connects origins to a core: handles their events, and stores the results of flights on the owners of their keys.

pub(crate) mod gate;
mod keys;
pub(crate) mod prefetch;

use std::sync::Arc;
use std::sync::atomic::Ordering;

use item::Ban;
use keyspace::{Busy, CoreId, CoreSet};

use crate::dispatch::{Cache, predict};
use crate::origins::{DATABASE, Fills, Flight, Flights, Home, LeaseHolder, OriginEvent, Origins, Source};
use crate::wait::WaitReason;

/// Limit on the keys that `poll_origins` handles per tick, which takes a few hundred microseconds. An event is never
/// split, so the last one may exceed the limit.
const KEYS_PER_TICK: usize = 256;
/// While a core waits for a flight, it sleeps for this fraction of the time waited so far, clamped to `PAUSE_US`.
const PAUSE_DIVISOR: u64 = 8;
const PAUSE_US: [u64; 2] = [50, 1000];
/// The longest sleep of the first core, which receives row changes.
const CHANGES_PAUSE_US: u64 = 2000;
/// Every this many slots one is asked whether this server serves it, to find out whether it should be warmed.
const SLOT_STEP: usize = 16;

impl Cache {
    /// Enables read-through from origins on this core.
    pub fn set_origins(&mut self, origins: Arc<Origins>) {
        self.flights.mailbox = Arc::clone(&origins.mailboxes[self.shards.core().index()]);
        self.flights.origins = Some(origins);
        self.flights.note_role(self.is_replica());
        follow_reload(self);
    }

    /// How long this core may sleep, since origin events do not wake it.
    pub fn origin_poll_us(&self) -> Option<u64> {
        let deadline_ms = self.shards.observers.next_tracking_deadline_ms();
        let left_us = deadline_ms.map(|at_ms| at_ms.saturating_sub(self.now.unix_ms).saturating_mul(1000));
        self.event_poll_us().into_iter().chain(left_us).min()
    }

    fn event_poll_us(&self) -> Option<u64> {
        let Flights { sources, pending, watched, watched_us, mailbox, refetches, .. } = &self.flights;
        if !pending.is_empty() || mailbox.has_events.load(Ordering::Relaxed) {
            return Some(if may_modify(self) { 0 } else { PAUSE_US[1] });
        }
        if !watched.is_empty() || !refetches.is_empty() {
            return Some(
                (self.now.mono_us.saturating_sub(*watched_us) / PAUSE_DIVISOR).clamp(PAUSE_US[0], PAUSE_US[1]),
            );
        }
        let watches_changes = sources.iter().any(|it| it.template.lag_ms_max.is_some() || it.template.is_warmed);
        (watches_changes && self.shards.core().index() == 0).then_some(CHANGES_PAUSE_US)
    }

    /// Handles a bounded number of events. For each flight passed to `completed`, the caller must answer the deferred
    /// requests with `answer_deferred`.
    pub fn poll_origins(&mut self, mut completed: impl FnMut(Arc<Flight>)) {
        while let Some((_, flight)) =
            self.flights.client_flights.pop_front_if(|(end_us, _)| *end_us <= self.dataset.now.mono_us)
        {
            flight.upgrade().into_iter().for_each(|flight| LeaseHolder(flight).deliver(|| None));
        }
        self.flights.mailbox.take_into(&mut self.flights.pending);
        follow_reload(self);
        keys::end_refetches(self);
        self.dataset.shards.observers.expire_tracked(self.dataset.now.unix_ms);
        let mut key_count = 0;
        while key_count < KEYS_PER_TICK
            && may_modify(self)
            && let Some(event) = self.flights.pending.pop_front()
        {
            key_count += 1;
            match event {
                OriginEvent::Completed(flight) => {
                    store_at_owner(self, &flight);
                    if std::mem::take(&mut self.flights.has_jobs) {
                        self.waits.wake(WaitReason::Origin);
                    }
                    self.flights.watched.remove(&flight.id()).into_iter().for_each(&mut completed);
                }
                OriginEvent::Store(flight) => store_at_owner(self, &flight),
                OriginEvent::Keys(event) => key_count += keys::handle(self, &event),
                OriginEvent::Predicted(predictions) => predictions.iter().for_each(|it| predict::fetch(self, it)),
                OriginEvent::Flushed(tag) => {
                    let keyspace = self.shards.keyspace(DATABASE);
                    self.shards.ban(keyspace, Ban::Tag(tag));
                }
            }
        }
    }

    /// The fill logic of origins, over this core's shards.
    pub(crate) fn fills(&mut self) -> Fills<'_> {
        let is_replica = self.is_replica();
        Fills { flights: &mut self.flights, shards: &mut self.dataset.shards, now: self.dataset.now, is_replica }
    }
}

/// Follows reloads, starts warming, and reports lag. Called with each sweep.
pub(crate) fn sample(cache: &mut Cache) {
    follow_reload(cache);
    if cache.flights.has_origins {
        cache.flights.reads.hand_over(&cache.saves);
    }
    if cache.shards.core().index() == 0 {
        report_lag(cache);
        warm(cache);
    }
}

fn follow_reload(cache: &mut Cache) {
    let flights = &mut cache.flights;
    if let Some(origins) = flights.origins.as_ref().filter(|origins| origins.revision() != flights.revision) {
        let before = Arc::clone(&flights.sources);
        (flights.revision, flights.sources, flights.has_origins) = (origins.revision(), origins.sources(), true);
        let classes = |source: &Arc<Source>| source.home.as_ref().map(Home::classes).unwrap_or_default();
        flights.home_classes = flights.sources.iter().map(classes).collect();
        let is_shorter = |new: &Arc<Source>| {
            before.iter().any(|old| old.name() == new.name() && new.template.ttl_ms < old.template.ttl_ms)
        };
        // The deadlines of tracked keys follow from the old TTL.
        if flights.sources.iter().any(is_shorter) {
            cache.shards.observers.invalidate_clients();
        }
        cache.fetches.use_origins();
        cache.has_outside_keys = true;
    }
}

/// Invalidates all client-side caches if an origin's change feed lags by more than its allowed lag. While the feed
/// stays behind, this repeats at intervals of the allowed lag.
fn report_lag(cache: &mut Cache) {
    let Flights { sources, lag_reported_ms, .. } = &cache.flights;
    if sources.iter().any(|source| source.trusted_until_ms(*lag_reported_ms) <= cache.now.unix_ms) {
        cache.flights.lag_reported_ms = cache.now.unix_ms;
        cache.effects.run_on(cache.shards.all_cores(), |cache| cache.shards.observers.invalidate_clients());
    }
}

/// Asks for each template to be warmed when this server becomes able to store its items: after it has loaded its data,
/// and after a promotion.
fn warm(cache: &Cache) {
    for source in cache.flights.sources.iter().filter(|source| source.template.is_warmed && cache.pause.is_none()) {
        let is_able = (0..keyspace::SLOT_COUNT).step_by(SLOT_STEP).any(|slot| may_store(cache, slot));
        if !source.is_warm.swap(is_able, Ordering::Relaxed) && is_able {
            source.database.warm();
        }
    }
}

fn may_modify(cache: &Cache) -> bool {
    cache.shards.busy() == Busy::No && !cache.cluster.is_handing_over() && !cache.flights.is_closed
}

fn store_at_owner(cache: &mut Cache, flight: &Arc<Flight>) {
    match cache.shards.owner(flight.key().place.slot) {
        _ if flight.query.is_none() => {}
        owner if owner == cache.shards.core() => store(cache, flight),
        owner => send_event(cache, owner, OriginEvent::Store(Arc::clone(flight))),
    }
}

/// Sends an event to another core through the mesh, which, unlike the origin mailbox, wakes the receiver.
fn send_event(cache: &mut Cache, core: CoreId, event: OriginEvent) {
    cache.effects.run_on(CoreSet::only(core), move |cache| cache.flights.pending.push_back(event.clone()));
}

/// Stores the result of a flight, provided that a client could write its key now.
pub(crate) fn store(cache: &mut Cache, flight: &Arc<Flight>) {
    let may_store = may_store(cache, keyspace::slot(flight.key().bytes));
    cache.fills().store(flight, may_store);
}

/// True if a client could write the keys of a cluster slot now.
pub(super) fn may_store(cache: &Cache, slot: u16) -> bool {
    let is_paused = cache.pause.is_some() || cache.replication.is_stream_full;
    let is_frozen = cache.is_replica() || is_paused || cache.saves.is_loading();
    !is_frozen && cache.cluster.check_slot(&cache.settings, slot, false, true, false).is_ok()
}
