//! Cold read: an item of the SSD that commands may read although it is not in memory.
//!
//! What is asked for once in a long while would only push others out of memory. So commands that read it find it, and
//! then it is gone. What was read so lately stays.

use bytes::Bytes;
use item::{Class, Draft, Fields, Key, Record};
use l1::{Item, Stored};

use crate::values;

/// Up to this length a value lies in the record of a copy.
const COPIED_BYTES_MAX: usize = 4096;

/// An item apart from any shard, for requests that are answered later than they ran.
#[derive(Clone, Debug)]
pub struct ItemCopy {
    record: Vec<u8>,
    /// If the record only names it.
    value: Option<Bytes>,
}

impl ItemCopy {
    /// The item that a key would have with this value and these fields.
    pub fn new(key: &Key<'_>, value: Stored<'_>, fields: Fields<'_>) -> ItemCopy {
        let large = match value {
            Stored::Object(object) => {
                let mut written = Vec::new();
                values::write_down(object, &mut written, usize::MAX);
                Some(written.into())
            }
            _ if value.bytes().len() <= COPIED_BYTES_MAX && fields.class != Class::Object => None,
            Stored::Inline(bytes) => Some(Bytes::copy_from_slice(bytes)),
            Stored::Large(bytes) => Some(bytes.clone()),
        };
        let inline = if large.is_some() { &[] } else { value.bytes() };
        let draft = Draft { key: *key, is_elsewhere: large.is_some(), value: inline, fields };
        let mut record = vec![0; draft.bytes().next_multiple_of(8)];
        draft.encode(&mut record).expect("the longest key fits a record with a short value");
        ItemCopy { record, value: large }
    }

    /// It, to read.
    pub fn item(&self) -> Item<'_> {
        let record = Record::parse(&self.record).expect("it was written as a record");
        Item { value: self.value.as_ref().map_or(Stored::Inline(record.value()), Stored::Large), record, frequency: 0 }
    }
}

impl super::Shards {
    /// Until `drop_cold_read`, reads find this copy of their key and nothing else, wherever the key lives.
    pub fn show(&mut self, key: &Key<'_>, copy: Option<&ItemCopy>) {
        self.use_fences();
        self.cold_read.show(key, copy, self.now_ms);
    }

    /// True from `show` to `drop_cold_read`.
    pub fn is_showing(&self) -> bool {
        self.cold_read.is_shown
    }

    /// Until `end_stand_ins`, reads of a key find this copy, which has not expired for them. Other keys are as ever.
    pub fn add_stand_in(&mut self, key: &Key<'_>, mut copy: Option<ItemCopy>) {
        if let Some(copy) = copy.as_mut().filter(|copy| !copy.item().is_alive(self.now_ms)) {
            Record::set_deadline(&mut copy.record, self.now_ms + 1);
        }
        self.stand_ins.insert(l2::id_of(key.keyspace.0, key.place.hash), copy);
        // Upkeep takes that back.
        self.has_bans = true;
        self.use_fences();
    }

    /// True if reads of a key find a copy.
    pub fn has_stand_in(&self, key: &Key<'_>) -> bool {
        self.stand_ins.contains_key(&l2::id_of(key.keyspace.0, key.place.hash))
    }

    /// Reads find what is stored again.
    pub fn end_stand_ins(&mut self) {
        if !self.stand_ins.is_empty() {
            self.stand_ins = hashbrown::HashMap::new();
        }
    }
}

/// A copy of an item that the SSD has.
#[derive(Debug, Default)]
pub(super) struct ColdRead {
    pub is_here: bool,
    /// It is an [`ItemCopy`], or stands for a missing item.
    pub is_shown: bool,
    key: u64,
    pub record: Vec<u8>,
    /// If the record only names it.
    pub value: Option<Bytes>,
}

impl ColdRead {
    /// Takes a copy in.
    pub fn take(&mut self, key: u64, item: &l2::Item<'_>) {
        (self.is_here, self.key) = (true, key);
        self.record.clear();
        self.record.extend_from_slice(item.record.bytes());
        self.value = item.value.map(Bytes::copy_from_slice);
    }

    /// Takes in the answer to a request that ran earlier: it has not expired for that one.
    pub fn show(&mut self, key: &Key<'_>, copy: Option<&ItemCopy>, now_ms: u64) {
        (self.is_here, self.is_shown, self.key) = (true, true, l2::id_of(key.keyspace.0, key.place.hash));
        self.record.clear();
        self.record.extend_from_slice(copy.map_or(&[], |copy| &copy.record));
        self.value = copy.and_then(|copy| copy.value.clone());
        if copy.is_some_and(|copy| !copy.item().is_alive(now_ms)) {
            Record::set_deadline(&mut self.record, now_ms + 1);
        }
    }

    /// It, if it is what somebody looks for.
    pub fn item(&self, key: &Key<'_>, now_ms: u64) -> Option<Item<'_>> {
        if !self.is_here || self.key != l2::id_of(key.keyspace.0, key.place.hash) {
            return None;
        }
        let record = Record::parse(&self.record).ok().filter(|record| record.key() == key.bytes)?;
        let value = self.value.as_ref().map_or(Stored::Inline(record.value()), Stored::Large);
        let item = Item { value, record, frequency: 0 };
        item.is_alive(now_ms).then_some(item)
    }
}

/// Keys that were read so lately, of all shards of a core: one bit for each, with others that have the same.
#[derive(Debug)]
pub(super) struct Doorkeeper {
    bits: Box<[u64]>,
    seen: u64,
    /// How many are remembered.
    window: u64,
}

impl Doorkeeper {
    /// For a core without tiers, which never asks it.
    pub fn idle() -> Doorkeeper {
        Doorkeeper { bits: Box::default(), seen: 0, window: DOORKEEPER_KEYS_MIN }
    }

    /// For a core with tiers.
    pub fn new() -> Doorkeeper {
        Doorkeeper { bits: vec![0; DOORKEEPER_WORDS].into(), ..Doorkeeper::idle() }
    }

    /// Remembers as many keys as there are items in memory: a key that is read after more others would have been
    /// evicted.
    pub fn set_window(&mut self, items: u64) {
        self.window = items.clamp(DOORKEEPER_KEYS_MIN, DOORKEEPER_KEYS_MAX);
    }

    /// True if a key was here before, among the last ones.
    pub fn knows(&mut self, key: u64) -> bool {
        // These bits choose no bucket of an index, nor are they its tag.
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

/// A megabyte: of as many keys as it may have, one in eight is taken for one that was here.
const DOORKEEPER_WORDS: usize = 1 << 17;
const DOORKEEPER_KEYS_MAX: u64 = DOORKEEPER_WORDS as u64 * 8;
const DOORKEEPER_KEYS_MIN: u64 = 1 << 10;
