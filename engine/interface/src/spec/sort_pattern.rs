//! The BY and GET patterns of SORT, which turn an element into a key: `weight_*`, or `user:*->name` for a hash field.

use protocol::Arg;

/// A pattern, split at the `*` that stands for the element.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SortPattern<'a> {
    /// The part before the `*`.
    pub before: &'a [u8],
    /// The part after the `*`, without a field.
    pub after: &'a [u8],
    /// The hash field to read, or `None` to read a string.
    pub field: Option<&'a [u8]>,
}

impl<'a> SortPattern<'a> {
    /// Returns `None` if the pattern has no `*`.
    pub fn parse(pattern: &'a [u8]) -> Option<SortPattern<'a>> {
        const ARROW: &[u8] = b"->";
        let at = pattern.iter().position(|&byte| byte == b'*')?;
        let (before, after) = (&pattern[..at], &pattern[at + 1..]);
        let arrow = after.windows(ARROW.len()).position(|word| word == ARROW);
        Some(match arrow.filter(|arrow| arrow + ARROW.len() < after.len()) {
            Some(arrow) => SortPattern { before, after: &after[..arrow], field: Some(&after[arrow + ARROW.len()..]) },
            None => SortPattern { before, after, field: None },
        })
    }

    /// The slot of every key that the pattern can produce, or `None` if the slot depends on the element.
    pub fn slot(&self) -> Option<u16> {
        let open = self.before.iter().position(|&byte| byte == b'{')?;
        let length = self.before[open + 1..].iter().position(|&byte| byte == b'}')?;
        (length > 0).then(|| keyspace::slot(self.before))
    }

    /// Substitutes `element` into the pattern.
    pub fn key(&self, element: &[u8]) -> Vec<u8> {
        [self.before, element, self.after].concat()
    }
}

/// The BY and GET patterns in a SORT request.
pub fn patterns<'a>(args: &'a [Arg<'a>]) -> impl Iterator<Item = SortPattern<'a>> {
    let names = |arg: &Arg<'_>| [&b"by"[..], b"get"].iter().any(|word| arg.bytes().eq_ignore_ascii_case(word));
    let options = args.get(2..).unwrap_or_default();
    options.windows(2).filter(move |pair| names(&pair[0])).filter_map(|pair| SortPattern::parse(pair[1].bytes()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_element_is_substituted_into_the_pattern() {
        let check = |pattern: &str, expected: Option<(&str, Option<&str>)>| {
            let sort_pattern = SortPattern::parse(pattern.as_bytes());
            let found = sort_pattern.map(|sort_pattern| (sort_pattern.key(b"7"), sort_pattern.field));
            let expected = expected.map(|(key, field)| (key.as_bytes().to_vec(), field.map(str::as_bytes)));
            assert_eq!(found, expected, "{pattern}");
        };
        check("nosort", None);
        check("w_*", Some(("w_7", None)));
        check("*", Some(("7", None)));
        check("u:*:x->name", Some(("u:7:x", Some("name"))));
        check("u:*->", Some(("u:7->", None)));
        check("a->b*", Some(("a->b7", None)));
    }

    #[test]
    fn a_hash_tag_before_the_element_fixes_the_slot() {
        let slot = |pattern: &str| SortPattern::parse(pattern.as_bytes()).and_then(|sort_pattern| sort_pattern.slot());
        assert_eq!(slot("{a}:*"), Some(keyspace::slot(b"a")));
        assert_eq!(["a:*", "*:{a}", "{}*{a}", "{*}"].map(slot), [None; 4]);
    }
}
