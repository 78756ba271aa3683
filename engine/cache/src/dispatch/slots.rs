//! Keeps a core's open slots current, and checks that this node serves a command's keys.

use interface::spec::{Command, flag, keys};
use protocol::Request;

use crate::cluster::{ClusterMember, SlotError};
use crate::dispatch::{Cache, Lookup};
use crate::session::ClientIndex;
use crate::wait::{Wait, WaitReason};

/// How often a core checks for a new lease, or for the release of newly gained slots, in microseconds.
const SETTLED_EVERY_US: u64 = 1000;

/// Rechecks this node's lease, and whether newly gained slots have been released by their previous owners. Called at
/// the start of each tick.
pub(super) fn refresh_lease(cache: &mut Cache) {
    let Some(membership) = &mut cache.cluster.membership else { return };
    let has_changed = membership.refresh_lease(cache.dataset.now.mono_us, &cache.dataset.settings);
    let must_poll = membership.is_leased && membership.has_unsettled_slots() || membership.awaits_lease;
    if has_changed {
        refresh_open_slots(cache);
    }
    if must_poll {
        cache.waits.wake_at(WaitReason::Slot, cache.dataset.now.mono_us + SETTLED_EVERY_US);
    }
}

/// Recomputes which slots are open to all clients, after a change of the view, the lease or the settings.
pub(super) fn refresh_open_slots(cache: &mut Cache) {
    let Some(membership) = &mut cache.cluster.membership else { return };
    membership.refresh_open_slots(cache.dataset.shards.slot_map(), &cache.dataset.settings);
    let wait = membership.holds_requests().then(|| Wait::new(WaitReason::Slot));
    cache.set_hold(WaitReason::Slot, wait);
    // Other slots may be held now, and commands may have been waiting for this view.
    [WaitReason::Slot, WaitReason::Node].into_iter().for_each(|reason| cache.waits.wake(reason));
}

/// Checks that all keys of a command are in one slot, and that this node serves it to this client.
pub(super) fn check_command(
    cache: &Cache,
    client: ClientIndex,
    command: Command,
    request: Request<'_>,
) -> Result<(), SlotError> {
    let mut named = NamedKeys::default();
    // The migration commands work on slots that are not served to clients.
    match command {
        Command::PINION_EXPORT => return Ok(()),
        _ if command.has(flag::IMPORTS) => {
            return cache.cluster.check_import(&cache.settings, &cache.clients, client, keyspace::slot(request.arg(2)));
        }
        _ => {}
    }
    if command == Command::EXEC {
        for request in cache.clients.get(client).queued() {
            request.with(|request| match cache.prepare(client, request).lookup {
                Lookup::Command(command) => named.add(cache, command, request),
                Lookup::Memcache(_) | Lookup::Invalid(_) => Ok(()),
            })?;
        }
    } else {
        named.add(cache, command, request)?;
    }
    let session = cache.clients.get(client);
    let flags = session.flags_of(command);
    if flags & flag::RUNS_SCRIPT != 0 && cache.cluster.awaits_lease() && !cache.is_replica() {
        return Err(SlotError::Held);
    }
    let Some(slot) = named.slot else {
        return cache.cluster.check_keyless(flags & (flag::WRITE | flag::RUNS_SCRIPT) != 0);
    };
    if session.is_peer && cache.cluster.is_importer(session.id(), slot) {
        return cache.cluster.check_import(&cache.settings, &cache.clients, client, slot);
    }
    let is_message = command.has(flag::SHARDED);
    // Only the primary's messages reach all subscribers of a shard.
    let writes = flags & flag::WRITE != 0 || command == Command::SPUBLISH && cache.is_replica();
    cache.cluster.check_slot(
        &cache.settings,
        slot,
        is_message,
        writes,
        (session.reads_replicas || cache.cluster.reads_when_down(&cache.settings)) && named.allow_copy(cache),
    )
}

/// Checks the keys of a command called by a script.
pub(super) fn check_script_call(cache: &Cache, command: Command, request: Request<'_>) -> Result<(), SlotError> {
    let mut named = NamedKeys::default();
    named.add(cache, command, request)?;
    let Some(slot) = named.slot else { return Ok(()) };
    let writes = command.spec().flags & flag::WRITE != 0;
    // The script began under the lease, and its reply waits for the next one.
    let may_finish = |it: &ClusterMember| {
        it.awaits_lease && it.cluster_state.owns(slot) && !it.is_closed(slot) && it.cluster_state.held.is_empty()
    };
    if cache.cluster.membership.as_deref().is_some_and(may_finish) {
        return Ok(());
    }
    cache.cluster.check_slot(&cache.settings, slot, false, writes, named.allow_copy(cache))
}

/// What decides where a request may run.
#[derive(Default)]
struct NamedKeys {
    /// The slot of all its keys and sharded channels.
    slot: Option<u16>,
    /// The tightest consistency class among its keys.
    bound_ms: Option<u64>,
}

impl NamedKeys {
    fn add(&mut self, cache: &Cache, command: Command, request: Request<'_>) -> Result<(), SlotError> {
        match command {
            Command::SSUBSCRIBE | Command::SUNSUBSCRIBE => {
                request.args()[1..].iter().try_for_each(|channel| self.add_slot(channel.bytes()))
            }
            Command::SPUBLISH => self.add_slot(request.arg(1)),
            Command::CLUSTERSCAN if request.arg(1) != b"0" => self.add_slot(request.arg(1)),
            _ if command.spec().keys.is_empty() => Ok(()),
            _ => {
                // A command with malformed arguments fails anyway.
                let positions = keys::positions(command.spec().keys, request.args()).unwrap_or_default();
                let target = command.store_target(request.args());
                positions.into_iter().chain(target).map(|at| request.arg(at)).try_for_each(|key| {
                    let bound_ms = cache.cluster.classes().and_then(|classes| classes.bound_ms(key));
                    self.bound_ms = self.bound_ms.into_iter().chain(bound_ms).min();
                    self.add_slot(key)
                })
            }
        }
    }

    fn add_slot(&mut self, name: &[u8]) -> Result<(), SlotError> {
        let next = keyspace::slot(name);
        if *self.slot.get_or_insert(next) == next { Ok(()) } else { Err(SlotError::CrossSlot) }
    }

    /// True if their classes let this node serve them without being their leased primary.
    fn allow_copy(&self, cache: &Cache) -> bool {
        self.bound_ms.zip(self.slot).is_none_or(|(ms, slot)| cache.cluster.is_within(ms, slot, cache.now.mono_us))
    }
}
