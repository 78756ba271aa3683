//! The persistence section of INFO: snapshots, the append-only file and loading.

use std::fmt;

use cache::dispatch::Cache;
use cache::persistence::{AofStats, BackupStats, LoadStats};
use cache::stats::Report;

use super::fields;

pub(super) fn persistence(cache: &Cache, report: &Report, text: &mut String) -> fmt::Result {
    let (stats, current) = (cache.saves.stats(), cache.saves.current());
    let now_s = cache.now.unix_ms / 1000;
    let is_for_file = current.is_some() && !cache.saves.is_for_replicas();
    // As in Redis, a full sync counts as a background save and a rewrite does not.
    let is_saving = current.is_some() && current != cache.saves.aof_mailbox().rewrite_snapshot;
    let saving_s = is_for_file.then(|| now_s.saturating_sub(stats.began_ms / 1000));
    fields!(text,
        "loading": u8::from(cache.saves.is_loading()),
        "async_loading": 0,
        "current_save_keys_total": if is_for_file { stats.keys } else { 0 },
        "rdb_changes_since_last_save": report.changes.saturating_sub(stats.changes_saved),
        "rdb_bgsave_in_progress": u8::from(is_saving || stats.is_scheduled && current.is_none()),
        "rdb_last_save_time": stats.saved_s.unwrap_or(cache.started_unix_seconds()),
        "rdb_last_bgsave_status": if stats.failure.is_some() { "err" } else { "ok" },
        "rdb_last_bgsave_time_sec": seconds(stats.took_s),
        "rdb_current_bgsave_time_sec": seconds(saving_s),
        "rdb_saves": stats.saves,
        "rdb_last_load_keys_expired": stats.load.expired_keys,
        "rdb_last_load_keys_loaded": stats.load.keys,
        "rdb_bgsave_scheduled": u8::from(stats.is_scheduled),
    );
    append_only_file(cache, &cache.primary_role.stats().aof, is_for_file, text)?;
    let backup = cache.saves.backups().stats.clone();
    if backup.is_on {
        backups(&backup, text)?;
    }
    if cache.saves.is_loading() {
        loading(&stats.load, now_s, text)?;
    }
    Ok(())
}

/// Writes the AOF fields. The AOF writer's stats may be 100 ms old, so a rewrite requested since then is added to them:
/// clients poll until no rewrite is in progress or scheduled, and then rely on the files.
fn append_only_file(cache: &Cache, log: &AofStats, is_saving: bool, text: &mut String) -> fmt::Result {
    let is_on = cache.settings.appendonly;
    let is_requested = cache.saves.aof_mailbox().rewrite_requests > log.requests_seen;
    let is_wanted = is_on && (is_requested || log.wants_rewrite);
    let is_in_progress = is_on && log.is_rewriting || is_wanted && !is_saving;
    let is_scheduled = !is_in_progress && (is_wanted || is_on && (!log.is_on || log.needs_rewrite));
    fields!(text,
        "aof_enabled": u8::from(is_on),
        "aof_rewrite_in_progress": u8::from(is_in_progress),
        "aof_rewrite_scheduled": u8::from(is_scheduled),
        "aof_last_rewrite_time_sec": seconds(log.rewrites.last_s),
        "aof_current_rewrite_time_sec": seconds(log.rewrites.current_s),
        "aof_last_bgrewrite_status": if log.rewrites.consecutive_failures > 0 { "err" } else { "ok" },
        "aof_rewrites": log.rewrites.count,
        "aof_rewrites_consecutive_failures": log.rewrites.consecutive_failures,
        "aof_last_write_status": if log.failure.is_some() { "err" } else { "ok" },
    );
    if is_on {
        fields!(text,
            "aof_current_size": log.bytes,
            "aof_base_size": log.base_bytes,
            "aof_pending_rewrite": u8::from(is_scheduled),
            "aof_buffer_length": log.pending_bytes,
            "aof_pending_bio_fsync": u8::from(log.is_syncing),
            "aof_delayed_fsync": log.delayed_syncs,
        );
    }
    Ok(())
}

fn backups(stats: &BackupStats, text: &mut String) -> fmt::Result {
    fields!(text,
        "backup_in_progress": u8::from(stats.is_running),
        "backup_last_status": if stats.failure.is_some() { "err" } else { "ok" },
        "backup_last_time": seconds(stats.last_ms.map(|ms| ms / 1000)),
        "backup_last_bytes": stats.last_bytes,
        "backup_next_time": seconds(stats.due_ms.map(|ms| ms / 1000)),
        "backups_completed": stats.completed,
        "backups_failed": stats.failed,
        "backups_restored": stats.restores,
        "backup_warmed_keys": stats.warmed_keys,
        "backup_unwarmed_keys": stats.unwarmed_keys,
    );
    Ok(())
}

/// A duration as INFO prints it: -1 for none.
fn seconds(seconds: Option<u64>) -> i64 {
    seconds.map_or(-1, u64::cast_signed)
}

/// The progress of loading a file.
fn loading(load: &LoadStats, now_s: u64, text: &mut String) -> fmt::Result {
    let (bytes, loaded_bytes) = (load.bytes.max(1) as f64, load.loaded_bytes as f64);
    let spent_s = now_s.saturating_sub(load.began_s) as f64;
    let left_s = if loaded_bytes > 0.0 { spent_s * (bytes - loaded_bytes) / loaded_bytes } else { 1.0 };
    fields!(text,
        "loading_start_time": load.began_s,
        "loading_total_bytes": load.bytes,
        "loading_loaded_bytes": load.loaded_bytes,
        "loading_loaded_perc": format_args!("{:.2}", 100.0 * loaded_bytes / bytes),
        "loading_eta_seconds": left_s as u64,
    );
    Ok(())
}
