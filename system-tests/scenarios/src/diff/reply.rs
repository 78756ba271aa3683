//! Replies as trees that keep every distinction on the wire. The client's `Value` does not: it has one null, and parses
//! doubles.

use std::fmt;

use super::step::quoted;

/// Longer aggregates are abbreviated in reports.
const ITEMS_SHOWN: usize = 40;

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
    /// Parses one reply, which the connection has found to be complete.
    pub fn parse(mut encoded: &[u8]) -> Reply {
        Reply::take(&mut encoded)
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
        str::from_utf8(&self.text).ok()?.parse().ok()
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

    fn take(input: &mut &[u8]) -> Reply {
        let end = input.windows(2).position(|pair| pair == b"\r\n").expect("the reply is complete");
        let mut reply = Reply { marker: input[0], text: input[1..end].to_vec(), ..Reply::default() };
        *input = &input[end + 2..];
        match (reply.marker, reply.number::<usize>()) {
            (b'_', _) | (b'$' | b'*', None) => reply.is_null = true,
            (b'$' | b'=', Some(len)) => (reply.text, *input) = (input[..len].to_vec(), &input[len + 2..]),
            (b'*' | b'~' | b'%', Some(count)) => {
                let count = if reply.marker == b'%' { 2 * count } else { count };
                (reply.text, reply.items) = (Vec::new(), (0..count).map(|_| Reply::take(input)).collect());
            }
            _ => {}
        }
        reply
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
    }
}
