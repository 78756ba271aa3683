//! A hierarchical timer wheel that schedules the checks of items with a TTL.
//!
//! A timer is eight bytes and refers to items by keyspace, slot and hash, not by location. It thus stays valid when a
//! record moves, and a stale timer simply matches nothing.
//!
//! ```text
//!   level      list covers     lists    reaches
//!   near       8 ms (a tick)   512      this span of 2.048 s and the next
//!   upper 0    2.048 s         128      this span of 131 s and the next
//!   upper 1    131 s           128      this span of 2.3 h and the next
//!   upper 2    2.3 h           128      this span of 6.2 d and the next
//!   upper 3    6.2 d           128      this span of 398 d and the next
//!   beyond     -               1        everything later
//! ```
//!
//! Each level also covers the span after the current one. The timers of that next span can therefore cascade (move down
//! a level) at any time during the current span, so the work is spread out and forced only at the span's end.
//!
//! Invariants
//! - Every record with a TTL has a timer that fires at or before its expiry time, unless that is deferred.
//! - A timer that was taken out is set again for the item's expiry time, or dropped if there is none.
//! - Before time enters a span, every timer of that span is in a near list or in the level that covers it.
//!
//! Absent on purpose: expiry times in timers. Only the record has the time, so extending a TTL does not touch the
//! wheel.

mod list;

use crate::allocation::allocated_size;
use list::{CHUNK_BYTES, List};

/// The wheel's resolution in milliseconds. In this module, "tick" means this interval, not an event loop iteration.
const TICK_MS: u64 = 8;
const NEAR_LISTS: usize = 512;
const NEAR_SPAN_BITS: u32 = 8;
const UPPER_LEVELS: usize = 4;
const UPPER_LISTS: usize = 128;
const UPPER_SPAN_BITS: u32 = 6;

/// One timer, which stands for all items with a TTL that have this keyspace, slot and hash.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) struct Timer(u64);

impl Timer {
    const SLOT_SHIFT: u32 = 32;
    const SLOT_BITS: u32 = 14;
    const KEYSPACE_SHIFT: u32 = Timer::SLOT_SHIFT + Timer::SLOT_BITS;

    pub(crate) fn new(keyspace: u16, slot: u16, hash_high: u32) -> Timer {
        debug_assert!(slot < 1 << Timer::SLOT_BITS);
        Timer(
            (u64::from(keyspace) << Timer::KEYSPACE_SHIFT)
                | (u64::from(slot) << Timer::SLOT_SHIFT)
                | u64::from(hash_high),
        )
    }

    pub(crate) fn keyspace(self) -> u16 {
        (self.0 >> Timer::KEYSPACE_SHIFT) as u16
    }

    pub(crate) fn slot(self) -> u16 {
        (self.0 >> Timer::SLOT_SHIFT) as u16 & ((1 << Timer::SLOT_BITS) - 1)
    }

    pub(crate) fn hash_high(self) -> u32 {
        self.0 as u32
    }
}

/// Identifies a list of the wheel.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum ListId {
    Near(usize),
    Upper(usize, usize),
    Beyond,
}

/// The lists, allocated when the first timer is set.
struct Lists {
    near: [List; NEAR_LISTS],
    upper: [[List; UPPER_LISTS]; UPPER_LEVELS],
}

/// The timers of one store.
#[derive(Default)]
pub(crate) struct Wheel {
    lists: Option<Box<Lists>>,
    /// One bit per near list that is not empty.
    near_filled: [u64; NEAR_LISTS / 64],
    /// The number of timers in the near lists and in each upper level.
    near_len: usize,
    upper_len: [usize; UPPER_LEVELS],
    beyond: List,
    /// The former `beyond` list, rescanned when time enters a new span of 398 days.
    beyond_due: List,
    beyond_len: usize,
    /// The state of a purge: the next list to scan, and the remainder of the current one.
    purge_next: Option<usize>,
    purging: List,
    purging_len: usize,
    /// The tick whose near list is being emptied; all earlier ones are empty.
    current: u64,
    chunks: usize,
}

impl Wheel {
    /// The number of timers.
    pub(crate) fn len(&self) -> usize {
        self.near_len + self.upper_len.iter().sum::<usize>() + self.beyond_len + self.purging_len
    }

    /// Bytes allocated.
    pub(crate) fn bytes(&self) -> usize {
        self.chunks * CHUNK_BYTES + if self.lists.is_some() { allocated_size(size_of::<Lists>()) } else { 0 }
    }

    /// Sets a timer that fires at `expiry_ms` or slightly later. An empty wheel starts at `now_ms`.
    /// Returns when the wheel first has to handle the timer, in Unix milliseconds.
    pub(crate) fn set(&mut self, timer: Timer, expiry_ms: u64, now_ms: u64) -> u64 {
        if self.len() == 0 {
            self.current = now_ms / TICK_MS;
        }
        let list_id = self.list_of(expiry_ms);
        self.push(list_id, timer);
        self.due_ms(list_id, expiry_ms.div_ceil(TICK_MS).max(self.current))
    }

    /// Takes a timer that is due at `now_ms` or must cascade before time can advance.
    pub(crate) fn pop_due(&mut self, now_ms: u64) -> Option<Timer> {
        let now = now_ms / TICK_MS;
        if self.len() == 0 {
            self.current = self.current.max(now);
            return None;
        }
        if now + (NEAR_LISTS as u64) < self.current {
            // The clock went backwards. Some timers will now fire early, which is harmless: the caller sets them again.
            self.current = now;
        }
        while self.current <= now {
            if let Some(timer) = self.pop(ListId::Near(self.current as usize % NEAR_LISTS)) {
                return Some(timer);
            }
            if self.current == now {
                return None;
            }
            let next = self.next_stop().min(now);
            if next >> NEAR_SPAN_BITS != self.current >> NEAR_SPAN_BITS {
                if let Some(timer) = self.cascade() {
                    return Some(timer);
                }
                self.enter_span(next);
            }
            self.current = next;
        }
        None
    }

    /// Takes a timer from the next span of some level, for the caller to set again at a lower level.
    pub(crate) fn cascade(&mut self) -> Option<Timer> {
        if self.beyond_len > 0
            && let Some((timer, is_used_up)) = self.beyond_due.pop()
        {
            self.chunks -= usize::from(is_used_up);
            self.beyond_len -= 1;
            return Some(Timer(timer));
        }
        (0..UPPER_LEVELS).rev().find_map(|level| {
            if self.upper_len[level] == 0 {
                return None;
            }
            let next_unit = (self.current >> upper_shift(level)) + 1;
            self.pop(ListId::Upper(level, next_unit as usize % UPPER_LISTS))
        })
    }

    /// Whether `pop_due` may return a timer at `now_ms`.
    pub(crate) fn is_behind(&self, now_ms: u64) -> bool {
        let now = now_ms / TICK_MS;
        self.len() > 0 && (self.current < now || (self.current == now && self.is_near_filled(now)))
    }

    /// Whether `cascade` has something to move.
    pub(crate) fn has_cascade(&self) -> bool {
        let Some(lists) = &self.lists else { return false };
        !self.beyond_due.is_empty()
            || (0..UPPER_LEVELS).any(|level| {
                let next_unit = (self.current >> upper_shift(level)) + 1;
                !lists.upper[level][next_unit as usize % UPPER_LISTS].is_empty()
            })
    }

    /// When `pop_due` or `cascade` is next due, in Unix milliseconds; `None` if there are no timers.
    pub(crate) fn next_ms(&self) -> Option<u64> {
        if self.has_cascade() {
            return Some(self.current * TICK_MS);
        }
        self.nearest().map(|(list_id, start)| self.due_ms(list_id, start))
    }

    /// When the list that covers `tick` has to be handled.
    fn due_ms(&self, list_id: ListId, tick: u64) -> u64 {
        TICK_MS
            * match list_id {
                ListId::Near(_) => tick,
                // An upper list must start cascading one list interval before its own start time.
                ListId::Upper(level, _) => {
                    ((tick >> upper_shift(level)).saturating_sub(1) << upper_shift(level)).max(self.current)
                }
                ListId::Beyond => ((self.current >> BEYOND_SHIFT) + 1) << BEYOND_SHIFT,
            }
    }

    /// The start tick of the earliest non-empty list.
    pub(crate) fn nearest_tick(&self) -> Option<u64> {
        self.nearest().map(|(_, start)| start)
    }

    /// Takes a timer from the earliest non-empty list, and returns it with that list.
    pub(crate) fn pop_nearest(&mut self) -> Option<(Timer, ListId)> {
        let (list_id, _) = self.nearest()?;
        self.pop(list_id).map(|timer| (timer, list_id))
    }

    /// The list in which a timer for this time currently belongs.
    pub(crate) fn list_of(&self, expiry_ms: u64) -> ListId {
        let tick = expiry_ms.div_ceil(TICK_MS).max(self.current);
        let spans_ahead = |shift: u32| (tick >> shift) - (self.current >> shift);
        if spans_ahead(NEAR_SPAN_BITS) <= 1 {
            return ListId::Near(tick as usize % NEAR_LISTS);
        }
        let level = (0..UPPER_LEVELS).find(|level| spans_ahead(upper_shift(*level) + UPPER_SPAN_BITS) <= 1);
        level.map_or(ListId::Beyond, |level| ListId::Upper(level, (tick >> upper_shift(level)) as usize % UPPER_LISTS))
    }

    /// Whether a purge is running.
    pub(crate) fn is_purging(&self) -> bool {
        self.purge_next.is_some()
    }

    /// Starts a scan of all lists for stale timers.
    pub(crate) fn begin_purge(&mut self) {
        self.purge_next = Some(0);
    }

    /// Takes up to `count_max` timers, sorted and deduplicated; the caller sets the needed ones again. The purge is
    /// done when `is_purging` turns false.
    pub(crate) fn purge(&mut self, count_max: usize) -> Vec<Timer> {
        let mut timers = Vec::new();
        // Terminates: each iteration takes a timer or moves to the next list.
        while timers.len() < count_max {
            if let Some((timer, is_used_up)) = self.purging.pop() {
                self.chunks -= usize::from(is_used_up);
                self.purging_len -= 1;
                timers.push(Timer(timer));
            } else if !self.detach_next() {
                break;
            }
        }
        timers.sort_unstable();
        timers.dedup();
        timers
    }

    /// Frees up to `count_max` chunks of a discarded wheel. Returns true while there are more.
    pub(crate) fn dismantle(&mut self, count_max: usize) -> bool {
        let mut left = count_max;
        let upper = self.lists.as_mut().map(|lists| (&mut lists.near, &mut lists.upper));
        let lists = upper.into_iter().flat_map(|(near, upper)| near.iter_mut().chain(upper.iter_mut().flatten()));
        for list in lists.chain([&mut self.beyond, &mut self.beyond_due, &mut self.purging]) {
            left -= list.drop_chunks(left);
        }
        self.chunks -= count_max - left;
        left == 0
    }

    /// All timers.
    #[cfg(test)]
    pub(crate) fn timers(&self) -> Vec<Timer> {
        let lists = self.lists.iter().flat_map(|lists| lists.near.iter().chain(lists.upper.iter().flatten()));
        let all = lists.chain([&self.beyond, &self.beyond_due, &self.purging]);
        all.flat_map(List::iter).map(Timer).collect()
    }

    fn push(&mut self, list_id: ListId, timer: Timer) {
        let lists = self.lists.get_or_insert_with(Lists::new);
        let is_new_chunk = match list_id {
            ListId::Near(index) => {
                self.near_len += 1;
                self.near_filled[index / 64] |= 1 << (index % 64);
                lists.near[index].push(timer.0)
            }
            ListId::Upper(level, index) => {
                self.upper_len[level] += 1;
                lists.upper[level][index].push(timer.0)
            }
            ListId::Beyond => {
                self.beyond_len += 1;
                self.beyond.push(timer.0)
            }
        };
        self.chunks += usize::from(is_new_chunk);
    }

    fn pop(&mut self, list_id: ListId) -> Option<Timer> {
        let lists = self.lists.as_mut()?;
        let (timer, is_used_up) = match list_id {
            ListId::Near(index) => {
                let popped = lists.near[index].pop()?;
                self.near_len -= 1;
                if lists.near[index].is_empty() {
                    self.near_filled[index / 64] &= !(1 << (index % 64));
                }
                popped
            }
            ListId::Upper(level, index) => {
                let popped = lists.upper[level][index].pop()?;
                self.upper_len[level] -= 1;
                popped
            }
            ListId::Beyond => {
                let popped = self.beyond.pop().or_else(|| self.beyond_due.pop())?;
                self.beyond_len -= 1;
                popped
            }
        };
        self.chunks -= usize::from(is_used_up);
        Some(Timer(timer))
    }

    /// The next tick that may need work: the next non-empty near list in this span, or the end of the span. If all near
    /// lists are empty, skips ahead to the next list boundary of the lowest level that has timers.
    fn next_stop(&self) -> u64 {
        let end_of_span = |shift: u32| ((self.current >> shift) + 1) << shift;
        if self.near_len > 0 {
            let end = end_of_span(NEAR_SPAN_BITS);
            return (self.current + 1..end).find(|tick| self.is_near_filled(*tick)).unwrap_or(end);
        }
        let lowest = (0..UPPER_LEVELS).find(|level| self.upper_len[*level] > 0);
        end_of_span(lowest.map_or(BEYOND_SHIFT, upper_shift))
    }

    fn is_near_filled(&self, tick: u64) -> bool {
        let index = tick as usize % NEAR_LISTS;
        self.near_filled[index / 64] & (1 << (index % 64)) != 0
    }

    /// Handles time moving from the span of `current` into that of `next`.
    fn enter_span(&mut self, next: u64) {
        if next >> BEYOND_SHIFT != self.current >> BEYOND_SHIFT && self.beyond_due.is_empty() {
            self.beyond_due = std::mem::take(&mut self.beyond);
        }
    }

    /// The earliest non-empty list and its start tick.
    fn nearest(&self) -> Option<(ListId, u64)> {
        let lists = self.lists.as_ref()?;
        if self.near_len > 0 {
            let mut ticks = self.current..((self.current >> NEAR_SPAN_BITS) + 2) << NEAR_SPAN_BITS;
            if let Some(tick) = ticks.find(|tick| self.is_near_filled(*tick)) {
                return Some((ListId::Near(tick as usize % NEAR_LISTS), tick));
            }
        }
        for level in (0..UPPER_LEVELS).filter(|level| self.upper_len[*level] > 0) {
            let unit = self.current >> upper_shift(level);
            let filled = (unit..unit + UPPER_LISTS as u64)
                .find(|unit| !lists.upper[level][*unit as usize % UPPER_LISTS].is_empty());
            if let Some(unit) = filled {
                return Some((ListId::Upper(level, unit as usize % UPPER_LISTS), unit << upper_shift(level)));
            }
        }
        (self.beyond_len > 0).then_some((ListId::Beyond, u64::MAX >> NEAR_SPAN_BITS))
    }

    /// Detaches the next list to purge. Returns false at the end.
    fn detach_next(&mut self) -> bool {
        let (Some(next), Some(lists)) = (self.purge_next, self.lists.as_mut()) else {
            self.purge_next = None;
            return false;
        };
        self.purge_next = Some(next + 1);
        let before = self.near_len + self.upper_len.iter().sum::<usize>() + self.beyond_len;
        if next < NEAR_LISTS {
            self.purging = std::mem::take(&mut lists.near[next]);
            self.near_filled[next / 64] &= !(1 << (next % 64));
            self.near_len -= self.purging.len();
        } else if next < NEAR_LISTS + UPPER_LEVELS * UPPER_LISTS {
            let (level, index) = ((next - NEAR_LISTS) / UPPER_LISTS, (next - NEAR_LISTS) % UPPER_LISTS);
            self.purging = std::mem::take(&mut lists.upper[level][index]);
            self.upper_len[level] -= self.purging.len();
        } else if next == NEAR_LISTS + UPPER_LEVELS * UPPER_LISTS {
            self.purging = std::mem::take(&mut self.beyond);
            self.beyond_len -= self.purging.len();
        } else {
            self.purge_next = None;
            return false;
        }
        self.purging_len = before - (self.near_len + self.upper_len.iter().sum::<usize>() + self.beyond_len);
        true
    }
}

/// The base-2 logarithm of the number of ticks that one list of this upper level covers.
const fn upper_shift(level: usize) -> u32 {
    NEAR_SPAN_BITS + level as u32 * UPPER_SPAN_BITS
}

/// The base-2 logarithm of the number of ticks between two scans of the `beyond` list.
const BEYOND_SHIFT: u32 = upper_shift(UPPER_LEVELS);

impl Lists {
    fn new() -> Box<Lists> {
        Box::new(Lists {
            near: [const { List::EMPTY }; NEAR_LISTS],
            upper: [const { [const { List::EMPTY }; UPPER_LISTS] }; UPPER_LEVELS],
        })
    }
}
