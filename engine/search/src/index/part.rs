//! The part of an index in one shard: it follows the changes of the keys, and runs the scans of queries.

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use item::Key;
use keyspace::{CoreSet, IndexPart, IndexUpdate, Items, LOOKUP_WORK};
use l1::Item;

use super::contents::Contents;
use super::scan::Scan;
use super::{DROPPED, Execution, SearchIndex};
use crate::document::{Document, Draft};
use crate::query::{Relevance, Term, postings};
use crate::source::Source;

/// The work of one step of a scan.
const STEP_WORK: usize = 1024;
/// Indexing takes about one unit of work for this many bytes of a document's data.
const INDEXED_BYTES_PER_WORK: usize = 2;

pub struct Part {
    index: Arc<SearchIndex>,
    pub contents: Contents,
    /// Each stays until its query has ended. The first one that has work is next.
    scans: VecDeque<Scan>,
    /// All documents have been indexed with the current schema.
    pub is_complete: bool,
    /// New documents get the terms of their TEXT fields, and all documents have them.
    wants_terms: bool,
    has_terms: bool,
    /// FT.DROPINDEX DD has deleted the documents from this ID on.
    pub deleted_from: u32,
}

impl Part {
    pub fn new(index: Arc<SearchIndex>, wants_terms: bool) -> Part {
        Part {
            contents: Contents::new(index.schema()),
            index,
            scans: VecDeque::new(),
            is_complete: false,
            wants_terms,
            has_terms: false,
            deleted_from: 0,
        }
    }

    /// Makes documents keep their terms from now on. Returns true if that is new, so the index has to be rebuilt.
    pub fn want_terms(&mut self) -> bool {
        !std::mem::replace(&mut self.wants_terms, true)
    }

    /// True if it can answer a query, which may need terms.
    pub fn is_ready(&self, needs_terms: bool) -> bool {
        self.is_complete && (self.has_terms || !needs_terms)
    }

    pub fn is_building(&self) -> bool {
        !self.is_ready(self.wants_terms)
    }

    /// Adds its documents to the statistics of a query with these terms.
    pub fn add_relevance(&self, terms: &[Term], relevance: &mut Relevance) {
        relevance.document_count += self.contents.documents.len() as u64;
        relevance.total_length += self.contents.total_length;
        for (term, frequency) in terms.iter().zip(&mut relevance.frequencies) {
            let count = |text: &[u8]| self.contents.frequencies.get(&postings::key_of_text(text)).copied();
            *frequency += u64::from(count(&term.stem).or_else(|| count(&term.text)).unwrap_or(0));
        }
    }

    /// Begins the scan of a query that takes effect now, and spends some of `work` on it.
    pub fn begin_scan(&mut self, execution: &Arc<Execution>, items: &Items<'_>, work: &mut usize) {
        self.forget_ended_scans();
        if self.contents.documents.len() > 0 {
            let mut scan = Scan::new(execution, &self.contents, items);
            *work = work.saturating_sub(scan.run(&self.contents, items, *work));
            self.scans.push_back(scan);
        }
    }

    /// Spends some of `work` on the scan of a query.
    pub fn continue_scan(&mut self, execution: &Arc<Execution>, items: &Items<'_>, work: usize) {
        let scan = self.scans.iter_mut().find(|scan| Arc::ptr_eq(&scan.execution, execution));
        scan.into_iter().for_each(|scan| _ = scan.run(&self.contents, items, work));
    }

    fn forget_ended_scans(&mut self) {
        self.scans.retain(|scan| !scan.execution.has_ended());
    }

    /// Returns the work.
    fn insert(&mut self, key: &Key<'_>, item: &Item<'_>, serial: Option<u64>, counts_failure: bool) -> usize {
        let Some(source) = Source::of(item, self.contents.schema.coverage.kind) else { return 0 };
        let mut draft = match Draft::new(&self.contents.schema, key.bytes, source, self.wants_terms) {
            Ok(draft) => draft,
            Err(error) => {
                if counts_failure {
                    self.index.failure_count.fetch_add(1, Relaxed);
                    let _ = self.index.last_failure.try_lock().map(|mut last| *last = Some((key.bytes.into(), error)));
                }
                return LOOKUP_WORK;
            }
        };
        let document = Document {
            data: draft.data[..].into(),
            expires_at_ms: item.record.expires_at_ms().unwrap_or(u64::MAX),
            serial: serial.unwrap_or_else(|| self.index.last_serial.fetch_add(1, Relaxed) + 1),
            length: draft.length,
            has_timed_fields: matches!(source, Source::Hash(hash) if hash.is_timed()),
        };
        let id = self.contents.insert(key, document, &draft);
        self.scans.iter_mut().for_each(|scan| _ = scan.mark_visited(id));
        let text_bytes = if let Source::Json(text, _) = source { text.len() / 8 } else { 0 };
        let dimensions: usize = draft.vectors.drain(..).map(|(_, vector)| vector.len()).sum();
        (draft.data.len() + text_bytes + dimensions / 4) / INDEXED_BYTES_PER_WORK
    }
}

impl IndexPart for Part {
    fn before_change(&mut self, key: &Key<'_>, items: &Items<'_>) {
        self.forget_ended_scans();
        if let Some(id) = (!self.scans.is_empty()).then(|| self.contents.find(key)).flatten() {
            self.scans.iter_mut().for_each(|scan| scan.before_change(id, &self.contents, items));
        }
    }

    fn update(&mut self, key: &Key<'_>, item: Option<&Item<'_>>, update: IndexUpdate) -> usize {
        let id = self.contents.find(key);
        if let (IndexUpdate::Expiry, Some(item)) = (update, item) {
            let document = id.and_then(|id| self.contents.documents.get_mut(id));
            document.into_iter().for_each(|it| it.expires_at_ms = item.record.expires_at_ms().unwrap_or(u64::MAX));
            return LOOKUP_WORK;
        }
        let old = id.and_then(|id| self.contents.remove(key, id));
        let serial = old.map(|old| old.serial).filter(|_| update == IndexUpdate::Refresh);
        let counts_failure = update == IndexUpdate::Value || !self.is_complete;
        LOOKUP_WORK + item.map_or(0, |item| self.insert(key, item, serial, counts_failure))
    }

    fn end_build(&mut self) {
        (self.is_complete, self.has_terms) = (true, self.wants_terms);
    }

    fn has_work(&self) -> bool {
        self.scans.iter().any(Scan::has_work)
    }

    fn step(&mut self, items: &Items<'_>) -> CoreSet {
        self.forget_ended_scans();
        let next = self.scans.iter().position(Scan::has_work).and_then(|at| self.scans.remove(at));
        let Some(mut scan) = next else { return CoreSet::default() };
        scan.run(&self.contents, items, STEP_WORK);
        let woken = if scan.execution.is_scanned() { CoreSet::only(scan.execution.core) } else { CoreSet::default() };
        self.scans.push_back(scan);
        woken
    }

    fn close(&mut self) {
        self.scans.drain(..).for_each(|scan| scan.execution.fail(DROPPED));
    }

    fn free_some(&mut self) -> bool {
        self.contents.free_some()
    }

    fn document_count(&self) -> usize {
        self.contents.documents.len()
    }

    fn held_bytes(&self) -> usize {
        size_of::<Part>() + self.contents.held_bytes()
    }
}
