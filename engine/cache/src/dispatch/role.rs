//! Replication steps that affect the whole core: attaching replicas and the primary, and changing roles.

use interface::modes::cache_mode;
use interface::{Call, CommandError};

use crate::dispatch::{Cache, Effect, admission, blocking};
use crate::replication::{ApplyState, JournalEvent, Primary};
use crate::session::ClientIndex;

impl Cache {
    /// True if the command comes from the primary or the AOF, also if another core has forwarded it here. Commands must
    /// ask this, and not whether their client is the primary's connection.
    pub fn is_replicated(&self, call: &Call<'_>) -> bool {
        self.replication.is_primary(call.client) || call.client == ClientIndex::PROXY && self.is_replaying()
    }

    /// Completes the handshake and hands the client's connection to the replication source.
    pub fn become_replica(&mut self, client: ClientIndex) -> Result<(), CommandError> {
        if !self.primary_role.is_enabled() {
            return Err(CommandError::text("ERR this runtime does not support replicas"));
        }
        let mut pending_replica = std::mem::take(self.replication.pending_replica(client));
        pending_replica.login = Some(self.primary_role.log_in(std::sync::Arc::clone(self.clients.get(client).user())));
        self.primary_role.add_replica(&pending_replica);
        self.effects.push(Effect::AttachReplica { client, pending_replica });
        Ok(())
    }

    /// Propagates a command unchanged. For commands that affect no key.
    pub(crate) fn propagate_verbatim(&mut self, call: &Call<'_>) {
        if self.shards.observers.is_journaled() {
            let words: Vec<&[u8]> = call.request.args().iter().map(|arg| arg.bytes()).collect();
            self.shards.propagate_command(&words);
        }
    }

    /// Pauses writes on this core until the failover ends.
    pub fn pause_for_failover(&mut self) {
        self.replication.is_paused_for_failover = true;
        self.refresh_pause();
    }

    /// Sets or clears the primary. Requires all shards, and no request in flight.
    pub fn set_primary(&mut self, primary: Option<Primary>) -> Result<(), CommandError> {
        change_primary(self, primary, false)
    }

    /// True if the AOF replay should not end yet, because keys could then be evicted for values that are about to
    /// shrink. Requires all shards.
    pub fn awaits_compression(&mut self) -> bool {
        self.shards.refresh_compression();
        let held = self.shards.held_cores();
        let cores = self.shards.map_cores(held, |shards| (shards.is_compressing(), shards.memory().charged_bytes()));
        let used_bytes: u64 = cores.iter().map(|(_, bytes)| bytes).sum();
        cores.iter().any(|(is_compressing, _)| *is_compressing) && used_bytes > self.memory_limit() / 2
    }

    /// Ends the AOF replay and starts journaling. Requires all shards.
    pub fn end_replay(&mut self) {
        self.shards.begin_journal();
        self.primary_role.set_journaling(true);
        if self.shards.end_base_load() {
            // Otherwise the next start would load the whole base into memory before it replays the evictions.
            self.primary_role.request_rewrite();
        }
        let skipped_count = self.shards.propagate_skipped_ssd_items();
        self.saves.note_load(|load| load.skipped_ssd_keys = skipped_count);
        if self.replica_role.stats().primary.is_none() {
            self.shards.set_replica(false);
            refresh(self);
        }
        record_replayed_keys(self);
    }

    /// Applies a failover's role change: replicate `primary`, or become a primary again if it is `None`. Requires all
    /// shards.
    pub fn apply_failover_role(&mut self, primary: Option<Primary>) {
        if !self.primary_role.is_failing_over() {
            // The failover was aborted in the meantime.
            return;
        }
        let takes_over = primary.is_some();
        // This cannot fail: a runtime that performs failovers supports replication.
        let _ = change_primary(self, primary, takes_over);
        if !takes_over {
            self.primary_role.set_failing_over(false);
        }
    }

    /// Makes this core a replica at startup.
    pub fn start_as_replica(&mut self) {
        self.shards.set_replica(true);
        refresh(self);
    }

    /// Prepares this core at startup to load the base of an AOF within `maxmemory`. No commands may follow the base.
    pub fn start_with_aof_base(&mut self) {
        self.shards.begin_base_load();
        self.primary_role.set_journaling(true);
    }

    /// Records that the former primary's connection is closed.
    pub fn finish_detach(&mut self) {
        self.replication.former_primary = None;
        self.modes.set(cache_mode::DETACHING, false);
    }

    /// Removes all data before a full sync is loaded, and rejects clients until it is. Requires all shards.
    pub fn clear_for_full_sync(&mut self) {
        self.shards.clear_all();
        self.shards.touch_all_watched();
        self.remove_functions().expect("removing functions cannot fail");
        if let Some(primary) = self.replication.primary.take() {
            self.effects.push(Effect::Close(primary));
        }
        self.saves.set_loading(true);
        self.set_loading(true);
    }

    /// True if any key, function or index exists. Requires all shards.
    pub fn has_data(&mut self) -> bool {
        let all = self.shards.held_cores();
        self.shards.map_cores(all, |shards| shards.key_count()).iter().any(|count| *count > 0)
            || !self.scripts.script_cache.libraries().is_empty()
            || self.shards.all_indexes().len() > 0
    }

    /// Marks a client as the primary's connection. Each core may have one, but only that of the first is listed.
    pub fn attach_primary(&mut self, client: ClientIndex) {
        self.replication.apply_state = ApplyState::default();
        self.trust(client);
        if self.shards.core().index() > 0 {
            self.clients.hide(client);
        }
        self.replication.primary = Some(client);
    }
}

/// Picks up changes of the shared replication state; called with each sweep.
pub(super) fn sample(cache: &mut Cache) {
    if cache.primary_role.has_stock_replica() {
        cache.shards.journal_for_stock_replicas();
    }
    if cache.shards.observers.is_journaled() && !cache.primary_role.is_journaling() {
        cache.shards.end_journal();
    }
    if cache.replication.is_paused_for_failover && !cache.primary_role.is_failing_over() {
        cache.replication.is_paused_for_failover = false;
        cache.refresh_pause();
        if cache.is_replica() {
            blocking::unblock_writers(cache);
        }
    }
    admission::refresh_write_error(cache);
    admission::refresh_staleness(cache);
}

/// Passes the memory limit of the process to this core's shards.
pub(super) fn apply_memory_limit(cache: &mut Cache) {
    let set_bytes = cache.settings.memory_limit(cache.host_memory_bytes);
    // A replica must hold everything that its primary sends.
    let bytes = if cache.is_replica() { set_bytes.max(cache.host_memory_bytes) } else { set_bytes };
    cache.shards.set_limit(bytes);
    let soft_bytes = cache.is_replica().then_some(set_bytes);
    cache.shards.memory_mut().set_soft_limit(soft_bytes);
}

fn change_primary(cache: &mut Cache, primary: Option<Primary>, takes_over: bool) -> Result<(), CommandError> {
    if primary.is_some() && !cache.replica_role.is_enabled() {
        return Err(CommandError::text("ERR this runtime does not support REPLICAOF"));
    }
    match (cache.shards.is_replica(), &primary) {
        (true, None) => {
            // Start journaling on promotion, so that the old primary's other replicas can resync partially from this
            // server.
            cache.shards.begin_journal();
            cache.primary_role.set_journaling(true);
            cache.primary_role.expect_inherited_position();
            cache.replication.journal_events.push(JournalEvent::Promoted);
        }
        (false, Some(_)) if cache.shards.observers.is_journaled() => {
            // Record where this server's stream ends. If the new primary is one of its former replicas, it can resync
            // partially from there.
            cache.primary_role.expect_final_position();
            cache.replication.journal_events.push(JournalEvent::Demoted);
        }
        (false, Some(_)) => cache.primary_role.set_final_position(None),
        _ => {}
    }
    cache.shards.set_replica(primary.is_some());
    if !cache.saves.is_loading() {
        // The next primary may send no dictionaries.
        cache.shards.dictionaries().lead();
    }
    let address = primary.as_ref().map_or(String::new(), |primary| format!("{} {}", primary.host, primary.port));
    if !cache.is_clustered() {
        cache.config.note_primary(&address);
    }
    cache.replica_role.set_target_as(primary, takes_over);
    refresh(cache);
    admission::refresh_staleness(cache);
    Ok(())
}

/// Updates this core after a role change, which is recorded in its shards.
pub(super) fn refresh(cache: &mut Cache) {
    let is_replica = cache.shards.is_replica();
    if is_replica == cache.is_replica() {
        return;
    }
    cache.modes.set(cache_mode::REPLICA, is_replica);
    cache.flights.note_role(is_replica);
    admission::refresh_staleness(cache);
    let policy = eviction_policy(cache);
    cache.shards.memory_mut().set_policy(policy);
    apply_memory_limit(cache);
    // A FAILOVER can still fail, so `sample` unblocks the clients when it ends.
    if is_replica && !cache.replication.is_paused_for_failover {
        blocking::unblock_writers(cache);
    }
    if !is_replica && let Some(primary) = cache.replication.primary.take() {
        // Commands of the former primary that have not run yet are dropped.
        cache.effects.push(Effect::DetachPrimary(primary));
        cache.replication.former_primary = Some(primary);
        cache.modes.set(cache_mode::DETACHING, true);
    }
}

/// True if this client is the former primary's connection.
pub(super) fn is_detaching(cache: &Cache, client: ClientIndex) -> bool {
    cache.modes.any(cache_mode::DETACHING) && cache.replication.former_primary == Some(client)
}

/// The effective eviction policy. Replicas do not evict.
pub(super) fn eviction_policy(cache: &Cache) -> l1::Policy {
    if cache.is_replica() { l1::Policy::NoEviction } else { cache.settings.maxmemory_policy }
}

/// Records the key count and any excess over `maxmemory` after the AOF was replayed. Requires all shards.
fn record_replayed_keys(cache: &mut Cache) {
    let evicts = eviction_policy(cache) != l1::Policy::NoEviction;
    let held = cache.shards.held_cores();
    let used = cache.shards.map_cores(held, |shards| shards.memory().charged_bytes());
    let excess_bytes = used.iter().sum::<u64>().saturating_sub(cache.settings.memory_limit(cache.host_memory_bytes));
    cache.saves.note_load(|load| load.excess_bytes = if evicts { excess_bytes } else { 0 });
    let keys = cache.shards.map_cores(held, |shards| shards.key_count()).iter().sum();
    cache.saves.note_load(|load| load.keys_after_replay = keys);
}
