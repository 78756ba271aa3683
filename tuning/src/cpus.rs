//! CPU lists as the kernel writes them: `0-3,8`.

use std::collections::BTreeSet;

/// The highest valid CPU number, which is the limit of both Linux and the server.
pub const NUMBER_MAX: usize = 8191;

/// Parses a list; `None` if it is malformed. An empty string is an empty list.
pub fn parse(text: &str) -> Option<BTreeSet<usize>> {
    let mut numbers = BTreeSet::new();
    for range in text.trim().split(',').map(str::trim).filter(|range| !range.is_empty()) {
        let (first, last) = range.split_once('-').unwrap_or((range, range));
        let (first, last): (usize, usize) = (first.parse().ok()?, last.parse().ok()?);
        if first > last || last > NUMBER_MAX {
            return None;
        }
        numbers.extend(first..=last);
    }
    Some(numbers)
}

/// Parses a hexadecimal mask such as `00000001,0000000f`; `None` if it is malformed.
pub fn parse_mask(text: &str) -> Option<BTreeSet<usize>> {
    let mut numbers = BTreeSet::new();
    for (index, word) in text.trim().rsplit(',').enumerate() {
        let word = u32::from_str_radix(word, 16).ok()?;
        numbers.extend((0..32).filter(|bit| word >> bit & 1 == 1).map(|bit| index * 32 + bit));
    }
    numbers.last().is_none_or(|&last| last <= NUMBER_MAX).then_some(numbers)
}

/// Formats a list in its shortest form.
pub fn shown(numbers: &BTreeSet<usize>) -> String {
    let mut ranges: Vec<(usize, usize)> = Vec::new();
    for &number in numbers {
        match ranges.last_mut() {
            Some((_, last)) if *last + 1 == number => *last = number,
            _ => ranges.push((number, number)),
        }
    }
    let shown = |(first, last): &(usize, usize)| {
        if first == last { first.to_string() } else { format!("{first}-{last}") }
    };
    ranges.iter().map(shown).collect::<Vec<_>>().join(",")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lists_are_read_and_written_as_the_kernel_does() {
        for (text, numbers, again) in [
            ("0-3,8\n", vec![0, 1, 2, 3, 8], "0-3,8"),
            ("5", vec![5], "5"),
            ("", vec![], ""),
            ("1,2,3", vec![1, 2, 3], "1-3"),
        ] {
            let parsed = parse(text).expect("a list");
            assert_eq!(parsed.iter().copied().collect::<Vec<_>>(), numbers, "{text:?}");
            assert_eq!(shown(&parsed), again);
        }
        for strange in ["3-1", "x", "0-", "-1", "0-99999999999", "0-70000", "1 2"] {
            assert_eq!(parse(strange), None, "{strange:?}");
        }
    }

    #[test]
    fn masks_have_their_highest_word_first() {
        assert_eq!(parse_mask("1,80000005\n"), Some([0, 2, 31, 32].into()));
        assert_eq!(parse_mask("00"), Some([].into()));
        for strange in ["", "0-3", "1,,1", "100000000", &format!("1{}", ",0".repeat(256))] {
            assert_eq!(parse_mask(strange), None, "{strange:?}");
        }
    }
}
