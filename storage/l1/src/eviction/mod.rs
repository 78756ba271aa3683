//! The eviction policies, which choose the items to evict.
//!
//! Every Redis policy name is accepted. The log keeps insertion order and a two-bit access count per item, and each
//! name maps to the closest behaviour that these allow:
//!
//! | name                       | candidates  | behaviour                                                        |
//! |----------------------------|-------------|------------------------------------------------------------------|
//! | noeviction                 | none        | writes that need room fail                                       |
//! | allkeys-s3fifo             | all         | S3-FIFO ([`s3fifo`]); the default                                |
//! | volatile-s3fifo            | with TTL    | S3-FIFO                                                          |
//! | allkeys-lru, volatile-lru  | as named    | CLOCK: evicts the oldest item that was not accessed ([`clock`])  |
//! | allkeys-lfu, volatile-lfu  | as named    | CLOCK with a count: each access, up to 3, earns another round    |
//! | allkeys-lrm, volatile-lrm  | as named    | CLOCK in which only changes count as accesses                    |
//! | allkeys-random, volatile-random | as named | FIFO ([`fifo`]), which ignores accesses                        |
//! | volatile-ttl               | with TTL    | the nearest expiry time, as sorted by the timer wheel            |
//!
//! Invariants
//! - A policy only decides, as a pure function of access and byte counts; `reclaim` moves the records.
//!
//! Absent on purpose: per-item links, timestamps or sampling. The order of segments is the order of the queue.

pub(crate) mod clock;
pub(crate) mod fifo;
pub(crate) mod ghost;
pub(crate) mod misses;
pub(crate) mod s3fifo;

use crate::log::{Lifetime, Queue};

/// A `maxmemory-policy`.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub enum Policy {
    /// Writes that need room fail.
    NoEviction,
    /// S3-FIFO over all items.
    #[default]
    AllkeysS3fifo,
    /// S3-FIFO over the items with a TTL.
    VolatileS3fifo,
    /// Redis: approximated least recently used, over all items.
    AllkeysLru,
    /// Redis: approximated least recently used, over the items with a TTL.
    VolatileLru,
    /// Redis: approximated least frequently used, over all items.
    AllkeysLfu,
    /// Redis: approximated least frequently used, over the items with a TTL.
    VolatileLfu,
    /// Redis: least recently modified, over all items.
    AllkeysLrm,
    /// Redis: least recently modified, over the items with a TTL.
    VolatileLrm,
    /// Redis: any item.
    AllkeysRandom,
    /// Redis: any item with a TTL.
    VolatileRandom,
    /// Redis: the item that expires first.
    VolatileTtl,
}

/// Which items may be evicted.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Scope {
    Nothing,
    Volatile,
    All,
}

impl Scope {
    /// Whether items with this lifetime may be evicted.
    #[inline]
    pub(crate) fn contains(self, lifetime: Lifetime) -> bool {
        match self {
            Scope::Nothing => false,
            Scope::Volatile => lifetime == Lifetime::Volatile,
            Scope::All => true,
        }
    }
}

/// The order in which candidates are evicted.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Order {
    /// A small and a main queue, and a ghost table.
    S3Fifo,
    /// One queue, in which used items get another round.
    Clock {
        /// Each access, up to 3, earns a round.
        counted: bool,
    },
    /// One queue, without regard to use.
    Fifo,
    /// By the timer wheel.
    NearestExpiry,
}

/// A policy's decision on the oldest item of a queue.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Decision {
    /// Evict it.
    Evict {
        /// Add its fingerprint to the ghost table.
        remember: bool,
    },
    /// Copy it to the head of the main queue.
    Keep {
        /// Its new access count.
        frequency: u8,
    },
}

/// The bytes of eviction candidates in the two queues.
#[derive(Clone, Copy, Debug)]
pub struct Balance {
    /// In the small queue.
    pub small_bytes: u64,
    /// In the main queue.
    pub main_bytes: u64,
    /// The capacity of both queues together.
    pub share_bytes: u64,
    /// The small queue's part of that.
    pub small_percent: u8,
}

/// The inputs for choosing a new item's queue.
#[derive(Clone, Copy, Debug)]
pub struct NewItem {
    /// The item is in the ghost table.
    pub is_remembered: bool,
    /// Nothing has been evicted yet.
    pub is_filling: bool,
    /// Its size.
    pub bytes: u64,
    /// The queues before it is added.
    pub balance: Balance,
}

impl Policy {
    /// Every policy, in the order of the table above.
    pub const ALL: [Policy; 12] = [
        Policy::NoEviction,
        Policy::AllkeysS3fifo,
        Policy::VolatileS3fifo,
        Policy::AllkeysLru,
        Policy::VolatileLru,
        Policy::AllkeysLfu,
        Policy::VolatileLfu,
        Policy::AllkeysLrm,
        Policy::VolatileLrm,
        Policy::AllkeysRandom,
        Policy::VolatileRandom,
        Policy::VolatileTtl,
    ];

    /// The name that CONFIG SET takes and CONFIG GET gives.
    pub const fn name(self) -> &'static str {
        match self {
            Policy::NoEviction => "noeviction",
            Policy::AllkeysS3fifo => "allkeys-s3fifo",
            Policy::VolatileS3fifo => "volatile-s3fifo",
            Policy::AllkeysLru => "allkeys-lru",
            Policy::VolatileLru => "volatile-lru",
            Policy::AllkeysLfu => "allkeys-lfu",
            Policy::VolatileLfu => "volatile-lfu",
            Policy::AllkeysLrm => "allkeys-lrm",
            Policy::VolatileLrm => "volatile-lrm",
            Policy::AllkeysRandom => "allkeys-random",
            Policy::VolatileRandom => "volatile-random",
            Policy::VolatileTtl => "volatile-ttl",
        }
    }

    /// The policy of this name, in any case.
    pub fn parse(name: &str) -> Option<Policy> {
        Policy::ALL.into_iter().find(|policy| policy.name().eq_ignore_ascii_case(name))
    }

    /// Describes how Pinion approximates this policy, for the log and the docs; `None` if it is exact.
    pub const fn approximation(self) -> Option<&'static str> {
        match self {
            Policy::NoEviction | Policy::AllkeysS3fifo | Policy::VolatileS3fifo => None,
            Policy::AllkeysLru | Policy::VolatileLru => Some("CLOCK: oldest first, used items get another round"),
            Policy::AllkeysLfu | Policy::VolatileLfu => Some("CLOCK with a use count of 0 to 3"),
            Policy::AllkeysLrm | Policy::VolatileLrm => Some("CLOCK: oldest first, changed items get another round"),
            Policy::AllkeysRandom | Policy::VolatileRandom => Some("FIFO, use is ignored"),
            Policy::VolatileTtl => Some("nearest expiry time, to the precision of the timer wheel"),
        }
    }

    /// True if any key may be evicted.
    pub fn evicts_all_keys(self) -> bool {
        self.scope() == Scope::All
    }

    pub(crate) const fn scope(self) -> Scope {
        match self {
            Policy::NoEviction => Scope::Nothing,
            Policy::AllkeysS3fifo
            | Policy::AllkeysLru
            | Policy::AllkeysLfu
            | Policy::AllkeysLrm
            | Policy::AllkeysRandom => Scope::All,
            Policy::VolatileS3fifo
            | Policy::VolatileLru
            | Policy::VolatileLfu
            | Policy::VolatileLrm
            | Policy::VolatileRandom
            | Policy::VolatileTtl => Scope::Volatile,
        }
    }

    /// Whether a lookup counts as an access. A change always does.
    #[inline]
    pub const fn counts_reads(self) -> bool {
        !matches!(self, Policy::AllkeysLrm | Policy::VolatileLrm)
    }

    /// The order in which it evicts.
    pub const fn order(self) -> Order {
        match self {
            Policy::AllkeysS3fifo | Policy::VolatileS3fifo => Order::S3Fifo,
            Policy::AllkeysLru | Policy::VolatileLru | Policy::AllkeysLrm | Policy::VolatileLrm => {
                Order::Clock { counted: false }
            }
            Policy::AllkeysLfu | Policy::VolatileLfu => Order::Clock { counted: true },
            Policy::NoEviction | Policy::AllkeysRandom | Policy::VolatileRandom => Order::Fifo,
            Policy::VolatileTtl => Order::NearestExpiry,
        }
    }
}

impl Order {
    /// The queue that a new item starts in.
    #[inline]
    pub fn placement(self, new_item: &NewItem) -> Queue {
        match self {
            Order::S3Fifo => s3fifo::placement(new_item),
            Order::Clock { .. } | Order::Fifo | Order::NearestExpiry => Queue::Main,
        }
    }

    /// The queue whose oldest item is considered next.
    pub fn victim_queue(self, balance: &Balance) -> Queue {
        match self {
            Order::S3Fifo => s3fifo::victim_queue(balance),
            // Items left in the small queue by another policy are older than the rest.
            Order::Clock { .. } | Order::Fifo | Order::NearestExpiry => {
                if balance.small_bytes > 0 {
                    Queue::Small
                } else {
                    Queue::Main
                }
            }
        }
    }

    /// Decides whether to keep or evict the oldest item of `queue`, which has `frequency` accesses. `threshold` is the
    /// access count that promotes an item from the small queue to the main queue.
    pub fn decide(self, queue: Queue, frequency: u8, threshold: u8) -> Decision {
        match self {
            Order::S3Fifo => s3fifo::decide(queue, frequency, threshold),
            Order::Clock { counted } => clock::decide(frequency, counted),
            Order::Fifo | Order::NearestExpiry => fifo::decide(),
        }
    }

    /// Whether evicted items are remembered in the ghost table.
    pub(crate) fn has_ghost(self) -> bool {
        self == Order::S3Fifo
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_name_is_accepted_in_any_case() {
        for policy in Policy::ALL {
            assert_eq!(Policy::parse(policy.name()), Some(policy));
            assert_eq!(Policy::parse(&policy.name().to_uppercase()), Some(policy));
        }
        assert_eq!(Policy::parse("allkeys-nothing"), None);
    }
}
