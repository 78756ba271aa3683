//! Which parts of each region have had a hit, so that reclaim reads only those.
//!
//! Absent on purpose: persistence. After a restart, all parts of the used regions count as hit.

use crate::geometry::{Geometry, PIECE_BYTES};

const PART_BYTES: u32 = PIECE_BYTES as u32;
const NO_HITS: [u32; 2] = [u32::MAX, 0];

/// For each part of each region, the offsets of the first and the last frame with a hit.
pub(crate) struct Hits {
    parts: Vec<[u32; 2]>,
    parts_per_region: usize,
}

impl Hits {
    /// Counts every byte as hit.
    pub fn unknown(geometry: Geometry) -> Hits {
        let parts_per_region = (geometry.region_bytes / PART_BYTES) as usize;
        Hits { parts: vec![[0, u32::MAX]; parts_per_region * geometry.region_count as usize], parts_per_region }
    }

    /// Call when a region is opened for writing.
    pub fn clear(&mut self, region: u32) {
        self.of(region).fill(NO_HITS);
    }

    /// Records a hit of the frame at this offset of a region.
    pub fn note(&mut self, (region, offset): (u32, u32)) {
        let [first, last] = &mut self.of(region)[(offset / PART_BYTES) as usize];
        (*first, *last) = (offset.min(*first), offset.max(*last));
    }

    /// Where to continue a scan that has reached `offset`; `None` if no later frame has had a hit.
    pub fn next(&mut self, region: u32, offset: u32) -> Option<u32> {
        let mut parts = self.of(region).iter().skip((offset / PART_BYTES) as usize);
        parts.find_map(|&[first, last]| Some(first.max(offset)).filter(|next| *next <= last))
    }

    /// The memory in use, in bytes.
    pub fn held_bytes(&self) -> usize {
        size_of_val(&self.parts[..])
    }

    fn of(&mut self, region: u32) -> &mut [[u32; 2]] {
        &mut self.parts[region as usize * self.parts_per_region..][..self.parts_per_region]
    }
}
