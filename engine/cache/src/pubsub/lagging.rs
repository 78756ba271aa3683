//! The channels and patterns whose subscribers lag behind their messages, as a small set that cores exchange.
//!
//! Absent on purpose: exactness. Names share bits, so a publisher may wait for a subscriber of another channel if the
//! lagging subscribers have hundreds of subscriptions.

use super::{SubscriptionTable, TopicName};
use crate::session::{Subscriber, SubscriptionKind};

const BITS: usize = 4096;

/// A set of names.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Lagging([u64; BITS / 64]);

impl Lagging {
    pub const NONE: Lagging = Lagging([0; _]);

    /// The names of these subscribers. With too many, every name.
    pub fn of(table: &SubscriptionTable, subscribers: impl Iterator<Item = Subscriber>) -> Lagging {
        let names_of = |it| SubscriptionKind::ALL.into_iter().flat_map(move |kind| table.names(it, kind));
        let mut lagging = Lagging::NONE;
        for (count, name) in subscribers.flat_map(names_of).enumerate() {
            if count == 4 * BITS {
                return Lagging([u64::MAX; _]);
            }
            lagging.0[name.hash as usize % BITS / 64] |= 1 << (name.hash % 64);
        }
        lagging
    }

    pub fn contains(&self, name: &TopicName) -> bool {
        self.0[name.hash as usize % BITS / 64] >> (name.hash % 64) & 1 == 1
    }
}
