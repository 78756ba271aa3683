//! Value digests for DEBUG DIGEST and DEBUG DIGEST-VALUE. A digest does not depend on the encoding. Element order
//! matters for a list, but not for a hash, set or sorted set.
//!
//! Absent on purpose: a stream's consumer groups, which Redis omits too.

use keyspace::{Element, Elements, ModuleValue, Stream, StreamId, Type};
use l1::Item;
use xxhash_rust::xxh3::{Xxh3, xxh3_128};

/// Digests an item's value and whether it has a TTL.
pub(crate) fn digest_of(item: &Item<'_>, now_ms: u64) -> u128 {
    let value = match Type::of(item) {
        Some(Type::Hash | Type::Set | Type::SortedSet | Type::List) => {
            Elements::of_any(item).map(|elements| of_elements(elements, now_ms))
        }
        Some(Type::Stream) => Stream::of(item).map(of_stream),
        Some(Type::Module(_)) => Some(of_module(ModuleValue::of_item(item))),
        Some(Type::String) | None => None,
    };
    let value = value.unwrap_or_else(|| xxh3_128(item.value.bytes()));
    value ^ if item.record.expires_at_ms().is_some() { xxh3_128(b"deadline") } else { 0 }
}

fn of_module(value: ModuleValue<'_>) -> u128 {
    let mut hash = Xxh3::new();
    match value {
        ModuleValue::Flat(content) => hash.update(content),
        ModuleValue::Paged(pages) => {
            hash.update(&pages.head);
            pages.parts(0..pages.body_bytes()).for_each(|part| hash.update(part));
        }
    }
    hash.digest128()
}

fn of_elements(elements: Elements<'_>, now_ms: u64) -> u128 {
    let (kind, mut digest) = (elements.kind(), 0u128);
    elements.each(now_ms, |Element { name, value, expires_at_ms, .. }| {
        let mut hash = Hash::new(kind.name().as_bytes());
        if kind == Type::List {
            hash.add(&digest.to_le_bytes());
            digest = 0;
        }
        hash.add(name);
        hash.add(value);
        hash.add(&expires_at_ms.unwrap_or(0).to_le_bytes());
        digest = digest.wrapping_add(hash.end());
    });
    digest
}

fn of_stream(stream: &Stream) -> u128 {
    let mut hash = Hash::new(b"stream");
    stream.each(StreamId::MIN, StreamId::MAX, |entry| {
        [entry.id.ms, entry.id.seq].iter().for_each(|number| hash.add(&number.to_le_bytes()));
        for (name, value) in entry.fields() {
            hash.add(name);
            hash.add(value);
        }
        true
    });
    hash.end()
}

/// Hashes a sequence of length-prefixed strings, so that their boundaries affect the result.
struct Hash(Xxh3);

impl Hash {
    fn new(first: &[u8]) -> Hash {
        let mut hash = Hash(Xxh3::new());
        hash.add(first);
        hash
    }

    fn add(&mut self, bytes: &[u8]) {
        self.0.update(&(bytes.len() as u64).to_le_bytes());
        self.0.update(bytes);
    }

    fn end(&self) -> u128 {
        self.0.digest128()
    }
}
