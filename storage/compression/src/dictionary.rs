//! A dictionary, and the format of compressed values: a zstd frame with the dictionary's ID as its magic number.

use std::cell::RefCell;
use std::fmt;

use xxhash_rust::xxh3::xxh3_64;
use zstd_safe::{CCtx, CDict, DCtx, DDict};

use crate::VALUE_BYTES;

pub(crate) const LEVEL: i32 = 3;
/// For values with few repetitions, such as hex digits, this level compresses as well and is several times faster.
pub(crate) const FAST_LEVEL: i32 = 1;
const MAGIC: [u8; 4] = zstd_safe::MAGICNUMBER.to_le_bytes();
const FRAME_HEADER_BYTES_MAX: usize = 18;

thread_local! {
    static ENCODER: RefCell<CCtx<'static>> = RefCell::default();
    static DECODER: RefCell<(DCtx<'static>, Vec<u8>)> = RefCell::default();
}

/// The ID of the dictionary that a value was compressed with.
#[inline]
pub fn id_of(compressed: &[u8]) -> u32 {
    compressed.first_chunk().map_or(0, |id| u32::from_le_bytes(*id))
}

/// The length of a compressed value as clients see it; 0 if it is damaged.
pub fn plain_length(compressed: &[u8]) -> usize {
    let mut header = [0; FRAME_HEADER_BYTES_MAX];
    header.iter_mut().zip(compressed).for_each(|(to, from)| *to = *from);
    header[..MAGIC.len()].copy_from_slice(&MAGIC);
    let length = zstd_safe::get_frame_content_size(&header).ok().flatten();
    length.map(|length| length as usize).filter(|length| VALUE_BYTES.contains(length)).unwrap_or(0)
}

/// The dictionary of one key family.
pub struct Dictionary {
    id: u32,
    pub(crate) family: Box<[u8]>,
    pub(crate) content: Box<[u8]>,
    pub(crate) level: i32,
    encoder: CDict<'static>,
    decoder: DDict<'static>,
}

/// Prints only the ID, since the content consists of users' values.
impl fmt::Debug for Dictionary {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Dictionary({:08x})", self.id)
    }
}

impl Dictionary {
    /// `None` if zstd refuses the content. The level affects neither the ID nor decompression.
    pub(crate) fn new(family: &[u8], mut content: Vec<u8>, level: i32) -> Option<Dictionary> {
        // Without an ID of zstd's own, each frame is four bytes shorter.
        content.get_mut(4..8)?.fill(0);
        let (encoder, decoder) = (CDict::try_create(&content, level)?, DDict::try_create(&content)?);
        let id = Dictionary::id_for(family, &content);
        Some(Dictionary { id, family: family.into(), content: content.into(), level, encoder, decoder })
    }

    pub(crate) fn id_for(family: &[u8], content: &[u8]) -> u32 {
        (xxh3_64(content) ^ xxh3_64(family)) as u32
    }

    /// Its ID.
    #[inline]
    pub fn id(&self) -> u32 {
        self.id
    }

    pub(crate) fn held_bytes(&self) -> usize {
        self.content.len() + self.encoder.sizeof() + self.decoder.sizeof()
    }

    /// Replaces the content of `into`. Returns false if that would save less than an eighth.
    pub(crate) fn compress(&self, value: &[u8], into: &mut Vec<u8>) -> bool {
        into.clear();
        into.reserve(zstd_safe::compress_bound(value.len()));
        let result = ENCODER.with_borrow_mut(|context| context.compress_using_cdict(into, value, &self.encoder));
        into.iter_mut().zip(self.id.to_le_bytes()).for_each(|(to, from)| *to = from);
        result.is_ok_and(|length| length <= value.len() / 8 * 7)
    }

    /// The plain value; `None` if the bytes are damaged, or are not of this dictionary.
    pub fn decompress(&self, compressed: &[u8]) -> Option<Vec<u8>> {
        let rest = compressed.strip_prefix(&self.id.to_le_bytes())?;
        let mut plain = Vec::with_capacity(plain_length(compressed));
        let result = DECODER.with_borrow_mut(|(context, frame)| {
            frame.clear();
            frame.extend_from_slice(&MAGIC);
            frame.extend_from_slice(rest);
            context.decompress_using_ddict(&mut plain, frame, &self.decoder)
        });
        result.is_ok().then_some(plain)
    }
}
