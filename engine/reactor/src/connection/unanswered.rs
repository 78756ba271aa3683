//! When a connection's unanswered requests arrived, for their response times.
//!
//! Requests that were served in one tick form a *group*, which is answered when its last reply is complete.
//!
//! Invariant: each request that has been parsed is in one group, and each group is taken once.

use std::collections::VecDeque;

use crate::connection::replies::{Replies, SlotNumber};

/// With this many groups, later requests join the newest one.
const GROUPS_MAX: usize = 16;

/// Requests that arrived evenly spread over a period, the last one at its end. Times are monotonic microseconds.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Group {
    /// How many.
    pub count: u32,
    /// The start and the end of the period.
    pub arrived_us: [u64; 2],
}

/// The groups of one connection.
#[derive(Debug, Default)]
pub struct Unanswered {
    /// It ends with the connection's last reply. The parser counts each request here.
    pub newest: Group,
    /// Oldest first, each with the slot after its replies.
    earlier: VecDeque<(Group, SlotNumber)>,
}

impl Unanswered {
    /// Call before parsing requests that arrived in this period. `is_same_tick`: the newest group may not have run yet.
    #[inline(always)]
    pub fn begin<J>(&mut self, arrived_us: [u64; 2], replies: &Replies<J>, is_same_tick: bool) {
        if self.newest.count == 0 {
            self.newest.arrived_us = arrived_us;
        } else {
            self.begin_next(arrived_us, replies.end(), is_same_tick);
        }
    }

    #[inline(never)]
    fn begin_next(&mut self, arrived_us: [u64; 2], end: SlotNumber, is_same_tick: bool) {
        if is_same_tick || self.earlier.len() == GROUPS_MAX {
            return self.extend_to(arrived_us[1]);
        }
        self.earlier.push_back((std::mem::replace(&mut self.newest, Group { count: 0, arrived_us }), end));
    }

    /// Notes that the last request of the newest group arrived at this time.
    pub fn extend_to(&mut self, last_us: u64) {
        self.newest.arrived_us[1] = self.newest.arrived_us[1].max(last_us);
    }

    /// Makes all groups wait for all replies, because the front job has been replaced by later slots.
    pub fn await_all<J>(&mut self, replies: &Replies<J>) {
        self.earlier.iter_mut().for_each(|(_, end)| *end = replies.end());
    }

    /// Passes on every group.
    #[inline(always)]
    pub fn take_all(&mut self, mut take: impl FnMut(Group)) {
        while let Some((group, _)) = self.earlier.pop_front() {
            take(group);
        }
        take(self.newest);
        self.newest.count = 0;
    }

    /// Passes on the groups whose replies are complete.
    pub fn take_answered<J>(&mut self, replies: &Replies<J>, mut take: impl FnMut(Group)) {
        if !replies.is_waiting() {
            return self.take_all(take);
        }
        while let Some((group, _)) = self.earlier.pop_front_if(|(_, end)| replies.has_reached(*end)) {
            take(group);
        }
    }

    /// Allocated bytes.
    #[inline]
    pub fn held_bytes(&self) -> usize {
        self.earlier.capacity() * size_of::<(Group, SlotNumber)>()
    }

    /// Frees unused memory.
    pub fn shrink(&mut self) {
        self.earlier.shrink_to_fit();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Each tick's two requests wait for other cores, so the connection always has some that are unanswered.
    #[test]
    fn each_group_is_taken_once_when_its_last_reply_has_arrived() {
        let (mut unanswered, mut replies, mut slots) = (Unanswered::default(), Replies::<()>::default(), Vec::new());
        for tick in 0..GROUPS_MAX as u64 + 3 {
            unanswered.begin([tick; 2], &replies, false);
            unanswered.newest.count += 2;
            slots.extend([replies.reserve(false), replies.reserve(false)]);
        }
        let mut taken = Vec::new();
        for (delivered, slot) in (1..).zip(slots) {
            replies.deliver(slot, b"+OK\r\n", std::iter::empty());
            unanswered.take_answered(&replies, |group| taken.push((delivered, group.count, group.arrived_us)));
        }
        let groups = (0..GROUPS_MAX as u64).map(|tick| (2 * tick + 2, 2, [tick; 2]));
        assert_eq!(taken, Vec::from_iter(groups.chain([(38, 6, [16, 18])])));
    }
}
