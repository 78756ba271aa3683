//! Whether a document matches a query, and its score.

use std::cell::Cell;

use keyspace::{BYTES_PER_WORK, Items, LOOKUP_WORK};
use vectors::Table;

use super::{Node, Query, Term};
use crate::document::{Chunks, Document, GAP};
use crate::schema::{Kind, Schema};
use crate::source::Source;
use crate::text::Pattern;

/// The parameters of BM25, as in Redis's BM25STD.
const K1: f64 = 1.2;
const B: f64 = 0.75;
/// Comparing this many bytes of terms is one unit of work.
const TERM_BYTES_PER_WORK: usize = 32;

/// What BM25 needs to know about the documents of all shards.
#[derive(Debug, Default)]
pub struct Relevance {
    pub document_count: u64,
    pub total_length: u64,
    /// For each of `Query::terms`, the documents that have it.
    pub frequencies: Vec<u64>,
}

/// A document, and what a query needs to judge it.
pub struct Candidate<'a> {
    pub document: &'a Document,
    pub query: &'a Query,
    pub schema: &'a Schema,
    pub relevance: &'a Relevance,
    /// By field.
    pub tables: &'a [Option<Table>],
    pub items: &'a Items<'a>,
    /// The time at which the query takes effect.
    pub now_ms: u64,
    /// For each of `Query::vectors`, the distance if it is known and within the radius.
    pub distances: &'a [Cell<Option<f64>>],
    pub work: &'a Cell<usize>,
}

impl<'a> Candidate<'a> {
    /// Its value. `None` only if that could not be decompressed.
    pub fn source(&self) -> Option<Source<'a>> {
        self.spend(2 * LOOKUP_WORK);
        Source::of(&self.items.get(self.document.key())?, self.schema.coverage.kind)
    }

    /// False if it had expired, or had been invalidated by one of the shard's first `ban_count` bans.
    pub fn exists(&self, ban_count: u64) -> bool {
        let is_empty = || matches!(self.source(), Some(Source::Hash(hash)) if hash.len(self.now_ms) == 0);
        self.document.expires_at_ms > self.now_ms
            && !(self.document.has_timed_fields && is_empty())
            && !self.items.was_banned(self.document.key(), ban_count)
    }

    /// Its score, or `None` if it does not match.
    pub fn score(&self, node: &Node) -> Option<f64> {
        self.spend(1);
        let unscored = |is_match: bool| is_match.then_some(0.0);
        match node {
            Node::Nothing => None,
            Node::All => Some(0.0),
            Node::And(nodes) => nodes.iter().map(|node| self.score(node)).sum(),
            Node::Or(nodes) => nodes.iter().filter_map(|node| self.score(node)).reduce(|sum, score| sum + score),
            Node::Not(node) => unscored(self.score(node).is_none()),
            Node::Optional(node) => self.score(node).or(Some(0.0)),
            Node::Weighted(weight, node) => self.score(node).map(|score| score * weight),
            Node::Tags(field, values, patterns) => unscored(self.field(*field)?.any(|tag| {
                self.spend(1 + patterns.len());
                values.binary_search_by(|value| value[..].cmp(tag)).is_ok() || patterns.iter().any(|it| it.matches(tag))
            })),
            Node::Numbers(field, [low, high]) => {
                unscored(self.field(*field)?.numbers().any(|it| (*low..=*high).contains(&it)))
            }
            Node::Missing(field) => unscored(self.field(*field).is_none()),
            Node::Phrase(fields, terms) => {
                let frequency =
                    self.frequency(fields, |values| count_phrases(values, &self.query.terms[terms.clone()]))?;
                Some(terms.clone().map(|term| self.idf(term)).sum::<f64>() * self.saturated(frequency))
            }
            Node::TermsLike(fields, pattern) => {
                Some(self.saturated(self.frequency(fields, |it| count_like(it, pattern))?))
            }
            Node::Within(vector, radius) => unscored(self.distance(*vector, *radius).is_some()),
        }
    }

    /// Its distance from one of `Query::vectors`, if that is at most `radius`. The nearest of its vectors counts.
    pub fn distance(&self, vector: usize, radius: f64) -> Option<f64> {
        let clause = &self.query.vectors[vector];
        let (table, field) =
            (self.tables[usize::from(clause.field)].as_ref()?, &self.schema.fields[usize::from(clause.field)]);
        let distances = self.field(clause.field)?.rows().filter_map(|(row, stored)| {
            self.spend(LOOKUP_WORK + clause.probe.dimensions() / 256);
            table.bounds(row, &clause.probe, radius)?;
            self.spend(clause.probe.dimensions() / 16);
            match stored {
                [] => match self.source()? {
                    Source::Hash(hash) => clause.probe.distance(hash.get(&field.locator.text, 0)?.value),
                    Source::Json(..) => None,
                },
                _ => clause.probe.distance(stored),
            }
        });
        self.distances[vector].set(distances.reduce(f64::min).filter(|distance| *distance <= radius));
        self.distances[vector].get()
    }

    /// Like `distance`, but only the least and the greatest that it can be. This reads nothing but the codes.
    pub fn distance_bounds(&self, vector: usize, radius: f64) -> Option<[f64; 2]> {
        let clause = &self.query.vectors[vector];
        let table = self.tables[usize::from(clause.field)].as_ref()?;
        let rows =
            self.field(clause.field)?.rows().inspect(|_| self.spend(LOOKUP_WORK + clause.probe.dimensions() / 256));
        rows.filter_map(|(row, _)| table.bounds(row, &clause.probe, radius))
            .reduce(|a, b| [a[0].min(b[0]), a[1].min(b[1])])
    }

    /// The values of a field, unless the document lacks it or it has expired.
    pub fn field(&self, number: u8) -> Option<Chunks<'a>> {
        let name = &self.schema.fields[usize::from(number)].locator.text;
        let has_expired = || matches!(self.source(), Some(Source::Hash(hash)) if hash.get(name, self.now_ms).is_none());
        let values = self.document.field(number).filter(|_| !(self.document.has_timed_fields && has_expired()))?;
        self.spend(values.0.len() / BYTES_PER_WORK);
        Some(values)
    }

    pub fn spend(&self, work: usize) {
        self.work.set(self.work.get() + work);
    }

    /// The sum of `count` over TEXT fields, with their weights. `None` if all counts are zero.
    fn frequency(&self, fields: &[u8], count: impl Fn(Chunks<'_>) -> usize) -> Option<f64> {
        let weighted = |number: &u8| {
            let Kind::Text { weight, .. } = self.schema.fields[usize::from(*number)].kind else { return None };
            let values = self.field(*number)?;
            self.spend(1 + values.0.len() / TERM_BYTES_PER_WORK);
            Some(count(values)).filter(|count| *count > 0).map(|count| count as f64 * weight)
        };
        fields.iter().filter_map(weighted).reduce(|sum, more| sum + more)
    }

    fn idf(&self, term: usize) -> f64 {
        let (all, having) = (self.relevance.document_count as f64, self.relevance.frequencies[term] as f64);
        (1.0 + (all - having + 0.5) / (having + 0.5)).ln()
    }

    fn saturated(&self, frequency: f64) -> f64 {
        let Relevance { document_count, total_length, .. } = *self.relevance;
        let relative_length = f64::from(self.document.length) * document_count as f64 / total_length.max(1) as f64;
        frequency * (K1 + 1.0) / (frequency + K1 * (1.0 - B + B * relative_length))
    }
}

fn count_phrases(values: Chunks<'_>, phrase: &[Term]) -> usize {
    let is_it = |term: &Term, (text, stem): (&[u8], &[u8])| term.text == text || !term.is_verbatim && term.stem == stem;
    let (mut terms, mut count) = (values.terms(), 0);
    while let Some(first) = terms.next() {
        if is_it(&phrase[0], first) {
            let mut following = terms.clone();
            count += usize::from(phrase[1..].iter().all(|term| following.next().is_some_and(|it| is_it(term, it))));
        }
    }
    count
}

fn count_like(values: Chunks<'_>, pattern: &Pattern) -> usize {
    values.terms().filter(|(term, _)| *term != GAP && pattern.matches(term)).count()
}
