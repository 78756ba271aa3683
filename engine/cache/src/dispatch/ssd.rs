//! Background work and settings of the SSD tier: pending demotions, and its items for replicas after a full sync.

use interface::modes::cache_mode;
use keyspace::SsdOptions;

use crate::accounts::Account;
use crate::dispatch::Cache;
use crate::replication::JournalEvent;
use crate::stats::Incident;

/// Items may wait in memory for the SSD up to `maxmemory` divided by this. No larger value is sent to replicas after a
/// full sync, since they may lag by only twice as much.
const MEMORY_DIVISOR: u64 = 8;
/// The large values that are being read or sent may take `maxmemory` divided by this.
const READING_DIVISOR: u64 = 5;
/// Together with those that wait for the earlier replies of their clients, as in MGET, by this.
const GATHERED_DIVISOR: u64 = 2;
/// The large values that a snapshot or a transfer is reading, by this.
const WALKED_DIVISOR: u64 = 16;
/// Writers that cannot wait may take the process this fraction above its limit before evicted values are dropped.
const UNWRITTEN_DIVISOR: u64 = 4;
/// The names of the keys that move during scans, by this.
const MOVED_DIVISOR: u64 = 64;
/// While values are on their way, the process may exceed its limit by the limit divided by this.
const EXCESS_DIVISOR: u64 = 64;
/// The largest collection that goes to the SSD by default, in bytes.
const COLLECTION_BYTES_MAX: usize = 16 << 20;

impl Cache {
    /// The evicted values that all cores have yet to write to the SSD, in bytes. They are not charged, since each would
    /// then evict the next.
    pub fn unwritten_bytes(&self) -> u64 {
        self.shards.ssd_budget().map_or(0, |it| it.unwritten_bytes() as u64)
    }

    /// True if a large value has to wait for eviction before it is received or read.
    pub fn is_short_of_memory(&self) -> bool {
        let usable_bytes = self.usable_bytes();
        self.shards.memory().process_bytes() + self.unwritten_bytes() > usable_bytes + usable_bytes / EXCESS_DIVISOR
    }

    /// Updates the room for reads of large values. Replies that can be sent refer to `sendable_bytes`, on all cores.
    /// Reads wait for those only while their clients `are_surveyed`, and so are disconnected if they stop reading.
    /// The `slow_bytes` among them delay only the reads of slow clients.
    pub fn review_ssd_reads(&mut self, [sendable_bytes, slow_bytes]: [u64; 2], are_surveyed: bool) {
        let (limit_bytes, removed_bytes) = (self.memory_limit(), self.accounts.total(Account::RemovedValues));
        let sending_bytes = sendable_bytes.min(removed_bytes);
        // The reply that all others wait for is on a core that holds none of them.
        let is_full = removed_bytes - sending_bytes >= limit_bytes / GATHERED_DIVISOR
            && self.accounts.own[Account::RemovedValues] > 0;
        let is_blocked = is_full && self.shards.has_waiting_ssd_reads();
        self.fetches.blocked_since_us = is_blocked.then(|| self.fetches.blocked_since_us.unwrap_or(self.ssd_time_us()));
        let sending_bytes = if are_surveyed { sending_bytes } else { 0 };
        let room = l2::ReadRoom {
            bytes_max: (limit_bytes / READING_DIVISOR) as usize,
            sending_bytes: sending_bytes as usize,
            slow_bytes: slow_bytes.min(sending_bytes) as usize,
            is_full,
            is_short_of_memory: self.is_short_of_memory(),
            reclaimed_items: self.shards.memory().reclaimed_items(),
        };
        self.shards.review_ssd_reads(room);
        let bytes_max = self.unwritten_bytes_max();
        self.shards.set_unwritten_bytes_max(bytes_max);
    }

    /// The limit on the evicted values that wait to be written. Eviction itself adds no memory, although several cores
    /// may each evict a large value at once. So the limit is tight only while the process is far above its own.
    fn unwritten_bytes_max(&self) -> usize {
        let (limit_bytes, held_bytes) =
            (self.memory_limit(), self.shards.memory().process_bytes() + self.unwritten_bytes());
        // Most bytes of the requests are only announced, and wait for this very eviction.
        let real_bytes = held_bytes.saturating_sub(self.accounts.total(Account::Requests));
        let share_bytes = limit_bytes / UNWRITTEN_DIVISOR;
        (if real_bytes > self.usable_bytes() + share_bytes { share_bytes } else { limit_bytes - share_bytes }) as usize
    }

    /// Takes a read that has to be given up, because the values of its request do not fit into memory together.
    pub fn take_blocked_ssd_read(&mut self) -> Option<(usize, l2::ReadId)> {
        self.fetches.blocked_since_us.filter(|us| self.ssd_time_us().saturating_sub(*us) > self.fetches.timeout_us)?;
        self.shards.take_waiting_ssd_read()
    }
}
/// Does a bounded amount of work. True if there is more to do right now.
pub(super) fn maintain(cache: &mut Cache) -> bool {
    cache.shards.is_loading = cache.modes.any(cache_mode::LOADING);
    let more = cache.shards.complete_demotions() | cache.shards.advance_ssd_recount();
    let is_writing = cache.fetches.is_on && cache.shards.ssd_transit_bytes()[0] > 0;
    let is_behind = cache.shards.observers.has_waiting_demotions() || is_writing && cache.is_short_of_memory();
    if std::mem::replace(&mut cache.fetches.is_behind, is_behind) != is_behind {
        cache.replica_role.count_slow_ssd(is_behind);
    }
    let round = cache.primary_role.ssd_sync_round();
    let may_send = !cache.replication.is_queue_long && !cache.primary_role.is_stream_behind();
    let more = cache.dataset.shards.resend_ssd_items(round, may_send) | more;
    let count = cache.shards.take_resent_shards();
    if count > 0 && cache.shards.observers.is_journaled() {
        cache.replication.journal_events.push(JournalEvent::SsdSent { round, count, of: cache.shards.total_count() });
    }
    more
}

/// Samples the tiers, and reports the items and notifications that they have lost.
pub(super) fn sample(cache: &mut Cache) {
    let (dropped_before, keys_before) = (cache.fetches.dropped_count, cache.fetches.key_count);
    let (faults_before, busy_before) = (cache.fetches.fault_count, cache.fetches.busy_count);
    let (oversized_before, displaced_before) = (cache.fetches.oversized_count, cache.fetches.displaced_count);
    let indexed_before = cache.fetches.indexed_count;
    cache.fetches.sample(&mut cache.dataset.shards);
    for (incident, count) in [
        (Incident::SsdIndexed, cache.fetches.indexed_count.saturating_sub(indexed_before)),
        (Incident::SsdOversized, cache.fetches.oversized_count.saturating_sub(oversized_before)),
        (Incident::SsdIndexFull, cache.fetches.displaced_count.saturating_sub(displaced_before)),
        (Incident::SsdScanIncomplete, std::mem::take(&mut cache.shards.incomplete_scans)),
    ] {
        cache.effects.incidents.note_many(incident, count, String::new);
    }
    let busy = cache.fetches.busy_count.saturating_sub(busy_before);
    cache.effects.incidents.note_many(Incident::SsdBusy, busy, String::new);
    let skipped = cache.shards.observers.take_skipped_ssd_expiries();
    cache.effects.incidents.note_many(Incident::SsdExpirySkipped, skipped, String::new);
    if let faults @ 1.. = cache.fetches.fault_count.saturating_sub(faults_before) {
        let text = "SSD tier: items are lost to an I/O error, corruption or a missing `dictionaries` file; see INFO l2";
        cache.effects.incidents.note_many(Incident::SsdUnreadable, faults, || text.to_owned());
    }
    if cache.fetches.key_count != keys_before {
        cache.primary_role.update_ssd_keys(keys_before, cache.fetches.key_count);
    }
    let refused = cache.shards.transfer_drops - cache.fetches.transfer_drops;
    cache.effects.incidents.note_many(Incident::SsdRefused, refused, String::new);
    if let dropped @ 1.. = cache.fetches.dropped_count.saturating_sub(dropped_before) {
        report_full_tier(cache, dropped);
    }
    cache.fetches.transfer_drops = cache.shards.transfer_drops;
}

fn report_full_tier(cache: &mut Cache, dropped: u64) {
    let transfer = if cache.cluster.clustering().is_some_and(|it| !it.cluster_state().expected.is_empty()) {
        "a slot migration"
    } else if cache.replica_role.stats().is_receiving_ssd_items {
        "a full sync"
    } else if cache.saves.is_loading() {
        "a load"
    } else {
        return;
    };
    cache.shards.transfer_drops += dropped;
    cache.effects.incidents.note_many(Incident::SsdFull, dropped, || transfer.to_owned());
}

/// Passes the settings to this core's tiers.
pub(super) fn apply_settings(cache: &mut Cache) {
    let size = |bytes: u64| usize::try_from(bytes).unwrap_or(usize::MAX);
    let (limit_bytes, value_bytes) =
        (cache.memory_limit(), Some(size(cache.settings.l2_max_value_size)).filter(|it| *it > 0));
    let share_bytes = limit_bytes / MEMORY_DIVISOR;
    let limits = l2::SizeLimits {
        value_bytes: value_bytes.unwrap_or(usize::MAX),
        collection_bytes: value_bytes.unwrap_or(COLLECTION_BYTES_MAX),
        unwritten_bytes: cache.unwritten_bytes_max(),
        walked_bytes: size(limit_bytes / WALKED_DIVISOR),
        moved_bytes: size(limit_bytes / MOVED_DIVISOR) / cache.shards.total_count(),
    };
    let options = SsdOptions {
        limits,
        streamed_bytes_max: size(share_bytes),
        waiting_bytes_max: size(share_bytes) / cache.shards.total_count(),
        transfer_bytes_per_second: cache.settings.l2_transfer_rate.div_ceil(cache.shards.core_count() as u64),
    };
    cache.shards.set_ssd_options(options);
}
