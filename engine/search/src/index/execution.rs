//! A query from its ticket to its reply, as the scans of all shards share it.
//!
//! The scans collect their best documents in one ordered map, so each can skip what another has already beaten. A scan
//! that finds the map locked keeps its documents for its next try, and waits only to save a document that is changing.

use std::collections::{BTreeMap, BinaryHeap};
use std::sync::atomic::Ordering::{AcqRel, Acquire, Relaxed, Release};
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize};
use std::sync::{Arc, Mutex, OnceLock};

use interface::CommandError;
use keyspace::CoreId;

use super::locked;
use crate::memory::Charge;
use crate::plan::Plan;
use crate::query::{Relevance, postings};
use crate::value::{Fields, Rank, Row};

/// The memory of a row in the map besides its own, in nodes that are about half full.
const ENTRY_BYTES: usize = 2 * size_of::<Rank>() + size_of::<Row>();

pub struct Execution {
    pub plan: Arc<Plan>,
    pub relevance: Relevance,
    /// The time at which it takes effect, in Unix milliseconds.
    pub now_ms: u64,
    /// The core of its client.
    pub core: CoreId,
    pub charge: Arc<Charge>,
    /// The documents that have matched in the finished scans.
    pub total: AtomicUsize,
    unfinished_scans: AtomicUsize,
    rows: Mutex<BTreeMap<Rank, Row>>,
    /// The values of the documents that may be in the result and have changed since, by their serials.
    saved: Mutex<BTreeMap<u64, Fields>>,
    /// For KNN: the smallest upper bounds on the distances of matching documents, at most one for each that is wanted.
    bounds: Mutex<BinaryHeap<(u64, u64)>>,
    /// The bits of the greatest of them, once there are enough.
    radius: AtomicU64,
    error: OnceLock<CommandError>,
    has_ended: AtomicBool,
}

impl Execution {
    pub fn new(plan: Arc<Plan>, relevance: Relevance, (now_ms, core): (u64, CoreId), charge: Arc<Charge>) -> Execution {
        Execution {
            plan,
            relevance,
            now_ms,
            core,
            charge,
            total: AtomicUsize::new(0),
            unfinished_scans: AtomicUsize::new(0),
            rows: Mutex::default(),
            saved: Mutex::default(),
            bounds: Mutex::default(),
            radius: AtomicU64::new(f64::INFINITY.to_bits()),
            error: OnceLock::new(),
            has_ended: AtomicBool::new(false),
        }
    }

    pub fn add_scan(&self) {
        self.unfinished_scans.fetch_add(1, Relaxed);
    }

    pub fn finish_scan(&self, match_count: usize) {
        self.total.fetch_add(match_count, Relaxed);
        self.unfinished_scans.fetch_sub(1, AcqRel);
    }

    /// True if its job can continue.
    pub fn is_scanned(&self) -> bool {
        self.unfinished_scans.load(Acquire) == 0 || self.error.get().is_some()
    }

    /// Moves `found` into the result, and sets `cutoff` to the rank that a document has to beat from now on. Does
    /// nothing if another core is doing the same.
    pub fn merge(&self, found: &mut Vec<(Rank, Row)>, cutoff: &mut Option<Rank>) {
        let Ok(mut rows) = self.rows.try_lock() else { return };
        if self.has_ended() {
            return found.clear();
        }
        for (rank, row) in found.drain(..) {
            let folding = self.plan.pipeline.as_ref().filter(|pipeline| pipeline.early.folds);
            if let Some((pipeline, group)) = folding.and_then(|pipeline| Some((pipeline, rows.get_mut(&rank)?))) {
                pipeline.fold(group, &row);
                continue;
            }
            let added = self.charge.add(ENTRY_BYTES + row.held_bytes());
            rows.insert(rank, row);
            match (rows.len() > self.plan.kept_count()).then(|| rows.pop_last()).flatten() {
                Some((_, last)) => self.charge.release(ENTRY_BYTES + last.held_bytes()),
                None => added.unwrap_or_else(|error| self.fail(error)),
            }
        }
        *cutoff = rows.last_key_value().filter(|_| rows.len() == self.plan.kept_count()).map(|(rank, _)| rank.clone());
    }

    /// For KNN: a distance within which enough documents are known to match.
    pub fn radius(&self) -> f64 {
        f64::from_bits(self.radius.load(Relaxed))
    }

    /// Records that a further matching document is at most this far away, unless another core is doing the same.
    pub fn add_bound(&self, distance: f64) {
        let Some(mut bounds) = (distance < self.radius()).then(|| self.bounds.try_lock().ok()).flatten() else {
            return;
        };
        bounds.push((postings::key_of_number(distance), distance.to_bits()));
        if bounds.len() > self.plan.kept_count() {
            bounds.pop();
        }
        if let Some((_, bits)) = bounds.peek().filter(|_| bounds.len() == self.plan.kept_count()) {
            self.radius.store(*bits, Relaxed);
        }
    }

    /// Takes the rows in their order. They stay charged with their own memory.
    pub fn take_rows(&self) -> impl ExactSizeIterator<Item = Row> + use<> {
        let (rows, charge) = (std::mem::take(&mut *locked(&self.rows)), Arc::clone(&self.charge));
        rows.into_values().inspect(move |_| charge.release(ENTRY_BYTES))
    }

    pub fn row_count(&self) -> usize {
        locked(&self.rows).len()
    }

    /// Keeps the values of a document that is about to change.
    pub fn save(&self, serial: u64, fields: Fields) {
        self.charge.add(fields.held_bytes()).unwrap_or_else(|error| self.fail(error));
        locked(&self.saved).insert(serial, fields);
    }

    pub fn take_saved(&self, serial: u64) -> Option<Fields> {
        locked(&self.saved).remove(&serial).inspect(|fields| self.charge.release(fields.held_bytes()))
    }

    /// Makes the query fail, unless it already has.
    pub fn fail(&self, error: CommandError) {
        let _ = self.error.set(error);
    }

    pub fn check(&self) -> Result<(), CommandError> {
        self.error.get().map_or(Ok(()), |error| Err(CommandError::new(error.as_str().to_owned())))
    }

    /// Tells the scans that nothing more is needed of them. Returns what is left to free.
    pub fn end(&self) -> impl ExactSizeIterator<Item = Fields> + use<> {
        self.has_ended.store(true, Release);
        std::mem::take(&mut *locked(&self.saved)).into_values()
    }

    pub fn has_ended(&self) -> bool {
        self.has_ended.load(Acquire)
    }

    pub fn has_failed(&self) -> bool {
        self.error.get().is_some()
    }
}
