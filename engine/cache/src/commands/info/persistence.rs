//! The persistence section of INFO: snapshots, the append-only file and loading.

use std::fmt::{self, Write};

use super::fields;
use crate::insight::Report;
use crate::serve::{Cache, LoadFigures};

pub(super) fn persistence(cache: &Cache, report: &Report, text: &mut String) -> fmt::Result {
    let (figures, current) = (cache.saves.figures(), cache.saves.current());
    let (now_s, log) = (cache.now.unix_ms / 1000, cache.feeding.figures().log);
    let seconds = |seconds: Option<u64>| seconds.map_or(-1, u64::cast_signed);
    fields!(text,
        "loading": u8::from(cache.saves.is_loading()),
        "async_loading": 0,
        "current_save_keys_total": current.map_or(0, |_| figures.keys),
        "rdb_changes_since_last_save": report.changes.saturating_sub(figures.changes_saved),
        "rdb_bgsave_in_progress": u8::from(current.is_some()),
        "rdb_last_save_time": figures.saved_s.unwrap_or(cache.started_unix_seconds()),
        "rdb_last_bgsave_status": if figures.failure.is_some() { "err" } else { "ok" },
        "rdb_last_bgsave_time_sec": seconds(figures.took_s),
        "rdb_current_bgsave_time_sec": seconds(current.map(|_| now_s.saturating_sub(figures.began_ms / 1000))),
        "rdb_saves": figures.saves,
        "rdb_last_load_keys_expired": figures.load.expired_keys,
        "rdb_last_load_keys_loaded": figures.load.keys,
        "aof_enabled": u8::from(log.is_on),
        "aof_rewrite_in_progress": u8::from(log.is_rewriting),
        "aof_last_bgrewrite_status": if log.has_rewrite_failed { "err" } else { "ok" },
        "aof_last_write_status": if log.failure.is_some() { "err" } else { "ok" },
    );
    if log.is_on {
        fields!(text,
            "aof_current_size": log.bytes,
            "aof_base_size": log.base_bytes,
            "aof_pending_rewrite": u8::from(log.wants_rewrite),
            "aof_buffer_length": log.pending_bytes,
        );
    }
    if cache.saves.is_loading() {
        loading(&figures.load, now_s, text)?;
    }
    Ok(())
}

/// How far the loading of a file is, in Redis's fields.
fn loading(load: &LoadFigures, now_s: u64, text: &mut String) -> fmt::Result {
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
