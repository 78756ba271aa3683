//! The scan of one shard for one query.
//!
//! Each `Access` of the query reaches all matching documents. The scan follows them side by side with equal shares of
//! its work, and ends with the first that ends. It therefore needs no estimate of which is the shortest.
//!
//! Invariant: each document that existed at the query's ticket is judged at most once, and as it was then. It is judged
//! before it changes, and a document that is added later counts as visited.

use std::cell::Cell;
use std::collections::BTreeSet;
use std::sync::Arc;

use bytes::Bytes;
use interface::CommandError;
use keyspace::{BYTES_PER_WORK, Items, LOOKUP_WORK};

use super::contents::Contents;
use super::execution::Execution;
use crate::args::Result;
use crate::document::Document;
use crate::pipeline::SCORE;
use crate::plan::{Order, Plan};
use crate::query::postings::Posting;
use crate::query::{Access, Candidate, Nearest};
use crate::schema::Kind;
use crate::text;
use crate::value::{Fields, Rank, Row, Value};

/// One turn of an access finds at most this many documents, or scans one page of vectors.
const TURN_DOCUMENTS: usize = 16;

/// A KNN query for at most this many documents defers as many per shard.
const DEFERRED_MAX: usize = 512;

/// The least distance of a document that was not found by the vector of a KNN query.
const UNKNOWN: f64 = f64::NEG_INFINITY;

const UNREADABLE: CommandError = CommandError::text("ERR a document could not be decompressed");

pub struct Scan {
    pub execution: Arc<Execution>,
    ban_count: u64,
    /// One bit for each ID that existed at the ticket. Empty once the scan has finished.
    visited: Vec<u64>,
    /// For each access. Empty once all documents have been found.
    positions: Vec<Position>,
    /// Documents that an access has found, and that have yet to be judged. Each has its least distance for KNN.
    candidates: Vec<(u32, f64)>,
    /// For KNN: matching documents, whose vectors are read only if the scan finds none that are certainly nearer.
    deferred: Vec<u32>,
    /// Documents that have yet to be merged into the result.
    found: Vec<(Rank, Row)>,
    cutoff: Option<Rank>,
    /// The documents that may be in the result, and whose values have not been read.
    unread: BTreeSet<u32>,
    distances: Vec<Cell<Option<f64>>>,
    match_count: usize,
    is_finished: bool,
}

#[derive(Clone, Copy, Default)]
struct Position {
    /// The IDs or ranges of postings that are done, or the pages of vectors that are left.
    count: usize,
    /// The next posting of the current range.
    next: Option<Posting>,
    spent_work: usize,
}

impl Scan {
    pub fn new(execution: &Arc<Execution>, contents: &Contents, items: &Items<'_>) -> Scan {
        let (plan, id_bound) = (&execution.plan, contents.documents.id_bound() as usize);
        let start = |access: &Access| match access {
            Access::Documents | Access::Postings(_) => 0,
            Access::Vectors(vector, _) => {
                contents.tables[usize::from(plan.query.vectors[*vector].field)].as_ref().map_or(0, |it| it.page_count())
            }
        };
        execution.add_scan();
        Scan {
            execution: Arc::clone(execution),
            ban_count: items.ban_count(),
            visited: vec![0; id_bound.div_ceil(64)],
            positions: plan.accesses.iter().map(|it| Position { count: start(it), ..Position::default() }).collect(),
            candidates: Vec::new(),
            deferred: Vec::new(),
            found: Vec::new(),
            cutoff: None,
            unread: BTreeSet::new(),
            distances: vec![Cell::new(None); plan.query.vectors.len()],
            match_count: 0,
            is_finished: false,
        }
    }

    pub fn has_work(&self) -> bool {
        !self.is_finished
    }

    /// Does about `work_max` units of work. Returns how many it has done.
    pub fn run(&mut self, contents: &Contents, items: &Items<'_>, work_max: usize) -> usize {
        let (execution, mut work, mut turn) = (Arc::clone(&self.execution), 0, 0);
        if work_max == 0 || self.is_finished {
            return 0;
        }
        execution.merge(&mut self.found, &mut self.cutoff);
        while work < work_max && !execution.has_failed() {
            let spent = if let Some((id, least)) = self.candidates.pop() {
                if least > self.radius() { 0 } else { self.visit(id, contents, items) }
            } else if let Some(at) = (0..self.positions.len()).min_by_key(|at| self.positions[*at].spent_work) {
                turn = at;
                self.advance(at, &execution.plan, contents)
            } else if let Some(id) = self.deferred.pop() {
                self.judge(id, contents, items)
            } else {
                break;
            };
            work += spent;
            self.positions.get_mut(turn).into_iter().for_each(|position| position.spent_work += spent);
        }
        let is_complete = self.positions.is_empty()
            && self.candidates.is_empty()
            && self.deferred.is_empty()
            && self.found.is_empty();
        if is_complete || execution.has_failed() {
            (self.is_finished, self.visited, self.deferred) = (true, Vec::new(), Vec::new());
            execution.finish_scan(self.match_count);
        }
        work + LOOKUP_WORK
    }

    /// Returns false if it was visited already.
    pub fn mark_visited(&mut self, id: u32) -> bool {
        let (word, bit) = (self.visited.get_mut(id as usize / 64), 1 << (id % 64));
        word.is_some_and(|word| std::mem::replace(word, *word | bit) & bit == 0)
    }

    /// Judges a document that is about to change or go, and saves its values if they may be returned.
    pub fn before_change(&mut self, id: u32, contents: &Contents, items: &Items<'_>) {
        if self.mark_visited(id) || self.deferred.extract_if(.., |other| *other == id).count() > 0 {
            self.judge(id, contents, items);
        }
        if let Some(document) = contents.documents.get(id).filter(|_| self.unread.remove(&id)) {
            let (work, mut fields) = (Cell::new(0), Fields::default());
            match load(&self.candidate(document, contents, items, &work), &self.execution.plan, &mut fields) {
                Ok(()) => self.execution.save(document.serial, fields),
                Err(error) => self.execution.fail(error),
            }
        }
    }

    /// Finds the next candidates of an access, or ends the search. Returns the work.
    fn advance(&mut self, at: usize, plan: &Plan, contents: &Contents) -> usize {
        let radius = self.radius();
        let Position { count, next, .. } = &mut self.positions[at];
        match &plan.accesses[at] {
            Access::Documents if *count < 64 * self.visited.len() => {
                // Low IDs tend to be old, and those win ties.
                self.candidates.extend((*count..*count + TURN_DOCUMENTS).rev().map(|id| (id as u32, UNKNOWN)));
                *count += TURN_DOCUMENTS;
                1
            }
            Access::Postings(ranges) if *count < ranges.len() => {
                let (field, [first_key, last_key]) = ranges[*count];
                let postings =
                    contents.postings[usize::from(field)].from(next.unwrap_or(Posting::new(first_key, 0)), last_key);
                *next = postings
                    .take(TURN_DOCUMENTS)
                    .inspect(|it| self.candidates.push((it.2, UNKNOWN)))
                    .last()
                    .map(Posting::successor);
                if self.candidates.len() < TURN_DOCUMENTS {
                    (*count, *next) = (*count + 1, None);
                }
                LOOKUP_WORK
            }
            Access::Vectors(vector, given_radius) if *count > 0 => {
                *count -= 1;
                let clause = &plan.query.vectors[*vector];
                let table = contents.tables[usize::from(clause.field)].as_ref();
                let radius = given_radius.unwrap_or(radius);
                let work = table.map_or(1, |it| it.scan(*count, &clause.probe, radius, &mut self.candidates));
                self.candidates.iter_mut().filter(|_| given_radius.is_some()).for_each(|it| it.1 = UNKNOWN);
                // The nearest go first, because they shrink the radius.
                self.candidates.sort_unstable_by(|a, b| b.1.total_cmp(&a.1));
                work + self.candidates.len()
            }
            Access::Documents | Access::Postings(_) | Access::Vectors(..) => {
                self.positions.clear();
                1
            }
        }
    }

    /// The distance that a document must not exceed to be among the nearest.
    fn radius(&self) -> f64 {
        match self.cutoff {
            Some(Rank { value: Value::Number(distance), .. }) => distance.min(self.execution.radius()),
            _ => self.execution.radius(),
        }
    }

    fn candidate<'a>(
        &'a self,
        document: &'a Document,
        contents: &'a Contents,
        items: &'a Items<'a>,
        work: &'a Cell<usize>,
    ) -> Candidate<'a> {
        let Execution { plan, relevance, now_ms, .. } = &*self.execution;
        let (query, schema, tables, distances) = (&plan.query, &*plan.schema, &contents.tables, &self.distances);
        Candidate { document, query, schema, relevance, tables, items, now_ms: *now_ms, distances, work }
    }

    /// Judges or defers a document, unless it has been visited. Returns the work.
    fn visit(&mut self, id: u32, contents: &Contents, items: &Items<'_>) -> usize {
        let Some(document) = contents.documents.get(id).filter(|_| self.mark_visited(id)) else { return 1 };
        let query = &self.execution.plan.query;
        let may_defer = |nearest: &&Nearest| nearest.count <= DEFERRED_MAX && self.deferred.len() < DEFERRED_MAX;
        let Some(nearest) = query.nearest.as_ref().filter(may_defer) else { return self.judge(id, contents, items) };
        let work = Cell::new(1);
        let candidate = self.candidate(document, contents, items, &work);
        let bounds =
            candidate.score(&query.root).and_then(|_| candidate.distance_bounds(nearest.vector, self.radius()));
        if let Some([_, greatest]) = bounds.filter(|_| candidate.exists(self.ban_count)) {
            self.execution.add_bound(greatest);
            self.deferred.push(id);
        }
        work.get()
    }

    /// Counts a document if it matches, and keeps it if it may be in the result. Returns the work.
    fn judge(&mut self, id: u32, contents: &Contents, items: &Items<'_>) -> usize {
        let Some(document) = contents.documents.get(id) else { return 1 };
        let (work, plan) = (Cell::new(1), &*self.execution.plan);
        let candidate = self.candidate(document, contents, items, &work);
        self.distances.iter().for_each(|distance| distance.set(None));
        let is_near = |_: &f64| {
            plan.query.nearest.as_ref().is_none_or(|it| candidate.distance(it.vector, self.radius()).is_some())
        };
        let score = (document.expires_at_ms > candidate.now_ms).then(|| candidate.score(&plan.query.root)).flatten();
        let Some(score) = score.filter(is_near).filter(|_| candidate.exists(self.ban_count)) else { return work.get() };
        let score = plan.schema.score * if plan.query.has_text { score } else { 1.0 };
        let row = match plan.pipeline.as_ref().filter(|_| plan.query.nearest.is_none()) {
            Some(pipeline) => self.fields_of(&candidate, score).and_then(|fields| {
                candidate
                    .spend(4 * LOOKUP_WORK + pipeline.early.operations * (1 + fields.held_bytes() / BYTES_PER_WORK));
                pipeline.begin(fields, document.serial)
            }),
            None => self.row_of(&candidate, score),
        };
        match row {
            Ok(Some(found)) => {
                if plan.pipeline.is_none() && plan.layout.has_fields {
                    self.unread.insert(id);
                }
                self.found.push(found);
                self.execution.merge(&mut self.found, &mut self.cutoff);
            }
            Ok(None) if plan.pipeline.is_some() => return work.get(),
            Ok(None) => {}
            Err(error) => self.execution.fail(error),
        }
        self.match_count += 1;
        work.get()
    }

    /// `None` if a matching document cannot be in the result.
    fn row_of(&self, candidate: &Candidate<'_>, score: f64) -> Result<Option<(Rank, Row)>> {
        let (plan, serial) = (&*self.execution.plan, candidate.document.serial);
        if plan.kept_count() == 0 {
            return Ok(None);
        }
        let sort_key = match plan.order {
            Order::Score => Value::Number(-score),
            Order::Serial => Value::Null,
            Order::Field { number, .. } => sort_key_of(candidate, number)?,
            Order::Distance { vector, .. } => self.distances[vector].get().map_or(Value::Null, Value::Number),
        };
        let rank = match plan.query.nearest.as_ref().and_then(|nearest| self.distances[nearest.vector].get()) {
            Some(distance) => Rank { value: Value::Number(distance), is_descending: false, serial },
            None => Rank { value: sort_key.clone(), is_descending: plan.order.is_descending(), serial },
        };
        if self.cutoff.as_ref().is_some_and(|cutoff| rank > *cutoff) {
            return Ok(None);
        }
        candidate.spend(2 * LOOKUP_WORK);
        let (key, fields) = (Some(Bytes::copy_from_slice(candidate.document.key())), self.fields_of(candidate, score)?);
        Ok(Some((rank, Row { key, serial, score, sort_key, fields })))
    }

    /// The distances of a matching document, and the values that a pipeline needs.
    fn fields_of(&self, candidate: &Candidate<'_>, score: f64) -> Result<Fields> {
        let plan = &*self.execution.plan;
        let distance =
            |(vector, name): &(usize, Bytes)| Some((name.clone(), Value::Number(self.distances[*vector].get()?)));
        let mut fields = Fields(plan.distances.iter().filter_map(distance).collect());
        if let Some(pipeline) = &plan.pipeline {
            fields.0.extend(pipeline.adds_scores.then(|| (Bytes::from_static(SCORE), Value::Number(score))));
            load(candidate, plan, &mut fields)?;
        }
        Ok(fields)
    }
}

fn load(candidate: &Candidate<'_>, plan: &Plan, fields: &mut Fields) -> Result<()> {
    if !plan.loads.is_empty() || plan.loads_all {
        let source = candidate.source().ok_or(UNREADABLE)?;
        source.load(candidate.document.key(), (&plan.loads, plan.loads_all), candidate.now_ms, fields)?;
        candidate.spend(source.load_work(plan.loads.len()) + 4 * fields.0.len() + fields.held_bytes() / BYTES_PER_WORK);
    }
    Ok(())
}

fn sort_key_of(candidate: &Candidate<'_>, number: u8) -> Result<Value> {
    let field = &candidate.schema.fields[usize::from(number)];
    let is_numeric = matches!(field.kind, Kind::Numeric);
    if is_numeric && !field.is_unindexed {
        return Ok(candidate
            .field(number)
            .and_then(|values| values.numbers().next())
            .map_or(Value::Null, Value::Number));
    }
    let source = candidate.source().ok_or(UNREADABLE)?;
    candidate.spend(source.load_work(1));
    Ok(match source.value(&field.locator, is_numeric, candidate.now_ms)? {
        Some(Value::Text(it)) if field.is_sortable && !field.is_unnormalized => {
            Value::Text(text::lower_case(it.into()).into())
        }
        value => value.unwrap_or_default(),
    })
}
