//! Adds a CAS number or an extension block to an existing record.
//!
//! Invariants
//! - Value, TTL, flags and queue are unchanged. Changing the TTL keeps the CAS number.
//! - Writing the value drops the CAS number, since `put` stores none. A CAS number thus proves that no write followed
//!   it.

use item::{Block, Draft, Fields, Key, Record};

use super::{Store, is_past};
use crate::log::Stream;
use crate::memory::{Memory, NoRoom, Purpose};

impl Store {
    /// The CAS number of an item, if a client has asked for one since the last write.
    pub fn cas(&self, key: &Key<'_>, now_ms: u64) -> Option<u64> {
        let (_, entry) = self.find(key)?;
        let record = self.log.record(entry.location()).filter(|record| !is_past(record.expires_at_ms(), now_ms))?;
        record.cas()
    }

    /// Sets an item's CAS number. Returns false if there is no such item.
    ///
    /// # Errors
    /// The arena has no segment left; the memory limit never causes this. The item then has no CAS number.
    pub fn set_cas(&mut self, memory: &mut Memory, key: &Key<'_>, cas: u64) -> Result<bool, NoRoom> {
        let Some((_, entry)) = self.find(key) else { return Ok(false) };
        let tail = self.log.tail_mut(entry.location()).expect("index entries point to records");
        if Record::set_cas(tail, cas) {
            return Ok(true);
        }
        self.rewrite(memory, key, |record, copy| record.copy_with_cas(cas, copy))
    }

    /// Replaces an item's extension block. Returns false if there is no such item.
    ///
    /// # Errors
    /// As for `set_cas`.
    pub fn set_block(&mut self, memory: &mut Memory, key: &Key<'_>, block: Block<'_>) -> Result<bool, NoRoom> {
        self.rewrite(memory, key, |record, copy| {
            let (fields, is_stub) = (Fields { block, ..record.fields() }, record.kind().is_stub());
            let span = Draft { key: *key, is_stub, value: record.value(), fields }.encode(copy);
            if record.is_compressed() {
                Record::mark_compressed(copy);
            }
            span
        })
    }

    /// Replaces an item's record by the copy that `write` makes of it.
    fn rewrite(
        &mut self,
        memory: &mut Memory,
        key: &Key<'_>,
        write: impl FnOnce(Record<'_>, &mut [u8]) -> Option<item::Span>,
    ) -> Result<bool, NoRoom> {
        let Some((position, entry)) = self.find(key) else { return Ok(false) };
        let (old, mut copy) = (entry.location(), [0; item::RECORD_BYTES_MAX]);
        let record = self.log.record(old).expect("index entries point to records");
        let (span, expiry_ms) = (write(record, &mut copy).ok_or(NoRoom)?, record.expires_at_ms());
        let chain = self.log.chain_of(old);
        let location = self.log.append(memory, chain, Stream::Head, span, Purpose::Copy).ok_or(NoRoom)?;
        let tail = self.log.tail_mut(location).expect("append made room");
        tail[..span.bytes()].copy_from_slice(&copy[..span.bytes()]);
        // The new record takes over any heap value. It is in the same chain, so the accounting does not change.
        self.log.kill(memory, old);
        self.repoint(memory, position, entry.moved(location, entry.frequency()), expiry_ms);
        Ok(true)
    }
}
