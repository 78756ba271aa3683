//! The record format that both storage tiers share.
//!
//! A record is one key with its value, padded to a multiple of eight bytes. L1 appends records to its segments and L2
//! writes the same bytes to disk, so a record moves between the tiers by a plain copy.
//!
//! ```text
//!  byte 0                                                                      span * 8
//!  +--------+--------+-------+-----+----------+------------+----------+-----+-------+-----+
//!  | header | expiry | flags | cas | keyspace | block      | key size | key | value | pad |
//!  |   8    |  0/8   |  0/4  | 0/8 |   0/2    | 0/2+length |   0/2    |     |       | 0-7 |
//!  +--------+--------+-------+-----+----------+------------+----------+-----+-------+-----+
//!
//!  header, a little-endian u64:
//!   63           32 31         20 19   17 16           9 8    6 5             0
//!  +---------------+-------------+-------+--------------+------+---------------+
//!  |  hash, 32     |  span, 12   | pad 3 | key size, 8  | kind | extensions, 6 |
//!  +---------------+-------------+-------+--------------+------+---------------+
//!
//!  hash        the top half of `KeyPlace::hash`
//!  span        length of the whole record in units of 8 bytes, 1 to 4095
//!  pad         unused bytes at the end
//!  key size    0 to 254, or 255: the size follows as a u16 before the key
//!  kind        0 dead, 1 string, 2 string stub (the value bytes refer to it), 3 packed collection, 4 its stub,
//!              5 object, 6 compressed string, 7 reserved
//!  extensions  bit 0 expiry (unix ms, u64), 1 flags (u32), 2 CAS (u64), 3 block (its length as u16, then the block),
//!              4 keyspace (u16), 5 edited (no field): a command changed a part of the value after it was stored
//! ```
//!
//! Numbers are little-endian and unaligned. The value takes the remaining bytes.
//!
//! Invariants
//! - No input makes [`Record::parse`] panic or read outside its slice, since L2 reads records from disks that may be
//!   corrupt.
//! - A dead record keeps its span, so a sequence of records can be scanned without an index.
//! - Keyspace 0 and flags 0 take no field, so the common item costs only the eight-byte header and padding.
//!
//! Absent on purpose: checksums (L2 adds its own) and any knowledge of where records are stored.
#![forbid(unsafe_code)]

mod draft;
mod fields;
mod header;
mod key;
mod marks;
mod record;
pub mod work;

pub use draft::Draft;
pub use fields::{BLOCK_BYTES_MAX, Block, Class, Fields};
pub use header::{Header, Kind, MODULE_HEADER_BYTES, MODULE_MARK, Span};
pub use key::{Key, KeyPlace, Keyspace};
pub use marks::{Ban, Fill, Marks, TAGS_MAX, Tag};
pub use record::{Record, RecordError};

/// The maximum key size. Commands reject longer keys.
pub const KEY_BYTES_MAX: usize = 16 * 1024;

/// The maximum size of a value stored inside a record. A store may use a lower limit (see `l1`).
pub const INLINE_VALUE_BYTES_MAX: usize = 16 * 1024;

/// The maximum record size: the largest span.
pub const RECORD_BYTES_MAX: usize = Span::MAX.bytes();

/// The maximum size of everything before the key except the block: header, fixed fields and escaped key size.
pub const PREFIX_BYTES_MAX: usize = 8 + 8 + 4 + 8 + 2 + 2;

// A stub (a record that holds only a reference to its value, of at most 8 bytes) must fit even with the longest key and
// every optional field.
const _: () = assert!(PREFIX_BYTES_MAX + 2 + BLOCK_BYTES_MAX + KEY_BYTES_MAX + 8 <= RECORD_BYTES_MAX);
