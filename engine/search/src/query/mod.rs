//! Queries: their syntax tree, and the documents that can match them.

mod matching;
mod parse;
pub mod postings;
mod vector;

use bytes::Bytes;
use vectors::Probe;

pub use self::matching::{Candidate, Relevance};
pub use self::parse::{Options, parse};
use crate::text::Pattern;

/// A parsed query.
#[derive(Default)]
pub struct Query {
    pub root: Node,
    /// The nearest documents are chosen among those that match `root`.
    pub nearest: Option<Nearest>,
    /// The vectors of its KNN and VECTOR_RANGE clauses.
    pub vectors: Vec<VectorClause>,
    /// Its terms, for their scores.
    pub terms: Vec<Term>,
    /// It needs the terms of TEXT fields.
    pub has_text: bool,
}

pub struct Nearest {
    /// An index of `Query::vectors`.
    pub vector: usize,
    pub count: usize,
}

pub struct VectorClause {
    pub field: u8,
    pub probe: Probe,
    /// The name under which its distance is returned.
    pub distance_name: Option<Bytes>,
}

pub struct Term {
    pub text: Vec<u8>,
    pub stem: Vec<u8>,
    /// It matches only itself, not other terms with its stem.
    pub is_verbatim: bool,
}

#[derive(Default)]
pub enum Node {
    #[default]
    Nothing,
    All,
    And(Vec<Node>),
    Or(Vec<Node>),
    Not(Box<Node>),
    /// Matches every document, and adds to the score of some.
    Optional(Box<Node>),
    Weighted(f64, Box<Node>),
    /// A field, its exact values in order, and patterns.
    Tags(u8, Vec<Vec<u8>>, Vec<Pattern>),
    /// A field and a range, which includes both ends.
    Numbers(u8, [f64; 2]),
    Missing(u8),
    /// Consecutive terms in one of these fields, as a range of `Query::terms`.
    Phrase(Vec<u8>, std::ops::Range<usize>),
    /// Any term with a pattern in one of these fields.
    TermsLike(Vec<u8>, Pattern),
    /// An index of `Query::vectors`, and a radius.
    Within(usize, f64),
}

/// A way to find all documents that match, among others.
#[derive(Clone, Debug)]
pub enum Access {
    Documents,
    /// Ranges of keys in the postings of fields, which include both ends.
    Postings(Vec<(u8, [u64; 2])>),
    /// An index of `Query::vectors`, and a radius. `None` stands for the distance of the nearest documents so far.
    Vectors(usize, Option<f64>),
}

/// A scan tries this many ways side by side.
const ACCESSES_MAX: usize = 4;

impl Query {
    /// The ways to find its documents. There is at least one.
    pub fn accesses(&self) -> Vec<Access> {
        let mut accesses = self.accesses_of(&self.root);
        accesses.truncate(ACCESSES_MAX);
        accesses.extend(self.nearest.as_ref().map(|nearest| Access::Vectors(nearest.vector, None)));
        if accesses.is_empty() { vec![Access::Documents] } else { accesses }
    }

    fn accesses_of(&self, node: &Node) -> Vec<Access> {
        let ranges = match node {
            Node::Nothing => Some(Vec::new()),
            Node::All | Node::Not(_) | Node::Optional(_) | Node::Missing(_) => None,
            Node::Weighted(_, node) => return self.accesses_of(node),
            Node::Within(vector, radius) => return vec![Access::Vectors(*vector, Some(*radius))],
            Node::And(nodes) => return nodes.iter().flat_map(|node| self.accesses_of(node)).collect(),
            Node::Or(nodes) => nodes.iter().try_fold(Vec::new(), |mut all, node| {
                let ranges = |access| if let Access::Postings(ranges) = access { Some(ranges) } else { None };
                all.extend(self.accesses_of(node).into_iter().find_map(ranges)?);
                Some(all)
            }),
            Node::Tags(field, values, patterns) => {
                let exact = values.iter().map(|value| Some([postings::key_of_text(value); 2]));
                exact.chain(patterns.iter().map(postings::keys_of_pattern)).map(|keys| Some((*field, keys?))).collect()
            }
            Node::Numbers(field, range) => Some(vec![(*field, range.map(postings::key_of_number))]),
            Node::Phrase(fields, terms) => {
                // In a field with NOSTEM, a term is its own stem.
                let keys = |term: &Term| [&term.stem, &term.text].map(|it| [postings::key_of_text(it); 2]);
                let of_term = |term| fields.iter().flat_map(move |field| keys(term).map(|keys| (*field, keys)));
                let distinct = |mut ranges: Vec<_>| {
                    ranges.dedup();
                    Access::Postings(ranges)
                };
                return self.terms[terms.clone()].iter().map(|term| distinct(of_term(term).collect())).collect();
            }
            Node::TermsLike(fields, pattern) => {
                postings::keys_of_pattern(pattern).map(|keys| fields.iter().map(|field| (*field, keys)).collect())
            }
        };
        ranges.map(Access::Postings).into_iter().collect()
    }
}
