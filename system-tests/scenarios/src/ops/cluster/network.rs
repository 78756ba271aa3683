//! The addresses of one seed's nodes, and the faults between them. Clients are never affected.
//!
//! As root, the test runs in a network namespace of its own, in which a packet filter drops packets. It tells a node's
//! packets by the group that the node runs in. Otherwise the nodes reach each other through the proxy.
//!
//! Invariant: the packet filter is changed only after this process has left the namespace that it was started in.

use std::net::{Ipv4Addr, SocketAddr};
use std::os::unix::process::CommandExt as _;
use std::process::Command;
use std::{env, fs, io};

use clap::ValueEnum;
use harness::ports::Ports;
use harness::proxy::{self, Links, Proxy, address_of};

/// The most nodes of one cluster.
pub const NODES_MAX: usize = 9;
/// The variable in which the test tells itself which namespace it has left.
const LEFT_NAMESPACE: &str = "PINION_BENCH_LEFT_NAMESPACE";
/// The group ID of the first node of the first job.
const FIRST_GROUP: u32 = 61_000;
/// What the proxy adds to each direction of a lossy link, in nanoseconds.
const LOSSY_DELAY: u64 = 150_000_000;

/// How faults are injected.
#[derive(Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum NetworkKind {
    Namespace,
    Proxy,
}

impl NetworkKind {
    /// Namespaces, if this process can create and filter them.
    pub fn best() -> NetworkKind {
        let is_root = rustix::process::geteuid().is_root();
        let works = || call("unshare", &["--net", "sh", "-c", "ip link set lo up && nft add table ip probe"]).is_ok();
        if is_root && works() { NetworkKind::Namespace } else { NetworkKind::Proxy }
    }

    /// For a namespace: runs this program again inside a new one, and returns only in there.
    pub fn enter(self) -> io::Result<()> {
        if self == NetworkKind::Proxy {
            return Ok(());
        }
        if is_in_own_namespace() {
            return call("ip", &["link", "set", "lo", "up"]);
        }
        let mut again = Command::new("unshare");
        again.arg("--net").arg(env::current_exe()?).args(env::args_os().skip(1));
        let error = again.env(LEFT_NAMESPACE, fs::read_link("/proc/self/ns/net")?).exec();
        Err(io::Error::other(format!("cannot run unshare ({error}): use --network proxy")))
    }
}

/// Where a node listens. Each node has two addresses, which have the same ports.
#[derive(Clone, Copy, PartialEq, Eq)]
pub struct Place {
    pub node: usize,
    pub has_moved: bool,
}

impl Place {
    fn index(self) -> usize {
        self.node + NODES_MAX * usize::from(self.has_moved)
    }

    /// The address that the node announces.
    pub fn ip(self) -> Ipv4Addr {
        address_of(self.index())
    }
}

/// A fault on the links of one node.
#[derive(Clone, Copy)]
pub enum Fault {
    /// Nothing passes in either direction.
    Isolated,
    /// A quarter of the packets is lost. The proxy delays the data instead.
    Lossy,
    /// It cannot reach this other node. The proxy adds no fault.
    CannotReach(Place),
}

/// The network of one seed.
pub struct Network {
    job: u32,
    /// Three for each node.
    ports: Ports,
    /// `None` in a namespace.
    proxy: Option<Proxy>,
}

impl Network {
    /// `job` keeps its packet filter apart from those of other seeds that are running.
    pub fn new(kind: NetworkKind, job: u32) -> io::Result<Network> {
        let ports = Ports::claim(NODES_MAX * 3)?;
        // Each node has two places.
        let proxied = ports.chunks(3).chain(ports.chunks(3)).map(|ports| &ports[..2]);
        let proxy = (kind == NetworkKind::Proxy).then(|| Proxy::between_nodes(proxied)).transpose()?;
        Ok(Network { job, ports, proxy })
    }

    /// A node's client, cluster and HTTP ports.
    pub fn ports(&self, node: usize) -> [u16; 3] {
        [0, 1, 2].map(|offset| self.ports[node * 3 + offset])
    }

    /// The address on which a node listens for clients.
    pub fn address(&self, place: Place) -> SocketAddr {
        (if self.proxy.is_some() { Ipv4Addr::LOCALHOST } else { place.ip() }, self.ports(place.node)[0]).into()
    }

    /// The group that a node must run in.
    pub fn group(&self, node: usize) -> Option<u32> {
        self.proxy.is_none().then_some(FIRST_GROUP + self.job * NODES_MAX as u32 + node as u32)
    }

    /// Replaces the current fault.
    pub fn inject(&self, place: Place, pid: u32, fault: Fault) -> io::Result<()> {
        let Some(proxy) = &self.proxy else {
            let (group, [port, cluster_port, _]) = (self.group(place.node).unwrap_or(0), self.ports(place.node));
            let incoming = format!("meta mark != 0 tcp dport {{ {port}, {cluster_port} }}");
            let both = [format!("meta mark {group} ip daddr 127.0.1.0/24"), incoming];
            return self.drop_packets(&match fault {
                Fault::Isolated => both.to_vec(),
                Fault::Lossy => both.map(|rule| format!("{rule} numgen random mod 4 == 0")).to_vec(),
                Fault::CannotReach(other) => vec![format!("meta mark {group} ip daddr {}", other.ip())],
            });
        };
        match fault {
            Fault::Isolated => proxy.inject(Links::Of(place.index(), pid), proxy::Fault::Cut),
            Fault::Lossy => proxy.inject(Links::Of(place.index(), pid), proxy::Fault::Delay(LOSSY_DELAY)),
            Fault::CannotReach(_) => proxy.repair(),
        }
        Ok(())
    }

    /// Ends the current fault.
    pub fn repair(&self) -> io::Result<()> {
        let Some(proxy) = &self.proxy else { return self.drop_packets(&[]) };
        proxy.repair();
        Ok(())
    }

    /// Packets are marked as they leave and dropped as they arrive, so the sender sees no error.
    fn drop_packets(&self, rules: &[String]) -> io::Result<()> {
        assert!(is_in_own_namespace(), "the host's packet filter is left alone");
        let table = format!("ip job{}", self.job);
        let mut text = format!("add table {table}; flush table {table};");
        text += &format!("add chain {table} out {{ type filter hook output priority 0; }};");
        text += &format!("add chain {table} in {{ type filter hook input priority 0; }};");
        for group in (0..NODES_MAX).filter_map(|node| self.group(node)).filter(|_| !rules.is_empty()) {
            text += &format!("add rule {table} out meta skgid {group} meta mark set {group};");
        }
        text.extend(rules.iter().map(|rule| format!("add rule {table} in {rule} drop;")));
        call("nft", &[&text])
    }
}

fn is_in_own_namespace() -> bool {
    let (left, current) = (env::var_os(LEFT_NAMESPACE), fs::read_link("/proc/self/ns/net"));
    left.is_some_and(|left| current.is_ok_and(|current| current != left))
}

fn call(program: &str, args: &[&str]) -> io::Result<()> {
    let failed = |why: &str| io::Error::other(format!("{program} failed ({why}): use --network proxy"));
    let output = Command::new(program).args(args).output().map_err(|error| failed(&error.to_string()))?;
    let why = String::from_utf8_lossy(&output.stderr);
    output.status.success().then_some(()).ok_or_else(|| failed(why.lines().next().unwrap_or_default()))
}
