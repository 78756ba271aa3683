//! The layout of regions in the file, and the units of disk I/O.
//!
//! ```text
//!   0            REGIONS_AT                + region_bytes
//!   [ reserved   ][ region 0              ][ region 1     ] ...
//! ```

/// The disk block size. Offsets, lengths and buffer addresses are multiples of it.
pub const BLOCK_BYTES: usize = 4096;

/// The size of a piece: the most bytes in one write or one reclaim read. Longer operations would delay client reads.
pub const PIECE_BYTES: usize = 256 * 1024;

/// The maximum region size, which gives long sequential writes and few open regions.
pub const REGION_BYTES_MAX: u32 = 16 << 20;

/// One region for each of the three write streams, and one to reclaim.
const REGIONS_MIN: u32 = 4;

/// Frames begin at multiples of this.
pub(crate) const UNIT_BYTES: u64 = 16;

/// The width in bits of a file offset counted in `UNIT_BYTES`, enough for one tebibyte.
pub(crate) const OFFSET_BITS: u32 = 36;

/// The maximum file size.
pub const FILE_BYTES_MAX: u64 = UNIT_BYTES << OFFSET_BITS;

/// The offset of the first region. The superblocks come before it.
const REGIONS_AT: u64 = 1 << 20;

/// The sizes of a tier's file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Geometry {
    /// The size of a region: a power of two from `PIECE_BYTES` to `REGION_BYTES_MAX`.
    pub region_bytes: u32,
    /// Number of regions, at least 4.
    pub region_count: u32,
}

impl Geometry {
    /// Length of the file.
    pub fn file_bytes(self) -> u64 {
        REGIONS_AT + u64::from(self.region_count) * u64::from(self.region_bytes)
    }

    /// The file offset of `offset` within a region.
    #[inline]
    pub(crate) fn file_offset(self, region: u32, offset: u32) -> u64 {
        REGIONS_AT + u64::from(region) * u64::from(self.region_bytes) + u64::from(offset)
    }

    /// True if a file offset is inside a region.
    #[inline]
    pub(crate) fn contains(self, file_offset: u64) -> bool {
        (REGIONS_AT..self.file_bytes()).contains(&file_offset)
    }

    /// The region that contains a file offset, and the offset within it.
    #[inline]
    pub(crate) fn region_of(self, file_offset: u64) -> (u32, u32) {
        let at = file_offset - REGIONS_AT;
        ((at >> self.region_bytes.trailing_zeros()) as u32, at as u32 & (self.region_bytes - 1))
    }

    /// True if these sizes are valid for a tier.
    pub(crate) fn is_possible(self) -> bool {
        let lengths = PIECE_BYTES as u32..=REGION_BYTES_MAX;
        let is_region = self.region_bytes.is_power_of_two() && lengths.contains(&self.region_bytes);
        is_region && self.region_count >= REGIONS_MIN && self.file_bytes() <= FILE_BYTES_MAX
    }
}

/// Rounds `bytes` up to whole blocks.
#[inline]
pub(crate) fn whole_blocks(bytes: usize) -> usize {
    bytes.div_ceil(BLOCK_BYTES) * BLOCK_BYTES
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn offsets_map_to_their_regions() {
        let geometry = Geometry { region_bytes: 1 << 18, region_count: 4 };
        assert!(geometry.is_possible());
        for (region, offset) in [(0, 0), (1, 16), (3, (1 << 18) - 16)] {
            let file_offset = geometry.file_offset(region, offset);
            assert_eq!((geometry.contains(file_offset), geometry.region_of(file_offset)), (true, (region, offset)));
        }
        assert!(!geometry.contains(4096) && !geometry.contains(geometry.file_bytes()));
        assert_eq!(geometry.file_bytes(), (1 << 20) + (4 << 18));
        assert_eq!([1, 4096, 4097].map(whole_blocks), [4096, 4096, 8192]);
    }
}
