//! A client's pub/sub subscriptions.

/// What a client can subscribe to.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SubscriptionKind {
    /// A channel.
    Channel,
    /// All channels that match a pattern.
    Pattern,
    /// A sharded channel.
    Shard,
}

impl SubscriptionKind {
    /// Every kind.
    pub const ALL: [SubscriptionKind; 3] =
        [SubscriptionKind::Channel, SubscriptionKind::Pattern, SubscriptionKind::Shard];
}

/// A subscriber's index in the subscription table. It stays valid after a disconnect, until `SubscriptionTable::sweep`
/// has removed all its subscriptions.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Subscriber(pub u32);

/// A summary of a client's subscriptions.
#[derive(Clone, Copy, Debug, Default)]
pub struct Subscriptions {
    /// How messages reach the client, once it has subscribed.
    pub subscriber: Option<Subscriber>,
    /// Number of subscriptions of each kind, indexed by `SubscriptionKind`.
    pub counts: [usize; 3],
}

impl Subscriptions {
    /// The count reported in confirmations. Channels and patterns are counted together.
    pub fn count(&self, kind: SubscriptionKind) -> usize {
        let [channels, patterns, shards] = self.counts;
        if kind == SubscriptionKind::Shard { shards } else { channels + patterns }
    }

    /// True if there is any subscription.
    pub fn is_any(&self) -> bool {
        self.counts != [0; 3]
    }
}
