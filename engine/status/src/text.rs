//! Formats numbers, sizes, durations and keys for people.

use std::fmt::Write;

/// `5,461`.
pub fn count(number: u64) -> String {
    let digits = number.to_string();
    let groups: Vec<_> = digits.as_bytes().rchunks(3).rev().map(String::from_utf8_lossy).collect();
    groups.join(",")
}

/// `1 slot`, `5,461 slots`.
pub fn plural(number: u64, noun: &str) -> String {
    format!("{} {noun}{}", count(number), if number == 1 { "" } else { "s" })
}

/// `1.5 GiB`.
pub fn bytes(bytes: u64) -> String {
    let unit = [("TiB", 40), ("GiB", 30), ("MiB", 20), ("KiB", 10)].into_iter().find(|(_, shift)| bytes >> shift > 0);
    unit.map_or(format!("{bytes} B"), |(name, shift)| format!("{:.1} {name}", bytes as f64 / (1u64 << shift) as f64))
}

/// `6 days`, `3 hours`, `5 minutes` or `40 s`, rounded to the nearest.
pub fn duration(seconds: u64) -> String {
    let unit = [("day", 86_400), ("hour", 3600), ("minute", 60)].into_iter().find(|(_, length)| seconds >= 2 * length);
    unit.map_or(format!("{seconds} s"), |(name, length)| plural(seconds.saturating_add(length / 2) / length, name))
}

/// Text from a client, safe for a terminal or a page: invalid UTF-8, control characters and characters that change the
/// direction of text become `\xNN`, and a backslash is doubled.
pub fn printable(bytes: &[u8]) -> String {
    let escape = |bytes: &[u8], text: &mut String| {
        bytes.iter().try_for_each(|byte| write!(text, "\\x{byte:02x}")).expect("writing to a string succeeds");
    };
    let mut text = String::new();
    for chunk in bytes.utf8_chunks() {
        for character in chunk.valid().chars() {
            let is_layout =
                matches!(character, '\u{200e}' | '\u{200f}' | '\u{2028}'..='\u{202e}' | '\u{2066}'..='\u{2069}');
            match character {
                '\\' => text.push_str("\\\\"),
                _ if character.is_control() || is_layout => {
                    escape(character.encode_utf8(&mut [0; 4]).as_bytes(), &mut text);
                }
                _ => text.push(character),
            }
        }
        escape(chunk.invalid(), &mut text);
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn numbers_are_rounded_and_grouped() {
        assert_eq!([0, 999, 5461, 1_234_567].map(count), ["0", "999", "5,461", "1,234,567"]);
        assert_eq!([0, 1023, 1536, 3 << 30].map(bytes), ["0 B", "1023 B", "1.5 KiB", "3.0 GiB"]);
        assert_eq!([119, 300, 86_400, 6 * 86_400 - 5].map(duration), ["119 s", "5 minutes", "24 hours", "6 days"]);
    }

    #[test]
    fn client_text_cannot_control_a_terminal() {
        assert_eq!(printable("é<b>\\".as_bytes()), "é<b>\\\\");
        assert_eq!(printable(b"a\x1b[2J\xff\n"), "a\\x1b[2J\\xff\\x0a");
        assert_eq!(printable("\u{202e}".as_bytes()), "\\xe2\\x80\\xae");
    }
}
