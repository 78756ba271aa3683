//! Opens the data links to other nodes, with TLS if `tls-cluster` is set.
//!
//! Invariant: with `tls-cluster yes`, a link is unencrypted only if a node with a trusted certificate has shown, on the
//! cluster bus at that address, that its version cannot encrypt data links. Such nodes can thus be upgraded one by one.

use std::io;
use std::net::SocketAddr;
use std::time::Duration;

use cache::Clustering;
use client::Stream;
use environment::Environment;
use settings::{BUS_PORT_OFFSET, LiveSettings, Requirement};
use tls::{Config, Failure, LINK_TLS_PROTOCOL, Target};

/// Connects to the client port of a node. `timeout` bounds the connect, and every read and write.
pub fn open_link(
    address: SocketAddr,
    timeout: Duration,
    live: &LiveSettings,
    clustering: Option<&Clustering>,
) -> io::Result<Stream> {
    let requirement = live.settings().node_tls();
    let stream = live.environment().connect(address, timeout)?;
    if requirement == Requirement::No {
        return Ok(stream);
    }
    let config = current_config(live)?;
    match stream.with_tls(config.connect(Target::Server, "")?) {
        Err(error) if lacks_tls(&error) => {
            let is_older = || is_older_version(live.environment(), bus_address(address, clustering), timeout, &config);
            if requirement == Requirement::Optional || is_older() {
                return live.environment().connect(address, timeout);
            }
            Err(io::Error::other("it ended the TLS handshake; if this repeats, set tls-cluster on all nodes"))
        }
        result => result,
    }
}

/// The TLS configuration, for a link that the settings require to be encrypted.
pub fn current_config(live: &LiveSettings) -> io::Result<std::sync::Arc<Config>> {
    live.tls().current().ok_or_else(|| io::Error::other("no TLS configuration is loaded"))
}

/// True if a handshake has failed in the way that it does on a plain port.
pub fn lacks_tls(error: &io::Error) -> bool {
    matches!(error.kind(), io::ErrorKind::UnexpectedEof | io::ErrorKind::ConnectionReset)
        || Failure::inside(error).is_some_and(|failure| failure.is_plaintext())
}

fn bus_address(address: SocketAddr, clustering: Option<&Clustering>) -> SocketAddr {
    let state = clustering.map(Clustering::cluster_state);
    let mut nodes = state.iter().flat_map(|state| state.view.nodes());
    let known = nodes.find(|node| node.port == address.port() && node.ip.parse() == Ok(address.ip()));
    SocketAddr::new(address.ip(), known.map_or(address.port().saturating_add(BUS_PORT_OFFSET), |node| node.bus_port))
}

fn is_older_version(environment: Environment, bus: SocketAddr, timeout: Duration, config: &Config) -> bool {
    let probe = || environment.connect(bus, timeout)?.with_tls(config.connect(Target::LinkProbe, "")?);
    // Requiring a protocol rules out a TLS port for clients, which selects none.
    probe().is_ok_and(|stream| stream.tls().and_then(|it| it.protocol()).is_some_and(|it| it != LINK_TLS_PROTOCOL))
}
