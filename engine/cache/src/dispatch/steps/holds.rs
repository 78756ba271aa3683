//! Holds back the writes to the keys of a command that runs in steps, so that its result is still valid at the end.
//!
//! A write waits on its client's core, before it has a place in the order of all cores, as it does for CLIENT PAUSE.
//!
//! Invariants
//! - Overlapping commands cannot starve writes. Once a hold has kept a write waiting, new holds on its keys take effect
//!   only after it has ended and the writes have had a *turn*.
//! - A command waits for its hold only if older commands delay it, so no two wait for each other.
//!
//! Absent on purpose: completeness. Expiry, a flush or a script's undeclared key can still change a source. The command
//! notices that, and starts again.

use std::cell::Cell;
use std::sync::{Arc, Weak};

use hashbrown::HashSet;
use interface::spec::Command;
use item::KEY_BYTES_MAX;
use protocol::Request;

use super::long::keys_of;
use crate::dispatch::prepared::Lookup;
use crate::dispatch::{Cache, Context};
use crate::wait::{self, Wait, WaitReason};

/// A turn lasts for this fraction of the time that the writes have waited: at least a tick, and at most `TURN_US_MAX`.
const TURN_DIVISOR: u64 = 4;
const TURN_US_MAX: u64 = 50_000;

/// The prefix and the suffix of keys that a command may read.
pub(super) type HeldPattern = [Box<[u8]>; 2];

/// A command's holds last as long as this.
#[derive(Default)]
pub(super) struct Holder {
    /// Each core on which an older command delays the hold has a clone.
    delay: Arc<()>,
    /// The ID of the command's client.
    pub client_id: u64,
}

impl Holder {
    pub fn new(client_id: u64) -> Holder {
        Holder { delay: Arc::default(), client_id }
    }

    /// True if writes would invalidate what the command computes now.
    pub fn must_wait(&self) -> bool {
        Arc::strong_count(&self.delay) > 1
    }
}

/// The keys of one command.
#[derive(Clone)]
pub(super) struct Hold {
    holder: Weak<Holder>,
    began_us: u64,
    names: Arc<HashSet<Box<[u8]>>>,
    patterns: Arc<[HeldPattern]>,
}

impl Hold {
    pub fn new<'n>(
        holder: &Arc<Holder>,
        began_us: u64,
        names: impl Iterator<Item = &'n [u8]>,
        patterns: Vec<HeldPattern>,
    ) -> Hold {
        let names = Arc::new(names.map(Box::from).collect());
        Hold { holder: Arc::downgrade(holder), began_us, names, patterns: patterns.into() }
    }

    pub fn add_to(&self, cache: &mut Cache) {
        cache.long_commands.holds.add(self.clone());
        cache.set_hold(WaitReason::Key, Some(Wait::new(WaitReason::Key)));
    }

    /// For a name, any argument counts, since a script may take its keys from those. So it does for a pattern if the
    /// command is not known.
    fn covers(&self, command: Option<Command>, request: Request<'_>) -> bool {
        let args = || request.args().iter().skip(1).map(|arg| arg.bytes()).filter(|arg| arg.len() <= KEY_BYTES_MAX);
        let matches =
            |key: &[u8]| self.patterns.iter().any(|[start, end]| key.starts_with(start) && key.ends_with(end));
        args().any(|arg| self.names.contains(arg))
            || !self.patterns.is_empty()
                && command.map_or_else(|| args().any(matches), |command| keys_of(command, request).any(matches))
    }

    fn may_overlap(&self, other: &Hold) -> bool {
        !(self.patterns.is_empty() && other.patterns.is_empty() && self.names.is_disjoint(&other.names))
    }

    fn has_ended(&self) -> bool {
        self.holder.strong_count() == 0
    }
}

/// The holds of one core. Times are in monotonic microseconds.
#[derive(Default)]
pub(super) struct Holds {
    /// Those that have not taken effect, with `Holder::delay` if their command has to wait.
    added: Vec<(Hold, Option<Arc<()>>)>,
    /// Each with the time since which a write has waited for it.
    active: Vec<(Hold, Cell<Option<u64>>)>,
    /// Ended holds, with the end of their writes' turn.
    turns: Vec<(Hold, u64)>,
}

impl Holds {
    /// The holds that keep `hold` from taking effect.
    fn delaying(&self, hold: &Hold) -> impl Iterator<Item = &Hold> {
        let awaited = self.active.iter().filter_map(|(hold, since_us)| since_us.get().map(|_| hold));
        awaited.chain(self.turns.iter().map(|(hold, _)| hold)).filter(move |other| other.may_overlap(hold))
    }

    fn add(&mut self, hold: Hold) {
        let must_wait = self.delaying(&hold).any(|other| other.began_us < hold.began_us);
        let delay = hold.holder.upgrade().filter(|_| must_wait).map(|holder| Arc::clone(&holder.delay));
        self.added.push((hold, delay));
    }

    fn holds_back(&self, command: Option<Command>, request: Request<'_>, now_us: u64) -> Option<Wait> {
        let covering = self.active.iter().filter(|(hold, _)| hold.covers(command, request));
        let (hold, _) = covering.inspect(|(_, since_us)| since_us.set(since_us.get().or(Some(now_us)))).last()?;
        Some(Wait::new(WaitReason::Key).held_by(hold.holder.upgrade().map(|it| wait::Holder::Client(it.client_id))))
    }

    /// Returns true if a hold has ended.
    fn remove_ended(&mut self, now_us: u64) -> bool {
        let before = self.active.len() + self.added.len();
        for (hold, since_us) in self.active.extract_if(.., |(hold, _)| hold.has_ended()) {
            let turn_us = since_us.get().map(|us| TURN_US_MAX.min(now_us.saturating_sub(us) / TURN_DIVISOR));
            self.turns.extend(turn_us.map(|turn_us| (hold, now_us + turn_us)));
        }
        self.added.retain(|(hold, _)| !hold.has_ended());
        self.active.len() + self.added.len() < before
    }

    fn activate(&mut self, now_us: u64) {
        for (hold, _delay) in std::mem::take(&mut self.added) {
            if self.delaying(&hold).next().is_some() {
                self.add(hold);
            } else {
                self.active.push((hold, Cell::new(None)));
            }
        }
        self.turns.retain(|(_, until_us)| now_us < *until_us);
    }

    fn is_empty(&self) -> bool {
        self.active.is_empty() && self.added.is_empty() && self.turns.is_empty()
    }
}

/// The wait of a write that names a held key.
#[cold]
pub(in crate::dispatch) fn key_wait(cache: &Cache, cx: Context<'_>) -> Option<Wait> {
    cache.waits.hold(WaitReason::Key)?;
    let holds_back =
        |command, request: Request<'_>| cache.long_commands.holds.holds_back(command, request, cache.now.mono_us);
    match cx.prepared.lookup {
        Lookup::Command(Command::EXEC) => cache
            .clients
            .get(cx.client)
            .queued()
            .iter()
            .find_map(|queued| queued.with(|request| holds_back(None, request))),
        Lookup::Command(command) => holds_back(Some(command), cx.request),
        Lookup::Memcache(_) | Lookup::Invalid(_) => holds_back(None, cx.request),
    }
}

/// Call at the start of a tick, while there are holds.
#[cold]
pub(in crate::dispatch) fn refresh_holds(cache: &mut Cache) {
    release_ended(cache);
    cache.long_commands.holds.activate(cache.dataset.now.mono_us);
}

/// Removes the holds of the commands that have ended, and wakes what waits for them.
pub(super) fn release_ended(cache: &mut Cache) {
    if cache.long_commands.holds.remove_ended(cache.dataset.now.mono_us) {
        cache.waits.wake(WaitReason::Key);
    }
    if cache.long_commands.holds.is_empty() {
        cache.set_hold(WaitReason::Key, None);
    }
    if let Some(until_us) = cache.long_commands.holds.turns.iter().map(|(_, until_us)| *until_us).min() {
        cache.waits.wake_at(WaitReason::Key, until_us);
    }
}

#[cfg(test)]
mod tests {
    use protocol::Arg;

    use super::*;

    fn hold(holder: &Arc<Holder>, began_us: u64, name: &str) -> Hold {
        Hold::new(holder, began_us, [name.as_bytes()].into_iter(), Vec::new())
    }

    /// Begins a tick, and returns whether SET waits with the key `a`, and with the key `b`.
    fn tick(holds: &mut Holds, now_us: u64) -> [bool; 2] {
        holds.remove_ended(now_us);
        holds.activate(now_us);
        ["a", "b"].map(|key| {
            let args = ["SET", key, "a value"].map(|word| Arg::new(word.as_bytes()));
            holds.holds_back(Some(Command::SET), Request::new(&args), now_us).is_some()
        })
    }

    #[test]
    fn waiting_writes_have_a_turn_between_overlapping_holds() {
        let (mut holds, [first, older, newer, unrelated]) = <(Holds, [Arc<Holder>; 4])>::default();
        holds.add(hold(&first, 5, "a"));
        assert_eq!(tick(&mut holds, 1000), [true, false]);
        [hold(&older, 4, "a"), hold(&newer, 6, "a"), hold(&unrelated, 7, "b")].into_iter().for_each(|it| holds.add(it));
        assert_eq!(tick(&mut holds, 2000), [true, true]);
        drop(first);
        assert_eq!([5000, 5001, 6000].map(|us| tick(&mut holds, us)), [[false, true]; 3]);
        assert_eq!([&older, &newer, &unrelated].map(|it| it.must_wait()), [false, true, false]);
        assert_eq!(tick(&mut holds, 6001), [true, true]);
        assert!(!newer.must_wait());
    }

    #[test]
    fn a_pattern_holds_keys_and_not_values() {
        let (mut holds, holder) = <(Holds, Arc<Holder>)>::default();
        holds.add(Hold::new(&holder, 0, std::iter::empty(), vec![[b"a"[..].into(), Box::default()]]));
        assert_eq!(tick(&mut holds, 0), [true, false]);
    }
}
