//! Cold reads: items that commands can read although they are not stored in memory.
//!
//! Promoting an SSD item that is read only rarely would just evict others. The first read therefore uses a temporary
//! copy, and only a key that was read recently is promoted.

use bytes::Bytes;
use item::{Class, Draft, Fields, Key, Record};
use l1::{Item, Object, Stored};

use crate::values::{self, ObjectRef, Type};

/// Values up to this length are stored inline in a copy's record.
const COPIED_BYTES_MAX: usize = 4096;
/// A longer serialized collection may have more elements than its header can count.
const COUNTED_BYTES_MAX: usize = 1 << 24;

/// A standalone copy of an item, used to build the reply to a request later, when the stored item may be gone.
#[derive(Clone, Debug)]
pub struct ItemCopy {
    record: Vec<u8>,
    /// The value, if it is not stored inside `record`.
    value: Option<Bytes>,
}

impl ItemCopy {
    /// Builds an item from a key, value and fields.
    pub fn new(key: &Key<'_>, value: Stored<'_>, fields: Fields<'_>) -> ItemCopy {
        let large = match value {
            Stored::Object(object) => {
                let mut written = Vec::new();
                ObjectRef::of(object).serialize(&mut written, usize::MAX);
                Some(written.into())
            }
            _ if value.bytes().len() <= COPIED_BYTES_MAX && fields.class != Class::Object => None,
            Stored::Inline(bytes) => Some(Bytes::copy_from_slice(bytes)),
            Stored::Large(bytes) => Some(bytes.clone()),
        };
        let inline = if large.is_some() { &[] } else { value.bytes() };
        let draft = Draft { key: *key, is_stub: large.is_some(), value: inline, fields };
        let mut record = vec![0; draft.bytes().next_multiple_of(8)];
        draft.encode(&mut record).expect("the longest key fits a record with a short value");
        ItemCopy { record, value: large }
    }

    /// Borrows the copy as an `Item`.
    pub fn item(&self) -> Item<'_> {
        let record = Record::parse(&self.record).expect("`new` encoded a record");
        Item { value: self.value.as_ref().map_or(Stored::Inline(record.value()), Stored::Large), record, frequency: 0 }
    }

    /// Its value as an object, if commands cannot read the serialized form.
    fn object(&self, seed: u64) -> Option<Box<dyn Object>> {
        let item = self.item();
        let is_needed = item.record.kind().class() == Class::Object
            && (Type::of(&item).is_some_and(|kind| !kind.has_elements())
                || item.value.bytes().len() > COUNTED_BYTES_MAX);
        is_needed.then(|| values::deserialize(item.value.bytes(), seed)?.take())?
    }
}

/// A copy that reads see in place of the stored item.
#[derive(Debug)]
pub(super) struct Substitute(ItemCopy, Option<Box<dyn Object>>);

impl Substitute {
    pub fn item(&self) -> Item<'_> {
        let item = self.0.item();
        Item { value: self.1.as_deref().map_or(item.value, Stored::Object), ..item }
    }
}

impl super::Shards {
    /// Until `drop_cold_read`, reads see only this copy of `key`, whichever core owns the key.
    pub fn overlay(&mut self, key: &Key<'_>, copy: Option<&ItemCopy>) {
        self.use_fences();
        self.cold_read.overlay(key, copy, self.now_ms);
    }

    /// True while reads see only the copy passed to `overlay`, which lasts until `drop_cold_read`.
    pub fn has_overlay(&self) -> bool {
        self.cold_read.is_overlay
    }

    /// Until `end_substitutes`, reads of `key` see this copy, even if it has expired. Other keys are unaffected.
    pub fn add_substitute(&mut self, key: &Key<'_>, mut copy: Option<ItemCopy>) {
        if let Some(copy) = copy.as_mut().filter(|copy| !copy.item().is_alive(self.now_ms)) {
            Record::set_expiry(&mut copy.record, self.now_ms + 1);
        }
        let object = copy.as_ref().and_then(|copy| copy.object(key.place.hash));
        self.substitutes.insert(l2::id_of(key.keyspace.0, key.place.hash), copy.map(|copy| Substitute(copy, object)));
        // `has_bans` sends reads down the slow path, which checks `substitutes`. Periodic maintenance clears the flag.
        self.has_bans = true;
        self.use_fences();
    }

    /// True if reads of `key` see a copy from `add_substitute` instead of the stored item.
    pub fn has_substitute(&self, key: &Key<'_>) -> bool {
        self.substitutes.contains_key(&l2::id_of(key.keyspace.0, key.place.hash))
    }

    /// Removes all copies added by `add_substitute`, so reads see the stored items again.
    pub fn end_substitutes(&mut self) {
        if !self.substitutes.is_empty() {
            self.substitutes = hashbrown::HashMap::new();
        }
    }
}

/// A temporary copy of an item read from the SSD.
#[derive(Debug, Default)]
pub(super) struct ColdRead {
    pub is_here: bool,
    /// Set if `overlay` supplied the content (an [`ItemCopy`], or "no such key") instead of an SSD read.
    pub is_overlay: bool,
    key: u64,
    pub record: Vec<u8>,
    /// The value, if it is not stored inside `record`.
    pub value: Option<Bytes>,
    /// The length of the value, if `value` has only its first bytes.
    pub length: Option<usize>,
    /// Replaces the value of an overlay.
    object: Option<Box<dyn Object>>,
}

impl ColdRead {
    /// Stores a copy of an SSD item. `shared` is its value, if that needs no copy.
    pub fn take(&mut self, key: u64, item: &l2::Item<'_>, shared: Option<Bytes>) {
        (self.is_here, self.key, self.object, self.length) = (true, key, None, None);
        self.record.clear();
        self.record.extend_from_slice(item.record.bytes());
        self.value = shared.or_else(|| item.value.map(Bytes::copy_from_slice));
    }

    /// Makes `copy` the item that reads of `key` see; `None` means no such key. The copy answers a request that ran
    /// earlier, so if it has expired since, its expiry time is moved past `now_ms`.
    pub fn overlay(&mut self, key: &Key<'_>, copy: Option<&ItemCopy>, now_ms: u64) {
        (self.is_here, self.is_overlay, self.key) = (true, true, l2::id_of(key.keyspace.0, key.place.hash));
        self.record.clear();
        self.record.extend_from_slice(copy.map_or(&[], |copy| &copy.record));
        self.value = copy.and_then(|copy| copy.value.clone());
        (self.object, self.length) = (copy.and_then(|copy| copy.object(key.place.hash)), None);
        if copy.is_some_and(|copy| !copy.item().is_alive(now_ms)) {
            Record::set_expiry(&mut self.record, now_ms + 1);
        }
    }

    /// Returns the item if it has this key and has not expired.
    pub fn item(&self, key: &Key<'_>, now_ms: u64) -> Option<Item<'_>> {
        if !self.is_here || self.key != l2::id_of(key.keyspace.0, key.place.hash) {
            return None;
        }
        let record = Record::parse(&self.record).ok().filter(|record| record.key() == key.bytes)?;
        let value = self.value.as_ref().map_or(Stored::Inline(record.value()), Stored::Large);
        let item = Item { value: self.object.as_deref().map_or(value, Stored::Object), record, frequency: 0 };
        item.is_alive(now_ms).then_some(item)
    }
}

/// A one-hash Bloom filter of the keys that this core recently read from the SSD.
#[derive(Debug)]
pub(super) struct Doorkeeper {
    bits: Box<[u64]>,
    seen: u64,
    /// The filter is cleared after this many keys.
    window: u64,
}

impl Doorkeeper {
    /// An empty placeholder for a core without tiers.
    pub fn idle() -> Doorkeeper {
        Doorkeeper { bits: Box::default(), seen: 0, window: DOORKEEPER_KEYS_MIN }
    }

    /// A filter for a core with tiers.
    pub fn new() -> Doorkeeper {
        Doorkeeper { bits: vec![0; DOORKEEPER_WORDS].into(), ..Doorkeeper::idle() }
    }

    /// Sets how many keys the filter remembers to the number of items in memory. A key that is reread only after more
    /// other keys than that would have been evicted again anyway.
    pub fn set_window(&mut self, items: u64) {
        self.window = items.clamp(DOORKEEPER_KEYS_MIN, DOORKEEPER_KEYS_MAX);
    }

    /// Records a key. Returns true if it was already seen in the current window.
    pub fn knows(&mut self, key: u64) -> bool {
        // Use bits that the SSD index uses for neither bucket nor tag.
        let at = (key >> 16) as usize % (DOORKEEPER_WORDS * 64);
        let (word, bit) = (&mut self.bits[at / 64], 1 << (at % 64));
        if *word & bit != 0 {
            return true;
        }
        *word |= bit;
        self.seen += 1;
        if self.seen >= self.window {
            self.bits.fill(0);
            self.seen = 0;
        }
        false
    }
}

/// One megabyte, which gives one false positive in eight at the largest window.
const DOORKEEPER_WORDS: usize = 1 << 17;
const DOORKEEPER_KEYS_MAX: u64 = DOORKEEPER_WORDS as u64 * 8;
const DOORKEEPER_KEYS_MIN: u64 = 1 << 10;
