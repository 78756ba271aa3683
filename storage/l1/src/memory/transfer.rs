//! Moves a store from one core's memory to another's.
//!
//! No item is copied. Segments keep their mapping alive, so the store's segments stay in the arena that they came from
//! and join the new owner's pool when freed.
//!
//! ```text
//!                from                                     to
//!   accounts     - the store's charges                    + the store's charges
//!   quota        - the store's room                       + the store's room
//!   ceiling      lowered by as much, down to the limit    raised by as much, then lowered in steps
//!   serials      as before                                at least those of `from`
//!   cursors      reset                                    reset: the store indexes have changed
//! ```
//!
//! Invariants
//! - The new owner numbers its segments above every serial that the store has seen. Otherwise new writes could fall at
//!   or below a keyspace's `cleared_serial` and count as flushed.
//! - The sum of both ceilings does not grow. It exceeds the sum of the limits by at most the size of the store.
//!
//! Eviction orders segments by serial numbers, which each core counts separately. A segment from a less busy core
//! therefore seems older than it is and is evicted earlier; one from a busier core is evicted later. The order stays
//! right within the store and for all later writes.
//!
//! Not transferred: ghost entries (so a few returning items miss the main queue), orphans and statistics.

use super::Memory;
use super::pool::Pool;
use crate::log::ChainId;

/// A store's charged bytes and its segments.
#[derive(Clone, Copy, Default, PartialEq, Eq, Debug)]
pub(crate) struct Charges {
    /// The bytes of live records and of the heap values that they refer to, per chain.
    pub(crate) chain_bytes: [u64; ChainId::COUNT],
    /// Heap values, also contained in `chain_bytes`.
    pub(crate) heap_bytes: u64,
    pub(crate) index_bytes: u64,
    pub(crate) wheel_bytes: u64,
    /// The number of segments that hold the store's records.
    pub(crate) segments: u64,
    /// The number of segments that hold the store's index tables. Their bytes are included in `index_bytes`.
    pub(crate) index_segments: u64,
}

impl Charges {
    /// Everything that counts against the limit.
    pub(crate) fn total_bytes(&self) -> u64 {
        self.chain_bytes.iter().sum::<u64>() + self.index_bytes + self.wheel_bytes
    }
}

impl Memory {
    /// Passes on the charges of a store, and the time of its next maintenance.
    pub(crate) fn hand_over(&mut self, to: &mut Memory, charges: &Charges, maintenance_ms: Option<u64>) {
        assert!(self.segment_bytes() == to.segment_bytes(), "a pool has segments of one size");
        self.leave(charges);
        to.enter(charges, self.serial);
        Pool::hand_over(&mut self.pool, &mut to.pool, charges.segments, charges.index_segments);
        to.agenda.add(maintenance_ms.unwrap_or(u64::MAX));
        self.note_cleared();
        self.pins.clear();
        if self.is_shared() {
            self.give_quota(to, self.room_of(charges));
        }
    }

    fn leave(&mut self, charges: &Charges) {
        for (own, bytes) in self.account.chain_bytes.iter_mut().zip(charges.chain_bytes) {
            *own -= bytes;
        }
        self.account.heap_bytes -= charges.heap_bytes;
        self.account.index_bytes -= charges.index_bytes;
        self.account.wheel_bytes -= charges.wheel_bytes;
        self.ceiling_bytes = self.ceiling_bytes.saturating_sub(self.room_of(charges)).max(self.wanted_ceiling());
        self.cursors.forget_stores();
    }

    fn enter(&mut self, charges: &Charges, serial: u64) {
        for (own, bytes) in self.account.chain_bytes.iter_mut().zip(charges.chain_bytes) {
            *own += bytes;
        }
        self.account.heap_bytes += charges.heap_bytes;
        self.account.index_bytes += charges.index_bytes;
        self.account.wheel_bytes += charges.wheel_bytes;
        self.ceiling_bytes += self.room_of(charges);
        self.serial = self.serial.max(serial);
        self.cursors.forget_stores();
    }

    /// The part of the limit that a store occupies: its charges plus the dead bytes of its segments.
    fn room_of(&self, charges: &Charges) -> u64 {
        let log_bytes = charges.chain_bytes.iter().sum::<u64>() - charges.heap_bytes;
        charges.total_bytes() - log_bytes + charges.segments * self.segment_bytes() as u64
    }
}
