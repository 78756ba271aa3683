//! The faults of the server that the checks report, and that are not fixed yet. A test reproduces each, and fails once
//! it is fixed: then remove it here.

use super::checks::{Finding, Property};
use super::faults::Kind;

/// The name of the known fault that explains a finding.
pub fn known_as(finding: &Finding) -> Option<&'static str> {
    let primary = |is_meant: fn(Kind) -> bool| finding.of_primary.iter().copied().any(is_meant);
    let has_stuck_feed =
        primary(|kind| matches!(kind, Kind::HungDisk | Kind::SlowSyncs(_) | Kind::Stall("pinion-feed")));
    let has_stuck_core = primary(|kind| kind == Kind::Stall("pinion-core-0"));
    Some(match finding.property {
        Property::KeepsReplicating if has_stuck_feed => "hung-aof-stops-replication",
        Property::ReplacesFailedPrimary if has_stuck_feed || has_stuck_core => "hung-primary-keeps-its-slots",
        Property::ReplacesFailedPrimary if primary(|kind| kind == Kind::FullDisk) => "full-primary-keeps-its-slots",
        Property::ReplacesFailedPrimary if finding.text.contains("loading") => "loading-primary-blocks-failover",
        Property::IsolatesFaults if !finding.of_leader.is_empty() => "paused-leader-stops-other-shards",
        Property::KeepsConfirmedWrites | Property::DeletesNoCopySilently if finding.has_barred_replica => {
            "waited-write-lost-beside-its-replica"
        }
        Property::DeletesNoCopySilently if primary(Kind::ends_process) && !finding.of_replicas.is_empty() => {
            "empty-primary-wipes-late-replica"
        }
        _ => return None,
    })
}
