//! Hands flushed items to a snapshot in progress before their memory is freed, so that the snapshot still includes
//! them.
//!
//! ```text
//!   clear --retires the index--> sweep, or reclaim that reaches a record --> take_rescued --> the snapshot
//! ```
//!
//! Invariants
//! - An item that existed at `begin_rescue` and was removed by the first flush of its keyspace is rescued exactly once.
//! - Items stored after that flush are not rescued, however often the keyspace is flushed again.
//! - Maintenance queues little ahead of the snapshot. Writes that need room may queue more, so the caller accounts for
//!   `rescued_bytes`.

use std::collections::VecDeque;

use item::{Keyspace, Record};

use super::clear::Retired;
use super::{Store, Stored};
use crate::heap::HeapValue;
use crate::log::Location;
use crate::memory::Memory;

/// The flushed items that a snapshot has yet to take.
#[derive(Default)]
pub(super) struct Rescue {
    /// By keyspace: the newest segment serial at the last flush before the snapshot, and at the first flush during it.
    /// The records in the segments between the two are rescued.
    cleared: Vec<Option<[u64; 2]>>,
    /// The rescued records with their heap values.
    found: VecDeque<(Box<[u8]>, Option<HeapValue>)>,
    found_bytes: usize,
}

/// Maintenance stops sweeping a store while this many of its bytes are queued.
const FOUND_BYTES_MAX: usize = 32 * 1024;

impl Rescue {
    /// Records a flush of the keyspace's records in segments with `serials[0] < serial <= serials[1]`.
    pub fn note_cleared(&mut self, keyspace: Keyspace, serials: [u64; 2]) {
        let number = usize::from(keyspace.0);
        if self.cleared.len() <= number {
            self.cleared.resize(number + 1, None);
        }
        self.cleared[number].get_or_insert(serials);
    }

    fn wants(&self, keyspace: Keyspace, serial: u64) -> bool {
        let cleared = self.cleared.get(usize::from(keyspace.0)).copied().flatten();
        cleared.is_some_and(|[before, since]| before < serial && serial <= since)
    }
}

impl Store {
    /// Queues flushed items for `take_rescued` from now on.
    pub fn begin_rescue(&mut self) {
        self.rescue = Some(Box::default());
    }

    /// Stops rescuing and drops the queued items.
    pub fn end_rescue(&mut self, memory: &mut Memory) {
        self.take_rescued(memory, usize::MAX, |_, _| {});
        self.rescue = None;
        self.release_if_empty(memory);
    }

    /// Passes about `bytes_max` of rescued items to `each`.
    pub fn take_rescued(
        &mut self,
        memory: &mut Memory,
        bytes_max: usize,
        mut each: impl FnMut(Record<'_>, Stored<'_>),
    ) {
        let Some(rescue) = self.rescue.as_mut() else { return };
        let mut left = bytes_max;
        while left > 0
            && let Some((bytes, held)) = rescue.found.pop_front()
        {
            let found_bytes = found_bytes(&bytes, held.as_ref());
            left = left.saturating_sub(found_bytes);
            rescue.found_bytes -= found_bytes;
            let record = Record::parse(&bytes).expect("a whole record was copied");
            each(
                record,
                match &held {
                    None => Stored::Inline(record.value()),
                    Some(HeapValue::Bytes(value)) => Stored::Large(value),
                    Some(HeapValue::Object(object)) => Stored::Object(&**object),
                },
            );
            if let Some(held) = held {
                memory.orphan(held);
            }
        }
    }

    /// True if more items are queued or remain to be swept.
    pub fn is_rescuing(&self) -> bool {
        let has_found = self.rescue.as_ref().is_some_and(|rescue| !rescue.found.is_empty());
        has_found || self.rescue.is_some() && self.retired.iter().any(|retired| matches!(retired, Retired::Index(_)))
    }

    /// True if the queue of rescued items is full, so that the sweep should wait for the snapshot to take some.
    pub(super) fn has_found_enough(&self) -> bool {
        self.rescued_bytes() >= FOUND_BYTES_MAX
    }

    /// The size of the queue of rescued items.
    pub fn rescued_bytes(&self) -> usize {
        self.rescue.as_ref().map_or(0, |rescue| rescue.found_bytes)
    }

    /// Marks a flushed record dead, rescuing it if needed.
    pub(super) fn free_cleared(&mut self, memory: &mut Memory, location: Location) {
        let serial = self.log.segment(location.segment).serial;
        let record = self.log.record(location).expect("the caller has found it");
        match &mut self.rescue {
            Some(rescue) if rescue.wants(record.keyspace(), serial) => {
                let bytes: Box<[u8]> = record.bytes().into();
                let held = self.kill(memory, location);
                if let Some(rescue) = &mut self.rescue {
                    rescue.found_bytes += found_bytes(&bytes, held.as_ref());
                    rescue.found.push_back((bytes, held));
                }
            }
            Some(_) | None => self.free_record(memory, location),
        }
    }
}

fn found_bytes(record: &[u8], held: Option<&HeapValue>) -> usize {
    let held_bytes = match held {
        Some(HeapValue::Bytes(value)) => value.len(),
        Some(HeapValue::Object(object)) => object.held_bytes(),
        None => 0,
    };
    record.len() + held_bytes
}
