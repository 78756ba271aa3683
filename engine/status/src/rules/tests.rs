//! Every rule against a healthy sample with one thing changed.

use super::RULES;
use crate::*;

pub(crate) fn healthy() -> Status {
    let (limit_bytes, policy) = (1 << 30, "allkeys-s3fifo".to_owned());
    let disk = Some(Disk { used_bytes: 90 << 30, available_bytes: 10 << 30 });
    Status {
        time_ms: 1_000_000_000,
        server: Server { cpus_available: 2, ..Server::default() },
        now: Point { requests: 20_000.0, evictions: 5000.0, ..Point::default() },
        memory: Memory {
            used_bytes: limit_bytes,
            limit_bytes,
            effective_limit_bytes: limit_bytes,
            policy,
            hottest_key_requests: 1400,
            ..Memory::default()
        },
        clients: Clients { connected: 50, blocked: 10, limit: 100 },
        cores: vec![Core { load: 0.9, ..Core::default() }; 2],
        persistence: Persistence { disk, ..Persistence::default() },
        ssd: Some(Ssd::default()),
        origins: vec![Origin {
            name: "users".into(),
            queries: 9,
            slow_queries: 2,
            query_ms: Some(300.0),
            ..Origin::default()
        }],
        certificates: vec![Certificate {
            role: "server".into(),
            expires_in_s: 15 * 86_400,
            lifetime_s: Some(365 * 86_400),
        }],
        errors: Errors { failed_logins: 4, denied: 9, ..Errors::default() },
        ..Status::default()
    }
}

pub(crate) fn in_cluster() -> Status {
    let node = |id: &str, primary: Option<&str>, slots| Node {
        id: id.into(),
        address: format!("{id}:1"),
        primary: primary.map(Into::into),
        slots,
        state: "ok".into(),
        ..Node::default()
    };
    let nodes = vec![node("a", None, 10_923), node("b", None, 5461), node("c", Some("a"), 0), node("d", Some("b"), 0)];
    let cluster = Cluster { myself: "a".into(), has_lease: true, wanted_replicas: 1, nodes, ..Cluster::default() };
    Status { cluster: Some(cluster), ..healthy() }
}

fn cluster(status: &mut Status) -> &mut Cluster {
    status.cluster.as_mut().unwrap()
}

fn link(state: &str) -> Option<PrimaryLink> {
    Some(PrimaryLink { address: "p:1".into(), state: state.into(), down_s: 4, unsupported: None })
}

fn place(status: &mut Status, zones: [&str; 4]) {
    cluster(status).nodes.iter_mut().zip(zones).for_each(|(node, zone)| node.zone = zone.into());
}

fn migration(state: &str) -> Migration {
    Migration {
        source: "a".into(),
        target: "b".into(),
        state: state.into(),
        has_error: true,
        remaining_slots: 7,
        ..Migration::default()
    }
}

/// A change, the ID of the verdict, and a part of its severity and summary.
type Case = (fn(&mut Status), &'static str, &'static str);

#[rustfmt::skip]
const CASES: &[Case] = &[
    (|_| {}, "", ""),
    (|it| it.server.stalled = Some(Stall { core: 1, for_s: 3.0 }), "stalled", "Core 1 has not run for 3 s"),
    (|it| it.server.outage = Some(crate::Outage { cause: "stuck".into(), text: "the disk".into() }), "stalled",
        "stuck: the disk"),
    (|it| it.server.is_script_busy = true, "busy-script", "critical"),
    (|it| it.server.loading_percent = Some(40), "loading", "40%"),
    (|it| cluster(it).has_lease = false, "no-majority", "critical"),
    (|it| (cluster(it).leader, cluster(it).awaited) = (Some("a".into()), Some("x".into())), "awaiting-replica",
        "waits for the replica x"),
    (|it| {
        it.server.outage = Some(crate::Outage { cause: "raft-log".into(), text: "cannot write nodes.log".into() });
        cluster(it).has_lease = false;
    }, "raft-stopped", "no part in its cluster: cannot write nodes.log"),
    (|it| cluster(it).set_aside = Some("before-failover-9".into()), "data-set-aside", "before-failover-9"),
    (|it| (cluster(it).has_lease, cluster(it).slots_unassigned) = (false, 16_384), "slots-unserved", "not been formed"),
    (|it| (cluster(it).nodes[1].state, cluster(it).slots_down) = ("down".into(), 5461), "slots-unserved",
        "5,461 slots are not served: the primary b:1 is down"),
    (|it| cluster(it).nodes[3].state = "down".into(), "node-down", "The replica d:1 is down"),
    (|it| cluster(it).nodes[3].has_data = Some(false), "missing-replicas", "b:1 has 0 of 1 replica"),
    (|it| place(it, ["x", "y", "y", "y"]), "shard-in-one-zone", "b:1 and all its replicas are in the zone y"),
    (|it| place(it, ["x", "y", "y", "x"]), "", ""),
    (|it| place(it, ["x", "x", "x", "x"]), "", ""),
    (|it| place(it, ["", "x", "", "y"]), "", ""),
    (|it| cluster(it).migrations = vec![migration("running")], "migration-failing", "warning"),
    (|it| cluster(it).migrations = vec![migration("failed")], "migration-failing", "notice"),
    (|it| cluster(it).migrations = vec![migration("success"), migration("failed")], "", ""),
    (|it| cluster(it).nodes[0].state = "degraded".into(), "node-degraded", "warning"),
    (|it| cluster(it).failovers = vec![Failover { time_ms: 999_990_000, loss_ms: Some(80), ..Failover::default() }],
        "recent-failover", "10 s ago; writes of the last 80 ms"),
    (|it| cluster(it).failovers = vec![Failover::default()], "", ""),
    (|it| it.persistence.disk.as_mut().unwrap().available_bytes = 2 << 30, "disk-full", "98% full: 2.0 GiB left"),
    (|it| it.persistence.snapshot_error = Some("No space left on device".into()), "disk-full", "critical"),
    (|it| it.persistence.snapshot_error = Some("Permission denied".into()), "snapshot-failing", "denied"),
    (|it| it.persistence.backup.get_or_insert_default().error = Some("refused".into()), "backup-failing", "refused"),
    (|it| it.persistence.backup.get_or_insert_default().overdue_s = 900, "backup-failing", "overdue for 15 minutes"),
    (|it| it.persistence.backup.get_or_insert_default().overdue_s = 600, "", ""),
    (|it| it.persistence.aof_error = Some("Input/output error".into()), "aof-failing", "Input"),
    (|it| it.errors.out_of_memory = 1, "memory-full", "critical: Memory is full: 1 write refused"),
    (|it| (it.errors.out_of_memory, it.memory.used_bytes) = (1, 5), "memory-full", "Requests do not fit"),
    (|it| it.memory.policy = "noeviction".into(), "memory-full", "warning"),
    (|it| (it.memory.policy, it.replication.primary) = ("noeviction".into(), link("up")), "", ""),
    (|it| it.replication.primary = link("down"), "primary-link-down", "p:1 has been down for 4 s"),
    (|it| it.replication.primary = link("silent"), "primary-link-down", "warning: The primary p:1 has sent nothing"),
    (|it| it.replication.primary = link("stopped"), "replication-stopped", "critical"),
    (|it| it.replication.primary = link("stopped").map(|it| PrimaryLink { unsupported: Some("a set".into()), ..it }),
        "replication-stopped", "p:1 has sent a set"),
    (|it| it.replication.replicas = vec![ReplicaLink { lag_s: 6.5, ..ReplicaLink::default() }; 2], "replica-lagging",
        "by 6 s and 0 B (and 1 more)"),
    (|it| it.memory.resident_bytes = 1040 << 20, "", ""),
    (|it| it.memory.resident_bytes = 1050 << 20, "memory-over-limit", "warning: Resident memory"),
    (|it| it.errors.no_replicas = 2, "not-enough-replicas", "2 writes"),
    (|it| it.ssd.as_mut().unwrap().shards_off = 1, "ssd-failing", "1 shard is"),
    (|it| it.ssd.as_mut().unwrap().is_overloaded = true, "ssd-overloaded", "warning"),
    (|it| it.ssd.as_mut().unwrap().oversized = 1, "ssd-dropping", "too large"),
    (|it| it.ssd.as_mut().unwrap().displaced = 1, "ssd-dropping", "index is full"),
    (|it| it.ssd.as_mut().unwrap().late = 1, "ssd-dropping", "too slow"),
    (|it| it.ssd.as_mut().unwrap().throttled = 1, "ssd-dropping", "notice"),
    (|it| it.origins[0].is_failing = true, "origin-failing", "users"),
    (|it| it.origins[0].slow_queries = 5, "origin-slow", "take 300 ms"),
    (|it| it.origins[0].timeouts = 5, "origin-slow", "5 requests timed out"),
    (|it| it.origins[0].is_behind = true, "origin-behind", "users"),
    (|it| it.origins[0].has_second_writer = true, "second-writer", "users"),
    (|it| it.origins[0].oversized = 1, "origin-oversized", "users"),
    (|it| it.memory.hottest_key_requests = 5000, "hot-key", "5,000 requests per second, 25% of all"),
    (|it| it.memory.hot_key_threshold = 1000, "hot-key", "1,400"),
    (|it| (it.memory.hot_key_threshold, it.memory.hottest_key_requests) = (50_000, 20_000), "", ""),
    (|it| it.server.cpus_available = 3, "idle-cores", "warning: 2 of 3 cores in use, at 90% load"),
    (|it| (it.server.cpus_available, it.cores) = (16, vec![Core::default()]), "idle-cores", "notice: 1 of 16 cores"),
    (|it| it.cores[0].load = 0.1, "uneven-cores", "Core 1 is at 90% load, and the others at 10%"),
    (|it| it.late.causes = vec![LateCause { name: "run-queue".into(), ms: 1200.0, remedy: "Move them.".into() }],
        "late-ticks", "notice: Ticks were late for 1200 ms in the last minute: run-queue 100%"),
    (|it| it.late.causes = vec![LateCause { name: "own-work".into(), ms: 12_000.0, remedy: "Shorten it.".into() }],
        "late-ticks", "warning: Ticks were late for 12000 ms"),
    (|it| it.cores[0].is_overloaded = true, "overloaded", "1 of 2 cores"),
    (|it| it.clients.connected = 90, "too-many-clients", "90 of 100"),
    (|it| it.certificates[0].expires_in_s = 6 * 86_400 - 9, "certificate-expiring", "certificate expires in 6 days"),
    (|it| it.certificates[0].expires_in_s = -1, "certificate-expiring", "critical"),
    (|it| (it.certificates[0].expires_in_s, it.certificates[0].lifetime_s) = (400, Some(3600)), "", ""),
    (|it| (it.certificates[0].expires_in_s, it.certificates[0].lifetime_s) = (300, Some(3600)),
        "certificate-expiring", "warning"),
    (|it| it.security.failed_reloads.push("aclfile".into()), "reload-failed", "used: aclfile"),
    (|it| it.security.is_old_secret_valid = true, "old-secret-valid", "warning"),
    (|it| it.security.is_peer_name_unchecked = true, "tls-peer-name-unchecked", "notice"),
    (|it| it.errors.failed_logins = 5, "failed-logins", "5 logins"),
    (|it| it.errors.denied = 10, "access-denied", "10 requests"),
];

#[test]
fn each_fault_gets_its_verdict() {
    for (number, (change, id, part)) in CASES.iter().enumerate() {
        let (mut doctor, mut status) = (Doctor::default(), in_cluster());
        change(&mut status);
        (0..=5).for_each(|second| doctor.examine(&mut status, second * 1000, &[]));
        let verdict = status.problems.first().cloned().unwrap_or_default();
        let line = format!("{}: {}", verdict.severity.name(), verdict.summary);
        assert!(verdict.id == *id && line.contains(part), "case {number}: {verdict:?}");
        assert!(id.is_empty() || verdict.remedy.ends_with('.'), "{verdict:?}");
    }
    assert!(RULES.iter().all(|rule| CASES.iter().any(|(_, id, _)| *id == rule.id)));
}

#[test]
fn each_problem_has_a_runbook_and_a_place_in_the_alert_rules() {
    let runbooks = include_str!("../../../../docs/operate/runbooks.md");
    let alerts = include_str!("../../../../packaging/monitoring/alerts.yaml");
    for rule in RULES {
        assert!(runbooks.contains(&format!("\n## {}\n", rule.id)), "{}", rule.id);
        assert!(alerts.contains(&format!("#{}", rule.id)), "{}", rule.id);
    }
}
