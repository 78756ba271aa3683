//! One node of the cluster under test: its place in the network, and its readiness.

use std::io::{self, Read, Write};
use std::net::SocketAddr;
use std::ops::{Deref, DerefMut};
use std::os::unix::process::CommandExt as _;
use std::path::Path;
use std::time::Duration;

use client::Stream;
use harness::launch::SHARED_HOST_FLAGS;
use harness::{host, program};

use super::network::{Network, Place};

/// How long a node may take for one reply.
pub const REPLY_TIMEOUT: Duration = Duration::from_secs(5);

/// A node. Its process is killed on drop.
pub struct Node {
    server: harness::node::Node,
    pub place: Place,
    /// Its `cluster-node-timeout` from the next start on.
    pub timeout_ms: u64,
    /// The address for HTTP, as of the last start.
    http: SocketAddr,
}

impl Node {
    /// Creates a stopped node, with an empty directory under `root`.
    pub fn new(number: usize, timeout_ms: u64, root: &Path, network: &Network) -> io::Result<Node> {
        let place = Place { node: number, has_moved: false };
        let server = harness::node::Node::new(number, network.address(place), root, REPLY_TIMEOUT)?;
        server.remove_files()?;
        Ok(Node { place, timeout_ms, http: server.address, server })
    }

    /// Starts the process, and does not wait for it.
    pub fn start(&mut self, server: &Path, flags: &[String], network: &Network) -> io::Result<()> {
        let ([_, cluster_port, http_port], cpus) = (network.ports(self.number), host::allowed_cpus()?);
        self.server.address = network.address(self.place);
        self.http = (self.address.ip(), http_port).into();
        let mut command = program::tied(server);
        command.args(self.flags()).args(SHARED_HOST_FLAGS).args(["--maxmemory", "128mb", "--save", ""]);
        for (name, value) in [
            ("--cluster-port", cluster_port.to_string()),
            ("--cluster-announce-ip", self.place.ip().to_string()),
            ("--metrics-bind", self.http.to_string()),
            ("--cluster-node-timeout", self.timeout_ms.to_string()),
            ("--cores", cpus[self.number % cpus.len()].to_string()),
        ] {
            command.args([name, &value]);
        }
        if let Some(group) = network.group(self.number) {
            command.gid(group);
        }
        self.spawn(command.args(flags))
    }

    /// True if `/readyz` answers 200.
    pub fn is_ready(&self) -> bool {
        let ask = || -> io::Result<[u8; 12]> {
            let (mut stream, mut status) = (Stream::connect(self.http, REPLY_TIMEOUT)?, [0; 12]);
            stream.write_all(b"GET /readyz HTTP/1.1\r\nHost: pinion\r\nConnection: close\r\n\r\n")?;
            stream.read_exact(&mut status).map(|()| status)
        };
        ask().is_ok_and(|status| status.ends_with(b"200"))
    }
}

impl Deref for Node {
    type Target = harness::node::Node;

    fn deref(&self) -> &Self::Target {
        &self.server
    }
}

impl DerefMut for Node {
    fn deref_mut(&mut self) -> &mut Self::Target {
        &mut self.server
    }
}
