//! Counts of what happened to the senders' requests.

use std::collections::BTreeMap;

/// Distinct prefixes that are counted separately; the rest share one entry.
const PREFIXES_MAX: usize = 32;
const OTHER_PREFIXES: &str = "(other)";

/// Error replies, counted by their first word.
#[derive(Clone, Debug, Default)]
pub struct ErrorCounts(pub BTreeMap<String, u64>);

impl ErrorCounts {
    /// Counts `count` errors with this text.
    pub fn add(&mut self, text: &[u8], count: u64) {
        let word = text.strip_prefix(b"-").unwrap_or(text).split(u8::is_ascii_whitespace).next().unwrap_or_default();
        let word = String::from_utf8_lossy(word);
        if let Some(known) = self.0.get_mut(&*word) {
            *known += count;
        } else {
            let prefix = if self.0.len() < PREFIXES_MAX { &word } else { OTHER_PREFIXES };
            *self.0.entry(prefix.to_owned()).or_default() += count;
        }
    }
}

/// Counts of requests, unless stated otherwise.
#[derive(Clone, Debug, Default)]
pub struct Totals {
    /// Due by the schedule.
    pub offered: u64,
    /// Handed to a socket.
    pub written: u64,
    /// Answered without an error.
    pub served: u64,
    /// Answered with an error.
    pub refused: u64,
    /// Written, but unanswered when their connection ended.
    pub abandoned: u64,
    /// Connections that the senders closed after a timeout.
    pub timeouts: u64,
    /// Connections that failed, or that the server closed.
    pub broken: u64,
    /// The errors in the replies.
    pub errors: ErrorCounts,
}

impl Totals {
    /// Adds the counts of another thread.
    pub fn merge(&mut self, other: &Totals) {
        self.offered += other.offered;
        self.written += other.written;
        self.served += other.served;
        self.refused += other.refused;
        self.abandoned += other.abandoned;
        self.timeouts += other.timeouts;
        self.broken += other.broken;
        other.errors.0.iter().for_each(|(prefix, count)| self.errors.add(prefix.as_bytes(), *count));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn errors_are_counted_by_a_bounded_number_of_prefixes() {
        let mut errors = ErrorCounts::default();
        for text in ["-TRYAGAIN busy", "TRYAGAIN later", "OOM"] {
            errors.add(text.as_bytes(), 1);
        }
        (0..100).for_each(|number| errors.add(number.to_string().as_bytes(), 1));
        assert_eq!((errors.0["TRYAGAIN"], errors.0["OOM"], errors.0[OTHER_PREFIXES]), (2, 1, 70));
    }
}
