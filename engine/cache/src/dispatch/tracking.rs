//! Client tracking across cores: enabling it, recording reads, and sending invalidations.

use std::collections::BTreeMap;
use std::sync::Arc;

use interface::CommandError;
use interface::spec::{Command, flag, keys};
use item::Key;
use keyspace::{CoreId, CoreSet, QueuedInvalidation};
use protocol::{Reply, Request, Version};

use crate::dispatch::{Cache, Effect, Outcome, notifications};
use crate::pubsub::{Invalidation, TrackedKeys};
use crate::session::{ClientIndex, ClientTracking};

impl Cache {
    /// Turns tracking off for a client.
    pub fn disable_tracking(&mut self, client: ClientIndex) {
        if self.clients.get(client).tracking.is_some() {
            set_options(self, client, None);
        }
    }

    /// Sends invalidations from core `from` to the clients of this core.
    pub fn receive_invalidations(&mut self, from: CoreId, list: Vec<QueuedInvalidation>) {
        let (home, mut elsewhere) = (self.shards.core(), BTreeMap::<CoreId, Vec<_>>::new());
        for (client, invalidation) in self.tracking.resolve(&self.clients, from, list, self.shards.core_count()) {
            let session = self.clients.get(client);
            let Some(target) = session.tracking.as_ref().and_then(|tracking| tracking.redirect) else {
                if session.version() == Version::Resp3 {
                    let message = invalidation.encode(Version::Resp3);
                    self.effects.push(Effect::Push { to: vec![client], message, is_invalidation: true });
                }
                continue;
            };
            match (self.clients.core_of(target), session.id()) {
                (core, id) if core == home => invalidate_redirected(self, target, id, home, &invalidation),
                (core, id) => elsewhere.entry(core).or_default().push((target, id, invalidation)),
            }
        }
        // One task per core: a task for each key would queue up faster than the mesh carries them.
        for (core, list) in elsewhere {
            self.effects.run_on(CoreSet::only(core), move |cache: &mut Cache| {
                for (target, id, invalidation) in &list {
                    invalidate_redirected(cache, *target, *id, home, invalidation);
                }
            });
        }
    }
}

/// Turns tracking on for a client, or changes its options.
pub fn enable(cache: &mut Cache, client: ClientIndex, command: Command, tracking: ClientTracking) -> Outcome {
    let Some(id) = tracking.redirect else { return enable_now(cache, client, command, tracking) };
    let exists = move |cache: &mut Cache| cache.clients.by_id(id).is_some();
    let job = cache.gather_job(command, exists, move |cache, answers, _| {
        if !answers.contains(&true) {
            return Err(CommandError::text("ERR The client ID you want redirect to does not exist"));
        }
        Ok(enable_now(cache, client, command, tracking))
    });
    Outcome::Job(Box::new(job))
}

fn enable_now(cache: &mut Cache, client: ClientIndex, command: Command, tracking: ClientTracking) -> Outcome {
    set_options(cache, client, Some(tracking));
    // Reply only after an empty task has run on every core. Cores handle tasks in order, so by then they have all
    // applied the new options.
    let job = cache.gather_job(
        command,
        |_| (),
        |_, _, reply| {
            reply.ok();
            Ok(Outcome::Done)
        },
    );
    Outcome::Job(Box::new(job))
}

/// Sets a client's tracking options, and updates the other cores if that makes a difference.
fn set_options(cache: &mut Cache, client: ClientIndex, tracking: Option<ClientTracking>) {
    cache.tracking.set_options(&mut cache.clients, client, tracking);
    let own = cache.shards.core();
    if let Some(keys) = cache.tracking.changed_tracked_keys(own) {
        set_tracked_keys(cache, own, &keys);
        cache.run_on_other_cores(move |cache| set_tracked_keys(cache, own, &keys));
    }
}

fn set_tracked_keys(cache: &mut Cache, core: CoreId, keys: &Arc<TrackedKeys>) {
    cache.tracking.set_tracked_by(core, keys);
    notifications::update_interest(cache);
}

/// Records client `id` as a reader of the command's local keys. Called before the command runs.
#[cold]
pub(super) fn record_reads(cache: &mut Cache, id: u64, client: ClientIndex, command: Command, request: Request<'_>) {
    let spec = command.spec();
    if spec.keys.is_empty() || spec.flags & flag::READONLY == 0 || spec.flags & flag::RUNS_SCRIPT != 0 {
        return;
    }
    let keyspace = cache.shards.keyspace(cache.clients.get(client).database());
    for at in keys::positions(spec.keys, request.args()).unwrap_or_default() {
        let bytes = request.arg(at);
        let key = Key { keyspace, place: cache.shards.place(bytes), bytes };
        if bytes.len() <= item::KEY_BYTES_MAX && cache.shards.holds_slot(key.place.slot) {
            cache.shards.track_key(&key, id);
        }
    }
}

/// Sends the pending invalidations to the cores of their clients.
pub(super) fn send_invalidations(cache: &mut Cache) {
    let all = cache.shards.observers.take_invalidations();
    let lists = cache.tracking.split_by_core(&cache.clients, all, cache.shards.core_count());
    for (core, stale) in lists.into_iter().enumerate().filter(|(_, list)| !list.is_empty()) {
        let core = CoreId(core as u16);
        if core == cache.shards.core() {
            cache.receive_invalidations(core, stale);
        } else {
            cache.effects.push(Effect::Invalidate { core, stale });
        }
    }
}

/// Sends an invalidation to client `target`, on behalf of client `id`, which is on core `home` and redirects its
/// invalidations there.
fn invalidate_redirected(cache: &mut Cache, target: u64, id: u64, home: CoreId, invalidation: &Invalidation) {
    let Some(client) = cache.clients.by_id(target) else {
        if home == cache.shards.core() {
            return break_redirect(cache, id);
        }
        let task = move |cache: &mut Cache| break_redirect(cache, id);
        return cache.effects.run_on(CoreSet::only(home), task);
    };
    let session = cache.clients.get(client);
    // In RESP2 only a subscriber can distinguish a message from a reply.
    if session.version() == Version::Resp3 || session.is_subscriber() {
        let message = invalidation.encode(session.version());
        cache.effects.push(Effect::Push { to: vec![client], message, is_invalidation: false });
    }
}

/// Notifies client `id` that its redirect target is gone, so it is missing invalidations.
fn break_redirect(cache: &mut Cache, id: u64) {
    let Some(client) = cache.clients.by_id(id) else { return };
    let session = cache.clients.get_mut(client);
    let version = session.version();
    let Some(tracking) = &mut session.tracking else { return };
    tracking.is_redirect_broken = true;
    if version == Version::Resp3 {
        let (mut bytes, mut splices) = (Vec::new(), Vec::new());
        let mut reply = Reply::new(&mut bytes, &mut splices, version);
        reply.push(2);
        reply.bulk(b"tracking-redir-broken");
        reply.integer(tracking.redirect.unwrap_or_default() as i64);
        cache.effects.push(Effect::Push { to: vec![client], message: bytes.into(), is_invalidation: true });
    }
}
