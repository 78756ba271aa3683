//! Publishes keyspace notifications for changed keys.
//!
//! ```text
//! SET a 1  -->  __keyspace@0__:a  set     and     __keyevent@0__:set  a
//! ```
//!
//! Invariant: the core that owns a key publishes its events in order, and before anything that a later command on that
//! core publishes.

use bytes::Bytes;
use interface::modes::read_mode;
use keyspace::{Interest, Notification};

use crate::dispatch::{Cache, pubsub};
use crate::session::SubscriptionKind;

/// A running script publishes its pending keyspace events once there are more than this many.
const NOTICES_MAX: usize = 1000;

/// Tells the shards which events to record, from `notify-keyspace-events`, the subscribers and client tracking.
pub(super) fn update_interest(cache: &mut Cache) {
    let classes = cache.settings.notify_keyspace_events;
    let is_published = (classes.has(b'K') || classes.has(b'E')) && cache.pubsub.has_topics();
    let interest = Interest {
        removals: is_published && (classes.has(b'x') || classes.has(b'e')),
        commands: is_published && classes.has_deeds(),
        new_keys: is_published && classes.has(b'n'),
        broadcast: cache.tracking.has_prefixes(),
        tracking: cache.tracking.has_readers(),
    };
    if interest != cache.shards.observers.interest() {
        cache.shards.observers.set_interest(interest);
    }
    let (cores, own) = (cache.shards.core_count() as u64, cache.shards.core().index() as u64);
    let reads_max = Some(cache.settings.tracking_table_max_keys).filter(|reads_max| *reads_max > 0);
    // Divide the limit so that the shares of all cores add up to it exactly.
    let own_part = reads_max.map(|reads_max| (reads_max + own) / cores);
    cache
        .shards
        .observers
        .set_tracked_keys_max(own_part.map(|reads_max| usize::try_from(reads_max).unwrap_or(usize::MAX / 2)));
    cache.read_modes.set(read_mode::NOTIFY_MISSES, is_published && classes.has(b'm'));
}

/// Publishes the pending events in the middle of a script, if there are many.
#[inline]
pub(super) fn publish_if_many(cache: &mut Cache) {
    if cache.shards.observers.notification_count() > NOTICES_MAX {
        publish(cache);
    }
}

/// Publishes the pending events of this core's keys.
pub(super) fn publish(cache: &mut Cache) {
    let classes = cache.settings.notify_keyspace_events;
    for Notification { keyspace, key, name } in cache.shards.observers.take_notifications() {
        // A slot migration copies and removes keys without changing them for clients.
        let state = cache.cluster.membership.as_ref().map(|membership| &membership.cluster_state);
        if !classes.has_event(name) || state.is_some_and(|state| state.is_of_other_shard(keyspace::slot(&key))) {
            continue;
        }
        let database = cache.shards.database_of(keyspace);
        if classes.has(b'K') {
            let channel = [format!("__keyspace@{database}__:").as_bytes(), &key].concat();
            pubsub::route_message(cache, SubscriptionKind::Channel, &channel, || Bytes::from_static(name.as_bytes()));
        }
        if classes.has(b'E') {
            let channel = format!("__keyevent@{database}__:{name}");
            pubsub::route_message(cache, SubscriptionKind::Channel, channel.as_bytes(), || key.into());
        }
    }
}
