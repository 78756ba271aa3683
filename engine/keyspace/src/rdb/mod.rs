//! RDB: values in the bytes that Redis writes and reads, as in DUMP, RESTORE and its files.
//!
//! ```text
//!   core: items --> pieces --> thread: Encoder --> file --> thread: Parts --chunks--> core: Decoder --> items
//! ```
//!
//! What DUMP writes needs no more of its reader than it must: any Redis since 5 takes strings, and hashes of which no
//! field has a deadline. What is read may be of any Redis since 2.6, or of Valkey.
//!
//! Invariants
//! - No bytes, however damaged, make the decoder panic, or take more memory than a bounded multiple of their length.
//!
//! Absent on purpose: files. `Parts` reads from whatever gives bytes, and who writes puts them where they belong.

mod decoder;
mod encoder;
mod file;
mod input;
mod library;
mod listpack;
mod lzf;
mod output;
mod parts;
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

pub use self::decoder::{Decoder, Loaded, Target, is_hollow, read};
pub use self::encoder::{Encoder, FieldTtls, Options};
pub use self::file::{Check, Notes, write_notes};
pub use self::library::{LIBRARY_VERSION, read_libraries, write_library};
pub use self::parts::{FileFault, Part, Parts};
pub use self::payload::{seal, unseal};
pub use self::piece::Piece;
pub(crate) use self::writer::dump_string;
pub use self::writer::write;

/// Types of values, by the byte before them.
mod kind {
    pub const STRING: u8 = 0;
    /// Elements.
    pub const LIST: u8 = 1;
    pub const LIST_ZIPLIST: u8 = 10;
    /// Ziplists, one behind the other.
    pub const LIST_QUICKLIST: u8 = 14;
    /// Listpacks, and long elements as such, each with a mark before it.
    pub const LIST_QUICKLIST_2: u8 = 18;
    /// Names.
    pub const SET: u8 = 2;
    /// Numbers of one width, in their order.
    pub const SET_INTSET: u8 = 11;
    pub const SET_LISTPACK: u8 = 20;
    /// A value of a module, which says itself how it is passed over.
    pub const MODULE: u8 = 7;
    /// Names and scores as text.
    pub const ZSET: u8 = 3;
    /// Names and scores, 8 bytes each.
    pub const ZSET_2: u8 = 5;
    pub const ZSET_ZIPLIST: u8 = 12;
    pub const ZSET_LISTPACK: u8 = 17;
    /// Names and values.
    pub const HASH: u8 = 4;
    pub const HASH_ZIPMAP: u8 = 9;
    pub const HASH_ZIPLIST: u8 = 13;
    pub const HASH_LISTPACK: u8 = 16;
    /// Names, values and deadlines, 8 bytes each: Valkey's.
    pub const HASH_2: u8 = 22;
    /// Deadlines, names and values, the deadlines counted from the first one, which stands in front.
    pub const HASH_METADATA: u8 = 24;
    /// The same in a listpack: names, values and deadlines as such.
    pub const HASH_LISTPACK_EX: u8 = 25;
    /// The last two as the release candidates of Redis 7.4 had them: without the first deadline. The number of the
    /// former is Valkey's for `HASH_2`, so it has this one here.
    pub const HASH_METADATA_EARLY: u8 = 200;
    pub const HASH_LISTPACK_EX_EARLY: u8 = 23;
    pub const STREAM_LISTPACKS: u8 = 15;
    /// With what was ever added and deleted.
    pub const STREAM_LISTPACKS_2: u8 = 19;
    /// With when consumers got something.
    pub const STREAM_LISTPACKS_3: u8 = 21;
    /// With what producers have sent already.
    pub const STREAM_LISTPACKS_4: u8 = 26;
    /// With entries that consumers have given back.
    pub const STREAM_LISTPACKS_5: u8 = 27;
    /// The highest number of a type in a file.
    pub const LAST: u8 = 27;

    /// True if all elements of such a collection are in one string.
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

/// What else there is between keys and values, by the byte before it.
mod opcode {
    /// Of modules, about a key.
    pub const KEY_NOTES: u8 = 243;
    /// The same number in Valkey: slots that were on their way to the server.
    pub const SLOT_IMPORT: u8 = 243;
    /// How many keys a slot has.
    pub const SLOT: u8 = 244;
    pub const LIBRARY: u8 = 245;
    pub const LIBRARY_EARLY: u8 = 246;
    /// Of a module, about no key.
    pub const MODULE: u8 = 247;
    /// How long the next key was not used.
    pub const IDLE: u8 = 248;
    /// How often it was.
    pub const FREQUENCY: u8 = 249;
    pub const NOTE: u8 = 250;
    /// How many keys a database has, and how many with deadlines.
    pub const SIZES: u8 = 251;
    pub const DEADLINE_MS: u8 = 252;
    pub const DEADLINE_S: u8 = 253;
    pub const DATABASE: u8 = 254;
    pub const END: u8 = 255;
}

/// Strings that are numbers, or compressed, by the lower bits of their length's first byte.
mod special {
    pub const INT8: u8 = 0;
    pub const INT16: u8 = 1;
    pub const INT32: u8 = 2;
    pub const LZF: u8 = 3;
}
