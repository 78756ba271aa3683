//! Records the change events that every core emits, and compares them with what the cores store.
//!
//! ```text
//! core 0 --events--+
//! core 1 --events--+--> items as they should be ---> check: each core has these, and no others
//! core 2 --events--+--> groups, by core -----------> no two cores disagree about the order of two groups
//! ```
//!
//! Replication and client tracking rely on these events: one that is missing or out of order would corrupt a replica or
//! leave a stale value in a client. This module therefore detects any change that has no event, including an eviction
//! or a flush.
//!
//! Absent on purpose: command semantics and replies, which `checker` verifies.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, MutexGuard};

use bytes::Bytes;
use cache::{Cache, Change, Class, CoreId, DATABASE_COUNT, Event, EventSource, Group, Keyspace, Recorder};

use crate::command::Key;
use crate::hashes::{self, Fields};
use crate::history::{By, History};
use crate::model::{State, Value};
use crate::trace;

/// A bug injected on purpose, to test that the checks detect it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Plant {
    /// Expiry and eviction produce no events.
    SilentRemovals,
    /// An invalidation overtakes the reply with the old value.
    SwappedInvalidation,
    /// Expiry produces no invalidation.
    LostExpiry,
    /// Some pub/sub messages are never delivered.
    SkippedMessage,
    /// The first core reports each flush late, after its next other event.
    LateFlushes,
    /// A write ends the hot key copies of its key only some turns after it was acknowledged.
    LateInvalidation,
    /// Clients send PING in place of PINION SYNC.
    PingForSync,
}

#[derive(Debug, Default)]
struct ChangeLogState {
    history: History,
    /// Keys that were evicted to an SSD, according to the events.
    evicted: BTreeSet<Key>,
    /// Evicted items go to an SSD.
    has_ssd: bool,
    /// For each core, the numbers of the groups (atomic sets of changes) that span several cores, in reported order.
    groups: Vec<Vec<u64>>,
    /// The flushes that `Plant::LateFlushes` is holding back: the database and the event's source.
    late: Vec<(u16, EventSource)>,
    fault: Option<String>,
}

/// The recorded events of all cores.
#[derive(Clone, Debug, Default)]
pub struct ChangeLog {
    book: Arc<Mutex<ChangeLogState>>,
}

impl ChangeLog {
    /// An empty record for `core_count` cores.
    pub fn new(core_count: usize, has_ssd: bool) -> ChangeLog {
        let groups = vec![Vec::new(); core_count];
        ChangeLog { book: Arc::new(Mutex::new(ChangeLogState { groups, has_ssd, ..ChangeLogState::default() })) }
    }

    fn book(&self) -> MutexGuard<'_, ChangeLogState> {
        self.book.lock().expect("the lock is not poisoned")
    }

    /// Runs `work` on the history so far.
    pub fn with_history<T>(&self, work: impl FnOnce(&mut History) -> T) -> T {
        work(&mut self.book().history)
    }

    /// True if an item has left memory for an SSD, and nothing has changed it since.
    pub fn is_evicted(&self, key: &Key) -> bool {
        self.book().evicted.contains(key)
    }

    /// Returns the recorder to attach to a core.
    pub fn recorder(&self, core: CoreId, plant: Option<Plant>) -> Recorder {
        let book = Arc::clone(&self.book);
        Box::new(move |event, origin| book.lock().expect("the lock is not poisoned").hear(core, event, origin, plant))
    }

    /// Returns what a core calls when its time changes within a turn. The rest of that turn counts as another one.
    pub fn time_recorder(&self) -> Box<dyn FnMut(u64) + Send> {
        let change_log = self.clone();
        Box::new(move |until_now_ms| {
            change_log.with_history(|history| {
                history.end_turn(until_now_ms);
                history.begin_turn();
            });
        })
    }

    /// Compares the events with the contents of `caches`, none of which may have its shards on loan. `times_ms` holds
    /// each core's current time.
    ///
    /// # Errors
    /// The first difference.
    pub fn check<'a>(&self, caches: impl Iterator<Item = &'a Cache>, times_ms: &[u64]) -> Result<(), String> {
        let mut book = self.book();
        if let Some(fault) = book.fault.take() {
            return Err(fault);
        }
        book.check_groups()?;
        let mut stored = 0;
        for cache in caches {
            for keyspace in (0..DATABASE_COUNT).map(|database| cache.shards.keyspace(database)) {
                stored += book.check_keyspace(cache, keyspace)?;
            }
        }
        let dbs = 0..DATABASE_COUNT as u8;
        let (mut least, mut most) = (0, 0);
        for key in dbs.flat_map(|db| book.history.of_db(db)) {
            let mut alive = times_ms.iter().map(|now_ms| book.history.latest(key).is_alive(*now_ms));
            // Evicted keys count only towards `most`: reading an item back from an SSD into memory emits no event.
            least += usize::from(!book.evicted.contains(key) && alive.clone().all(|is_alive| is_alive));
            most += usize::from(alive.any(|is_alive| is_alive));
        }
        if !(least..=most).contains(&stored) {
            return Err(format!("the cores store {stored} items, and the events imply {least} to {most}"));
        }
        Ok(())
    }
}

impl ChangeLogState {
    fn hear(&mut self, core: CoreId, event: &Event<'_>, origin: &EventSource, plant: Option<Plant>) {
        let is_departure = matches!(event, Event::Expired(_) | Event::Evicted(..));
        if plant == Some(Plant::SilentRemovals) && is_departure {
            return;
        }
        if plant == Some(Plant::LateFlushes) && core == CoreId(0) {
            if let Event::Flushed(keyspace) = event {
                return self.late.push((keyspace.0, *origin));
            }
            self.take_in(core, event, origin);
            for (keyspace, origin) in std::mem::take(&mut self.late) {
                self.take_in(core, &Event::Flushed(Keyspace(keyspace)), &origin);
            }
            return;
        }
        self.take_in(core, event, origin);
    }

    fn take_in(&mut self, core: CoreId, event: &Event<'_>, origin: &EventSource) {
        let Group { number, cores } = origin.group;
        if cores.len() > 1 {
            let told = &mut self.groups[core.index()];
            if told.last() != Some(&number) {
                told.push(number);
            }
        }
        match event {
            Event::Changed(change) => self.change(change, origin),
            Event::Expired(key) | Event::Lost(key) => self.depart(name(key)),
            Event::Evicted(key, _) => {
                let name = name(key);
                if *self.history.latest(&name) == State::Missing {
                    self.blame("evicted", key.bytes);
                } else if self.has_ssd {
                    self.evicted.insert(name);
                } else {
                    self.depart(name);
                }
            }
            Event::Flushed(keyspace) => {
                let db = keyspace.0 as u8;
                self.evicted.retain(|key| key.db != db);
                self.history.flush(db, origin.client, number);
            }
            Event::Swapped(_) => {}
        }
    }

    /// Records an expiry or eviction.
    fn depart(&mut self, key: Key) {
        trace::line(|| format!("    {} is gone at {}", trace::shown(&key.name), self.history.now() + 1));
        self.evicted.remove(&key);
        if *self.history.latest(&key) != State::Missing {
            self.history.change(key, State::Missing, By::Itself);
        }
    }

    fn change(&mut self, change: &Change<'_>, origin: &EventSource) {
        let key = change.key();
        let name = name(key);
        let before = self.history.latest(&name);
        let after = match (change, before) {
            (Change::Put { put, .. }, _) => {
                let held = if put.fields.class == Class::String { None } else { hashes::read(put.value.bytes()) };
                let text = || Value::Text(Bytes::copy_from_slice(put.value.bytes()));
                let value = held.map_or_else(text, |(kind, fields)| Value::Elements(kind, fields));
                State::Present { value, expires_at_ms: put.fields.expires_at_ms }
            }
            (Change::Edit { edit, .. }, _) => {
                let (mut fields, expires_at_ms) = match before {
                    State::Present { value: Value::Elements(kind, fields), expires_at_ms } if *kind == edit.kind => {
                        (fields.clone(), *expires_at_ms)
                    }
                    State::Present { .. } => return self.blame("edited as what it is not", key.bytes),
                    State::Missing => (Fields::new(), None),
                };
                hashes::edit(&mut fields, edit);
                if fields.is_empty() {
                    // The key is deleted with its last field, which is a separate event.
                    return;
                }
                State::Present { value: Value::Elements(edit.kind, fields), expires_at_ms }
            }
            (Change::SetCas { .. } | Change::Mark { .. } | Change::MarkEdited { .. }, _) => return,
            (Change::Remove { .. } | Change::Release { .. }, State::Present { .. }) => State::Missing,
            (Change::Remove { .. } | Change::Release { .. }, State::Missing) => {
                return self.blame("removed", key.bytes);
            }
            (Change::Write { .. } | Change::Expire { .. }, State::Missing) => return self.blame("edited", key.bytes),
            (Change::Write { at, bytes, .. }, State::Present { value, expires_at_ms }) => {
                let mut value = value.text().to_vec();
                value.resize(value.len().max(at + bytes.len()), 0);
                value[*at..at + bytes.len()].copy_from_slice(bytes);
                State::Present { value: Value::Text(Bytes::from(value)), expires_at_ms: *expires_at_ms }
            }
            (Change::Expire { at_ms, .. }, State::Present { value, .. }) => {
                State::Present { value: value.clone(), expires_at_ms: *at_ms }
            }
        };
        self.evicted.remove(&name);
        trace::line(|| {
            let (at, by, group) = (self.history.now() + 1, origin.client, origin.group.number);
            format!("    {} is {after} from {at} on, by client {by} in group {group}", trace::shown(key.bytes))
        });
        let by = match origin.client {
            // Client 0 is the server itself, for example when it removes a collection's expired elements.
            0 => By::Itself,
            id => By::Client { id, group: origin.group.number },
        };
        self.history.change(name, after, by);
    }

    /// Records a violation: an event for an item that was never stored.
    fn blame(&mut self, what: &str, key: &[u8]) {
        let fault = format!("{} was {what}, and no event had stored it", trace::shown(key));
        self.fault.get_or_insert(fault);
    }

    /// Checks the items of one keyspace on a core, and returns their number.
    fn check_keyspace(&self, cache: &Cache, keyspace: Keyspace) -> Result<usize, String> {
        let (shards, mut names) = (&cache.shards, Vec::new());
        if shards.len(keyspace) > 0 {
            let slots = shards.stats().into_iter().flat_map(|shard| shard.slots);
            slots.for_each(|slot| shards.scan_slot(keyspace, slot, usize::MAX, |key| names.push(key.to_vec())));
        }
        for key in &names {
            let found = shards.peek(&cache::Key { keyspace, place: shards.place(key), bytes: key });
            let found = found.map_or(State::Missing, |item| {
                let value = match hashes::held(&item) {
                    Some((kind, fields)) => Value::Elements(kind, fields),
                    None => Value::Text(Bytes::copy_from_slice(item.value.bytes())),
                };
                State::Present { value, expires_at_ms: item.record.expires_at_ms() }
            });
            let told = self.history.latest(&Key { db: keyspace.0 as u8, name: Bytes::copy_from_slice(key) });
            if found != *told {
                let (key, core) = (trace::shown(key), shards.core().0);
                return Err(format!("core {core} stores {found:.200?} for {key}, and the events imply {told:.200?}"));
            }
        }
        Ok(names.len())
    }

    /// Checks that no two cores report two groups in opposite order.
    fn check_groups(&mut self) -> Result<(), String> {
        for (first, second) in (0..self.groups.len()).flat_map(|a| (0..a).map(move |b| (b, a))) {
            let places: BTreeMap<u64, usize> =
                self.groups[first].iter().enumerate().map(|(at, group)| (*group, at)).collect();
            let shared: Vec<(usize, u64)> =
                self.groups[second].iter().filter_map(|group| Some((*places.get(group)?, *group))).collect();
            if let Some(pair) = shared.windows(2).find(|pair| pair[0].0 > pair[1].0) {
                let (early, late) = (pair[1].1, pair[0].1);
                return Err(format!("core {first} reports group {early} before {late}, and core {second} after it"));
            }
        }
        self.groups.iter_mut().for_each(Vec::clear);
        Ok(())
    }
}

fn name(key: &cache::Key<'_>) -> Key {
    Key { db: key.keyspace.0 as u8, name: Bytes::copy_from_slice(key.bytes) }
}
