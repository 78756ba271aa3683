//! Flights: a single fetch of a key's value, by a query or by a client with a lease, shared by all concurrent readers.
//!
//! Invariant: a flight completes exactly once, even if its query is dropped or its lease ends, and every watching core
//! is notified.

use std::fmt;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, OnceLock, PoisonError};

use bytes::Bytes;
use interface::CommandError;
use item::{Class, Fields, Fill, Key, KeyPlace, Keyspace, Marks, Tag};
use keyspace::{ItemCopy, Type};
use l1::Stored;

use crate::origins::{Dump, Mailbox, OriginEvent, Revision, Source};

/// Identifies a flight while a core watches it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct FlightId(usize);

/// A fetch in progress. It is shared because its lease moves with the key's shard, while the waiting requests stay on
/// their cores.
pub struct Flight {
    bytes: Box<[u8]>,
    keyspace: Keyspace,
    place: KeyPlace,
    /// `None` if a client fetches the value.
    pub(crate) query: Option<QueryState>,
    result: OnceLock<FlightResult>,
    is_claimed: AtomicBool,
    is_stored: AtomicBool,
    watchers: Mutex<Vec<Arc<Mailbox>>>,
}

/// The state of the key when its query was sent.
pub(crate) struct QueryState {
    pub source: Arc<Source>,
    pub fill: Fill,
    /// In monotonic microseconds.
    pub sent_us: u64,
    pub cas: u64,
    /// On an edge, the tag of the key's link.
    pub link_tag: Option<Tag>,
    /// The old item, if the query may confirm it or it may be served in place of a failure.
    pub old: Option<ItemCopy>,
    /// Until when `old` may be served if the query fails.
    pub fallback_until_ms: u64,
}

/// The result of a flight.
pub(crate) struct FlightResult {
    pub item: Result<Option<ItemCopy>, String>,
    /// Whether a write has deleted a value.
    pub written: Result<bool, String>,
    /// What to store with the result; `None` if it may not be cached.
    pub fill: Option<Fill>,
}

impl fmt::Debug for Flight {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Flight").field("place", &self.place).finish_non_exhaustive()
    }
}

impl Flight {
    pub(crate) fn new(key: &Key<'_>, query: Option<QueryState>) -> Arc<Flight> {
        let (bytes, keyspace, place) = (key.bytes.into(), key.keyspace, key.place);
        let (result, is_claimed, is_stored, watchers) = Default::default();
        Arc::new(Flight { bytes, keyspace, place, query, result, is_claimed, is_stored, watchers })
    }

    /// The id that `Queue::Origin` uses.
    pub fn id(&self) -> FlightId {
        FlightId(std::ptr::from_ref(self).addr())
    }

    pub(crate) fn key(&self) -> Key<'_> {
        Key { keyspace: self.keyspace, place: self.place, bytes: &self.bytes }
    }

    pub(crate) fn result(&self) -> Option<&FlightResult> {
        self.result.get()
    }

    pub(crate) fn has_completed(&self) -> bool {
        self.result().is_some()
    }

    /// True for the first caller only, which then stores the result.
    pub(crate) fn claim(&self) -> bool {
        !self.is_claimed.swap(true, Ordering::Relaxed)
    }

    pub(crate) fn is_claimed(&self) -> bool {
        self.is_claimed.load(Ordering::Relaxed)
    }

    /// Records that the result has replaced whatever its key had.
    pub(crate) fn note_stored(&self) {
        self.is_stored.store(true, Ordering::Release);
    }

    pub(crate) fn is_stored(&self) -> bool {
        self.is_stored.load(Ordering::Acquire)
    }

    /// The error for clients that is made of `why`.
    pub(crate) fn error(&self, why: &str) -> CommandError {
        self.query.as_ref().expect("only a query fails").source.error(why)
    }

    /// Posts to `mailbox` when the flight completes, or immediately if it already has.
    pub(crate) fn watch(self: &Arc<Flight>, mailbox: &Arc<Mailbox>) {
        self.watchers.lock().unwrap_or_else(PoisonError::into_inner).push(Arc::clone(mailbox));
        if self.has_completed() {
            self.notify_watchers();
        }
    }

    fn complete(self: &Arc<Flight>, result: impl FnOnce() -> FlightResult) {
        self.result.get_or_init(result);
        self.notify_watchers();
    }

    fn notify_watchers(self: &Arc<Flight>) {
        let watchers = std::mem::take(&mut *self.watchers.lock().unwrap_or_else(PoisonError::into_inner));
        watchers.iter().for_each(|mailbox| mailbox.post(OriginEvent::Completed(Arc::clone(self))));
    }
}

/// The holder of a key's lease.
pub(crate) struct LeaseHolder(pub Arc<Flight>);

impl LeaseHolder {
    /// A holder for a client that fetches the value itself.
    pub fn client(key: &Key<'_>) -> LeaseHolder {
        LeaseHolder(Flight::new(key, None))
    }

    /// Completes a client's flight with the key's current item.
    pub fn deliver(&self, item: impl FnOnce() -> Option<ItemCopy>) {
        // Only complete the flight if a request is waiting for it, which shows as an extra reference.
        if self.0.query.is_none() && Arc::strong_count(&self.0) > 1 {
            self.0.complete(|| FlightResult { item: Ok(item()), written: Ok(false), fill: None });
        }
    }
}

impl Drop for LeaseHolder {
    fn drop(&mut self) {
        self.deliver(|| None);
    }
}

/// The value of a row.
#[derive(Clone, Debug)]
pub enum RowValue {
    /// One column.
    String(Vec<u8>),
    /// Distinct column names with their values.
    Hash(Vec<(Vec<u8>, Vec<u8>)>),
    /// The value that was cached with the revision `Query::cached`.
    Unchanged,
    /// An item of another cache.
    Dump(Dump),
}

/// The row or the object of a key.
#[derive(Clone, Debug)]
pub struct Row {
    /// Its value.
    pub value: RowValue,
    /// Its version, if it has one.
    pub version: Option<u64>,
    /// Set for an object.
    pub revision: Option<Revision>,
}

/// The outcome of a query. Error texts are shown to clients.
#[derive(Clone, Debug)]
pub struct Fetched {
    /// The key's row, after the write if there was one.
    pub row: Result<Option<Row>, String>,
    /// The result of the write; `Ok` if there was none.
    pub written: Result<(), String>,
    /// The write has deleted a value that existed.
    pub has_deleted: bool,
    /// How long the query took.
    pub took_us: u32,
    /// False if changes to the row would not be reported for this key.
    pub is_cacheable: bool,
    /// The Unix time at which the row is known to have been current, if that may be before the query was sent.
    pub current_at_ms: Option<u64>,
}

/// A change that is written through to the origin.
#[derive(Clone, Debug)]
pub enum Write {
    /// Stores a value.
    Set {
        /// The value.
        value: Vec<u8>,
        /// The end of the command's TTL, in Unix milliseconds.
        expires_at_ms: Option<u64>,
        /// Its memcached flags, which are 0 except on an edge.
        flags: u32,
    },
    /// Deletes the value. Only for `Writes::Objects`.
    Delete,
}

/// A database query for one key.
pub struct Query {
    pub(crate) flight: Arc<Flight>,
    /// A change to make before the row is read.
    pub write: Option<Write>,
    /// The revision that was cached when the query began. It may be outdated.
    pub cached: Option<Revision>,
    /// The next query writes another key, and either both writes take effect or neither.
    pub joins_next: bool,
}

impl Query {
    /// The key.
    pub fn key(&self) -> &[u8] {
        &self.flight.bytes
    }

    /// Completes the query, from any thread.
    pub fn answer(self, fetched: Fetched) {
        let Fetched { row, written, has_deleted, took_us, is_cacheable, current_at_ms } = fetched;
        let sent = self.state().fill;
        let fill = Fill { took_us, read_ms: sent.read_ms.min(current_at_ms.unwrap_or(u64::MAX)), ..sent };
        let item = row.and_then(|row| row.map_or(Ok(None), |row| self.item_of(row, fill)));
        let written = written.map(|()| has_deleted);
        self.flight.complete(|| FlightResult { item, written, fill: is_cacheable.then_some(fill) });
    }

    pub(crate) fn source(&self) -> &Arc<Source> {
        &self.state().source
    }

    fn state(&self) -> &QueryState {
        self.flight.query.as_ref().expect("the flight of a query has its state")
    }

    fn item_of(&self, row: Row, fill: Fill) -> Result<Option<ItemCopy>, String> {
        let (query, source, key) = (self.state(), self.source(), self.flight.key());
        let expires_at_ms = row.revision.as_ref().and_then(|revision| revision.expires_at_ms);
        let deadline_ms = expires_at_ms.unwrap_or_else(|| source.template.deadline_ms(fill.read_ms, key.place.slot));
        let (revision, mut block) = (&row.revision.as_ref().map(Revision::encode).unwrap_or_default(), Vec::new());
        let tags = &[&source.tags, query.link_tag.as_slice()].concat();
        let marks = Marks { version: row.version, tags, fill: Some(fill), revision, ..Marks::default() };
        let block = marks.write(&mut block);
        let fields = Fields { block, cas: Some(query.cas), ..Fields::until(Some(deadline_ms)) };
        // The shard may keep the allocation but accounts only for its length, so release the spare capacity.
        let exact = |bytes: Vec<u8>| Bytes::from(bytes.into_boxed_slice());
        let (class, bytes) = match row.value {
            RowValue::String(bytes) => (Class::String, exact(bytes)),
            RowValue::Unchanged => {
                // The old buffer may be charged as a removed value, and must then not return to the store.
                let old = query.old.as_ref().expect("only a cached value is confirmed");
                (Class::String, exact(old.item().value.bytes().into()))
            }
            RowValue::Hash(fields) if fields.is_empty() => return Ok(None),
            RowValue::Dump(dump) => return dump.item(&key, fields, fill.read_ms),
            RowValue::Hash(fields) => {
                let fields = fields.iter().map(|(name, value)| (&name[..], &value[..], None));
                (Class::Packed, exact(keyspace::pack(Type::Hash, fields)))
            }
        };
        Ok(Some(ItemCopy::new(&key, Stored::Large(&bytes), Fields { class, ..fields })))
    }
}

impl Drop for Query {
    fn drop(&mut self) {
        const STOPPED: &str = "the database client has stopped";
        if !self.flight.has_completed() {
            self.flight.complete(|| FlightResult {
                item: Err(STOPPED.to_owned()),
                written: Err(STOPPED.to_owned()),
                fill: None,
            });
        }
    }
}
