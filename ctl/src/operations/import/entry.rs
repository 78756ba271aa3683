//! The state of one key on one server, and the comparison of two such states, whatever their encodings.

use std::hash::{DefaultHasher, Hash, Hasher};

use client::{Value, encode};
use item::Marks;
use keyspace::rdb::{DecodeOptions, Decoder};
use keyspace::{Built, Elements, PackingLimits, Pages, Stream, StreamId, Type};

use super::peer::{Key, Peer};
use crate::failure::Failure;

/// Limits of the entries that are in flight together. One value can exceed the bytes.
pub const BATCH_KEYS_MAX: usize = 1024;
pub const BATCH_BYTES_MAX: usize = 4 << 20;
/// The length of the version and the checksum at the end of a DUMP payload.
const FOOTER_BYTES: usize = 10;
/// The RDB types of hashes with field TTLs, in Redis and Valkey.
const TIMED_HASH_TYPES: [u8; 4] = [22, 23, 24, 25];
/// The RDB types of streams that end with their idempotent producers and two counters of those.
const PRODUCER_STREAM_TYPES: [u8; 2] = [26, 27];

#[derive(Clone, Debug, Default)]
pub struct Entry {
    pub key: Key,
    /// As from DUMP; empty if the key does not exist.
    pub payload: Vec<u8>,
    /// In Unix milliseconds; 0 without a TTL.
    pub expires_at_ms: u64,
    /// The memcached flags.
    pub flags: u64,
    /// The encoded version and tags.
    pub marks: Vec<u8>,
}

impl Entry {
    /// Reads keys from Pinion.
    pub fn export(peer: &mut Peer, keys: &[&[u8]]) -> Result<Vec<Entry>, Failure> {
        let replies = peer.for_keys(keys, |index, out| encode([b"PINION", b"EXPORT", keys[index]], out))?;
        let entry = |(key, reply): (&&[u8], Value)| {
            let bytes = |index| reply.items().get(index).and_then(Value::as_bytes).unwrap_or_default().to_vec();
            let number = |index| reply.items().get(index).and_then(Value::as_integer).unwrap_or(0).unsigned_abs();
            Entry { key: key.to_vec(), payload: bytes(0), expires_at_ms: number(1), flags: number(2), marks: bytes(3) }
        };
        Ok(keys.iter().zip(replies).map(entry).collect())
    }

    /// Reads keys from Redis or Valkey. A key that is written between the two reads will be copied again.
    pub fn dump(peer: &mut Peer, keys: &[&[u8]]) -> Result<Vec<Entry>, Failure> {
        let payloads = peer.for_keys(keys, |index, out| encode([b"DUMP", keys[index]], out))?;
        let expiries = peer.for_keys(keys, |index, out| encode([b"PEXPIRETIME", keys[index]], out))?;
        let entry = |((key, payload), expiry): ((&&[u8], Value), Value)| {
            let (payload, expires_at_ms) = match (payload.as_bytes(), expiry.as_integer()) {
                (Some(payload), Some(at_ms @ -1..)) => (payload.to_vec(), at_ms.try_into().unwrap_or(0)),
                _ => (Vec::new(), 0),
            };
            Entry { key: key.to_vec(), payload, expires_at_ms, ..Entry::default() }
        };
        Ok(keys.iter().zip(payloads).zip(expiries).map(entry).collect())
    }

    /// Appends the command that gives a key this state.
    pub fn encode_import(&self, out: &mut Vec<u8>) {
        let (at, flags) = (self.expires_at_ms.to_string(), self.flags.to_string());
        encode([b"PINION", b"IMPORT", &self.key[..], at.as_bytes(), flags.as_bytes(), &self.payload, &self.marks], out);
    }

    /// True if both are the same, apart from what has expired by `now_ms`.
    pub fn matches(&self, other: &Entry, now_ms: u64) -> bool {
        let has_same_metadata = self.metadata() == other.metadata();
        if has_same_metadata && self.value() == other.value() {
            return true;
        }
        match (self.decode(now_ms), other.decode(now_ms)) {
            (Some(Built::Empty), Some(Built::Empty)) => true,
            (Some(ours), Some(theirs)) => has_same_metadata && digest(&ours) == digest(&theirs),
            (None, _) | (_, None) => false,
        }
    }

    /// True for a hash with field TTLs, which can expire although the key has no TTL.
    pub fn has_field_ttls(&self) -> bool {
        self.payload.first().is_some_and(|code| TIMED_HASH_TYPES.contains(code))
    }

    /// True for a stream that has had idempotent producers, which Pinion drops.
    pub fn has_producers(&self) -> bool {
        self.payload.first().is_some_and(|code| PRODUCER_STREAM_TYPES.contains(code))
            && !self.value().ends_with(&[0; 3])
    }

    fn value(&self) -> &[u8] {
        &self.payload[..self.payload.len().saturating_sub(FOOTER_BYTES)]
    }

    fn metadata(&self) -> impl PartialEq + use<> {
        let marks = Marks::of_copy(&self.marks);
        (self.expires_at_ms, self.flags, marks.version, marks.tags.to_vec())
    }

    /// `None` if the value is corrupt, or of an unknown type.
    fn decode(&self, now_ms: u64) -> Option<Built> {
        if self.payload.is_empty() || (1..=now_ms).contains(&self.expires_at_ms) {
            return Some(Built::Empty);
        }
        let limits = &|_| PackingLimits { count: 128, bytes: 64, numbers: 128 };
        Decoder::begin(self.value(), DecodeOptions { now_ms, seed: 0, limits }).finish()
    }
}

fn digest(value: &Built) -> Option<u64> {
    value.elements().map(digest_elements).or_else(|| match value {
        Built::String(bytes) => Some(hash(bytes)),
        Built::Packed(bytes) => Some(hash((Type::Module(0), bytes))),
        Built::Object(object) => {
            Stream::of_object(&**object).map(digest_stream).or_else(|| Pages::of_object(&**object).map(digest_pages))
        }
        Built::Empty => None,
    })
}

fn digest_pages(pages: &Pages) -> u64 {
    pages.parts(0..pages.body_bytes()).fold(hash(&pages.head), |digest, part| hash((digest, part)))
}

/// The order of the elements counts only in a list.
fn digest_elements(elements: Elements<'_>) -> u64 {
    let (mut sum, mut position) = (hash(elements.kind()), 0);
    elements.each(0, |element| {
        position += u64::from(elements.kind() == Type::List);
        sum = sum.wrapping_add(hash((position, element.name, element.value, element.expires_at_ms)));
    });
    sum
}

/// Leaves out when consumers were last seen, because that changes without a write.
fn digest_stream(stream: &Stream) -> u64 {
    let parts = |id: StreamId| (id.ms, id.seq);
    let mut digest = hash((parts(stream.last_id), parts(stream.deleted_id), stream.added));
    stream.each(StreamId::MIN, StreamId::MAX, |entry| {
        digest = entry.fields().fold(hash((digest, parts(entry.id))), |digest, field| hash((digest, field)));
        true
    });
    for (name, group) in stream.groups() {
        digest = hash((digest, name, parts(group.last_id), group.read));
        for (id, pending) in group.pending_from(StreamId::MIN) {
            digest = hash((digest, parts(id), pending.delivered_ms, pending.count));
        }
        for (name, consumer) in group.consumers() {
            digest = hash((digest, name, consumer.pending_from(StreamId::MIN).map(parts).collect::<Vec<_>>()));
        }
    }
    digest
}

fn hash(value: impl Hash) -> u64 {
    let mut hasher = DefaultHasher::new();
    value.hash(&mut hasher);
    hasher.finish()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn entry(value: &[u8], expires_at_ms: u64) -> Entry {
        Entry { payload: [value, &[0; FOOTER_BYTES]].concat(), expires_at_ms, ..Entry::default() }
    }

    #[test]
    fn entries_match_by_content_and_not_by_encoding() {
        let (seven, set, list) = (b"\x00\x017", b"\x02\x02\x01a\x01b", b"\x01\x02\x01a\x01b");
        for (one, other, is_match) in [
            (entry(seven, 0), entry(b"\x00\xc0\x07", 0), true),
            (entry(seven, 0), entry(b"\x00\x018", 0), false),
            (entry(seven, 0), Entry { flags: 1, ..entry(seven, 0) }, false),
            (entry(seven, 200), entry(seven, 201), false),
            (entry(seven, 101), Entry::default(), false),
            (entry(seven, 100), Entry::default(), true),
            (entry(set, 0), entry(b"\x02\x02\x01b\x01a", 0), true),
            (entry(list, 0), entry(b"\x01\x02\x01b\x01a", 0), false),
            (entry(set, 0), entry(list, 0), false),
            (entry(b"\x04\x01\x01f\x01a", 0), entry(b"\x04\x01\x01f\x01b", 0), false),
            (entry(b"\x63", 0), Entry::default(), false),
        ] {
            assert_eq!([one.matches(&other, 100), other.matches(&one, 100)], [is_match; 2], "{one:?} {other:?}");
        }
    }
}
