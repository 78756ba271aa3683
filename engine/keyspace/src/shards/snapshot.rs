//! The scan that takes a point-in-time snapshot of all items in memory, and optionally of those on the SSD.
//!
//! A snapshot starts on all cores while one core holds all data. Each core then scans its own shards, a few items at a
//! time.
//!
//! Invariant: no shard moves while a snapshot is in progress.

use item::{Key, Keyspace};
use l1::Stored;

use super::{ItemCopy, Shards};
use crate::changes::Snapshot;
use crate::route::DATABASE_COUNT;

/// The scan pauses while this many recorded bytes have not yet been taken for encoding.
const PENDING_BYTES_MAX: usize = 256 * 1024;
/// A collection that only the snapshot keeps alive counts as at most the memory limit divided by this.
const DROPPED_DIVISOR: u64 = 64;
/// Items visited per step while they are short.
const STEP_MAX: usize = 64;
/// The average size up to which items count as short.
const SHORT_BYTES: usize = 4096;
/// Bytes of flushed items recorded per shard and call.
const RESCUED_AT_ONCE: usize = 256 * 1024;

/// What a snapshot does with the items on the SSD.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SsdPart {
    /// It leaves them out.
    None,
    /// They follow those in memory, unless they are flushed or dropped first.
    Remaining,
    /// They all follow; see `l2::Tier::walk_backup`.
    All,
}

impl Shards {
    /// Starts a snapshot of the items in memory on all held cores, replacing any in progress. `first` is written before
    /// all items.
    pub fn begin_snapshot(&mut self, number: u64, first: Vec<u8>) {
        self.begin_snapshot_of(number, first, SsdPart::None);
    }

    /// Like `begin_snapshot`, with a choice for the items on the SSD.
    pub fn begin_snapshot_of(&mut self, number: u64, mut first: Vec<u8>, ssd: SsdPart) {
        self.save_indexes(&mut first);
        // A replica keeps expired items until its primary deletes them, since the primary may still rename them.
        let now_ms = if self.is_replica { 0 } else { self.now_ms };
        let checkpoint = self.dictionaries().checkpoint();
        self.for_each_held(|shards| {
            shards.end_snapshot();
            shards.shards.iter_mut().for_each(|shard| shard.store.begin_rescue());
            let value_bytes_max = (shards.memory.limit() / DROPPED_DIVISOR) as usize;
            let mut snapshot = Snapshot::new(number, now_ms, &shards.databases, value_bytes_max);
            snapshot.dictionaries = shards.dictionaries().clone();
            checkpoint.iter().for_each(|it| snapshot.include_dictionaries(it.clone()));
            if shards.has_bans {
                snapshot.bans = shards.observers.fences.iter().map(|fences| fences.bans.clone()).collect();
            }
            shards.observers.set_snapshot(Some(snapshot));
        });
        if let Some(snapshot) = self.observers.snapshot_mut() {
            snapshot.put_first(&first);
        }
        self.for_each_held(|shards| shards.begin_ssd_part(ssd));
    }

    /// Starts the walks of the tiers, and deals with the items that count as being on the SSD but are not there yet.
    fn begin_ssd_part(&mut self, ssd: SsdPart) {
        let Shards { shards, observers, routing, now_ms, .. } = self;
        let demoted: Vec<_> = observers.demotions.iter().map(|demotions| demotions.keys()).collect();
        let Some((snapshot, tiers)) = observers.snapshot_and_tiers().filter(|(_, tiers)| !tiers.is_empty()) else {
            return;
        };
        tiers.iter_mut().for_each(l2::Tier::end_snapshot);
        let has_ssd_items = ssd != SsdPart::None;
        if has_ssd_items {
            let walk = if ssd == SsdPart::Remaining { l2::Tier::walk_snapshot } else { l2::Tier::walk_backup };
            snapshot.include_ssd(tiers.iter_mut().map(walk));
        }
        for (shard, (tier, demoted)) in tiers.iter().zip(demoted).enumerate() {
            let store = &shards[shard].store;
            for (keyspace, bytes) in demoted {
                let key = Key { keyspace, place: routing.place(&bytes), bytes: &bytes };
                snapshot.before_change(shard, &key, None, false);
                let is_banned = |record| snapshot.bans.get(shard).is_some_and(|bans| bans.is_dead(&key, record));
                if let Some(item) = store.read(&key, *now_ms).filter(|item| has_ssd_items && !is_banned(item.record)) {
                    let copy = ItemCopy::new(&key, item.value, item.record.fields());
                    let l1::Item { record, value, .. } = copy.item();
                    snapshot.add_unwritten(&key, record, value);
                }
            }
            for large in tier.unwritten_large(*now_ms).filter(|_| has_ssd_items) {
                let l2::Item { record, value } = large.item();
                let value = value.map_or(Stored::Inline(record.value()), |_| Stored::Large(&large.value));
                let key = Key { keyspace: record.keyspace(), place: routing.place(record.key()), bytes: record.key() };
                if store.peek(&key, 0).is_none() {
                    snapshot.add_unwritten(&key, record, value);
                }
            }
        }
    }

    /// Call before an item enters memory without being a change. The scan of memory then skips it.
    pub(super) fn hide_from_snapshot(&mut self, shard: usize, key: &Key<'_>) {
        if let Some(snapshot) = self.observers.snapshot_mut() {
            snapshot.before_change(shard, key, None, false);
        }
    }

    /// The number of the snapshot in progress on this core.
    #[inline]
    pub fn snapshot(&self) -> Option<u64> {
        self.observers.snapshot().map(|snapshot| snapshot.number)
    }

    /// True if a disk error has cost a backup some of this core's keys.
    pub fn has_backup_failed(&self) -> bool {
        self.observers.tiers.iter().any(l2::Tier::has_backup_failed)
    }

    /// Records about `count` more items, or fewer if they are long. Returns true once all in memory are recorded.
    pub fn advance_snapshot(&mut self, count: usize) -> bool {
        self.write_rescued();
        let Shards { shards, observers, routing, memory, .. } = self;
        let Some(snapshot) = observers.snapshot_mut() else { return true };
        let (mut left, mut at, mut step) = (count, snapshot.at, 1);
        while left > 0 && at.shard < shards.len() && snapshot.pending_bytes() < PENDING_BYTES_MAX {
            let (keyspace, mut visited) = (Keyspace(at.keyspace), 0);
            let before_bytes = snapshot.pending_bytes();
            let store = &shards[at.shard].store;
            let mut next = 0;
            if !snapshot.is_flushed(keyspace) && store.len(keyspace) > 0 {
                next = store.scan(keyspace, at.cursor, left.min(step), |bytes, item| {
                    visited += 1;
                    snapshot.visit(at.shard, &Key { keyspace, place: routing.place(bytes), bytes }, item);
                });
            }
            // Charge at least one item per step, since scanning empty slots takes time too.
            left = left.saturating_sub(visited.max(1));
            let is_short = snapshot.pending_bytes() - before_bytes < SHORT_BYTES * step;
            step = if is_short { (step * 4).min(STEP_MAX) } else { 1 };
            at.cursor = next;
            if next == 0 {
                at.keyspace += 1;
            }
            if usize::from(at.keyspace) == DATABASE_COUNT {
                snapshot.forget_settled(shards[at.shard].slots());
                (at.shard, at.keyspace) = (at.shard + 1, 0);
            }
            snapshot.at = at;
        }
        if at.shard < shards.len() {
            return false;
        }
        // Free flushed items here, since maintenance may be paused.
        l1::sweep(memory, shards);
        !shards.iter().any(|shard| shard.store.is_rescuing())
    }

    /// The size of the flushed items that have left their stores, and that the snapshot has yet to record.
    pub fn rescued_bytes(&self) -> usize {
        self.snapshot().map_or(0, |_| self.shards.iter().map(|shard| shard.store.rescued_bytes()).sum())
    }

    /// Records the items that flushes removed since the last call.
    fn write_rescued(&mut self) {
        let Shards { shards, observers, routing, memory, .. } = self;
        let Some(snapshot) = observers.snapshot_mut() else { return };
        for (position, shard) in shards.iter_mut().enumerate() {
            shard.store.take_rescued(memory, RESCUED_AT_ONCE, |record, value| {
                let key = Key { keyspace: record.keyspace(), place: routing.place(record.key()), bytes: record.key() };
                snapshot.add_flushed(position, &key, record, value);
            });
        }
    }

    /// Ends the snapshot of this core, complete or not.
    pub fn end_snapshot(&mut self) {
        if self.snapshot().is_some() {
            self.observers.set_snapshot(None);
            let Shards { shards, memory, .. } = self;
            shards.iter_mut().for_each(|shard| shard.store.end_rescue(memory));
        }
    }

    /// Records a key's old value before it changes.
    #[cold]
    pub(super) fn keep_for_snapshot(&mut self, shard: usize, key: &Key<'_>, is_dropped: bool) {
        let item = self.shards[shard].store.peek(key, 0);
        if let Some(snapshot) = self.observers.snapshot_mut() {
            snapshot.before_change(shard, key, item.as_ref(), is_dropped);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use item::Fields;
    use l1::{MemoryOptions, Policy, Put, Value};
    use proptest::prelude::*;

    use super::*;
    use crate::changes::Change;
    use crate::rdb::{self, FileEntry, FileParser, Piece};
    use crate::route::Routing;
    use crate::values::{Edit, EditOp, Elements, Lifetime, PackingLimits, Type};

    #[derive(Clone, Debug)]
    enum Step {
        Put { key: u8, bytes: usize, ttl_ms: Option<u64> },
        Add { key: u8, member: u8 },
        Take { key: u8, member: u8 },
        Expire { key: u8, ttl_ms: Option<u64> },
        Remove { key: u8 },
        Rename { from: u8, to: u8 },
        Flush { database: usize },
        Swap { databases: [usize; 2] },
        Pass { ms: u64 },
        Walk { items: usize },
        Maintain,
    }

    fn steps() -> impl Strategy<Value = Step> {
        let (ttl_ms, key) = (prop_oneof![3 => Just(None), 1 => (1u64..300).prop_map(Some)], any::<u8>());
        let key_and_ttl = (key, ttl_ms);
        prop_oneof![
            30 => (key_and_ttl.clone(), prop_oneof![6 => 0usize..90, 1 => 900usize..2500, 1 => 17_000usize..40_000])
                .prop_map(|((key, ttl_ms), bytes)| Step::Put { key, bytes, ttl_ms }),
            20 => (any::<u8>(), any::<u8>()).prop_map(|(key, member)| Step::Add { key, member }),
            10 => (any::<u8>(), any::<u8>()).prop_map(|(key, member)| Step::Take { key, member }),
            5 => key_and_ttl.prop_map(|(key, ttl_ms)| Step::Expire { key, ttl_ms }),
            10 => any::<u8>().prop_map(|key| Step::Remove { key }),
            10 => (any::<u8>(), any::<u8>()).prop_map(|(from, to)| Step::Rename { from, to }),
            2 => (0usize..3).prop_map(|database| Step::Flush { database }),
            2 => (0usize..3, 0usize..3).prop_map(|(a, b)| Step::Swap { databases: [a, b] }),
            5 => (0u64..50).prop_map(|ms| Step::Pass { ms }),
            10 => (1usize..30).prop_map(|items| Step::Walk { items }),
            10 => Just(Step::Maintain),
        ]
    }

    /// Database and key, mapped to the value's content and expiry time.
    type Dataset = BTreeMap<(usize, Vec<u8>), (Vec<u8>, Option<u64>)>;

    fn key_of<'a>(shards: &Shards, number: u8, bytes: &'a mut Vec<u8>) -> Key<'a> {
        bytes.extend_from_slice(format!("key:{}", number / 3).as_bytes());
        Key { keyspace: shards.keyspace(usize::from(number % 3)), place: shards.place(bytes), bytes }
    }

    fn apply(shards: &mut Shards, step: &Step) {
        let (mut bytes, mut other, now_ms) = (Vec::new(), Vec::new(), shards.now_ms);
        let set = |op| {
            // Beyond four members it is a table.
            let limits = PackingLimits { count: 4, ..PackingLimits::NONE };
            Edit::new(Type::Set, op, now_ms, limits)
        };
        match *step {
            Step::Put { key, bytes: length, ttl_ms } => {
                let (value, key) = (vec![key; length], key_of(shards, key, &mut bytes));
                let value = if length > 900 { Value::Large(value.into()) } else { Value::Inline(&value) };
                let fields = Fields::until(ttl_ms.map(|ttl_ms| now_ms + ttl_ms));
                _ = shards.commit(Change::Put { key, put: Put { value, fields } });
            }
            Step::Add { key, member } => {
                // Tables of such members are shared with a snapshot, not copied.
                let name = [member % 16; 2000];
                let elements = [(&name[..], Value::Inline(&[]))];
                let edit = set(EditOp::Put { elements: &elements, lifetime: Lifetime::Forever });
                let key = key_of(shards, key, &mut bytes);
                _ = shards.commit(Change::Edit { key, edit: &edit });
            }
            Step::Take { key, member } => {
                let names = [&[member % 16; 2000][..]];
                let edit = set(EditOp::Remove(&names));
                let key = key_of(shards, key, &mut bytes);
                _ = shards.commit(Change::Edit { key, edit: &edit });
            }
            Step::Expire { key, ttl_ms } => {
                let key = key_of(shards, key, &mut bytes);
                _ = shards.commit(Change::Expire { key, at_ms: ttl_ms.map(|ttl_ms| now_ms + ttl_ms) });
            }
            Step::Remove { key } => {
                let key = key_of(shards, key, &mut bytes);
                _ = shards.commit(Change::Remove { key });
            }
            Step::Rename { from, to } => {
                let (from, to) = (key_of(shards, from, &mut bytes), key_of(shards, to, &mut other));
                if (from.keyspace, from.bytes) != (to.keyspace, to.bytes) {
                    _ = shards.rename(&from, &to, &mut Vec::new());
                }
            }
            Step::Flush { database } => shards.clear(database),
            Step::Swap { databases } => shards.swap(databases),
            Step::Pass { ms } => shards.begin_tick(now_ms + ms),
            Step::Walk { items } => _ = shards.advance_snapshot(items),
            Step::Maintain => {
                shards.expire();
                shards.make_room_ahead();
            }
        }
    }

    /// The current contents of all databases.
    fn dataset(shards: &Shards) -> Dataset {
        let mut found = Dataset::new();
        for database in 0..DATABASE_COUNT {
            let mut cursor = 0;
            loop {
                cursor = shards
                    .scan(shards.keyspace(database), cursor, 100, |key, item| {
                        let mut value = Vec::new();
                        rdb::write(item, shards.now_ms, &mut value).expect("no collection is empty");
                        found.insert((database, key.to_vec()), (content(&value), item.record.expires_at_ms()));
                    })
                    .expect("one core owns all shards");
                if cursor == 0 {
                    break;
                }
            }
        }
        found
    }

    /// The type and sorted elements of a value, which are the same whichever way it was encoded.
    fn content(value: &[u8]) -> Vec<u8> {
        match rdb::read(value, 0).unwrap() {
            rdb::Loaded::String(bytes) => [&b"string "[..], &bytes].concat(),
            rdb::Loaded::Packed(bytes) => {
                let mut names = Vec::new();
                Elements::of_bytes(&bytes).unwrap().each(0, |member| names.push(member.name));
                names.sort_unstable();
                names.join(&b' ')
            }
        }
    }

    fn read(pieces: &[Piece]) -> Dataset {
        let file = rdb::Encoder::new(rdb::Options { compresses: true, ..rdb::Options::default() }).file(pieces);
        let (mut parts, mut database, mut found) = (FileParser::new(&file[..]).unwrap(), 0, Dataset::new());
        while let Some(part) = parts.next().unwrap() {
            match part {
                FileEntry::Database(number) => database = number as usize,
                FileEntry::Item { key, expires_at_ms, value, .. } => {
                    let before = found.insert((database, key.clone()), (content(&value), expires_at_ms));
                    assert_eq!(before, None, "{database} {} is there twice", key.escape_ascii());
                }
                other => panic!("{other:?}"),
            }
        }
        assert_eq!(parts.position(), file.len() as u64);
        found
    }

    #[test]
    fn a_replica_snapshot_keeps_expired_items() {
        for (is_replica, count) in [(false, 0), (true, 1)] {
            let mut shards = Shards::new(4, [0, 1], Routing::with_seed(7), MemoryOptions::default()).unwrap();
            shards.set_replica(is_replica);
            shards.begin_tick(1_000_000);
            apply(&mut shards, &Step::Put { key: 1, bytes: 10, ttl_ms: Some(5) });
            shards.begin_tick(1_000_010);
            shards.begin_snapshot(1, Vec::new());
            while !shards.advance_snapshot(50) {}
            assert_eq!(read(&shards.observers.take_snapshot()).len(), count);
        }
    }

    proptest! {
        #![proptest_config(ProptestConfig { cases: 200, ..ProptestConfig::default() })]

        #[test]
        fn a_snapshot_is_point_in_time(
            before in proptest::collection::vec(steps(), 0..400),
            during in proptest::collection::vec(steps(), 0..400),
            is_tight in any::<bool>(),
        ) {
            let limit_bytes = if is_tight { l1::LIMIT_BYTES_MIN } else { 64 << 20 };
            let memory = MemoryOptions { limit_bytes, policy: Policy::default(), ..MemoryOptions::default() };
            let mut shards = Shards::new(4, [0, 1], Routing::with_seed(7), memory).unwrap();
            shards.begin_tick(1_000_000);
            for number in (0u32..).take_while(|_| is_tight) {
                let bytes = number.to_le_bytes();
                let key = Key { keyspace: shards.keyspace(3), place: shards.place(&bytes), bytes: &bytes };
                let put = Put { value: Value::Large(vec![1; 30_000].into()), fields: Fields::STRING };
                _ = shards.commit(Change::Put { key, put });
                if shards.removal_counts().evicted > 0 {
                    break;
                }
            }
            before.iter().for_each(|step| apply(&mut shards, step));
            let expected = dataset(&shards);
            shards.begin_snapshot(1, Vec::new());
            let mut pieces = Vec::new();
            for step in &during {
                apply(&mut shards, step);
                if let Step::Pass { .. } = step {
                    pieces.extend(shards.observers.take_snapshot());
                }
            }
            while !shards.advance_snapshot(50) {
                pieces.extend(shards.observers.take_snapshot());
                shards.expire();
            }
            pieces.extend(shards.observers.take_snapshot());
            shards.end_snapshot();
            let found = read(&pieces);
            for (key, item) in &found {
                prop_assert_eq!(Some(item), expected.get(key), "{:?}", key);
            }
            for (key, (_, expires_at_ms)) in &expected {
                let has_expired = expires_at_ms.is_some_and(|at_ms| at_ms <= shards.now_ms);
                prop_assert!(has_expired || found.contains_key(key), "{:?} is missing", key);
            }
        }
    }
}
