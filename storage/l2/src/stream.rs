//! A write stream: collects frames of one kind in a buffer (a piece), and appends each piece to the stream's open
//! region.
//!
//! ```text
//!  region: [ written ][ written ][ piece in memory: frame, frame, frame, room ......... ]
//! ```
//!
//! Items with similar lifetimes are stored together, so that regions tend to become empty as a whole.
//!
//! Invariant: a frame never spans pieces, and a piece starts at a block boundary.

use crate::cipher::{Cipher, TAG_BYTES};
use crate::frame::{self, FrameAddress, Payload};
use crate::geometry::{Geometry, PIECE_BYTES, whole_blocks};
use crate::raw::Blocks;

/// Identifies a write.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct WriteId(pub u64);

/// The kind of items in a region.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Kind {
    /// Items that belong to neither of the other kinds.
    Normal,
    /// Items that expire within an hour.
    ShortLived,
    /// Items that reclaim moved.
    Reinserted,
}

impl Kind {
    pub const ALL: [Kind; 3] = [Kind::Normal, Kind::ShortLived, Kind::Reinserted];
}

/// An item in a write buffer that has not reached the disk yet.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Buffered {
    pub id: u64,
    /// Its future file offset.
    pub file_offset: u64,
    /// Length of its record and value.
    pub payload_bytes: usize,
    /// Length of its frame.
    pub bytes: usize,
}

/// A write buffer of frames.
#[derive(Debug)]
pub(crate) struct Piece {
    pub id: WriteId,
    pub region: u32,
    pub generation: u64,
    /// Its file offset.
    pub at: u64,
    pub blocks: Blocks,
    pub filled: usize,
    pub items: Vec<Buffered>,
}

impl Piece {
    /// Memory use in bytes.
    pub fn held_bytes(&self) -> usize {
        self.blocks.bytes().len() + self.items.capacity() * size_of::<Buffered>()
    }

    /// An encrypted copy of the filled part.
    pub fn sealed(&self, cipher: &Cipher, era: u64) -> Blocks {
        let mut blocks = Blocks::zeroed(self.filled);
        blocks.bytes_mut()[..self.filled].copy_from_slice(&self.blocks.bytes()[..self.filled]);
        for Buffered { file_offset, payload_bytes, .. } in &self.items {
            let frame = &mut blocks.bytes_mut()[(file_offset - self.at) as usize..];
            let address = FrameAddress { era, generation: self.generation, file_offset: *file_offset };
            cipher.seal(frame, *payload_bytes, address);
            frame::mark(frame, address, payload_bytes + TAG_BYTES);
        }
        blocks
    }

    /// The bytes from file offset `file_offset` on, if it is in this piece.
    pub fn from(&self, file_offset: u64) -> Option<&[u8]> {
        let offset = usize::try_from(file_offset.checked_sub(self.at)?).ok()?;
        self.blocks.bytes()[..self.filled].get(offset..).filter(|rest| !rest.is_empty())
    }
}

/// The region that is being filled.
#[derive(Clone, Copy, Debug)]
struct Open {
    region: u32,
    generation: u64,
    /// The offset in the region at which the current or next piece starts.
    offset: u32,
}

/// The open region and the write buffer of one kind of items.
#[derive(Debug, Default)]
pub(crate) struct Stream {
    open: Option<Open>,
    pub piece: Option<Piece>,
}

impl Stream {
    /// True if a frame of `bytes` fits into the current piece.
    pub fn fits(&self, bytes: usize) -> bool {
        self.piece.as_ref().is_some_and(|piece| piece.filled + bytes <= piece.blocks.bytes().len())
    }

    /// True if the region has room for another piece with a frame of `bytes`.
    pub fn has_room(&self, geometry: Geometry, bytes: usize) -> bool {
        self.open.is_some_and(|open| open.offset as usize + whole_blocks(bytes) <= geometry.region_bytes as usize)
    }

    /// If `region` is this stream's, the offset in it at which the current or next piece starts.
    pub fn offset_in(&self, region: u32) -> Option<u32> {
        self.open.filter(|open| open.region == region).map(|open| open.offset)
    }

    /// Closes the full region and returns it. The current piece must have been taken.
    pub fn seal(&mut self) -> Option<u32> {
        debug_assert!(self.piece.is_none());
        self.open.take().map(|open| open.region)
    }

    /// Continues in an empty region.
    pub fn open(&mut self, region: u32, generation: u64) {
        debug_assert!(self.open.is_none());
        self.open = Some(Open { region, generation, offset: 0 });
    }

    /// Starts a piece if there is none. The region must have room for `bytes`. Reuses the buffers of a spare piece.
    pub fn begin(&mut self, geometry: Geometry, id: WriteId, bytes: usize, spares: &mut Vec<Piece>) {
        if self.piece.is_some() {
            return;
        }
        let open = self.open.as_mut().expect("a region was opened");
        let room = geometry.region_bytes - open.offset;
        let length = (PIECE_BYTES as u32).min(room);
        debug_assert!(length as usize >= bytes, "a frame is shorter than a piece");
        let at = geometry.file_offset(open.region, open.offset);
        let (region, generation) = (open.region, open.generation);
        let spare = spares.pop().filter(|spare| spare.blocks.bytes().len() == length as usize);
        let (blocks, mut items) =
            spare.map_or_else(|| (Blocks::zeroed(length as usize), Vec::new()), |it| (it.blocks, it.items));
        items.clear();
        self.piece = Some(Piece { id, region, generation, at, blocks, filled: 0, items });
    }

    /// Appends a frame to the piece, which must have room. Returns its file offset and the piece's write ID.
    pub fn append(&mut self, era: u64, payload: &Payload<'_>, tag_bytes: usize) -> (u64, WriteId) {
        let piece = self.piece.as_mut().expect("a piece was begun");
        let file_offset = piece.at + piece.filled as u64;
        let address = FrameAddress { era, generation: piece.generation, file_offset };
        let payload_bytes = payload.record.len() + payload.value.map_or(0, <[u8]>::len);
        let bytes = frame::bytes_for(payload_bytes, tag_bytes);
        frame::encode(&mut piece.blocks.bytes_mut()[piece.filled..], address, payload, tag_bytes);
        piece.filled += bytes;
        piece.items.push(Buffered { id: payload.id, file_offset, payload_bytes, bytes });
        (file_offset, piece.id)
    }

    /// Takes the current piece for writing.
    pub fn take(&mut self) -> Option<Piece> {
        let mut piece = self.piece.take()?;
        piece.blocks.bytes_mut()[piece.filled..whole_blocks(piece.filled)].fill(0);
        if let Some(open) = &mut self.open {
            open.offset += whole_blocks(piece.filled) as u32;
        }
        Some(piece)
    }
}
