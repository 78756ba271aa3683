//! The pub/sub channels and their subscribers.
//!
//! ```text
//! PUBLISH --> the channel's home core, which orders messages --> every core with subscribers --> its clients
//! ```
//!
//! Invariants
//! - Every core knows the subscriber counts of all cores before a subscription is confirmed. PUBLISH can therefore
//!   reply immediately, also inside a transaction or script.
//! - All subscribers of a channel receive its messages in the same order.
//! - A subscriber that PUBLISH counts receives the message, unless it disconnects or sends RESET first. It receives
//!   from the moment that any core can count it, and until the last message that counted it has arrived.
//! - Its messages follow the confirmation of SUBSCRIBE, and precede that of UNSUBSCRIBE.
//!
//! Messages are not stored for absent subscribers; use streams for that.

use bytes::Bytes;
use interface::text::glob::{self, Case};
use keyspace::{CoreId, Shards};

use super::Lagging;
use crate::pubsub::{Audience, MessageLedger, SubscriptionTable, TopicName};
use crate::session::{ClientIndex, Clients, SubscriptionKind, mode};

/// The pub/sub state of one core.
#[derive(Debug, Default)]
pub struct PubSub {
    pub(crate) table: SubscriptionTable,
    /// Number of clients on this core with a subscription.
    pub(crate) subscriber_count: usize,
    pub(crate) traffic: Traffic,
    /// The cores that have lagging subscribers, with their names.
    lagging: Vec<(CoreId, Lagging)>,
    /// The memory of the messages that this core has published.
    pub ledger: MessageLedger,
}

/// Counts the messages on their way from publishers' cores to home cores. Each such pair of cores has an ordered
/// queue, so the counts show whether all messages up to some moment have arrived.
#[derive(Clone, Debug, Default)]
pub(crate) struct Traffic {
    /// Messages that this core has sent, by home core.
    sent: Vec<u64>,
    /// Messages that this core has passed on as their home, by the publisher's core.
    passed_on: Vec<u64>,
}

impl Traffic {
    /// Counts a message that this core sends to `home`.
    pub fn note_sent(&mut self, home: CoreId) {
        increment(&mut self.sent, home);
    }

    /// Counts a message from `origin` that this core passes on.
    pub fn note_passed_on(&mut self, origin: CoreId) {
        increment(&mut self.passed_on, origin);
    }

    /// True if every message that was sent by the time of `earlier` was passed on by the time of `later`. Both have
    /// the counts of all cores, in core order.
    pub fn has_drained(earlier: &[Traffic], later: &[Traffic]) -> bool {
        earlier.iter().enumerate().all(|(origin, traffic)| {
            let passed_on = later.iter().map(|home| home.passed_on.get(origin).copied().unwrap_or(0));
            traffic.sent.iter().zip(passed_on).all(|(sent, passed_on)| *sent <= passed_on)
        })
    }
}

fn increment(counts: &mut Vec<u64>, core: CoreId) {
    counts.resize(counts.len().max(core.index() + 1), 0);
    counts[core.index()] += 1;
}

impl PubSub {
    /// Memory used, in bytes.
    pub fn held_bytes(&self) -> usize {
        self.table.held_bytes
    }

    /// Updates a client's subscription counts and its subscriber mode.
    pub(crate) fn update_counts(
        &mut self,
        clients: &mut Clients,
        client: ClientIndex,
        change: impl FnOnce(&mut [usize; 3]),
    ) {
        let session = clients.get_mut(client);
        let was_any = session.subscriptions.is_any();
        change(&mut session.subscriptions.counts);
        let is_any = session.subscriptions.is_any();
        session.set_mode(mode::SUBSCRIBED, is_any);
        self.subscriber_count += usize::from(is_any);
        self.subscriber_count -= usize::from(was_any);
    }

    /// Ends all subscriptions of a client, without confirmations.
    pub fn unsubscribe_all(&mut self, clients: &mut Clients, client: ClientIndex) {
        let session = clients.get_mut(client);
        let subscriptions = std::mem::take(&mut session.subscriptions);
        session.set_mode(mode::SUBSCRIBED, false);
        self.subscriber_count -= usize::from(subscriptions.is_any());
        if let Some(subscriber) = subscriptions.subscriber {
            self.table.disconnect(subscriber);
        }
    }

    /// True if subscriptions of disconnected clients remain to be removed.
    #[inline]
    pub fn must_sweep(&self) -> bool {
        self.table.must_sweep()
    }

    /// The receivers of a message.
    pub(crate) fn audience(&self, shards: &Shards, kind: SubscriptionKind, channel: &TopicName) -> Audience {
        let table = &self.table;
        let mut audience = Audience::default();
        let mut add = |kind, name: &TopicName| {
            for (core, clients) in table.subscriber_counts(shards.core(), kind, name) {
                audience.count += clients as usize;
                audience.cores = audience.cores.with(core);
                if kind == SubscriptionKind::Pattern {
                    audience.pattern_bytes += clients as usize * name.bytes.len();
                }
            }
        };
        add(kind, channel);
        for pattern in table.patterns_of(kind, channel) {
            add(SubscriptionKind::Pattern, pattern);
        }
        audience
    }

    /// The names of the lagging subscribers of `core`.
    pub(crate) fn lagging_on(&self, core: CoreId) -> Lagging {
        self.lagging.iter().find(|(other, _)| *other == core).map_or(Lagging::NONE, |(_, names)| *names)
    }

    /// Records those names.
    pub(crate) fn set_lagging(&mut self, core: CoreId, names: Lagging) {
        self.lagging.retain(|(other, _)| *other != core);
        self.lagging.extend((names != Lagging::NONE).then_some((core, names)));
    }

    /// True if a message would reach a subscriber that lags.
    pub(crate) fn has_lagging_subscriber(&self, kind: SubscriptionKind, channel: &TopicName) -> bool {
        let is_subscribed = self.table.subscriber_counts(CoreId(0), kind, channel).next().is_some();
        let mut names = is_subscribed.then_some(channel).into_iter().chain(self.table.patterns_of(kind, channel));
        names.any(|name| self.lagging.iter().any(|(_, lagging)| lagging.contains(name)))
    }

    /// The sorted names of one kind that have subscribers and match `pattern`.
    pub(crate) fn topics(&self, kind: SubscriptionKind, pattern: Option<&[u8]>) -> Vec<Bytes> {
        let matches =
            |name: &&TopicName| pattern.is_none_or(|pattern| glob::matches(pattern, &name.bytes, Case::Sensitive));
        let mut names: Vec<Bytes> = self.table.topics(kind).filter(matches).map(|name| name.bytes.clone()).collect();
        names.sort_unstable();
        names
    }

    /// True if any core has a subscriber.
    pub fn has_topics(&self) -> bool {
        self.table.has_topics()
    }

    /// Number of names of one kind that have subscribers.
    pub fn topic_count(&self, kind: SubscriptionKind) -> usize {
        self.table.topics(kind).len()
    }

    /// Number of subscribers of a name, on all cores.
    pub(crate) fn count_subscribers(&self, shards: &Shards, kind: SubscriptionKind, name: &[u8]) -> usize {
        let name = TopicName::new(shards, name);
        let subscriber_counts = self.table.subscriber_counts(shards.core(), kind, &name);
        subscriber_counts.map(|(_, clients)| clients as usize).sum()
    }
}

/// The message types for subscribing, unsubscribing and delivery.
pub(crate) fn message_types(kind: SubscriptionKind) -> [&'static [u8]; 3] {
    match kind {
        SubscriptionKind::Channel => [b"subscribe", b"unsubscribe", b"message"],
        SubscriptionKind::Pattern => [b"psubscribe", b"punsubscribe", b"pmessage"],
        SubscriptionKind::Shard => [b"ssubscribe", b"sunsubscribe", b"smessage"],
    }
}
