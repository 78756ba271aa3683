//! Loans: data borrowed from other cores, for commands that need their keys atomically.
//!
//! A loan moves only a core's data, as one pointer. Its clients, settings and stats stay behind. The *held* cores are
//! this core and those it has borrowed from.
//!
//! Invariants
//! - Between loans nothing is borrowed, and only keys of this core's shards are accessed.
//! - A core that has lent its data only waits for its return, so it never accesses data that it lacks.

use std::ops::{Deref, DerefMut};

use item::{Key, Keyspace};
use l1::Visit;

use super::{Shard, Shards};
use crate::cores::{CoreId, CoreSet};

/// The data of another core, on loan to this one.
pub(super) struct Borrowed {
    /// The lender.
    pub core: CoreId,
    /// All of the lender's data.
    pub shards: Box<Shards>,
}

/// An access to a key by a command of a borrower or a stand-in.
pub struct BorrowedUse {
    /// The key's keyspace.
    pub keyspace: Keyspace,
    /// The key.
    pub key: Box<[u8]>,
}

/// A core's data, absent while it is lent.
pub struct Lendable(Option<Box<Shards>>);

impl Lendable {
    /// Wraps data that is not lent.
    pub fn new(shards: Shards) -> Lendable {
        Lendable(Some(Box::new(shards)))
    }

    /// True while another core holds the data.
    #[inline]
    pub fn is_lent(&self) -> bool {
        self.0.is_none()
    }

    /// Takes the data out to lend it.
    #[inline]
    pub fn lend(&mut self) -> Box<Shards> {
        self.0.take().expect("data is lent only once at a time")
    }

    /// Puts returned data back.
    #[inline]
    pub fn take_back(&mut self, shards: Box<Shards>) {
        assert!(self.is_lent(), "only lent data is returned");
        self.0 = Some(shards);
    }

    /// Exchanges the data with that of another core.
    #[inline]
    pub fn exchange(&mut self, other: &mut Option<Box<Shards>>) {
        std::mem::swap(&mut self.0, other);
    }
}

impl Deref for Lendable {
    type Target = Shards;

    #[inline]
    fn deref(&self) -> &Shards {
        self.0.as_deref().expect("a core that has lent its data only waits for it")
    }
}

impl DerefMut for Lendable {
    #[inline]
    fn deref_mut(&mut self) -> &mut Shards {
        self.0.as_deref_mut().expect("a core that has lent its data only waits for it")
    }
}

impl Shards {
    /// True if the shard of `slot` is on this core or borrowed by it.
    pub fn holds_slot(&self, slot: u16) -> bool {
        let owner = self.owner(slot);
        owner == self.core || self.borrowed.iter().any(|lender| lender.core == owner)
    }

    /// True if any other core's data is here.
    #[inline]
    pub fn is_borrowing(&self) -> bool {
        !self.borrowed.is_empty()
    }

    /// Makes this thread allocate on the NUMA node of the core that owns `slot`, until the result is dropped.
    #[inline(never)]
    pub fn visit_owner(&self, slot: u16) -> Option<Visit> {
        self.memory.numa_territory().map(|territory| territory.visit(self.owner(slot).index()))
    }

    /// True if the data of all cores is here.
    #[inline]
    pub fn holds_all_cores(&self) -> bool {
        self.borrowed.len() + 1 == self.core_count
    }

    /// This core and those whose data it has borrowed.
    pub fn held_cores(&self) -> CoreSet {
        self.borrowed.iter().fold(CoreSet::only(self.core), |held, lender| held.with(lender.core))
    }

    /// Adds another core's data until `return_borrowed`.
    pub fn add_borrowed(&mut self, mut shards: Box<Shards>) {
        debug_assert!(!self.held_cores().contains(shards.core));
        // Commands must see all held data at this core's time, with anything due by then applied.
        shards.now_ms = self.now_ms;
        shards.observers.clock_ms = self.observers.clock_ms;
        self.has_bans |= shards.has_bans;
        if self.has_bans {
            // Enable fences on this core, because only their periodic maintenance clears `has_bans` again.
            self.use_fences();
        }
        shards.flush_if_due();
        self.begin_record(shards.position, false);
        self.borrowed.push(Borrowed { core: shards.core, shards });
    }

    /// Removes all borrowed data, for the caller to return to the lenders.
    pub fn return_borrowed(&mut self) -> impl Iterator<Item = (CoreId, Box<Shards>)> + use<> {
        self.gather_journals();
        self.borrowed.iter_mut().for_each(|lender| lender.shards.begin_record(self.position, false));
        std::mem::take(&mut self.borrowed).into_iter().map(|lender| (lender.core, lender.shards))
    }

    /// Runs `each` on the data of every held core.
    pub(super) fn for_each_held(&mut self, mut each: impl FnMut(&mut Shards)) {
        self.borrowed.iter_mut().for_each(|lender| each(&mut lender.shards));
        each(self);
    }

    /// Runs `each` on the data of each of `cores` in order; they must be this core or borrowed by it. Each call sees
    /// only that one core's data.
    pub fn map_cores<T>(&mut self, cores: CoreSet, each: impl Fn(&mut Shards) -> T) -> Vec<T> {
        let mut borrowed = std::mem::take(&mut self.borrowed);
        let answers = cores.iter().filter_map(|core| match borrowed.iter_mut().find(|lender| lender.core == core) {
            Some(lender) => Some(each(&mut lender.shards)),
            None => (core == self.core).then(|| each(self)),
        });
        let answers = answers.collect();
        self.borrowed = borrowed;
        answers
    }

    /// Records an access by core `user` for the key's owner. Returns false if `user` counts it itself.
    pub fn note_borrowed_use(&mut self, user: CoreId, key: &Key<'_>) -> bool {
        let holder = self.holder_mut(key.place.slot);
        if holder.core != user {
            holder.borrowed_uses.push(BorrowedUse { keyspace: key.keyspace, key: key.bytes.into() });
        }
        holder.core != user
    }

    /// True if `take_borrowed_uses` has any.
    #[inline]
    pub fn has_borrowed_uses(&self) -> bool {
        !self.borrowed_uses.is_empty()
    }

    /// Takes the key accesses that other cores recorded while they had this data.
    pub fn take_borrowed_uses(&mut self) -> Vec<BorrowedUse> {
        std::mem::take(&mut self.borrowed_uses)
    }

    /// The data that contains the shard of `slot`: this core's or a lender's.
    #[inline]
    pub(super) fn holder(&self, slot: u16) -> &Shards {
        if self.borrowed.is_empty() { self } else { self.lender_or_self(slot) }
    }

    #[cold]
    fn lender_or_self(&self, slot: u16) -> &Shards {
        let owner = self.owner(slot);
        self.borrowed.iter().find(|lender| lender.core == owner).map_or(self, |lender| &lender.shards)
    }

    /// Like `holder`, mutably.
    #[inline]
    pub(super) fn holder_mut(&mut self, slot: u16) -> &mut Shards {
        if self.borrowed.is_empty() {
            return self;
        }
        let owner = self.owner(slot);
        match self.borrowed.iter().position(|lender| lender.core == owner) {
            Some(lender) => &mut self.borrowed[lender].shards,
            None => self,
        }
    }

    #[inline]
    pub(super) fn shard(&self, slot: u16) -> &Shard {
        let holder = self.holder(slot);
        debug_assert!(holder.owner(slot) == holder.core, "only keys of held shards are accessed");
        &holder.shards[holder.index_of(slot)]
    }

    #[inline]
    pub(super) fn shard_mut(&mut self, slot: u16) -> &mut Shard {
        let holder = self.holder_mut(slot);
        debug_assert!(holder.owner(slot) == holder.core, "only keys of held shards are accessed");
        let index = holder.index_of(slot);
        &mut holder.shards[index]
    }
}
