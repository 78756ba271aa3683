//! Paths, in Redis's dialect of JSONPath.
//!
//! A path that does not begin with `$`, `$.` or `$[` is a legacy path. It selects the same values as if it did, but
//! commands reply about only one of them.

mod parse;
mod select;

use std::cmp::Ordering;

/// A parsed path. The default is the legacy path of the root.
#[derive(Default)]
pub struct Path {
    pub is_modern: bool,
    pub segments: Vec<Segment>,
    /// The paths from `$` inside its filters. One can refer only to those before it.
    rooted: Vec<Vec<Segment>>,
}

pub enum Segment {
    /// The members with these names, which are quoted and in normal form.
    Names(Vec<Vec<u8>>),
    Indexes(Vec<i64>),
    Slice {
        start: i64,
        end: i64,
        step: usize,
    },
    Children,
    /// The value and everything in it.
    Descendants,
    Filter(Condition),
}

pub enum Condition {
    Any(Vec<Condition>),
    All(Vec<Condition>),
    Exists(Term),
    Compare(Term, Operator, Term),
}

pub enum Term {
    /// A path from `@`.
    Current(Vec<Segment>),
    /// An index of `Path::rooted`.
    Rooted(usize),
    /// The text of a scalar.
    Literal(Vec<u8>),
}

#[derive(Clone, Copy)]
pub enum Operator {
    Equal,
    NotEqual,
    Order(fn(Ordering) -> bool),
    Matches,
}

/// True for the texts that name the root.
#[inline]
pub fn is_root(text: &[u8]) -> bool {
    matches!(text, b"$" | b".")
}

/// False for a legacy path.
#[inline]
pub fn is_modern(text: &[u8]) -> bool {
    matches!(text, [b'$'] | [b'$', b'.' | b'[', ..])
}

/// An estimate of how often a path scans a document, from its text alone. It is 1 if it selects at most one value.
#[inline]
pub fn passes(text: &[u8]) -> usize {
    let (mut passes, mut has_descent, mut previous) = (1usize, false, 0);
    for (at, &byte) in text.iter().take(parse::PATH_BYTES_MAX).enumerate() {
        passes = passes.saturating_mul(match (std::mem::replace(&mut previous, byte), byte) {
            (b'.', b'.') if std::mem::replace(&mut has_descent, true) => 1024,
            (b'.', b'.') => 8,
            // Each value of one side is compared with each of the other.
            (_, b'$') if at > 0 => 1024,
            (b'=', b'~') => 16,
            (_, b'?') => 4,
            (_, b'*' | b':' | b',' | b'&' | b'|') => 2,
            _ => 1,
        });
    }
    passes
}
