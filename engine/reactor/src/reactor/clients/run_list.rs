//! The connections that wait for a turn, in three classes.
//!
//! Each class is first in, first out and has a part of the budget in every tick, so none starves. As in FQ-CoDel, a
//! client that sends little does not queue behind those that send much.

use std::collections::VecDeque;

/// A client with more unserved input than this is a heavy sender.
pub const LIGHT_BYTES_MAX: usize = 2 * 1024;

/// The classes, in the order in which a tick serves them.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Class {
    /// The admin port and links between nodes. They all get a turn in every tick.
    Priority,
    /// Clients with little input that have not just had a turn or run an expensive command.
    Light,
    /// All other clients.
    Heavy,
}

impl Class {
    /// Every class, in the order of service.
    pub const ALL: [Class; 3] = [Class::Priority, Class::Light, Class::Heavy];
}

/// A connection that waits for a turn.
#[derive(Clone, Copy, Debug)]
pub struct Turn {
    /// The connection's slot.
    pub index: u32,
    /// When it began to wait, in monotonic microseconds.
    pub since_us: u64,
}

/// The connections with received input that is still to be served.
#[derive(Debug, Default)]
pub struct RunList {
    queues: [VecDeque<Turn>; Class::ALL.len()],
    len: usize,
}

impl RunList {
    /// True if no connection waits.
    #[inline]
    pub fn is_empty(&self) -> bool {
        self.len == 0
    }

    /// The number of waiting connections.
    pub fn len(&self) -> usize {
        self.len
    }

    /// The number of waiting connections of `class`.
    pub fn len_of(&self, class: Class) -> usize {
        self.queues[class as usize].len()
    }

    /// Adds a connection at the end of its class.
    pub fn push(&mut self, class: Class, waiting: Turn) {
        self.queues[class as usize].push_back(waiting);
        self.len += 1;
    }

    /// Removes the connection of `class` that has waited longest.
    pub fn pop(&mut self, class: Class) -> Option<Turn> {
        let waiting = self.queues[class as usize].pop_front()?;
        self.len -= 1;
        Some(waiting)
    }

    /// The longest current wait, in microseconds.
    #[inline]
    pub fn longest_wait_us(&self, now_us: u64) -> u64 {
        if self.is_empty() {
            return 0;
        }
        self.queues.iter().filter_map(VecDeque::front).map(|waiting| now_us - waiting.since_us).max().unwrap_or(0)
    }
}
