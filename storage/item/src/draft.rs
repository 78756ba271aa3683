//! The contents of a record before it is encoded.
//!
//! Invariants
//! - [`Draft::encode`] fills exactly [`Draft::span`] bytes, padding included, so no stale bytes remain between records.
//! - An in-place overwrite needs an identical layout, which two drafts with the same span (padded length) and optional
//!   fields have. Extension blocks may differ in length, so a record with one is never overwritten in place.

use crate::fields::Fields;
use crate::header::{
    BLOCK, CAS, EDITED, EXPIRY, FLAGS, HEADER_BYTES, Header, KEY_SIZE_ESCAPE, KEYSPACE, Kind, Parts, Span,
    bytes_of_extensions,
};
use crate::key::Key;

/// Everything that goes into one record.
#[derive(Clone, Copy, Debug)]
pub struct Draft<'a> {
    /// The key; its keyspace and the top half of its hash are part of the record.
    pub key: Key<'a>,
    /// Whether `value` is a reference to a value stored outside the record.
    pub is_stub: bool,
    /// The value, or the reference to it.
    pub value: &'a [u8],
    /// The item's metadata.
    pub fields: Fields<'a>,
}

impl Draft<'_> {
    /// The encoded size without padding.
    #[inline]
    pub fn bytes(&self) -> usize {
        let escape = if self.key.bytes.len() >= KEY_SIZE_ESCAPE as usize { 2 } else { 0 };
        let fields = bytes_of_extensions(self.extensions()) + self.fields.block.bytes().len();
        HEADER_BYTES + fields + escape + self.key.bytes.len() + self.value.len()
    }

    /// The kind of record that this draft encodes to.
    #[inline]
    pub(crate) fn kind(&self) -> Kind {
        self.fields.class.kind(self.is_stub)
    }

    /// The length of the record, or `None` if it exceeds the maximum.
    #[inline]
    pub fn span(&self) -> Option<Span> {
        Span::for_bytes(self.bytes())
    }

    /// The bit set of optional fields.
    #[inline]
    pub(crate) fn extensions(&self) -> u8 {
        let mut set = 0;
        let fields = &self.fields;
        if fields.expires_at_ms.is_some() {
            set |= EXPIRY;
        }
        if fields.flags != 0 {
            set |= FLAGS;
        }
        if fields.cas.is_some() {
            set |= CAS;
        }
        if !fields.block.bytes().is_empty() {
            set |= BLOCK;
        }
        if fields.is_edited {
            set |= EDITED;
        }
        if self.key.keyspace.0 != 0 {
            set |= KEYSPACE;
        }
        set
    }

    /// Writes the record to the start of `into` and returns its span. `None`, with `into` untouched, if the record does
    /// not fit in `into` or in any span.
    #[inline]
    pub fn encode(&self, into: &mut [u8]) -> Option<Span> {
        let bytes = self.bytes();
        let span = Span::for_bytes(bytes)?;
        let into = into.get_mut(..span.bytes())?;
        let key_bytes = self.key.bytes.len();
        let escaped = key_bytes >= KEY_SIZE_ESCAPE as usize;
        let header = Header::pack(Parts {
            hash_high: self.key.place.hash_high(),
            span,
            pad: (span.bytes() - bytes) as u8,
            key_size: if escaped { KEY_SIZE_ESCAPE } else { key_bytes as u8 },
            kind: self.kind(),
            extensions: self.extensions(),
        });
        // The padding is within the last eight bytes.
        *into.last_chunk_mut()? = [0; 8];
        let mut cursor = Cursor { into, at: 0 };
        cursor.put(&header.to_bytes());
        if header.extensions() & !EDITED | u8::from(escaped) != 0 {
            self.encode_fields(&mut cursor, escaped);
        }
        cursor.put(self.key.bytes);
        cursor.put(self.value);
        Some(span)
    }

    fn encode_fields(&self, cursor: &mut Cursor<'_>, escaped: bool) {
        let fields = &self.fields;
        if let Some(expiry) = fields.expires_at_ms {
            cursor.put(&expiry.to_le_bytes());
        }
        if fields.flags != 0 {
            cursor.put(&fields.flags.to_le_bytes());
        }
        if let Some(cas) = fields.cas {
            cursor.put(&cas.to_le_bytes());
        }
        if self.key.keyspace.0 != 0 {
            cursor.put(&self.key.keyspace.0.to_le_bytes());
        }
        let block = fields.block.bytes();
        if !block.is_empty() {
            // The cast cannot truncate: `encode` rejects any record long enough to hold a block of over 65,535 bytes.
            cursor.put(&(block.len() as u16).to_le_bytes());
            cursor.put(block);
        }
        if escaped {
            // The cast cannot truncate: `encode` rejects any record long enough to hold a key of over 65,535 bytes.
            cursor.put(&(self.key.bytes.len() as u16).to_le_bytes());
        }
    }
}

/// Writes front to back; the caller has checked that everything fits.
struct Cursor<'a> {
    into: &'a mut [u8],
    at: usize,
}

impl Cursor<'_> {
    #[inline]
    fn put(&mut self, bytes: &[u8]) {
        self.into[self.at..self.at + bytes.len()].copy_from_slice(bytes);
        self.at += bytes.len();
    }
}
