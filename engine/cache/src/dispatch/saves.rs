//! Starts snapshots, and prepares for an AOF replay or a shutdown.

use interface::CommandError;
use interface::modes::cache_mode;
use keyspace::{Busy, SsdPart, rdb};

use crate::dispatch::{Cache, role};
use crate::persistence::{BackupScope, BackupSnapshot};
use crate::replication::AckCounts;

impl Cache {
    /// Starts a save and returns its number. Requires all shards.
    pub fn begin_save(&mut self) -> Result<u64, CommandError> {
        if !self.saves.may_start() {
            return Err(CommandError::text("ERR Background save already in progress"));
        }
        Ok(start(self, Purpose::Save))
    }

    /// Starts the final save before shutdown, replacing any snapshot in progress. No client may be served afterwards.
    pub fn begin_last_save(&mut self) {
        start(self, Purpose::Save);
        self.saves.mark_last();
    }

    /// Starts a snapshot for replicas, and journals all changes from then on. Requires all shards. `None` if a snapshot
    /// or a load is in progress.
    pub fn begin_full_sync(&mut self) -> Option<u64> {
        if !self.saves.may_start() || self.saves.is_loading() {
            return None;
        }
        self.shards.begin_journal();
        if self.primary_role.has_stock_replica() {
            self.shards.journal_for_stock_replicas();
        }
        self.primary_role.set_journaling(true);
        Some(start(self, Purpose::Replicas))
    }

    /// Starts a save if one is due, and returns whether it did.
    pub fn begin_due_save(&mut self) -> bool {
        let is_due = self.is_save_due();
        if is_due {
            let before = self.saves.stats();
            let settings = &self.settings;
            // A backup with other contents than the snapshot file cannot stand in for a save, which then goes first.
            let differs =
                self.has_tiers() && settings.l2_snapshots == (before.wanted_backup == Some(BackupScope::Memory));
            let must_save = before.is_scheduled
                || !settings.save.is_empty() && before.flush_due_ms.is_some_and(|at_ms| at_ms <= self.now.unix_ms);
            let is_temporary = (differs || settings.save.is_empty()) && !must_save;
            let backup = before.wanted_backup.filter(|_| !(differs && must_save));
            let number = start(self, backup.map_or(Purpose::Save, Purpose::Backup));
            if let Some(scope) = backup {
                note_backup_snapshot(self, number, scope, is_temporary);
            } else if !before.is_scheduled
                && let Some(aside) = before.aside.filter(|aside| aside.number.is_none())
            {
                self.saves.note_aside_snapshot(aside, number);
            }
        }
        is_due
    }

    /// True if a scheduled save can start, or a save point is reached.
    pub fn is_save_due(&self) -> bool {
        self.saves.is_due(&self.settings.save, self.started_unix_seconds(), self.now.unix_ms)
    }

    /// True if a slow script has marked the shards on this core as busy.
    #[inline]
    pub fn has_busy_data(&self) -> bool {
        self.shards.busy() != Busy::No
    }

    /// Sets the `LOADING` mode, in which only commands that need no data are allowed.
    pub fn set_loading(&mut self, is_loading: bool) {
        self.modes.set(cache_mode::LOADING, is_loading);
    }

    /// Removes all data and stops journaling before the AOF is replayed. Requires all shards. Clients are served again
    /// after `end_replay`.
    pub fn clear_for_replay(&mut self) {
        self.shards.end_journal();
        self.shards.set_replica(true);
        role::refresh(self);
        self.clear_for_full_sync();
        if let Some(primary) = self.replica_role.stats().primary {
            // This restarts the replica link, which waits until the replay has finished.
            self.replica_role.set_target(Some(primary));
        }
    }

    /// Asks the replicas to acknowledge all writes so far, and returns counters of those that have. `None` while no
    /// replica receives writes.
    pub fn request_acks_for_shutdown(&mut self) -> Option<AckCounts> {
        self.shards.observers.is_journaled().then(|| self.replication.request_acks(&self.dataset.shards))
    }
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Purpose {
    Save,
    Backup(BackupScope),
    Replicas,
}

fn start(cache: &mut Cache, purpose: Purpose) -> u64 {
    let is_for_replicas = purpose == Purpose::Replicas;
    debug_assert!(cache.shards.held_cores().contains_all(cache.shards.all_cores()));
    let all = cache.shards.held_cores();
    let sums = cache.shards.map_cores(all, |shards| [shards.changes(), shards.key_count()]);
    let number = cache.saves.start(is_for_replicas, &sums, cache.replica_role.stats().applied, cache.now.unix_ms);
    cache.saves.note_shard_position(cache.cluster.clustering().and_then(|it| it.copy().to_text()));
    let mut libraries = Vec::new();
    cache.scripts.script_cache.libraries().iter().for_each(|library| rdb::write_library(&library.code, &mut libraries));
    let ssd = match purpose {
        _ if !cache.has_tiers() => SsdPart::None,
        Purpose::Backup(BackupScope::All { .. }) => SsdPart::All,
        Purpose::Save if cache.settings.l2_snapshots => SsdPart::Remaining,
        Purpose::Replicas if cache.primary_role.choose_ssd_snapshot(number) => SsdPart::Remaining,
        Purpose::Backup(_) | Purpose::Save | Purpose::Replicas => SsdPart::None,
    };
    cache.shards.begin_snapshot_of(number, libraries, ssd);
    number
}

/// Records the role and the slots as they are at the start of a backup's snapshot.
fn note_backup_snapshot(cache: &mut Cache, number: u64, scope: BackupScope, is_temporary: bool) {
    let all = cache.shards.held_cores();
    let on_ssd = cache.shards.map_cores(all, |shards| shards.tier_report().key_count);
    let omitted_keys = if scope == BackupScope::Memory { on_ssd.iter().sum() } else { 0 };
    let clustering = cache.cluster.clustering();
    let is_primary = !cache.is_replica() && clustering.is_none_or(|it| it.leased_until_us() > cache.now.mono_us);
    let view = clustering.map(|it| it.cluster_state()).map(|state| (state.view.clone(), state.own));
    let began_ms = cache.now.unix_ms;
    cache.saves.note_backup_snapshot(BackupSnapshot {
        number,
        is_temporary,
        began_ms,
        is_primary,
        view,
        scope,
        omitted_keys,
    });
}
