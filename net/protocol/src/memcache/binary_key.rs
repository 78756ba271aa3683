//! Binary keys: a meta command with the flag `b` writes its key in base64.
//!
//! Invariant: a `Request` has the key decoded, so nothing behind the protocol knows. One that cannot be is empty.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;

use super::KEY_BYTES_MAX;
use crate::Arg;

/// True if the key among these words of a line travels in base64.
#[inline]
pub fn has_binary_key(words: &[Arg<'_>]) -> bool {
    let [name, _, flags @ ..] = words else { return false };
    matches!(name.bytes(), b"mg" | b"ms" | b"md" | b"ma" | b"me")
        && flags.iter().any(|flag| flag.bytes().starts_with(b"b"))
}

/// Such a key as it travels.
pub fn encode_key(key: &[u8]) -> Vec<u8> {
    STANDARD.encode(key).into()
}

/// What a word stands for. One that is too long for a key stays so.
pub(super) fn decode_key(word: &[u8]) -> Vec<u8> {
    if word.len() > KEY_BYTES_MAX { word.to_vec() } else { STANDARD.decode(word).unwrap_or_default() }
}
