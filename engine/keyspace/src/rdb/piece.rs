//! A piece: a batch of snapshot items sent from a core to the thread that encodes them.
//!
//! The core only copies records and takes references to heap values, so its work does not depend on value sizes.
//!
//! ```text
//!   entry:  | form | database | record | [length, 4 bytes | packed value] |      or      | RAW | 0 | length | bytes |
//! ```

use std::sync::Arc;

use bytes::Bytes;
use compression::{Checkpoint, Dictionaries, Dictionary};
use item::Record;
use l1::{Object, Stored};

use crate::values::ObjectRef;

/// The value is in the record.
const INLINE: u8 = 0;
/// The value follows the record.
const COPIED: u8 = 1;
/// The value is the next entry of `shared`.
const SHARED: u8 = 2;
/// Not an item: bytes that are already in RDB format.
const RAW: u8 = 3;

/// Added to the database number of an item from the SSD.
const FROM_SSD: u8 = 0x80;

/// Collections below this size are copied into the piece. Sharing them would make the encoder thread free memory that
/// the core allocated.
const SHARED_BYTES_MIN: usize = 8 * 1024;

/// A collection shared with the store costs extra memory only where it is later modified. It therefore adds only its
/// size divided by this, at most `SHARED_WEIGHT_MAX`, to the piece's weight. That still keeps the scan from outrunning
/// the encoder.
const SHARED_DIVISOR: usize = 8;
const SHARED_WEIGHT_MAX: usize = 1 << 20;

/// A batch of snapshot items.
#[derive(Debug, Default)]
pub struct Piece {
    bytes: Vec<u8>,
    shared: Vec<Shared>,
    /// Those of the compressed records, which the encoder decompresses.
    dictionaries: Vec<Arc<Dictionary>>,
    /// In the first piece of each core, if compression is on: the dictionaries at the start of the snapshot.
    pub(super) checkpoint: Option<Checkpoint>,
    shared_weight: usize,
    /// The size of the collections that only this piece keeps alive.
    dropped_bytes: usize,
    /// The time of the snapshot, in Unix milliseconds.
    pub(super) now_ms: u64,
}

#[derive(Debug)]
enum Shared {
    Bytes(Bytes),
    Object(Box<dyn Object>),
}

/// One entry of a piece.
pub(super) enum Entry<'a> {
    Item { database: usize, record: Record<'a>, value: Stored<'a>, is_on_ssd: bool },
    Raw(&'a [u8]),
}

impl Piece {
    /// Creates an empty piece of a snapshot taken at `now_ms`, reusing `buffer`.
    pub(crate) fn new(mut buffer: Vec<u8>, now_ms: u64) -> Piece {
        buffer.clear();
        Piece { bytes: buffer, now_ms, ..Piece::default() }
    }

    /// The memory that would be freed with the piece, in bytes. The store accounts for the strings that it shares.
    pub fn held_bytes(&self) -> usize {
        self.bytes.capacity() + self.dropped_bytes
    }

    /// Approximate bytes that encoding the piece produces.
    pub fn weight(&self) -> usize {
        self.bytes.len() + self.shared_weight
    }

    /// Frees the unused part of the buffer.
    pub(crate) fn shrink(&mut self) {
        self.bytes.shrink_to_fit();
    }

    /// Drops the shared values and returns the buffer for the core to reuse.
    pub fn into_buffer(self) -> Vec<u8> {
        self.bytes
    }

    /// Has the file start with these dictionaries, even if it gets no item.
    pub(crate) fn set_checkpoint(&mut self, checkpoint: Checkpoint) {
        self.checkpoint = Some(checkpoint);
        self.shared_weight += 1;
    }

    /// Adds bytes that are in RDB format already.
    pub(crate) fn push_raw(&mut self, bytes: &[u8]) {
        for part in bytes.chunks(u32::MAX as usize) {
            self.bytes.extend_from_slice(&[RAW, 0]);
            self.push_counted(part);
        }
    }

    /// Adds an item. For a collection that the store is about to drop, and that the piece alone keeps alive, the full
    /// size counts towards `weight`, up to `dropped_bytes_max`. Pass 0 otherwise.
    pub(crate) fn push(&mut self, database: usize, record: Record<'_>, value: Stored<'_>, dropped_bytes_max: usize) {
        let form_at = self.bytes.len();
        self.bytes.extend_from_slice(&[SHARED, database as u8]);
        self.bytes.extend_from_slice(record.bytes());
        let mut packed = Vec::new();
        match value {
            Stored::Inline(_) => self.bytes[form_at] = INLINE,
            Stored::Large(bytes) => {
                self.shared_weight += bytes.len();
                self.shared.push(Shared::Bytes(bytes.clone()));
            }
            Stored::Object(object)
                if object.held_bytes() < SHARED_BYTES_MIN
                    && ObjectRef::of(object).serialize(&mut packed, usize::MAX) =>
            {
                self.bytes[form_at] = COPIED;
                self.push_counted(&packed);
            }
            Stored::Object(object) => {
                let bytes = object.held_bytes();
                self.shared_weight += (bytes / SHARED_DIVISOR).min(SHARED_WEIGHT_MAX).max(bytes.min(dropped_bytes_max));
                self.dropped_bytes += bytes.min(dropped_bytes_max);
                self.shared.push(Shared::Object(ObjectRef::of(object).freeze()));
            }
        }
    }

    /// Adds an item from the SSD, where a collection is packed at any size.
    pub(crate) fn push_from_ssd(&mut self, database: usize, record: Record<'_>, value: Stored<'_>) {
        let form_at = self.bytes.len();
        self.push(database | usize::from(FROM_SSD), record, value, 0);
        if let (Stored::Inline(value), true) = (value, record.kind().is_stub()) {
            self.bytes[form_at] = COPIED;
            self.push_counted(value);
        }
    }

    /// Call for each record that is added.
    #[inline]
    pub(crate) fn hold_dictionary(&mut self, record: Record<'_>, source: &Dictionaries) {
        if record.is_compressed() {
            let id = compression::id_of(record.compressed_value());
            self.shared_weight += compression::plain_length(record.compressed_value());
            if self.dictionaries.iter().all(|it| it.id() != id) {
                self.dictionaries.extend(source.find(id));
            }
        }
    }

    /// The dictionary and the plain value of a record, if that is compressed.
    pub(super) fn decompress(&self, record: Record<'_>) -> Option<(&Dictionary, Vec<u8>)> {
        let plain = || self.dictionaries.iter().find_map(|it| Some((&**it, it.decompress(record.compressed_value())?)));
        record.is_compressed().then(|| plain().expect("its store or tier has held the dictionary"))
    }

    fn push_counted(&mut self, bytes: &[u8]) {
        self.bytes.extend_from_slice(&(bytes.len() as u32).to_le_bytes());
        self.bytes.extend_from_slice(bytes);
    }

    /// Iterates over the entries in insertion order.
    pub(super) fn entries(&self) -> impl Iterator<Item = Entry<'_>> {
        let (mut rest, mut shared) = (&self.bytes[..], self.shared.iter());
        std::iter::from_fn(move || {
            let ([form, database], tail) = rest.split_first_chunk()?;
            rest = tail;
            if *form == RAW {
                return Some(Entry::Raw(take_counted(&mut rest)));
            }
            let record = Record::parse(rest).expect("`push` copied a whole record");
            rest = &rest[record.bytes().len()..];
            let value = match *form {
                INLINE => Stored::Inline(record.value()),
                COPIED => Stored::Inline(take_counted(&mut rest)),
                _ => match shared.next().expect("`push` added the value with its record") {
                    Shared::Bytes(bytes) => Stored::Large(bytes),
                    Shared::Object(object) => Stored::Object(&**object),
                },
            };
            let is_on_ssd = database & FROM_SSD != 0;
            Some(Entry::Item { database: usize::from(database & !FROM_SSD), record, value, is_on_ssd })
        })
    }
}

fn take_counted<'a>(rest: &mut &'a [u8]) -> &'a [u8] {
    let (length, tail) = rest.split_first_chunk().expect("`push_counted` wrote it");
    let (bytes, tail) = tail.split_at(u32::from_le_bytes(*length) as usize);
    *rest = tail;
    bytes
}
