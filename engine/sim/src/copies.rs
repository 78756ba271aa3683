//! Checks that a snapshot holds the state of all keys at a single moment of the turn in which it began.
//!
//! ```text
//!   cores --pieces, in any order--> buffer --complete--> decode --> does it match the history at some moment?
//! ```
//!
//! Keys that have expired since that moment, or that are only on an SSD, may be missing from the snapshot.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};

use cache::rdb::{self, Encoder, FileEntry, FileParser, Loaded, Piece};
use cache::{DATABASE_COUNT, SaveState};
use reactor::{BACKLOG_BYTES, Core, SnapshotSink};

use crate::command::Key;
use crate::follower::Follower;
use crate::hashes;
use crate::history::{History, Moment};
use crate::model::{State, Value};
use crate::trace;

/// Shorter than the longest hang of a simulated disk that ends by itself.
const SSD_TIMEOUT_US: u64 = 200_000;

/// The pieces that the cores have produced for a snapshot.
#[derive(Debug, Default)]
struct SnapshotBuffer {
    number: u64,
    pieces: Vec<Piece>,
    /// Cores whose part is complete.
    complete: usize,
    /// The simulated disk is applying backpressure.
    is_behind: bool,
    /// The last snapshot's number, and the moments between which it began.
    begun: (u64, Moment, Moment),
    /// The latest time since then. The clock can step back after a key has expired.
    latest_ms: u64,
}

/// The snapshot sink of all cores.
#[derive(Clone, Default)]
pub struct Copies {
    snapshot_buffer: Arc<Mutex<SnapshotBuffer>>,
    core_count: usize,
    /// The snapshots that have failed because an SSD hung.
    timeouts: Arc<AtomicU64>,
    /// The snapshot state shared with the cores.
    pub saves: SaveState,
    /// A replica that loads a snapshot and applies the stream after it.
    pub follower: Follower,
}

impl Copies {
    /// Creates the sink for `core_count` cores, with a replica if `is_followed`.
    pub fn new(core_count: usize, is_followed: bool) -> Copies {
        Copies { core_count, follower: Follower::new(is_followed), ..Copies::default() }
    }

    fn snapshot_buffer(&self) -> MutexGuard<'_, SnapshotBuffer> {
        self.snapshot_buffer.lock().expect("the lock is not poisoned")
    }

    /// Attaches a core, with small steps so that a snapshot spans many ticks.
    pub fn equip(&self, node: &mut Core) {
        node.saver.sink = Some(Box::new(self.clone()));
        node.saver.items_per_tick = 2;
        node.saver.ssd_timeout_us = SSD_TIMEOUT_US;
        self.follower.equip(node);
    }

    /// The number of snapshots that have timed out on an SSD since the last call.
    pub fn take_timeouts(&self) -> u64 {
        self.timeouts.swap(0, Ordering::Relaxed)
    }

    /// Applies or lifts backpressure.
    pub fn set_behind(&self, is_behind: bool) {
        self.snapshot_buffer().is_behind = is_behind;
    }

    /// Notes whether a snapshot began in this turn. If one has completed, checks it and returns its number and pieces.
    ///
    /// # Errors
    /// The snapshot matches no moment of the history.
    pub fn look(
        &self,
        history: &History,
        turn: Moment,
        now_ms: u64,
        forgets: bool,
    ) -> Result<Option<(u64, Vec<Piece>)>, String> {
        if let Some(number) = self.saves.current()
            && number != self.snapshot_buffer().begun.0
        {
            self.snapshot_buffer().begun = (number, turn, history.now());
            self.snapshot_buffer().latest_ms = now_ms;
            trace::line(|| format!("snapshot {number} begins"));
        }
        let latest_ms = self.snapshot_buffer().latest_ms.max(now_ms);
        self.snapshot_buffer().latest_ms = latest_ms;
        let (begun, from, to) = self.snapshot_buffer().begun;
        let Some((number, pieces)) = self.take() else { return Ok(None) };
        if number != begun {
            return Err(format!("snapshot {number} is complete, and {begun} was in progress"));
        }
        check(history, &pieces, (from, to), latest_ms, forgets)?;
        self.saves.ended(number, Ok(()), now_ms / 1000);
        Ok(Some((number, pieces)))
    }

    /// Takes the last snapshot, if it is complete.
    fn take(&self) -> Option<(u64, Vec<Piece>)> {
        let mut snapshot_buffer = self.snapshot_buffer();
        if snapshot_buffer.complete < self.core_count {
            return None;
        }
        snapshot_buffer.complete = 0;
        Some((snapshot_buffer.number, std::mem::take(&mut snapshot_buffer.pieces)))
    }
}

impl SnapshotSink for Copies {
    fn put(&mut self, number: u64, pieces: Vec<Piece>, is_last: bool) {
        let mut snapshot_buffer = self.snapshot_buffer();
        if snapshot_buffer.number != number {
            *snapshot_buffer = SnapshotBuffer {
                number,
                is_behind: snapshot_buffer.is_behind,
                begun: snapshot_buffer.begun,
                latest_ms: snapshot_buffer.latest_ms,
                ..SnapshotBuffer::default()
            };
        }
        snapshot_buffer.pieces.extend(pieces);
        snapshot_buffer.complete += usize::from(is_last);
    }

    fn backlog_bytes(&self) -> usize {
        if self.snapshot_buffer().is_behind { BACKLOG_BYTES } else { 0 }
    }

    fn take_written(&mut self) -> Option<Vec<u8>> {
        None
    }

    fn give_up(&mut self, number: u64, why: &str) {
        assert!(why.contains("SSD"), "the buffer never overflows: {why}");
        trace::line(|| format!("snapshot {number} fails: {why}"));
        // Reporting the failure would make the server refuse writes, which the clients do not expect.
        self.saves.ended(number, Ok(()), 0);
        self.follower.retry(number);
        self.timeouts.fetch_add(1, Ordering::Relaxed);
    }
}

/// Encodes the pieces of a snapshot as an RDB file.
pub fn file_of(pieces: &[Piece]) -> Vec<u8> {
    Encoder::new(rdb::Options { compresses: true, ..rdb::Options::default() }).file(pieces)
}

/// Decodes a snapshot.
fn read(pieces: &[Piece], now_ms: u64) -> Result<BTreeMap<Key, State>, String> {
    let file = file_of(pieces);
    let (mut found, mut db) = (BTreeMap::new(), 0);
    let mut parts = FileParser::new(&file[..]).map_err(|fault| fault.to_string())?;
    while let Some(part) = parts.next().map_err(|fault| format!("the snapshot {fault} {}", parts.location()))? {
        match part {
            FileEntry::Database(number) => db = number as u8,
            FileEntry::Item { key, expires_at_ms, value, .. } => {
                let name = trace::shown(&key);
                let value = match rdb::read(&value, now_ms) {
                    Some(Loaded::String(bytes)) => Value::Text(bytes.into()),
                    Some(Loaded::Packed(bytes)) => {
                        let (kind, fields) = hashes::read(&bytes).ok_or(format!("{name} cannot be read"))?;
                        Value::Elements(kind, fields)
                    }
                    None => return Err(format!("{name} cannot be read")),
                };
                if found.insert(Key { db, name: key.into() }, State::Present { value, expires_at_ms }).is_some() {
                    return Err(format!("{name} is twice in the snapshot"));
                }
            }
            FileEntry::Library(_) | FileEntry::Dictionaries(_) | FileEntry::Index { .. } | FileEntry::Module { .. } => {
            }
        }
    }
    Ok(found)
}

/// Checks a snapshot that began between two moments. With `forgets`, keys that are only on an SSD may be missing.
fn check(
    history: &History,
    pieces: &[Piece],
    (from, to): (Moment, Moment),
    now_ms: u64,
    forgets: bool,
) -> Result<(), String> {
    let found = read(pieces, history.time_ms(from))?;
    let mut first_fault = None;
    for at in from..=to {
        match compare(history, &found, at, now_ms, forgets) {
            Ok(()) => return Ok(()),
            Err(fault) => _ = first_fault.get_or_insert(fault),
        }
    }
    Err(first_fault.unwrap_or_default())
}

/// Checks that a snapshot matches the server's current state.
///
/// # Errors
/// What is different.
pub fn check_latest(history: &History, pieces: &[Piece], now_ms: u64, forgets: bool) -> Result<(), String> {
    let now = history.now();
    compare(history, &read(pieces, now_ms)?, now, now_ms, forgets)
}

fn compare(
    history: &History,
    found: &BTreeMap<Key, State>,
    at: Moment,
    now_ms: u64,
    forgets: bool,
) -> Result<(), String> {
    let then_ms = history.time_ms(at);
    let mut met = 0;
    for key in (0..DATABASE_COUNT as u8).flat_map(|db| history.of_db(db)) {
        let expected = alive(history.state(key, at), then_ms);
        let copied = found.get(key);
        met += usize::from(copied.is_some());
        let may_miss = match &expected {
            State::Missing => true,
            State::Present { expires_at_ms, .. } => forgets || expires_at_ms.is_some_and(|at_ms| at_ms <= now_ms),
        };
        if copied.map_or(!may_miss, |copied| alive(copied, then_ms) != expected) {
            let copied = copied.map_or("nothing".to_owned(), ToString::to_string);
            let name = trace::shown(&key.name);
            return Err(format!("a snapshot has {copied} of {name} in {}, which was {expected} at {at}", key.db));
        }
    }
    if met == found.len() { Ok(()) } else { Err("a snapshot has keys that were never stored".to_owned()) }
}

/// `state` without its expired fields; `Missing` if the key or all its fields have expired.
pub fn alive(state: &State, now_ms: u64) -> State {
    let State::Present { value, expires_at_ms } = state else { return State::Missing };
    if expires_at_ms.is_some_and(|at_ms| at_ms <= now_ms) {
        return State::Missing;
    }
    let Value::Elements(kind, fields) = value else { return state.clone() };
    let mut fields = fields.clone();
    fields.retain(|_, field| field.expires_at_ms.is_none_or(|at_ms| at_ms > now_ms));
    if fields.is_empty() {
        return State::Missing;
    }
    State::Present { value: Value::Elements(*kind, fields), expires_at_ms: *expires_at_ms }
}
