//! The replication section of INFO: the link to the primary, and the replicas.

use std::fmt::{self, Write};

use cache::dispatch::Cache;
use cache::replication::ReplicaStats;
use cache::stats::Report;

use super::fields;

/// How long a replica that has never synced may be promoted with the data that it started with. Sentinel cannot tell
/// how long its link has been down, so this stands in for Sentinel's default limit.
const UNSYNCED_SECONDS_MAX: u64 = 300;

pub(super) fn replication(cache: &Cache, report: &Report, text: &mut String) -> fmt::Result {
    let link = cache.replica_role.stats();
    fields!(text, "role": if link.primary.is_some() { "slave" } else { "master" });
    let seconds_since = |ms: u64| if ms == 0 { 0 } else { cache.now.unix_ms.saturating_sub(ms) / 1000 };
    if let Some(primary) = &link.primary {
        fields!(text,
            "master_host": primary.host,
            "master_port": primary.port,
            "master_link_status": if link.is_connected { "up" } else { "down" },
            "master_last_io_seconds_ago": if link.is_connected { seconds_since(link.heard_ms) as i64 } else { -1 },
            "master_sync_in_progress": u8::from(link.is_syncing),
            "slave_read_repl_offset": link.offset,
            "slave_repl_offset": link.offset,
        );
        let (has_synced, down_seconds) = (link.link_number > 0, seconds_since(link.down_since_ms));
        let has_keys = report.databases.iter().any(|database| database.keys > 0) || cache.primary_role.ssd_keys() > 0;
        // Sentinel never promotes a replica with priority 0. One without the data would then wipe the other copies.
        let has_copy = !cache.saves.is_loading() && (has_synced || has_keys && down_seconds <= UNSYNCED_SECONDS_MAX);
        if !link.is_connected {
            fields!(text, "master_link_down_since_seconds": if has_synced { down_seconds as i64 } else { -1 });
        }
        if let Some(error) = &link.apply_error {
            fields!(text, "replica_apply_error": error);
        }
        fields!(text,
            "slave_priority": if has_copy { cache.settings.replica_priority } else { 0 },
            "slave_read_only": u8::from(cache.settings.replica_read_only),
            "replica_announced": u8::from(cache.settings.replica_announced),
        );
    }
    let feed = cache.primary_role.stats();
    fields!(text, "connected_slaves": feed.replicas.len());
    for (number, replica) in feed.replicas.iter().enumerate() {
        let lag = if replica.heard_ms == 0 { -1 } else { seconds_since(replica.heard_ms) as i64 };
        let ReplicaStats { host, port, state, offset, .. } = replica;
        let host = interface::text::field::until(&[','], host);
        write!(text, "slave{number}:ip={host},port={port},state={state},offset={offset},lag={lag}\r\n")?;
    }
    let (id, offset) = match (&link.primary, feed.id.is_empty()) {
        (Some(_), _) => (&link.replication_id, link.offset),
        (None, false) => (&feed.id, feed.offset),
        (None, true) => (&cache.server_info.run_id, 0),
    };
    let failover_state = match (cache.primary_role.is_failing_over(), &link.primary) {
        (false, _) => "no-failover",
        (true, None) => "waiting-for-sync",
        (true, Some(_)) => "failover-in-progress",
    };
    let (id_before, offset_before) = feed.before.clone().unwrap_or_else(|| ("0".repeat(40), 0));
    fields!(text,
        "master_failover_state": failover_state,
        "master_replid": if id.is_empty() { &cache.server_info.run_id } else { id },
        "master_replid2": id_before,
        "master_repl_offset": offset,
        "second_repl_offset": if feed.before.is_some() { offset_before as i64 } else { -1 },
        "repl_backlog_active": u8::from(feed.backlog_max > 0),
        "repl_backlog_size": feed.backlog_max,
        "repl_backlog_first_byte_offset": feed.backlog.0,
        "repl_backlog_histlen": feed.backlog.1,
    );
    Ok(())
}
