//! Custom commands, with memtier_benchmark's placeholders for keys and values, and one for numbers.
//!
//! `LPUSH __key__ __data__` targets a different list each time. Spaces separate arguments, except within quotes.

use std::str::FromStr;

use super::resp;

const KEY: &str = "__key__";
const DATA: &str = "__data__";
const NUMBER: &str = "__number__";

#[derive(Clone, Debug, PartialEq)]
enum Piece {
    Text(String),
    Key,
    Data,
    Number,
}

/// A parsed custom command.
#[derive(Clone, Debug, PartialEq)]
pub struct Template {
    /// The pieces of each argument.
    words: Vec<Vec<Piece>>,
}

impl FromStr for Template {
    type Err = String;

    fn from_str(text: &str) -> Result<Template, String> {
        let (mut words, mut word, mut quote) = (Vec::new(), None::<String>, None);
        for c in text.chars() {
            match (quote, c) {
                (None, '"' | '\'') => {
                    quote = Some(c);
                    word.get_or_insert_default();
                }
                (Some(open), _) if c == open => quote = None,
                (None, c) if c.is_whitespace() => words.extend(word.take()),
                _ => word.get_or_insert_default().push(c),
            }
        }
        words.extend(word);
        if quote.is_some() || words.is_empty() {
            return Err("expected a command such as 'LPUSH __key__ __data__', with its quotes closed".into());
        }
        Ok(Template { words: words.iter().map(|word| pieces(word)).collect() })
    }
}

fn pieces(word: &str) -> Vec<Piece> {
    let mut pieces = Vec::new();
    let mut rest = word;
    while let Some((at, mark)) = [KEY, DATA, NUMBER].iter().filter_map(|mark| Some((rest.find(mark)?, *mark))).min() {
        if at > 0 {
            pieces.push(Piece::Text(rest[..at].to_owned()));
        }
        pieces.push(match mark {
            KEY => Piece::Key,
            DATA => Piece::Data,
            _ => Piece::Number,
        });
        rest = &rest[at + mark.len()..];
    }
    if !rest.is_empty() || pieces.is_empty() {
        pieces.push(Piece::Text(rest.to_owned()));
    }
    pieces
}

impl Template {
    /// Appends the command for this key and number; `write_value` appends a value.
    pub fn write(&self, (key, number): (&[u8], u32), mut write_value: impl FnMut(&mut Vec<u8>), out: &mut Vec<u8>) {
        resp::write_header(b'*', self.words.len(), out);
        for pieces in &self.words {
            let start = out.len();
            for piece in pieces {
                match piece {
                    Piece::Text(text) => out.extend_from_slice(text.as_bytes()),
                    Piece::Key => out.extend_from_slice(key),
                    Piece::Data => write_value(out),
                    Piece::Number => out.extend_from_slice(itoa::Buffer::new().format(number).as_bytes()),
                }
            }
            // The length is known only now. Moving the header to the front avoids an allocation per argument.
            let bytes = out.len() - start;
            resp::write_header(b'$', bytes, out);
            out[start..].rotate_left(bytes);
            out.extend_from_slice(b"\r\n");
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn written(text: &str) -> String {
        let mut out = Vec::new();
        let template: Template = text.parse().unwrap();
        template.write((b"key:7", 12), |out| out.extend_from_slice(b"v"), &mut out);
        String::from_utf8(out).unwrap()
    }

    #[test]
    fn placeholders_are_filled_at_any_position() {
        assert_eq!(written("GET __key__"), "*2\r\n$3\r\nGET\r\n$5\r\nkey:7\r\n");
        assert_eq!(written("X __number__"), "*2\r\n$1\r\nX\r\n$2\r\n12\r\n");
        assert_eq!(written("X a__key__b__data__  ''"), "*3\r\n$1\r\nX\r\n$8\r\nakey:7bv\r\n$0\r\n\r\n");
        assert_eq!(written("ECHO 'two words'"), "*2\r\n$4\r\nECHO\r\n$9\r\ntwo words\r\n");
        assert!("".parse::<Template>().is_err() && "GET 'a".parse::<Template>().is_err());
    }
}
