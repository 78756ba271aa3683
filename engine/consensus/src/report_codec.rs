//! Converts the periodic reports of nodes, and the leader's grants, to and from their messages.

use std::time::Duration;

use cluster::{
    Grant, Health, HitCurve, MigrationState, MigrationStatus, NodeId, NodeProblem, Position, Promotion, Reading,
    Report, Stall, Status, Traffic, Usage,
};

use crate::codec::{Malformed, read_id};
use crate::wire;

fn millis(time: Duration) -> u64 {
    time.as_millis() as u64
}

/// A request with the fields of a report. The sender fills in the rest.
pub fn report(node: NodeId, report: &Report) -> wire::ReportRequest {
    wire::ReportRequest {
        node: node.to_string(),
        epoch: report.epoch,
        offset: report.offset,
        stale_for_ms: report.stale_for.map(millis),
        has_halted: report.has_halted,
        whole_until_ms: report.whole_until_ms,
        files_until_ms: (report.offset == 0 && (report.is_loading || report.position != Position::default())).into(),
        copy: report.is_fetching.map(|is_fetching| wire::CopyReport {
            position: Some(position(report.position)),
            is_loading: report.is_loading,
            is_fetching,
            replica_wait_ms: report.replica_wait.map(millis),
            kept_from: report.promotion.kept_from,
        }),
        is_disk_stalled: matches!(report.stall, Some(Stall::Disk(_))),
        stalled_for_ms: report.stall.map(|(Stall::Disk(time) | Stall::Thread(time))| millis(time)),
        is_failover_disabled: report.promotion.is_disabled,
        priority: report.promotion.priority,
        lag_max_ms: report.promotion.lag_max.map(millis),
        lacks_ssd_items: report.promotion.lacks_ssd_items,
        missed_ms: millis(report.promotion.missed),
        ..wire::ReportRequest::default()
    }
}

pub fn read_report(request: &wire::ReportRequest) -> Result<(NodeId, Report), Malformed> {
    let wire::ReportRequest { epoch, offset, has_halted, whole_until_ms, copy, priority, .. } = *request;
    let promotion = Promotion {
        is_disabled: request.is_failover_disabled,
        priority,
        lag_max: request.lag_max_ms.map(Duration::from_millis),
        lacks_ssd_items: request.lacks_ssd_items,
        kept_from: copy.and_then(|it| it.kept_from),
        missed: Duration::from_millis(request.missed_ms),
    };
    // The oldest version sends no checksum, and does not tell whether it has loaded any files.
    let has_data = offset > 0 || request.files_until_ms > 0 || request.checksum.is_none();
    let stall = if request.is_disk_stalled { Stall::Disk } else { Stall::Thread };
    let report = Report {
        epoch,
        offset,
        has_halted,
        whole_until_ms,
        promotion,
        stale_for: request.stale_for_ms.map(Duration::from_millis),
        position: copy
            .and_then(|it| it.position)
            .map(read_position)
            .or(has_data.then_some(Position::UNKNOWN))
            .unwrap_or_default(),
        is_loading: copy.is_some_and(|it| it.is_loading),
        is_fetching: copy.map(|it| it.is_fetching),
        stall: request.stalled_for_ms.map(Duration::from_millis).map(stall),
        replica_wait: copy.map_or(Some(0), |it| it.replica_wait_ms).map(Duration::from_millis),
        users_version: request.users.map(|users| users.applied_version),
        supports_rotation: request.users.is_some_and(|users| users.supports_rotation),
    };
    Ok((read_id(&request.node)?, report))
}

fn position(Position { shard, term, offset }: Position) -> wire::Position {
    wire::Position { shard, term, offset }
}

fn read_position(wire::Position { shard, term, offset }: wire::Position) -> Position {
    Position { shard, term, offset }
}

pub fn grant(Grant { lease, timeout, settled, must_halt, donor, awaited }: Grant) -> wire::ReportReply {
    wire::ReportReply {
        lease_ms: millis(lease),
        timeout_ms: millis(timeout),
        settled,
        must_halt,
        awaited: awaited.map(|id| id.to_string()).unwrap_or_default(),
        fetch_until: donor.map(|(_, until)| position(until)),
        ..wire::ReportReply::default()
    }
}

pub fn read_grant(reply: &wire::ReportReply) -> Grant {
    let wire::ReportReply { lease_ms, timeout_ms, settled, must_halt, fetch_until, .. } = *reply;
    // An older leader sends no timeout, and grants leases of the full length.
    let [lease, timeout] = [lease_ms, timeout_ms.max(lease_ms)].map(Duration::from_millis);
    let awaited = NodeId::parse(&reply.awaited);
    Grant { lease, timeout, settled, must_halt, donor: awaited.zip(fetch_until.map(read_position)), awaited }
}

/// Encodes a health report. `now` is on the clock of `Health::sent_at`.
pub fn health(id: NodeId, health: &Health, now: Duration) -> wire::NodeHealth {
    let Usage { used_bytes, limit_bytes, evictions_per_s, slots_to_move, cpu_quota_millicores } = health.usage;
    let reading = |it: &Reading| wire::Reading { signal: it.signal.clone(), value: it.value, score: it.score.into() };
    wire::NodeHealth {
        node: id.to_string(),
        age_ms: millis(now.saturating_sub(health.sent_at)),
        readings: health.readings.iter().map(reading).collect(),
        reason: health.reason.clone(),
        used_bytes,
        limit_bytes,
        evictions_per_s,
        slots_to_move,
        cpu_quota_millicores,
        status: health.status.as_ref().map(status),
    }
}

pub fn read_health(health: wire::NodeHealth, now: Duration) -> Result<(NodeId, Health), Malformed> {
    let wire::NodeHealth { used_bytes, limit_bytes, evictions_per_s, slots_to_move, cpu_quota_millicores, .. } = health;
    let reading = |it: wire::Reading| Reading { signal: it.signal, value: it.value, score: it.score.min(100) as u8 };
    let usage = Usage { used_bytes, limit_bytes, evictions_per_s, slots_to_move, cpu_quota_millicores };
    let (readings, status) = (health.readings.into_iter().map(reading).collect(), health.status.map(read_status));
    let sent_at = now.saturating_sub(Duration::from_millis(health.age_ms));
    Ok((read_id(&health.node)?, Health { readings, reason: health.reason, usage, status, sent_at }))
}

fn status(status: &Status) -> wire::Status {
    let migration = |it: &MigrationStatus| wire::Migration {
        to: it.to.to_string(),
        state: it.state.name().to_owned(),
        remaining_slots: it.remaining_slots,
        moved_slots: it.moved_slots,
        moved_keys: it.moved_keys,
        error: it.error.clone(),
    };
    wire::Status {
        offset: status.offset,
        has_copy: status.has_copy,
        lag_ms: status.lag.map(millis),
        is_failover_disabled: status.is_failover_disabled,
        wanted_replicas: status.wanted_replicas.map(u32::from),
        migration_barrier: status.migration_barrier,
        is_leaving: status.is_leaving,
        supports_classes: status.supports_classes,
        curve: status
            .curve
            .clone()
            .map(|HitCurve { reads_per_hour, hits_per_million }| wire::HitCurve { reads_per_hour, hits_per_million }),
        traffic: status.traffic.clone().map(|Traffic { rates, used_bytes, limit_bytes, latency, responses }| {
            wire::Traffic { rates, used_bytes, limit_bytes, latency, responses }
        }),
        dashboard: status.dashboard.clone(),
        migrations: status.migrations.iter().map(migration).collect(),
        problem: status.problem.clone().map(|NodeProblem { id, is_critical, summary, remedy }| wire::Problem {
            id,
            is_critical,
            summary,
            remedy,
        }),
    }
}

fn read_status(status: wire::Status) -> Status {
    // A migration in a state that this version does not know is left out.
    let migration = |wire::Migration { to, state, remaining_slots, moved_slots, moved_keys, error }| {
        let state = MigrationState::ALL.into_iter().find(|known| known.name() == state)?;
        Some(MigrationStatus { to: NodeId::parse(&to)?, state, remaining_slots, moved_slots, moved_keys, error })
    };
    Status {
        offset: status.offset,
        has_copy: status.has_copy,
        lag: status.lag_ms.map(Duration::from_millis),
        is_failover_disabled: status.is_failover_disabled,
        wanted_replicas: status.wanted_replicas.map(|count| count.try_into().unwrap_or(u16::MAX)),
        migration_barrier: status.migration_barrier,
        is_leaving: status.is_leaving,
        supports_classes: status.supports_classes,
        curve: status
            .curve
            .map(|it| HitCurve { reads_per_hour: it.reads_per_hour, hits_per_million: it.hits_per_million }),
        traffic: status.traffic.map(|wire::Traffic { rates, used_bytes, limit_bytes, latency, responses }| Traffic {
            rates,
            used_bytes,
            limit_bytes,
            latency,
            responses,
        }),
        dashboard: status.dashboard,
        migrations: status.migrations.into_iter().filter_map(migration).collect(),
        problem: status.problem.map(|wire::Problem { id, is_critical, summary, remedy }| NodeProblem {
            id,
            is_critical,
            summary,
            remedy,
        }),
    }
}
