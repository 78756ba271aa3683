//! The address of the server under load.

use std::io;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::Arc;

use client::{Connection, SlotMap, Stream};
use harness::query::{Query, TIMEOUT};

/// An address that clients connect to.
#[derive(Clone, Debug)]
pub enum Target {
    /// TCP.
    Tcp(SocketAddr),
    /// TLS over TCP, with the host name for SNI.
    Tls(SocketAddr, Arc<tls::Config>, String),
    /// A unix socket.
    Unix(PathBuf),
}

impl Target {
    /// Opens a blocking stream, and completes the TLS handshake if there is one.
    ///
    /// # Errors
    /// The connection or the handshake failed.
    pub fn connect(&self) -> io::Result<Stream> {
        let open = || match self {
            Target::Tcp(address) => Stream::connect(address, TIMEOUT),
            Target::Tls(address, config, host) => {
                Stream::connect(address, TIMEOUT)?.with_tls(config.connect(tls::Target::Server, host)?)
            }
            Target::Unix(path) => Stream::connect_unix(path, TIMEOUT),
        };
        open().map_err(|error| io::Error::new(error.kind(), format!("cannot connect to {self}: {error}")))
    }

    /// Reads the cluster's slot map from this node. `credentials` is `[USER:]PASSWORD`.
    pub fn slot_map(&self, credentials: Option<&str>) -> io::Result<SlotMap> {
        let (Target::Tcp(address) | Target::Tls(address, ..)) = *self else {
            return Err(io::Error::other("a cluster needs a host and port, not a unix socket"));
        };
        let mut connection = Connection::new(self.connect()?);
        if let Some(credentials) = credentials {
            let (user, password) = credentials.split_once(':').unwrap_or(("", credentials));
            connection.login(user, password).map_err(|error| io::Error::other(format!("AUTH: {error}")))?;
        }
        Ok(connection.query(&["CLUSTER", "SLOTS"], |reply| Some(SlotMap::from_cluster_slots(reply, address)))??)
    }

    /// The servers to connect to: the primaries of a cluster, or else this one.
    pub fn nodes(&self, slots: Option<&SlotMap>) -> Vec<Target> {
        let at = |address: &SocketAddr| match self {
            Target::Tls(_, config, host) => Target::Tls(*address, Arc::clone(config), host.clone()),
            Target::Tcp(_) | Target::Unix(_) => Target::Tcp(*address),
        };
        slots.map_or_else(|| vec![self.clone()], |slots| slots.nodes().iter().map(at).collect())
    }
}

impl std::fmt::Display for Target {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Target::Tcp(address) => write!(f, "{address}"),
            Target::Tls(address, ..) => write!(f, "{address} with TLS"),
            Target::Unix(path) => write!(f, "{}", path.display()),
        }
    }
}
