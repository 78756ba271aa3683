//! The state of one shard's SSD tier, and the disk operations that it requests.
//!
//! Every item is in one of three states here:
//!
//! ```text
//!             offer                   write_done
//!   absent ----------> buffered ---------------------> in the index
//!      ^                  |                                 |
//!      +--- invalidate, a failed write, a flush, a full bucket, reclaim, damage
//! ```
//!
//! Invariants
//! - `pins` counts, per region, what keeps it from being reused: reads, writes, and items that reclaim is moving.
//! - A key ID is in `pending` only while its frame is in a write buffer, which is in a stream or in `writing`.
//! - An item is never both pending and indexed, unless reclaim is moving it.

mod census;
mod dictionaries;
mod large;
mod moved;
mod queue;
mod read_budget;
mod reads;
mod suspension;
mod walk;
mod writes;

use std::collections::VecDeque;
use std::sync::Arc;

use bytes::Bytes;
use hashbrown::HashMap;
use item::{Key, Record};

use self::census::Census;
pub use self::large::{LargeItem, SizeLimits};
pub use self::moved::MovedKeys;
pub use self::queue::QUEUED_BYTES_MIN;
use self::queue::Queue;
use self::read_budget::LargeReads;
pub use self::read_budget::{ReadBudget, ReadRoom};
use self::reads::Read;
pub use self::reads::{Fetched, LookUp};
use self::suspension::Suspended;
use self::walk::Retained;
pub use self::walk::{Step, Walk};
use crate::admission::{Admission, AdmissionOptions};
use crate::budget::Budget;
use crate::cipher::{Cipher, DataKey, TAG_BYTES};
use crate::frame::{self, FrameAddress, Part};
use crate::geometry::{Geometry, whole_blocks};
use crate::hits::Hits;
use crate::keyring::Salt;
use crate::raw::{Blocks, Words};
use crate::reclaim::{Reclaim, Sweep};
use crate::shared::{KEYSPACES_MAX, Shared, Sizes, key_slots_of};
use crate::slot::Slot;
use crate::stats::Stats;
use crate::stream::{Kind, Piece, Stream, WriteId};

/// Items with a shorter TTL go to separate regions.
const SHORT_LIFE_MS: u64 = 60 * 60 * 1000;
/// A tier is disabled after `WRITE_ERRORS_MAX` consecutive failed writes, or more than `READ_ERRORS_MAX` failed reads
/// within `ERRORS_FORGOTTEN_MS`.
const WRITE_ERRORS_MAX: u32 = 3;
const READ_ERRORS_MAX: u32 = 32;
const ERRORS_FORGOTTEN_MS: u64 = 60_000;
/// Free regions reserved for the items that reclaim moves.
const RESERVED_REGIONS: usize = 1;
const KEYSPACE_FACTOR: u64 = 0xd6e8_feb8_6659_fd93;

/// Identifies a read.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct ReadId(pub u64);

/// A disk operation for the owner to perform. Offsets and lengths are whole blocks, or for reads whole sectors.
#[derive(Debug)]
pub enum DiskOp {
    /// A read, to be completed with [`Tier::read_done`].
    Read {
        /// The read's ID.
        id: ReadId,
        /// Offset in the file.
        at: u64,
        /// Length.
        bytes: usize,
    },
    /// A write, to be completed with [`Tier::write_done`].
    Write(PieceWrite),
}

/// A write and its buffer.
#[derive(Clone, Debug)]
pub struct PieceWrite {
    piece: Arc<Piece>,
    /// If the file is encrypted, the encrypted copy of `piece` that is written in its place.
    sealed: Option<Arc<Blocks>>,
}

impl PieceWrite {
    /// The write's ID.
    pub fn id(&self) -> WriteId {
        self.piece.id
    }

    /// Offset in the file.
    pub fn at(&self) -> u64 {
        self.piece.at
    }

    /// The bytes to write, at a block-aligned address.
    pub fn bytes(&self) -> &[u8] {
        let blocks = self.sealed.as_deref().unwrap_or(&self.piece.blocks);
        &blocks.bytes()[..whole_blocks(self.piece.filled)]
    }
}

impl AsRef<[u8]> for PieceWrite {
    fn as_ref(&self) -> &[u8] {
        self.bytes()
    }
}

/// Options for a tier.
#[derive(Clone, Copy, Debug)]
pub struct TierOptions {
    /// Sizes of the file.
    pub geometry: Geometry,
    /// The number of index buckets, which must be even. Each holds up to eight items.
    pub buckets: usize,
    /// The file's identity. Shared state (including the index) left behind with another identity is discarded.
    pub identity: u64,
    /// A random number that differs at every start. If the shared state has to be initialised, this becomes part of
    /// every frame's checksum, so frames left in the file from before are never accepted.
    pub new_era: u64,
    /// The file is encrypted: the tier needs keys, and its shared state needs room for a salt per region.
    pub is_encrypted: bool,
    /// The total number of shards.
    pub shard_count: usize,
    /// The slot of a key, as routing computes it.
    pub slot_of: fn(&[u8]) -> u16,
    /// The admission limits.
    pub admission: AdmissionOptions,
}

impl TierOptions {
    fn sizes(&self) -> Sizes {
        let key_slots = key_slots_of(self.shard_count);
        let TierOptions { geometry, buckets, is_encrypted: has_salts, .. } = *self;
        Sizes { geometry, buckets, has_salts, key_slots, has_bans: true }
    }
}

/// The size of a tier's shared state (its index and metadata), in 64-bit words.
pub fn words_for(options: &TierOptions) -> usize {
    options.sizes().words()
}

/// An item evicted from memory.
#[derive(Clone, Copy)]
pub struct Offer<'a> {
    /// Its record.
    pub record: Record<'a>,
    /// The key's whole hash.
    pub hash: u64,
    /// The value, if it is too long to be inside the record.
    pub value: Option<&'a [u8]>,
    /// The same value, if it can be kept without a copy.
    pub shared: Option<&'a Bytes>,
    /// Its access count in memory.
    pub uses: u8,
    /// The caller keeps the item and offers it again if the tier is only behind, so that is not counted as a rejection.
    pub may_retry: bool,
}

/// An item that was found.
#[derive(Clone, Copy)]
pub struct Item<'a> {
    /// Its record, as it was in memory.
    pub record: Record<'a>,
    /// The value, if it is too long to be inside the record.
    pub value: Option<&'a [u8]>,
}

/// An item that is in a write buffer and has not reached the disk yet.
#[derive(Clone, Copy, Debug)]
struct Pending {
    file_offset: u64,
    write: WriteId,
    keyspace: u16,
    key_slot: u16,
    /// The index slot of the old copy, if reclaim is moving the item.
    carried: Option<Slot>,
    part: Part,
    /// The keyspace that it counts for.
    counted: Option<u16>,
}

/// The SSD tier of one shard.
pub struct Tier {
    pub(crate) geometry: Geometry,
    pub(crate) shared: Shared,
    identity: u64,
    slot_of: fn(&[u8]) -> u16,
    cipher: Option<Cipher>,
    /// The salt for generations that this process starts.
    salt: Salt,
    pub(crate) tag_bytes: usize,
    pub(crate) admission: Admission,
    pieces_max: usize,
    streams: [Stream; Kind::ALL.len()],
    pending: HashMap<u64, Pending>,
    pub(crate) queue: Queue,
    limits: SizeLimits,
    /// No value in the file is larger.
    largest_bytes: usize,
    census: Census,
    held: dictionaries::Held,
    /// The keys that scans have to visit apart from the frames.
    pub moved: MovedKeys,
    has_reclaimed: bool,
    retained: Option<Retained>,
    suspended: Option<Suspended>,
    /// Regions up to this sequence number may have flushed items that are still in the index.
    flushed_sequence: u64,
    pub(crate) writing: HashMap<WriteId, Arc<Piece>>,
    /// Written pieces, whose pages need not be faulted in again. Each new piece replaces one, so they raise no peak.
    spares: Vec<Piece>,
    reads: HashMap<ReadId, Read>,
    large_reads: LargeReads,
    /// The number of the next lookup among those of all tiers of the core. The owner sets it.
    pub lookup_number: u64,
    /// By key ID: a read that later lookups may share.
    joinable: HashMap<u64, ReadId>,
    pub(crate) pins: Vec<u32>,
    pub(crate) clean: VecDeque<u32>,
    /// Full regions, oldest first.
    pub(crate) sealed: VecDeque<u32>,
    pub(crate) reclaim: Option<Reclaim>,
    pub(crate) hits: Hits,
    pub(crate) sweep: Sweep,
    /// The alignment that the file requires of reads.
    sector_bytes: u64,
    ops: VecDeque<DiskOp>,
    last_id: u64,
    errors: DiskErrors,
    pub(crate) stats: Stats,
}

/// The disk errors that count towards disabling the tier.
#[derive(Clone, Copy, Debug, Default)]
struct DiskErrors {
    is_off: bool,
    failed_writes: u32,
    failed_reads: u32,
    /// The start of the window for `failed_reads`.
    since_ms: u64,
}

/// The ID of a key in a tier. Different keys may collide.
#[inline]
pub fn id_of(keyspace: u16, hash: u64) -> u64 {
    hash ^ u64::from(keyspace).wrapping_mul(KEYSPACE_FACTOR)
}

impl Tier {
    /// Opens a tier on the shared state that the previous process left in `words`, or on zeroes. Regions that were
    /// partly filled get no further writes.
    pub fn open(options: &TierOptions, words: Words) -> Tier {
        let geometry = options.geometry;
        assert!(geometry.is_possible(), "{geometry:?}");
        let shared = Shared::open(words, options.sizes(), options.identity, options.new_era);
        let mut regions: Vec<u32> = (0..geometry.region_count).collect();
        regions.sort_by_key(|region| shared.generation(*region));
        let (clean, sealed) = regions.into_iter().partition(|region| shared.is_empty(*region));
        let mut tier = Tier {
            geometry,
            flushed_sequence: shared.sequence(),
            shared,
            identity: options.identity,
            slot_of: options.slot_of,
            cipher: None,
            salt: Salt::UNSET,
            tag_bytes: 0,
            admission: Admission::new(options.admission),
            pieces_max: options.admission.pieces_max,
            streams: Default::default(),
            pending: HashMap::new(),
            queue: Queue::default(),
            limits: SizeLimits::default(),
            largest_bytes: 0,
            census: Census::default(),
            held: Default::default(),
            moved: MovedKeys::default(),
            has_reclaimed: false,
            retained: None,
            suspended: None,
            writing: HashMap::new(),
            spares: Vec::new(),
            reads: HashMap::new(),
            joinable: HashMap::new(),
            pins: vec![0; geometry.region_count as usize],
            clean,
            sealed,
            reclaim: None,
            hits: Hits::unknown(geometry),
            sweep: Sweep::default(),
            sector_bytes: crate::BLOCK_BYTES as u64,
            large_reads: LargeReads::default(),
            lookup_number: 0,
            ops: VecDeque::new(),
            last_id: 0,
            errors: DiskErrors::default(),
            stats: Stats::default(),
        };
        tier.queue.seed = options.new_era.wrapping_mul(KEYSPACE_FACTOR);
        tier.begin_census();
        tier
    }

    /// Makes the tier count towards a budget that other tiers share. Call it before any offer or lookup.
    pub fn share_budget(&mut self, budget: &Budget) {
        self.admission.budget = budget.clone();
    }

    /// The budget that the tier counts towards.
    pub fn budget(&self) -> &Budget {
        &self.admission.budget
    }

    /// Lets the read of an item begin at a multiple of `bytes`, if that divides the block size. Call it before reads.
    pub fn set_sector_bytes(&mut self, bytes: usize) {
        if crate::BLOCK_BYTES.is_multiple_of(bytes) {
            self.sector_bytes = bytes as u64;
        }
    }

    /// Enables encryption. Each key comes with the sequence number of the first region generation that uses it,
    /// starting at 0. `salt` must be freshly drawn and never reused. Call this first if the options have
    /// `is_encrypted`.
    pub fn encrypt(&mut self, keys: &[(u64, DataKey)], salt: Salt) {
        assert!(keys.first().is_some_and(|(from, _)| *from == 0), "each region has a key");
        assert!(self.shared.has_salts(), "the options say that it is encrypted");
        let used = self.sealed.iter().map(|region| {
            let sequence = frame::sequence_of(self.shared.generation(*region));
            (sequence, self.shared.salt(*region))
        });
        let generations: Vec<_> = used.chain([(self.sequence() + 1, salt)]).collect();
        self.cipher = Some(Cipher::new(self.identity, self.shared.era, keys, &generations));
        self.salt = salt;
        self.tag_bytes = TAG_BYTES;
    }

    /// The sequence number of the most recently opened region. A new encryption key applies to regions opened later.
    pub fn sequence(&self) -> u64 {
        self.shared.sequence()
    }

    /// The sequence number of the oldest non-empty region, or `sequence()` if all are empty.
    pub fn oldest_sequence(&self) -> u64 {
        let regions = (0..self.geometry.region_count).filter(|region| !self.shared.is_empty(*region));
        regions.map(|region| frame::sequence_of(self.shared.generation(region))).min().unwrap_or(self.sequence())
    }

    /// Verifies and decrypts the frame at the start of `bytes`. Returns false if it is invalid.
    pub(crate) fn verify_and_decrypt(&self, bytes: &mut [u8], address: FrameAddress) -> bool {
        let Some(payload_bytes) = frame::verify(bytes, address, self.tag_bytes) else { return false };
        self.cipher.as_ref().is_none_or(|cipher| cipher.open(bytes, payload_bytes, address))
    }

    /// True if the tier is disabled after too many disk errors. It serves and admits nothing, and restarts empty.
    pub fn is_off(&self) -> bool {
        self.errors.is_off
    }

    /// Disables the tier. One atomic write invalidates the shared state, so no stale item can reappear after a restart,
    /// however this process ends.
    #[cold]
    fn switch_off(&mut self) {
        self.errors.is_off = true;
        self.stats.off = 1;
        self.shared.disown();
        self.release_invalid();
        let gone: Vec<u64> = self.pending.keys().copied().collect();
        gone.into_iter().for_each(|id| self.cancel(id));
    }

    /// Counts a read or write that failed.
    #[cold]
    fn note_error(&mut self, is_write: bool, now_ms: u64) {
        self.stats.errors += 1;
        let errors = &mut self.errors;
        if is_write {
            errors.failed_writes += 1;
        } else {
            if now_ms.saturating_sub(errors.since_ms) >= ERRORS_FORGOTTEN_MS {
                (errors.since_ms, errors.failed_reads) = (now_ms, 0);
            }
            errors.failed_reads += 1;
        }
        if !errors.is_off && (errors.failed_writes >= WRITE_ERRORS_MAX || errors.failed_reads > READ_ERRORS_MAX) {
            self.switch_off();
        }
    }

    /// The memory use in bytes of write buffers and in-process tables. `index_bytes` has that of the shared state.
    pub fn held_bytes(&self) -> usize {
        let gathering: usize = self
            .streams
            .iter()
            .filter_map(|stream| stream.piece.as_ref())
            .chain(&self.spares)
            .map(Piece::held_bytes)
            .sum();
        let writing: usize = self.writing.values().map(|piece| piece.held_bytes()).sum();
        let tables = self.pending.allocation_size() + self.reads.allocation_size() + self.joinable.allocation_size();
        let others = self.moved.held_bytes() + self.retained.as_ref().map_or(0, Retained::held_bytes);
        gathering + writing + tables + others + self.admission.held_bytes() + self.pins.capacity() * size_of::<u32>()
    }

    /// The size of the index and the other tables that never grow, in bytes.
    pub fn index_bytes(&self) -> usize {
        self.shared.words.len() * size_of::<u64>() + self.hits.held_bytes() + self.census.held_bytes()
    }

    /// Counts a hit on an item that `look_up` found in a write buffer.
    pub fn note_buffer_hit(&mut self) {
        self.stats.buffer_hits += 1;
    }

    /// Records this process's identifier (`stamp`) in the shared state.
    pub fn set_stamp(&mut self, stamp: u64) {
        self.shared.set_stamp(stamp);
    }

    /// The keyspace of each database, four bits each. Initially the identity mapping.
    pub fn databases(&self) -> u64 {
        self.shared.databases()
    }

    /// Persists the database map. Call it before SWAPDB is acknowledged.
    pub fn set_databases(&mut self, databases: u64) {
        self.shared.set_databases(databases);
    }

    /// When the delayed flush is due, in Unix milliseconds.
    pub fn flush_at_ms(&self) -> Option<u64> {
        self.shared.flush_at_ms()
    }

    /// Persists the time of a delayed flush, or cancels it with `None`. Call it before the command is acknowledged.
    pub fn set_flush_at_ms(&mut self, at_ms: Option<u64>) {
        self.shared.set_flush_at_ms(at_ms);
    }

    /// Takes the first queued read for whose key ID `is_urgent` returns true, or that may hold up other reads.
    pub fn next_urgent_read(&mut self, is_urgent: impl Fn(u64) -> bool) -> Option<DiskOp> {
        let is_wanted = |op: &DiskOp| match op {
            DiskOp::Read { id, .. } => self.awaited(*id).is_some_and(&is_urgent) || self.is_reading_large(*id),
            DiskOp::Write(_) => false,
        };
        let at = self.ops.iter().position(is_wanted)?;
        self.ops.remove(at)
    }

    /// The counters since startup.
    pub fn stats(&self) -> Stats {
        Stats { damaged: self.stats.damaged + self.held.missing_count.get(), ..self.stats }
    }

    /// The number of indexed items. Scans the whole index.
    pub fn len(&self) -> usize {
        let slots = self.shared.index.all().filter_map(|at| Slot::of(self.shared.words.get(at)));
        slots.filter(|slot| self.generation_of(*slot).is_some()).count()
    }

    /// True if the index is empty.
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Returns the shared state, to be saved for the next process.
    pub fn into_words(self) -> Words {
        self.shared.words
    }

    /// Takes the next disk operation.
    pub fn next_op(&mut self) -> Option<DiskOp> {
        self.ops.pop_front()
    }

    /// Drops the tier's copy of a key that is about to change or has a new value in memory. Call it before the change
    /// is acknowledged.
    pub fn invalidate(&mut self, key: &Key<'_>) {
        self.note_move(key);
        self.forget(id_of(key.keyspace.0, key.place.hash));
    }

    /// Call before a key leaves its frame for memory.
    #[inline]
    fn note_move(&mut self, key: &Key<'_>) {
        let id = id_of(key.keyspace.0, key.place.hash);
        if self.moved.is_recording() && (self.holds(id) || self.queue.contains(id)) {
            self.moved.add(key.keyspace, key.bytes, id);
        }
    }

    /// Like `invalidate`, by key ID.
    pub fn forget(&mut self, id: u64) {
        if self.retained.is_some() {
            self.retain(id);
        }
        self.suspended.take_if(|it| it.is_confusable_with(id));
        self.release(id);
        self.unindex(id);
        self.cancel(id);
        if let Some(read) = self.joinable.remove(&id)
            && let Some(Read::Item(read)) = self.reads.get_mut(&read)
        {
            read.promotes = false;
        }
    }

    /// Cancels an item's pending write. If reclaim was moving it, the old copy is dropped too.
    fn cancel(&mut self, id: u64) {
        let Some(pending) = self.pending.remove(&id) else { return };
        self.stats.cancelled += 1;
        self.add_count(pending.file_offset, pending.counted, -1);
        if let Some(old) = pending.carried {
            self.unindex_if(id, old);
            self.unpin(old.file_offset());
        }
    }

    fn unpin(&mut self, file_offset: u64) {
        let (region, _) = self.geometry.region_of(file_offset);
        self.pins[region as usize] -= 1;
    }

    /// Invalidates all items of a keyspace.
    pub fn flush(&mut self, keyspace: u16) {
        if usize::from(keyspace) >= KEYSPACES_MAX {
            return;
        }
        self.shared.flush(keyspace);
        self.census.flush(keyspace);
        self.flushed_sequence = self.sequence();
        self.cancel_all(|pending| pending.keyspace == keyspace);
    }

    /// Invalidates all items of a hash slot that another node now owns and may change.
    pub fn drop_slot(&mut self, key_slot: u16) {
        self.shared.drop_slot(key_slot);
        self.census.has_unknown_losses = true;
        self.flushed_sequence = self.sequence();
        self.cancel_all(|pending| pending.key_slot == key_slot);
    }

    /// Invalidates all items of a keyspace with a tag or prefix.
    pub fn ban(&mut self, keyspace: u16, ban: item::Ban<'_>) {
        self.shared.ban(keyspace, ban);
        self.census.has_unknown_losses = true;
        self.release_invalid();
    }

    fn cancel_all(&mut self, is_gone: impl Fn(&Pending) -> bool) {
        let gone: Vec<u64> = self.pending.iter().filter(|(_, pending)| is_gone(pending)).map(|(id, _)| *id).collect();
        gone.iter().for_each(|id| self.retain(*id));
        gone.into_iter().for_each(|id| self.cancel(id));
        self.release_invalid();
    }

    fn name(&mut self) -> u64 {
        self.last_id += 1;
        self.last_id
    }

    pub(crate) fn address(&self, generation: u64, file_offset: u64) -> FrameAddress {
        FrameAddress { era: self.shared.era, generation, file_offset }
    }

    /// True if an item that was stored under `epoch` has neither expired nor been flushed, dropped or banned.
    pub(crate) fn is_alive(&self, epoch: u64, record: Record<'_>, now_ms: u64) -> bool {
        let keyspace = record.keyspace().0;
        // The record comes from the disk, so check its keyspace before using it as an index.
        usize::from(keyspace) < KEYSPACES_MAX
            && epoch == self.shared.epoch_of(record, (self.slot_of)(record.key()))
            && record.expires_at_ms().is_none_or(|expires_at_ms| now_ms < expires_at_ms)
            && (!record.is_compressed() || self.has_dictionary(record))
    }

    /// The region that an index slot points into, and its generation; `None` if the slot is stale or corrupt.
    pub(crate) fn generation_of(&self, slot: Slot) -> Option<(u32, u64)> {
        let is_in_file = self.geometry.contains(slot.file_offset());
        let (region, _) = is_in_file.then(|| self.geometry.region_of(slot.file_offset()))?;
        let generation = self.shared.generation(region);
        (slot.may_be_of(generation) && !self.shared.is_empty(region)).then_some((region, generation))
    }

    /// True if no read or write is in flight and nothing is buffered.
    pub fn is_at_rest(&self) -> bool {
        let is_quiet = self.reads.is_empty() && !self.has_unwritten_items();
        is_quiet && self.pins.iter().all(|pins| *pins == 0) && self.ops.is_empty()
    }

    /// True if items are in the queue, in a write buffer or being written.
    pub fn has_unwritten_items(&self) -> bool {
        !self.writing.is_empty() || !self.pending.is_empty() || !self.queue.is_empty()
    }
}
