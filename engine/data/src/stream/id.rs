//! Parsing and formatting of stream entry IDs, `milliseconds-sequence`.

use interface::CommandError;
use keyspace::{Entry, StreamId};
use protocol::Reply;

const INVALID: CommandError = CommandError::text("ERR Invalid stream ID specified as stream command argument");

/// Parses a part of an ID. As in Redis, it may have leading spaces, a plus sign and leading zeroes.
fn number(text: &[u8]) -> Option<u64> {
    std::str::from_utf8(text.trim_ascii_start()).ok()?.parse().ok()
}

/// Parses an ID. `seq` is the default if the sequence number is omitted.
pub fn parse(text: &[u8], seq: u64) -> Result<StreamId, CommandError> {
    let id = match text.iter().position(|&byte| byte == b'-') {
        None => number(text).map(|ms| StreamId { ms, seq }),
        Some(at) => number(&text[..at]).zip(number(&text[at + 1..])).map(|(ms, seq)| StreamId { ms, seq }),
    };
    id.ok_or(INVALID)
}

/// The ID argument of XADD.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum NewId {
    /// `*`.
    Any,
    /// `milliseconds-*`.
    In(u64),
    /// An explicit ID.
    Is(StreamId),
}

impl NewId {
    pub fn parse(text: &[u8]) -> Result<NewId, CommandError> {
        match text.strip_suffix(b"-*") {
            _ if text == b"*" => Ok(NewId::Any),
            Some(ms) => number(ms).map(NewId::In).ok_or(INVALID),
            None => parse(text, 0).map(NewId::Is),
        }
    }

    /// Resolves to an ID greater than `last`, or `None` if that is impossible.
    pub fn resolve(self, last: StreamId, now_ms: u64) -> Option<StreamId> {
        let id = match self {
            NewId::Any if now_ms > last.ms => StreamId { ms: now_ms, seq: 0 },
            NewId::Any => return last.next(),
            NewId::In(ms) if ms == last.ms => StreamId { ms, seq: last.seq.checked_add(1)? },
            NewId::In(ms) => StreamId { ms, seq: 0 },
            NewId::Is(id) => id,
        };
        (id > last).then_some(id)
    }
}

/// Parses the start of a range, which may be `-`, `+` or exclusive.
pub(crate) fn parse_start(text: &[u8]) -> Result<StreamId, CommandError> {
    const NO_START: CommandError = CommandError::text("ERR invalid start ID for the interval");
    match text {
        b"-" => Ok(StreamId::MIN),
        b"+" => Ok(StreamId::MAX),
        [b'(', id @ ..] if !id.is_empty() => parse(id, 0)?.next().ok_or(NO_START),
        id => parse(id, 0),
    }
}

/// Parses the end of a range, which may be `-`, `+` or exclusive.
pub(crate) fn parse_end(text: &[u8]) -> Result<StreamId, CommandError> {
    const NO_END: CommandError = CommandError::text("ERR invalid end ID for the interval");
    match text {
        b"-" => Ok(StreamId::MIN),
        b"+" => Ok(StreamId::MAX),
        [b'(', id @ ..] if !id.is_empty() => parse(id, u64::MAX)?.previous().ok_or(NO_END),
        id => parse(id, u64::MAX),
    }
}

/// Formats an ID.
pub fn format_id(id: StreamId) -> Vec<u8> {
    let (mut ms, mut seq) = (itoa::Buffer::new(), itoa::Buffer::new());
    [ms.format(id.ms).as_bytes(), b"-", seq.format(id.seq).as_bytes()].concat()
}

/// Writes an ID as a bulk string.
pub(crate) fn reply_id(reply: &mut Reply<'_>, id: StreamId) {
    /// Two numbers of 20 digits, and the dash.
    const BYTES_MAX: usize = 41;
    let (mut text, mut digits) = ([b'-'; BYTES_MAX], itoa::Buffer::new());
    let ms = digits.format(id.ms).as_bytes();
    text[..ms.len()].copy_from_slice(ms);
    let start = ms.len() + 1;
    let seq = digits.format(id.seq).as_bytes();
    text[start..start + seq.len()].copy_from_slice(seq);
    reply.bulk(&text[..start + seq.len()]);
}

/// Writes an entry as its ID followed by its fields.
pub(crate) fn reply_entry(reply: &mut Reply<'_>, entry: &Entry<'_>) {
    reply.array(2);
    reply_id(reply, entry.id);
    reply_fields(reply, entry);
}

/// Writes an entry's field names and values as one array.
pub(crate) fn reply_fields(reply: &mut Reply<'_>, entry: &Entry<'_>) {
    reply.array(entry.field_count() * 2);
    for (name, value) in entry.fields() {
        reply.bulk(name);
        reply.bulk(value);
    }
}
