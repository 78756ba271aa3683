//! The resources that a job (a worker thread that runs one seed after another) provides: programs, ports, the proxy
//! between servers, and timeouts.

use std::net::{Ipv4Addr, SocketAddr};
use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::Duration;

use super::Options;
use super::check::{Check, Outcome};
use super::settings::{NODES_MAX, Product};
use crate::clock::{Clock, nanos};
use crate::cluster::proxy::{self, LinkFault, Switch};

/// The number of the extra node, which does not replicate: it writes a dump, or is a second server on a directory.
pub const SPARE: usize = NODES_MAX;
const POLL_MIN: Duration = Duration::from_millis(1);
const POLL_MAX: Duration = Duration::from_millis(40);

/// The resources of one job.
pub struct Host<'a> {
    pub options: &'a Options,
    /// For each node and the spare one: the ports for RESP and for memcached.
    pub ports: &'a [[u16; 2]],
    /// The CPUs that this process may use.
    pub cpus: &'a [usize],
    pub switch: &'a Switch,
    pub stop: &'a AtomicBool,
}

impl Host<'_> {
    /// The program of a product that the seed has drawn.
    pub fn program(&self, product: Product) -> &Path {
        self.options.program(product).expect("only available products are drawn")
    }

    /// Where clients reach a node: RESP, then memcached.
    pub fn addresses(&self, number: usize) -> [SocketAddr; 2] {
        self.ports[number].map(|port| (Ipv4Addr::LOCALHOST, port).into())
    }

    /// The host and port at which replicas reach a node, through the proxy.
    pub fn proxy(&self, number: usize) -> [String; 2] {
        [proxy::address_of(number).to_string(), self.ports[number][0].to_string()]
    }

    /// Damages the links of all replicas to a node.
    pub fn damage(&self, number: usize, damage: LinkFault) {
        // Pass a PID that no process has, so that the fault affects only connections to the node, not those that it
        // opens.
        self.switch.set(Some((number, u32::MAX, damage)));
    }

    /// Ends the damage.
    pub fn repair(&self) {
        self.switch.set(None);
    }

    /// The time after which a server counts as stuck.
    pub fn timeout(&self) -> Duration {
        Duration::from_secs(self.options.timeout)
    }

    /// Polls until `is_done` returns true; false if that does not happen within the timeout.
    pub fn wait_until(&self, is_done: impl FnMut() -> Outcome<bool>) -> Outcome<bool> {
        self.wait_at_most(self.timeout(), is_done)
    }

    /// Polls until `is_done` returns true; false if that does not happen within `limit`.
    pub fn wait_at_most(&self, limit: Duration, mut is_done: impl FnMut() -> Outcome<bool>) -> Outcome<bool> {
        let (clock, mut pause) = (Clock::start(), POLL_MIN);
        loop {
            // Read the clock before polling, so that the last poll starts after the limit even if this thread was
            // descheduled for a long time.
            let is_late = clock.now() > nanos(limit);
            if is_done()? {
                return Ok(true);
            }
            if self.stop.load(Ordering::Relaxed) {
                return Err(Check::Setup.violated("interrupted"));
            }
            if is_late {
                return Ok(false);
            }
            thread::sleep(pause);
            pause = POLL_MAX.min(pause * 3 / 2);
        }
    }
}
