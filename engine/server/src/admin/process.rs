//! The state of the process that the status and the metrics read besides the cores' reports.

use std::net::SocketAddr;
use std::sync::Arc;

use cache::{Clustering, Origins, PrimaryRole, PublishedStatus, ReplicaRole, SaveState};
use reactor::HostClock;
use settings::LiveSettings;

use crate::admin::event_log::IncidentQueue;
use crate::admin::service::Service;

/// Handles to the shared state.
#[derive(Clone)]
pub struct Process {
    /// The clock that leases refer to.
    pub clock: HostClock,
    /// The state of service.
    pub service: Service,
    /// The current settings and users.
    pub live: LiveSettings,
    /// Snapshots and loading.
    pub saves: SaveState,
    /// The replicas and the AOF.
    pub primary_role: PrimaryRole,
    /// The link to the primary.
    pub replica_role: ReplicaRole,
    /// The cluster state, on a cluster node.
    pub clustering: Option<Clustering>,
    /// The read-through origins.
    pub origins: Option<Arc<Origins>>,
    /// The address of the HTTP port, and its scheme.
    pub dashboard: Option<(SocketAddr, &'static str)>,
    /// Receives failed logins, for the log.
    pub incidents: IncidentQueue,
    /// Receives each status sample, for PINION STATUS.
    pub status: PublishedStatus,
}
