//! The documents of an index in one shard, with their postings and vector codes.
//!
//! Invariant: the postings, the frequencies and the rows of the tables are exactly those of the documents' data.
//! A removal therefore leaves nothing behind.

use std::collections::BTreeMap;
use std::sync::Arc;

use item::Key;
use vectors::Table;

use super::slots::Slots;
use crate::document::{Document, Draft, GAP};
use crate::query::postings::{self, POSTING_BYTES, Posting, Postings};
use crate::schema::{Kind, Schema};

/// One call of `free_some` frees about this many entries.
const FREED_ENTRIES: usize = 512;

pub struct Contents {
    pub schema: Arc<Schema>,
    pub documents: Slots,
    /// Under the hashes of their keys.
    by_key: Postings,
    /// By field.
    pub postings: Vec<Postings>,
    pub tables: Vec<Option<Table>>,
    /// The number of documents with each stem, under its key in the postings.
    pub frequencies: BTreeMap<u64, u32>,
    /// The sum of `Document::length`.
    pub total_length: u64,
    pub posting_count: usize,
    data_bytes: usize,
    pub table_bytes: usize,
}

impl Contents {
    pub fn new(schema: Arc<Schema>) -> Contents {
        let mut contents = Contents {
            schema: Arc::clone(&schema),
            documents: Slots::default(),
            by_key: Postings::default(),
            postings: Vec::new(),
            tables: Vec::new(),
            frequencies: BTreeMap::new(),
            total_length: 0,
            posting_count: 0,
            data_bytes: 0,
            table_bytes: 0,
        };
        contents.set_schema(schema);
        contents
    }

    /// The new schema must begin with the fields of the old one.
    pub fn set_schema(&mut self, schema: Arc<Schema>) {
        for field in &schema.fields[self.postings.len()..] {
            self.postings.push(Postings::default());
            self.tables.push(if let Kind::Vector { space, .. } = field.kind { Some(Table::new(space)) } else { None });
        }
        self.schema = schema;
    }

    pub fn find(&self, key: &Key<'_>) -> Option<u32> {
        let mut ids = self.by_key.from(Posting::new(key.place.hash, 0), key.place.hash).map(|posting| posting.2);
        ids.find(|id| self.documents.get(*id).is_some_and(|document| document.key() == key.bytes))
    }

    /// Adds a document whose key has none. `draft` has its vectors. Returns its ID.
    pub fn insert(&mut self, key: &Key<'_>, document: Document, draft: &Draft) -> u32 {
        let id = self.documents.insert(document);
        self.by_key.0.insert(Posting::new(key.place.hash, id));
        let document = self.documents.get_mut(id).expect("it was just inserted");
        for (field, vector) in &draft.vectors {
            let table = self.tables[usize::from(*field)].as_mut().expect("a vector field has a table");
            self.table_bytes -= table.held_bytes();
            document.replace_row(*field, u32::MAX, table.push(vector, id));
            self.table_bytes += table.held_bytes();
        }
        self.set_postings(id, true);
        id
    }

    /// Removes the document of a key, whose ID `find` has returned.
    pub fn remove(&mut self, key: &Key<'_>, id: u32) -> Option<Document> {
        self.by_key.0.remove(&Posting::new(key.place.hash, id));
        self.set_postings(id, false);
        let document = self.documents.remove(id)?;
        for (field, values) in document.fields() {
            let Some(table) = &mut self.tables[usize::from(field)] else { continue };
            let mut rows = Vec::from_iter(values.rows().map(|(row, _)| row));
            rows.sort_unstable();
            self.table_bytes -= table.held_bytes();
            // From the last row down, so that none of its own rows is moved.
            for row in rows.into_iter().rev() {
                if let Some((owner, old_row)) = table.remove(row) {
                    self.documents.get_mut(owner).expect("a row has its document").replace_row(field, old_row, row);
                }
            }
            self.table_bytes += table.held_bytes();
        }
        Some(document)
    }

    /// Frees a part of its memory, after which it is good for nothing else. Returns true if more is left.
    pub fn free_some(&mut self) -> bool {
        let mut left = FREED_ENTRIES;
        let mut spend = |is_freed: bool, entries: usize| {
            left = left.saturating_sub(if is_freed { entries } else { 0 });
            is_freed && left > 0
        };
        while spend(self.documents.free_page().inspect(|bytes| self.data_bytes -= bytes).is_some(), 32) {}
        for table in self.tables.iter_mut().flatten() {
            self.table_bytes -= table.held_bytes();
            while spend(table.free_page(), 64) {}
            self.table_bytes += table.held_bytes();
        }
        for postings in &mut self.postings {
            while spend(postings.0.pop_last().inspect(|_| self.posting_count -= 1).is_some(), 1) {}
        }
        while spend(self.by_key.0.pop_last().is_some(), 1) {}
        while spend(self.frequencies.pop_last().is_some(), 1) {}
        left == 0
    }

    pub fn held_bytes(&self) -> usize {
        let entry_count = self.posting_count + self.by_key.0.len() + self.frequencies.len();
        let fields_bytes = self.postings.len() * (size_of::<Postings>() + size_of::<Option<Table>>());
        self.documents.held_bytes() + self.data_bytes + self.table_bytes + entry_count * POSTING_BYTES + fields_bytes
    }

    /// Adds or removes the postings and the statistics of a document.
    fn set_postings(&mut self, id: u32, is_added: bool) {
        let Some(document) = self.documents.get(id) else { return };
        let mut stems = Vec::new();
        for (field, values) in document.fields() {
            let postings = &mut self.postings[usize::from(field)].0;
            self.posting_count -= postings.len();
            let mut set = |key| {
                _ = if is_added {
                    postings.insert(Posting::new(key, id))
                } else {
                    postings.remove(&Posting::new(key, id))
                }
            };
            match self.schema.fields[usize::from(field)].kind {
                Kind::Tag { .. } => values.map(postings::key_of_text).for_each(set),
                Kind::Numeric => values.numbers().map(postings::key_of_number).for_each(set),
                Kind::Text { .. } => values.terms().filter(|(term, _)| *term != GAP).for_each(|(term, stem)| {
                    stems.push(postings::key_of_text(stem));
                    set(postings::key_of_text(stem));
                    if !postings::have_same_head(term, stem) {
                        set(postings::key_of_text(term));
                    }
                }),
                Kind::Vector { .. } => {}
            }
            self.posting_count += postings.len();
        }
        stems.sort_unstable();
        stems.dedup();
        for stem in stems {
            let count = self.frequencies.entry(stem).or_default();
            *count = if is_added { *count + 1 } else { *count - 1 };
            if *count == 0 {
                self.frequencies.remove(&stem);
            }
        }
        let (length, bytes) = (u64::from(document.length), document.held_bytes());
        (self.total_length, self.data_bytes) = match is_added {
            true => (self.total_length + length, self.data_bytes + bytes),
            false => (self.total_length - length, self.data_bytes - bytes),
        };
    }
}
