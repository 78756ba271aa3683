//! The recent exchanges of a connection, for error reports.

use std::collections::VecDeque;

const KEPT: usize = 200;
const SHOWN: usize = 12;
const BRIEF_BYTES: usize = 24;

/// One line per exchange, with words separated by spaces.
#[derive(Debug, Default)]
pub struct RecentExchanges(VecDeque<String>);

impl RecentExchanges {
    /// Records an exchange.
    pub fn keep(&mut self, line: String) {
        self.0.truncate(KEPT - 1);
        self.0.push_front(line);
    }

    /// The last exchanges that named one of `keys`, the newest first.
    pub fn of(&self, keys: &[String]) -> String {
        let names = |line: &&String| line.split(' ').any(|word| keys.iter().any(|key| key == word));
        let lines: Vec<&str> = self.0.iter().filter(names).take(SHOWN).map(String::as_str).collect();
        lines.join("\n           ")
    }
}

/// A short prefix of an argument, to avoid formatting a large value.
pub fn brief(bytes: &[u8]) -> String {
    let end = if bytes.len() > BRIEF_BYTES { "~" } else { "" };
    format!("{}{end}", bytes[..bytes.len().min(BRIEF_BYTES)].escape_ascii())
}
