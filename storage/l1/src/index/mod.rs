//! The index, which maps a key's slot and hash to its record.
//!
//! Each keyspace has an array of the store's slots, each slot a small set of tables ([`slot`]), and each table
//! cache-line buckets ([`table`], [`bucket`]) of eight-byte entries ([`entry`]). A slot can thus be counted, listed,
//! flushed and migrated on its own, and no insert moves more than one table's entries.
//!
//! Buckets are stored in arena segments and allocated in runs of lines ([`lines`]).
//!
//! A lookup touches the slot's line in the array, one line of the table, and the record.
//!
//! Absent on purpose: keys. The caller compares them in the record that an entry points to.

mod bucket;
mod entry;
mod keyspace;
mod lines;
mod slot;
mod table;

pub(crate) use bucket::{Bucket, tag_of};
pub(crate) use entry::{Entry, FREQUENCY_MAX, PERIOD_COUNT, SEGMENT_BYTES_MAX, SEGMENT_COUNT_MAX};
pub(crate) use keyspace::KeyspaceIndex;
pub(crate) use lines::Lines;
pub(crate) use slot::SlotIndex;
pub(crate) use table::{Position, Table};
