//! Guests: data that other cores have lent, for commands that need the keys of several at one moment.
//!
//! A loan moves the data of a core alone, as one pointer: its clients, settings and statistics stay.
//!
//! Invariants
//! - Between loans there are no guests, and only keys of this core's shards are asked for.
//! - While its data is lent a core does nothing but wait for it, so whoever asks for it finds it.

use std::ops::{Deref, DerefMut};

use item::Keyspace;

use super::{Shard, Shards};
use crate::cores::{CoreId, CoreSet};

/// A core's data while another core has it.
pub(super) struct Guest {
    /// Whose it is.
    pub core: CoreId,
    /// All that the core stores.
    pub shards: Box<Shards>,
}

/// A key that a command on another core has used.
pub struct BorrowedUse {
    /// Its keyspace.
    pub keyspace: Keyspace,
    /// Its bytes.
    pub key: Box<[u8]>,
}

/// The data of a core, or nothing while it is lent.
pub struct Lendable(Option<Box<Shards>>);

impl Lendable {
    /// Data that is here.
    pub fn new(shards: Shards) -> Lendable {
        Lendable(Some(Box::new(shards)))
    }

    /// True while another core has it.
    #[inline]
    pub fn is_lent(&self) -> bool {
        self.0.is_none()
    }

    /// Lends it.
    pub fn lend(&mut self) -> Box<Shards> {
        self.0.take().expect("what is lent is not lent again")
    }

    /// Takes it back.
    pub fn take_back(&mut self, shards: Box<Shards>) {
        assert!(self.is_lent(), "only what was lent comes back");
        self.0 = Some(shards);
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
    /// True if the shard of `slot` is here: this core's, or a guest's.
    pub fn is_here(&self, slot: u16) -> bool {
        let owner = self.owner(slot);
        owner == self.core || self.guests.iter().any(|guest| guest.core == owner)
    }

    /// True if a key may be another core's: there are others, and none is a guest here.
    #[inline]
    pub fn may_be_away(&self) -> bool {
        !self.is_alone() && self.guests.is_empty()
    }

    /// Cores whose data are here.
    pub fn held(&self) -> CoreSet {
        self.guests.iter().fold(CoreSet::only(self.core), |held, guest| held.with(guest.core))
    }

    /// Takes another core's data in, until `part`.
    pub fn host(&mut self, mut shards: Box<Shards>) {
        debug_assert!(!self.held().contains(shards.core));
        // Whatever is due at this core's time happens before its commands, on all that they see.
        shards.now_ms = self.now_ms;
        shards.listeners.clock_ms = self.listeners.clock_ms;
        self.has_bans |= shards.has_bans;
        if self.has_bans {
            // Its upkeep takes that back.
            self.use_fences();
        }
        shards.flush_if_due();
        self.guests.push(Guest { core: shards.core, shards });
    }

    /// Hands all guests out, to be given back.
    pub fn part(&mut self) -> impl Iterator<Item = (CoreId, Box<Shards>)> + use<> {
        self.gather_journals();
        std::mem::take(&mut self.guests).into_iter().map(|guest| (guest.core, guest.shards))
    }

    /// Runs `each` on the data of every core that is here.
    pub(super) fn on_held(&mut self, mut each: impl FnMut(&mut Shards)) {
        self.guests.iter_mut().for_each(|guest| each(&mut guest.shards));
        each(self);
    }

    /// Runs `each` on the data of `cores`, which are here, in their order. Each sees only what is its own.
    pub fn of_each<T>(&mut self, cores: CoreSet, each: impl Fn(&mut Shards) -> T) -> Vec<T> {
        let mut guests = std::mem::take(&mut self.guests);
        let answers = cores.iter().filter_map(|core| match guests.iter_mut().find(|guest| guest.core == core) {
            Some(guest) => Some(each(&mut guest.shards)),
            None => (core == self.core).then(|| each(self)),
        });
        let answers = answers.collect();
        self.guests = guests;
        answers
    }

    /// Leaves a note for the owner of a key that a command has used here; false if that is this core.
    pub fn note_borrowed_use(&mut self, slot: u16, keyspace: Keyspace, key: &[u8]) -> bool {
        let owner = self.owner(slot);
        let guest = self.guests.iter_mut().find(|guest| guest.core == owner);
        guest.is_some_and(|guest| {
            guest.shards.borrowed_uses.push(BorrowedUse { keyspace, key: key.into() });
            true
        })
    }

    /// Takes the notes that other cores have left.
    pub fn take_borrowed_uses(&mut self) -> Vec<BorrowedUse> {
        std::mem::take(&mut self.borrowed_uses)
    }

    /// Where the shard of `slot` is: here, or with a guest.
    #[inline]
    pub(super) fn holder(&self, slot: u16) -> &Shards {
        if self.guests.is_empty() { self } else { self.guest_or_self(slot) }
    }

    #[cold]
    fn guest_or_self(&self, slot: u16) -> &Shards {
        let owner = self.owner(slot);
        self.guests.iter().find(|guest| guest.core == owner).map_or(self, |guest| &guest.shards)
    }

    /// As `holder`, to change it.
    #[inline]
    pub(super) fn holder_mut(&mut self, slot: u16) -> &mut Shards {
        if self.guests.is_empty() {
            return self;
        }
        let owner = self.owner(slot);
        match self.guests.iter().position(|guest| guest.core == owner) {
            Some(guest) => &mut self.guests[guest].shards,
            None => self,
        }
    }

    #[inline]
    pub(super) fn shard(&self, slot: u16) -> &Shard {
        let holder = self.holder(slot);
        debug_assert!(holder.owner(slot) == holder.core, "only keys whose shards are here are asked for");
        &holder.shards[holder.index_of(slot)]
    }

    #[inline]
    pub(super) fn shard_mut(&mut self, slot: u16) -> &mut Shard {
        let holder = self.holder_mut(slot);
        debug_assert!(holder.owner(slot) == holder.core, "only keys whose shards are here are asked for");
        let index = holder.index_of(slot);
        &mut holder.shards[index]
    }
}
