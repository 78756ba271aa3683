//! The eight-byte header of a record.
//!
//! Invariants
//! - Only this file knows the bit layout.
//! - An all-zero header has span 0 and ends a sequence of records.

use crate::fields::Class;

/// Length of a record in units of eight bytes.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct Span(u16);

impl Span {
    /// The longest record.
    pub const MAX: Span = Span(0xFFF);

    /// The shortest span that holds `bytes`, or `None` if no record can.
    #[inline]
    pub const fn for_bytes(bytes: usize) -> Option<Span> {
        let units = bytes.div_ceil(8);
        if units >= 1 && units <= Span::MAX.0 as usize { Some(Span(units as u16)) } else { None }
    }

    /// The length in bytes.
    #[inline]
    pub const fn bytes(self) -> usize {
        self.0 as usize * 8
    }

    /// The length in units of eight bytes.
    #[inline]
    pub const fn units(self) -> u16 {
        self.0
    }
}

/// The first byte of a packed value that has a module type.
pub const MODULE_MARK: u8 = 0x0F;
/// So many bytes of such a value give its type. They are readable whether or not it is compressed.
pub const MODULE_HEADER_BYTES: usize = 4;

/// The meaning of a record's value bytes.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[repr(u8)]
pub enum Kind {
    /// Overwritten or removed; only the span is still valid.
    Dead = 0,
    /// A string.
    Inline = 1,
    /// A reference to a string outside the record.
    Stub = 2,
    /// A packed collection.
    Packed = 3,
    /// A reference to a packed collection outside the record.
    PackedStub = 4,
    /// A reference to an object, or its serialized form.
    Object = 5,
    /// A compressed string.
    Compressed = 6,
    /// The header of a module value, followed by the whole value in compressed form.
    CompressedModule = 7,
}

impl Kind {
    /// True if the value bytes are a reference to the value.
    #[inline]
    pub const fn is_stub(self) -> bool {
        matches!(self, Kind::Stub | Kind::PackedStub | Kind::Object)
    }

    /// The value's class. A dead record counts as a string.
    #[inline]
    pub const fn class(self) -> Class {
        match self {
            Kind::Compressed | Kind::Dead | Kind::Inline | Kind::Stub => Class::String,
            Kind::Packed | Kind::PackedStub | Kind::CompressedModule => Class::Packed,
            Kind::Object => Class::Object,
        }
    }
}

/// The first eight bytes of a record, decoded on demand.
#[derive(Clone, Copy, PartialEq, Eq)]
pub struct Header(u64);

pub(crate) const EXPIRY: u8 = 1;
pub(crate) const FLAGS: u8 = 1 << 1;
pub(crate) const CAS: u8 = 1 << 2;
/// The record has an extension block. Its length is the last fixed-size field, and its bytes come right after.
pub(crate) const BLOCK: u8 = 1 << 3;
pub(crate) const KEYSPACE: u8 = 1 << 4;
/// A command modified part of the value. Unlike the other bits, this one adds no field to the record.
pub(crate) const EDITED: u8 = 1 << 5;

pub(crate) const HEADER_BYTES: usize = 8;
/// The key size that means: the real size follows as a u16.
pub(crate) const KEY_SIZE_ESCAPE: u8 = 255;

const EXTENSIONS_MASK: u64 = 0x3F;
const KIND_SHIFT: u32 = 6;
const KIND_MASK: u64 = 0x7;
const KEY_SIZE_SHIFT: u32 = 9;
const PAD_SHIFT: u32 = 17;
const PAD_MASK: u64 = 0x7;
const SPAN_SHIFT: u32 = 20;
const SPAN_MASK: u64 = 0xFFF;
const HASH_SHIFT: u32 = 32;

const _: () = assert!(SPAN_MASK == Span::MAX.0 as u64);

/// The size of the optional fields for each set of extensions.
const EXTENSION_BYTES: [u8; 64] = extension_bytes();

const fn extension_bytes() -> [u8; 64] {
    let mut table = [0u8; 64];
    let mut set = 0;
    while set < 64 {
        let mut bytes = 0;
        if set as u8 & EXPIRY != 0 {
            bytes += 8;
        }
        if set as u8 & FLAGS != 0 {
            bytes += 4;
        }
        if set as u8 & CAS != 0 {
            bytes += 8;
        }
        if set as u8 & BLOCK != 0 {
            bytes += 2;
        }
        if set as u8 & KEYSPACE != 0 {
            bytes += 2;
        }
        table[set] = bytes;
        set += 1;
    }
    table
}

/// The fields of a header; the input of [`Header::pack`].
#[derive(Clone, Copy)]
pub(crate) struct Parts {
    pub hash_high: u32,
    pub span: Span,
    pub pad: u8,
    pub key_size: u8,
    pub kind: Kind,
    pub extensions: u8,
}

impl Header {
    /// Reads the header at the start of `bytes`; `None` if there are fewer than eight.
    #[inline]
    pub fn read(bytes: &[u8]) -> Option<Header> {
        let raw = bytes.first_chunk::<HEADER_BYTES>()?;
        Some(Header(u64::from_le_bytes(*raw)))
    }

    /// The length of the record, or `None` if this header ends a sequence of records.
    #[inline]
    pub const fn span(self) -> Option<Span> {
        let units = ((self.0 >> SPAN_SHIFT) & SPAN_MASK) as u16;
        if units == 0 { None } else { Some(Span(units)) }
    }

    /// The record's kind, or `None` for a reserved code.
    #[inline]
    pub const fn kind(self) -> Option<Kind> {
        match (self.0 >> KIND_SHIFT) & KIND_MASK {
            0 => Some(Kind::Dead),
            1 => Some(Kind::Inline),
            2 => Some(Kind::Stub),
            3 => Some(Kind::Packed),
            4 => Some(Kind::PackedStub),
            5 => Some(Kind::Object),
            6 => Some(Kind::Compressed),
            7 => Some(Kind::CompressedModule),
            _ => None,
        }
    }

    /// Whether the record was overwritten or removed.
    #[inline]
    pub const fn is_dead(self) -> bool {
        (self.0 >> KIND_SHIFT) & KIND_MASK == Kind::Dead as u64
    }

    /// The top half of the key's hash.
    #[inline]
    pub const fn hash_high(self) -> u32 {
        (self.0 >> HASH_SHIFT) as u32
    }

    #[inline]
    pub(crate) const fn extensions(self) -> u8 {
        (self.0 & EXTENSIONS_MASK) as u8
    }

    #[inline]
    pub(crate) const fn key_size(self) -> u8 {
        (self.0 >> KEY_SIZE_SHIFT) as u8
    }

    #[inline]
    pub(crate) const fn pad(self) -> usize {
        ((self.0 >> PAD_SHIFT) & PAD_MASK) as usize
    }

    #[inline]
    pub(crate) const fn pack(parts: Parts) -> Header {
        Header(
            ((parts.hash_high as u64) << HASH_SHIFT)
                | ((parts.span.0 as u64) << SPAN_SHIFT)
                | ((parts.pad as u64 & PAD_MASK) << PAD_SHIFT)
                | ((parts.key_size as u64) << KEY_SIZE_SHIFT)
                | ((parts.kind as u64) << KIND_SHIFT)
                | (parts.extensions as u64 & EXTENSIONS_MASK),
        )
    }

    #[inline]
    pub(crate) const fn to_bytes(self) -> [u8; HEADER_BYTES] {
        self.0.to_le_bytes()
    }

    /// This header with the edited flag set.
    #[inline]
    pub(crate) const fn into_edited(self) -> Header {
        Header(self.0 | EDITED as u64)
    }

    /// This header with another kind.
    pub(crate) const fn with_kind(self, kind: Kind) -> Header {
        Header(self.into_dead().0 | (kind as u64) << KIND_SHIFT)
    }

    /// This header marked dead.
    #[inline]
    pub(crate) const fn into_dead(self) -> Header {
        Header(self.0 & !(KIND_MASK << KIND_SHIFT))
    }
}

/// The size of the optional fields in this set.
#[inline]
pub(crate) const fn bytes_of_extensions(set: u8) -> usize {
    EXTENSION_BYTES[(set & EXTENSIONS_MASK as u8) as usize] as usize
}
