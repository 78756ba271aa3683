//! Opens blocking connections to the client port of other nodes, logged in as a peer.

use cache::{Clustering, NODE_NAME_PREFIX};
use client::{Connection, Error};
use cluster::{Deadline, NodeId, View};
use durability::replication::{check_node_id, log_in, open_link};
use reactor::PeerProtocol;
use settings::{LiveSettings, Settings};

/// The timeout for connecting to a node and for each reply, unless the caller changes it.
pub const TIMEOUT: Deadline = Deadline::new(1000, 50);
/// Longest reply, in bytes, unless the caller changes it. PINION NODES in a large cluster is the longest.
const REPLY_BYTES_MAX: usize = 4 << 20;

/// What it takes to reach another node.
#[derive(Clone)]
pub struct Dialer {
    /// The current settings, for the credentials and TLS.
    pub live: LiveSettings,
    /// The shared cluster state; `None` outside of cluster mode.
    pub clustering: Option<Clustering>,
}

impl Dialer {
    /// A copy of the settings, so that their lock is not held while waiting for a node.
    pub fn settings(&self) -> Settings {
        self.live.settings().clone()
    }
}

/// Connects to a node for RESP2 commands.
pub fn connect(host: &str, port: u16, dialer: &Dialer) -> Result<Connection, Error> {
    connect_as_peer((host, port), None, PeerProtocol::Resp2, false, dialer)
}

/// Connects, authenticates, checks the node's ID if one is `expected`, and switches to `protocol`. With `may_relay`,
/// the other node may forward a request to a third node if the request's slot has moved there.
pub fn connect_as_peer(
    address: (&str, u16),
    expected: Option<NodeId>,
    protocol: PeerProtocol,
    may_relay: bool,
    dialer: &Dialer,
) -> Result<Connection, Error> {
    let timeout = TIMEOUT.of(dialer.live.settings().lease());
    let open = |address| open_link(address, timeout, &dialer.live, dialer.clustering.as_ref());
    Connection::connect_with(address, open, |node| {
        node.set_reply_bytes_max(REPLY_BYTES_MAX);
        log_in(node, &dialer.live)?;
        if let Some(clustering) = &dialer.clustering {
            match node.call(["CLIENT", "SETNAME", &format!("{NODE_NAME_PREFIX}{}", clustering.cluster_state().own)]) {
                Ok(_) | Err(Error::Server(_)) => {}
                Err(error) => return Err(error),
            }
        }
        if protocol == PeerProtocol::Resp3 {
            node.call(["HELLO", "3"])?;
        }
        expected.map_or(Ok(()), |id| check_node_id(node, id))?;
        let args =
            if protocol == PeerProtocol::Memcache { &["PINION", "PEER", "MEMCACHED"][..] } else { &["PINION", "PEER"] };
        match may_relay.then(|| node.call([args, &["RELAY"]].concat())) {
            // Send the command without RELAY if that is not wanted, or if the node runs the previous release and
            // rejects it.
            None | Some(Err(Error::Server(_))) => node.call(args).map(drop),
            Some(result) => result.map(drop),
        }
    })
}

/// Fetches a node's view of the cluster.
pub fn fetch_view(node: &mut Connection) -> Result<View, Error> {
    let reply = node.call(["PINION", "NODES"])?;
    let text = String::from_utf8_lossy(reply.as_bytes().unwrap_or_default());
    View::parse(&text).map(|parsed| parsed.view).map_err(Error::Unexpected)
}

/// Fetches the cluster port that a node announces. After a restart, its view may still have the old one.
pub fn fetch_bus_port(node: &mut Connection) -> Result<u16, Error> {
    let mut get = |name: &str| {
        let port = node.call(["CONFIG", "GET", name])?.items().get(1).and_then(|port| port.as_str()?.parse().ok());
        port.ok_or_else(|| Error::Unexpected(format!("the node has no setting {name}")))
    };
    let (cluster_announce_bus_port, cluster_port) = (get("cluster-announce-bus-port")?, get("cluster-port")?);
    let (port, tls_port) = (get("port")?, get("tls-port")?);
    Ok(Settings { cluster_announce_bus_port, cluster_port, port, tls_port, ..Settings::default() }.announced_bus_port())
}
