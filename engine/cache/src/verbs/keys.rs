//! Extracts the keys of a memcached request for hot key detection and permissions.

use protocol::Arg;
use protocol::memcache::KEY_BYTES_MAX;

use super::Verb;

/// The keys among a request's arguments. Empty if the first key is missing or too long.
pub(crate) fn named_keys<'a>(verb: Verb, words: &'a [Arg<'a>]) -> &'a [Arg<'a>] {
    let (first, _) = verb.shape();
    let keys = match verb {
        Verb::Get | Verb::Gets | Verb::Gat | Verb::Gats => words.get(first..),
        Verb::Set | Verb::Add | Verb::Replace | Verb::Append | Verb::Prepend | Verb::Cas => words.get(first..=first),
        Verb::Delete | Verb::Incr | Verb::Decr | Verb::Touch | Verb::Meta(_) => words.get(first..=first),
        Verb::FlushAll | Verb::Stats | Verb::Version | Verb::Verbosity | Verb::CacheMemlimit => None,
        Verb::Slabs | Verb::Watch | Verb::Shutdown | Verb::Quit | Verb::Noop | Verb::Unknown => None,
    };
    let keys = keys.unwrap_or_default();
    if keys.first().is_some_and(|key| key.bytes().len() > KEY_BYTES_MAX) { &[] } else { keys }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_keys_of_a_request_are_found() {
        let long = "k".repeat(KEY_BYTES_MAX + 1);
        let table: &[(Verb, &[&str], &[&str])] = &[
            (Verb::Get, &["get", "a", "b"], &["a", "b"]),
            (Verb::Gats, &["gats", "10", "a", "b"], &["a", "b"]),
            (Verb::Gat, &["gat"], &[]),
            (Verb::Set, &["set", "a", "0", "0", "1", "v"], &["a"]),
            (Verb::Touch, &["touch", "a", "0"], &["a"]),
            (Verb::Delete, &["delete"], &[]),
            (Verb::Delete, &["delete", &long], &[]),
            (Verb::Stats, &["stats", "items"], &[]),
        ];
        for (verb, words, expected) in table {
            let args: Vec<Arg<'_>> = words.iter().map(|word| Arg::new(word.as_bytes())).collect();
            let found: Vec<&[u8]> = named_keys(*verb, &args).iter().map(|key| key.bytes()).collect();
            let expected: Vec<&[u8]> = expected.iter().map(|key| key.as_bytes()).collect();
            assert_eq!(found, expected, "{words:?}");
        }
    }
}
