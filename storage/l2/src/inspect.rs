//! Inspect: whether a tier's file holds what its index names, without a tier.
//!
//! ```text
//! words --what they name in some regions, by place--> region --one read--> every frame checked
//! ```
//!
//! Invariants
//! - Nothing is changed. The owner of file and words may go on meanwhile.
//! - A frame is wrong only if the words name it after the read as they did before.
//!
//! Absent on purpose: keys. The check of a frame covers what lies on the disk, encrypted or not.

use std::io;
use std::ops::Range;

use crate::cipher::TAG_BYTES;
use crate::frame::{self, Origin};
use crate::geometry::Geometry;
use crate::raw::Words;
use crate::shared::{self, Shared, Sizes, key_slots_of};
use crate::slot::Slot;
use crate::superblock::Superblock;

/// See the module.
#[derive(Debug)]
pub struct Inspection {
    geometry: Geometry,
    shared: Shared,
    tag_bytes: usize,
    /// Regions whose slots are held at a time.
    region_step: u32,
    /// Those whose slots are held now.
    held: Range<u32>,
    /// With the word that each is in, by place.
    slots: Vec<(Slot, usize)>,
    bytes: Vec<u8>,
}

fn sizes(superblock: &Superblock) -> Sizes {
    let Superblock { geometry, buckets, shard_count, .. } = *superblock;
    let key_slots = if superblock.has_slot_epochs() { key_slots_of(shard_count as usize) } else { 0 };
    Sizes {
        geometry,
        buckets: buckets as usize,
        has_salts: superblock.has_salts(),
        key_slots,
        has_bans: superblock.has_bans(),
    }
}

/// What a region is, and what was found there.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct RegionFindings {
    /// As the words have it.
    pub generation: u64,
    /// It holds nothing.
    pub is_free: bool,
    /// Frames that the index names.
    pub frames: u64,
    /// Bytes of those that are right.
    pub frame_bytes: u64,
    /// Frames that are not what was written there.
    pub wrong: u64,
}

impl Inspection {
    /// Words that the index of a file takes.
    pub fn words_for(superblock: &Superblock) -> usize {
        sizes(superblock).words()
    }

    /// Looks at the file of this superblock through its words; `None` if these are another's, old or damaged. It holds
    /// about `slots_max` slots at a time and reads all words for each such part.
    pub fn new(superblock: &Superblock, words: Words, slots_max: usize) -> Option<Inspection> {
        let geometry = superblock.geometry;
        let is_saved = |check| words.save(&mut io::sink()).is_ok_and(|found| found == check);
        if shared::stamp_of(&words) != superblock.stamp || !superblock.saved_words.is_none_or(is_saved) {
            return None;
        }
        let identity = superblock.identity.wrapping_add(u64::from(superblock.shard));
        let shared = Shared::find(words, sizes(superblock), identity)?;
        let parts = shared.index.all().len().div_ceil(slots_max);
        Some(Inspection {
            geometry,
            shared,
            tag_bytes: if superblock.keys.is_some() { TAG_BYTES } else { 0 },
            region_step: (geometry.region_count / parts as u32).max(1),
            held: 0..0,
            slots: Vec::new(),
            bytes: Vec::new(),
        })
    }

    /// Checks what the index names in a region; `read` fills a buffer from a place in the file on. Regions are best
    /// asked for in their order.
    ///
    /// # Errors
    /// Those of `read`.
    pub fn region(
        &mut self,
        region: u32,
        read: impl FnOnce(&mut [u8], u64) -> io::Result<()>,
    ) -> io::Result<RegionFindings> {
        if !self.held.contains(&region) {
            self.hold(region..self.geometry.region_count.min(region + self.region_step));
        }
        let generation = self.shared.generation(region);
        let mut findings =
            RegionFindings { generation, is_free: self.shared.is_empty(region), ..RegionFindings::default() };
        let (from, to) = (self.geometry.place(region, 0), self.geometry.place(region + 1, 0));
        let position = |place| self.slots.partition_point(|(slot, _)| slot.place() < place);
        let slots = &self.slots[position(from)..position(to)];
        if slots.is_empty() {
            return Ok(findings);
        }
        self.bytes.resize(self.geometry.region_bytes as usize, 0);
        read(&mut self.bytes, from)?;
        for (slot, word) in slots {
            let origin = Origin { era: self.shared.era, generation, place: slot.place() };
            let frame = &self.bytes[(slot.place() - from) as usize..];
            if let Some(payload_bytes) = frame::whole(frame, origin, self.tag_bytes) {
                findings.frames += 1;
                findings.frame_bytes += frame::bytes_for(payload_bytes, self.tag_bytes) as u64;
            } else if self.shared.generation(region) == generation && self.is_named(*slot, *word) {
                findings.frames += 1;
                findings.wrong += 1;
            }
        }
        Ok(findings)
    }

    /// Takes from the index what it names in these regions.
    fn hold(&mut self, regions: Range<u32>) {
        let Shared { words, index, .. } = &self.shared;
        let named = index.all().filter_map(|word| Some((Slot::of(words.get(word))?, word)));
        let is_wanted = |(slot, word): &(Slot, usize)| {
            let is_place = self.geometry.contains(slot.place());
            is_place && regions.contains(&self.geometry.region_of(slot.place()).0) && self.is_named(*slot, *word)
        };
        let mut slots: Vec<_> = named.filter(is_wanted).collect();
        slots.sort_unstable_by_key(|(slot, _)| slot.place());
        (self.slots, self.held) = (slots, regions);
    }

    /// True if a word still has this slot, and its region the life that the slot is of: others are left over.
    fn is_named(&self, slot: Slot, word: usize) -> bool {
        let (region, _) = self.geometry.region_of(slot.place());
        let is_there = Slot::of(self.shared.words.get(word)).is_some_and(|now| now.is_same(slot));
        is_there && !self.shared.is_empty(region) && slot.may_be_of(self.shared.generation(region))
    }
}
