//! The table of problems. Each rule is a pure function of one sample.
//!
//! A rule's ID is the heading of its runbook in docs/operate/runbooks.md. Its texts must contain nothing that a client
//! has sent, because they are shown without a login.

mod cluster;
mod load;
mod security;
mod server;
#[cfg(test)]
pub(crate) mod tests;

use crate::{Problem, Severity, Status};

/// What a problem concerns.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Scope {
    /// One server, in a cluster or not.
    Server,
    /// One node of a cluster.
    Node,
    /// The whole cluster. Every node reports it.
    Cluster,
}

pub(crate) struct Rule {
    pub id: &'static str,
    pub scope: Scope,
    /// How long the condition must hold before it is reported.
    pub after_ms: u64,
    /// Returns the problem without its ID and node.
    pub check: fn(&Status) -> Option<Problem>,
}

const fn rule(id: &'static str, scope: Scope, after_s: u64, check: fn(&Status) -> Option<Problem>) -> Rule {
    // Samples are a second apart, give or take.
    Rule { id, scope, after_ms: (after_s * 1000).saturating_sub(500), check }
}

/// Causes come before their symptoms: among problems of one severity, the first is the verdict.
pub(crate) const RULES: &[Rule] = &[
    rule("stalled", Scope::Server, 0, server::stalled),
    rule("busy-script", Scope::Server, 0, server::busy_script),
    rule("raft-stopped", Scope::Node, 0, cluster::raft_stopped),
    rule("awaiting-replica", Scope::Node, 3, cluster::awaiting_replica),
    rule("no-majority", Scope::Cluster, 3, cluster::no_majority),
    rule("slots-unserved", Scope::Cluster, 0, cluster::slots_unserved),
    rule("node-down", Scope::Cluster, 0, cluster::node_down),
    rule("disk-full", Scope::Server, 0, server::disk_full),
    rule("aof-failing", Scope::Server, 0, server::aof_failing),
    rule("snapshot-failing", Scope::Server, 0, server::snapshot_failing),
    rule("memory-full", Scope::Server, 0, load::memory_full),
    rule("replication-stopped", Scope::Server, 0, server::replication_stopped),
    rule("primary-link-down", Scope::Server, 3, server::primary_link_down),
    rule("not-enough-replicas", Scope::Server, 0, server::not_enough_replicas),
    rule("ssd-failing", Scope::Server, 0, server::ssd_failing),
    rule("origin-failing", Scope::Server, 0, server::origin_failing),
    rule("backup-failing", Scope::Server, 0, server::backup_failing),
    rule("loading", Scope::Server, 0, server::loading),
    rule("replica-lagging", Scope::Server, 0, server::replica_lagging),
    rule("missing-replicas", Scope::Cluster, 5, cluster::missing_replicas),
    rule("migration-failing", Scope::Cluster, 0, cluster::migration_failing),
    rule("origin-slow", Scope::Server, 2, server::origin_slow),
    rule("origin-behind", Scope::Server, 3, server::origin_behind),
    rule("second-writer", Scope::Server, 0, server::second_writer),
    rule("origin-oversized", Scope::Server, 0, server::origin_oversized),
    rule("memory-over-limit", Scope::Server, 2, load::memory_over_limit),
    rule("hot-key", Scope::Server, 3, load::hot_key),
    rule("idle-cores", Scope::Server, 3, load::idle_cores),
    rule("uneven-cores", Scope::Server, 5, load::uneven_cores),
    rule("overloaded", Scope::Server, 3, load::overloaded),
    rule("late-ticks", Scope::Server, 5, load::late_ticks),
    rule("ssd-overloaded", Scope::Server, 3, load::ssd_overloaded),
    rule("ssd-dropping", Scope::Server, 0, load::ssd_dropping),
    rule("too-many-clients", Scope::Server, 0, load::too_many_clients),
    rule("reload-failed", Scope::Server, 0, security::reload_failed),
    rule("certificate-expiring", Scope::Server, 0, security::certificate_expiring),
    rule("old-secret-valid", Scope::Cluster, 5, security::old_secret_valid),
    rule("failed-logins", Scope::Server, 0, security::failed_logins),
    rule("access-denied", Scope::Server, 0, security::access_denied),
    rule("shard-in-one-zone", Scope::Cluster, 5, cluster::shard_in_one_zone),
    rule("node-degraded", Scope::Node, 0, cluster::node_degraded),
    rule("data-set-aside", Scope::Node, 0, cluster::data_set_aside),
    rule("recent-failover", Scope::Cluster, 0, cluster::recent_failover),
    rule("tls-peer-name-unchecked", Scope::Server, 0, security::peer_name_unchecked),
];

fn found(severity: Severity, summary: impl Into<String>, remedy: impl Into<String>) -> Option<Problem> {
    Some(Problem { severity, summary: summary.into(), remedy: remedy.into(), ..Problem::default() })
}

/// The end of a summary that describes the first of `count` cases.
fn and_more(count: usize) -> String {
    if count > 1 { format!(" (and {} more)", count - 1) } else { String::new() }
}
