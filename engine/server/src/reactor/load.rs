//! Load: takes over what is read from a file, a slice per tick, before the first client is served.
//!
//! Invariant: no core serves data before all cores have theirs.
//!
//! Absent on purpose: files. Whoever reads one cuts it into batches for each core.

use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::sync::mpsc::{Receiver, TryRecvError};
use std::sync::{Arc, Mutex};

use cache::{Load, LoadedItem};

use crate::reactor::node::Node;

/// Something of a file.
pub enum Loaded {
    /// A key of this core.
    Item {
        /// Its database.
        database: usize,
        /// The key.
        key: Vec<u8>,
        /// When it goes, in Unix milliseconds.
        expires_at_ms: Option<u64>,
        /// What only Pinion stores with it.
        notes: cache::rdb::Notes,
        /// As the file has it.
        value: Vec<u8>,
    },
    /// The text of a library of functions.
    Library(Vec<u8>),
}

/// What became of it, over all cores.
// Atomics and a Mutex: the cores count, whoever reads the file looks at the end.
#[derive(Debug, Default)]
pub struct LoadReport {
    /// Cores that have taken over all.
    pub done: AtomicUsize,
    /// Keys that are here.
    pub stored: AtomicU64,
    /// Keys whose time had come.
    pub expired: AtomicU64,
    /// Keys for which there was no room.
    pub homeless: AtomicU64,
    /// The first thing that could not be read.
    pub fault: Mutex<Option<String>>,
}

/// What a core is given.
pub struct Intake {
    /// Comes to an end when the file does.
    pub batches: Receiver<Vec<Loaded>>,
    /// One for all cores.
    pub report: Arc<LoadReport>,
    /// All was taken over.
    pub is_done: bool,
}

/// Batches that one tick takes: about a millisecond.
const BATCHES_PER_TICK: usize = 4;

/// Takes over what has come; to be called each tick while there is an intake. True if something had.
#[cold]
pub fn advance(node: &mut Node) -> bool {
    if node.loans.lent_to.is_some() {
        return false;
    }
    let Some(mut intake) = node.intake.take() else { return false };
    for at in 0..BATCHES_PER_TICK {
        match intake.batches.try_recv() {
            Ok(batch) => batch.into_iter().for_each(|loaded| take(node, &intake.report, loaded)),
            Err(TryRecvError::Disconnected) if !intake.is_done => {
                intake.is_done = true;
                intake.report.done.fetch_add(1, Ordering::AcqRel);
            }
            Err(_) if intake.is_done && !node.cache.saves().is_loading() => {
                node.cache.set_loading(false);
                return true;
            }
            Err(_) => {
                node.intake = Some(intake);
                return at > 0;
            }
        }
    }
    node.intake = Some(intake);
    true
}

fn take(node: &mut Node, report: &LoadReport, loaded: Loaded) {
    let fault = match loaded {
        Loaded::Library(code) => node.cache.load_functions(&code).err(),
        Loaded::Item { database, key, expires_at_ms, notes, value } => {
            let item = LoadedItem { key: &key, expires_at_ms, notes: &notes, value: &value };
            let count = match node.cache.load(database, item) {
                Load::Stored => &report.stored,
                Load::Expired => &report.expired,
                Load::NoRoom => &report.homeless,
                Load::KeyTooLong => {
                    note(report, format!("a key has {} bytes, and at most 16384 are possible here", key.len()));
                    return;
                }
                Load::ValueTooLong => {
                    let key = String::from_utf8_lossy(&key).escape_debug().to_string();
                    let (bytes, most) = (value.len(), node.cache.shards().memory().value_bytes_max());
                    let text = format!(
                        "the value of key \"{key}\" has {bytes} bytes, and at most {most} are possible; raise maxmemory"
                    );
                    note(report, text);
                    return;
                }
                Load::Unreadable => {
                    let key = String::from_utf8_lossy(&key).escape_debug().to_string();
                    note(report, format!("the value of key \"{key}\" cannot be read"));
                    return;
                }
            };
            count.fetch_add(1, Ordering::Relaxed);
            None
        }
    };
    if let Some(fault) = fault {
        note(report, fault);
    }
}

fn note(report: &LoadReport, fault: String) {
    if let Ok(mut first) = report.fault.lock() {
        first.get_or_insert(fault);
    }
}
