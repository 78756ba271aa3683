//! Holds back the writes to the keys of a command that runs in steps, so that its result is still valid at the end.
//!
//! A write waits on its client's core, before it has a place in the order of all cores, as it does for CLIENT PAUSE.
//!
//! Invariant: a write waits only for the holds that it has found active. A later hold on the same keys takes effect
//! once those have ended and the write has had a tick to run. So overlapping commands cannot starve it.
//!
//! Absent on purpose: completeness. Expiry, a flush or a script's undeclared key can still change a source. The command
//! notices that, and starts again.

use std::cell::Cell;
use std::sync::{Arc, Weak};

use hashbrown::HashSet;
use item::KEY_BYTES_MAX;
use protocol::Request;

use crate::dispatch::{Cache, Context};
use crate::modes::cache_mode;
use crate::spec::Command;

/// The prefix and the suffix of keys that a command may read.
pub(super) type HeldPattern = [Box<[u8]>; 2];

/// The keys of one command.
#[derive(Clone)]
pub(super) struct Hold {
    /// The hold ends with its command.
    command: Weak<()>,
    names: Arc<HashSet<Box<[u8]>>>,
    patterns: Arc<[HeldPattern]>,
}

/// The holds of one core.
#[derive(Default)]
pub(super) struct Holds {
    /// Each with whether it has kept a write waiting.
    active: Vec<(Hold, Cell<bool>)>,
    added: Vec<Hold>,
    /// Holds whose writes run in the next tick.
    ended: Vec<Hold>,
}

impl Hold {
    pub fn new<'n>(command: &Arc<()>, names: impl Iterator<Item = &'n [u8]>, patterns: Vec<HeldPattern>) -> Hold {
        Hold {
            command: Arc::downgrade(command),
            names: Arc::new(names.map(Box::from).collect()),
            patterns: patterns.into(),
        }
    }

    fn covers(&self, name: &[u8]) -> bool {
        let matches = |[prefix, suffix]: &HeldPattern| name.starts_with(prefix) && name.ends_with(suffix);
        self.names.contains(name) || self.patterns.iter().any(matches)
    }

    fn may_overlap(&self, other: &Hold) -> bool {
        !(self.patterns.is_empty() && other.patterns.is_empty() && self.names.is_disjoint(&other.names))
    }

    fn has_ended(&self) -> bool {
        self.command.strong_count() == 0
    }

    pub fn add_to(&self, cache: &mut Cache) {
        cache.long.holds.added.push(self.clone());
        cache.modes.set(cache_mode::HOLDS_KEYS, true);
    }
}

impl Holds {
    fn holds_back(&self, name: &[u8]) -> bool {
        let covering = self.active.iter().filter(|(hold, _)| hold.covers(name));
        covering.inspect(|(_, has_waiters)| has_waiters.set(true)).count() > 0
    }

    /// Returns true if a hold has ended.
    fn remove_ended(&mut self) -> bool {
        let before = self.active.len() + self.added.len();
        let ended = self.active.extract_if(.., |(hold, _)| hold.has_ended());
        self.ended.extend(ended.filter_map(|(hold, has_waiters)| has_waiters.get().then_some(hold)));
        self.added.retain(|hold| !hold.has_ended());
        self.active.len() + self.added.len() < before
    }

    fn activate(&mut self) {
        for hold in std::mem::take(&mut self.added) {
            let awaited = self.active.iter().filter_map(|(hold, has_waiters)| has_waiters.get().then_some(hold));
            if awaited.chain(&self.ended).any(|earlier| earlier.may_overlap(&hold)) {
                self.added.push(hold);
            } else {
                self.active.push((hold, Cell::new(false)));
            }
        }
        self.ended.clear();
    }

    fn is_empty(&self) -> bool {
        self.active.is_empty() && self.added.is_empty() && self.ended.is_empty()
    }
}

/// True if a write names a held key. Any argument counts, so this needs to know neither the command nor its protocol.
#[cold]
pub(in crate::dispatch) fn is_held(cache: &Cache, cx: Context<'_>) -> bool {
    let names_held_key = |request: Request<'_>| {
        let mut args = request.args().iter().skip(1).map(|arg| arg.bytes()).filter(|arg| arg.len() <= KEY_BYTES_MAX);
        args.any(|arg| cache.long.holds.holds_back(arg))
    };
    match cx.prepared.is(Command::Exec) {
        true => cache.clients.get(cx.client).queued().iter().any(|queued| queued.with(names_held_key)),
        false => names_held_key(cx.request),
    }
}

/// Call at the start of a tick, while there are holds.
#[cold]
pub(in crate::dispatch) fn refresh_holds(cache: &mut Cache) {
    release_ended(cache);
    cache.long.holds.activate();
}

/// Removes the holds of the commands that have ended, and wakes what waits for them.
pub(super) fn release_ended(cache: &mut Cache) {
    cache.wakes += u64::from(cache.long.holds.remove_ended());
    cache.modes.set(cache_mode::HOLDS_KEYS, !cache.long.holds.is_empty());
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_waiting_write_runs_between_overlapping_holds() {
        let (mut holds, [first, second, unrelated]) = (Holds::default(), [(); 3].map(Arc::new));
        let hold = |command, name: &str| Hold::new(command, [name.as_bytes()].into_iter(), Vec::new());
        let next_tick = |holds: &mut Holds| {
            holds.remove_ended();
            holds.activate();
            [b"a", b"b"].map(|name| holds.holds_back(name))
        };
        holds.added.push(hold(&first, "a"));
        assert_eq!(next_tick(&mut holds), [true, false]);
        holds.added.extend([hold(&second, "a"), hold(&unrelated, "b")]);
        assert_eq!(next_tick(&mut holds), [true, true]);
        drop(first);
        assert_eq!([next_tick(&mut holds), next_tick(&mut holds)], [[false, true], [true, true]]);
    }
}
