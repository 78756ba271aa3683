//! The commands that an edge sends, and what their replies mean.

use crate::queries::PendingWrite;
use crate::{Row, Value as RowValue};
use client::{Value, encode};

/// Replies with these codes say that a command has not run, and that it may succeed soon or on another node.
const TEMPORARY: [&str; 7] = ["MOVED", "CLUSTERDOWN", "TRYAGAIN", "LOADING", "READONLY", "MASTERDOWN", "BUSY"];

/// The kind of server at the home.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Product {
    Pinion,
    /// Redis or Valkey.
    Redis,
}

impl Product {
    /// A command whose reply follows the invalidations of all earlier writes, and shows whether the server is a
    /// primary. Redis has one thread, so any command would do for the first.
    pub fn sync(self) -> &'static [&'static [u8]] {
        match self {
            Product::Pinion => &[b"PINION", b"SYNC", b"WITHCLASSES"],
            Product::Redis => &[b"HELLO", b"3"],
        }
    }

    /// The consistency classes in a reply to `sync`.
    pub fn classes(self, reply: &Value) -> Result<Vec<(Vec<u8>, u64)>, String> {
        match self {
            Product::Pinion => client::parse_classes(reply).ok_or_else(unexpected),
            Product::Redis if field(reply, "role") == Some("master") => Ok(Vec::new()),
            Product::Redis => Err("it has become a replica".to_owned()),
        }
    }

    /// Appends the commands that read a key, and returns their number.
    pub fn encode_read(self, key: &[u8], bytes_max: usize, out: &mut Vec<u8>) -> usize {
        if self == Product::Pinion {
            let bytes_max = bytes_max.min(i64::MAX as usize).to_string();
            encode([b"PINION", &b"FETCH"[..], key, bytes_max.as_bytes()], out);
            return 1;
        }
        encode([b"DUMP", key], out);
        encode([b"PTTL", key], out);
        encode([b"TYPE", key], out);
        3
    }

    /// Appends the one command of a write.
    pub fn encode_write(self, key: &[u8], write: &PendingWrite, out: &mut Vec<u8>) -> Result<(), String> {
        let left_ms = write.expires_at_ms.map(|at_ms| at_ms.saturating_sub(crate::unix_ms()));
        let ttl_ms = left_ms.unwrap_or(0);
        let (ttl, flags) = (ttl_ms.to_string(), write.flags.to_string());
        match (write.values.first().filter(|_| left_ms != Some(0)), write.flags, self) {
            (None, ..) => encode([b"DEL", key], out),
            (Some(value), 0, _) if ttl_ms == 0 => encode([b"SET", key, value], out),
            (Some(value), 0, _) => encode([b"SET", key, value, b"PX", ttl.as_bytes()], out),
            (Some(value), _, Product::Pinion) => {
                encode([b"PINION", &b"STORE"[..], key, flags.as_bytes(), ttl.as_bytes(), value], out);
            }
            (Some(_), _, Product::Redis) => return Err("the home is Redis, which cannot store memcached flags".into()),
        }
        Ok(())
    }
}

/// The item in the replies to a read that was sent at `sent_ms`, in Unix time.
pub(super) fn row(replies: &[Value], sent_ms: u64, bytes_max: usize) -> Result<Option<Row>, String> {
    replies.iter().try_for_each(check)?;
    let (payload, ttl_ms, flags, version) = match (replies, replies.first().map_or(&[][..], Value::items)) {
        ([Value::Null, ..], _) => return Ok(None),
        ([Value::Bulk(payload), Value::Integer(ttl_ms), _], _) => (payload, *ttl_ms, 0, None),
        (_, [Value::Bulk(payload), Value::Integer(ttl_ms), Value::Integer(flags), version]) => {
            (payload, *ttl_ms, *flags as u32, version.as_str().and_then(|text| text.parse().ok()))
        }
        _ => return Err(unexpected()),
    };
    // The home's clock is not compared with this one. -2: the key was deleted after its DUMP.
    let expires_at_ms = (ttl_ms != -1).then(|| sent_ms.saturating_add(ttl_ms.max(0) as u64).min(i64::MAX as u64));
    let value = RowValue::Dump { payload: payload.clone(), flags, expires_at_ms, bytes_max };
    Ok(Some(Row { value, version, revision: None }))
}

/// False for a stream of Redis, which does not report changes to consumer groups.
pub(super) fn is_cacheable(replies: &[Value]) -> bool {
    replies.get(2).and_then(Value::as_str) != Some("stream")
}

/// Fails with the text of an error reply.
pub(super) fn check(reply: &Value) -> Result<(), String> {
    match reply {
        Value::Error(text) => Err(crate::postgres::one_line(&String::from_utf8_lossy(text))),
        _ => Ok(()),
    }
}

pub(super) fn is_temporary(error: &str) -> bool {
    TEMPORARY.contains(&error.split(' ').next().unwrap_or_default())
}

/// A field of the reply to HELLO.
pub(super) fn field<'v>(hello: &'v Value, name: &str) -> Option<&'v str> {
    let Value::Map(fields) = hello else { return None };
    fields.iter().find(|field| field.0.as_str() == Some(name))?.1.as_str()
}

pub(super) fn unexpected() -> String {
    "its reply is not that of Pinion or Redis".to_owned()
}
