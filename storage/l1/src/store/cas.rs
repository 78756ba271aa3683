//! CAS numbers and blocks: written into a record that exists, when a client first asks for a number or adds a mark.
//!
//! Invariants
//! - Value, deadline, flags and queue stay as they are; a new deadline keeps the number.
//! - A write of the value drops the number: `put` writes none. So a number says that nothing was written since.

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

    /// Gives an item this CAS number, in place of the old one if it had one. False if there is no such item.
    ///
    /// # Errors
    /// The arena has no segment left, not for want of room within the limit; the item has no number then.
    pub fn set_cas(&mut self, memory: &mut Memory, key: &Key<'_>, cas: u64) -> Result<bool, NoRoom> {
        let Some((_, entry)) = self.find(key) else { return Ok(false) };
        let tail = self.log.tail_mut(entry.location()).expect("the index names records");
        if Record::set_cas(tail, cas) {
            return Ok(true);
        }
        self.rewrite(memory, key, |record, copy| record.copy_with_cas(cas, copy))
    }

    /// Gives an item this block in place of its own. False if there is no such item.
    ///
    /// # Errors
    /// As for `set_cas`.
    pub fn set_block(&mut self, memory: &mut Memory, key: &Key<'_>, block: Block<'_>) -> Result<bool, NoRoom> {
        self.rewrite(memory, key, |record, copy| {
            let (fields, is_elsewhere) = (Fields { block, ..record.fields() }, record.kind().is_elsewhere());
            Draft { key: *key, is_elsewhere, value: record.value(), fields }.encode(copy)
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
        let span = write(self.log.record(old).expect("the index names records"), &mut copy).ok_or(NoRoom)?;
        let chain = self.log.chain_of(old);
        let location = self.log.append(memory, chain, Stream::Head, span, Purpose::Copy).ok_or(NoRoom)?;
        let tail = self.log.tail_mut(location).expect("append made room");
        tail[..span.bytes()].copy_from_slice(&copy[..span.bytes()]);
        // A heap value goes over to the new stub, in the same chain.
        self.log.kill(memory, old);
        self.replace_entry(key, position, entry.moved(location, entry.frequency()));
        Ok(true)
    }
}
