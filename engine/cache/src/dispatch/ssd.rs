//! Background work and settings of the SSD tier: pending demotions, and its items for replicas after a full sync.

use keyspace::SsdOptions;

use crate::dispatch::Cache;
use crate::modes::cache_mode;
use crate::replication::JournalEvent;
use crate::stats::Incident;

/// Items may wait in memory for the SSD up to `maxmemory` divided by this. No larger value is sent to replicas after a
/// full sync, since they may lag by only twice as much.
const MEMORY_DIVISOR: u64 = 8;
/// The large values that all cores read at once may take this many times less than that.
const READING_DIVISOR: usize = 2;

/// Does a bounded amount of work. True if there is more to do right now.
pub(super) fn maintain(cache: &mut Cache) -> bool {
    cache.shards.is_loading = cache.modes.any(cache_mode::LOADING);
    let more = cache.shards.complete_demotions() | cache.shards.advance_ssd_recount();
    let is_behind = cache.shards.observers.has_waiting_demotions();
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
    cache.dataset.fetches.sample(&mut cache.dataset.shards);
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
    let share_bytes = cache.settings.memory_limit(cache.host_memory_bytes) / MEMORY_DIVISOR;
    let options = SsdOptions {
        value_bytes_max: size(cache.settings.l2_max_value_size),
        streamed_bytes_max: size(share_bytes),
        waiting_bytes_max: size(share_bytes) / cache.shards.total_count(),
        reading_bytes_max: size(share_bytes) / READING_DIVISOR / cache.shards.core_count(),
        transfer_bytes_per_second: cache.settings.l2_transfer_rate.div_ceil(cache.shards.core_count() as u64),
    };
    cache.shards.set_ssd_options(options);
}
