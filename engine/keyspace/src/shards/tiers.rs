//! The SSD tiers of a core's shards: evicted items go to the SSD and are promoted again on demand.
//!
//! ```text
//!   evicted --offer--> tier --DiskOp--> disk            fetch: in memory, or nowhere -> run the command
//!   changed --invalidate--> tier                               may be on the SSD     -> read, promote, run
//! ```
//!
//! Invariants
//! - Either every shard has a tier or none has.
//! - A tier sees a change to a key before it is acknowledged to any client.
//! - A promoted item keeps its value, TTL, flags and CAS number. WATCH does not see a change.

use item::{Class, Key, KeyPlace, Keyspace, Record};
use l1::{Growth, Item, Put, Value};
use l2::{DiskOp, Fetched, LookUp, ReadId, Tier, WriteId};

use super::Shards;
use super::cold_read::{ColdRead, Doorkeeper};
use super::compress::plain;
use crate::{changes, values};

/// A finished SSD read that requests may be waiting for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct FinishedRead {
    /// The key ID under which the requests wait.
    pub key: u64,
    /// The result of the read.
    pub outcome: ReadOutcome,
}

/// The result of an SSD read, as the waiting requests see it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ReadOutcome {
    /// The item is now readable, or does not exist.
    Settled,
    /// The key changed during the read, so the requests must look it up again.
    Changed,
    /// The item is readable apart from its value. Requests that need that must look it up again.
    Described,
    /// The read timed out. Reads treat the key as missing, and writes must not run.
    TimedOut,
}

/// The settings of a core's SSD tiers that can change while they run.
#[derive(Clone, Copy, Debug, Default)]
pub struct SsdOptions {
    /// The limits of each tier.
    pub limits: l2::SizeLimits,
    /// The largest value that is sent to replicas after a full sync, in bytes.
    pub streamed_bytes_max: usize,
    /// The size of the items of one shard that may wait in memory for the SSD.
    pub waiting_bytes_max: usize,
    /// The limit on this core's transfers; 0 for none.
    pub transfer_bytes_per_second: u64,
}

/// Stats summed over SSD tiers.
#[derive(Clone, Copy, Debug, Default)]
pub struct TierReport {
    /// Their counters since startup.
    pub stats: l2::Stats,
    /// The number of tiers.
    pub count: usize,
    /// The keys that are only on the SSD.
    pub key_count: u64,
    /// Some tier is correcting that number.
    pub is_recounting: bool,
    /// Items read from the SSD for which memory had no room.
    pub failed_promotions: u64,
    /// Items that were dropped on their way from or to another server or a file, or to make room for those.
    pub transfer_drops: u64,
    /// Memory used by their indexes, in bytes.
    pub index_bytes: usize,
    /// Their other memory, in bytes.
    pub held_bytes: usize,
    /// Bytes of their files that are still to be read for replicas.
    pub unsent_bytes: u64,
}

impl TierReport {
    /// Adds the stats of other tiers.
    pub fn add(&mut self, other: &TierReport) {
        self.stats += other.stats;
        self.count += other.count;
        self.key_count += other.key_count;
        self.is_recounting |= other.is_recounting;
        self.failed_promotions += other.failed_promotions;
        self.transfer_drops += other.transfer_drops;
        self.index_bytes += other.index_bytes;
        self.held_bytes += other.held_bytes;
        self.unsent_bytes += other.unsent_bytes;
    }
}

/// True if the item is a collection whose elements have all expired, so the key no longer exists.
fn is_fully_expired(item: &l2::Item<'_>, now_ms: u64) -> bool {
    item.record.kind().class() != Class::String
        && values::is_fully_expired(item.value.unwrap_or(item.record.value()), now_ms)
}

impl Shards {
    /// Attaches a tier to each local shard, in shard order.
    pub fn set_tiers(&mut self, mut tiers: Vec<Tier>) {
        tiers.iter_mut().for_each(|tier| tier.use_dictionaries(self.dictionaries()));
        self.flush_at_ms = tiers.iter().find_map(Tier::flush_at_ms);
        // SWAPDB survives a restart. A tier whose database map differs from the others' starts empty.
        if let Some(databases) = tiers.first().map(Tier::databases) {
            self.databases = changes::unpacked(databases);
        }
        self.observers.set_tiers(tiers);
        (self.doorkeeper, self.handover) = (Doorkeeper::new(), self.memory.handover());
        self.set_ssd_options(self.ssd_options);
    }

    /// Applies settings to this core's tiers.
    pub fn set_ssd_options(&mut self, options: SsdOptions) {
        self.ssd_options = options;
        self.observers.tiers.iter_mut().for_each(|tier| tier.set_limits(options.limits));
    }

    /// Changes the one limit that follows the use of memory.
    pub fn set_unwritten_bytes_max(&mut self, bytes: usize) {
        if std::mem::replace(&mut self.ssd_options.limits.unwritten_bytes, bytes) != bytes {
            self.set_ssd_options(self.ssd_options);
        }
    }

    /// Advances the tiers' writes and reclaim. Call it with each tick.
    pub fn advance_tiers(&mut self) {
        for tier in &mut self.observers.tiers {
            tier.advance(self.observers.clock_ms);
            while let Some(value) = tier.take_released() {
                // At a shutdown, the store still has the values that are written.
                if !tier.is_stopping() {
                    self.memory.charge_while_shared(value);
                }
            }
        }
    }

    /// The large values that this core's tiers have yet to write, and those that they are reading, in bytes.
    pub fn ssd_transit_bytes(&self) -> [usize; 2] {
        [Tier::unwritten_bytes, Tier::reading_bytes].map(|bytes| self.observers.tiers.iter().map(bytes).sum())
    }

    /// What the tiers of all cores share.
    pub fn ssd_budget(&self) -> Option<&l2::Budget> {
        self.observers.tiers.first().map(Tier::budget)
    }

    /// True if reads of this core's large values wait for memory.
    pub fn has_waiting_ssd_reads(&self) -> bool {
        self.observers.tiers.iter().any(Tier::has_waiting_reads)
    }

    /// Updates the memory that those reads may take.
    pub fn review_ssd_reads(&mut self, room: l2::ReadRoom) {
        self.read_budget.review(self.core.index(), room, self.observers.clock_ms);
    }

    /// Marks those reads that do not wait for slow clients. `is_exempt` takes the ID of a read's key.
    pub fn exempt_ssd_reads(&mut self, is_exempt: impl Fn(u64) -> bool) {
        self.observers.tiers.iter_mut().for_each(|tier| tier.exempt_reads(&is_exempt));
    }

    /// Takes one of those reads, with its shard number. It has to be abandoned.
    pub fn take_waiting_ssd_read(&mut self) -> Option<(usize, ReadId)> {
        let mut tiers = self.observers.tiers.iter_mut().enumerate();
        let (position, read) = tiers.find_map(|(at, tier)| Some((at, tier.take_waiting_read()?)))?;
        Some((self.number_at(position), read))
    }

    /// Prefetches the cache lines of the tier's index that a lookup of this key would read.
    #[inline]
    pub(super) fn prefetch_ssd_index(&self, keyspace: Keyspace, place: KeyPlace) {
        if let Some(tier) = self.observers.tiers.get(self.index_of(place.slot)) {
            tier.index_lines(keyspace, place).for_each(|word| l1::prefetch(std::slice::from_ref(word), 0));
        }
    }

    /// Brings the item of `key` from the SSD into memory if it exists there. Returns true if the caller must wait for
    /// an SSD read. Set `may_change` for a write (see `invalidate_on_ssd`).
    pub fn fetch(&mut self, key: &Key<'_>, may_change: bool) -> bool {
        self.fetch_item(key, may_change, true)
    }

    /// Like `fetch`, for a command that needs the type, length or TTL of a large value, but not its bytes.
    pub fn fetch_description(&mut self, key: &Key<'_>) -> bool {
        // Clients are told of the expiry of an item only if it is in memory.
        self.fetch_item(key, false, self.observers.outbox.interest.needs_removals())
    }

    fn fetch_item(&mut self, key: &Key<'_>, may_change: bool, needs_value: bool) -> bool {
        let now_ms = self.now_ms;
        let holder = self.holder_mut(key.place.slot);
        let shard = holder.index_of(key.place.slot);
        // An expired item still in memory also counts as present: the SSD cannot have a newer one.
        let is_here = holder.shards[shard].store().peek(key, 0).is_some();
        let is_copied = holder.observers.is_journaled() || holder.observers.unsent.is_some();
        let Some(tier) = holder.observers.tiers.get_mut(shard) else { return false };
        if is_here {
            if may_change || !holder.are_writes_paused {
                holder.cancel_demotion(shard, key);
            }
            return false;
        }
        // A primary's commands run at time 0. It sends an item whole when it promotes it, so they need no read.
        let is_replicated = holder.is_replica && now_ms == 0;
        let id = l2::id_of(key.keyspace.0, key.place.hash);
        let queued = tier.queued_value(id).cloned();
        holder.lookup_count += 1;
        tier.lookup_number = holder.lookup_count;
        match if is_replicated { LookUp::Absent } else { tier.look_up(key, needs_value, now_ms) } {
            LookUp::Absent => {
                if may_change && (is_replicated || is_copied) {
                    // Another SSD may still have the item that this one has dropped.
                    holder.note_loss(shard, key);
                }
                return false;
            }
            LookUp::Reading(_) => return true,
            LookUp::Found(item) if is_fully_expired(&item, now_ms) => return false,
            LookUp::Found(item) => match plain(&mut holder.decompressor, item, &mut Vec::new()) {
                Some(item) => holder.cold_read.take(
                    id,
                    &item,
                    queued.filter(|it| item.value.is_some_and(|value| value.as_ptr() == it.as_ptr())),
                ),
                None => return false,
            },
        }
        holder.observers.tiers[shard].note_buffer_hit();
        holder.keep_cold_read();
        if may_change {
            holder.invalidate_on_ssd(key);
        }
        false
    }

    /// True if a key of this core is not in memory, and `fetch` would have to read it from the SSD.
    pub fn needs_ssd_read(&self, key: &Key<'_>) -> bool {
        let shard = self.index_of(key.place.slot);
        self.shards[shard].store().peek(key, 0).is_none()
            && self.observers.tiers.get(shard).is_some_and(|tier| tier.needs_read(key))
    }

    /// Call before a write: drops the SSD copy of a key that could not be promoted, because the disk was too slow or
    /// nothing could be evicted.
    pub fn invalidate_on_ssd(&mut self, key: &Key<'_>) {
        let holder = self.holder_mut(key.place.slot);
        let shard = holder.index_of(key.place.slot);
        if holder.observers.tiers.is_empty() {
            return;
        }
        match holder.shards[shard].store().peek(key, 0) {
            Some(_) => holder.cancel_demotion(shard, key),
            None => holder.note_loss(shard, key),
        }
    }

    /// Stores the temporary copy of an SSD item (the cold read) in memory, if there is one.
    pub fn keep_cold_read(&mut self) {
        if !std::mem::take(&mut self.cold_read.is_here) || self.cold_read.length.take().is_some() {
            return;
        }
        let ColdRead { record, value, .. } = std::mem::take(&mut self.cold_read);
        if let Ok(parsed) = Record::parse(&record) {
            let place = self.routing.place(parsed.key());
            let key = Key { keyspace: parsed.keyspace(), place, bytes: parsed.key() };
            self.restore(
                self.index_of(place.slot),
                &key,
                parsed,
                value.map_or(Value::Inline(parsed.value()), Value::Large),
            );
        }
        // Keep the allocation.
        self.cold_read.record = record;
    }

    /// Drops the temporary copy of an item (the cold read) without storing it.
    #[inline]
    pub fn drop_cold_read(&mut self) {
        if let Some(value) = self.cold_read.value.take()
            && !self.cold_read.is_overlay
        {
            self.memory.charge_while_shared(value);
        }
        (self.cold_read.is_here, self.cold_read.is_overlay, self.cold_read.length) = (false, false, None);
    }

    /// The length of the value that reads currently see, if they see only its first bytes.
    #[inline]
    pub fn described_length(&self) -> Option<usize> {
        self.cold_read.length
    }
    /// True if reads currently see a temporary copy of an item (a cold read) that is not stored in memory.
    #[inline]
    pub(super) fn has_cold_read(&self) -> bool {
        self.cold_read.is_here
    }

    /// The temporary copy of an item (the cold read), if it has this key.
    #[cold]
    pub(super) fn cold_read(&self, key: &Key<'_>) -> Option<Item<'_>> {
        self.cold_read.item(key, self.now_ms)
    }

    /// Sets how many recently read SSD keys are remembered to decide on promotion. Pass the number of items in memory.
    pub fn set_window(&mut self, items: u64) {
        self.doorkeeper.set_window(items);
    }

    /// Promotes an item into memory unchanged. Returns false if there is no room, as if it were evicted again.
    fn restore(&mut self, shard: usize, key: &Key<'_>, record: Record<'_>, value: Value<'_>) -> bool {
        self.hide_from_snapshot(shard, key);
        let put = Put { value, fields: record.fields() };
        let is_unpromoted = self.are_writes_paused && self.store_unpromoted(shard, key, &put);
        let is_here = is_unpromoted || self.store_silently(shard, key, &put);
        if is_here {
            self.observers.tiers[shard].note_promotion(key);
            self.protect_document(shard, key);
        }
        if is_here && self.is_replica {
            self.demote_later(shard, key);
        } else if is_here && !is_unpromoted && self.observers.is_journaled() {
            self.journal_promotion(shard, key);
        }
        if let Some(unsent) = self.observers.unsent.as_mut().filter(|_| is_here) {
            unsent.add(key);
        }
        self.failed_promotions += u64::from(!is_here);
        is_here
    }

    /// Stores an item without notifying observers. Returns false if there is no room.
    pub(super) fn store_silently(&mut self, shard: usize, key: &Key<'_>, put: &Put<'_>) -> bool {
        let written_bytes = super::written_bytes(key, put);
        self.memory.pin(key);
        // The item is stored even if nothing can be evicted.
        let was_forced = self.memory.set_forced(true);
        let mut result = self.put_indexed(shard, key, put);
        while result.is_err() && self.make_room_to_retry() {
            result = self.put_indexed(shard, key, put);
        }
        self.memory.set_forced(was_forced);
        if self.has_bans || !put.fields.block.bytes().is_empty() {
            self.note_arrival(shard, key);
        }
        self.make_room_with_indexes(written_bytes);
        result.is_ok()
    }

    /// Detaches the tiers at shutdown and returns them with their shard numbers.
    pub fn take_tiers(&mut self) -> Vec<(usize, Tier)> {
        let numbers: Vec<usize> = (0..self.observers.tiers.len()).map(|position| self.number_at(position)).collect();
        numbers.into_iter().zip(self.observers.take_tiers()).collect()
    }

    /// The next disk operation and its shard number.
    pub fn next_disk_op(&mut self) -> Option<(usize, DiskOp)> {
        self.read_budget.admit(&mut self.observers.tiers, false);
        let mut tiers = self.observers.tiers.iter_mut().enumerate();
        let (position, op) = tiers.find_map(|(at, tier)| Some((at, tier.next_op()?)))?;
        Some((self.number_at(position), op))
    }

    /// The next pending SSD read for a key ID that `is_urgent` accepts, and its shard number.
    pub fn next_urgent_read(&mut self, is_urgent: impl Fn(u64) -> bool) -> Option<(usize, DiskOp)> {
        self.read_budget.admit(&mut self.observers.tiers, true);
        let mut tiers = self.observers.tiers.iter_mut().enumerate();
        let (position, op) = tiers.find_map(|(at, tier)| Some((at, tier.next_urgent_read(&is_urgent)?)))?;
        Some((self.number_at(position), op))
    }

    /// Completes an SSD read. The item is served from a temporary copy (a cold read) if `may_be_cold` allows it and the
    /// key was not read recently; otherwise it is promoted into memory. Returns `None` for reads that no request waits
    /// for, and while an item has more chunks.
    pub fn read_done(
        &mut self,
        number: usize,
        read: ReadId,
        bytes: Option<&mut [u8]>,
        may_be_cold: impl Fn(u64) -> bool,
    ) -> Option<FinishedRead> {
        let shard = self.position_of(number);
        let awaited = self.observers.tiers[shard].awaited(read);
        let was_changed = self.observers.tiers[shard].was_changed(read);
        let fetched = self.observers.tiers[shard].read_done(read, bytes, self.now_ms);
        let shared = if let Fetched::Large(large) = &fetched { Some(large.value.clone()) } else { None };
        let (key, now_ms, mut buffer) = (awaited?, self.now_ms, Vec::new());
        let found = match &fetched {
            Fetched::Hit { item, promotes } => plain(&mut self.decompressor, *item, &mut buffer).zip(Some(*promotes)),
            Fetched::Large(large) => Some((large.item(), true)),
            Fetched::Described { item, length } => return self.describe(shard, key, item, *length),
            Fetched::Miss => None,
            Fetched::Continued | Fetched::Background => return None,
        };
        let is_useless = match &found {
            Some((item, _)) => is_fully_expired(item, now_ms),
            // The SSD index stores only part of each hash, so its entry may belong to another key.
            None => !may_be_cold(key),
        };
        if is_useless && !was_changed {
            // Drop the index entry, or a command that needs the key in memory would retry this lookup forever.
            self.observers.tiers[shard].forget(key);
        }
        // Promote the item if clients must be told of expiries: a temporary copy leaves nothing in memory to expire.
        let may_be_cold = may_be_cold(key) && !self.observers.outbox.interest.needs_removals();
        let outcome = match found {
            Some((item, _)) if is_fully_expired(&item, now_ms) => ReadOutcome::Settled,
            Some((item, true)) if may_be_cold && !self.is_worth_promoting(key, &item) => {
                self.cold_read.take(key, &item, shared.clone());
                ReadOutcome::Settled
            }
            Some((item, true)) => {
                let place = self.routing.place(item.record.key());
                let key = Key { keyspace: item.record.keyspace(), place, bytes: item.record.key() };
                let copied = Value::Inline(item.value.unwrap_or(item.record.value()));
                if !self.restore(shard, &key, item.record, shared.clone().map_or(copied, Value::Large)) {
                    // A read can still be served from a temporary copy.
                    self.cold_read.take(l2::id_of(key.keyspace.0, key.place.hash), &item, shared.clone());
                }
                ReadOutcome::Settled
            }
            Some((_, false)) => ReadOutcome::Changed,
            // The value stored during the read may already have been evicted to the SSD.
            None if was_changed => ReadOutcome::Changed,
            None => ReadOutcome::Settled,
        };
        Some(FinishedRead { key, outcome })
    }

    /// True if an item that a read needs no more than a copy of was read recently, and memory has room for it.
    fn is_worth_promoting(&mut self, id: u64, item: &l2::Item<'_>) -> bool {
        if self.are_writes_paused || !self.doorkeeper.knows(id) {
            return false;
        }
        let bytes = item.record.bytes().len() + item.value.map_or(0, <[u8]>::len);
        // A replica evicts nothing, and demotes the item again by itself.
        let fits = self.is_replica || self.memory.fits_after_eviction(Growth::of(bytes as u64), 0);
        self.failed_promotions += u64::from(!fits);
        fits
    }

    /// Makes the head of a large item readable.
    fn describe(&mut self, shard: usize, id: u64, item: &l2::Item<'_>, length: usize) -> Option<FinishedRead> {
        let (record, first) = (item.record, item.value.unwrap_or_default());
        if record.kind().class() != Class::String && values::has_expiring_elements(first) {
            // Only its elements tell whether it still exists.
            let key = Key { keyspace: record.keyspace(), place: self.routing.place(record.key()), bytes: record.key() };
            let is_reading = matches!(self.observers.tiers[shard].look_up(&key, true, self.now_ms), LookUp::Reading(_));
            return (!is_reading).then_some(FinishedRead { key: id, outcome: ReadOutcome::Changed });
        }
        self.cold_read.take(id, item, None);
        self.cold_read.length = Some(length);
        Some(FinishedRead { key: id, outcome: ReadOutcome::Described })
    }

    /// Abandons a read that will not start or has timed out. Returns `None` if no request can wait for it.
    pub fn abandon_read(&mut self, number: usize, read: ReadId, has_begun: bool) -> Option<FinishedRead> {
        let shard = self.position_of(number);
        let tier = &mut self.observers.tiers[shard];
        let (key, was_large) = (tier.awaited(read), tier.is_reading_large(read));
        // The requests may be waiting for a later read of the key.
        let outcome = if tier.was_changed(read) { ReadOutcome::Changed } else { ReadOutcome::TimedOut };
        if has_begun {
            tier.abandon(read);
        } else {
            tier.withdraw(read);
        }
        if was_large {
            self.observers.tiers.iter_mut().for_each(Tier::try_waiting_reads);
        }
        key.map(|key| FinishedRead { key, outcome })
    }

    /// Completes a write.
    pub fn write_done(&mut self, number: usize, write: WriteId, is_whole: bool) {
        let shard = self.position_of(number);
        self.observers.tiers[shard].write_done(write, is_whole);
    }

    /// True if a shard's tier has disabled itself after disk errors.
    pub fn is_tier_off(&self, number: usize) -> bool {
        self.observers.tiers[self.position_of(number)].is_off()
    }

    /// The number of items in the SSD indexes of all held cores. Scans the whole indexes.
    pub fn tier_items(&self) -> usize {
        let borrowed = self.borrowed.iter().map(|lender| lender.shards.tier_items());
        self.observers.tiers.iter().map(Tier::len).chain(borrowed).sum()
    }

    /// The summed stats of this core's tiers.
    pub fn tier_report(&self) -> TierReport {
        let mut report = TierReport {
            failed_promotions: self.failed_promotions,
            transfer_drops: self.transfer_drops,
            ..TierReport::default()
        };
        for tier in &self.observers.tiers {
            let (held_bytes, index_bytes) = (tier.held_bytes(), tier.index_bytes());
            report.add(&TierReport { stats: tier.stats(), count: 1, held_bytes, index_bytes, ..TierReport::default() });
            report.key_count += self.databases.iter().map(|keyspace| tier.key_count(keyspace.0)).sum::<u64>();
            report.is_recounting |= tier.is_recounting();
        }
        report
    }
}
