//! Mutual TLS on the cluster bus.
//!
//! Invariant: both sides of a TLS connection present a certificate that the other trusts.

use std::sync::Arc;
use std::{fmt, io};

use environment::Environment;
use tls::{Config, Service, SharedConfig, Target};
use tokio::io::AsyncBufReadExt;
use tokio::net::TcpStream;
use tokio_rustls::{TlsAcceptor, TlsConnector};

use crate::transport::Transport;
use crate::warnings::RateLimitedLog;

/// The error for a peer that does not speak TLS.
pub const SPEAKS_NO_TLS: &str = "it speaks no TLS; set tls-cluster to yes at all nodes";

/// The TLS configuration of a node, for both directions.
#[derive(Clone)]
pub struct Tls {
    config: SharedConfig,
    /// Nodes without TLS are accepted too, so that a running cluster can switch to TLS.
    pub(crate) is_optional: bool,
    /// Rate-limits the log lines about failed connections.
    pub(crate) warnings: RateLimitedLog,
}

impl Tls {
    /// Each new connection uses the configuration that `config` has at that time.
    pub fn new(config: SharedConfig, is_optional: bool) -> Tls {
        Tls { config, is_optional, warnings: RateLimitedLog::default() }
    }

    /// Connects to a node.
    pub(crate) async fn connect(&self, environment: Environment, host: &str, port: u16) -> Result<Transport, Failure> {
        let open = || environment.connect_async(host, port);
        let handshake = async {
            let connector = TlsConnector::from(self.current()?.for_outgoing(Target::ClusterBus));
            let mut stream = connector.connect(Config::server_name(host), open().await?).await?;
            // Wait for the peer's first bytes to learn whether it accepts our certificate. It verifies the certificate
            // only after our side of the handshake has completed.
            stream.fill_buf().await?;
            io::Result::Ok(stream)
        };
        match handshake.await {
            Ok(stream) => Ok(Transport::new(stream)),
            Err(error) if self.is_optional && tls::Failure::inside(&error).is_some_and(|it| it.is_plaintext()) => {
                open().await.map(Transport::new).map_err(Failure::Network)
            }
            Err(error) => Err(Failure::of(error)),
        }
    }

    /// Performs the server side of the handshake, requiring a client certificate.
    pub(crate) async fn accept(&self, stream: TcpStream) -> io::Result<Transport> {
        let acceptor = TlsAcceptor::from(self.current()?.for_incoming(Service::Nodes));
        acceptor.accept(stream).await.map(Transport::new)
    }

    fn current(&self) -> io::Result<Arc<Config>> {
        self.config.current().ok_or_else(|| io::Error::other("no certificate is loaded"))
    }
}

/// Why a connection failed.
#[derive(Debug)]
pub enum Failure {
    /// The node or the network is down.
    Network(io::Error),
    /// A configuration error on one of the two nodes.
    Node(String),
}

impl Failure {
    pub(crate) fn of(error: io::Error) -> Failure {
        match tls::Failure::inside(&error) {
            Some(failure) if failure.is_plaintext() => Failure::Node(SPEAKS_NO_TLS.to_owned()),
            Some(failure) => Failure::Node(failure.to_string()),
            None => Failure::Network(error),
        }
    }
}

impl fmt::Display for Failure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Failure::Network(error) => error.fmt(f),
            Failure::Node(why) => f.write_str(why),
        }
    }
}

impl std::error::Error for Failure {}
