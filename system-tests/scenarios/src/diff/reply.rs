//! Replies as trees that keep every distinction on the wire. The client's `Value` does not: it has one null, and parses
//! doubles.

use std::fmt;

use super::step::quoted;
use crate::wire::{self, Parsed, Tree, Version};

/// Longer aggregates are abbreviated in reports.
const ITEMS_SHOWN: usize = 40;
/// The marker of a reply that violates the protocol.
const MALFORMED: u8 = b'?';

/// A RESP2 or RESP3 reply.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Reply {
    /// The type byte.
    pub marker: u8,
    /// The content of a string, or the line of any other scalar.
    pub text: Vec<u8>,
    /// The elements of an aggregate. A map has its keys and values in turn.
    pub items: Vec<Reply>,
    /// `_`, `$-1` or `*-1`.
    pub is_null: bool,
}

impl Reply {
    /// Parses one reply. A malformed one differs from every valid one.
    pub fn parse(encoded: &[u8]) -> Reply {
        let why = match wire::parse(encoded, Version::Either) {
            Parsed::Whole(reply, _) => return reply,
            Parsed::Partial => "incomplete",
            Parsed::Broken(why) => why,
        };
        Reply { marker: MALFORMED, text: format!("{why}: {}", quoted(encoded)).into_bytes(), ..Reply::default() }
    }

    pub fn is_error(&self) -> bool {
        self.marker == b'-'
    }

    /// The message, if this is an error.
    pub fn error(&self) -> Option<&str> {
        str::from_utf8(&self.text).ok().filter(|_| self.is_error())
    }

    /// Whether this is an error whose message contains `part`.
    pub fn fails_with(&self, part: &str) -> bool {
        self.error().is_some_and(|message| message.contains(part))
    }

    pub fn is_aggregate(&self) -> bool {
        matches!(self.marker, b'*' | b'~' | b'%') && !self.is_null
    }

    /// The text as a number, whatever the type.
    pub fn number<T: std::str::FromStr>(&self) -> Option<T> {
        wire::number(&self.text)
    }

    /// The texts of all scalars that are not null, depth first.
    pub fn leaves(&self) -> Vec<&[u8]> {
        match self {
            Reply { is_null: true, .. } => Vec::new(),
            _ if self.is_aggregate() => self.items.iter().flat_map(Reply::leaves).collect(),
            _ => vec![&self.text],
        }
    }

    /// The type, or the message of an error without the parts that vary with the command.
    pub fn outline(&self) -> String {
        match self.marker {
            b'-' => {
                let text = String::from_utf8_lossy(&self.text);
                let message = text.split(" script: ").next().unwrap_or_default();
                let unquoted = message.split('\'').step_by(2).collect::<Vec<_>>().join("_");
                unquoted.replace(|letter: char| letter.is_ascii_digit(), "")
            }
            _ if self.is_null => "null".into(),
            MALFORMED => "a malformed reply".into(),
            b':' => "integer".into(),
            b',' => "double".into(),
            b'*' | b'~' | b'%' => "aggregate".into(),
            _ => "string".into(),
        }
    }

    /// If both replies are maps or arrays of names and values, puts the pairs in the order of `other`.
    pub fn order_pairs_like(&mut self, other: &Reply) {
        let position = |name: &Reply| other.items.iter().step_by(2).position(|known| known == name);
        let mut pairs: Vec<&[Reply]> = self.items.chunks(2).collect();
        if self != other && pairs.iter().all(|pair| pair.len() == 2 && pair[0].marker == b'$') {
            pairs.sort_by_key(|pair| position(&pair[0]));
            self.items = pairs.concat();
        }
    }
}

impl Tree<'_> for Reply {
    fn element(marker: u8, text: &[u8], items: Option<Vec<Reply>>) -> Reply {
        Reply { marker, text: text.to_vec(), is_null: items.is_none(), items: items.unwrap_or_default() }
    }
}

impl fmt::Display for Reply {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let marker = char::from(self.marker);
        if self.is_aggregate() {
            let mut items: Vec<String> = self.items.iter().take(ITEMS_SHOWN).map(Reply::to_string).collect();
            items.extend((self.items.len() > ITEMS_SHOWN).then(|| format!("... ({} in all)", self.items.len())));
            write!(f, "{marker}[{}]", items.join(" "))
        } else if self.marker == b'$' && !self.is_null {
            f.write_str(&quoted(&self.text))
        } else {
            write!(f, "{marker}{}", String::from_utf8_lossy(&self.text))
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parsing_keeps_types_and_texts() {
        let reply = Reply::parse(b"*6\r\n$-1\r\n*-1\r\n,-0\r\n$4\r\na\r\nb\r\n%1\r\n+k\r\n_\r\n~0\r\n");
        assert_eq!(reply.to_string(), r#"*[$-1 *-1 ,-0 "a\r\nb" %[+k _] ~[]]"#);
        assert_eq!(Reply::parse(b":01\r\n").outline(), "a malformed reply");
    }
}
