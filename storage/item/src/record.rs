//! A validated view of one record's bytes.
//!
//! Invariants
//! - A `Record` exists only if all its fields are within its span and its span within the slice, so no accessor can
//!   fail.
//! - In-place changes never alter a record's span, its key or which fields it has.

use std::fmt;

use crate::draft::Draft;
use crate::fields::{Block, Fields};
use crate::header::{
    BLOCK, CAS, EDITED, EXPIRY, FLAGS, HEADER_BYTES, Header, KEY_SIZE_ESCAPE, KEYSPACE, Kind, Parts, Span,
    bytes_of_extensions,
};
use crate::key::Keyspace;
use crate::marks::Marks;

/// Why bytes are not a valid record.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum RecordError {
    /// The input is shorter than the header or the span.
    Truncated,
    /// Span 0, which ends a sequence of records.
    End,
    /// A kind that this version does not know.
    Unknown,
    /// Fields and key are longer than the span.
    Overlong,
}

/// A view of one record.
#[derive(Clone, Copy)]
pub struct Record<'a> {
    /// The whole record, including its padding, and nothing after it.
    bytes: &'a [u8],
    header: Header,
    key_start: u16,
    value_start: u16,
}

/// Prints only kind and size, since keys and values may be secret.
impl fmt::Debug for Record<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Record").field("kind", &self.kind()).field("bytes", &self.bytes.len()).finish()
    }
}

impl<'a> Record<'a> {
    /// Checks and views the record at the start of `bytes`, which may be followed by anything.
    #[inline(always)]
    pub fn parse(bytes: &'a [u8]) -> Result<Record<'a>, RecordError> {
        let header = Header::read(bytes).ok_or(RecordError::Truncated)?;
        let span = header.span().ok_or(RecordError::End)?;
        let bytes = bytes.get(..span.bytes()).ok_or(RecordError::Truncated)?;
        let extensions = header.extensions();
        if header.kind().is_none() {
            return Err(RecordError::Unknown);
        }
        let mut key_start = HEADER_BYTES + bytes_of_extensions(extensions);
        if extensions & BLOCK != 0 {
            std::hint::cold_path();
            key_start += block_bytes(bytes, extensions).ok_or(RecordError::Overlong)?;
        }
        let mut key_bytes = header.key_size() as usize;
        if key_bytes == KEY_SIZE_ESCAPE as usize {
            std::hint::cold_path();
            key_bytes = u16::from_le_bytes(array_at(bytes, key_start).ok_or(RecordError::Overlong)?) as usize;
            key_start += 2;
        }
        let value_start = key_start + key_bytes;
        if value_start + header.pad() > bytes.len() {
            return Err(RecordError::Overlong);
        }
        // Both offsets are within a span, which is at most 32760 bytes.
        Ok(Record { bytes, header, key_start: key_start as u16, value_start: value_start as u16 })
    }

    /// The header.
    #[inline]
    pub fn header(self) -> Header {
        self.header
    }

    /// The meaning of the value bytes.
    #[inline]
    pub fn kind(self) -> Kind {
        self.header.kind().expect("parse refuses unknown kinds")
    }

    /// Length of the record.
    #[inline]
    pub fn span(self) -> Span {
        self.header.span().expect("parse refuses span 0")
    }

    /// The whole record.
    #[inline]
    pub fn bytes(self) -> &'a [u8] {
        self.bytes
    }

    /// The key.
    #[inline]
    pub fn key(self) -> &'a [u8] {
        &self.bytes[self.key_start as usize..self.value_start as usize]
    }

    /// The value, or the reference to it if this is a stub.
    #[inline]
    pub fn value(self) -> &'a [u8] {
        &self.bytes[self.value_start as usize..self.bytes.len() - self.header.pad()]
    }

    /// Where the value starts, counted from the start of the record.
    #[inline]
    pub fn value_start(self) -> usize {
        self.value_start as usize
    }

    /// The top half of the key's hash.
    #[inline]
    pub fn hash_high(self) -> u32 {
        self.header.hash_high()
    }

    /// Whether `value` has to be decompressed.
    #[inline]
    pub fn is_compressed(self) -> bool {
        matches!(self.header.kind(), Some(Kind::Compressed | Kind::CompressedModule))
    }

    /// The part of a compressed `value` that decompresses to the plain value.
    #[inline]
    pub fn compressed_value(self) -> &'a [u8] {
        let start = if self.header.kind() == Some(Kind::CompressedModule) { crate::MODULE_HEADER_BYTES } else { 0 };
        self.value().get(start..).unwrap_or_default()
    }

    /// Marks the inline value of the record at the start of `bytes` as compressed.
    pub fn mark_compressed(bytes: &mut [u8]) {
        if let Some(header) = Header::read(bytes) {
            let is_string = header.kind().is_none_or(|kind| kind.class() == crate::Class::String);
            let kind = if is_string { Kind::Compressed } else { Kind::CompressedModule };
            bytes[..HEADER_BYTES].copy_from_slice(&header.with_kind(kind).to_bytes());
        }
    }

    /// Whether the record has a TTL.
    #[inline]
    pub fn is_volatile(self) -> bool {
        self.header.extensions() & EXPIRY != 0
    }

    /// The expiry time in Unix milliseconds.
    #[inline]
    pub fn expires_at_ms(self) -> Option<u64> {
        if self.is_volatile() { self.field(EXPIRY).map(u64::from_le_bytes) } else { None }
    }

    /// Client flags.
    #[inline]
    pub fn flags(self) -> u32 {
        self.field(FLAGS).map_or(0, u32::from_le_bytes)
    }

    /// Compare-and-swap number.
    #[inline]
    pub fn cas(self) -> Option<u64> {
        self.field(CAS).map(u64::from_le_bytes)
    }

    /// The extension block.
    #[inline]
    pub fn block(self) -> Block<'a> {
        if self.header.extensions() & BLOCK == 0 { Block::EMPTY } else { self.block_there() }
    }

    #[cold]
    fn block_there(self) -> Block<'a> {
        let start = HEADER_BYTES + bytes_of_extensions(self.header.extensions());
        let length = block_bytes(self.bytes, self.header.extensions()).unwrap_or(0);
        Block::new(self.bytes.get(start..start + length).unwrap_or_default())
    }

    /// The marks in the extension block.
    #[inline]
    pub fn marks(self) -> Marks<'a> {
        if self.header.extensions() & BLOCK == 0 { Marks::default() } else { Marks::of(self.block_there()) }
    }

    /// All metadata of the item.
    #[inline]
    pub fn fields(self) -> Fields<'a> {
        let class = self.kind().class();
        if self.header.extensions() & !KEYSPACE == 0 {
            return Fields { class, ..Fields::STRING };
        }
        Fields {
            class,
            expires_at_ms: self.expires_at_ms(),
            flags: self.flags(),
            cas: self.cas(),
            is_edited: self.is_edited(),
            block: self.block(),
        }
    }

    /// The database.
    #[inline]
    pub fn keyspace(self) -> Keyspace {
        Keyspace(self.field(KEYSPACE).map_or(0, u16::from_le_bytes))
    }

    /// Whether a command modified part of the value since it was last stored whole.
    #[inline]
    pub fn is_edited(self) -> bool {
        self.header.extensions() & EDITED != 0
    }

    /// Whether it holds a string of this length and no metadata, so that such a string can replace just the value.
    #[inline]
    pub fn is_plain_string_of(self, value_bytes: usize) -> bool {
        self.header.extensions() & !KEYSPACE == 0 && self.kind() == Kind::Inline && self.value().len() == value_bytes
    }

    /// Whether `draft` would have the same span, fields and key size, so that it may overwrite this record in place.
    #[inline]
    pub fn fits(self, draft: &Draft<'_>) -> bool {
        let extensions = self.header.extensions();
        (extensions ^ draft.extensions()) & !EDITED == 0
            && extensions & BLOCK == 0
            && self.kind() == draft.kind()
            && self.value_start as usize - self.key_start as usize == draft.key.bytes.len()
            && draft.span() == Some(self.span())
    }

    /// The bytes of one optional field, if the record has it.
    #[inline]
    fn field<const N: usize>(self, bit: u8) -> Option<[u8; N]> {
        let extensions = self.header.extensions();
        if extensions & bit == 0 {
            return None;
        }
        // Fields are stored in the order of their header bits, except that the block's length comes last.
        array_at(self.bytes, HEADER_BYTES + bytes_of_extensions(extensions & (bit - 1) & !BLOCK))
    }

    /// Marks the record at the start of `bytes` dead. It keeps its span.
    #[inline]
    pub fn kill(bytes: &mut [u8]) {
        if let Some(header) = Header::read(bytes) {
            bytes[..HEADER_BYTES].copy_from_slice(&header.into_dead().to_bytes());
        }
    }

    /// Marks the value of the record at the start of `bytes` as edited.
    #[inline]
    pub fn mark_edited(bytes: &mut [u8]) {
        if let Some(header) = Header::read(bytes) {
            bytes[..HEADER_BYTES].copy_from_slice(&header.into_edited().to_bytes());
        }
    }

    /// Overwrites the expiry time of the record at the start of `bytes`. Returns false if it has no such field.
    #[inline]
    pub fn set_expiry(bytes: &mut [u8], expiry_ms: u64) -> bool {
        let volatile = Header::read(bytes).is_some_and(|header| header.extensions() & EXPIRY != 0);
        match bytes.get_mut(HEADER_BYTES..HEADER_BYTES + 8) {
            Some(field) if volatile => {
                field.copy_from_slice(&expiry_ms.to_le_bytes());
                true
            }
            Some(_) | None => false,
        }
    }

    /// Copies this record into `into` with the given expiry time, or none. Returns the span, or `None` if it does not
    /// fit.
    pub fn copy_with_expiry(self, expiry_ms: Option<u64>, into: &mut [u8]) -> Option<Span> {
        let keep = bytes_of_extensions(EXPIRY);
        let tail_start = if self.is_volatile() { HEADER_BYTES + keep } else { HEADER_BYTES };
        let tail = &self.bytes[tail_start..self.bytes.len() - self.header.pad()];
        let bytes = HEADER_BYTES + expiry_ms.map_or(0, |_| keep) + tail.len();
        let span = Span::for_bytes(bytes)?;
        let into = into.get_mut(..span.bytes())?;
        let extensions = self.header.extensions() & !EXPIRY | expiry_ms.map_or(0, |_| EXPIRY);
        let header = Header::pack(Parts {
            hash_high: self.hash_high(),
            span,
            pad: (span.bytes() - bytes) as u8,
            key_size: self.header.key_size(),
            kind: self.kind(),
            extensions,
        });
        into[..HEADER_BYTES].copy_from_slice(&header.to_bytes());
        let mut at = HEADER_BYTES;
        if let Some(expiry) = expiry_ms {
            into[at..at + keep].copy_from_slice(&expiry.to_le_bytes());
            at += keep;
        }
        into[at..bytes].copy_from_slice(tail);
        into[bytes..].fill(0);
        Some(span)
    }
}

impl Record<'_> {
    /// Overwrites the CAS number of the record at the start of `bytes`. Returns false if it has no such field.
    pub fn set_cas(bytes: &mut [u8], cas: u64) -> bool {
        let Some(extensions) = Header::read(bytes).map(Header::extensions) else { return false };
        let at = HEADER_BYTES + bytes_of_extensions(extensions & (CAS - 1));
        match bytes.get_mut(at..at + CAS_BYTES) {
            Some(field) if extensions & CAS != 0 => {
                field.copy_from_slice(&cas.to_le_bytes());
                true
            }
            Some(_) | None => false,
        }
    }

    /// Copies this record, which has no CAS number, into `into` with one. Returns the span, or `None` if it does not
    /// fit.
    pub fn copy_with_cas(self, cas: u64, into: &mut [u8]) -> Option<Span> {
        let extensions = self.header.extensions();
        debug_assert!(extensions & CAS == 0, "an existing CAS number is set in place");
        let at = HEADER_BYTES + bytes_of_extensions(extensions & (CAS - 1));
        let (head, tail) = self.bytes[..self.bytes.len() - self.header.pad()].split_at(at);
        let bytes = head.len() + CAS_BYTES + tail.len();
        let span = Span::for_bytes(bytes)?;
        let into = into.get_mut(..span.bytes())?;
        let header = Header::pack(Parts {
            hash_high: self.hash_high(),
            span,
            pad: (span.bytes() - bytes) as u8,
            key_size: self.header.key_size(),
            kind: self.kind(),
            extensions: extensions | CAS,
        });
        into[..at].copy_from_slice(head);
        into[..HEADER_BYTES].copy_from_slice(&header.to_bytes());
        into[at..at + CAS_BYTES].copy_from_slice(&cas.to_le_bytes());
        into[at + CAS_BYTES..bytes].copy_from_slice(tail);
        into[bytes..].fill(0);
        Some(span)
    }
}

/// The length of a record's extension block, read from the last fixed-size field.
#[inline]
fn block_bytes(bytes: &[u8], extensions: u8) -> Option<usize> {
    let at = HEADER_BYTES + bytes_of_extensions(extensions & !BLOCK);
    array_at(bytes, at).map(|length| usize::from(u16::from_le_bytes(length)))
}

/// The size of the CAS field.
const CAS_BYTES: usize = bytes_of_extensions(CAS);

#[inline]
fn array_at<const N: usize>(bytes: &[u8], at: usize) -> Option<[u8; N]> {
    bytes.get(at..)?.first_chunk::<N>().copied()
}
