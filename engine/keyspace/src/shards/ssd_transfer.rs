//! Reads the items on the SSD for snapshots, for replicas after their full sync, and for slot migrations.
//!
//! Invariants
//! - All transfers of a core share one rate limit, and each call does a bounded slice of work.
//! - An item for a replica or a migration is current when it is encoded, and its key is not in memory.

use item::{Key, Record};
use l1::{Item, Stored};
use l2::{Step, Tier, Walk};

use super::Shards;
use crate::changes::{database_of, ssd_commands};

/// The work of one call, in bytes of items. Clients wait for it, and a kilobyte takes about 10 microseconds.
const SLICE_BYTES: usize = 2 * 1024;
/// The same for a migration, which pays a round trip to its thread for each call.
const MIGRATION_SLICE_BYTES: usize = 16 * 1024;
/// The least that a step costs, in bytes.
const STEP_BYTES_MIN: usize = 128;
/// Bytes that are read but not sent cost this many times less.
const SKIPPED_DIVISOR: usize = 8;
/// The rate limit saves up credit for at most this long, in milliseconds.
const BURST_MS: u64 = 10;

/// The state of a core's part of a transfer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Progress {
    /// More work is ready.
    Ready,
    /// It has advanced as far as it can for now.
    Advanced,
    /// A limit holds it back.
    Throttled,
    /// It could not advance, because it waits for the disk.
    Waiting,
    /// It is complete.
    Done,
}

/// A token bucket.
#[derive(Debug, Default)]
pub(super) struct Pace {
    credit_bytes: i64,
    refilled_ms: u64,
}

impl Pace {
    /// True if a slice may start. A rate of 0 means no limit.
    fn has_credit(&mut self, bytes_per_second: u64, now_ms: u64) -> bool {
        let per_ms = i64::try_from(bytes_per_second.div_ceil(1000)).unwrap_or(i64::MAX);
        let passed_ms = now_ms.abs_diff(std::mem::replace(&mut self.refilled_ms, now_ms)).min(1000);
        let earned = self.credit_bytes.saturating_add(per_ms.saturating_mul(passed_ms as i64));
        self.credit_bytes = if per_ms == 0 { 1 } else { earned.min(per_ms.saturating_mul(BURST_MS as i64)) };
        self.credit_bytes > 0
    }

    /// Advances the walks of a core's tiers by one slice, and ends those that are done. `take` gets each item with its
    /// shard, and says whether it was used. Never returns `Done`.
    fn advance<'w>(
        &mut self,
        walks: impl Iterator<Item = (&'w mut Tier, &'w mut Option<Walk>)>,
        (slice_bytes, bytes_per_second, now_ms): (usize, u64, u64),
        mut take: impl FnMut(usize, Record<'_>, Stored<'_>) -> bool,
    ) -> Progress {
        if !self.has_credit(bytes_per_second, now_ms) {
            return Progress::Throttled;
        }
        let mut spent = 0;
        for (shard, (tier, walk)) in walks.enumerate() {
            while let Some(current) = walk.as_mut().filter(|_| spent < slice_bytes) {
                let mut cost = |l2::Item { record, value }: l2::Item<'_>, stored: Stored<'_>| {
                    let bytes = record.bytes().len() + value.map_or(0, <[u8]>::len);
                    if take(shard, record, stored) { bytes } else { bytes / SKIPPED_DIVISOR }
                };
                spent += STEP_BYTES_MIN.max(match tier.step(current, now_ms) {
                    Step::Item(item) => cost(item, Stored::Inline(item.value.unwrap_or(item.record.value()))),
                    Step::Large(large) => cost(large.item(), Stored::Large(&large.value)),
                    Step::Outdated(..) => 0,
                    Step::Skipped(bytes) => bytes / SKIPPED_DIVISOR,
                    Step::Waiting => break,
                    Step::Done => {
                        *walk = None;
                        break;
                    }
                });
            }
        }
        self.credit_bytes -= spent as i64;
        match spent {
            0 => Progress::Waiting,
            _ if spent < slice_bytes => Progress::Advanced,
            _ => Progress::Ready,
        }
    }
}

/// What a migration has to send next for one core's SSD tiers.
#[derive(Debug, Default)]
pub struct UnsentSsdItems {
    /// Encoded commands that store items on the target's SSD.
    pub items: Vec<Vec<u8>>,
    /// Encoded commands that must follow the items of all cores.
    pub bans: Vec<Vec<u8>>,
    /// The bytes of the tiers that are still to be read; `None` once all walks have ended.
    pub left_bytes: Option<u64>,
}

/// A count of the keys that a load has left on one core.
#[derive(Debug, Default)]
pub struct LoadedKeys {
    /// The keys found so far, plus all that have expired in memory since the server started.
    pub count: u64,
    walks: Option<Vec<Option<Walk>>>,
}

impl Shards {
    /// Counts the keys in memory once the tiers are idle or `may_wait` is false, and then reads back those on the SSD.
    /// No client may have been served since the load, so that no key is in both places.
    pub fn count_loaded(&mut self, keys: &mut LoadedKeys, may_wait: bool) -> Progress {
        let Shards { shards, observers, pace, databases, .. } = self;
        let Some(walks) = &mut keys.walks else {
            observers.write_tiers();
            if may_wait && !observers.tiers.iter().all(Tier::is_at_rest) {
                return Progress::Waiting;
            }
            for shard in shards.iter() {
                databases.iter().for_each(|keyspace| keys.count += shard.store.len(*keyspace));
            }
            keys.count += self.removal_counts.expired;
            keys.walks = Some(observers.tiers.iter_mut().map(|tier| Some(tier.walk_items())).collect());
            return Progress::Ready;
        };
        let progress =
            pace.advance(observers.tiers.iter_mut().zip(&mut *walks), (MIGRATION_SLICE_BYTES, 0, 0), |_, _, _| {
                keys.count += 1;
                false
            });
        if may_wait && walks.iter().any(Option::is_some) { progress } else { Progress::Done }
    }

    /// Records the next SSD items in the snapshot, once `advance_snapshot` has returned true. An urgent snapshot
    /// ignores the rate limit.
    pub fn advance_snapshot_of_ssd(&mut self, is_urgent: bool) -> Progress {
        let Shards { observers, pace, routing, ssd_options, .. } = self;
        let rate = if is_urgent { 0 } else { ssd_options.transfer_bytes_per_second };
        let limits = (SLICE_BYTES, rate, observers.clock_ms);
        let Some((snapshot, tiers)) = observers.snapshot_and_tiers() else { return Progress::Done };
        let mut walks = std::mem::take(&mut snapshot.walks);
        let progress = pace.advance(tiers.iter_mut().zip(&mut walks), limits, |_, record, value| {
            let key = Key { keyspace: record.keyspace(), place: routing.place(record.key()), bytes: record.key() };
            snapshot.add_from_ssd(&key, record, value);
            true
        });
        snapshot.walks = walks;
        if snapshot.walks.iter().any(Option::is_some) { progress } else { Progress::Done }
    }

    /// Journals the next SSD items for replicas. All items are sent again whenever `round` changes. `may_send` is false
    /// while the stream lags. Returns true if more work is ready.
    pub fn resend_ssd_items(&mut self, round: u64, may_send: bool) -> bool {
        let Shards { shards, observers, pace, routing, ssd_options, databases, transfer_drops, decompressor, .. } =
            self;
        let is_journaled = observers.is_journaled();
        for (tier, resend) in observers.tiers.iter_mut().zip(&mut observers.resends) {
            if std::mem::replace(&mut resend.round, round) != round {
                (resend.walk, resend.is_unreported) = (Some(tier.walk_items()), true);
            }
            resend.walk.take_if(|_| !is_journaled);
        }
        if !may_send || observers.resends.iter().all(|resend| resend.walk.is_none()) {
            return false;
        }
        let walks = observers.tiers.iter_mut().zip(observers.resends.iter_mut().map(|resend| &mut resend.walk));
        let limits = (SLICE_BYTES, ssd_options.transfer_bytes_per_second, observers.clock_ms);
        let mut commands = Vec::new();
        let progress = pace.advance(walks, limits, |shard, record, value| {
            let (keyspace, bytes) = (record.keyspace(), record.key());
            let key = Key { keyspace, place: routing.place(bytes), bytes };
            let is_in_stream =
                shards[shard].store.peek(&key, 0).is_some() && !observers.demotions[shard].contains(&key);
            // A larger value would exceed the replicas' output buffer limit, and cause another full sync.
            let fits = value.bytes().len() <= ssd_options.streamed_bytes_max;
            *transfer_drops += u64::from(!fits && !is_in_stream);
            let command = (fits && !is_in_stream).then(|| store_command(decompressor, record, value)).flatten();
            command.map(|command| commands.push((database_of(databases, keyspace), command))).is_some()
        });
        commands.into_iter().for_each(|(database, command)| observers.journal_ssd_command(Some(database), &command));
        progress == Progress::Ready
    }

    /// Advances the recount of one tier by a slice. Returns true if more work is ready.
    pub fn advance_ssd_recount(&mut self) -> bool {
        let Shards { shards, observers, pace, routing, ssd_options, .. } = self;
        observers.find_ssd_expiries();
        let Some(shard) = observers.tiers.iter().position(Tier::is_recounting) else { return false };
        if !pace.has_credit(ssd_options.transfer_bytes_per_second, observers.clock_ms) {
            return false;
        }
        let now_ms = observers.clock_ms;
        let Some((tier, expiries)) = observers.tier_and_expiries(shard) else { return false };
        let mut id_in_memory = |record: Record<'_>| {
            let key = Key { keyspace: record.keyspace(), place: routing.place(record.key()), bytes: record.key() };
            let is_in_memory = shards[shard].store.peek(&key, 0).is_some();
            if expiries.is_complete && !is_in_memory {
                expiries.add(&key, record.expires_at_ms());
            }
            is_in_memory.then(|| l2::id_of(key.keyspace.0, key.place.hash))
        };
        let (slice_bytes, mut spent) = (SLICE_BYTES * SKIPPED_DIVISOR, 0);
        while spent < slice_bytes
            && let Some(bytes) = tier.advance_recount(now_ms, &mut id_in_memory)
        {
            spent += bytes.max(STEP_BYTES_MIN);
        }
        pace.credit_bytes -= spent as i64;
        spent >= slice_bytes
    }

    /// The number of shards that have journaled their last SSD item since the previous call.
    pub fn take_resent_shards(&mut self) -> usize {
        let ended = self.observers.resends.iter_mut().filter(|resend| resend.walk.is_none());
        ended.map(|resend| usize::from(std::mem::take(&mut resend.is_unreported))).sum()
    }

    /// The bytes of this core's tiers that are still to be read for the replicas' `round`. At least 1 until all are.
    pub fn unsent_ssd_bytes(&self, round: u64) -> u64 {
        let resends = self.observers.resends.iter().take(self.observers.tiers.len());
        resends.map(|it| it.walk.as_ref().map_or(u64::from(it.round != round), |walk| walk.left_bytes().max(1))).sum()
    }

    /// Takes the next SSD items of the migrating slots. Returns `None` if the migration must restart.
    pub fn take_unsent_from_ssd(&mut self) -> Option<UnsentSsdItems> {
        let Shards { shards, observers, pace, routing, ssd_options, databases, moves, decompressor, .. } = self;
        let unsent = observers.unsent.as_mut().filter(|unsent| !unsent.must_restart && unsent.moves == *moves)?;
        let (positions, mut items) = (&unsent.positions, Vec::new());
        let walks = unsent.walks.get_or_insert_with(|| {
            let is_migrating = |shard: usize| positions.iter().any(|position| shards[shard].slots().contains(position));
            let tiers = observers.tiers.iter_mut().enumerate();
            tiers.map(|(shard, tier)| is_migrating(shard).then(|| tier.walk_items())).collect()
        });
        let limits = (MIGRATION_SLICE_BYTES, ssd_options.transfer_bytes_per_second, observers.clock_ms);
        pace.advance(observers.tiers.iter_mut().zip(walks.iter_mut()), limits, |shard, record, value| {
            let (keyspace, bytes) = (record.keyspace(), record.key());
            let key = Key { keyspace, place: routing.place(bytes), bytes };
            let is_wanted = keyspace == databases[0]
                && positions.binary_search(&key.place.slot).is_ok()
                && shards[shard].store.peek(&key, 0).is_none();
            is_wanted
                .then(|| store_command(decompressor, record, value))
                .flatten()
                .map(|command| items.push(command))
                .is_some()
        });
        let left_bytes = walks.iter().flatten().map(Walk::left_bytes).reduce(|sum, bytes| sum + bytes);
        Some(UnsentSsdItems { items, bans: unsent.take_ssd_bans(), left_bytes })
    }

    /// When a demotion, a recount, a large value or a transfer to replicas is next due, in Unix milliseconds.
    #[inline]
    pub(super) fn next_ssd_work_ms(&self) -> Option<u64> {
        if self.observers.tiers.is_empty() {
            return None;
        }
        let is_resending = self.observers.resends.iter().any(|resend| resend.walk.is_some());
        let is_busy = |tier: &Tier| tier.is_recounting() || tier.has_waiting_reads() || tier.unwritten_bytes() > 0;
        let walk_ms = (is_resending || self.observers.tiers.iter().any(is_busy)).then_some(0);
        let due_ms = self.observers.demotions.iter().filter_map(|demotions| demotions.next_ms()).chain(walk_ms).min();
        // What is overdue waits for the disk or the rate limit, so polling once per millisecond is enough.
        due_ms.map(|due_ms| due_ms.max(self.observers.clock_ms + 1))
    }
}

fn store_command(
    decompressor: &mut compression::Decompressor,
    record: Record<'_>,
    value: Stored<'_>,
) -> Option<Vec<u8>> {
    let value = record.kind().is_stub().then_some(value.bytes());
    let (item, mut buffer) = (l2::Item { record, value }, Vec::new());
    let l2::Item { record, value } = super::compress::plain(decompressor, item, &mut buffer)?;
    ssd_commands::store_command(&Item { record, value: Stored::Inline(value.unwrap_or(record.value())), frequency: 0 })
}
