//! Splits text into terms, and matches terms and tags against patterns.

use std::borrow::Cow;

use frostem::{Algorithm, Stemmer};
use interface::text::glob::{self, Case};

/// Redis's default stop words.
pub const STOP_WORDS: &str = "\
    a an and are as at be but by for if in into is it no not of on or such that the their then there these they \
    this to was will with";

/// Longer terms are not stemmed.
const STEMMED_BYTES_MAX: usize = 64;

/// Matches a term or a tag by a part of it.
#[derive(Debug)]
pub enum Pattern {
    Prefix(Vec<u8>),
    Suffix(Vec<u8>),
    /// With `*`, `?` and backslashes.
    Glob(Vec<u8>),
}

impl Pattern {
    /// Matches anything that contains `part`.
    pub fn infix(part: &[u8]) -> Pattern {
        Pattern::Glob([&b"*"[..], &Vec::from_iter(part.iter().flat_map(|byte| [b'\\', *byte])), b"*"].concat())
    }

    pub fn matches(&self, term: &[u8]) -> bool {
        match self {
            Pattern::Prefix(prefix) => term.starts_with(prefix),
            Pattern::Suffix(suffix) => term.ends_with(suffix),
            Pattern::Glob(pattern) => glob::matches(pattern, term, Case::Sensitive),
        }
    }
}

/// True for the bytes between terms, unless a backslash precedes them.
pub fn is_separator(byte: u8) -> bool {
    byte.is_ascii() && !byte.is_ascii_alphanumeric() && byte != b'_' && byte != b'\\'
}

/// Removes the term that `text` begins with, and returns it without its backslashes. It may be empty.
pub fn take_word(text: &mut &[u8]) -> Vec<u8> {
    let mut word = Vec::new();
    loop {
        let plain = text.iter().take_while(|byte| !is_separator(**byte) && **byte != b'\\').count();
        word.extend_from_slice(&text[..plain]);
        *text = match text[plain..] {
            [b'\\', escaped, ..] if is_separator(escaped) || escaped == b'\\' => {
                word.push(escaped);
                &text[plain + 2..]
            }
            [b'\\', ..] => &text[plain + 1..],
            _ => {
                *text = &text[plain..];
                return word;
            }
        };
    }
}

/// The terms of a text, in lower case.
pub fn terms(mut text: &[u8]) -> impl Iterator<Item = Vec<u8>> {
    let words = std::iter::from_fn(move || {
        text = &text[text.iter().position(|byte| !is_separator(*byte))?..];
        Some(take_word(&mut text))
    });
    words.filter(|word| !word.is_empty()).map(lower_case)
}

pub fn lower_case(mut text: Vec<u8>) -> Vec<u8> {
    match std::str::from_utf8(&text) {
        Ok(unicode) if !text.is_ascii() => unicode.chars().flat_map(char::to_lowercase).collect::<String>().into(),
        _ => {
            text.make_ascii_lowercase();
            text
        }
    }
}

/// The English stem of a term.
pub fn stem(term: &[u8]) -> Cow<'_, [u8]> {
    let Some(word) = std::str::from_utf8(term).ok().filter(|it| it.len() <= STEMMED_BYTES_MAX) else {
        return term.into();
    };
    match Stemmer::new(Algorithm::English).stem(word) {
        Cow::Borrowed(stem) => stem.as_bytes().into(),
        Cow::Owned(stem) => stem.into_bytes().into(),
    }
}
