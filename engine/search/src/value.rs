//! The values in results and expressions, and the rows that they form.

use std::cmp::Ordering;

use bytes::Bytes;
use protocol::Reply;

use crate::args;

/// Longer text is sent by reference.
const COPIED_BYTES_MAX: usize = 16 * 1024;
/// Redis prints numbers with this many digits.
const DIGITS: usize = 12;

#[derive(Clone, Debug, Default)]
pub enum Value {
    #[default]
    Null,
    Number(f64),
    Text(Bytes),
    List(Vec<Value>),
}

/// Values with their names.
#[derive(Clone, Debug, Default)]
pub struct Fields(pub Vec<(Bytes, Value)>);

/// A document in a result, or a group of an aggregation.
#[derive(Debug, Default)]
pub struct Row {
    /// `None` for a group.
    pub key: Option<Bytes>,
    /// The document's `Document::serial`.
    pub serial: u64,
    pub score: f64,
    pub sort_key: Value,
    pub fields: Fields,
}

/// The position of a document in a result. Only the documents of one group have the same.
#[derive(Clone, Debug)]
pub struct Rank {
    pub value: Value,
    pub is_descending: bool,
    pub serial: u64,
}

impl Value {
    pub fn text(bytes: &[u8]) -> Value {
        Value::Text(Bytes::copy_from_slice(bytes))
    }

    pub fn as_number(&self) -> Option<f64> {
        match self {
            Value::Number(number) => Some(*number),
            Value::Text(text) => args::number(text),
            Value::Null | Value::List(_) => None,
        }
    }

    pub fn as_text(&self) -> Option<Bytes> {
        match self {
            Value::Number(number) => Some(format_number(*number).into()),
            Value::Text(text) => Some(text.clone()),
            Value::Null | Value::List(_) => None,
        }
    }

    /// A total order: numbers, texts, lists, null.
    pub fn compare(&self, other: &Value) -> Ordering {
        let rank = |value: &Value| match value {
            Value::Number(_) => 0,
            Value::Text(_) => 1,
            Value::List(_) => 2,
            Value::Null => 3,
        };
        match (self, other) {
            (Value::Number(a), Value::Number(b)) => (a + 0.0).total_cmp(&(b + 0.0)),
            (Value::Text(a), Value::Text(b)) => a.cmp(b),
            (Value::List(a), Value::List(b)) => {
                a.iter().zip(b).map(|(a, b)| a.compare(b)).find(|it| it.is_ne()).unwrap_or(a.len().cmp(&b.len()))
            }
            _ => rank(self).cmp(&rank(other)),
        }
    }

    /// The order of SORTBY, in which a missing value is last in both directions.
    pub fn compare_for_sort(&self, other: &Value, is_descending: bool) -> Ordering {
        let has_null = matches!(self, Value::Null) || matches!(other, Value::Null);
        if is_descending && !has_null { other.compare(self) } else { self.compare(other) }
    }

    /// Its memory, without its own size.
    pub fn held_bytes(&self) -> usize {
        match self {
            Value::Null | Value::Number(_) => 0,
            Value::Text(text) => text.len(),
            Value::List(values) => values.iter().map(|it| size_of::<Value>() + it.held_bytes()).sum(),
        }
    }

    pub fn write(&self, reply: &mut Reply<'_>) {
        match self {
            Value::Null => reply.null(),
            Value::Number(number) => reply.bulk(format_number(*number).as_bytes()),
            Value::Text(text) if text.len() > COPIED_BYTES_MAX => reply.large(text),
            Value::Text(text) => reply.bulk(text),
            Value::List(values) => {
                reply.array(values.len());
                values.iter().for_each(|value| value.write(reply));
            }
        }
    }
}

impl Fields {
    pub fn get(&self, name: &[u8]) -> &Value {
        static NULL: Value = Value::Null;
        self.0.iter().find(|(own, _)| own == name).map_or(&NULL, |(_, value)| value)
    }

    pub fn set(&mut self, name: &Bytes, value: Value) {
        match self.0.iter_mut().find(|(own, _)| own == name) {
            Some(field) => field.1 = value,
            None => self.0.push((name.clone(), value)),
        }
    }

    pub fn held_bytes(&self) -> usize {
        let values = self.0.iter().map(|(name, value)| name.len() + value.held_bytes());
        self.0.capacity() * size_of::<(Bytes, Value)>() + values.sum::<usize>()
    }

    pub fn write(&self, reply: &mut Reply<'_>) {
        reply.map(self.0.len());
        for (name, value) in &self.0 {
            reply.bulk(name);
            value.write(reply);
        }
    }
}

impl Row {
    pub fn held_bytes(&self) -> usize {
        size_of::<Row>()
            + self.key.as_ref().map_or(0, Bytes::len)
            + self.sort_key.held_bytes()
            + self.fields.held_bytes()
    }
}

/// An integer with all its digits, and any other number as C's `%.12g` prints it.
pub fn format_number(number: f64) -> String {
    if number.fract() == 0.0 && number.abs() < i64::MAX as f64 {
        return (number as i64).to_string();
    }
    let scientific = format!("{number:.0$e}", DIGITS - 1);
    let Some((digits, Ok(exponent))) = scientific.split_once('e').map(|(a, b)| (a, b.parse::<i32>())) else {
        return scientific.to_ascii_lowercase();
    };
    let trim = |it: &str| if it.contains('.') { it.trim_end_matches('0').trim_end_matches('.') } else { it }.to_owned();
    match usize::try_from(DIGITS as i32 - 1 - exponent) {
        Ok(decimals) if exponent >= -4 => trim(&format!("{number:.decimals$}")),
        _ => format!("{}e{exponent:+03}", trim(digits)),
    }
}

impl Ord for Rank {
    fn cmp(&self, other: &Rank) -> Ordering {
        let by_serial =
            if self.is_descending { other.serial.cmp(&self.serial) } else { self.serial.cmp(&other.serial) };
        self.value.compare_for_sort(&other.value, self.is_descending).then(by_serial)
    }
}

impl PartialOrd for Rank {
    fn partial_cmp(&self, other: &Rank) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl PartialEq for Rank {
    fn eq(&self, other: &Rank) -> bool {
        self.cmp(other).is_eq()
    }
}

impl Eq for Rank {}
