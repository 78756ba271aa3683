//! Decides whether a server can persist writes. Commands, probes and the cluster all ask here.

use interface::config::SavePoint;

use crate::persistence::SaveState;
use crate::replication::PrimaryRole;

/// The file that cannot be written. A primary then refuses writes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DiskFault {
    /// Writes to the append-only file are failing.
    Aof,
    /// The last snapshot has failed, under `stop-writes-on-bgsave-error` and `save`.
    Snapshot,
}

impl DiskFault {
    /// Returns the current fault, given the values of `stop-writes-on-bgsave-error` and `save`.
    pub fn find(role: &PrimaryRole, saves: &SaveState, stops_writes: bool, points: &[SavePoint]) -> Option<DiskFault> {
        if role.has_aof_failed() {
            return Some(DiskFault::Aof);
        }
        saves.refuses_writes(stops_writes, points).then_some(DiskFault::Snapshot)
    }
}
