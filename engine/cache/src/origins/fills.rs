//! Fills: deciding whether a cached origin key is fresh enough, querying the origin, and storing the result.
//!
//! Invariant: a result is stored only if its query still holds the key's lease, and the template's stamp has not
//! changed since the query was sent. The stamp identifies the template's configuration and change feed; changing it
//! invalidates all earlier results.

use std::sync::Arc;

use cluster::Classes;
use interface::time::Now;
use item::{Fill, Key};
use keyspace::{Change, ItemCopy, Shards, TOMBSTONE_MS};
use l1::{Put, Stored, Value};

use crate::origins::{Count, Flight, Flights, LeaseHolder, Query, QueryState, Revision, Source, Write};

/// How long a failed query's error is returned for its key before the query is retried.
const RETRY_MS: u64 = 100;
/// An item whose read time is further in the future than this is treated as invalid, because the clock must have
/// jumped.
const SKEW_MS_MAX: u64 = 1000;
/// Set in an edge's CAS numbers, so that none of them matches at its home.
const EDGE_CAS: u64 = 1 << 62;

/// The state of a key in the cache.
#[derive(Clone, Copy)]
enum Freshness {
    Fresh,
    /// Fresh, but selected for an early refresh.
    Due,
    /// Served while it is being refreshed.
    Stale,
    /// Served only if the query fails.
    Fallback,
    /// The database is known to have no such row, until this Unix time in milliseconds.
    Absent(u64),
    Nothing,
}

/// What a key's item or query is checked against.
#[derive(Clone, Copy)]
struct Trust {
    stamp: u64,
    /// Until when everything with that stamp is within the allowed lag, in Unix milliseconds.
    until_ms: u64,
    /// How long a query's result is within the allowed lag without that, in milliseconds.
    lag_ms: u64,
    /// The key has a consistency class, which `stale-if-error-s` does not override.
    has_class: bool,
    is_edge: bool,
}

impl Trust {
    /// Until when a value that was read at `read_ms` is within the allowed lag. An edge does not count on the time of
    /// the read, which is on a clock that can jump.
    fn until_ms(self, read_ms: u64) -> u64 {
        if self.is_edge { self.until_ms } else { self.until_ms.max(read_ms.saturating_add(self.lag_ms)) }
    }

    /// Until when an item may be served in place of a failed query.
    fn fallback_until_ms(self, source: &Source, key: &Key<'_>, fill: Fill) -> u64 {
        let fresh_until_ms = source.template.fresh_until_ms(fill.read_ms, key.place.slot);
        let until_ms =
            fresh_until_ms.min(self.until_ms(fill.read_ms)).saturating_add(source.template.stale_if_error_ms);
        if self.has_class { 0 } else { until_ms }
    }
}

/// The parts of a core's state that are needed to fill origin keys from the database.
pub(crate) struct Fills<'a> {
    pub flights: &'a mut Flights,
    pub shards: &'a mut Shards,
    pub now: Now,
    pub is_replica: bool,
}

impl Fills<'_> {
    /// Checks an origin key before a read. Returns the flight to wait for, or `None` if the cached state can be served.
    pub(crate) fn look_up(&mut self, template: usize, key: &Key<'_>) -> Option<Arc<Flight>> {
        let (count, flight) = self.decide(template, key);
        self.flights.source(template).count(self.shards.core(), count);
        if self.flights.source(template).template.refetches {
            self.flights.heat.note_read(key.place.hash, self.now.unix_ms);
        }
        self.flights.reads.note(key.bytes);
        flight
    }

    /// Like `look_up`, but returns the counter to increment instead of incrementing it.
    pub(crate) fn decide(&mut self, template: usize, key: &Key<'_>) -> (Count, Option<Arc<Flight>>) {
        let freshness = self.freshness_of(template, key);
        let count = match freshness {
            Freshness::Fresh => return (Count::Hit, None),
            Freshness::Absent(until_ms) => {
                self.shards.untrack_key(key);
                self.shards.track_until(key, until_ms);
                return (Count::NegativeHit, None);
            }
            Freshness::Due => Count::Hit,
            Freshness::Stale | Freshness::Fallback => Count::StaleHit,
            Freshness::Nothing => Count::Miss,
        };
        // While changes lag, a query that has taken longer than the allowed lag may return too old a row.
        let (source, trust) = (self.flights.source(template), self.trust(template, key));
        let is_trusted = |query: &QueryState| {
            self.now.unix_ms < trust.until_ms || self.now.mono_us.saturating_sub(query.sent_us) / 1000 < trust.lag_ms
        };
        let current = self.flight_of(source, key).filter(|flight| flight.query.as_ref().is_some_and(is_trusted));
        let has_failed = current.as_ref().and_then(|flight| flight.result()).is_some_and(|it| it.item.is_err());
        let stands_in =
            matches!(freshness, Freshness::Fallback) && (has_failed || self.flights.source(template).is_failing());
        if !stands_in && !matches!(freshness, Freshness::Due | Freshness::Stale) {
            return (Count::Miss, Some(current.unwrap_or_else(|| self.begin_query(template, key, None))));
        }
        // A replica stores no fills; its primary refreshes the key.
        if current.is_none() && (stands_in || !self.is_replica) {
            self.flights.source(template).count(self.shards.core(), Count::Refresh);
            self.begin_query(template, key, None);
        }
        (count, None)
    }

    /// True if a key has a fresh item, and no query for it is in progress.
    pub(crate) fn is_settled(&mut self, template: usize, key: &Key<'_>) -> bool {
        matches!(self.freshness_of(template, key), Freshness::Fresh | Freshness::Due)
            && self.flight_of(self.flights.source(template), key).is_none()
    }

    /// True if a read of a key would start a query whose result can be cached, and the origin is not failing.
    pub(crate) fn needs_query(&mut self, template: usize, key: &Key<'_>) -> bool {
        matches!(self.freshness_of(template, key), Freshness::Nothing | Freshness::Fallback)
            && self.flight_of(self.flights.source(template), key).is_none()
            && !self.flights.source(template).is_failing()
            && !self.is_strict(key)
    }

    #[inline]
    fn trust(&self, template: usize, key: &Key<'_>) -> Trust {
        let source = self.flights.source(template);
        let lag_ms = source.template.lag_ms_max.unwrap_or(u64::MAX);
        let Some(home) = &source.home else {
            let (stamp, until_ms) = (source.stamp(), source.trusted_until_ms(0));
            return Trust { stamp, until_ms, lag_ms, has_class: false, is_edge: false };
        };
        let (stamp, confirmed_us) = home.proof(self.shards.slot_map().slot_at(key.place.slot));
        let class_ms = self.flights.home_classes[template].bound_ms(key.bytes);
        let lag_ms = class_ms.map_or(lag_ms, |ms| ms.min(lag_ms));
        let age_ms = self.now.mono_us.saturating_sub(confirmed_us).div_ceil(1000);
        let until_ms = (self.now.unix_ms + lag_ms).saturating_sub(age_ms);
        Trust { stamp, until_ms, lag_ms, has_class: class_ms.is_some(), is_edge: true }
    }

    /// True if a key's class forbids a copy.
    fn is_strict(&self, key: &Key<'_>) -> bool {
        let class_of = |template: usize| self.flights.home_classes[template].bound_ms(key.bytes);
        self.flights.find(key.bytes).and_then(class_of) == Some(Classes::STRICT)
    }

    fn freshness_of(&mut self, template: usize, key: &Key<'_>) -> Freshness {
        let (source, now_ms, trust) = (self.flights.source(template), self.now.unix_ms, self.trust(template, key));
        let Some(item) = self.shards.peek(key) else {
            let fill = self.shards.absence(key, &source.tags).filter(|fill| self.is_valid(trust, *fill));
            let until_ms =
                |Fill { read_ms, .. }| trust.until_ms(read_ms).min(read_ms + source.template.negative_ttl_ms);
            return fill
                .map(until_ms)
                .filter(|until_ms| now_ms < *until_ms)
                .map_or(Freshness::Nothing, Freshness::Absent);
        };
        let item::Marks { fill, is_stale, revision, .. } = item.record.marks();
        // An object's TTL holds even if a client has changed that of the item.
        let end_ms = Revision::end_ms(revision);
        let fill = fill.filter(|fill| self.is_valid(trust, *fill) && now_ms < end_ms);
        let Some(fill) = fill else { return Freshness::Nothing };
        let fresh_until_ms = source.template.fresh_until_ms(fill.read_ms, key.place.slot);
        // Only a read refreshes the item, and a client that has cached it sends none.
        self.shards.track_until(key, fresh_until_ms.min(end_ms));
        let usable_until_ms = fresh_until_ms.saturating_add(source.template.stale_while_revalidate_ms);
        if now_ms >= usable_until_ms.min(trust.until_ms(fill.read_ms)) {
            let until_ms = trust.fallback_until_ms(source, key, fill);
            return if now_ms < until_ms { Freshness::Fallback } else { Freshness::Nothing };
        }
        if now_ms >= fresh_until_ms || is_stale {
            return Freshness::Stale;
        }
        let draw = || (self.shards.random_below(1 << 40) + 1) as f64 / (1_u64 << 40) as f64;
        if source.template.is_due(fill, fresh_until_ms - now_ms, draw) { Freshness::Due } else { Freshness::Fresh }
    }

    /// True if an item that was read from the database with this `fill` record is still valid: it has the template's
    /// current stamp, and a plausible read time. A replica takes any stamp that its primary has trusted, because that
    /// propagates invalidations, except on an edge, whose bound the replication lag would break.
    fn is_valid(&self, trust: Trust, fill: Fill) -> bool {
        (fill.stamp == trust.stamp || self.is_replica && fill.stamp != 0 && !trust.is_edge)
            && fill.read_ms <= self.now.unix_ms + SKEW_MS_MAX
    }

    /// The query that holds a key's lease.
    fn flight_of(&self, source: &Source, key: &Key<'_>) -> Option<Arc<Flight>> {
        let LeaseHolder(flight) = self.shards.lease(key, &source.tags)?.holder.downcast_ref()?;
        let slot = || self.shards.slot_map().slot_at(key.place.slot);
        let stamp = source.home.as_ref().map_or_else(|| source.stamp(), |home| home.proof(slot()).0);
        (flight.query.as_ref()?.fill.stamp == stamp).then(|| Arc::clone(flight))
    }

    /// Writes values to the database in one transaction, and reads their rows back. Returns the flight that completes
    /// last. The keys must be distinct.
    pub(crate) fn write(&mut self, template: usize, pairs: &[(Key<'_>, &[u8])]) -> Option<Arc<Flight>> {
        let mut last = None;
        for (index, (key, value)) in pairs.iter().enumerate() {
            let write = Write::Set { value: value.to_vec(), expires_at_ms: None, flags: 0 };
            last = Some(self.begin_query(template, key, Some(write)));
            self.flights.queries.last_mut()?.joins_next = index + 1 < pairs.len();
        }
        last
    }

    /// Queries the database for a key, after writing `write` if it is given. The query takes the key's lease.
    pub(crate) fn begin_query(&mut self, template: usize, key: &Key<'_>, write: Option<Write>) -> Arc<Flight> {
        let cached = self.shards.peek_stored(key).and_then(|item| Revision::decode(item.record.marks().revision));
        if write.is_some() {
            self.shards.invalidate(key);
        }
        let (source, now_ms, trust) = (self.flights.source(template), self.now.unix_ms, self.trust(template, key));
        let may_fall_back = source.template.stale_if_error_ms > 0;
        let item = self.shards.peek(key).filter(|_| may_fall_back || cached.is_some());
        let marks = item.as_ref().map(|item| item.record.marks()).unwrap_or_default();
        let fallback_until_ms = match marks.fill.filter(|fill| may_fall_back && self.is_valid(trust, *fill)) {
            Some(fill) => trust.fallback_until_ms(source, key, fill).min(Revision::end_ms(marks.revision)),
            None => 0,
        };
        let old = item.map(|item| ItemCopy::new(key, item.value, item.record.fields()));
        let fill = Fill { stamp: trust.stamp, read_ms: now_ms, took_us: 0 };
        let (source, cas) = (Arc::clone(&self.flights.sources[template]), self.shards.next_cas(key.place.slot));
        let (sent_us, slot) = (self.now.mono_us, self.shards.slot_map().slot_at(key.place.slot));
        let link_tag = source.home.as_ref().map(|home| home.tag(home.link_of(slot)));
        let cas = if trust.is_edge { cas | EDGE_CAS } else { cas };
        let flight =
            Flight::new(key, Some(QueryState { source, fill, sent_us, cas, link_tag, old, fallback_until_ms }));
        self.shards.grant_lease(key, now_ms + TOMBSTONE_MS, Box::new(LeaseHolder(Arc::clone(&flight))));
        self.flights.watch(self.now, &flight);
        self.flights.queries.push(Query { flight: Arc::clone(&flight), write, cached, joins_next: false });
        flight
    }

    /// Stores a query's result, unless the key was invalidated in the meantime or `may_store` is false. The key's shard
    /// must be here.
    pub(crate) fn store(&mut self, flight: &Arc<Flight>, may_store: bool) {
        let (Some(query), Some(result), key) = (&flight.query, flight.result(), flight.key()) else { return };
        if !flight.claim() {
            return;
        }
        let source = &query.source;
        if self.flight_of(source, &key).is_none_or(|current| current.id() != flight.id()) {
            // The result is outdated. If a ban or a new stamp caused that, this flight still holds the lease, so end it
            // to free the fetched value.
            self.shards.end_lease_if(&key, |lease| {
                lease.holder.downcast_ref().is_some_and(|LeaseHolder(it)| it.id() == flight.id())
            });
            return source.count(self.shards.core(), Count::VoidFill);
        }
        let Ok(item) = &result.item else {
            self.shards.grant_lease(&key, self.now.unix_ms + RETRY_MS, Box::new(LeaseHolder(Arc::clone(flight))));
            return;
        };
        self.shards.end_lease_if(&key, |_| true);
        let Some(fill) = result.fill.filter(|_| may_store && !source.is_retired() && !self.is_strict(&key)) else {
            return source.count(self.shards.core(), Count::VoidFill);
        };
        source.count(self.shards.core(), Count::Fill);
        let stored = item.as_ref().map(ItemCopy::item).map(|item| {
            let value = match item.value {
                Stored::Large(bytes) => Value::Large(bytes.clone()),
                Stored::Inline(_) | Stored::Object(_) => Value::Inline(item.value.bytes()),
            };
            if value.len() as u64 > self.shards.memory().value_bytes_max() {
                source.count(self.shards.core(), Count::OversizedFill);
            }
            self.shards.commit_as_server(Change::Put { key, put: Put { value, fields: item.record.fields() } })
        });
        if stored != Some(Ok(true)) {
            // The row is missing or could not be stored. Remove any old item, because the waiting clients have seen the
            // newer state. A removal needs no memory.
            let _ = self.shards.commit_as_server(Change::Remove { key });
        }
        if item.is_none() {
            self.shards.note_absence(&key, fill, fill.read_ms + source.template.negative_ttl_ms);
        }
        flight.note_stored();
    }

    /// Adds a query's result as a temporary copy that reads see until `Shards::end_substitutes`, unless the cached item
    /// can be served.
    pub(crate) fn substitute(&mut self, flight: &Flight) {
        if let (Some(template), Some(Ok(item))) =
            (self.flights.find(flight.key().bytes), flight.result().map(|it| &it.item))
            && matches!(self.freshness_of(template, &flight.key()), Freshness::Fallback | Freshness::Nothing)
        {
            self.shards.add_substitute(&flight.key(), item.clone());
        }
    }
}
