//! Operator actions and host failures.
//!
//! An action logs what it does, runs its checks, and restores the invariant of [`Run`] before it returns.

mod backlog;
pub mod backups;
mod overload;
mod persistence;
mod replication;
pub mod restart;
mod roles;
pub mod values;

use super::action::{Action, action};
use super::run::Run;
use super::settings::NodeSettings;

/// All actions.
pub fn table<'a>() -> Vec<Action<Run<'a>>> {
    vec![
        action("compare", values::compare),
        action("fill", values::fill).weight(2).restart_percent(20),
        action("write-large", values::write_large).only_if(|run| run.settings.large_bytes > 0).restart_percent(30),
        action("drain-backlog", backlog::drain).only_if(backlog::applies).weight(4).restart_percent(20),
        action("flood", overload::flood).only_if(|run| is_pinion(run) && !run.had_full_disk).restart_percent(30),
        action("flush", values::flush).restart_percent(60),
        action("restart-primary", restart::primary).weight(4).restart_percent(10),
        action("restart-replica", restart::replica).only_if(has_replicas).weight(5),
        action("stop-with-lag", restart::with_lagging_replicas)
            .only_if(|run| has_replicas(run) && is_pinion(run))
            .weight(2),
        action("second-server", restart::second_server).only_if(|run| is_pinion(run) && primary(run).persists()),
        action("tear-aof", restart::with_torn_aof)
            .only_if(|run| primary(run).has_aof && !primary(run).is_encrypted)
            .restart_percent(30),
        action("stop-on-full-disk", restart::on_full_disk).only_if(can_fill_disk).weight(2),
        action("fill-disk", persistence::fill_disk).only_if(can_fill_disk).restart_percent(30),
        action("save", persistence::save).only_if(is_pinion).weight(3).restart_percent(40),
        action("rewrite", persistence::rewrite).only_if(|run| primary(run).has_aof).weight(3).restart_percent(40),
        action("schedule-save", persistence::schedule_save).only_if(|run| primary(run).has_aof).restart_percent(20),
        action("toggle-aof", persistence::toggle_aof).weight(3).restart_percent(50),
        action("set-save", persistence::set_save).only_if(|run| !primary(run).has_ssd).restart_percent(30),
        action("wait-fsync", persistence::wait_for_fsync)
            .only_if(|run| primary(run).fsyncs_aof())
            .weight(2)
            .restart_percent(60),
        action("backup", backups::take)
            .only_if(|run| run.settings.has_bucket && !run.had_full_disk)
            .weight(7)
            .restart_percent(20),
        action("restore", backups::restore).only_if(backups::can_restore).weight(14).restart_percent(40),
        action("cut-link", replication::cut_link).only_if(has_replicas).weight(2),
        action("interrupt-sync", replication::interrupt_full_sync).only_if(has_replicas).weight(4).restart_percent(10),
        action("freeze", replication::freeze).only_if(has_replicas).weight(2),
        action("unsupported", replication::send_unsupported).only_if(|run| !is_pinion(run)),
        action("wait", replication::wait).only_if(has_replicas),
        action("wait-replica-fsync", replication::wait_for_replica_fsync)
            .only_if(replication::can_wait_for_fsync)
            .weight(3),
        action("failover", roles::failover).only_if(has_replicas).weight(3).restart_percent(20),
        action("promote", roles::promote).only_if(has_replicas).weight(2).restart_percent(20),
    ]
}

fn is_pinion(run: &Run) -> bool {
    primary(run).is_pinion()
}

fn has_replicas(run: &Run) -> bool {
    run.nodes.len() > 1
}

/// A full disk is simulated with a file size limit. That rules out an SSD tier: the limit would also block its
/// overwrites, which a real full disk allows.
fn can_fill_disk(run: &Run) -> bool {
    primary(run).is_pinion() && primary(run).persists() && !primary(run).has_ssd
}

fn primary<'a>(run: &'a Run) -> &'a NodeSettings {
    &run.nodes[run.primary].settings
}
