//! Writes to a store: put, remove and changes of the expiry time.
//!
//! Invariants
//! - Room in the log is found before anything changes, so a failed write leaves the old value.
//! - An overwrite keeps the item's queue and counts as an access.

use bytes::Bytes;
use item::{Draft, KEY_BYTES_MAX, Key, RECORD_BYTES_MAX, Record};

use super::deferred::may_defer;
use super::{Put, STUB_BYTES, Store, Value};
use crate::eviction::ghost::ghost_hash;
use crate::heap::{Heap, HeapValue};
use crate::index::{Entry, KeyspaceIndex, Position};
use crate::log::{ChainId, Lifetime, Location, Queue, Stream};
use crate::memory::{Growth, Memory, NoRoom, Purpose};
use crate::wheel::Timer;

/// The most that an expiry time, a CAS number and a block add to a record.
const ADDED_BYTES_MAX: usize = 8 + 8 + 2 + item::BLOCK_BYTES_MAX;

impl Store {
    /// Inserts or replaces a value.
    #[inline]
    pub fn put(&mut self, memory: &mut Memory, key: &Key<'_>, put: &Put<'_>) -> Result<(), NoRoom> {
        debug_assert!(self.slots.contains(&key.place.slot), "the key was routed to the store that owns its slot");
        let found = self.find_record(key);
        if let (Some((position, entry, old)), Value::Inline(value)) = (found, &put.value)
            && old.is_plain_string_of(value.len())
            && put.fields == item::Fields::STRING
        {
            let start = old.value_start();
            position.replace(&mut self.lines, entry.used(self.periods.current));
            self.largest.note(key, value.len());
            let tail = self.log.tail_mut(entry.location()).expect("index entries point to records");
            tail[start..start + value.len()].copy_from_slice(value);
            return Ok(());
        }
        self.put_record(memory, key, put, found.map(|(position, entry, _)| (position, entry)))
    }

    /// Writes the whole record. `found` is the key's entry.
    #[inline(never)]
    fn put_record(
        &mut self,
        memory: &mut Memory,
        key: &Key<'_>,
        put: &Put<'_>,
        found: Option<(Position, Entry)>,
    ) -> Result<(), NoRoom> {
        if key.bytes.len() > KEY_BYTES_MAX {
            return Err(NoRoom);
        }
        if let Value::Object(parcel) = put.value {
            return self.put_object(memory, key, parcel, &put.fields);
        }
        let draft = Draft { key: *key, is_stub: false, value: put.value.bytes(), fields: put.fields };
        self.largest.note(key, draft.value.len());
        if self.codec.is_some()
            && let Some(result) = self.put_compressed(memory, &draft, found)
        {
            return result;
        }
        // Leave room for fields that may be added later.
        let fits = draft.bytes() + ADDED_BYTES_MAX <= RECORD_BYTES_MAX;
        let may_grow = put.fields.is_edited
            && matches!(&put.value, Value::Large(bytes) if bytes.len() >= crate::GROWING_BYTES_MIN);
        let is_inline = put.value.len() <= memory.inline_value_bytes_max() && fits && !may_grow;
        if is_inline {
            self.put_inline(memory, &draft, found)
        } else {
            let value = match &put.value {
                Value::Inline(bytes) => Bytes::copy_from_slice(bytes),
                Value::Large(bytes) => bytes.clone(),
                Value::Object(_) => unreachable!("objects were handled above"),
            };
            if memory.is_too_long(value.len()) {
                return Err(NoRoom);
            }
            let stub = Draft { key: *key, is_stub: true, value: &[0; STUB_BYTES], fields: put.fields };
            self.put_on_heap(memory, &stub, &mut Some(HeapValue::Bytes(value)))
        }
    }

    /// Writes `bytes` at offset `at` of a value in place. A large value may grow within its capacity, with any gap
    /// zero-filled. Returns false, changing nothing, if that is not possible; the caller must then `put` the whole
    /// value. The item must not have expired. Counts an access and flags the value as edited.
    pub fn write_in_place(
        &mut self,
        memory: &mut Memory,
        key: &Key<'_>,
        at: usize,
        bytes: &[u8],
    ) -> Result<bool, NoRoom> {
        let Some((position, entry)) = self.find(key) else { return Ok(false) };
        let location = entry.location();
        let record = self.log.record(location).expect("index entries point to records");
        let end = at + bytes.len();
        // Any write must remove the CAS number, which cannot be done in place. Make the caller use `put`.
        if record.cas().is_some() || record.is_compressed() {
            return Ok(false);
        }
        if record.kind().is_stub() {
            let number = Self::heap_number(record);
            let Some(length) = self.heap.get(number).as_bytes().map(Bytes::len) else { return Ok(false) };
            if end as u64 > memory.value_bytes_max() {
                return Ok(false);
            }
            let grown = Heap::charge_of(end.max(length)) - Heap::charge_of(length);
            memory.admit_change(Growth::of(grown as u64), self.log.chain_of(location), Heap::charge_of(length))?;
            if !self.heap.write(number, at, bytes) {
                return Ok(false);
            }
            self.add_heap(memory, self.log.chain_of(location), grown);
            self.largest.note(key, end.max(length));
            memory.large_values.note(key.place, end.max(length));
        } else {
            let start = record.value_start();
            if end > record.value().len() {
                return Ok(false);
            }
            let tail = self.log.tail_mut(location).expect("index entries point to records");
            tail[start + at..start + end].copy_from_slice(bytes);
        }
        Record::mark_edited(self.log.tail_mut(location).expect("index entries point to records"));
        position.replace(&mut self.lines, entry.used(self.periods.current));
        Ok(true)
    }

    /// Removes an item, expired or not. Returns whether it existed.
    pub fn remove(&mut self, memory: &mut Memory, key: &Key<'_>) -> bool {
        let Some((position, entry)) = self.find(key) else { return false };
        self.remove_entry(memory, key.keyspace.0, key.place.slot, key.place.hash_high(), position, entry.location());
        true
    }

    /// Removes an item whose heap value is now shared with another key, as after a rename. Returns whether it existed.
    /// The value is already charged to the other key, so unlike `remove` this does not keep charging it as an orphan.
    pub fn release(&mut self, memory: &mut Memory, key: &Key<'_>) -> bool {
        let Some((position, entry)) = self.find(key) else { return false };
        let (keyspace, slot, hash_high) = (key.keyspace.0, key.place.slot, key.place.hash_high());
        drop(self.take_entry(memory, keyspace, slot, hash_high, position, entry.location()));
        true
    }

    /// Sets or clears an item's expiry time, and counts an access. Returns false if there is no such item.
    ///
    /// # Errors
    /// The arena has no segment left; the memory limit never causes this.
    pub fn set_expiry(
        &mut self,
        memory: &mut Memory,
        key: &Key<'_>,
        expires_at_ms: Option<u64>,
    ) -> Result<bool, NoRoom> {
        let Some((position, entry)) = self.find(key) else { return Ok(false) };
        let location = entry.location();
        let record = self.log.record(location).expect("index entries point to records");
        let old_expiry = record.expires_at_ms();
        match (old_expiry, expires_at_ms) {
            (None, None) => {}
            (Some(_), Some(expiry)) => {
                let tail = self.log.tail_mut(location).expect("index entries point to records");
                Record::set_expiry(tail, expiry);
                position.replace(&mut self.lines, entry.used(self.periods.current));
            }
            (None, Some(_)) | (Some(_), None) => {
                let entry = entry.deferred(may_defer(memory, expires_at_ms));
                self.change_lifetime(memory, position, entry, expires_at_ms)?;
                if entry.is_deferred() {
                    self.keyspaces[usize::from(key.keyspace.0)].count_expiry(None, expires_at_ms);
                    self.armed += 1;
                    return Ok(true);
                }
            }
        }
        self.change_expiry(memory, key, old_expiry, expires_at_ms);
        Ok(true)
    }

    #[inline]
    pub(super) fn put_inline(
        &mut self,
        memory: &mut Memory,
        draft: &Draft<'_>,
        found: Option<(Position, Entry)>,
    ) -> Result<(), NoRoom> {
        let key = &draft.key;
        let Some((position, entry)) = found else {
            return self.put_new(memory, draft, &mut None);
        };
        let tail = self.log.tail_mut(entry.location()).expect("index entries point to records");
        let old = Record::parse(tail).expect("index entries point to records");
        let old_expiry = old.expires_at_ms();
        if old.fits(draft) {
            draft.encode(tail).expect("equal spans fit");
            position.replace(&mut self.lines, entry.used(self.periods.current));
        } else {
            self.put_replacing(memory, draft, position, entry, &mut None)?;
        }
        let expiry = draft.fields.expires_at_ms;
        if expiry.is_some() || old_expiry.is_some() {
            self.change_expiry(memory, key, old_expiry, expiry);
        }
        Ok(())
    }

    /// Stores a heap value and its stub. Takes the value only on success.
    pub(super) fn put_on_heap(
        &mut self,
        memory: &mut Memory,
        stub: &Draft<'_>,
        value: &mut Option<HeapValue>,
    ) -> Result<(), NoRoom> {
        let (key, expiry) = (&stub.key, stub.fields.expires_at_ms);
        memory.large_values.note(key.place, value.as_ref().map_or(0, HeapValue::charge));
        let Some((position, entry)) = self.find(key) else {
            return self.put_new(memory, stub, value);
        };
        let old = self.log.record(entry.location()).expect("index entries point to records");
        let old_expiry = old.expires_at_ms();
        if old.fits(stub) {
            let number = Self::heap_number(old);
            let chain = self.log.chain_of(entry.location());
            let (old_charge, charge) =
                (self.heap_charge(entry.location()), value.as_ref().map_or(0, HeapValue::charge));
            memory.admit_change(
                Growth::of(charge.saturating_sub(memory.freed_by_replacing(old_charge)) as u64),
                chain,
                old_charge,
            )?;
            self.remove_heap(memory, chain, old_charge);
            self.add_heap(memory, chain, charge);
            let value = value.take().expect("the caller passed a value");
            memory.orphan(self.heap.replace(number, value));
            let tail = self.log.tail_mut(entry.location()).expect("index entries point to records");
            Draft { value: &number.to_le_bytes(), ..*stub }.encode(tail).expect("equal spans fit");
            position.replace(&mut self.lines, entry.used(self.periods.current));
        } else {
            self.put_replacing(memory, stub, position, entry, value)?;
        }
        self.change_expiry(memory, key, old_expiry, expiry);
        Ok(())
    }

    /// Inserts an item under a new key.
    fn put_new(&mut self, memory: &mut Memory, draft: &Draft<'_>, value: &mut Option<HeapValue>) -> Result<(), NoRoom> {
        let key = &draft.key;
        let weight = weight_of(draft, value.as_ref());
        memory.admit_new(weight)?;
        self.prepare_index(memory, key)?;
        let queue = memory.placement(ghost_hash(key.keyspace.0, key.place.slot, key.place.hash_high()), weight);
        let location = self.write(memory, queue, draft, value)?;
        let local = usize::from(key.place.slot - self.slots.start);
        let index = &mut self.keyspaces[usize::from(key.keyspace.0)];
        index.len += 1;
        let entry = Entry::new(key.place.hash_high(), location, 0)
            .in_period(self.periods.current)
            .deferred(may_defer(memory, draft.fields.expires_at_ms));
        index.slots[local].insert(&mut self.lines, key.place.hash_high(), entry);
        match draft.fields.expires_at_ms {
            Some(expiry_ms) if entry.is_deferred() => {
                index.count_expiry(None, Some(expiry_ms));
                self.armed += 1;
                self.review_before(memory, location.segment, expiry_ms);
            }
            Some(expiry_ms) => self.change_expiry(memory, key, None, Some(expiry_ms)),
            None => {}
        }
        Ok(())
    }

    /// Replaces an item whose record cannot be overwritten in place.
    fn put_replacing(
        &mut self,
        memory: &mut Memory,
        draft: &Draft<'_>,
        position: Position,
        entry: Entry,
        value: &mut Option<HeapValue>,
    ) -> Result<(), NoRoom> {
        let old = self.log.record(entry.location()).expect("index entries point to records");
        let (old_span, old_charge) = (old.span().bytes(), self.heap_charge(entry.location()));
        let freed = old_span + memory.freed_by_replacing(old_charge);
        let growth = Growth::of(weight_of(draft, value.as_ref()).saturating_sub(freed as u64));
        let chain = self.log.chain_of(entry.location());
        memory.admit_change(growth, chain, old_span + old_charge)?;
        let location = self.write(memory, chain.queue, draft, value)?;
        self.free_record(memory, entry.location());
        let entry = entry.used(self.periods.current);
        self.repoint(memory, position, entry.moved(location, entry.frequency()), draft.fields.expires_at_ms);
        Ok(())
    }

    /// Copies an item's record to add or remove its expiry time.
    fn change_lifetime(
        &mut self,
        memory: &mut Memory,
        position: Position,
        entry: Entry,
        expires_at_ms: Option<u64>,
    ) -> Result<(), NoRoom> {
        let record = self.log.record(entry.location()).expect("index entries point to records");
        let mut copy = [0; item::RECORD_BYTES_MAX];
        let span = record.copy_with_expiry(expires_at_ms, &mut copy).ok_or(NoRoom)?;
        let old_chain = self.log.chain_of(entry.location());
        let chain = ChainId { lifetime: Lifetime::of(expires_at_ms), ..old_chain };
        let heap_charge = self.heap_charge(entry.location());
        // `Purpose::Copy` ignores the memory limit. Setting a TTL is a way to free memory, so it must not fail for the
        // eight bytes that it adds.
        let location = self.log.append(memory, chain, Stream::Head, span, Purpose::Copy).ok_or(NoRoom)?;
        let tail = self.log.tail_mut(location).expect("append made room");
        tail[..span.bytes()].copy_from_slice(&copy[..span.bytes()]);
        // The new stub takes over the heap value.
        self.remove_heap(memory, old_chain, heap_charge);
        self.add_heap(memory, chain, heap_charge);
        self.log.kill(memory, entry.location());
        self.repoint(
            memory,
            position,
            entry.moved(location, entry.frequency()).used(self.periods.current),
            expires_at_ms,
        );
        Ok(())
    }

    /// Appends a record, with its heap value if it is a stub.
    fn write(
        &mut self,
        memory: &mut Memory,
        queue: Queue,
        draft: &Draft<'_>,
        value: &mut Option<HeapValue>,
    ) -> Result<Location, NoRoom> {
        let span = draft.span().ok_or(NoRoom)?;
        let chain = ChainId { queue, lifetime: Lifetime::of(draft.fields.expires_at_ms) };
        let location = self.log.append(memory, chain, Stream::Head, span, Purpose::Insert).ok_or(NoRoom)?;
        let number = value.take().map(|value| {
            self.add_heap(memory, chain, value.charge());
            memory.note_pinned_bytes(chain.lifetime, value.charge());
            self.heap.insert(value).to_le_bytes()
        });
        let tail = self.log.tail_mut(location).expect("append made room");
        let draft = Draft { value: number.as_ref().map_or(draft.value, |number| number), ..*draft };
        draft.encode(tail).expect("append made room for the span");
        Ok(location)
    }

    /// Marks a record dead and frees its heap value. The caller handles the index entry.
    pub(super) fn free_record(&mut self, memory: &mut Memory, location: Location) {
        if let Some(value) = self.kill(memory, location) {
            memory.orphan(value);
        }
    }

    /// Marks a record dead and returns its heap value.
    pub(super) fn kill(&mut self, memory: &mut Memory, location: Location) -> Option<HeapValue> {
        let record = self.log.record(location).expect("index entries point to records");
        if record.is_compressed() {
            self.codec.iter_mut().for_each(|codec| codec.count(record.compressed_value(), -1));
        }
        let number = record.kind().is_stub().then(|| Self::heap_number(record));
        let value = number.map(|number| {
            let chain = self.log.chain_of(location);
            let charge = self.heap_charge(location);
            self.remove_heap(memory, chain, charge);
            self.heap.remove(number)
        });
        self.log.kill(memory, location);
        value
    }

    /// Removes an item whose entry is at `position`.
    pub(super) fn remove_entry(
        &mut self,
        memory: &mut Memory,
        keyspace: u16,
        slot: u16,
        hash_high: u32,
        position: Position,
        location: Location,
    ) {
        if let Some(value) = self.take_entry(memory, keyspace, slot, hash_high, position, location) {
            memory.orphan(value);
        }
    }

    /// Removes the item whose entry is at `position` and returns its heap value.
    fn take_entry(
        &mut self,
        memory: &mut Memory,
        keyspace: u16,
        slot: u16,
        hash_high: u32,
        position: Position,
        location: Location,
    ) -> Option<HeapValue> {
        let expiry = self.log.record(location).expect("index entries point to records").expires_at_ms();
        let local = usize::from(slot - self.slots.start);
        let log = &self.log;
        let index = &mut self.keyspaces[usize::from(keyspace)];
        let slot = &mut index.slots[local];
        let before = slot.allocated_bytes();
        slot.remove(&mut self.lines, memory, hash_high, position, |entry| log.hash_high(entry.location()));
        let freed = before - slot.allocated_bytes();
        index.bytes -= freed;
        index.len -= 1;
        memory.agenda.note_change();
        index.count_expiry(expiry, None);
        memory.account.index_bytes -= freed as u64;
        // Mark the record dead only after the index update: a shrinking table may read the hash of any of its records.
        self.kill(memory, location)
    }

    /// Accounts for an item's new expiry time and ensures that a timer fires by then; an earlier existing timer
    /// suffices. Not needed if the item has no TTL before or after.
    fn change_expiry(&mut self, memory: &mut Memory, key: &Key<'_>, old: Option<u64>, new: Option<u64>) {
        self.keyspaces[usize::from(key.keyspace.0)].count_expiry(old, new);
        let Some(expiry) = new else { return };
        if old.is_some_and(|old| old <= expiry) {
            return;
        }
        let timer = Timer::new(key.keyspace.0, key.place.slot, key.place.hash_high());
        self.armed += 1;
        self.set_timer(memory, timer, expiry);
    }

    pub(super) fn set_timer(&mut self, memory: &mut Memory, timer: Timer, expiry_ms: u64) {
        let due_ms = self.change_wheel(memory, |wheel, now_ms| wheel.set(timer, expiry_ms, now_ms));
        memory.agenda.add(due_ms);
    }

    /// Makes room in the index for one more item. The keyspace's first item also allocates the index itself.
    fn prepare_index(&mut self, memory: &mut Memory, key: &Key<'_>) -> Result<(), NoRoom> {
        let number = usize::from(key.keyspace.0);
        if self.keyspaces.len() <= number {
            self.keyspaces.resize_with(number + 1, KeyspaceIndex::default);
        }
        let index = &mut self.keyspaces[number];
        memory.account.index_bytes += index.prepare(self.slots.len()) as u64;
        let slot = &mut index.slots[usize::from(key.place.slot - self.slots.start)];
        let before = slot.allocated_bytes();
        let log = &self.log;
        let moved =
            slot.prepare(&mut self.lines, memory, key.place.hash_high(), |entry| log.hash_high(entry.location()))?;
        let grown = slot.allocated_bytes() - before;
        index.bytes += grown;
        memory.account.index_bytes += grown as u64;
        let most = &mut memory.account.statistics.entries_moved_max;
        *most = (*most).max(moved as u64);
        Ok(())
    }
}

/// The bytes that an item adds to its queue.
fn weight_of(draft: &Draft<'_>, value: Option<&HeapValue>) -> u64 {
    let span = draft.bytes().next_multiple_of(8);
    (span + value.map_or(0, HeapValue::charge)) as u64
}
