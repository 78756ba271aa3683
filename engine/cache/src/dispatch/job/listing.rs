//! The reply of a command that lists keys: an array for KEYS and SCAN, or lines for memcached clients.
//!
//! An array starts with its length, so it is held until the end. Lines are sent as they are found.

use std::io::Write as _;

use keyspace::Type;
use l1::Item;
use protocol::memcache::KEY_BYTES_MAX;
use protocol::{Reply, Version};

/// The reply is kept in chunks of at least this size, so that it is never copied as a whole.
const CHUNK_BYTES_MIN: usize = 16 * 1024;

/// How a cursor is written. CLUSTERSCAN has a prefix, and a cursor for the next node in place of 0.
#[derive(Clone, Default)]
pub struct CursorForm(pub Option<(String, LastCursor)>);

type LastCursor = std::sync::Arc<dyn Fn() -> String + Send + Sync>;

impl CursorForm {
    /// Writes a cursor in this form.
    pub fn write(&self, cursor: u64, reply: &mut Reply<'_>) {
        match &self.0 {
            None => reply.bulk(itoa::Buffer::new().format(cursor).as_bytes()),
            Some((prefix, last)) => {
                reply.bulk(if cursor == 0 { last() } else { format!("{prefix}{cursor}") }.as_bytes())
            }
        }
    }
}

/// The format of the reply.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Listing {
    /// A RESP array.
    #[default]
    Array,
    /// `lru_crawler metadump`.
    Metadump,
    /// `stats cachedump`, which lists this many more keys.
    Cachedump {
        /// How many more items it may list.
        left: u64,
    },
}

impl Listing {
    /// Appends an item. `accessed_s` gives the Unix time of its last access.
    #[inline]
    pub(super) fn encode(self, item: &Item<'_>, accessed_s: impl FnOnce() -> u64, out: &mut Vec<u8>) {
        let key = item.record.key();
        if self == Listing::Array {
            // Bulk strings are encoded identically in RESP2 and RESP3.
            Reply::new(out, &mut Vec::new(), Version::Resp2).bulk(key);
        } else if key.len() <= KEY_BYTES_MAX && Type::of(item) == Some(Type::String) {
            self.encode_line(item, accessed_s(), out).expect("a vector takes all bytes");
        }
    }

    fn encode_line(
        self,
        Item { record, value, frequency }: &Item<'_>,
        accessed_s: u64,
        out: &mut Vec<u8>,
    ) -> std::io::Result<()> {
        let is_metadump = self == Listing::Metadump;
        out.extend_from_slice(if is_metadump { b"key=" } else { b"ITEM " });
        for byte in record.key() {
            match if is_metadump { byte.is_ascii_alphanumeric() || b"-._~".contains(byte) } else { *byte > b' ' } {
                true => out.push(*byte),
                false => write!(out, "%{byte:02X}")?,
            }
        }
        let bytes = if record.is_compressed() {
            keyspace::compression::plain_length(record.value())
        } else {
            value.bytes().len()
        };
        let expiry_s = record.expires_at_ms().map(|at_ms| (at_ms / 1000) as i64);
        if !is_metadump {
            return write!(out, " [{bytes} b; {} s]\r\n", expiry_s.unwrap_or(0));
        }
        let (fetch, size) = (if *frequency > 0 { "yes" } else { "no" }, record.key().len() + bytes);
        let (expiry_s, cas, flags) = (expiry_s.unwrap_or(-1), record.cas().unwrap_or(0), record.flags());
        writeln!(out, " exp={expiry_s} la={accessed_s} cas={cas} fetch={fetch} cls=1 size={size} flags={flags}")
    }
}

/// The encoded keys that have not been sent yet.
#[derive(Debug, Default)]
pub(super) struct Found {
    pub listing: Listing,
    chunks: Vec<Vec<u8>>,
    pub bytes: usize,
    count: usize,
}

impl Found {
    pub fn add(&mut self, mut keys: Vec<u8>, count: usize) {
        if let Listing::Cachedump { left } = &mut self.listing {
            let lines = keys.split_inclusive(|byte| *byte == b'\n').take(*left as usize);
            keys.truncate(lines.inspect(|_| *left -= 1).map(<[u8]>::len).sum());
        }
        (self.bytes, self.count) = (self.bytes + keys.len(), self.count + count);
        match self.chunks.last_mut() {
            Some(last) if last.len() < CHUNK_BYTES_MIN => last.extend_from_slice(&keys),
            Some(_) | None => self.chunks.push(keys),
        }
    }

    pub fn is_full(&self) -> bool {
        self.listing == Listing::Cachedump { left: 0 }
    }

    /// Writes what can be sent before the end.
    pub fn stream(&mut self, reply: &mut Reply<'_>) {
        if self.listing != Listing::Array {
            self.chunks.drain(..).for_each(|chunk| reply.raw(&chunk));
            self.bytes = 0;
        }
    }

    /// Writes the rest of the reply.
    pub fn write(&mut self, reply: &mut Reply<'_>) {
        if self.listing != Listing::Array {
            self.stream(reply);
            return reply.memcache_line(b"END");
        }
        reply.array(self.count);
        self.chunks.drain(..).for_each(|chunk| reply.raw_owned(chunk));
    }
}
