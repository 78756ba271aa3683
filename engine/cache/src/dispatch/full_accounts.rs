//! Decides whether a request adds to a full account, and so has to wait for it.
//!
//! ```text
//!   hold             who waits
//!   snapshot         writes
//!   replication      writes, and PUBLISH
//!   links            PUBLISH
//!   messages         PUBLISH to a subscriber that lags
//!   replies          a script whose reply has been large
//!   removed values   a write that may remove a value which a reply still refers to
//!   core             whoever sends a message, while too many are on their way between cores
//! ```
//!
//! A transaction waits if one of its commands would. A script cannot wait once it has begun, since that would stop all
//! other clients of its shards. So it runs, and if it adds to a full account, its next runs wait.
//!
//! Invariant: a request that adds nothing to an account never waits for it.

use interface::spec::{Command, flag};
use keyspace::{CoreSet, Source};
use protocol::{Arg, Request};

use crate::dispatch::{Cache, Context, Lookup, room, round, steps};
use crate::pubsub::{Lagging, TopicName};
use crate::session::{ClientIndex, SubscriptionKind, mode};
use crate::verbs;
use crate::wait::{Wait, WaitReason, WaitReasons};

/// The holds that `wait_of` applies.
const FED: WaitReasons = WaitReasons::of(&[
    WaitReason::Core,
    WaitReason::Replies,
    WaitReason::Messages,
    WaitReason::Snapshot,
    WaitReason::Replication,
    WaitReason::Links,
]);
/// How often a write checks whether a reply still refers to its key's value, in microseconds.
const REMOVAL_POLL_US: u64 = 5_000;

impl Cache {
    /// Begins, updates or ends the hold of the requests that add to an account.
    pub fn hold_for_memory(&mut self, reason: WaitReason, wait: Option<Wait>) {
        self.set_hold(reason, wait);
        let holds_stream = self.waits.held().contains(WaitReason::Replication) && !self.is_replica();
        if std::mem::replace(&mut self.replication.is_stream_full, holds_stream) != holds_stream {
            self.refresh_pause();
        }
    }

    /// Tells all cores which of this core's subscribers lag behind their messages.
    pub fn set_lagging(&mut self, clients: impl Iterator<Item = ClientIndex>) {
        let subscribers = clients.filter_map(|client| self.clients.get(client).subscriptions.subscriber);
        let (lagging, own) = (Lagging::of(&self.pubsub.table, subscribers), self.core);
        if self.pubsub.lagging_on(own) != lagging {
            self.run_on_all_cores(move |cache| {
                cache.pubsub.set_lagging(own, lagging);
                cache.waits.wake(WaitReason::Messages);
            });
        }
    }
}

/// The wait of a request that would add to a full account.
pub(super) fn wait_of(cache: &Cache, cx: Context<'_>) -> Option<Wait> {
    if !cache.waits.held().contains_any(FED) {
        return None;
    }
    let mut held = cache.waits.held().iter().filter(|reason| FED.contains(*reason));
    cache.waits.hold(held.find(|reason| adds_to(cache, cx, *reason))?)
}

/// The wait of a write that may remove a value which a reply refers to, while such values fill their account. It also
/// waits if its key may have a large value on a core that is not here: see `cores_to_check`.
pub(super) fn removal_wait(cache: &Cache, cx: Context<'_>) -> Option<Wait> {
    let wait = cache.waits.hold(WaitReason::RemovedValues)?;
    adds_to(cache, cx, wait.reason).then(|| wait.retry_at(cache.now.mono_us + REMOVAL_POLL_US))
}

/// The cores whose shards `removal_wait` needs for an exact answer.
pub(super) fn cores_to_check(cache: &Cache, cx: Context<'_>) -> CoreSet {
    let mut cores = CoreSet::only(cache.shards.core());
    any_request(cache, cx, |lookup, request| {
        let owners = removable_keys(cache, lookup, request).map(|name| cache.shards.owner(cache.shards.slot(name)));
        cores = owners.fold(cores, CoreSet::with);
        false
    });
    cores
}

/// The full accounts to which a script's command adds. Call before it runs.
#[cold]
pub(super) fn fed_by(cache: &Cache, cx: Context<'_>) -> impl Iterator<Item = WaitReason> {
    let held = cache.waits.held().iter().filter(|it| FED.contains(*it) || *it == WaitReason::RemovedValues);
    held.filter(move |reason| adds_to(cache, cx, *reason))
}

fn adds_to(cache: &Cache, cx: Context<'_>, reason: WaitReason) -> bool {
    any_request(cache, cx, |lookup, request| {
        let flags = match lookup {
            Lookup::Command(_) if round::is_round(cache, cx) => flag::WRITE,
            Lookup::Command(command) => command.spec().flags,
            Lookup::Memcache(verb) if verb.writes() => flag::WRITE,
            Lookup::Memcache(_) | Lookup::Invalid(_) => return false,
        };
        if flags & flag::RUNS_SCRIPT != 0 && !cache.replication.is_primary(cx.client) {
            let since_us = cache.waits.held_since_us(reason).unwrap_or_default();
            return cache.scripts.script_cache.producers.contains(request.arg(1), reason, since_us);
        }
        let publishes = flags & flag::PUBSUB != 0 && flags & flag::MAY_REPLICATE != 0;
        let writes = !publishes && flags & (flag::WRITE | flag::MAY_REPLICATE) != 0;
        let is_sharded = matches!(lookup, Lookup::Command(Command::SPUBLISH));
        let kind = if is_sharded { SubscriptionKind::Shard } else { SubscriptionKind::Channel };
        let channel = || TopicName::new(&cache.shards, request.arg(1));
        match reason {
            // Only an attempt shows the size of a command's reply: see `execute::try_read`.
            WaitReason::Replies => false,
            WaitReason::Snapshot => writes,
            WaitReason::Replication => writes || publishes,
            WaitReason::Links => publishes && !is_sharded,
            WaitReason::Messages => publishes && cache.pubsub.has_lagging_subscriber(kind, &channel()),
            WaitReason::Core if publishes => cache.pubsub.audience(&cache.shards, kind, &channel()).count > 0,
            WaitReason::Core => writes && cache.shards.observers.notifies_clients(),
            _ => removable_keys(cache, lookup, request).any(|name| may_be_referenced(cache, cx.client, name)),
        }
    })
}

/// True if `is_it` holds for a request, or for one of the commands of an EXEC. One that MULTI only queues does nothing.
fn any_request(cache: &Cache, cx: Context<'_>, mut is_it: impl FnMut(Lookup, Request<'_>) -> bool) -> bool {
    let session = cache.clients.get(cx.client);
    if !cx.prepared.is(Command::EXEC) {
        return (session.modes() & mode::TRANSACTION == 0 || cx.client == ClientIndex::PROXY)
            && is_it(cx.prepared.lookup, cx.request);
    }
    session.queued().iter().any(|it| it.with(|request| is_it(cache.prepare(cx.client, request).lookup, request)))
}

/// The keys with large values that a request may replace or delete.
fn removable_keys<'a>(cache: &Cache, lookup: Lookup, request: Request<'a>) -> impl Iterator<Item = &'a [u8]> {
    let (command, key) = match lookup {
        Lookup::Command(command) => {
            let spec = command.spec();
            let may_remove = room::needs_memory(command) || spec.keys.access.contains(&"delete");
            ((spec.flags & flag::WRITE != 0 && may_remove).then_some(command), None)
        }
        Lookup::Memcache(verb) if verb.writes() => (None, request.get(verbs::key_at(verb)).map(Arg::bytes)),
        Lookup::Memcache(_) | Lookup::Invalid(_) => (None, None),
    };
    let keys = command.into_iter().flat_map(move |command| steps::keys_of(command, request));
    let keys = keys.chain(key.filter(|key| key.len() <= item::KEY_BYTES_MAX));
    keys.filter(|name| cache.shards.memory().large_values.bytes_of(cache.shards.place(name)) > 1)
}

/// False if the value of a key is here, and only the store refers to it.
fn may_be_referenced(cache: &Cache, client: ClientIndex, name: &[u8]) -> bool {
    let key = cache.shards.key_of(cache.shards.keyspace(cache.clients.get(client).database()), name);
    let is_shared = |item| match Source::of_large(&item) {
        Some(Source::Large(bytes) | Source::Flat(bytes)) => !bytes.is_unique(),
        _ => false,
    };
    !cache.shards.holds_slot(key.place.slot) || cache.shards.peek_stored(&key).is_some_and(is_shared)
}
