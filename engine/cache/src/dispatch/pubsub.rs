//! Subscribes clients, and passes published messages between cores.

use std::sync::Arc;

use bytes::Bytes;
use interface::spec::Command;
use keyspace::CoreId;
use protocol::{Arg, Reply, Version};

use crate::cluster::SlotError;
use crate::dispatch::{Cache, Effect, Job, Outcome, notifications};
use crate::pubsub::{Published, SubscriberCount, TopicName, Traffic, message_types};
use crate::session::{ClientIndex, SubscriptionKind};

/// Subscriptions of disconnected clients that are removed per tick, which takes some tens of microseconds.
const SWEPT_PER_TICK: usize = 200;

impl Cache {
    /// Publishes a message and returns the number of receivers.
    pub fn publish(&mut self, kind: SubscriptionKind, channel: &[u8], payload: &Arg<'_>) -> usize {
        // Pending keyspace notifications precede the message.
        notifications::publish(self);
        // Do not count the subscriptions that RESET or a disconnect has just ended.
        sweep(self);
        route_message(self, kind, channel, || {
            payload.as_large().map_or_else(|| Bytes::copy_from_slice(payload.bytes()), Bytes::clone)
        })
    }

    /// Handles a message from another core. If this core is the channel's home (see `home_of`), it passes the message
    /// on to all cores with subscribers; otherwise it delivers the message to its own subscribers.
    pub fn receive_message(&mut self, message: Arc<Published>) {
        if message.home != self.shards.core() {
            return deliver(self, &message);
        }
        self.pubsub.traffic.note_passed_on(message.origin);
        sequence(self, message);
    }

    /// True if a message could reach a subscriber, here or on a replica.
    pub fn has_subscribers(&self) -> bool {
        self.pubsub.has_topics() || self.shards.observers.is_journaled()
    }
}

/// Subscribes a client to `names` and confirms each one.
pub(crate) fn subscribe(
    cache: &mut Cache,
    client: ClientIndex,
    command: Command,
    kind: SubscriptionKind,
    names: Vec<TopicName>,
) -> Outcome {
    let subscriber = match cache.clients.get(client).subscriptions.subscriber {
        Some(subscriber) => subscriber,
        None => {
            let subscriber = cache.pubsub.table.register(client);
            cache.clients.get_mut(client).subscriptions.subscriber = Some(subscriber);
            subscriber
        }
    };
    let (mut counts, mut confirmations) = (Vec::new(), Confirmations::new(kind));
    for name in names {
        if let Some(count) = cache.pubsub.table.subscribe(subscriber, kind, &name) {
            counts.push(count);
            cache.pubsub.update_counts(&mut cache.clients, client, |counts| counts[kind as usize] += 1);
        }
        confirmations.push(cache, client, Some(name));
    }
    send_subscriber_counts(cache, counts);
    // Confirm only after an empty task has run on every core. Cores handle tasks in order, so by then they all have the
    // new subscriber counts.
    let job = cache.gather_job(
        command,
        |_| (),
        move |_, _, reply| {
            confirmations.write(message_types(kind)[0], reply);
            Ok(Outcome::Done)
        },
    );
    Outcome::Job(Box::new(job.ignoring_reply_mode().subscribing()))
}

/// Unsubscribes a client from `names`, or from everything of this kind if there are none, and confirms each one.
pub(crate) fn unsubscribe(
    cache: &mut Cache,
    client: ClientIndex,
    command: Command,
    kind: SubscriptionKind,
    names: &[Arg<'_>],
) -> Outcome {
    let names: Vec<TopicName> = names.iter().map(|name| TopicName::new(&cache.shards, name.bytes())).collect();
    let confirmations = withdraw(cache, client, kind, names);
    // The confirmation is a push message, which CLIENT REPLY does not suppress.
    Outcome::Job(Box::new(confirm_when_drained(cache, client, command, confirmations, None).ignoring_reply_mode()))
}

/// A job that ends withdrawn subscriptions once the messages that counted them have arrived.
///
/// A core answers the first round after it has learned the new subscriber counts, so its later messages do not count
/// the client. A home core's answer follows the messages that it has passed on. Further rounds are needed only while
/// one of the messages in `first_round` has not reached its home.
fn confirm_when_drained(
    cache: &mut Cache,
    client: ClientIndex,
    command: Command,
    confirmations: Confirmations,
    first_round: Option<Vec<Traffic>>,
) -> Job {
    cache.gather_job(
        command,
        |cache| cache.pubsub.traffic.clone(),
        move |cache, round, reply| {
            if !Traffic::has_drained(first_round.as_ref().unwrap_or(&round), &round) {
                let job = confirm_when_drained(cache, client, command, confirmations, first_round.or(Some(round)));
                return Ok(Outcome::Job(Box::new(job)));
            }
            end_withdrawn(cache, client, &confirmations, reply);
            Ok(Outcome::Done)
        },
    )
}

/// Unsubscribes clients from sharded channels whose slot has moved to another node, and notifies them, as Redis
/// does.
pub(super) fn end_moved_subscriptions(cache: &mut Cache) {
    let table = &cache.pubsub.table;
    let has_moved = |name: &&TopicName| {
        matches!(
            cache.cluster.check_slot(&cache.settings, keyspace::slot(&name.bytes), true, false, false),
            Err(SlotError::Moved { .. })
        )
    };
    let mut ended = Vec::new();
    for name in table.topics(SubscriptionKind::Shard).filter(has_moved) {
        ended.extend(table.subscribers(SubscriptionKind::Shard, name).map(|client| (client, name.clone())));
    }
    for (client, name) in ended {
        let (mut bytes, mut splices) = (Vec::new(), Vec::new());
        let mut message = Reply::new(&mut bytes, &mut splices, cache.clients.get(client).version());
        let confirmations = withdraw(cache, client, SubscriptionKind::Shard, vec![name]);
        end_withdrawn(cache, client, &confirmations, &mut message);
        cache.effects.push(Effect::Push { to: vec![client], message: bytes.into(), is_invalidation: false });
    }
}

/// Stops counting a client as a subscriber of `names`, or of everything of this kind if there are none.
fn withdraw(
    cache: &mut Cache,
    client: ClientIndex,
    kind: SubscriptionKind,
    mut names: Vec<TopicName>,
) -> Confirmations {
    let subscriber = cache.clients.get(client).subscriptions.subscriber;
    if let (Some(subscriber), true) = (subscriber, names.is_empty()) {
        names = cache.pubsub.table.names(subscriber, kind).cloned().collect();
    }
    let (mut counts, mut confirmations) = (Vec::new(), Confirmations::new(kind));
    if names.is_empty() {
        confirmations.push(cache, client, None);
    }
    for name in names {
        if let Some(count) = subscriber.and_then(|subscriber| cache.pubsub.table.withdraw(subscriber, kind, &name)) {
            counts.push(count);
            cache.pubsub.update_counts(&mut cache.clients, client, |counts| counts[kind as usize] -= 1);
        }
        confirmations.push(cache, client, Some(name));
    }
    send_subscriber_counts(cache, counts);
    confirmations
}

/// Stops delivery for withdrawn subscriptions, and confirms them.
fn end_withdrawn(cache: &mut Cache, client: ClientIndex, confirmations: &Confirmations, reply: &mut Reply<'_>) {
    if let Some(subscriber) = cache.clients.get(client).subscriptions.subscriber {
        for name in confirmations.entries.iter().filter_map(|(name, _)| name.as_ref()) {
            cache.pubsub.table.remove(subscriber, confirmations.kind, name);
        }
    }
    confirmations.write(message_types(confirmations.kind)[1], reply);
}

/// Removes a bounded number of subscriptions of disconnected clients; true if more remain.
#[inline]
pub(super) fn sweep(cache: &mut Cache) -> bool {
    cache.pubsub.table.must_sweep() && sweep_now(cache)
}

#[cold]
fn sweep_now(cache: &mut Cache) -> bool {
    let counts = cache.pubsub.table.sweep(SWEPT_PER_TICK);
    send_subscriber_counts(cache, counts);
    cache.pubsub.table.must_sweep()
}

fn send_subscriber_counts(cache: &mut Cache, counts: Vec<SubscriberCount>) {
    if counts.is_empty() {
        return;
    }
    // Keyspace events are only recorded while there are subscribers.
    notifications::update_interest(cache);
    let own = cache.shards.core();
    cache.run_on_other_cores(move |cache| {
        counts.iter().for_each(|count| cache.pubsub.table.set_remote_count(own, count));
        notifications::update_interest(cache);
    });
}

/// Sends a message to its home core if it has receivers, and returns their number.
pub(super) fn route_message(
    cache: &mut Cache,
    kind: SubscriptionKind,
    channel: &[u8],
    payload: impl FnOnce() -> Bytes,
) -> usize {
    let channel = TopicName::new(&cache.shards, channel);
    let audience = cache.pubsub.audience(&cache.shards, kind, &channel);
    if audience.count > 0 {
        let route @ [origin, home] = [cache.shards.core(), home_of(cache, kind, &channel)];
        let message = Arc::new(Published::new(kind, (channel, payload()), route, audience, &mut cache.pubsub.ledger));
        if home == origin {
            sequence(cache, message);
        } else {
            cache.pubsub.traffic.note_sent(home);
            cache.effects.push(Effect::Publish { core: home, message });
        }
    }
    audience.count
}

/// The core that orders a channel's messages. All ordinary channels share one, because a pattern can match any of
/// them. Patterns do not match sharded channels, so these are distributed by slot.
fn home_of(cache: &Cache, kind: SubscriptionKind, channel: &TopicName) -> CoreId {
    match kind {
        SubscriptionKind::Shard => CoreId(cache.shards.place(&channel.bytes).slot % cache.shards.core_count() as u16),
        // If there are enough cores, it is not the first, which accepts the connections.
        SubscriptionKind::Channel | SubscriptionKind::Pattern => CoreId(2 % cache.shards.core_count() as u16),
    }
}

/// On the home core: passes a message on to the cores of its subscribers. The publisher's subscriber counts decide, not
/// this core's, which may be older or newer.
fn sequence(cache: &mut Cache, message: Arc<Published>) {
    let cores = message.cores;
    for core in cores.without(cache.shards.core()).iter() {
        cache.effects.push(Effect::Publish { core, message: Arc::clone(&message) });
    }
    if cores.contains(cache.shards.core()) {
        deliver(cache, &message);
    }
}

/// Delivers a message to the subscribers on this core.
fn deliver(cache: &mut Cache, message: &Published) {
    let Cache { pubsub, clients, effects, .. } = cache;
    let table = &pubsub.table;
    let mut push = |kind, name: &TopicName| {
        for version in [Version::Resp2, Version::Resp3] {
            let speaks = |client: &ClientIndex| clients.get(*client).version() == version;
            let to: Vec<ClientIndex> = table.receivers(kind, name).filter(speaks).collect();
            if !to.is_empty() {
                effects.push(Effect::Push { to, message: message.encode(kind, name, version), is_invalidation: false });
            }
        }
    };
    push(message.kind, &message.channel);
    for pattern in table.patterns_of(message.kind, &message.channel) {
        push(SubscriptionKind::Pattern, pattern);
    }
}

/// The replies to a command that subscribes or unsubscribes, which are written when its job ends.
struct Confirmations {
    kind: SubscriptionKind,
    /// Each name, and the client's number of subscriptions after it.
    entries: Vec<(Option<TopicName>, usize)>,
}

impl Confirmations {
    fn new(kind: SubscriptionKind) -> Confirmations {
        Confirmations { kind, entries: Vec::new() }
    }

    fn push(&mut self, cache: &Cache, client: ClientIndex, name: Option<TopicName>) {
        self.entries.push((name, cache.clients.get(client).subscriptions.count(self.kind)));
    }

    fn write(&self, word: &[u8], reply: &mut Reply<'_>) {
        for (name, count) in &self.entries {
            reply.push(3);
            reply.bulk(word);
            match name {
                Some(name) => reply.bulk(&name.bytes),
                None => reply.null(),
            }
            reply.integer(*count as i64);
        }
    }
}
