//! What the servers of a seed run on: programs, ports, the proxy between servers, and timeouts.

use std::io;
use std::net::SocketAddr;
use std::path::Path;
use std::time::Duration;

use harness::check::Outcome;
use harness::ports::Ports;
use harness::proxy::{self, Fault, Links, Proxy};
use harness::timer::Timer;

use super::Options;
use super::settings::{NODES_MAX, Product};

/// The number of the extra node, which does not replicate: it writes a dump, or is a second server on a directory.
pub const SPARE: usize = NODES_MAX;

/// The resources of one seed.
pub struct Host<'a> {
    pub options: &'a Options,
    pub timer: Timer<'a>,
    /// The CPUs that this process may use.
    pub cpus: Vec<usize>,
    /// For each node and the spare one: the ports for RESP and for memcached.
    ports: Ports,
    proxy: Proxy,
}

impl<'a> Host<'a> {
    pub fn new(options: &'a Options, timer: Timer<'a>) -> io::Result<Host<'a>> {
        let (cpus, ports) = (harness::host::allowed_cpus()?, Ports::claim((SPARE + 1) * 2)?);
        Ok(Host { options, timer, cpus, proxy: Proxy::between_nodes(ports.chunks(2))?, ports })
    }

    /// The program of a product that the seed has drawn.
    pub fn program(&self, product: Product) -> &Path {
        self.options.program(product).expect("only available products are drawn")
    }

    /// Where clients reach a node: RESP, then memcached.
    pub fn addresses(&self, number: usize) -> [SocketAddr; 2] {
        [0, 1].map(|offset| self.ports.address(number * 2 + offset))
    }

    /// The host and port at which replicas reach a node, through the proxy.
    pub fn proxy(&self, number: usize) -> [String; 2] {
        [proxy::address_of(number).to_string(), self.ports[number * 2].to_string()]
    }

    /// Damages the links of all replicas to a node.
    pub fn damage(&self, number: usize, fault: Fault) {
        self.proxy.inject(Links::To(number), fault);
    }

    /// Ends the damage.
    pub fn repair(&self) {
        self.proxy.repair();
    }

    /// The time after which a server counts as stuck.
    pub fn timeout(&self) -> Duration {
        Duration::from_secs(self.options.timeout)
    }

    /// Polls until `is_done` returns true; false if that does not happen within the timeout.
    pub fn wait_until(&self, is_done: impl FnMut() -> Outcome<bool>) -> Outcome<bool> {
        self.timer.within(self.timeout(), is_done)
    }
}
