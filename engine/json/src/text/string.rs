//! Scans, escapes and unescapes strings.

use crate::meter::{Meter, SCANNED_AT_ONCE};

/// The characters with a short escape, and the letters of those.
const SHORT_ESCAPES: [(u8, u8); 7] =
    [(b'"', b'"'), (b'\\', b'\\'), (8, b'b'), (12, b'f'), (b'\n', b'n'), (b'\r', b'r'), (b'\t', b't')];

/// The number of bytes before the first that has to be escaped, up to `SCANNED_AT_ONCE`.
#[inline]
pub fn plain_run(bytes: &[u8]) -> usize {
    const ONES: u64 = u64::MAX / 255;
    let mut length = 0;
    while let Some(word) = bytes[length..].first_chunk().map(|word| u64::from_le_bytes(*word)) {
        // The high bit of the first byte below `bound` is the lowest that is set.
        let below = |word: u64, bound: u64| word.wrapping_sub(ONES * bound) & !word;
        // Flipping this bit puts the quote right after the control characters.
        let found = (below(word ^ (ONES * 2), 0x21) | below(word ^ (ONES * 0x5C), 1)) & (ONES << 7);
        if found != 0 {
            return length + found.trailing_zeros() as usize / 8;
        }
        length += 8;
        if length == SCANNED_AT_ONCE {
            return length;
        }
    }
    length + bytes[length..].iter().take_while(|byte| !needs_escape(**byte)).count()
}

pub fn needs_escape(byte: u8) -> bool {
    matches!(byte, ..0x20 | b'"' | b'\\')
}

/// The character that the letter of a short escape stands for.
pub fn of_short_escape(letter: u8) -> Option<u8> {
    SHORT_ESCAPES.iter().find(|(_, it)| *it == letter).map(|(byte, _)| *byte)
}

/// The escape of a byte that needs one.
pub fn escape(byte: u8, buffer: &mut [u8; 6]) -> &[u8] {
    let hex = |digit: u8| b"0123456789abcdef"[usize::from(digit)];
    let letter = SHORT_ESCAPES.iter().find(|(it, _)| *it == byte).map(|(_, letter)| *letter);
    *buffer = [b'\\', letter.unwrap_or(b'u'), b'0', b'0', hex(byte >> 4), hex(byte & 15)];
    &buffer[..if letter.is_some() { 2 } else { 6 }]
}

/// Appends a string with its quotes.
pub fn quote(mut content: &[u8], into: &mut Vec<u8>, meter: &Meter<'_>) {
    meter.push(into, b'"');
    while let Some(&first) = content.first() {
        let (length, buffer) = (plain_run(content), &mut [0; 6]);
        meter.append(into, if length > 0 { &content[..length] } else { escape(first, buffer) });
        content = &content[length.max(1)..];
    }
    meter.push(into, b'"');
}

/// The content of the string that `text` in normal form begins with, in short parts.
pub fn unquote<'a>(text: &'a [u8], meter: &'a Meter<'_>) -> impl Iterator<Item = &'a [u8]> {
    static ASCII: [u8; 128] = {
        let (mut all, mut at) = ([0; 128], 0);
        while at < all.len() {
            (all[at], at) = (at as u8, at + 1);
        }
        all
    };
    let mut rest = &text[1..];
    std::iter::from_fn(move || {
        let one = |byte: u8| std::slice::from_ref(&ASCII[usize::from(byte)]);
        let (part, length) = match *rest {
            [b'"', ..] => return None,
            [b'\\', b'u', _, _, high, low, ..] => (one((high & 1) << 4 | char::from(low).to_digit(16)? as u8), 6),
            [b'\\', letter, ..] => (one(of_short_escape(letter)?), 2),
            _ => rest.split_at_checked(plain_run(rest)).map(|(part, _)| (part, part.len()))?,
        };
        meter.scan(length);
        rest = &rest[length..];
        Some(part)
    })
}

/// The length of the content of such a string.
pub fn length(text: &[u8], meter: &Meter<'_>) -> usize {
    unquote(text, meter).map(<[u8]>::len).sum()
}

/// The offset after the string that begins at `start` of text in normal form. Counts only long strings.
#[inline]
pub fn end(text: &[u8], start: usize, meter: &Meter<'_>) -> usize {
    let (mut at, mut counted) = (start + 1, start);
    loop {
        at += plain_run(&text[at..]);
        match text[at] {
            b'"' => return at + 1,
            b'\\' => at += 2,
            _ => {}
        }
        if at - counted >= SCANNED_AT_ONCE {
            meter.scan(at - std::mem::replace(&mut counted, at));
        }
    }
}
