//! Replication commands: the replica handshake (REPLCONF, PSYNC, SYNC), ROLE, REPLICAOF and FAILOVER.

use cache::dispatch::{Cache, Effect, Outcome, access};
use cache::replication::{Failover, HAS_SSD_TIER, PINION_PRIMARY, Primary, ReplicaStats};
use cache::session::ClientIndex;
use interface::config::HOST_NAME_BYTES_MAX;
use interface::spec::{Spec, category, flag};
use interface::text::number;
use interface::{Call, CommandError};
use protocol::Reply;

use crate::server::SERVER;

/// The replication ID with which a replica requests a full sync.
const UNKNOWN_REPLICATION_ID: &[u8] = b"?";
/// A capability that distinguishes Redis 8 from earlier versions. Redis replicas do not send a version.
const REDIS_8_CAPABILITY: &[u8] = b"rdb-channel-repl";

pub(crate) const REPLCONF: Spec = Spec {
    name: "replconf",
    arity: -1,
    syntax: "[option value [option value ...]]",
    flags: flag::ADMIN | flag::NOSCRIPT | flag::LOADING | flag::STALE | flag::ALLOW_BUSY,
    since: "3.0.0",
    summary: "Internal: configures a connection that is about to become a replica.",
    ..SERVER
};

/// Records what a client announces about itself before it becomes a replica.
pub(crate) fn replconf(cache: &mut Cache, call: &Call<'_>, reply: &mut Reply<'_>) -> Result<(), CommandError> {
    let pairs = call.args_from(1);
    if pairs.len() % 2 == 1 {
        return Err(CommandError::SYNTAX);
    }
    let (mut answer, mut history) = ("OK", String::new());
    for pair in pairs.as_chunks::<2>().0 {
        let (name, value) = (pair[0].bytes().to_ascii_lowercase(), pair[1].bytes());
        match &name[..] {
            b"listening-port" => {
                let port = number::parse(value).ok_or(CommandError::NOT_INTEGER)?;
                cache.replication.pending_replica(call.client).port = u16::try_from(port).unwrap_or(0);
            }
            b"ip-address" => {
                // INFO shows it between commas.
                if value.len() > HOST_NAME_BYTES_MAX || !value.iter().all(|it| it.is_ascii_graphic() && *it != b',') {
                    return Err(CommandError::text("ERR REPLCONF ip-address is not a valid address or host name"));
                }
                cache.replication.pending_replica(call.client).host = String::from_utf8_lossy(value).into_owned()
            }
            b"capa" if value.eq_ignore_ascii_case(b"eof") => {
                cache.replication.pending_replica(call.client).supports_eof_marker = true
            }
            b"capa" if value.eq_ignore_ascii_case(b"pinion") => {
                cache.replication.pending_replica(call.client).is_pinion = true;
                answer = PINION_PRIMARY;
            }
            b"capa" if value.eq_ignore_ascii_case(b"ssd-tier") && cache.has_tiers() => {
                cache.replication.pending_replica(call.client).has_ssd_tier = true;
                answer = HAS_SSD_TIER;
            }
            b"capa" if value.eq_ignore_ascii_case(b"ssd-empty") => {
                cache.replication.pending_replica(call.client).lacks_ssd_items = true
            }
            b"capa" if value.eq_ignore_ascii_case(REDIS_8_CAPABILITY) => {
                cache.replication.pending_replica(call.client).is_redis_8 = true
            }
            b"capa" if value.eq_ignore_ascii_case(b"fetch") => {
                cache.replication.pending_replica(call.client).is_fetching = true
            }
            b"node-id" => history = identify_node(cache, call.client, value)?,
            b"version" => {
                let major = value.split(|byte| *byte == b'.').next().and_then(number::parse);
                cache.replication.pending_replica(call.client).valkey_major =
                    major.and_then(|it| u32::try_from(it).ok()).unwrap_or(0);
            }
            b"rdb-only" => cache.replication.pending_replica(call.client).is_rdb_only = value == b"1",
            b"batch" if cache.replication.is_primary(call.client) => {
                cache.replication.begin_batch(&mut cache.clients, call.client)
            }
            // Other capabilities and options are accepted and ignored.
            b"capa" | b"rdb-filter-only" | b"ack" | b"getack" => {}
            _ => {
                let name = String::from_utf8_lossy(pair[0].bytes());
                return Err(CommandError::new(format!("ERR Unrecognized REPLCONF option: {name}")));
            }
        }
    }
    reply.simple(&(answer.to_owned() + &history));
    Ok(())
}

pub(crate) const PSYNC: Spec = Spec {
    name: "psync",
    arity: -3,
    syntax: "replicationid offset [FAILOVER]",
    flags: flag::ADMIN | flag::NOSCRIPT | flag::NO_MULTI | flag::BORROWS_ALL | flag::QUIESCE,
    since: "2.8.0",
    summary: "Internal: starts replication with a partial resync or a full sync.",
    ..SERVER
};

/// With a trailing FAILOVER, the sender is this replica's primary and asks it to take over.
pub(crate) fn psync(cache: &mut Cache, call: &Call<'_>, _: &mut Reply<'_>) -> Result<(), CommandError> {
    if call.args_from(3).first().is_some_and(|word| word.bytes().eq_ignore_ascii_case(b"failover")) {
        let stats = cache.replica_role.stats();
        if stats.primary.is_none() {
            return Err(CommandError::text("ERR PSYNC FAILOVER can't be sent to a master."));
        }
        if stats.replication_id.as_bytes() != call.arg(1) {
            return Err(CommandError::text("ERR PSYNC FAILOVER replid must match my replid."));
        }
        cache.set_primary(None)?;
    }
    check_can_sync(cache, call.client)?;
    let offset = number::parse(call.arg(2)).ok_or(CommandError::NOT_INTEGER)?;
    let id = call.arg(1);
    let position = u64::try_from(offset).ok().filter(|_| id != UNKNOWN_REPLICATION_ID);
    cache.replication.pending_replica(call.client).position =
        position.map(|offset| (String::from_utf8_lossy(id).into_owned(), offset));
    cache.become_replica(call.client)
}

pub(crate) const SYNC: Spec = Spec {
    name: "sync",
    arity: 1,
    syntax: "",
    since: "1.0.0",
    summary: "Internal: starts replication with the legacy protocol that predates PSYNC.",
    ..PSYNC
};

pub(crate) fn sync(cache: &mut Cache, call: &Call<'_>, _: &mut Reply<'_>) -> Result<(), CommandError> {
    check_can_sync(cache, call.client)?;
    cache.replication.pending_replica(call.client).is_legacy_sync = true;
    cache.become_replica(call.client)
}

/// Gives a node of the cluster the address that it has there, since its connection may come through a proxy or NAT.
/// Returns the history of this node's data, each position after a space.
fn identify_node(cache: &mut Cache, client: ClientIndex, id: &[u8]) -> Result<String, CommandError> {
    let clustering = cache.cluster.clustering().ok_or(CommandError::NO_CLUSTER)?;
    let (state, history) = (clustering.cluster_state(), clustering.copy().history());
    let node = cluster::NodeId::parse(&String::from_utf8_lossy(id)).and_then(|id| state.view.node(id));
    let node = node.ok_or(CommandError::text("NOMASTERLINK that node is not a member of this cluster"))?;
    let replica = cache.replication.pending_replica(client);
    (replica.node, replica.host, replica.port) = (Some(node.id), node.host().to_owned(), node.port);
    Ok(history.iter().flat_map(|end| [" ".to_owned(), end.to_string()]).collect())
}

/// Refuses to serve a sync from data that may be stale, or to this server's own primary: two servers that replicate
/// each other would both end up empty.
///
/// Redis retries after NOMASTERLINK. After ERR it would fall back to SYNC, and then never acknowledge an offset.
fn check_can_sync(cache: &mut Cache, client: ClientIndex) -> Result<(), CommandError> {
    // A replica's link outlives its user's password, so its login must have been checked against the cluster's users.
    if access::is_login_unconfirmed(cache, client) {
        return Err(CommandError::text("NOMASTERLINK Can't SYNC while this node is not serving in a cluster"));
    }
    let stats = cache.replica_role.stats();
    if cache.replication.pending_replica(client).is_fetching && cache.is_clustered() && stats.has_halted {
        return Ok(());
    }
    let address = &cache.session(client).origin().address;
    let is_its_host = address.rsplit_once(':').is_some_and(|(host, _)| host.trim_matches(['[', ']']) == stats.ip);
    let port = cache.replication.pending_replica(client).port;
    if is_its_host && stats.primary.as_ref().is_some_and(|primary| primary.port == port) {
        return Err(CommandError::text("NOMASTERLINK this server is a replica of the requesting server"));
    }
    if port > 0 && cache.cluster.membership.as_ref().is_some_and(|it| !it.is_leased || stats.primary.is_some()) {
        // This node may have restarted empty. A full sync would then wipe the replica that is about to take over.
        return Err(CommandError::text("NOMASTERLINK this node does not serve as a master now"));
    }
    match stats.primary.is_some() && !stats.is_connected {
        true => Err(CommandError::text("NOMASTERLINK Can't SYNC while not connected with my master")),
        false => Ok(()),
    }
}

pub(crate) const ROLE: Spec = Spec {
    name: "role",
    arity: 1,
    flags: flag::NOSCRIPT | flag::LOADING | flag::STALE | flag::FAST,
    categories: category::ADMIN | category::DANGEROUS,
    since: "2.8.12",
    summary: "Returns the replication role and state.",
    ..SERVER
};

pub(crate) fn role(cache: &mut Cache, _: &Call<'_>, reply: &mut Reply<'_>) {
    let stats = cache.replica_role.stats();
    let Some(primary) = stats.primary else {
        let stats = cache.primary_role.stats();
        let online: Vec<&ReplicaStats> = stats.replicas.iter().filter(|replica| replica.state == ONLINE).collect();
        reply.array(3);
        reply.bulk(b"master");
        reply.integer(stats.offset as i64);
        reply.array(online.len());
        for replica in online {
            reply.array(3);
            reply.bulk(replica.host.as_bytes());
            reply.bulk(replica.port.to_string().as_bytes());
            reply.bulk(replica.offset.to_string().as_bytes());
        }
        return;
    };
    let state: &[u8] = match (stats.is_connected, stats.is_syncing) {
        (true, _) => b"connected",
        (false, true) => b"sync",
        (false, false) => b"connect",
    };
    reply.array(5);
    reply.bulk(b"slave");
    reply.bulk(primary.host.as_bytes());
    reply.integer(primary.port.into());
    reply.bulk(state);
    reply.integer(if stats.is_connected { stats.offset as i64 } else { -1 });
}

/// The state of a replica that has finished its sync and is reading the replication stream.
const ONLINE: &str = "online";

pub(crate) const REPLICAOF: Spec = Spec {
    name: "replicaof",
    arity: 3,
    syntax: "<args: host-port: host port | no-one: NO ONE>",
    flags: flag::ADMIN | flag::NOSCRIPT | flag::LOADING | flag::STALE | flag::BORROWS_ALL | flag::QUIESCE,
    since: "5.0.0",
    summary: "Makes this server a replica of another, or promotes it to primary with NO ONE.",
    ..SERVER
};

pub(crate) const SLAVEOF: Spec = Spec { name: "slaveof", since: "1.0.0", ..REPLICAOF };

pub(crate) fn replicaof(cache: &mut Cache, call: &Call<'_>, reply: &mut Reply<'_>) -> Result<(), CommandError> {
    if cache.is_clustered() {
        return Err(CommandError::text("ERR REPLICAOF not allowed in cluster mode."));
    }
    if cache.primary_role.is_failing_over() {
        return Err(CommandError::text("ERR REPLICAOF not allowed while failing over."));
    }
    let now = cache.replica_role.stats().primary;
    let primary = if call.arg(1).eq_ignore_ascii_case(b"no") && call.arg(2).eq_ignore_ascii_case(b"one") {
        None
    } else {
        let port = number::parse(call.arg(2)).and_then(|port| u16::try_from(port).ok());
        let port = port.ok_or(CommandError::text("ERR Invalid master port"))?;
        Some(Primary { host: String::from_utf8_lossy(call.arg(1)).into_owned(), port })
    };
    // Refuse while a snapshot is loading at startup. If the load is a full sync from the current primary, REPLICAOF may
    // interrupt it.
    if cache.saves.is_loading() && now.is_none() {
        return Err(CommandError::LOADING);
    }
    if primary.is_some() && primary == now {
        // Reconnect now instead of waiting for the backoff.
        let stats = cache.replica_role.stats();
        if !stats.is_connected && !stats.is_syncing {
            cache.replica_role.set_target(primary);
        }
        reply.simple("OK Already connected to specified master");
        return Ok(());
    }
    if primary != now {
        cache.set_primary(primary)?;
    }
    reply.ok();
    Ok(())
}

/// The options of FAILOVER.
#[derive(Default)]
struct FailoverOptions {
    target: Option<(String, u16)>,
    is_forced: bool,
    is_aborted: bool,
    timeout_ms: Option<u64>,
}

impl FailoverOptions {
    fn parse(call: &Call<'_>) -> Result<FailoverOptions, CommandError> {
        let mut options = FailoverOptions::default();
        let mut words = call.args_from(1).iter().map(|arg| arg.bytes());
        while let Some(word) = words.next() {
            match word.to_ascii_lowercase().as_slice() {
                b"to" if options.target.is_none() => {
                    let (host, port) = words.next().zip(words.next()).ok_or(CommandError::SYNTAX)?;
                    let port = number::parse(port).and_then(|port| u16::try_from(port).ok());
                    let host = String::from_utf8_lossy(host).into_owned();
                    options.target = Some((host, port.ok_or(CommandError::NOT_INTEGER)?));
                }
                b"timeout" if options.timeout_ms.is_none() => {
                    let ms =
                        number::parse(words.next().ok_or(CommandError::SYNTAX)?).ok_or(CommandError::NOT_INTEGER)?;
                    let ms = u64::try_from(ms).ok().filter(|ms| *ms > 0);
                    options.timeout_ms =
                        Some(ms.ok_or(CommandError::text("ERR FAILOVER timeout must be greater than 0"))?);
                }
                b"force" => options.is_forced = true,
                b"abort" => options.is_aborted = true,
                _ => return Err(CommandError::SYNTAX),
            }
        }
        Ok(options)
    }
}

pub(crate) const FAILOVER: Spec = Spec {
    name: "failover",
    arity: -1,
    syntax: "[<target: TO host port [FORCE]>] [ABORT] [TIMEOUT milliseconds]",
    flags: flag::ADMIN | flag::NOSCRIPT | flag::STALE | flag::BORROWS_ALL | flag::QUIESCE,
    since: "6.2.0",
    summary: "Hands the primary role to a replica once it has caught up.",
    ..SERVER
};

/// Pauses writes on all cores, then promotes a replica.
pub(crate) fn failover(cache: &mut Cache, call: &Call<'_>, reply: &mut Reply<'_>) -> Result<Outcome, CommandError> {
    if cache.is_clustered() && !cache.clients.get(call.client).is_peer {
        return Err(CommandError::text("ERR FAILOVER not allowed in cluster mode."));
    }
    let options = FailoverOptions::parse(call)?;
    if options.is_aborted {
        if call.len() > 2 {
            return Err(CommandError::SYNTAX);
        }
        if !cache.primary_role.is_failing_over() || cache.is_replica() && cache.is_clustered() {
            return Err(CommandError::text("ERR No failover in progress."));
        }
        if cache.is_replica() {
            cache.apply_failover_role(None);
        }
        cache.primary_role.set_failing_over(false);
        reply.ok();
        return Ok(Outcome::Done);
    }
    if options.is_forced && (options.target.is_none() || options.timeout_ms.is_none()) {
        return Err(CommandError::text(
            "ERR FAILOVER with force option requires both a timeout and target HOST and IP.",
        ));
    }
    if cache.primary_role.is_failing_over() {
        return Err(CommandError::text("ERR FAILOVER already in progress."));
    }
    if cache.is_replica() {
        return Err(CommandError::text("ERR FAILOVER is not valid when server is a replica."));
    }
    let replicas = cache.primary_role.stats().replicas;
    let mut online = replicas.iter().filter(|replica| replica.state == ONLINE);
    if replicas.is_empty() {
        return Err(CommandError::text("ERR FAILOVER requires connected replicas."));
    }
    if let Some((host, port)) = &options.target
        && !online.any(|replica| replica.host == *host && replica.port == *port)
    {
        return Err(CommandError::text("ERR FAILOVER target HOST and PORT is not a replica."));
    }
    if cache.is_clustered() {
        cache.effects.push(Effect::HandOver(options.target));
        reply.ok();
        return Ok(Outcome::Done);
    }
    let until_us = options.timeout_ms.map(|ms| cache.now.mono_us.saturating_add(ms.saturating_mul(1000)));
    let failover = Failover { target: options.target, until_us, is_forced: options.is_forced };
    cache.primary_role.set_failing_over(true);
    cache.gather(call.command, reply, Cache::pause_for_failover, move |cache, _: Vec<()>, reply| {
        cache.replication.fail_over(failover);
        reply.ok();
        Ok(Outcome::Done)
    })
}

#[cfg(test)]
mod tests {
    use rig::{Rig, check};

    #[test]
    fn a_server_without_replicas_reports_none() {
        check(&[
            ("ROLE", "['master' :0 []]"),
            ("REPLCONF listening-port 7000 capa eof", "+OK"),
            ("REPLCONF listening-port x", "-ERR value is not an integer or out of range"),
            ("REPLCONF listening-port", "-ERR syntax error"),
            ("REPLCONF foo bar", "-ERR Unrecognized REPLCONF option: foo"),
            ("PSYNC ? x", "-ERR value is not an integer or out of range"),
            ("PSYNC ? -1", "-ERR this runtime does not support replicas"),
            ("PSYNC x 1 FAILOVER", "-ERR PSYNC FAILOVER can't be sent to a master."),
            ("FAILOVER", "-ERR FAILOVER requires connected replicas."),
            ("FAILOVER ABORT", "-ERR No failover in progress."),
            (
                "FAILOVER TO h 1 FORCE",
                "-ERR FAILOVER with force option requires both a timeout and target HOST and IP.",
            ),
            ("FAILOVER TIMEOUT 0", "-ERR FAILOVER timeout must be greater than 0"),
            ("FAILOVER TO h", "-ERR syntax error"),
            ("MULTI", "+OK"),
            ("PSYNC ? -1", "-ERR Command not allowed inside a transaction"),
        ]);
    }

    #[test]
    fn too_few_replicas_reject_writes() {
        let error = "-NOREPLICAS Not enough good replicas to write.";
        let mut rig = Rig::new();
        rig.check(&[("SET k 1", "+OK"), ("MULTI", "+OK"), ("SET k 2", "+QUEUED")]);
        rig.change_setting("min-replicas-to-write", "1");
        rig.check(&[
            ("EXEC", "-EXECABORT Transaction discarded because of: NOREPLICAS Not enough good replicas to write."),
            ("SET k 2", error),
            ("GET k", "'1'"),
        ]);
        rig.change_setting("min-replicas-to-write", "0");
        rig.check(&[("SET k 3", "+OK")]);
    }
}
