//! Secondary indexes as observers. What an index contains and how it is queried is known only to its own crate.
//!
//! An `Index` is a definition, which all cores share. It has one `IndexPart` in each shard, which moves with the shard.
//!
//! Invariants
//! - A part is told before and after every change of a key with one of its prefixes, whether or not that is an event.
//! - All cores have the same indexes, except while a load adds them.
//! - The SSD tier takes no item that an index covers, except at shutdown.

use std::any::Any;
use std::sync::{Arc, OnceLock};

use compression::Decompressor;
use item::{Key, Keyspace};
use l1::{Item, RemovedItem, Store, Stored};

use super::bans::Bans;
use crate::cores::CoreSet;
use crate::route::Routing;
use crate::values::Type;

/// The keys of an index.
#[derive(Clone, Debug)]
pub struct Coverage {
    /// Their type.
    pub kind: Type,
    /// Each begins with one of these.
    pub prefixes: Vec<Box<[u8]>>,
}

/// The definition of a secondary index.
pub trait Index: Any + Send + Sync {
    /// Its name, which is unique in its database.
    fn name(&self) -> &[u8];

    /// Its keys. They never change.
    fn coverage(&self) -> &Coverage;

    /// The bytes from which the registered `IndexLoader` creates it again.
    fn save(&self) -> Vec<u8>;

    /// An empty part. Unless `can_evict`, memory that it does not take with a write may be gone when a query needs it.
    fn new_part(self: Arc<Self>, can_evict: bool) -> Box<dyn IndexPart>;

    /// Its queries so far.
    fn queries(&self) -> QueryCounts;
}

/// Creates an index from the result of `Index::save`, or says why it cannot.
pub type IndexLoader = fn(&[u8]) -> Result<Arc<dyn Index>, String>;

/// The queries of an index since it was created or loaded.
#[derive(Clone, Copy, Debug, Default)]
pub struct QueryCounts {
    /// Those that have ended.
    pub count: u64,
    /// Those among them that have failed.
    pub failed: u64,
    /// The sum of their times from start to reply, in microseconds.
    pub total_us: u64,
}

/// The entries of an index in one shard. Work is counted in the units of a `Stepper`.
pub trait IndexPart: Any + Send {
    /// The item of a key is about to change or go.
    fn before_change(&mut self, key: &Key<'_>, items: &Items<'_>);

    /// Brings the entry of a key up to date with its item, which may be missing or have another type. Returns its work.
    fn update(&mut self, key: &Key<'_>, item: Option<&Item<'_>>, update: IndexUpdate) -> usize;

    /// Every key has been passed to `update` since the part was created, or since `Shards::rebuild_index`.
    fn end_build(&mut self);

    /// True if `step` has work.
    fn has_work(&self) -> bool;

    /// Does one step of its queries. Returns the cores on which a query can now continue.
    fn step(&mut self, items: &Items<'_>) -> CoreSet;

    /// The index has been dropped, so its queries must fail. Only `free_some` follows.
    fn close(&mut self);

    /// Frees some of its memory. Returns true if more is left.
    fn free_some(&mut self) -> bool;

    /// The number of its documents.
    fn document_count(&self) -> usize;

    /// Its memory.
    fn held_bytes(&self) -> usize;
}

/// What has happened to an item.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum IndexUpdate {
    /// Its value has changed.
    Value,
    /// At most its expiry time has changed.
    Expiry,
    /// Nothing that a client can see, but its entry may be missing or outdated.
    Refresh,
}

/// The items of one keyspace of a shard, including expired and banned ones.
pub struct Items<'a> {
    pub(crate) source: ItemSource<'a>,
    pub(crate) bans: &'a Bans,
    pub(crate) keyspace: Keyspace,
    pub(crate) routing: Routing,
}

pub(crate) enum ItemSource<'a> {
    Store(&'a Store),
    /// The store is removing this item, and nothing else can be read meanwhile.
    Removed(Option<Item<'a>>),
}

impl<'a> Items<'a> {
    /// The item of a key. During `IndexPart::before_change`, ask only for the key that changes.
    pub fn get(&self, key: &[u8]) -> Option<Item<'a>> {
        match self.source {
            ItemSource::Store(store) => store.read(&self.key_of(key), 0),
            ItemSource::Removed(item) => item,
        }
    }

    /// The number of bans so far, for `was_banned`.
    pub fn ban_count(&self) -> u64 {
        self.bans.count
    }

    /// True if a key that has not changed since `ban_count` was read was banned by then.
    #[inline]
    pub fn was_banned(&self, key: &[u8], ban_count: u64) -> bool {
        self.bans.has_unswept_up_to(ban_count)
            && self.get(key).is_some_and(|item| self.bans.was_dead(&self.key_of(key), item.record, ban_count))
    }

    fn key_of<'k>(&self, bytes: &'k [u8]) -> Key<'k> {
        Key { keyspace: self.keyspace, place: self.routing.place(bytes), bytes }
    }
}

static LOADER: OnceLock<IndexLoader> = OnceLock::new();

/// Sets the function that `load_index` calls. Only the first call has an effect.
pub fn register_index_loader(loader: IndexLoader) {
    LOADER.get_or_init(|| loader);
}

/// Creates an index from the result of `Index::save`, or from the reply of Redis to FT.INFO.
///
/// # Errors
/// Why this version cannot.
pub fn load_index(saved: &[u8]) -> Result<Arc<dyn Index>, String> {
    LOADER.get().ok_or("this program has no indexes")?(saved)
}

impl Coverage {
    /// True if a key has one of the prefixes.
    #[inline]
    pub fn has_key(&self, key: &[u8]) -> bool {
        // Most keys differ within a few bytes, so a call of `memcmp` would cost more.
        self.prefixes.iter().any(|prefix| prefix.len() <= key.len() && prefix.iter().zip(key).all(|(a, b)| a == b))
    }
}

/// The indexes of a core.
#[derive(Default)]
pub(crate) struct Indexes {
    pub list: Vec<Installed>,
    /// One bit for each byte with which a covered key can begin.
    first_bytes: [u64; 4],
    /// The parts of dropped indexes.
    pub retired: Vec<Box<dyn IndexPart>>,
    /// The memory of all parts.
    pub held_bytes: usize,
    /// What the last write or step of a build has added to `held_bytes`, until eviction makes up for it.
    pub grown_bytes: usize,
    /// False only if no part has work.
    pub has_work: bool,
    /// Counts the steps, so that the parts take turns.
    pub turn: usize,
    pub decompressor: Decompressor,
}

/// An index, with its parts on one core.
pub(crate) struct Installed {
    pub keyspace: Keyspace,
    pub index: Arc<dyn Index>,
    pub coverage: Coverage,
    /// By the shard's index on this core.
    pub shards: Vec<ShardIndex>,
    /// The memory that the keys which its builds have found on the SSD will take.
    pub ssd_bytes: u64,
    /// False only if none of these parts has work.
    pub has_work: bool,
}

pub(crate) struct ShardIndex {
    pub part: Box<dyn IndexPart>,
    pub build: Option<Box<Build>>,
}

/// A pass over the keys that a shard had before its index.
#[derive(Default)]
pub(crate) struct Build {
    /// The position in memory, until all keys there have been found.
    pub cursor: Option<u64>,
    pub found: Vec<Box<[u8]>>,
    /// The walk of the SSD, until all keys there have been found.
    pub walk: Option<l2::Walk>,
    /// That walk has yet to begin.
    pub wants_walk: bool,
    /// After the walk: the `l2::MovedKeys` below this number, which it may have missed, have yet to be looked at.
    pub moved_below: Option<u64>,
    /// Keys on the SSD that have yet to arrive in memory, with their failed reads. They are read after the walk.
    pub awaited: Vec<(Box<[u8]>, u8)>,
}

impl Build {
    /// True until all keys on the SSD have been found.
    pub fn is_walking(&self) -> bool {
        self.wants_walk || self.walk.is_some() || self.moved_below.is_some()
    }
}

impl Indexes {
    /// False if no index has a prefix of this key.
    #[inline]
    pub fn may_cover(&self, key: &[u8]) -> bool {
        !self.list.is_empty() && self.has_prefix_of(key)
    }

    #[inline(never)]
    fn has_prefix_of(&self, key: &[u8]) -> bool {
        key.first().is_none_or(|it| self.first_bytes[usize::from(it / 64)] >> (it % 64) & 1 == 1)
            && self.list.iter().any(|it| it.coverage.has_key(key))
    }

    /// True if an index covers this item. Its value may be compressed.
    pub fn covers(&self, item: &Item<'_>) -> bool {
        let (keyspace, key) = (item.record.keyspace(), item.record.key());
        let is_its = |it: &Installed| it.keyspace == keyspace && it.coverage.has_key(key);
        self.may_cover(key) && self.list.iter().any(|it| is_its(it) && Type::of(item) == Some(it.coverage.kind))
    }

    /// Calls `each` with the parts that have a prefix of a key.
    pub fn for_parts_of(&mut self, shard: usize, key: &Key<'_>, mut each: impl FnMut(&mut dyn IndexPart)) {
        for installed in &mut self.list {
            if installed.keyspace == key.keyspace && installed.coverage.has_key(key.bytes) {
                let part = &mut *installed.shards[shard].part;
                let before_bytes = part.held_bytes();
                each(part);
                self.held_bytes = self.held_bytes + part.held_bytes() - before_bytes;
                self.grown_bytes += part.held_bytes().saturating_sub(before_bytes);
            }
        }
    }

    /// Removes the entries of an item that is expiring or being evicted.
    pub fn note_removed(&mut self, shard: usize, key: &Key<'_>, removed: &RemovedItem<'_>, at: (&Bans, Routing)) {
        let (record, mut plain) = (removed.record, None);
        let value = match record.is_compressed() {
            true => self.decompressor.decompress(record.compressed_value()).map(|it| Stored::Inline(plain.insert(it))),
            false => Some(removed.value),
        };
        let source = ItemSource::Removed(value.map(|value| Item { value, record, frequency: 0 }));
        let items = Items { source, bans: at.0, keyspace: key.keyspace, routing: at.1 };
        self.for_parts_of(shard, key, |part| {
            part.before_change(key, &items);
            part.update(key, None, IndexUpdate::Value);
        });
    }

    /// Drops the indexes that match. Their memory is freed in later steps.
    pub fn retire(&mut self, is_dropped: impl Fn(&Installed) -> bool) {
        for mut shard in self.list.extract_if(.., |it| is_dropped(it)).flat_map(|installed| installed.shards) {
            shard.part.close();
            self.retired.push(shard.part);
        }
        self.recount();
    }

    /// Moves the parts of shard `from` to another core, where the shard has index `position`.
    pub fn hand_over(&mut self, from: usize, to: &mut Indexes, position: usize) {
        for (own, other) in self.list.iter_mut().zip(&mut to.list) {
            other.shards.insert(position, own.shards.remove(from));
            other.has_work = true;
        }
        self.recount();
        to.recount();
    }

    /// Call after the list has changed.
    pub fn recount(&mut self) {
        let parts = self.list.iter().flat_map(|it| &it.shards).map(|shard| &shard.part);
        self.held_bytes = parts.chain(&self.retired).map(|part| part.held_bytes()).sum();
        self.has_work = !self.retired.is_empty() || self.list.iter().any(|it| it.has_work);
        self.first_bytes = [0; 4];
        for prefix in self.list.iter().flat_map(|it| &it.coverage.prefixes) {
            match prefix.first() {
                Some(byte) => self.first_bytes[usize::from(byte / 64)] |= 1 << (byte % 64),
                None => self.first_bytes = [u64::MAX; 4],
            }
        }
    }
}
