//! The subscription table: this core's subscribers of each topic, and the subscriber counts of the other cores.
//!
//! ```text
//! subscribe --> counted, and receives messages --withdraw--> only receives messages --remove--> gone
//!                  +-----------------------------disconnect, then sweep--------------------------^
//! ```
//!
//! Invariants
//! - A topic exists while it has a receiver on this core, or a subscriber on another.
//! - A disconnected subscriber receives nothing more. Its subscriptions are removed incrementally.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use bytes::Bytes;
use hashbrown::HashTable;
use interface::text::glob::{self, Case};
use keyspace::{CoreId, Shards};
use slab::Slab;

use crate::session::{ClientIndex, Subscriber, SubscriptionKind};

/// The name of a channel, or a pattern.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct TopicName {
    pub bytes: Bytes,
    /// The hash of `bytes`, which is the same on every core.
    pub hash: u64,
}

impl TopicName {
    /// A copy of `bytes`, hashed like a key.
    pub fn new(shards: &Shards, bytes: &[u8]) -> TopicName {
        TopicName { bytes: Bytes::copy_from_slice(bytes), hash: shards.place(bytes).hash }
    }
}

/// This core's new subscriber count for a name, to be sent to the other cores.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct SubscriberCount {
    pub kind: SubscriptionKind,
    pub name: TopicName,
    pub count: u32,
}

#[derive(Debug)]
struct Topic {
    name: TopicName,
    /// Number of subscribers on this core.
    local_count: u32,
    /// The local subscribers, and those that have withdrawn but may still have messages in transit.
    receivers: BTreeSet<Subscriber>,
    /// The non-zero subscriber counts of the other cores.
    remote_counts: Vec<(CoreId, u32)>,
}

#[derive(Debug, Default)]
struct SubscriberState {
    /// `None` after a disconnect.
    client: Option<ClientIndex>,
    /// The names whose messages it receives; false for those that it has withdrawn from.
    names: [BTreeMap<TopicName, bool>; SubscriptionKind::ALL.len()],
}

/// All topics and local subscribers.
#[derive(Debug, Default)]
pub(crate) struct SubscriptionTable {
    topics: [HashTable<Topic>; SubscriptionKind::ALL.len()],
    subscribers: Slab<SubscriberState>,
    /// Disconnected subscribers that remain to be swept, oldest first.
    disconnected: VecDeque<Subscriber>,
    /// Approximate memory use, in bytes.
    pub held_bytes: usize,
}

/// Approximate memory per subscription: one entry each in the subscriber's and the topic's set.
const SUBSCRIPTION_BYTES: usize = 96;
/// Memory per topic, apart from its name. Its table may be half empty, and it has three small allocations.
const TOPIC_BYTES: usize = 2 * size_of::<Topic>() + 128;

impl SubscriptionTable {
    /// The memory that a subscription adds on `core_count` cores, in bytes.
    pub fn added_bytes(&self, kind: SubscriptionKind, name: &TopicName, core_count: usize) -> usize {
        let is_new = self.topics[kind as usize].find(name.hash, |topic| topic.name == *name).is_none();
        SUBSCRIPTION_BYTES + if is_new { core_count * (TOPIC_BYTES + name.bytes.len()) } else { 0 }
    }

    /// Adds a subscriber without subscriptions.
    pub fn register(&mut self, client: ClientIndex) -> Subscriber {
        let state_mut = SubscriberState { client: Some(client), ..SubscriberState::default() };
        Subscriber(u32::try_from(self.subscribers.insert(state_mut)).expect("subscribers are bounded by connections"))
    }

    /// Adds a subscription; `None` if it exists.
    pub fn subscribe(
        &mut self,
        subscriber: Subscriber,
        kind: SubscriptionKind,
        name: &TopicName,
    ) -> Option<SubscriberCount> {
        // All subscribers share one copy of the name.
        let shared = self.topic_or_new(kind, name).name.clone();
        match self.state_mut(subscriber).names[kind as usize].insert(shared, true) {
            Some(true) => return None,
            Some(false) => {}
            None => self.held_bytes += SUBSCRIPTION_BYTES,
        }
        let topic = self.topic_or_new(kind, name);
        topic.receivers.insert(subscriber);
        topic.local_count += 1;
        Some(SubscriberCount { kind, name: name.clone(), count: topic.local_count })
    }

    /// Stops counting a subscription; `None` if it is not counted. Messages are delivered until `remove`.
    pub fn withdraw(
        &mut self,
        subscriber: Subscriber,
        kind: SubscriptionKind,
        name: &TopicName,
    ) -> Option<SubscriberCount> {
        let is_counted = self.state_mut(subscriber).names[kind as usize].get_mut(name)?;
        std::mem::take(is_counted).then(|| self.uncount(kind, name))
    }

    /// Stops delivery for a withdrawn subscription, unless the subscriber has subscribed again.
    pub fn remove(&mut self, subscriber: Subscriber, kind: SubscriptionKind, name: &TopicName) {
        let names = &mut self.state_mut(subscriber).names[kind as usize];
        if names.get(name) == Some(&false) {
            names.remove(name);
            self.stop_delivery(subscriber, kind, name);
        }
    }

    fn uncount(&mut self, kind: SubscriptionKind, name: &TopicName) -> SubscriberCount {
        let topic = self.topic_or_new(kind, name);
        topic.local_count -= 1;
        SubscriberCount { kind, name: name.clone(), count: topic.local_count }
    }

    fn stop_delivery(&mut self, subscriber: Subscriber, kind: SubscriptionKind, name: &TopicName) {
        self.held_bytes -= SUBSCRIPTION_BYTES;
        self.topic_or_new(kind, name).receivers.remove(&subscriber);
        self.drop_if_idle(kind, name);
    }

    /// Stops delivery to a subscriber, and queues it for `sweep`.
    pub fn disconnect(&mut self, subscriber: Subscriber) {
        self.state_mut(subscriber).client = None;
        self.disconnected.push_back(subscriber);
    }

    /// Removes up to `limit` subscriptions of disconnected subscribers.
    pub fn sweep(&mut self, limit: usize) -> Vec<SubscriberCount> {
        let mut changes = Vec::new();
        let mut removed = 0;
        while removed < limit
            && let Some(&subscriber) = self.disconnected.front()
        {
            let state_mut = self.state_mut(subscriber);
            let next = SubscriptionKind::ALL
                .into_iter()
                .find_map(|kind| Some((kind, state_mut.names[kind as usize].pop_first()?)));
            match next {
                Some((kind, (name, is_counted))) => {
                    changes.extend(is_counted.then(|| self.uncount(kind, &name)));
                    self.stop_delivery(subscriber, kind, &name);
                    removed += 1;
                }
                None => {
                    self.subscribers.remove(subscriber.0 as usize);
                    self.disconnected.pop_front();
                }
            }
        }
        changes
    }

    /// True if `sweep` has something to do.
    #[inline]
    pub fn must_sweep(&self) -> bool {
        !self.disconnected.is_empty()
    }

    /// Records another core's subscriber count for a name.
    pub fn set_remote_count(&mut self, core: CoreId, count: &SubscriberCount) {
        let SubscriberCount { kind, name, count } = count;
        let topic = self.topic_or_new(*kind, name);
        topic.remote_counts.retain(|(other, _)| *other != core);
        if *count > 0 {
            topic.remote_counts.push((core, *count));
        }
        self.drop_if_idle(*kind, name);
    }

    /// A subscriber's names of one kind, sorted.
    pub fn names(&self, subscriber: Subscriber, kind: SubscriptionKind) -> impl Iterator<Item = &TopicName> {
        let names = &self.subscribers[subscriber.0 as usize].names[kind as usize];
        names.iter().filter_map(|(name, is_counted)| is_counted.then_some(name))
    }

    /// True if any core has a subscriber.
    #[inline]
    pub fn has_topics(&self) -> bool {
        self.topics.iter().any(|topics| !topics.is_empty())
    }

    /// The names of one kind that have subscribers, in arbitrary order.
    pub fn topics(&self, kind: SubscriptionKind) -> impl ExactSizeIterator<Item = &TopicName> {
        self.topics[kind as usize].iter().map(|topic| &topic.name)
    }

    /// The subscriber counts of a name by core, starting with this core.
    pub fn subscriber_counts(
        &self,
        own: CoreId,
        kind: SubscriptionKind,
        name: &TopicName,
    ) -> impl Iterator<Item = (CoreId, u32)> {
        let topic = self.topics[kind as usize].find(name.hash, |topic| topic.name == *name);
        topic.into_iter().flat_map(move |topic| {
            let active = (topic.local_count > 0).then_some((own, topic.local_count));
            active.into_iter().chain(topic.remote_counts.iter().copied())
        })
    }

    /// The patterns that match `channel`. Sharded channels match none.
    pub fn patterns_of<'a>(
        &'a self,
        kind: SubscriptionKind,
        channel: &'a TopicName,
    ) -> impl Iterator<Item = &'a TopicName> {
        let patterns = (kind == SubscriptionKind::Channel).then(|| self.topics(SubscriptionKind::Pattern));
        patterns.into_iter().flatten().filter(|pattern| glob::matches(&pattern.bytes, &channel.bytes, Case::Sensitive))
    }

    /// The clients of this core that receive the messages of a name.
    pub fn receivers(&self, kind: SubscriptionKind, name: &TopicName) -> impl Iterator<Item = ClientIndex> {
        let topic = self.topics[kind as usize].find(name.hash, |topic| topic.name == *name);
        let receivers = topic.into_iter().flat_map(|topic| &topic.receivers);
        receivers.filter_map(|subscriber| self.subscribers[subscriber.0 as usize].client)
    }

    /// Like `receivers`, without those that have withdrawn.
    pub fn subscribers(&self, kind: SubscriptionKind, name: &TopicName) -> impl Iterator<Item = ClientIndex> {
        let topic = self.topics[kind as usize].find(name.hash, |topic| topic.name == *name);
        let receivers = topic.into_iter().flat_map(|topic| &topic.receivers);
        let states = receivers.map(|subscriber| &self.subscribers[subscriber.0 as usize]);
        states.filter(move |state| state.names[kind as usize].get(name) == Some(&true)).filter_map(|state| state.client)
    }

    fn state_mut(&mut self, subscriber: Subscriber) -> &mut SubscriberState {
        &mut self.subscribers[subscriber.0 as usize]
    }

    fn topic_or_new(&mut self, kind: SubscriptionKind, name: &TopicName) -> &mut Topic {
        let new =
            || Topic { name: name.clone(), local_count: 0, receivers: BTreeSet::new(), remote_counts: Vec::new() };
        let is_it = |topic: &Topic| topic.name == *name;
        if self.topics[kind as usize].find(name.hash, is_it).is_none() {
            self.held_bytes += TOPIC_BYTES + name.bytes.len();
        }
        self.topics[kind as usize].entry(name.hash, is_it, |topic| topic.name.hash).or_insert_with(new).into_mut()
    }

    fn drop_if_idle(&mut self, kind: SubscriptionKind, name: &TopicName) {
        let is_idle =
            |topic: &Topic| topic.name == *name && topic.receivers.is_empty() && topic.remote_counts.is_empty();
        if let Ok(idle) = self.topics[kind as usize].find_entry(name.hash, is_idle) {
            idle.remove();
            self.held_bytes -= TOPIC_BYTES + name.bytes.len();
            keyspace::shrink_if_sparse(&mut self.topics[kind as usize], |topic| topic.name.hash);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const OWN: CoreId = CoreId(0);

    fn name(text: &'static str) -> TopicName {
        TopicName { bytes: Bytes::from_static(text.as_bytes()), hash: text.len() as u64 }
    }

    fn count(table: &SubscriptionTable, kind: SubscriptionKind, text: &'static str) -> u32 {
        table.subscriber_counts(OWN, kind, &name(text)).map(|(_, count)| count).sum()
    }

    #[test]
    fn subscribers_are_listed_locally_and_counted_remotely() {
        let mut table = SubscriptionTable::default();
        let [first, second] = [1, 2].map(|client| table.register(ClientIndex(client)));
        assert_eq!(table.subscribe(first, SubscriptionKind::Channel, &name("news")).map(|count| count.count), Some(1));
        assert_eq!(table.subscribe(first, SubscriptionKind::Channel, &name("news")), None, "it has");
        assert_eq!(table.subscribe(second, SubscriptionKind::Channel, &name("news")).map(|count| count.count), Some(2));
        let three = SubscriberCount { kind: SubscriptionKind::Channel, name: name("news"), count: 3 };
        table.set_remote_count(CoreId(1), &three);
        assert_eq!(count(&table, SubscriptionKind::Channel, "news"), 5);
        assert_eq!(count(&table, SubscriptionKind::Shard, "news"), 0, "another kind");
        assert_eq!(table.withdraw(second, SubscriptionKind::Channel, &name("news")).map(|count| count.count), Some(1));
        assert_eq!(table.withdraw(second, SubscriptionKind::Channel, &name("news")), None);
        assert_eq!(table.receivers(SubscriptionKind::Channel, &name("news")).count(), 2, "until it is removed");
        for subscriber in [first, second] {
            table.remove(subscriber, SubscriptionKind::Channel, &name("news"));
        }
        let receivers: Vec<ClientIndex> = table.receivers(SubscriptionKind::Channel, &name("news")).collect();
        assert_eq!(receivers, [ClientIndex(1)], "the first has not withdrawn");
        table.set_remote_count(CoreId(1), &SubscriberCount { count: 0, ..three });
        assert_eq!(count(&table, SubscriptionKind::Channel, "news"), 1);
    }

    #[test]
    fn disconnect_stops_delivery_and_is_swept_incrementally() {
        let mut table = SubscriptionTable::default();
        let subscriber = table.register(ClientIndex(1));
        for (kind, text) in
            [(SubscriptionKind::Channel, "a"), (SubscriptionKind::Channel, "bb"), (SubscriptionKind::Pattern, "*")]
        {
            table.subscribe(subscriber, kind, &name(text));
        }
        table.withdraw(subscriber, SubscriptionKind::Channel, &name("a"));
        table.disconnect(subscriber);
        assert_eq!(table.receivers(SubscriptionKind::Channel, &name("a")).count(), 0);
        assert_eq!(table.sweep(2).len(), 1, "the withdrawn subscription changes no count");
        assert!(table.must_sweep() && count(&table, SubscriptionKind::Pattern, "*") == 1);
        assert_eq!(table.sweep(2).len(), 1);
        assert!(!table.must_sweep() && table.held_bytes == 0 && table.subscribers.is_empty());
        assert!(SubscriptionKind::ALL.into_iter().all(|kind| table.topics(kind).len() == 0));
    }
}
