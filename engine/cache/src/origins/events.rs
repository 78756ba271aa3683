//! Events from other threads about flights and changed rows. A core reads them at the start of a tick.
//!
//! Invariant: an event for a key is passed on until it reaches the key's owner, even while shards move.

use std::collections::VecDeque;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, PoisonError, Weak};

use cluster::Classes;
use hashbrown::HashMap;
use interface::CommandError;
use interface::time::Now;
use item::{KEY_BYTES_MAX, Tag};
use protocol::Arg;

use crate::origins::heat::Heat;
use crate::origins::{Flight, FlightId, Origins, Query, Source};
use crate::session::{ClientIndex, Clients};
use crate::verbs;

/// How long a request waits for another client, which holds the key's lease, to supply the value, in microseconds. This
/// also bounds how long a closed connection is kept for such a request's reply.
const LEASE_WAIT_US: u64 = 1_000_000;

#[derive(Clone)]
pub(crate) enum OriginEvent {
    /// A flight has completed; sent to the cores that watch it.
    Completed(Arc<Flight>),
    /// A flight's result is to be stored; sent to the owner of its key.
    Store(Arc<Flight>),
    Keys(KeyEvent),
    /// The items of the template or the link with this tag are invalid; sent to all cores.
    Flushed(Tag),
    /// Keys that may be read soon; sent to their owners.
    Predicted(Arc<[keyspace::successors::Prediction]>),
}

/// Keys that the database has reported.
#[derive(Clone)]
pub(crate) struct KeyEvent {
    pub batch: Arc<Batch>,
    /// The keys of the batch that this event covers.
    pub indexes: Vec<usize>,
    pub action: KeyAction,
}

#[derive(Clone)]
pub(crate) enum KeyAction {
    /// Their rows have changed.
    Invalidate,
    /// The key keeps its item only if this flight has replaced it.
    EndRefetch(Arc<Flight>),
    Warm,
}

pub(crate) struct Batch {
    pub keys: Vec<Vec<u8>>,
    pub left: AtomicUsize,
    pub applied: Mutex<Option<Box<dyn FnOnce() + Send>>>,
}

impl KeyEvent {
    pub fn new(mut keys: Vec<Vec<u8>>, action: KeyAction, applied: Option<Box<dyn FnOnce() + Send>>) -> KeyEvent {
        keys.retain(|key| key.len() <= KEY_BYTES_MAX);
        keys.sort_unstable();
        keys.dedup();
        let (indexes, left) = ((0..keys.len()).collect(), keys.len().into());
        KeyEvent { batch: Arc::new(Batch { keys, left, applied: Mutex::new(applied) }), indexes, action }
    }
}

/// The event queue of one core. Any thread may post; the core takes the lock only when the flag is set.
#[derive(Default)]
pub(crate) struct Mailbox {
    pub has_events: AtomicBool,
    events: Mutex<VecDeque<OriginEvent>>,
}

impl Mailbox {
    pub fn post(&self, event: OriginEvent) {
        self.events.lock().unwrap_or_else(PoisonError::into_inner).push_back(event);
        self.has_events.store(true, Ordering::Release);
    }

    pub fn take_into(&self, events: &mut VecDeque<OriginEvent>) {
        if self.has_events.load(Ordering::Relaxed) && self.has_events.swap(false, Ordering::Acquire) {
            events.append(&mut self.events.lock().unwrap_or_else(PoisonError::into_inner));
        }
    }
}

/// One core's origins and the flights that it watches.
#[derive(Default)]
pub struct Flights {
    pub(crate) origins: Option<Arc<Origins>>,
    /// The templates as of `revision`. An index into them holds only until the next event is handled.
    pub sources: Arc<[Arc<Source>]>,
    /// For each template, the consistency classes of its home.
    pub(crate) home_classes: Vec<Classes>,
    pub(crate) revision: u64,
    /// There are templates, or there have been.
    pub(crate) has_origins: bool,
    pub(crate) heat: Heat,
    pub(crate) reads: crate::persistence::ReadSample,
    /// The changes that wait for a hot key's new value, each until a time in monotonic microseconds.
    pub(crate) refetches: VecDeque<(u64, KeyEvent)>,
    pub(crate) mailbox: Arc<Mailbox>,
    pub(crate) pending: VecDeque<OriginEvent>,
    pub(crate) watched: HashMap<FlightId, Arc<Flight>>,
    /// The watched flights in which a client, not a database query, fetches the value. Each has the time at which
    /// waiting for it ends, in monotonic microseconds.
    pub(crate) client_flights: VecDeque<(u64, Weak<Flight>)>,
    /// When the core last began to watch a flight, in monotonic microseconds.
    pub(crate) watched_us: u64,
    /// A job is waiting for a flight.
    pub(crate) has_jobs: bool,
    /// The queries started in this tick.
    pub(crate) queries: Vec<Query>,
    /// When tracking clients were last invalidated because of change lag, in Unix milliseconds.
    pub(crate) lag_reported_ms: u64,
    /// The SSD tiers are closed and would miss invalidations, so events are no longer applied.
    pub(crate) is_closed: bool,
}

/// The Redis database number in which keys are matched against origin templates.
pub(crate) const DATABASE: usize = verbs::DATABASE;

impl Flights {
    /// True if `Cache::poll_origins`, `Cache::origin_poll_us` and `send_queries` need to be called.
    #[inline]
    pub fn is_active(&self) -> bool {
        self.has_origins | !self.watched.is_empty() | !self.pending.is_empty()
    }

    /// The memory of the objects that are on their way from or to any origin, in bytes.
    pub(crate) fn fetching_bytes(&self) -> usize {
        self.sources.iter().map(|source| source.database.held_bytes()).sum()
    }

    /// True if some keys come from an origin.
    pub fn has_sources(&self) -> bool {
        !self.sources.is_empty()
    }

    /// Subscribes this core to the completion of a flight.
    pub(crate) fn watch(&mut self, now: Now, flight: &Arc<Flight>) -> FlightId {
        let Flights { watched, client_flights, watched_us, mailbox, .. } = self;
        watched.entry(flight.id()).or_insert_with(|| {
            *watched_us = now.mono_us;
            flight.watch(mailbox);
            client_flights
                .extend(flight.query.is_none().then(|| (*watched_us + LEASE_WAIT_US, Arc::downgrade(flight))));
            Arc::clone(flight)
        });
        flight.id()
    }

    /// A watched flight, by id.
    pub(crate) fn get(&self, id: FlightId) -> Arc<Flight> {
        Arc::clone(&self.watched[&id])
    }

    /// Sends this tick's queries to the database. Also call it before shards go to another core, so that the database
    /// gets the writes of a key in the order of their leases.
    pub fn send_queries(&mut self) {
        while let Some(source) = self.queries.first().map(|query| Arc::clone(query.source())) {
            source.database.send(self.queries.extract_if(.., |query| Arc::ptr_eq(query.source(), &source)).collect());
        }
    }

    /// Starts a new term, because this node has gained slots.
    pub(crate) fn note_gained_slots(&self) {
        self.origins.iter().for_each(|origins| origins.tenure.note_gained_slots());
    }

    /// Records whether this server is a replica.
    pub(crate) fn note_role(&self, is_replica: bool) {
        self.origins.iter().for_each(|origins| origins.tenure.set_primary(!is_replica));
    }

    pub(crate) fn source(&self, template: usize) -> &Source {
        &self.sources[template]
    }

    /// The template that matches a key.
    #[inline]
    pub(crate) fn find(&self, key: &[u8]) -> Option<usize> {
        self.sources.iter().position(|source| source.template.matches(key))
    }

    /// The template that matches a key in the client's database.
    pub(crate) fn template_of(&self, clients: &Clients, client: ClientIndex, key: &[u8]) -> Option<usize> {
        let template = self.find(key)?;
        (clients.get(client).database() == DATABASE && key.len() <= KEY_BYTES_MAX).then_some(template)
    }

    /// True if a template matches a key in the client's database.
    pub(crate) fn has_origin(&self, clients: &Clients, client: ClientIndex, key: &[u8]) -> bool {
        self.template_of(clients, client, key).is_some()
    }

    /// True if any argument matches a template.
    pub(crate) fn may_name_origin(&self, args: &[Arg<'_>]) -> bool {
        !self.sources.is_empty() && args.iter().any(|arg| self.find(arg.bytes()).is_some())
    }
}

impl Source {
    pub(crate) fn error(&self, why: &str) -> CommandError {
        CommandError::new(format!("ORIGIN {}: {}", self.name(), why.replace(['\r', '\n'], " ")))
    }
}
