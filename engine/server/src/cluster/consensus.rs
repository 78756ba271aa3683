//! Runs the Raft member on its own thread, and connects it to the rest of the server.
//!
//! ```text
//!   PINION, CLUSTER commands --Order--> pinion-cluster --view--> first core, which applies it to all
//!                                              |-----lease, settled epoch--> every core, once per tick
//!                                              +-----halt--> the replica thread
//! ```
//!
//! No client request waits for this thread.

use std::net::SocketAddr;
use std::os::fd::OwnedFd;
use std::sync::Arc;
use std::time::Duration;

use ::cluster::Timing;
use ::consensus::{Member, Order, Plan, Tls};
use cache::Clustering;
use cache::config::Config;
use tokio::runtime::Builder;
use tokio::sync::mpsc::{UnboundedReceiver, UnboundedSender, unbounded_channel};

pub use crate::cluster::host::HostParts;
use crate::cluster::host::ServerHost;
use crate::cluster::nodes_file::NodeFiles;
use crate::cluster::raft_log;
use crate::cluster::repairs::Repairer;
use crate::settings::{REQUIREPASS_IGNORED, Requirement, Settings};
use crate::ssd;

/// How often the thread checks whether the server has stopped, and whether the layout needs a repair.
const POLL_EVERY: Duration = Duration::from_millis(100);
/// The listen backlog of the cluster port.
pub const LISTEN_BACKLOG: u32 = 128;

/// The state of the consensus thread.
pub struct Consensus {
    member: Member,
    clustering: Clustering,
    repairer: Repairer,
    orders: UnboundedReceiver<Order>,
    has_ended: Box<dyn Fn() -> bool + Send>,
}

/// A hash that identifies this process's network endpoint. No two live processes share a kernel boot, network
/// namespace, address and port.
fn endpoint_hash(settings: &Settings) -> u64 {
    let network = std::fs::read_link("/proc/self/ns/net").ok();
    let endpoint = format!("{:?} {network:?} {:?} {}", ssd::boot_id(), settings.bind, settings.client_port());
    xxhash_rust::xxh3::xxh3_64(endpoint.as_bytes())
}

/// Creates the Raft member, and opens the cluster port by calling `listen` for each bind address.
///
/// # Errors
/// The port cannot be used.
pub fn open(
    parts: HostParts,
    NodeFiles { store, age }: NodeFiles,
    has_ended: Box<dyn Fn() -> bool + Send>,
    listen: impl Fn(SocketAddr) -> Result<OwnedFd, String>,
) -> Result<(Consensus, UnboundedSender<Order>), String> {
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
        store,
        path: raft_log::path(settings),
        own: clustering.cluster_state().own,
        view: Arc::clone(&clustering.cluster_state().view),
        place: endpoint_hash(settings),
        listeners,
        tls: (settings.tls_cluster != Requirement::No).then(|| Tls::new(parts.live.tls().clone(), is_optional)),
        timing: Timing { lease: settings.lease() },
    };
    let acl = parts.live.acl();
    let member = Member::open(plan, Box::new(ServerHost::new(parts, age)))?;
    if acl.ignores_requirepass() && settings.requirepass.expose().is_some_and(|it| !acl.users().accepts_default(it)) {
        tracing::warn!("{REQUIREPASS_IGNORED}");
    }
    let (order, orders) = unbounded_channel();
    let repairer = Repairer::new(clustering.clone(), order.clone());
    Ok((Consensus { member, clustering, repairer, orders, has_ended }, order))
}

impl Consensus {
    /// Runs the member until the cores have stopped.
    pub fn run(mut self) {
        let runtime = match Builder::new_current_thread().enable_all().build() {
            Ok(runtime) => runtime,
            Err(error) => return tracing::error!("cannot start the consensus thread: {error}"),
        };
        let has_ended = async {
            while !(self.has_ended)() {
                self.member.next_round(POLL_EVERY).await;
                self.repairer.poll();
            }
        };
        runtime.block_on(async {
            tokio::select! {
                () = has_ended => {}
                ended = self.member.clone().run(self.orders) => if let Err(error) = ended {
                    tracing::error!("consensus stopped, so this node no longer participates in the cluster: {error}");
                },
            }
        });
        self.clustering.stats().is_ready = false;
        // Pending tasks can be dropped: everything that was acknowledged is on disk.
        runtime.shutdown_background();
    }
}
