//! The RDB format of Redis, as used by DUMP, RESTORE, snapshots and full syncs.
//!
//! ```text
//!   core: items --> pieces --> thread: Encoder --> file --> thread: FileParser --chunks--> core: Decoder --> items
//! ```
//!
//! DUMP uses the oldest encoding that fits: Redis 5 and later accept strings, and hashes without field TTLs. The
//! decoder reads the output of Redis 2.6 and later, and of Valkey.
//!
//! Invariants
//! - No input makes the decoder panic or allocate more than a bounded multiple of the input length.
//!
//! Absent on purpose: file I/O. `FileParser` takes any reader, and callers store the encoder's output.

mod decoder;
mod encoder;
mod file;
mod input;
mod library;
mod listpack;
mod lzf;
mod module;
mod output;
mod paged_decoder;
mod parser;
mod payload;
mod piece;
mod reader;
mod stream;
mod stream_decoder;
#[cfg(test)]
mod tests;
mod writer;
mod ziplist;
mod zipmap;

pub use self::decoder::{DecodeOptions, Decoder, Loaded, is_empty_collection, read};
pub use self::encoder::{Encoder, FieldTtls, Options};
pub(crate) use self::file::write_index;
pub use self::file::{Check, KeyAux, SEARCH_MODULE, write_aux_fields};
pub use self::library::{LIBRARY_VERSION, read_libraries, write_library};
pub use self::module::unreadable_module;
pub use self::parser::{FileEntry, FileError, FileParser};
pub use self::payload::{append_footer, strip_footer, strip_footer_in_steps};
pub use self::piece::Piece;
pub(crate) use self::writer::dump_string;
pub use self::writer::{dump_large, write};

/// Value type codes.
mod kind {
    pub const STRING: u8 = 0;
    /// Plain elements.
    pub const LIST: u8 = 1;
    pub const LIST_ZIPLIST: u8 = 10;
    /// A sequence of ziplists.
    pub const LIST_QUICKLIST: u8 = 14;
    /// A sequence of nodes, each tagged as a listpack or one long element.
    pub const LIST_QUICKLIST_2: u8 = 18;
    /// Plain members.
    pub const SET: u8 = 2;
    /// Sorted integers of equal width.
    pub const SET_INTSET: u8 = 11;
    pub const SET_LISTPACK: u8 = 20;
    /// A module value, self-describing enough to be skipped.
    pub const MODULE: u8 = 7;
    /// Members with scores as text.
    pub const ZSET: u8 = 3;
    /// Members with 8-byte scores.
    pub const ZSET_2: u8 = 5;
    pub const ZSET_ZIPLIST: u8 = 12;
    pub const ZSET_LISTPACK: u8 = 17;
    /// Plain fields and values.
    pub const HASH: u8 = 4;
    pub const HASH_ZIPMAP: u8 = 9;
    pub const HASH_ZIPLIST: u8 = 13;
    pub const HASH_LISTPACK: u8 = 16;
    /// Valkey: fields, values and 8-byte expiry times.
    pub const HASH_2: u8 = 22;
    /// The earliest expiry time, then each field's relative expiry time, name and value.
    pub const HASH_METADATA: u8 = 24;
    /// The earliest expiry time, then a listpack of fields, values and absolute expiry times.
    pub const HASH_LISTPACK_EX: u8 = 25;
    /// `HASH_METADATA` and `HASH_LISTPACK_EX` as written by Redis 7.4 release candidates, without the earliest expiry
    /// time. In files the first has code 22, like Valkey's `HASH_2`, so the parser remaps it to this private code.
    pub const HASH_METADATA_EARLY: u8 = 200;
    pub const HASH_LISTPACK_EX_EARLY: u8 = 23;
    pub const STREAM_LISTPACKS: u8 = 15;
    /// Adds the count of added entries and the highest deleted ID.
    pub const STREAM_LISTPACKS_2: u8 = 19;
    /// Adds the active time of consumers.
    pub const STREAM_LISTPACKS_3: u8 = 21;
    /// Adds the state of idempotent producers.
    pub const STREAM_LISTPACKS_4: u8 = 26;
    /// Adds entries that consumers have released.
    pub const STREAM_LISTPACKS_5: u8 = 27;
    /// The highest type code in a file.
    pub const LAST: u8 = 27;

    /// True if this type stores all its elements in one string.
    pub fn is_one_string(kind: u8) -> bool {
        matches!(
            kind,
            HASH_ZIPMAP
                | LIST_ZIPLIST
                | SET_INTSET
                | ZSET_ZIPLIST
                | HASH_ZIPLIST
                | HASH_LISTPACK
                | ZSET_LISTPACK
                | SET_LISTPACK
                | HASH_LISTPACK_EX
                | HASH_LISTPACK_EX_EARLY
        )
    }
}

/// Opcodes of the records between key-value pairs.
mod opcode {
    /// Module metadata for the next key.
    pub const KEY_METADATA: u8 = 243;
    /// Valkey uses the same code for slots that were being imported.
    pub const SLOT_IMPORT: u8 = 243;
    /// The key counts of a slot.
    pub const SLOT: u8 = 244;
    pub const LIBRARY: u8 = 245;
    pub const LIBRARY_EARLY: u8 = 246;
    /// Module data that belongs to no key.
    pub const MODULE: u8 = 247;
    /// The LRU idle time of the next key.
    pub const IDLE: u8 = 248;
    /// The LFU counter of the next key.
    pub const FREQUENCY: u8 = 249;
    pub const AUX: u8 = 250;
    /// The number of keys in a database, and of those with a TTL.
    pub const SIZES: u8 = 251;
    pub const EXPIRY_MS: u8 = 252;
    pub const EXPIRY_S: u8 = 253;
    pub const DATABASE: u8 = 254;
    pub const END: u8 = 255;
}

/// Special string encodings, given by the low bits of the first length byte.
mod special {
    pub const INT8: u8 = 0;
    pub const INT16: u8 = 1;
    pub const INT32: u8 = 2;
    pub const LZF: u8 = 3;
}
