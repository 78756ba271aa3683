//! CLUSTER introspection commands, and ASKING, READONLY and READWRITE.
//!
//! Normally the reported nodes are the servers of the cluster. With direct ports (one port per core) they are this
//! server's cores, each presented as a healthy primary, so that a cluster client sends every key to the core that owns
//! it.
//!
//! Invariants
//! - Every core gives the same replies, except for which node is `myself`.
//! - A core's node ID is stable for the life of the process.
//!
//! Absent on purpose: -ASK redirects. A slot is never split between two nodes.

pub(crate) mod consistency;
pub(crate) mod health;
pub(crate) mod migration;
pub(crate) mod slot_stats;
pub(crate) mod topology;

use std::collections::HashMap;
use std::fmt::Write;
use std::ops::RangeInclusive;

use cluster::{Node, NodeId, Status};
use keyspace::{CoreId, SLOT_COUNT, Shards};
use protocol::{Reply, Version};

use cache::dispatch::{Cache, Job, Outcome, views};
use cache::session::ClientIndex;
use interface::config::EndpointType;
use interface::spec::{Spec, category, flag};
use interface::text::number;
use interface::{Call, CommandError};
pub(crate) use interface::{container, help};

/// Hex digits in a node ID.
const ID_DIGITS: usize = 40;

/// Whether clients see a cluster, either of servers or of cores.
pub(crate) fn is_enabled(cache: &Cache) -> bool {
    cache.is_clustered() || cache.server_info.direct_ports != [0; 2]
}

/// The mode that HELLO and INFO report.
pub(crate) fn mode(cache: &Cache) -> &'static str {
    if is_enabled(cache) { "cluster" } else { "standalone" }
}

pub(super) fn require_cluster(cache: &Cache) -> Result<(), CommandError> {
    if is_enabled(cache) { Ok(()) } else { Err(CommandError::NO_CLUSTER) }
}

/// The cluster's nodes as presented to one client.
struct Topology {
    nodes: Vec<Node>,
    /// The node that is replying.
    own: NodeId,
    preferred: EndpointType,
    /// The client has connected to a TLS port.
    is_tls_port: bool,
    /// For the nodes that have reported: the replication offset, and whether the node has its shard's data.
    copies: HashMap<NodeId, (u64, bool)>,
}

impl Topology {
    /// Builds the topology for `client`. If this node has no announced address, it uses the one the client connected
    /// to.
    fn new(cache: &Cache, client: ClientIndex) -> Result<Topology, CommandError> {
        require_cluster(cache)?;
        // A script's client may be on another core.
        let origin = cache.clients.by_id(cache.clients.acting_id(client)).map(|it| cache.clients.get(it).origin());
        let ip = cache.settings.cluster_announce_ip.map(|ip| ip.to_string());
        let ip = ip.or_else(|| origin?.local_ip()).unwrap_or_default();
        let hostname = cache.settings.cluster_announce_hostname.clone();
        let preferred = cache.settings.cluster_preferred_endpoint_type;
        let is_tls_port = origin.map_or(cache.scripts.is_caller_on_tls_port, |origin| origin.is_tls_port);
        let Some(membership) = &cache.cluster.membership else {
            let nodes = cache.shards.all_cores().iter().map(|core| core_node(cache, core, &ip, &hostname)).collect();
            let own = node_id(cache, cache.shards.core());
            return Ok(Topology { nodes, own, preferred, is_tls_port, copies: HashMap::new() });
        };
        let own = membership.cluster_state.own;
        let mut nodes = membership.cluster_state.view.nodes().to_vec();
        for node in nodes.iter_mut().filter(|node| node.id == own) {
            if node.ip.is_empty() {
                node.ip.clone_from(&ip);
            }
            if node.hostname.is_empty() {
                node.hostname.clone_from(&hostname);
            }
        }
        let stats = membership.clustering.stats();
        let copy = |node: &Node| Status::of(node, &stats.healths).map(|it| (node.id, (it.offset, it.has_copy)));
        let mut copies: HashMap<_, _> = nodes.iter().filter_map(copy).collect();
        drop(stats);
        let offset =
            if cache.is_replica() { cache.replica_role.stats().offset } else { cache.primary_role.stats().offset };
        copies.insert(own, (offset, membership.clustering.has_copy()));
        Ok(Topology { nodes, own, preferred, is_tls_port, copies })
    }

    /// True for a replica that is known to have no copy of its primary's data yet.
    fn is_loading(&self, node: &Node) -> bool {
        node.primary.is_some() && self.copies.get(&node.id).is_some_and(|(_, has_copy)| !has_copy)
    }

    fn endpoint<'n>(&self, node: &'n Node) -> Option<&'n str> {
        self.preferred.select(&node.ip, &node.hostname)
    }

    fn primaries(&self) -> impl Iterator<Item = &Node> {
        self.nodes.iter().filter(|node| node.primary.is_none())
    }

    /// Returns a primary followed by its replicas.
    fn shard<'d>(&'d self, primary: &'d Node) -> Vec<&'d Node> {
        let replicas = self.nodes.iter().filter(|node| node.primary == Some(primary.id));
        std::iter::once(primary).chain(replicas).collect()
    }

    fn reply_slot_node(&self, node: &Node, reply: &mut Reply<'_>) {
        reply.array(4);
        match self.endpoint(node) {
            Some(endpoint) => reply.bulk(endpoint.as_bytes()),
            None => reply.null(),
        }
        reply.integer(node.client_port(self.is_tls_port).into());
        reply.bulk(node.id.to_string().as_bytes());
        let mut others = Vec::new();
        if self.preferred != EndpointType::Ip {
            others.push(("ip", &node.ip));
        }
        if self.preferred != EndpointType::Hostname && !node.hostname.is_empty() {
            others.push(("hostname", &node.hostname));
        }
        reply.map(others.len());
        for (name, value) in others {
            reply.bulk(name.as_bytes());
            reply.bulk(value.as_bytes());
        }
    }

    fn reply_shard_node(&self, node: &Node, reply: &mut Reply<'_>) {
        let text = |name: &str, value: &str, reply: &mut Reply<'_>| {
            reply.bulk(name.as_bytes());
            reply.bulk(value.as_bytes());
        };
        let ports = [("port", if node.port == node.tls_port { 0 } else { node.port }), ("tls-port", node.tls_port)];
        let ports = ports.iter().filter(|(_, port)| *port != 0);
        reply.map(6 + ports.clone().count() + usize::from(!node.hostname.is_empty()));
        text("id", &node.id.to_string(), reply);
        for (name, port) in ports {
            reply.bulk(name.as_bytes());
            reply.integer(i64::from(*port));
        }
        text("ip", &node.ip, reply);
        text("endpoint", self.endpoint(node).unwrap_or_default(), reply);
        if !node.hostname.is_empty() {
            text("hostname", &node.hostname, reply);
        }
        text("role", if node.primary.is_none() { "master" } else { "replica" }, reply);
        reply.bulk(b"replication-offset");
        reply.integer(self.copies.get(&node.id).map_or(0, |(offset, _)| *offset as i64));
        let health = if self.is_loading(node) { "loading" } else { "online" };
        text("health", if node.is_down { "fail" } else { health }, reply);
    }

    fn find(&self, id: &[u8]) -> Result<&Node, CommandError> {
        let found = std::str::from_utf8(id).ok().and_then(NodeId::parse);
        found.and_then(|id| self.nodes.iter().find(|node| node.id == id)).ok_or_else(|| {
            let id = String::from_utf8_lossy(&id[..id.len().min(ID_DIGITS)]).into_owned();
            CommandError::new(format!("ERR Unknown node {id}"))
        })
    }

    /// Formats `nodes` as lines of CLUSTER NODES.
    fn lines<'n>(&self, nodes: impl Iterator<Item = &'n Node>, now_ms: u64) -> String {
        let mut text = String::new();
        for node in nodes {
            let is_myself = node.id == self.own;
            let node = Node { port: node.client_port(self.is_tls_port), ..node.clone() };
            node.write(is_myself, if is_myself { 0 } else { now_ms }, &mut text);
        }
        text
    }
}

/// A core's node ID: the core number followed by digits of the run ID.
fn node_id(cache: &Cache, core: CoreId) -> NodeId {
    let digits = cache.server_info.run_id.get(4..).unwrap_or_default();
    NodeId::parse(&format!("{:04x}{digits:0<36}", core.0)).expect("a run id has 40 hex digits")
}

/// A core's shard ID: digits of the run ID followed by the core number, so that it differs from the node ID.
fn shard_id(cache: &Cache, core: CoreId) -> String {
    let digits = cache.server_info.run_id.get(..36).unwrap_or_default();
    format!("{digits:0<36}{:04x}", core.0)
}

fn core_node(cache: &Cache, core: CoreId, ip: &str, hostname: &str) -> Node {
    // Settings validation keeps the highest direct port in range.
    let of_core = |first: u16| if first == 0 { 0 } else { first.saturating_add(core.0) };
    let [port, tls_port] = cache.server_info.direct_ports.map(of_core);
    let territories = cache.shards.slot_ranges().into_iter();
    Node {
        ip: ip.to_owned(),
        hostname: hostname.to_owned(),
        // Every primary has a distinct epoch, as in a newly created cluster.
        epoch: u64::from(core.0) + 1,
        slots: territories.filter(|(_, owner)| *owner == core).map(|(slots, _)| slots).collect(),
        tls_port,
        ..Node::new(node_id(cache, core), if port == 0 { tls_port } else { port })
    }
}

pub(crate) const CLUSTER: Spec = Spec {
    name: "cluster",
    arity: -2,
    flags: flag::LOADING | flag::STALE,
    group: "cluster",
    since: "3.0.0",
    summary: "A container for cluster commands.",
    ..Spec::PLAIN
};

pub(crate) const CLUSTER_SLOTS: Spec = Spec {
    name: "cluster|slots",
    arity: 2,
    tips: &["nondeterministic_output"],
    summary: "Returns the slot ranges and the nodes that serve them.",
    complexity: "O(N) where N is the number of ranges",
    ..CLUSTER
};

pub(crate) fn slots(cache: &mut Cache, call: &Call<'_>, reply: &mut Reply<'_>) -> Result<(), CommandError> {
    let topology = Topology::new(cache, call.client)?;
    let ranges = |node| move |slots: &RangeInclusive<u16>| (*slots.start(), *slots.end(), node);
    let mut ranges: Vec<_> = topology.primaries().flat_map(|node| node.slots.iter().map(ranges(node))).collect();
    ranges.sort_unstable_by_key(|(first, ..)| *first);
    reply.array(ranges.len());
    for (first, last, primary) in ranges {
        let mut nodes = topology.shard(primary);
        // Do not send readers to a replica that is down or has no data.
        nodes.retain(|node| node.primary.is_none() || !node.is_down && !topology.is_loading(node));
        reply.array(2 + nodes.len());
        reply.integer(i64::from(first));
        reply.integer(i64::from(last));
        nodes.into_iter().for_each(|node| topology.reply_slot_node(node, reply));
    }
    Ok(())
}

pub(crate) const CLUSTER_SHARDS: Spec = Spec {
    name: "cluster|shards",
    arity: 2,
    tips: &["nondeterministic_output"],
    since: "7.0.0",
    summary: "Returns the shards of the cluster with their slots and nodes.",
    complexity: "O(N) where N is the number of nodes",
    ..CLUSTER
};

pub(crate) fn shards(cache: &mut Cache, call: &Call<'_>, reply: &mut Reply<'_>) -> Result<(), CommandError> {
    let topology = Topology::new(cache, call.client)?;
    reply.array(topology.primaries().count());
    for primary in topology.primaries() {
        reply.map(2 + usize::from(cache.is_clustered()));
        reply.bulk(b"slots");
        reply.array(2 * primary.slots.len());
        let ends = primary.slots.iter().flat_map(|slots| [*slots.start(), *slots.end()]);
        ends.for_each(|slot| reply.integer(i64::from(slot)));
        reply.bulk(b"nodes");
        let nodes = topology.shard(primary);
        reply.array(nodes.len());
        nodes.into_iter().for_each(|node| topology.reply_shard_node(node, reply));
        if cache.is_clustered() {
            reply.bulk(b"id");
            reply.bulk(primary.shard_id().to_string().as_bytes());
        }
    }
    Ok(())
}

pub(crate) const CLUSTER_NODES: Spec = Spec {
    name: "cluster|nodes",
    arity: 2,
    tips: &["nondeterministic_output"],
    summary: "Returns the cluster configuration, one line per node.",
    complexity: "O(N) where N is the number of nodes",
    ..CLUSTER
};

pub(crate) fn nodes(cache: &mut Cache, call: &Call<'_>, reply: &mut Reply<'_>) -> Result<(), CommandError> {
    let topology = Topology::new(cache, call.client)?;
    reply.verbatim("txt", &topology.lines(topology.nodes.iter(), cache.now.unix_ms));
    Ok(())
}

pub(crate) const CLUSTER_REPLICAS: Spec = Spec {
    name: "cluster|replicas",
    arity: 3,
    syntax: "node-id",
    flags: flag::ADMIN | flag::LOADING | flag::STALE,
    tips: &["nondeterministic_output"],
    since: "5.0.0",
    summary: "Returns the replicas of a primary, one line each.",
    complexity: "O(N) where N is the number of nodes",
    ..CLUSTER
};

pub(crate) const CLUSTER_SLAVES: Spec = Spec { name: "cluster|slaves", since: "3.0.0", ..CLUSTER_REPLICAS };

pub(crate) fn replicas(cache: &mut Cache, call: &Call<'_>, reply: &mut Reply<'_>) -> Result<(), CommandError> {
    let topology = Topology::new(cache, call.client)?;
    let primary = topology.find(call.arg(2))?;
    if primary.primary.is_some() {
        return Err(CommandError::text("ERR The specified node is not a master"));
    }
    let replicas = topology.shard(primary).split_off(1);
    reply.array(replicas.len());
    for replica in replicas {
        let line = topology.lines(std::iter::once(replica), cache.now.unix_ms);
        reply.bulk(line.trim_end().as_bytes());
    }
    Ok(())
}

const INFALLIBLE: &str = "writing to a string succeeds";

pub(crate) const CLUSTER_INFO: Spec = Spec {
    name: "cluster|info",
    arity: 2,
    tips: &["nondeterministic_output"],
    summary: "Returns the state and statistics of the cluster.",
    ..CLUSTER
};

pub(crate) fn info(cache: &mut Cache, call: &Call<'_>, reply: &mut Reply<'_>) -> Result<(), CommandError> {
    let topology = Topology::new(cache, call.client)?;
    let assigned: usize = topology.primaries().flat_map(|node| &node.slots).map(ExactSizeIterator::len).sum();
    let down = topology.primaries().filter(|node| node.is_down && node.id != topology.own);
    let failed: usize = down.flat_map(|node| &node.slots).map(ExactSizeIterator::len).sum();
    let closed = cache.cluster.membership.as_ref().map_or(0, |membership| membership.closed_slots());
    let is_served = cache.cluster.membership.as_ref().is_none_or(|membership| membership.is_leased);
    let is_covered = assigned - failed == usize::from(SLOT_COUNT);
    let is_ok = is_served && (is_covered || !cache.settings.cluster_require_full_coverage);
    let epoch = |node: Option<&Node>| node.map_or(0, |node| node.epoch as usize);
    let last_epoch = topology.nodes.iter().max_by_key(|node| node.epoch);
    let current =
        cache.cluster.membership.as_ref().map_or(0, |membership| membership.cluster_state.view.epoch() as usize);
    let fields = [
        ("cluster_slots_assigned", assigned),
        ("cluster_slots_ok", assigned - closed - failed),
        ("cluster_slots_pfail", 0),
        ("cluster_slots_fail", failed),
        ("cluster_known_nodes", topology.nodes.len()),
        ("cluster_size", topology.primaries().filter(|node| !node.slots.is_empty()).count()),
        ("cluster_current_epoch", current.max(epoch(last_epoch))),
        ("cluster_my_epoch", epoch(topology.nodes.iter().find(|node| node.id == topology.own))),
        ("cluster_stats_messages_sent", 0),
        ("cluster_stats_messages_received", 0),
        ("total_cluster_links_buffer_limit_exceeded", 0),
    ];
    let mut text = format!("cluster_state:{}\r\n", if is_ok { "ok" } else { "fail" });
    for (name, value) in fields {
        write!(text, "{name}:{value}\r\n").expect(INFALLIBLE);
    }
    if let Some(clustering) = cache.cluster.clustering() {
        health::write_stats(&clustering.stats(), topology.own, cache.acl.table.version, &mut text);
    }
    reply.verbatim("txt", &text);
    Ok(())
}

pub(crate) const CLUSTER_MYID: Spec =
    Spec { name: "cluster|myid", arity: 2, summary: "Returns the ID of this node.", ..CLUSTER };

pub(crate) fn myid(cache: &mut Cache, call: &Call<'_>, reply: &mut Reply<'_>) -> Result<(), CommandError> {
    reply.bulk(Topology::new(cache, call.client)?.own.to_string().as_bytes());
    Ok(())
}

pub(crate) const CLUSTER_MYSHARDID: Spec = Spec {
    name: "cluster|myshardid",
    arity: 2,
    tips: &["nondeterministic_output"],
    since: "7.2.0",
    summary: "Returns the shard ID of this node.",
    ..CLUSTER
};

pub(crate) fn myshardid(cache: &mut Cache, _: &Call<'_>, reply: &mut Reply<'_>) -> Result<(), CommandError> {
    require_cluster(cache)?;
    let id = match &cache.cluster.membership {
        Some(membership) => membership.cluster_state.view.shard_id(membership.cluster_state.myself()).to_string(),
        None => shard_id(cache, cache.shards.core()),
    };
    reply.bulk(id.as_bytes());
    Ok(())
}

pub(crate) const CLUSTER_KEYSLOT: Spec = Spec {
    name: "cluster|keyslot",
    arity: 3,
    syntax: "key/string",
    summary: "Returns the hash slot of a key.",
    ..CLUSTER
};

pub(crate) fn keyslot(cache: &mut Cache, call: &Call<'_>, reply: &mut Reply<'_>) -> Result<(), CommandError> {
    require_cluster(cache)?;
    reply.integer(i64::from(keyspace::slot(call.arg(2))));
    Ok(())
}

pub(crate) const CLUSTER_COUNTKEYSINSLOT: Spec = Spec {
    name: "cluster|countkeysinslot",
    arity: 3,
    syntax: "slot",
    flags: flag::STALE | flag::QUERIES_SHARDS,
    summary: "Returns the number of keys in a slot.",
    ..CLUSTER
};

pub(crate) fn countkeysinslot(
    cache: &mut Cache,
    call: &Call<'_>,
    reply: &mut Reply<'_>,
) -> Result<Outcome, CommandError> {
    require_cluster(cache)?;
    let slot = number::parse(call.arg(2)).ok_or(CommandError::NOT_INTEGER)?;
    let slot = checked_slot(slot).ok_or(CommandError::text("ERR Invalid slot"))?;
    // Query every core, because the slot could move to another one before its owner runs the query.
    let (keyspace, cores) = (call.keyspace, cache.shards.all_cores());
    let count = move |shards: &mut Shards| own(shards, slot).map_or(0, |position| shards.slot_len(keyspace, position));
    cache.gather_data_from(call.command, cores, reply, count, |_, counts, reply| {
        reply.integer(counts.iter().sum::<usize>() as i64);
        Ok(Outcome::Done)
    })
}

/// Limits on the key count and key bytes in one GETKEYSINSLOT reply. A single slot can hold the whole dataset.
const KEYS_MAX: usize = 100_000;
const KEYS_BYTES: usize = 1 << 20;

/// RESP-encoded keys of a slot.
#[derive(Default)]
struct EncodedKeys {
    count: usize,
    bytes: Vec<u8>,
}

pub(crate) const CLUSTER_GETKEYSINSLOT: Spec = Spec {
    name: "cluster|getkeysinslot",
    arity: 4,
    syntax: "slot count",
    flags: flag::STALE | flag::QUERIES_SHARDS,
    tips: &["nondeterministic_output"],
    summary: "Returns up to count keys from a slot.",
    complexity: "O(N) where N is the number of keys",
    ..CLUSTER
};

pub(crate) fn getkeysinslot(
    cache: &mut Cache,
    call: &Call<'_>,
    reply: &mut Reply<'_>,
) -> Result<Outcome, CommandError> {
    const INVALID: CommandError = CommandError::text("ERR Invalid slot or number of keys");
    require_cluster(cache)?;
    let slot = number::parse(call.arg(2)).ok_or(CommandError::NOT_INTEGER)?;
    let count = number::parse(call.arg(3)).ok_or(CommandError::NOT_INTEGER)?;
    let slot = checked_slot(slot).ok_or(INVALID)?;
    let count = usize::try_from(count).map_err(|_| INVALID)?;
    // Report no keys for a slot that `redis-cli --cluster reshard` is moving. The nodes migrate the keys themselves, so
    // the tool must not move them one by one.
    let is_migrating = cache.cluster.clustering().is_some_and(|clustering| clustering.migrating().contains(&slot));
    let count = if is_migrating { 0 } else { count.min(KEYS_MAX) };
    let (keyspace, cores) = (call.keyspace, cache.shards.all_cores());
    let list = move |shards: &mut Shards| {
        let (mut found, mut splices) = (EncodedKeys::default(), Vec::new());
        let Some(position) = own(shards, slot) else { return found };
        let mut elements = Reply::new(&mut found.bytes, &mut splices, Version::Resp2);
        let mut left_bytes = KEYS_BYTES;
        shards.scan_slot(keyspace, position, count, |key| {
            if left_bytes > 0 {
                left_bytes = left_bytes.saturating_sub(key.len());
                found.count += 1;
                elements.bulk(key);
            }
        });
        found
    };
    cache.gather_data_from(call.command, cores, reply, list, |_, lists, reply| {
        reply.array(lists.iter().map(|found| found.count).sum());
        lists.iter().for_each(|found| reply.raw(&found.bytes));
        Ok(Outcome::Done)
    })
}

/// Returns the slot's internal position (see `SlotMap`) if this core owns the slot.
pub(super) fn own(shards: &Shards, slot: u16) -> Option<u16> {
    let position = shards.slot_map().position(slot);
    (shards.owner(position) == shards.core()).then_some(position)
}

fn checked_slot(slot: i64) -> Option<u16> {
    u16::try_from(slot).ok().filter(|&slot| slot < SLOT_COUNT)
}

pub(crate) const CLUSTER_LINKS: Spec = Spec {
    name: "cluster|links",
    arity: 2,
    tips: &["nondeterministic_output"],
    since: "7.0.0",
    summary: "Returns an empty list, because Pinion has no cluster bus.",
    ..CLUSTER
};

pub(crate) fn links(cache: &mut Cache, _: &Call<'_>, reply: &mut Reply<'_>) -> Result<(), CommandError> {
    require_cluster(cache)?;
    reply.array(0);
    Ok(())
}

pub(crate) const CLUSTER_COUNT_FAILURE_REPORTS: Spec = Spec {
    name: "cluster|count-failure-reports",
    arity: 3,
    syntax: "node-id",
    flags: flag::ADMIN | flag::LOADING | flag::STALE,
    tips: &["nondeterministic_output"],
    summary: "Returns the number of failure reports for a node, which is always 0.",
    ..CLUSTER
};

pub(crate) fn count_failure_reports(
    cache: &mut Cache,
    call: &Call<'_>,
    reply: &mut Reply<'_>,
) -> Result<(), CommandError> {
    Topology::new(cache, call.client)?.find(call.arg(2))?;
    reply.integer(0);
    Ok(())
}

pub(crate) const CLUSTER_RESET: Spec = Spec {
    name: "cluster|reset",
    arity: -2,
    syntax: "[reset-type: HARD | SOFT]",
    flags: topology::CHANGE.flags | flag::NOSCRIPT | flag::BARRIER | flag::CHANGES_ROLE,
    summary: "Removes this node from its cluster. The node keeps its ID, even with HARD.",
    ..CLUSTER
};

pub(crate) fn reset(cache: &mut Cache, call: &Call<'_>, _: &mut Reply<'_>) -> Result<Outcome, CommandError> {
    require_cluster(cache)?;
    match call.args_from(2) {
        [] => {}
        [mode] if [b"hard", b"soft"].iter().any(|word| mode.bytes().eq_ignore_ascii_case(*word)) => {}
        _ => return Err(CommandError::SYNTAX),
    }
    if !cache.is_clustered() {
        return Err(CommandError::text("ERR the nodes are the cores of this process and cannot be reset"));
    }
    let cores = cache.shards.all_cores();
    let state = topology::cluster_state(cache)?;
    let (has_slots, is_alone) = (!state.myself().slots.is_empty(), state.view.nodes().len() == 1);
    let has_keys = |shards: &mut Shards| {
        // The SSD's count includes expired and migrated keys until it has been recounted.
        shards.request_ssd_recount(call.keyspace);
        shards.key_count() > 0 || has_slots && shards.ssd_len(call.keyspace) > 0
    };
    // In a cluster, the keys of a node without slots are a replica's, or left over from a migration.
    if (has_slots || is_alone) && cache.shards.map_cores(cores, has_keys).contains(&true) {
        return Err(CommandError::text("ERR CLUSTER RESET can't be called with master nodes containing keys"));
    }
    views::begin_reset(cache);
    Ok(Outcome::Job(Box::new(Job::event(views::ResetWait { began_us: cache.now.mono_us }))))
}

pub(crate) const READONLY: Spec = Spec {
    name: "readonly",
    flags: flag::LOADING | flag::STALE | flag::FAST,
    summary: "Allows this connection to read from a cluster replica.",
    ..ASKING
};

pub(crate) const READWRITE: Spec =
    Spec { name: "readwrite", summary: "Redirects this connection's reads to the primaries again.", ..READONLY };

/// READONLY and READWRITE, which set whether this client may read from a replica.
pub(crate) fn readonly(cache: &mut Cache, call: &Call<'_>, reply: &mut Reply<'_>) -> Result<(), CommandError> {
    require_cluster(cache)?;
    cache.clients.get_mut(call.client).reads_replicas = call.is(&READONLY);
    reply.ok();
    Ok(())
}

pub(crate) const ASKING: Spec = Spec {
    name: "asking",
    arity: 1,
    flags: flag::FAST,
    categories: category::CONNECTION,
    summary: "Has no effect, because a slot is never split between two nodes.",
    ..CLUSTER
};

pub(crate) fn asking(cache: &mut Cache, _: &Call<'_>, reply: &mut Reply<'_>) -> Result<(), CommandError> {
    require_cluster(cache)?;
    reply.ok();
    Ok(())
}

pub(crate) const CLUSTER_HELP: Spec = Spec {
    name: "cluster|help",
    arity: 2,
    since: "5.0.0",
    summary: "Returns help text for the subcommands.",
    ..CLUSTER
};

#[cfg(test)]
pub(crate) mod tests {
    use cache::cluster::{ClusterState, Clustering, NoPersistence};
    use cluster::{Change, View};
    use interface::spec::Command;
    use rig::{Rig, START_MS, check};

    use super::*;

    const RUN_ID: &str = "0123456789abcdef0123456789abcdef01234567";
    const NODE_ID: &str = "0000456789abcdef0123456789abcdef01234567";
    const SHARD_ID: &str = "0123456789abcdef0123456789abcdef01230000";

    /// A single-core server with direct ports.
    fn direct() -> Rig {
        direct_on(1)
    }

    fn direct_on(core_count: usize) -> Rig {
        let mut rig = Rig::on_cores(core_count);
        rig.node().each(|cache| {
            let server_info = cache.server_info_mut();
            server_info.direct_ports = [6400, 0];
            RUN_ID.clone_into(&mut server_info.run_id);
        });
        rig
    }

    #[test]
    fn without_direct_ports_there_is_no_cluster() {
        let commands = Command::all().iter().filter(|command| command.spec().group == "cluster");
        let commands: Vec<_> =
            commands.filter(|command| !["cluster", "cluster|help"].contains(&command.name())).collect();
        assert_eq!(commands.len(), 35);
        for command in commands {
            let args = " 0".repeat(command.shape().args_min as usize - 1 - command.name().matches('|').count());
            let request = format!("{}{args}", command.name().replace('|', " "));
            check(&[(&request, "-ERR This instance has cluster support disabled")]);
        }
        check(&[
            ("CLUSTER", "-ERR wrong number of arguments for 'cluster' command"),
            ("CLUSTER FOO", "-ERR unknown subcommand 'FOO'. Try CLUSTER HELP."),
            ("INFO cluster", "'# Cluster\r\ncluster_enabled:0\r\n'"),
        ]);
    }

    #[test]
    fn slots_and_shards_list_their_nodes() {
        let node = format!("['127.0.0.1' :6400 '{NODE_ID}' []]");
        let details = format!(
            "'id' '{NODE_ID}' 'port' :6400 'ip' '127.0.0.1' 'endpoint' '127.0.0.1' 'role' 'master' \
             'replication-offset' :0 'health' 'online'"
        );
        direct().check(&[
            ("CLUSTER SLOTS", &format!("[[:0 :16383 {node}]]")),
            ("CLUSTER SHARDS", &format!("[['slots' [:0 :16383] 'nodes' [[{details}]]]]")),
            ("HELLO 3", "..."),
            ("CLUSTER SLOTS", &format!("[[:0 :16383 {}]]", node.replace("[]", "{}"))),
            ("CLUSTER SHARDS", &format!("[{{'slots' [:0 :16383] 'nodes' [{{{details}}}]}}]")),
        ]);
    }

    #[test]
    fn a_node_describes_itself() {
        direct().check(&[
            ("CLUSTER MYID", &format!("'{NODE_ID}'")),
            ("CLUSTER MYSHARDID", &format!("'{SHARD_ID}'")),
            ("CLUSTER NODES", &format!("'{NODE_ID} 127.0.0.1:6400@0 myself,master - 0 0 1 connected 0-16383\n'")),
            (
                "CLUSTER INFO",
                "'cluster_state:ok\r\ncluster_slots_assigned:16384\r\ncluster_slots_ok:16384\r\n\
                 cluster_slots_pfail:0\r\ncluster_slots_fail:0\r\ncluster_known_nodes:1\r\ncluster_size:1\r\n\
                 cluster_current_epoch:1\r\ncluster_my_epoch:1\r\ncluster_stats_messages_sent:0\r\n\
                 cluster_stats_messages_received:0\r\ntotal_cluster_links_buffer_limit_exceeded:0\r\n'",
            ),
            ("CLUSTER LINKS", "[]"),
            (&format!("CLUSTER COUNT-FAILURE-REPORTS {NODE_ID}"), ":0"),
            (&format!("CLUSTER COUNT-FAILURE-REPORTS {SHARD_ID}"), &format!("-ERR Unknown node {SHARD_ID}")),
            ("CLUSTER RESET HARD", "-ERR the nodes are the cores of this process and cannot be reset"),
            ("INFO cluster", "'# Cluster\r\ncluster_enabled:1\r\n'"),
            ("ROLE", "['master' :0 []]"),
            ("READONLY", "+OK"),
            ("READWRITE", "+OK"),
            ("ASKING", "+OK"),
        ]);
        let mut rig = direct();
        assert!(
            rig.run("HELLO").contains("'mode' 'cluster'") && rig.run("INFO server").contains("redis_mode:cluster\r")
        );
    }

    #[test]
    fn every_core_is_a_node_and_lists_all_nodes() {
        let mut rig = direct_on(3);
        for own in 0..3 {
            let line = |(core, slots): (u16, &str)| {
                let (flags, heard_ms) = if core == own { ("myself,master", 0) } else { ("master", START_MS) };
                let port = 6400 + core;
                let (id, epoch) = (&NODE_ID[4..], core + 1);
                format!("{core:04x}{id} 127.0.0.1:{port}@0 {flags} - 0 {heard_ms} {epoch} connected {slots}\n")
            };
            let lines: String = (0..3).zip(["0-5461", "5462-10922", "10923-16383"]).map(line).collect();
            rig.check(&[("CLUSTER NODES", &format!("'{lines}'"))]);
            let info = rig.run("CLUSTER INFO");
            assert!(
                info.contains(&format!("cluster_size:3\r\ncluster_current_epoch:3\r\ncluster_my_epoch:{}\r", own + 1))
            );
            // Each of these slots belongs to one core, but any core can reply for all of them.
            for (key, slot) in [("bar", 5061), ("{user1000}", 3443), ("foo", 12182), ("foo{}{bar}", 8363)] {
                rig.check(&[
                    (&format!("SET {key} v"), "+OK"),
                    (&format!("CLUSTER COUNTKEYSINSLOT {slot}"), ":1"),
                    (&format!("CLUSTER GETKEYSINSLOT {slot} 10"), &format!("['{key}']")),
                ]);
            }
            // The next client connects to the next core.
            rig.switch_client();
        }
    }

    #[test]
    fn node_ids_have_40_digits_for_any_run_id() {
        let mut rig = direct();
        for run_id in ["", "abc", RUN_ID] {
            run_id.clone_into(&mut rig.cache().server_info_mut().run_id);
            for core in [CoreId(0), CoreId(127)] {
                let ids = [node_id(rig.cache(), core).to_string(), shard_id(rig.cache(), core)];
                assert!(ids.iter().all(|id| id.len() == ID_DIGITS), "{ids:?}");
            }
        }
    }

    #[test]
    fn keys_of_a_slot_are_counted_and_listed() {
        let mut rig = direct();
        rig.check(&[
            ("CLUSTER KEYSLOT foo", ":12182"),
            ("CLUSTER KEYSLOT {bar}zap", ":5061"),
            ("MSET {foo}1 a {foo}2 b {foo}3 c bar d", "+OK"),
            ("PEXPIRE {foo}2 1", ":1"),
            ("CLUSTER COUNTKEYSINSLOT 12182", ":3"),
            ("CLUSTER COUNTKEYSINSLOT 12183", ":0"),
            ("CLUSTER GETKEYSINSLOT 5061 10", "['bar']"),
            ("CLUSTER GETKEYSINSLOT 12182 0", "[]"),
        ]);
        rig.advance_ms(1);
        let mut found = rig.run("CLUSTER GETKEYSINSLOT 12182 10").replace(['[', ']'], "");
        found = found.split(' ').collect::<std::collections::BTreeSet<_>>().into_iter().collect();
        assert_eq!(found, "'{foo}1''{foo}3'", "expired keys are counted until deleted, but not listed");
        let invalid = "-ERR Invalid slot or number of keys";
        rig.check(&[
            ("SELECT 1", "+OK"),
            ("CLUSTER COUNTKEYSINSLOT 12182", ":0"),
            ("CLUSTER COUNTKEYSINSLOT 16384", "-ERR Invalid slot"),
            ("CLUSTER COUNTKEYSINSLOT -1", "-ERR Invalid slot"),
            ("CLUSTER COUNTKEYSINSLOT x", "-ERR value is not an integer or out of range"),
            ("CLUSTER GETKEYSINSLOT 16384 1", invalid),
            ("CLUSTER GETKEYSINSLOT 0 -1", invalid),
            ("CLUSTER GETKEYSINSLOT 0 x", "-ERR value is not an integer or out of range"),
        ]);
    }

    #[test]
    fn slot_queries_work_inside_a_transaction() {
        direct().check(&[
            ("MULTI", "+OK"),
            ("SET foo 1", "+QUEUED"),
            ("CLUSTER COUNTKEYSINSLOT 12182", "+QUEUED"),
            ("EXEC", "[+OK :1]"),
        ]);
    }

    pub(crate) const FIRST: &str = "1111111111111111111111111111111111111111";
    const SECOND: &str = "2222222222222222222222222222222222222222";

    /// CLUSTER NODES output for two primaries and a replica of the second. The first owns slots 0 to 9999.
    pub(crate) fn two_primaries() -> String {
        format!(
            "{FIRST} 192.0.2.1:6379@0 master - 0 0 1 connected 0-9999\n\
             {SECOND} 192.0.2.2:6379@0,cache2 master - 0 0 2 connected 10000-16383\n\
             3333333333333333333333333333333333333333 192.0.2.3:6379@0 slave {SECOND} 0 0 2 connected\n"
        )
    }

    /// Creates the first node of the cluster that `text` describes.
    pub(crate) fn node(text: &str) -> Rig {
        clustered(Rig::on_cores(2), text)
    }

    fn clustered(mut rig: Rig, text: &str) -> Rig {
        let view = View::parse(text).expect("a valid node list").view;
        let (own, view_epoch) = (NodeId::parse(FIRST).expect("a valid node ID"), view.epoch());
        let clustering = Clustering::new(Box::new(NoPersistence), ClusterState::new(view, own));
        clustering.extend_lease(u64::MAX, view_epoch);
        rig.node().each(|cache| cache.join_cluster(clustering.clone()));
        rig.node().begin_tick();
        rig
    }

    #[test]
    fn a_primary_with_keys_cannot_be_reset() {
        let refused = ("CLUSTER RESET", "-ERR CLUSTER RESET can't be called with master nodes containing keys");
        clustered(Rig::on_disk(), &two_primaries()).check(&[("SET bar 1", "+OK"), ("GET {bar}2", "nil"), refused]);
        let mut rig = Rig::on_cores(2);
        rig.run("SET bar 1");
        clustered(rig, &format!("{FIRST} :6379@0 master - 0 0 0 connected")).check(&[refused]);
    }

    #[test]
    fn a_key_of_another_node_is_redirected() {
        // `foo` is in slot 12182 and `bar` in slot 5061.
        let mut rig = node(&two_primaries());
        let moved = "-MOVED 12182 192.0.2.2:6379";
        let crossed = "-CROSSSLOT Keys in request don't hash to the same slot";
        rig.check(&[
            ("SET bar 1", "+OK"),
            ("GET bar", "'1'"),
            ("GET foo", moved),
            ("MGET {foo}1 {foo}2", moved),
            ("MGET foo bar", crossed),
            ("DEL {bar}1 bar", ":1"),
            ("EVAL return_1 1 foo", moved),
            ("SPUBLISH foo m", moved),
            ("PUBLISH foo m", ":0"),
            ("OBJECT ENCODING foo", moved),
            ("READONLY", "+OK"),
            ("GET foo", moved),
            ("DBSIZE", ":0"),
            ("MULTI", "+OK"),
            ("SET foo 1", moved),
            ("EXEC", "-EXECABORT Transaction discarded because of previous errors."),
            ("MULTI", "+OK"),
            ("SET bar 1", "+QUEUED"),
            ("SET {user1000} 1", "+QUEUED"),
            ("EXEC", crossed),
            ("EXEC", "-ERR EXEC without MULTI"),
            ("SELECT 0", "+OK"),
            ("SELECT 1", "-ERR SELECT is not allowed in cluster mode"),
            ("SWAPDB 0 1", "-ERR SWAPDB is not allowed in cluster mode"),
            ("MOVE bar 1", "-ERR MOVE is not allowed in cluster mode"),
            ("COPY bar {bar}1 DB 1", "-ERR Copying to another database is not allowed in cluster mode"),
            ("REPLICAOF NO ONE", "-ERR REPLICAOF not allowed in cluster mode."),
            ("RPUSH {bar}l 2 1", ":2"),
            ("SORT {bar}l BY {bar}w_* GET #", "['1' '2']"),
            ("SORT {bar}l BY w_*", "..."),
        ]);
    }

    /// Applies a slot assignment on all cores, as if the cluster had committed it.
    pub(crate) fn apply_plan(rig: &mut Rig, nodes: &str) {
        let epoch = rig.cache().cluster.clustering().expect("cluster mode is on").cluster_state().view.epoch();
        let plan = View::parse(nodes).expect("a valid node list").view;
        apply_change(rig, &Change::Arrange { nodes: plan.nodes().to_vec(), epoch });
    }

    /// Applies a change on all cores, as if the cluster had committed it.
    pub(crate) fn apply_change(rig: &mut Rig, change: &Change) {
        let cluster_state = rig.cache().cluster.clustering().expect("cluster mode is on").cluster_state();
        let view = cluster_state.view.apply(change).expect("the change is valid");
        rig.node().with_all(|cache| cache.apply_view(view.into())).expect("no script is busy");
        rig.node().begin_tick();
        rig.node().each(|cache| while cache.maintain() {});
    }

    #[test]
    fn a_new_slot_map_deletes_keys_of_other_nodes() {
        let mut rig = node(&two_primaries());
        rig.check(&[("MSET bar 1 {bar}2 2", "+OK"), ("SET {user1000} 3", "+OK")]);
        let mut waiting = rig.begin("BLPOP {bar}list 0");
        let waiter = rig.switch_client();
        // `bar` is in slot 5061 and `user1000` in slot 3443.
        apply_plan(
            &mut rig,
            &two_primaries().replace("0-9999", "0-4999 6000-9999").replace("10000-", "5000-5999 10000-"),
        );
        rig.check(&[("GET bar", "-MOVED 5061 192.0.2.2:6379"), ("GET {user1000}", "'3'"), ("DBSIZE", ":1")]);
        let now = rig.switch_to(waiter);
        assert_eq!(rig.resume(&mut waiting).as_deref(), Some("-MOVED 5061 192.0.2.2:6379"));
        rig.switch_to(now);
        apply_plan(&mut rig, &two_primaries());
        // Requests for a regained slot wait, because its previous owner may not have seen the change yet.
        let mut waiting = rig.begin("GET bar");
        assert_eq!(rig.resume(&mut waiting), None);
        let waiter = rig.switch_client();
        rig.check(&[("GET {user1000}", "'3'"), ("CLUSTER INFO", "...")]);
        assert!(rig.run("CLUSTER INFO").contains("slots_assigned:16384\r\ncluster_slots_ok:15384\r"));
        let clustering = rig.cache().cluster.clustering().expect("cluster mode is on").clone();
        clustering.extend_lease(u64::MAX, clustering.cluster_state().view.epoch());
        rig.node().begin_tick();
        let now = rig.switch_to(waiter);
        assert_eq!(rig.resume(&mut waiting).as_deref(), Some("nil"));
        rig.switch_to(now);
        rig.check(&[("GET {user1000}", "'3'")]);
        for (nodes, why) in [
            (two_primaries(), "-ERR the plan is for epoch 2, and the cluster is at 4"),
            ("x".to_owned(), "-ERR line 1: a node needs an ID, address, flags, primary or -, two times"),
        ] {
            let result = rig.run_args(&[b"PINION", b"SET-NODES", nodes.as_bytes()]);
            assert!(result.starts_with(why), "{result}");
        }
    }

    #[test]
    fn without_a_lease_only_readonly_clients_are_served() {
        let mut rig = node(&two_primaries());
        let clustering = rig.cache().cluster.clustering().expect("cluster mode is on").clone();
        rig.check(&[("SET bar 1", "+OK")]);
        clustering.revoke();
        rig.node().begin_tick();
        let down = "-CLUSTERDOWN The cluster is down: this node cannot reach a majority";
        rig.check(&[
            ("GET bar", down),
            ("SET bar 2", down),
            ("PING", "+PONG"),
            ("GET foo", "-MOVED 12182 192.0.2.2:6379"),
            ("READONLY", "+OK"),
            ("GET bar", "'1'"),
            ("SET bar 2", down),
        ]);
    }

    #[test]
    fn keys_are_served_until_the_lease_ends_and_no_longer() {
        let mut rig = node(&two_primaries());
        let clustering = rig.cache().cluster.clustering().expect("cluster mode is on").clone();
        let until_us = rig.node().now.mono_us + 2000;
        clustering.revoke();
        clustering.extend_lease(until_us, 0);
        rig.advance_ms(1);
        rig.check(&[("SET bar 1", "+OK")]);
        let has_lost = [until_us - 1, until_us].map(|now_us| rig.cache().cluster.has_lost_lease(now_us));
        assert_eq!(has_lost, [false, true], "a tick that outlasts the lease must not reply");
        rig.advance_ms(1);
        assert!(rig.cache().cluster.awaits_lease() && !rig.cache().cluster.is_leased());
        rig.advance_ms(2000);
        let down = "-CLUSTERDOWN The cluster is down: this node cannot reach a majority";
        rig.check(&[("GET bar", down), ("SET bar 2", down)]);
    }

    #[test]
    fn a_regained_slot_has_no_stale_keys() {
        let mut rig = node(&two_primaries());
        rig.check(&[("SET bar 1", "+OK"), ("SET {user1000} 3", "+OK")]);
        let first = rig.cache().cluster.clustering().expect("cluster mode is on").cluster_state().view.clone();
        let arranged = |view: &View, nodes: &str| {
            let plan = View::parse(nodes).expect("a valid node list").view;
            let change = Change::Arrange { nodes: plan.nodes().to_vec(), epoch: view.epoch() };
            view.apply(&change).expect("the change is valid")
        };
        // This node was offline while another node owned the slot of `bar`.
        let away = two_primaries().replace("0-9999", "0-4999 6000-9999").replace("10000-", "5000-5999 10000-");
        let last = arranged(&arranged(&first, &away), &two_primaries());
        rig.node().with_all(|cache| cache.apply_view(last.into())).expect("no script is busy");
        rig.cache().cluster.clustering().expect("cluster mode is on").extend_lease(u64::MAX, u64::MAX);
        rig.node().begin_tick();
        rig.check(&[("GET bar", "nil"), ("GET {user1000}", "'3'")]);
    }

    #[test]
    fn a_cluster_with_unassigned_slots_is_down() {
        let text = two_primaries().replace("0-9999", "0-9998");
        let mut rig = node(&text);
        let down = "-CLUSTERDOWN The cluster is down";
        rig.check(&[
            ("GET bar", down),
            ("GET foo", down),
            ("PING", "+PONG"),
            ("CONFIG SET cluster-allow-reads-when-down yes", "+OK"),
            ("GET bar", "nil"),
            ("SET bar 1", "-CLUSTERDOWN The cluster is down and only accepts read commands"),
            ("CONFIG SET cluster-require-full-coverage no", "+OK"),
            ("SET bar 1", "+OK"),
            ("GET foo", "-MOVED 12182 192.0.2.2:6379"),
            ("CLUSTER KEYSLOT 51", "..."),
        ]);
    }

    #[test]
    fn endpoints_follow_the_preferred_endpoint_type() {
        let (ip, name) = ("192.0.2.7", "cache1");
        for (preferred, hostname, expected) in [
            (EndpointType::Ip, name, Some(ip)),
            (EndpointType::Hostname, "", Some("?")),
            (EndpointType::Hostname, name, Some(name)),
            (EndpointType::UnknownEndpoint, name, None),
        ] {
            assert_eq!(preferred.select(ip, hostname), expected);
        }
        assert_eq!(EndpointType::Ip.select("", name), None);
    }
}
