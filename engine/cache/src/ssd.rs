//! The keys that requests are waiting for on the SSD tier, and the reads that fetch them.

use interface::spec::{Command, flag, keys, sort_pattern};
use item::{Key, Keyspace};
use keyspace::{DATABASE_COUNT, Elements, Shards};
use protocol::Request;

/// Write buffers are charged up to a core's usable memory divided by this.
const BUFFER_DIVISOR: u64 = 3;

/// One core's state for fetching keys from its SSD tiers.
#[derive(Debug, Default)]
pub struct DiskFetches {
    /// The SSD tier is enabled. All cores agree on this.
    pub(crate) is_on: bool,
    /// The running command has already fetched its keys.
    pub(crate) is_done: bool,
    /// Where keys can be fetched from: bit 0 for SSD tiers and bit 1 for origins. This encoding lets `is_gated` be a
    /// single comparison, in which `is_done` cancels only bit 0.
    pub(crate) sources: u8,
    /// Keys that requests are queued on.
    pub(crate) awaited: hashbrown::HashSet<u64>,
    /// A job of this core is waiting for a key.
    pub(crate) has_jobs: bool,
    /// Items wait in memory for the SSD, and the replica role has been told so.
    pub(crate) is_behind: bool,
    /// The items that the tiers had dropped for lack of room at the last sample.
    pub(crate) dropped_count: u64,
    /// Their I/O errors and unreadable items at the last sample.
    pub(crate) fault_count: u64,
    /// The items that they had refused because the disk was behind, at the last sample.
    pub(crate) busy_count: u64,
    /// The items that were too large, and those that a full index has displaced, at the last sample.
    pub(crate) oversized_count: u64,
    /// The items that the tiers have refused because an index covers them.
    pub(crate) indexed_count: u64,
    pub(crate) displaced_count: u64,
    /// Since when reads have had no room, because values that cannot be sent yet fill it. By `Cache::ssd_time_us`.
    pub(crate) blocked_since_us: Option<u64>,
    /// The drops of transfers, and the keys on the SSD, at the last sample.
    pub(crate) transfer_drops: u64,
    pub(crate) key_count: u64,
    /// The charged memory of the tiers and their indexes at the last sample, in bytes.
    pub(crate) held_bytes: usize,
    /// The most that `held_bytes` can be.
    pub(crate) held_bytes_max: usize,
    /// How long a job waits for its keys before it runs without them, in microseconds.
    pub(crate) timeout_us: u64,
    /// How far `Cache::ssd_time_us` is behind the monotonic clock.
    pub(crate) absent_us: u64,
}

/// How the keys of a command are fetched.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum FetchMode {
    /// For a whole request, which must not overtake requests that are queued on any of its keys.
    Request,
    /// The same, but only the heads of large values are read.
    Description,
    /// For a command of a running script or transaction.
    Nested,
    /// The command runs without its keys: start no reads, and discard the SSD version of those that it may change.
    GiveUp,
}

impl DiskFetches {
    /// True if a command must check the SSD before it runs.
    #[inline]
    pub(crate) fn is_due(&self) -> bool {
        self.is_on & !self.is_done
    }

    /// True if a command must check the SSD or the origins before it runs.
    #[inline]
    pub(crate) fn is_gated(&self) -> bool {
        self.sources > u8::from(self.is_done)
    }

    /// Makes every command check the origins from now on.
    pub(crate) fn use_origins(&mut self) {
        self.sources |= 2;
    }

    /// True if requests are queued on a key.
    #[inline]
    pub(crate) fn is_awaited(&self, key: u64) -> bool {
        !self.awaited.is_empty() && self.awaited.contains(&key)
    }

    /// Samples the memory use of the tiers. Also sets how many recent SSD reads are remembered, to promote a key that
    /// is read again, to the number of items in memory.
    pub(crate) fn sample(&mut self, shards: &mut Shards) {
        if self.is_on {
            let tiers = shards.tier_report();
            // A slow disk fills the write buffers. Under a small limit they would displace every item, and writes
            // would be refused. What is not charged here still lowers the limit, as part of the resident memory.
            let buffer_bytes_max = (shards.memory().even_usable_bytes() / BUFFER_DIVISOR) as usize;
            self.held_bytes = tiers.held_bytes.min(buffer_bytes_max) + tiers.index_bytes;
            self.held_bytes_max = buffer_bytes_max + tiers.index_bytes;
            let items = (0..DATABASE_COUNT).map(|database| shards.len(shards.keyspace(database))).sum();
            shards.set_window(items);
            self.key_count = tiers.key_count;
            self.dropped_count = tiers.stats.evicted + tiers.stats.displaced;
            (self.oversized_count, self.displaced_count) =
                (tiers.stats.refused[l2::Rejection::Size as usize], tiers.stats.displaced);
            self.indexed_count = tiers.stats.refused[l2::Rejection::Indexed as usize];
            self.fault_count = tiers.stats.errors + tiers.stats.damaged;
            let refused = l2::Rejection::ALL.into_iter().zip(tiers.stats.refused);
            self.busy_count = refused.filter(|(reason, _)| reason.is_temporary()).map(|(_, count)| count).sum();
        }
    }

    /// Starts reading the keys of a command that are not in memory. True if it must wait.
    pub(crate) fn fetch_keys(
        &self,
        shards: &mut Shards,
        mode: FetchMode,
        database: usize,
        command: Command,
        request: Request<'_>,
    ) -> bool {
        let overwrites = (command.spec().overwrites)(request.args());
        if command.spec().keys.is_empty() || overwrites && mode != FetchMode::Request {
            return false;
        }
        let Some(positions) = keys::positions(command.spec().keys, request.args()) else { return false };
        let mut is_pending = false;
        for database in std::iter::once(database).chain((command.spec().other_database)(request.args())) {
            let keyspace = shards.keyspace(database);
            for at in &positions {
                let (bytes, may_change) = (request.arg(*at), keys::may_change(command, *at, request.args()));
                is_pending |= match overwrites {
                    true => self.has_queue(shards, mode, l2::id_of(keyspace.0, shards.place(bytes).hash)),
                    false => self.fetch_key(shards, mode, keyspace, bytes, may_change),
                };
            }
        }
        if command.has(flag::READS_PATTERNS) && !is_pending {
            is_pending = self.fetch_references(shards, mode, database, request);
        }
        is_pending
    }

    /// Fetches the BY and GET keys of SORT. The key to sort is already in memory, if it exists.
    fn fetch_references(&self, shards: &mut Shards, mode: FetchMode, database: usize, request: Request<'_>) -> bool {
        let references: Vec<_> = sort_pattern::patterns(request.args()).collect();
        let keyspace = shards.keyspace(database);
        let bytes = request.arg(1);
        let key = Key { keyspace, place: shards.place(bytes), bytes };
        if references.is_empty() || !shards.holds_slot(key.place.slot) {
            return false;
        }
        let mut names = Vec::new();
        if let Some(elements) = shards.peek_stored(&key).and_then(|item| Elements::of_any(&item)) {
            elements.each(0, |element| names.extend(references.iter().map(|reference| reference.key(element.name))));
        }
        names.iter().fold(false, |is_pending, name| self.fetch_key(shards, mode, keyspace, name, false) | is_pending)
    }

    /// Starts reading one key, if it is local and not in memory. True if the request must wait.
    pub(crate) fn fetch_key(
        &self,
        shards: &mut Shards,
        mode: FetchMode,
        keyspace: Keyspace,
        bytes: &[u8],
        may_change: bool,
    ) -> bool {
        let key = Key { keyspace, place: shards.place(bytes), bytes };
        let id = l2::id_of(keyspace.0, key.place.hash);
        if bytes.len() > item::KEY_BYTES_MAX || !shards.holds_slot(key.place.slot) {
            return false;
        }
        if mode == FetchMode::GiveUp {
            if may_change {
                shards.invalidate_on_ssd(&key);
            }
            return false;
        }
        self.has_queue(shards, mode, id)
            || if mode == FetchMode::Description {
                shards.fetch_description(&key)
            } else {
                shards.fetch(&key, may_change)
            }
    }

    fn has_queue(&self, shards: &Shards, mode: FetchMode, id: u64) -> bool {
        self.is_awaited(id)
            || matches!(mode, FetchMode::Request | FetchMode::Description) && shards.is_awaited_by_lender(id)
    }

    /// Records that a request is queued on a key, so that later requests queue after it.
    pub fn add_awaited(&mut self, key: u64) {
        self.awaited.insert(key);
    }

    /// Records that no request is queued on a key any more.
    pub fn remove_awaited(&mut self, key: u64) {
        self.awaited.remove(&key);
    }
}
