//! Runs the Raft member on the control loop, and connects it to the rest of the server.
//!
//! ```text
//!   PINION, CLUSTER commands --Order--> pinion-control --view--> first core, which applies it to all
//!                                              |-----lease, settled epoch--> every core, once per tick
//!                                              +-----halt--> the replica thread
//! ```
//!
//! No client request waits for it.

use std::net::SocketAddr;
use std::os::fd::OwnedFd;
use std::sync::Arc;

use ::consensus::{Member, Order, Plan, Tls};
use cache::config::Config;
use durability::ssd;
use settings::{REQUIREPASS_IGNORED, Requirement, Settings};
use tokio::sync::mpsc::{UnboundedSender, unbounded_channel};

pub use crate::cluster::host::HostParts;
use crate::cluster::host::ServerHost;
use crate::cluster::nodes_file::NodeFiles;
use crate::cluster::raft_log;
use crate::cluster::repairs::Repairer;
use crate::control::Control;

/// The listen backlog of the cluster port.
pub const LISTEN_BACKLOG: u32 = 128;

/// A hash that identifies this process's network endpoint. No two live processes share a kernel boot, network
/// namespace, address and port.
fn endpoint_hash(settings: &Settings) -> u64 {
    let network = std::fs::read_link("/proc/self/ns/net").ok();
    let endpoint = format!("{:?} {network:?} {:?} {}", ssd::boot_id(), settings.bind, settings.client_port());
    xxhash_rust::xxh3::xxh3_64(endpoint.as_bytes())
}

/// Starts the Raft member and the repairs, and opens the cluster port by calling `listen` for each bind address.
///
/// # Errors
/// The port cannot be used.
pub fn start(
    parts: HostParts,
    NodeFiles { store, writer }: NodeFiles,
    control: &Control,
    listen: impl Fn(SocketAddr) -> Result<OwnedFd, String>,
) -> Result<UnboundedSender<Order>, String> {
    let (settings, clustering) = (&parts.live.settings().clone(), parts.clustering.clone());
    let mut listeners = Vec::new();
    for bind in &settings.bind {
        match listen((bind.ip, settings.bus_port()).into()) {
            Ok(socket) => listeners.push(socket.into()),
            Err(_) if bind.optional => {}
            Err(error) => return Err(error),
        }
    }
    let is_optional = settings.tls_cluster == Requirement::Optional;
    let plan = Plan {
        environment: control.environment,
        store,
        path: raft_log::path(settings),
        own: clustering.cluster_state().own,
        view: Arc::clone(&clustering.cluster_state().view),
        place: endpoint_hash(settings),
        listeners,
        tls: (settings.tls_cluster != Requirement::No).then(|| Tls::new(parts.live.tls().clone(), is_optional)),
    };
    let acl = parts.live.acl();
    let member = Member::open(plan, Box::new(ServerHost::new(parts))).map_err(|error| error.to_string())?;
    if acl.ignores_requirepass() && settings.requirepass.expose().is_some_and(|it| !acl.users().accepts_default(it)) {
        tracing::warn!("{REQUIREPASS_IGNORED}");
    }
    let (order, orders) = unbounded_channel();
    let repairer = Repairer::new(clustering.clone(), order.clone());
    let environment = control.environment;
    control.spawn(writer.run());
    control.spawn(async move {
        tokio::select! {
            () = repairer.run(environment, member.clone()) => {}
            // The member has reported its error.
            _ = member.run(orders) => {}
        }
        clustering.stats().is_ready = false;
    });
    Ok(order)
}
