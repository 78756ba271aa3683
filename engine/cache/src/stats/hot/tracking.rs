//! Tracks the CPU time and network bytes per key, between HOTKEYS START and STOP.
//!
//! ```text
//!          START                 STOP, or DURATION is over
//!   none ---------> active ------------------------------> stopped
//!     ^                ^               START                  |
//!     |                 \____________________________________/|
//!     |_______________________________________________________|  RESET
//! ```
//!
//! RESET is rejected while tracking is active.
//!
//! Invariants
//! - While tracking is inactive, requests call nothing here.
//! - A command's cost is divided evenly among its keys.
//! - `sampled <= selected <= all`.
//!
//! As in Redis, keys are identified by name alone, regardless of their database.

use item::{KeyPlace, Keyspace};
use keyspace::{Random, SLOT_COUNT};

use super::sketch::Sketch;
use super::steps;
use super::top::{Name, Top};

/// Cells in a row of each sketch.
const WIDTH: usize = 4096;
const WORD_BITS: usize = u64::BITS as usize;

/// A set of slots.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Slots(Box<[u64; SLOT_COUNT as usize / WORD_BITS]>);

impl Slots {
    /// The empty set.
    pub fn none() -> Slots {
        Slots(Box::new([0; SLOT_COUNT as usize / WORD_BITS]))
    }

    /// Adds a slot, and returns whether it was new.
    pub fn add(&mut self, slot: u16) -> bool {
        let is_new = !self.has(slot);
        self.0[usize::from(slot) / WORD_BITS] |= 1 << (usize::from(slot) % WORD_BITS);
        is_new
    }

    /// Whether the set contains `slot`.
    pub fn has(&self, slot: u16) -> bool {
        self.0[usize::from(slot) / WORD_BITS] >> (usize::from(slot) % WORD_BITS) & 1 == 1
    }

    /// The set as inclusive ranges.
    pub fn ranges(&self) -> Vec<(u16, u16)> {
        let mut ranges: Vec<(u16, u16)> = Vec::new();
        for slot in (0..SLOT_COUNT).filter(|&slot| self.has(slot)) {
            match ranges.last_mut() {
                Some((_, last)) if *last + 1 == slot => *last = slot,
                Some(_) | None => ranges.push((slot, slot)),
            }
        }
        ranges
    }
}

/// The options of HOTKEYS START.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TrackingOptions {
    /// Rank keys by CPU time.
    pub cpu: bool,
    /// Rank keys by network bytes.
    pub net: bool,
    /// The number of keys to list, at most `top::COUNT_MAX`.
    pub count: usize,
    /// Stop automatically after this many milliseconds.
    pub duration_ms: Option<u64>,
    /// Sample one in this many commands; at least 1.
    pub sample_ratio: u32,
    /// Track only keys in these slots; `None` for all.
    pub slots: Option<Slots>,
}

/// The cost of one or more commands.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Cost {
    /// Time, in nanoseconds.
    pub ns: u64,
    /// Bytes of requests and replies.
    pub bytes: u64,
}

impl Cost {
    /// The saturating sum.
    #[must_use]
    pub fn plus(self, other: Cost) -> Cost {
        Cost { ns: self.ns.saturating_add(other.ns), bytes: self.bytes.saturating_add(other.bytes) }
    }
}

/// Resource use since startup, as one core sees it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ResourceUsage {
    /// CPU time of the process in user mode, in microseconds.
    pub cpu_user_us: u64,
    /// CPU time of the process in the kernel, in microseconds.
    pub cpu_system_us: u64,
    /// Bytes that the core received and sent.
    pub net_bytes: u64,
}

impl ResourceUsage {
    /// Merges two cores' values. CPU time is process-wide, so the newer sample wins.
    pub fn merged(self, other: ResourceUsage) -> ResourceUsage {
        ResourceUsage {
            cpu_user_us: self.cpu_user_us.max(other.cpu_user_us),
            cpu_system_us: self.cpu_system_us.max(other.cpu_system_us),
            net_bytes: self.net_bytes + other.net_bytes,
        }
    }

    fn since(self, before: ResourceUsage) -> ResourceUsage {
        ResourceUsage {
            cpu_user_us: self.cpu_user_us.saturating_sub(before.cpu_user_us),
            cpu_system_us: self.cpu_system_us.saturating_sub(before.cpu_system_us),
            net_bytes: self.net_bytes.saturating_sub(before.net_bytes),
        }
    }
}

/// The most expensive keys by one measure.
#[derive(Debug)]
struct Ranking {
    sketch: Sketch,
    top: Top,
}

impl Ranking {
    fn new(count_max: usize) -> Ranking {
        Ranking { sketch: Sketch::new(WIDTH), top: Top::new(count_max) }
    }

    fn note(&mut self, id: u64, weight: u64, key: &[u8]) {
        let estimate = self.sketch.add(id, weight);
        self.top.note(id, weight, estimate, || Name::new(Keyspace::default(), key));
    }
}

/// One tracking session, from HOTKEYS START on.
#[derive(Debug)]
pub struct Tracking {
    /// The options of the session.
    pub options: TrackingOptions,
    /// When the session started, in Unix milliseconds.
    pub started_unix_ms: u64,
    started_us: u64,
    /// The monotonic time in microseconds and the resource use at the stop; `None` while active.
    ended: Option<(u64, ResourceUsage)>,
    /// The resource use at the start.
    counters: ResourceUsage,
    steps: Random,
    /// Commands up to and including the next sampled one.
    until_next: u32,
    by_cpu: Option<Ranking>,
    by_net: Option<Ranking>,
    /// The cost of all commands.
    pub all: Cost,
    /// The cost of commands on selected slots.
    pub selected: Cost,
    /// The cost of the selected commands that were sampled.
    pub sampled: Cost,
}

impl Tracking {
    /// Starts a session.
    pub fn new(options: TrackingOptions, unix_ms: u64, mono_us: u64, counters: ResourceUsage) -> Tracking {
        let ranking = |is_wanted: bool| is_wanted.then(|| Ranking::new(options.count));
        let (by_cpu, by_net) = (ranking(options.cpu), ranking(options.net));
        let mut steps = Random::new(steps::SEED);
        let until_next = steps::next(&mut steps, options.sample_ratio);
        Tracking {
            options,
            started_unix_ms: unix_ms,
            started_us: mono_us,
            ended: None,
            counters,
            steps,
            until_next,
            by_cpu,
            by_net,
            all: Cost::default(),
            selected: Cost::default(),
            sampled: Cost::default(),
        }
    }

    /// Whether the session is still running.
    pub fn is_active(&self) -> bool {
        self.ended.is_none()
    }

    /// Whether the session is still running although its duration has elapsed.
    pub fn is_overdue(&self, mono_us: u64) -> bool {
        let ends_us = |ms: u64| self.started_us.saturating_add(ms.saturating_mul(1000));
        self.is_active() && self.options.duration_ms.is_some_and(|ms| mono_us >= ends_us(ms))
    }

    /// Stops the session and keeps its results.
    pub fn stop(&mut self, mono_us: u64, counters: ResourceUsage) {
        self.ended.get_or_insert((mono_us, counters));
    }

    /// How long the session has run, in milliseconds.
    pub fn duration_ms(&self, mono_us: u64) -> u64 {
        let until_us = self.ended.map_or(mono_us, |(ended_us, _)| ended_us);
        until_us.saturating_sub(self.started_us) / 1000
    }

    /// The resource use during the session.
    pub fn used(&self, counters: ResourceUsage) -> ResourceUsage {
        self.ended.map_or(counters, |(_, at_end)| at_end).since(self.counters)
    }

    /// Counts a command with its keys.
    pub fn note<'k>(&mut self, cost: Cost, keys: impl Iterator<Item = (KeyPlace, &'k [u8])> + Clone) {
        self.all = self.all.plus(cost);
        let slots = self.options.slots.as_ref();
        let is_selected = |place: &KeyPlace| slots.is_none_or(|slots| slots.has(place.slot));
        if slots.is_some() && !keys.clone().any(|(place, _)| is_selected(&place)) {
            return;
        }
        self.selected = self.selected.plus(cost);
        self.until_next -= 1;
        if self.until_next > 0 {
            return;
        }
        self.until_next = steps::next(&mut self.steps, self.options.sample_ratio);
        self.sampled = self.sampled.plus(cost);
        let count = keys.clone().count().max(1) as u64;
        for (place, key) in keys.filter(|(place, _)| is_selected(place)) {
            if let Some(ranking) = &mut self.by_cpu {
                ranking.note(place.hash, cost.ns / count, key);
            }
            if let Some(ranking) = &mut self.by_net {
                ranking.note(place.hash, cost.bytes / count, key);
            }
        }
    }

    /// Heap memory in bytes.
    pub fn held_bytes(&self) -> usize {
        let slots = self.options.slots.as_ref().map_or(0, |_| size_of::<[u64; SLOT_COUNT as usize / WORD_BITS]>());
        let rankings = [&self.by_cpu, &self.by_net].into_iter().flatten();
        size_of::<Tracking>() + slots + rankings.map(|r| r.sketch.held_bytes() + r.top.held_bytes()).sum::<usize>()
    }

    /// The keys with the most CPU time, in nanoseconds; `None` if not requested.
    pub fn by_cpu(&self) -> Option<&Top> {
        self.by_cpu.as_ref().map(|ranking| &ranking.top)
    }

    /// The keys with the most network bytes; `None` if not requested.
    pub fn by_net(&self) -> Option<&Top> {
        self.by_net.as_ref().map(|ranking| &ranking.top)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn options(sample_ratio: u32, slots: Option<Slots>) -> TrackingOptions {
        TrackingOptions { cpu: true, net: false, count: 10, duration_ms: Some(5), sample_ratio, slots }
    }

    fn place(slot: u16) -> KeyPlace {
        KeyPlace { slot, hash: u64::from(slot) << 48 | u64::from(slot) }
    }

    #[test]
    fn slots_are_printed_as_ranges() {
        let check = |slots: &[u16], expected: &[(u16, u16)]| {
            let mut set = Slots::none();
            assert!(slots.iter().all(|&slot| set.add(slot)), "{slots:?}");
            assert_eq!(set.ranges(), expected);
            assert!(!slots.iter().any(|&slot| set.add(slot)), "adding a slot again changes nothing");
        };
        check(&[], &[]);
        check(&[5], &[(5, 5)]);
        check(&[7, 6, 63, 64, 16383, 9], &[(6, 7), (9, 9), (63, 64), (16383, 16383)]);
    }

    #[test]
    fn a_command_is_shared_among_its_keys_of_selected_slots() {
        let mut slots = Slots::none();
        slots.add(1);
        let mut tracking = Tracking::new(options(1, Some(slots)), 0, 0, ResourceUsage::default());
        let cost = Cost { ns: 100, bytes: 10 };
        tracking.note(cost, [(place(1), &b"a"[..]), (place(2), b"b")].into_iter());
        tracking.note(cost, [(place(2), &b"b"[..])].into_iter());
        tracking.note(cost, std::iter::empty());
        let sums = [tracking.all, tracking.selected, tracking.sampled].map(|cost| (cost.ns, cost.bytes));
        assert_eq!(sums, [(300, 30), (100, 10), (100, 10)]);
        let ranked: Vec<_> = tracking.by_cpu().expect("asked for").iter().map(|(_, weight, _)| weight).collect();
        assert_eq!(ranked, [50]);
        assert!(tracking.by_net().is_none());
    }

    #[test]
    fn sampling_follows_the_ratio() {
        let mut tracking = Tracking::new(options(10, None), 0, 0, ResourceUsage::default());
        (0..10_000).for_each(|_| tracking.note(Cost { ns: 1, bytes: 0 }, [(place(1), &b"a"[..])].into_iter()));
        assert_eq!((tracking.all.ns, tracking.selected.ns), (10_000, 10_000));
        assert!((900..1100).contains(&tracking.sampled.ns), "{}", tracking.sampled.ns);
    }

    #[test]
    fn session_is_overdue_after_its_duration() {
        let counters = |us| ResourceUsage { cpu_user_us: us, cpu_system_us: 2 * us, net_bytes: 3 * us };
        let mut tracking = Tracking::new(options(1, None), 0, 1000, counters(10));
        assert_eq!((tracking.is_overdue(5999), tracking.is_overdue(6000)), (false, true));
        assert_eq!((tracking.duration_ms(4000), tracking.used(counters(11))), (3, counters(1)));
        tracking.stop(7000, counters(15));
        tracking.stop(8000, counters(16));
        assert_eq!((tracking.is_overdue(9000), tracking.is_active()), (false, false));
        assert_eq!((tracking.duration_ms(9000), tracking.used(counters(20))), (6, counters(5)));
    }
}
