//! Field timers: wake-ups for collections whose elements have their own TTLs.
//!
//! Like an expiry timer, a field timer refers to items by keyspace, slot and hash. When it fires, each matching item is
//! asked for its next due time. Due items are returned to the caller, and the timer is set again for the rest.
//!
//! Absent on purpose: removing the elements. The caller does that and sets the next timer.

use item::{Key, KeyPlace, Keyspace};

use super::{Item, Store};
use crate::memory::Memory;
use crate::wheel::{Timer, Wheel};

/// Stale timers are not purged until the wheel holds more than this many timers.
const PURGE_MIN: usize = 1024;

/// The field timers of one store.
#[derive(Default)]
pub(super) struct FieldTimers {
    pub wheel: Wheel,
    /// The number of timers above which the next purge of stale ones begins.
    purge_at: usize,
}

/// An item whose field timer is due.
#[derive(Debug)]
pub struct Due {
    /// Its database.
    pub keyspace: Keyspace,
    /// Its key.
    pub key: Box<[u8]>,
}

impl Store {
    /// Makes `poll_field_timers` return an item at `at_ms` or slightly later.
    pub fn set_field_timer(&mut self, memory: &mut Memory, keyspace: Keyspace, place: KeyPlace, at_ms: u64) {
        self.arm_field_timer(memory, Timer::new(keyspace.0, place.slot, place.hash_high()), at_ms);
    }

    /// Handles up to `count_max` timers and appends the due items to `due`. `time_of` gives an item's next due time.
    /// Returns true if more are due.
    pub fn poll_field_timers(
        &mut self,
        memory: &mut Memory,
        now_ms: u64,
        count_max: usize,
        time_of: impl Fn(&Item<'_>) -> Option<u64>,
        due: &mut Vec<Due>,
    ) -> bool {
        if self.field_timers.wheel.len() == 0 {
            return false;
        }
        for _ in 0..count_max {
            let timer = self.change_field_timers(memory, |wheel, _| wheel.pop_due(now_ms).or_else(|| wheel.cascade()));
            let Some(timer) = timer else { break };
            self.fire_field_timer(memory, timer, now_ms, &time_of, due);
        }
        self.purge_field_timers(memory, now_ms, count_max, &time_of, due);
        let wheel = &self.field_timers.wheel;
        wheel.is_purging() || wheel.is_behind(now_ms) || wheel.has_cascade()
    }

    /// When `poll_field_timers` is next due, in Unix milliseconds.
    pub(super) fn next_field_timer_ms(&self) -> Option<u64> {
        if self.field_timers.wheel.is_purging() { Some(0) } else { self.field_timers.wheel.next_ms() }
    }

    fn fire_field_timer(
        &mut self,
        memory: &mut Memory,
        timer: Timer,
        now_ms: u64,
        time_of: &impl Fn(&Item<'_>) -> Option<u64>,
        due: &mut Vec<Due>,
    ) {
        let mut next = None;
        self.each_matched(timer, |key, item| match time_of(item) {
            Some(at_ms) if at_ms <= now_ms => due.push(Due { keyspace: key.keyspace, key: key.bytes.into() }),
            Some(at_ms) => next = Some(next.map_or(at_ms, |next: u64| next.min(at_ms))),
            None => {}
        });
        if let Some(at_ms) = next {
            self.arm_field_timer(memory, timer, at_ms);
        }
    }

    /// Visits the items that a timer matches.
    fn each_matched(&self, timer: Timer, mut each: impl FnMut(&Key<'_>, &Item<'_>)) {
        let local = usize::from(timer.slot().wrapping_sub(self.slots.start));
        let keyspace = Keyspace(timer.keyspace());
        let slot = self.keyspaces.get(usize::from(keyspace.0)).and_then(|index| index.slots.get(local));
        let Some(slot) = slot else { return };
        slot.table(timer.hash_high()).find(&self.lines, timer.hash_high(), |entry| {
            if let Some(item) = self.item(entry).filter(|item| item.record.hash_high() == timer.hash_high()) {
                let place = KeyPlace { slot: timer.slot(), hash: u64::from(timer.hash_high()) << 32 };
                each(&Key { keyspace, place, bytes: item.record.key() }, &item);
            }
            false
        });
    }

    /// One step of the purge that drops timers without items, and duplicates within a list.
    fn purge_field_timers(
        &mut self,
        memory: &mut Memory,
        now_ms: u64,
        count_max: usize,
        time_of: &impl Fn(&Item<'_>) -> Option<u64>,
        due: &mut Vec<Due>,
    ) {
        let FieldTimers { wheel, purge_at } = &mut self.field_timers;
        if !wheel.is_purging() {
            if wheel.len() <= PURGE_MIN.max(*purge_at) {
                return;
            }
            wheel.begin_purge();
        }
        for timer in self.change_field_timers(memory, |wheel, _| wheel.purge(count_max)) {
            self.fire_field_timer(memory, timer, now_ms, time_of, due);
        }
        let FieldTimers { wheel, purge_at } = &mut self.field_timers;
        if !wheel.is_purging() {
            *purge_at = wheel.len() * 2;
        }
    }

    fn arm_field_timer(&mut self, memory: &mut Memory, timer: Timer, at_ms: u64) {
        let due_ms = self.change_field_timers(memory, |wheel, now_ms| wheel.set(timer, at_ms, now_ms));
        memory.agenda.add(due_ms);
    }

    /// Modifies the wheel and charges its allocations.
    fn change_field_timers<R>(&mut self, memory: &mut Memory, change: impl FnOnce(&mut Wheel, u64) -> R) -> R {
        let before = self.field_timers.wheel.bytes() as u64;
        let result = change(&mut self.field_timers.wheel, memory.now_ms());
        memory.account.wheel_bytes = memory.account.wheel_bytes + self.field_timers.wheel.bytes() as u64 - before;
        result
    }
}
