//! Cluster and direct-port settings: their value types and cross-checks.
//!
//! Invariants
//! - Core `i` has a port of its own, its direct port, at `direct-ports` + `i`. Settings that leave a core without a
//!   port are rejected before any listener opens.
//!
//! Absent on purpose: the other nodes of a cluster, which are stored in `cluster-config-file`.

use std::net::Ipv6Addr;
use std::time::Duration;

use cache::Command;
use cache::SlotMap;
use cache::config::{HOST_NAME_BYTES_MAX, Kind};

use super::{InvalidValue, Requirement, Runtime, Settings};

/// The port of a `cluster-seeds` entry that does not specify one: Redis's default port.
const SEED_PORT_DEFAULT: u16 = 6379;

/// Offset of the cluster bus port from the client port, as in Redis.
pub const BUS_PORT_OFFSET: u16 = 10_000;

/// The minimum `cluster-node-timeout`. A tenth of it is about the scheduling delay of a thread on a busy host.
const TIMEOUT_MS_MIN: u64 = 100;
/// An idle thread shows a sign of life only every 200 ms.
const STALL_TIMEOUT_MS_MIN: u64 = 500;

/// A zone name, or empty. It must fit in one word of a nodes.conf line.
pub(super) struct ZoneName;

impl Kind for ZoneName {
    type Value = String;

    fn parse(&self, text: &str) -> Result<String, InvalidValue> {
        match text.len() <= HOST_NAME_BYTES_MAX && text.bytes().all(|byte| byte.is_ascii_graphic() && byte != b',') {
            true => Ok(text.to_owned()),
            false => Err(InvalidValue::new("invalid zone name", "use one word without commas, such as eu-west-1a")),
        }
    }

    fn show(&self, value: &String) -> String {
        value.clone()
    }

    fn placeholder(&self) -> &'static str {
        "ZONE"
    }

    fn example(&self) -> String {
        "eu-west-1a".into()
    }
}

/// A comma-separated list of HOST:PORT, possibly empty.
pub(super) struct Seeds;

impl Kind for Seeds {
    type Value = Vec<Seed>;

    fn parse(&self, text: &str) -> Result<Vec<Seed>, InvalidValue> {
        let words = text.split([',', ' ']).filter(|word| !word.is_empty());
        let seed = |word: &str| {
            // The colons of an IPv6 address without a port do not start one.
            let is_ipv6 = word.trim_start_matches('[').trim_end_matches(']').parse::<Ipv6Addr>().is_ok();
            let (host, port) = word.rsplit_once(':').filter(|_| !is_ipv6).unwrap_or((word, ""));
            let port = if port.is_empty() { Ok(SEED_PORT_DEFAULT) } else { port.parse() };
            let host = host.trim_start_matches('[').trim_end_matches(']');
            match port {
                Ok(port) if port > 0 && !host.is_empty() => Ok(Seed { host: host.to_owned(), port }),
                _ => Err(InvalidValue::new(
                    format!("'{word}' is not a valid node address"),
                    "use HOST:PORT, such as cache1:6379",
                )),
            }
        };
        words.map(seed).collect()
    }

    fn show(&self, value: &Vec<Seed>) -> String {
        let shown = |seed: &Seed| match seed.host.contains(':') {
            true => format!("[{}]:{}", seed.host, seed.port),
            false => format!("{}:{}", seed.host, seed.port),
        };
        value.iter().map(shown).collect::<Vec<_>>().join(",")
    }

    fn placeholder(&self) -> &'static str {
        "HOST:PORT,..."
    }

    fn example(&self) -> String {
        "cache1:6379,cache2:6379,cache3:6379".into()
    }
}

/// A node to contact in order to find the cluster.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Seed {
    /// A host name or address. A name may resolve to several addresses.
    pub host: String,
    /// The node's client port.
    pub port: u16,
}

impl Settings {
    /// The direct port of `core`, if direct ports are enabled.
    pub fn direct_port(&self, core: usize) -> Option<u16> {
        port_of_core(self.direct_ports, core)
    }

    /// The direct TLS port of `core`, if those are enabled.
    pub fn tls_direct_port(&self, core: usize) -> Option<u16> {
        port_of_core(self.tls_direct_ports, core)
    }

    /// The port that identifies this server: `port`, or `tls-port` if it accepts only TLS.
    pub fn client_port(&self) -> u16 {
        if self.port == 0 { self.tls_port } else { self.port }
    }

    /// The maximum number of sockets that listen on direct ports.
    pub(super) fn direct_listener_count(&self) -> u32 {
        let ranges = [self.direct_ports, self.tls_direct_ports].iter().filter(|first| **first != 0).count();
        (ranges * self.core_count() * self.bind.len()) as u32
    }

    /// The port of the cluster bus.
    pub fn bus_port(&self) -> u16 {
        if self.cluster_port > 0 { self.cluster_port } else { self.client_port().saturating_add(BUS_PORT_OFFSET) }
    }

    /// The client port that a cluster node announces.
    pub fn announced_port(&self) -> u16 {
        match (self.port, self.cluster_announce_port) {
            (0, _) => self.announced_tls_port(),
            (_, announced @ 1..) if self.cluster_enabled => announced,
            (port, _) => port,
        }
    }

    /// The TLS port that a cluster node announces, or 0.
    pub fn announced_tls_port(&self) -> u16 {
        let is_renamed = self.cluster_enabled && self.cluster_announce_tls_port > 0;
        if is_renamed { self.cluster_announce_tls_port } else { self.tls_port }
    }

    /// The port of the cluster bus that this node announces.
    pub fn announced_bus_port(&self) -> u16 {
        if self.cluster_announce_bus_port > 0 { self.cluster_announce_bus_port } else { self.bus_port() }
    }

    /// True if this replica must not be promoted automatically.
    pub fn is_failover_disabled(&self) -> bool {
        self.cluster_replica_no_failover || self.replica_priority == 0
    }

    /// The number of shards for `core_count` cores, unless an existing SSD tier dictates another.
    pub fn shard_count(&self, core_count: usize) -> usize {
        let count = cache::shard_count(core_count);
        if self.cluster_enabled { count.next_power_of_two() } else { count }
    }

    /// Maps slots to shards. A cluster node owns long slot ranges, so in a cluster consecutive slots go to different
    /// shards, which spreads each range across all cores.
    pub fn slot_map(&self, shard_count: usize) -> SlotMap {
        SlotMap::interleaved(shard_count).filter(|_| self.cluster_enabled).unwrap_or(SlotMap::RANGES)
    }

    /// How long a primary may serve without contact to the cluster's Raft leader.
    pub fn lease(&self) -> Duration {
        Duration::from_millis(self.cluster_node_timeout.max(TIMEOUT_MS_MIN))
    }

    /// The size of the replication backlog: `repl-backlog-size`, but at most a sixteenth of `maxmemory`.
    pub fn backlog_bytes(&self) -> u64 {
        self.repl_backlog_size.min(if self.maxmemory == 0 { u64::MAX } else { self.maxmemory } / 16)
    }

    /// How long a thread or the AOF may be stuck before the node reports it.
    pub fn stall_timeout(&self) -> Duration {
        let ms = if self.cluster_stall_timeout == 0 { self.cluster_node_timeout } else { self.cluster_stall_timeout };
        Duration::from_millis(ms.max(STALL_TIMEOUT_MS_MIN))
    }

    /// Rejects settings that conflict with `cluster-enabled`.
    pub(super) fn check_cluster(&self) -> Result<(), (&'static str, InvalidValue)> {
        let others = [
            (self.client_port() == 0, "a cluster node needs a TCP port", "set port"),
            (
                self.port == 0 && self.tls_cluster == Requirement::No,
                "with only a TLS port, other nodes must use TLS too",
                "set tls-cluster to yes",
            ),
            (
                self.cluster_port == 0 && self.client_port() > u16::MAX - BUS_PORT_OFFSET,
                "the default cluster bus port, port + 10000, exceeds 65535",
                "set cluster-port, or a lower port",
            ),
            (
                [Command::AUTH, Command::CLUSTER, Command::PINION].iter().any(|it| self.rename_command.hides(*it)),
                "rename-command hides AUTH, CLUSTER or PINION, which a node needs to join",
                "restrict them with ACL rules instead",
            ),
            (self.direct_ports != 0, "cannot be combined with direct-ports", "remove direct-ports"),
            (self.tls_direct_ports != 0, "cannot be combined with tls-direct-ports", "remove tls-direct-ports"),
            (
                self.replicaof.is_some(),
                "cannot be combined with replicaof, since the cluster assigns replicas",
                "remove replicaof",
            ),
        ];
        match others.into_iter().find(|(is_set, ..)| self.cluster_enabled && *is_set) {
            Some((_, reason, hint)) => Err(("cluster-enabled", InvalidValue::new(reason, hint))),
            None => Ok(()),
        }
    }

    /// Rejects listeners that share a port, and a range of direct ports beyond 65535.
    pub(super) fn check_ports(&self) -> Result<(), (&'static str, InvalidValue)> {
        // The default memcached port gives way to `port`.
        let gives_way = self.memcached_port == self.port && self.port == Settings::default().memcached_port;
        let ports = [
            ("port", self.port),
            ("memcached-port", if gives_way { 0 } else { self.memcached_port }),
            ("tls-port", self.tls_port),
            ("tls-memcached-port", self.tls_memcached_port),
            ("cluster-port", if self.cluster_enabled { self.cluster_port } else { 0 }),
            ("admin-port", self.admin_port),
        ];
        for (at, (setting, port)) in ports.into_iter().enumerate() {
            if let Some((name, _)) = ports[..at].iter().find(|(_, other)| port != 0 && port == *other) {
                return Err((setting, InvalidValue::new(format!("{name} is the same port"), "choose another port")));
            }
        }
        self.check_port_range("direct-ports", self.direct_ports)?;
        self.check_port_range("tls-direct-ports", self.tls_direct_ports)
    }

    fn check_port_range(&self, setting: &'static str, first: u16) -> Result<(), (&'static str, InvalidValue)> {
        if first == 0 {
            return Ok(());
        }
        let refuse = |reason: String, hint: &str| Err((setting, InvalidValue::new(reason, hint)));
        let last_core = self.core_count() - 1;
        let Some(last) = port_of_core(first, last_core) else {
            let last = usize::from(first) + last_core;
            let reason = format!("the cores would use ports {first} to {last}, but the highest port is 65535");
            return refuse(reason, "choose a lower first port");
        };
        let others = [
            ("port", self.port),
            ("memcached-port", self.memcached_port),
            ("metrics-bind", self.metrics_bind.map_or(0, |address| address.port())),
            ("admin-port", self.admin_port),
            ("tls-port", self.tls_port),
            ("tls-memcached-port", self.tls_memcached_port),
            ("direct-ports", self.direct_ports),
            ("tls-direct-ports", self.tls_direct_ports),
        ];
        let overlaps = |(name, port): &(&str, u16)| *name != setting && (first..=last).contains(port);
        if let Some((name, port)) = others.into_iter().find(overlaps) {
            let reason = format!("the cores would use ports {first} to {last}, but {name} uses {port}");
            return refuse(reason, "choose another first port, such as 6400");
        }
        match self.runtime {
            Runtime::Auto | Runtime::Uring | Runtime::Epoll => Ok(()),
            Runtime::Glommio => refuse("not supported by the glommio runtime".to_owned(), "set runtime to auto"),
        }
    }
}

/// The port of `core` in a range that starts at `first`; `None` if `first` is 0 or the port would exceed 65535.
fn port_of_core(first: u16, core: usize) -> Option<u16> {
    if first == 0 { None } else { first.checked_add(u16::try_from(core).ok()?) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn listeners_cannot_share_a_port() {
        let refused = |settings: Settings| settings.check_ports().err().map(|(setting, _)| setting);
        let default = Settings::default;
        assert_eq!(refused(Settings { memcached_port: 6379, ..default() }), Some("memcached-port"));
        assert_eq!(refused(Settings { tls_port: 6379, ..default() }), Some("tls-port"));
        assert_eq!(refused(Settings { cluster_enabled: true, cluster_port: 6379, ..default() }), Some("cluster-port"));
        assert_eq!(refused(Settings { cluster_port: 6379, ..default() }), None);
        assert_eq!(refused(Settings { port: 11211, ..default() }), None);
    }

    #[test]
    fn an_ipv6_seed_needs_no_port() {
        let seeds = Seeds.parse("2001:db8::1,[2001:db8::2],[::1]:7000,cache1").unwrap();
        assert_eq!(Seeds.show(&seeds), "[2001:db8::1]:6379,[2001:db8::2]:6379,[::1]:7000,cache1:6379");
    }

    #[test]
    fn seeds_are_hosts_with_ports() {
        for (text, shown) in
            [("", ""), ("a:1,b:2", "a:1,b:2"), ("a, b:7", "a:6379,b:7"), ("[2001:db8::1]:5", "[2001:db8::1]:5")]
        {
            assert_eq!(Seeds.show(&Seeds.parse(text).unwrap()), shown);
        }
        for text in ["a:x", ":1", "a:0", "a:70000"] {
            assert_eq!(Seeds.parse(text).unwrap_err().reason, format!("'{text}' is not a valid node address"));
        }
    }

    #[test]
    fn tls_needs_all_of_its_files() {
        let check = |given: [&str; 3], expected: Result<(), &str>| {
            let [tls_cert_file, tls_key_file, tls_ca_cert_file] =
                given.map(|path| (!path.is_empty()).then_some(path.into()));
            let files = Settings { tls_cert_file, tls_key_file, tls_ca_cert_file, ..Settings::default() };
            assert!(files.check_tls().is_ok());
            let checked = Settings { tls_cluster: Requirement::Yes, ..files }.check_tls();
            assert_eq!(checked.map_err(|(_, invalid)| invalid.reason), expected.map_err(str::to_owned));
        };
        check(["a.crt", "a.key", "ca.crt"], Ok(()));
        check(["a.crt", "", "ca.crt"], Err("also requires tls-key-file"));
        check(["", "", "ca.crt"], Err("also requires tls-cert-file, tls-key-file"));
    }

    fn check(direct_ports: u16, core_count: usize, expected: Result<Option<u16>, &str>) {
        let cores = crate::Cores::List((0..core_count).collect());
        let settings = Settings { direct_ports, cores, ..Settings::default() };
        let checked = settings.check_ports().map_err(|(_, invalid)| invalid.reason);
        let last = checked.map(|()| settings.direct_port(core_count - 1));
        assert_eq!(last, expected.map_err(|reason| format!("the cores would use ports {reason}")));
    }

    #[test]
    fn direct_ports_must_exist_and_not_overlap() {
        check(0, 4, Ok(None));
        check(6400, 4, Ok(Some(6403)));
        check(65532, 4, Ok(Some(65535)));
        check(65533, 4, Err("65533 to 65536, but the highest port is 65535"));
        check(6379, 1, Err("6379 to 6379, but port uses 6379"));
        check(6376, 4, Err("6376 to 6379, but port uses 6379"));
        check(11200, 12, Err("11200 to 11211, but memcached-port uses 11211"));
        check(9121, 2, Err("9121 to 9122, but metrics-bind uses 9121"));
    }
}
