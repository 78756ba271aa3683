//! The CLUSTER subcommands that change the topology, as `redis-cli --cluster create` uses them.
//!
//! A change that is invalid in this node's current view is rejected immediately. Otherwise the command replies OK and
//! the nodes agree on the change afterwards, as in Redis.

use cache::acl::UserChange;
use cache::cluster::ClusterState;
use cache::dispatch::{Cache, Effect, Job, Outcome, access};
use cluster::{Cause, Change, Loss, NodeId, SLOT_COUNT};
use interface::spec::{Spec, flag};
use interface::text::number;
use interface::{Call, CommandError};
use protocol::{Arg, Reply};

use crate::cluster::CLUSTER;
use crate::server::pinion::SUBCOMMAND;

/// Returns this node's cluster state, or an error if cluster mode is off.
pub(crate) fn cluster_state(cache: &Cache) -> Result<&ClusterState, CommandError> {
    cache.cluster.membership.as_ref().map(|membership| &*membership.cluster_state).ok_or(CommandError::NO_CLUSTER)
}

pub(crate) fn change(cache: &mut Cache, change: Change, reply: &mut Reply<'_>) -> Result<(), CommandError> {
    cluster_state(cache)?.view.apply(&change).map_err(|why| CommandError::new(format!("ERR {why}")))?;
    cache.effects.push(Effect::ChangeCluster(change));
    reply.ok();
    Ok(())
}

pub(crate) fn slot(arg: &Arg<'_>) -> Result<u16, CommandError> {
    let slot = number::parse(arg.bytes()).and_then(|slot| u16::try_from(slot).ok()).filter(|&slot| slot < SLOT_COUNT);
    slot.ok_or(CommandError::text("ERR Invalid or out of range slot"))
}

/// Base spec of the subcommands that change the topology.
pub(crate) const CHANGE: Spec = Spec {
    flags: flag::ADMIN | flag::STALE | flag::NO_MULTI | flag::BORROWS_ALL | flag::QUIESCE,
    complexity: "O(N) where N is the number of slots",
    ..CLUSTER
};

pub(crate) const CLUSTER_ADDSLOTS: Spec = Spec {
    name: "cluster|addslots",
    arity: -3,
    syntax: "slot/integer [slot/integer ...]",
    flags: CHANGE.flags & !flag::NO_MULTI,
    summary: "Assigns unassigned slots to this node.",
    ..CHANGE
};

pub(crate) const CLUSTER_ADDSLOTSRANGE: Spec = Spec {
    name: "cluster|addslotsrange",
    arity: -4,
    syntax: "start-slot/integer end-slot/integer [start-slot/integer end-slot/integer ...]",
    since: "7.0.0",
    ..CLUSTER_ADDSLOTS
};

pub(crate) const CLUSTER_DELSLOTS: Spec = Spec {
    name: "cluster|delslots",
    summary: "Unassigns slots from this node and deletes their keys.",
    ..CLUSTER_ADDSLOTS
};

pub(crate) const CLUSTER_DELSLOTSRANGE: Spec =
    Spec { name: "cluster|delslotsrange", summary: CLUSTER_DELSLOTS.summary, ..CLUSTER_ADDSLOTSRANGE };

/// ADDSLOTS, DELSLOTS and their RANGE variants.
pub(crate) fn slots(cache: &mut Cache, call: &Call<'_>, reply: &mut Reply<'_>) -> Result<(), CommandError> {
    let own = cluster_state(cache)?.own;
    let args = call.args_from(2);
    let is_range = call.is(&CLUSTER_ADDSLOTSRANGE) || call.is(&CLUSTER_DELSLOTSRANGE);
    let mut slots = Vec::new();
    if is_range {
        if args.len() % 2 == 1 {
            return Err(CommandError::arity(call.command));
        }
        for range in args.as_chunks::<2>().0 {
            let (first, last) = (slot(&range[0])?, slot(&range[1])?);
            if first > last {
                let why = format!("ERR start slot number {first} is greater than end slot number {last}");
                return Err(CommandError::new(why));
            }
            slots.extend(first..=last);
        }
    } else {
        slots = args.iter().map(slot).collect::<Result<_, _>>()?;
    }
    let mut sorted = slots.clone();
    sorted.sort_unstable();
    if let Some(twice) = sorted.windows(2).find(|pair| pair[0] == pair[1]) {
        return Err(CommandError::new(format!("ERR Slot {} specified multiple times", twice[0])));
    }
    let is_new = call.is(&CLUSTER_ADDSLOTS) || call.is(&CLUSTER_ADDSLOTSRANGE);
    if cache.shards.is_group_held() {
        return claim(cache, slots, is_new, reply);
    }
    let next = if is_new { Change::AddSlots { node: own, slots } } else { Change::RemoveSlots { node: own, slots } };
    change(cache, next, reply)
}

/// DELSLOTS and ADDSLOTS in a transaction, which is how `redis-cli --cluster fix` takes over a slot. DELSLOTS only
/// checks the slots, so that they have an owner throughout.
fn claim(cache: &mut Cache, slots: Vec<u16>, is_new: bool, reply: &mut Reply<'_>) -> Result<(), CommandError> {
    let state = cluster_state(cache)?;
    if let Some(slot) = slots.iter().find(|slot| !state.view.is_abandoned(**slot)) {
        return Err(CommandError::new(format!("ERR Slot {slot} is already busy: its primary or a replica is up")));
    }
    if state.myself().primary.is_some() || !is_leased(cache) {
        return Err(CommandError::text("ERR only a primary that reaches a majority of the voters can take over slots"));
    }
    if is_new {
        cache.effects.push(Effect::ClaimSlots(slots));
    }
    reply.ok();
    Ok(())
}

pub(crate) const CLUSTER_REPLICATE: Spec = Spec {
    name: "cluster|replicate",
    arity: 3,
    syntax: "node-id",
    summary: "Makes this node a replica of a primary.",
    complexity: "O(1)",
    flags: CHANGE.flags | flag::CHANGES_ROLE,
    ..CHANGE
};

pub(crate) fn replicate(cache: &mut Cache, call: &Call<'_>, reply: &mut Reply<'_>) -> Result<(), CommandError> {
    let own = cluster_state(cache)?.own;
    let id = String::from_utf8_lossy(call.arg(2)).into_owned();
    let primary = NodeId::parse(&id).ok_or_else(|| CommandError::new(format!("ERR Unknown node {id}")))?;
    let cores = cache.shards.all_cores();
    // If all slots have owners, a node without slots has only leftover keys, such as those of a forgotten primary.
    let may_lose_keys = !cache.is_replica() && cluster_state(cache)?.view.assigned_slots() < usize::from(SLOT_COUNT);
    if may_lose_keys && cache.shards.map_cores(cores, |shards| shards.key_count()).into_iter().sum::<u64>() > 0 {
        return Err(CommandError::text("ERR To set a master the node must be empty and without assigned slots."));
    }
    change(cache, Change::Replicate { node: own, primary }, reply)
}

pub(crate) const CLUSTER_FORGET: Spec = Spec {
    name: "cluster|forget",
    arity: 3,
    syntax: "node-id",
    flags: flag::ADMIN | flag::LOADING | flag::STALE | flag::NO_MULTI,
    summary: "Removes a node that owns no slots from the cluster, and replaces the secret that it knows.",
    complexity: "O(1)",
    ..CHANGE
};

/// Succeeds even for an unknown node: tools send FORGET to every node, but in Pinion the first FORGET already removes
/// the node from the whole cluster.
pub(crate) fn forget(cache: &mut Cache, call: &Call<'_>, reply: &mut Reply<'_>) -> Result<(), CommandError> {
    let cluster_state = cluster_state(cache)?;
    let id = String::from_utf8_lossy(call.arg(2)).into_owned();
    let node = NodeId::parse(&id).ok_or_else(|| CommandError::new(format!("ERR Unknown node {id}")))?;
    if node == cluster_state.own {
        return Err(CommandError::text("ERR I tried hard but I can't forget myself..."));
    }
    if cluster_state.view.node(node).is_none() {
        // It still knows the cluster's secret.
        cache.effects.push(Effect::ChangeCluster(Change::Forget { node }));
        reply.ok();
        return Ok(());
    }
    change(cache, Change::Forget { node }, reply)
}

pub(crate) const CLUSTER_FAILOVER: Spec = Spec {
    name: "cluster|failover",
    arity: -2,
    syntax: "[options: FORCE | TAKEOVER]",
    flags: flag::ADMIN | flag::STALE | flag::NO_MULTI | flag::CHANGES_ROLE,
    summary: "Promotes this replica to replace its primary.",
    complexity: "O(1)",
    ..CHANGE
};

/// Asks the primary to hand over its slots once this replica has caught up. FORCE and TAKEOVER do not wait.
pub(crate) fn failover(cache: &mut Cache, call: &Call<'_>, reply: &mut Reply<'_>) -> Result<(), CommandError> {
    let cluster_state = cluster_state(cache)?;
    let replica = cluster_state.own;
    let primary = cluster_state
        .myself()
        .primary
        .ok_or(CommandError::text("ERR You should send CLUSTER FAILOVER to a replica"))?;
    let is_down = cluster_state.view.node(primary).is_some_and(|primary| primary.is_down);
    let is_word = |arg: &Arg<'_>, word: &str| arg.bytes().eq_ignore_ascii_case(word.as_bytes());
    match call.args_from(2) {
        [] | [_] if !is_leased(cache) => Err(CommandError::text(
            "CLUSTERDOWN a failover needs a majority of the voters; try again, or run PINION RECOVER if they are lost \
             for good",
        )),
        [] if is_down => Err(CommandError::text("ERR Master is down or failed, please use CLUSTER FAILOVER FORCE")),
        [] if cache.replica_role.stats().is_receiving_ssd_items => Err(CommandError::text(
            "TRYAGAIN this replica is still receiving the items on its primary's SSD; wait until INFO has \
             l2_sync_in_progress:0, or lose them with CLUSTER FAILOVER FORCE",
        )),
        [] if cache.has_disk_error() => Err(CommandError::text(
            "MISCONF this replica cannot write its append-only file or snapshot, so it would refuse writes as a \
             primary; fix its disk, or use CLUSTER FAILOVER FORCE",
        )),
        [] => {
            cache.effects.push(Effect::TakeOver);
            reply.ok();
            Ok(())
        }
        [word] if is_word(word, "force") || is_word(word, "takeover") => {
            let link = cache.replica_role.stats();
            let whole_until_ms = if link.is_receiving_ssd_items { 0 } else { link.whole_until_ms };
            let loss = Loss { cause: Cause::Forced, at_ms: cache.now.unix_ms, whole_until_ms };
            change(cache, Change::Failover { primary, replica, is_down, loss }, reply)
        }
        _ => Err(CommandError::SYNTAX),
    }
}

fn is_leased(cache: &Cache) -> bool {
    cache.cluster.membership.as_ref().is_some_and(|membership| membership.is_leased)
}

pub(crate) const PINION_RECOVER: Spec = Spec {
    name: "pinion|recover",
    arity: 2,
    flags: flag::ADMIN | flag::NOSCRIPT | flag::NO_MULTI | flag::LOADING | flag::STALE,
    summary: "Forms a new majority from the reachable nodes, after the old one was lost for good.",
    complexity: "O(1)",
    ..SUBCOMMAND
};

/// Starts a recovery. It first asks all other nodes, and gives up with a log line if one of them has a majority.
pub(crate) fn recover(cache: &mut Cache, _: &Call<'_>, reply: &mut Reply<'_>) -> Result<(), CommandError> {
    cluster_state(cache)?;
    if is_leased(cache) {
        return Err(CommandError::text("ERR the cluster has a majority, so there is nothing to recover"));
    }
    cache.effects.push(Effect::RecoverCluster);
    reply.ok();
    Ok(())
}

pub(crate) const PINION_ROTATE_SECRET: Spec = Spec {
    name: "pinion|rotate-secret",
    flags: PINION_RECOVER.flags | flag::BARRIER | flag::QUERIES_CORES,
    summary: "Replaces the secret with which the nodes of the cluster log in to each other.",
    ..PINION_RECOVER
};

/// Replies once the old secret is invalid.
pub(crate) fn rotate_secret(cache: &mut Cache, call: &Call<'_>, _: &mut Reply<'_>) -> Result<Outcome, CommandError> {
    cluster_state(cache)?;
    let change = UserChange::new(cache.acl.shared.clone(), None);
    cache.effects.push(Effect::ChangeUsers(change.clone()));
    Ok(Outcome::Job(Box::new(Job::event(access::UserChangeWait(call.command, change)))))
}

pub(crate) const PINION_INVITE: Spec = Spec {
    name: "pinion|invite",
    arity: 4,
    syntax: "host port/integer",
    flags: flag::ADMIN | flag::NOSCRIPT | flag::NO_MULTI | flag::LOADING | flag::STALE,
    summary: "Internal: tells a new seed node which cluster to join.",
    complexity: "O(1)",
    ..SUBCOMMAND
};

pub(crate) fn invite(cache: &mut Cache, call: &Call<'_>, reply: &mut Reply<'_>) -> Result<(), CommandError> {
    let clustering = cache.cluster.clustering().ok_or(CommandError::NO_CLUSTER)?;
    let port = number::parse(call.arg(3)).and_then(|port| u16::try_from(port).ok()).ok_or(CommandError::SYNTAX)?;
    let host = String::from_utf8(call.arg(2).to_vec()).ok().filter(|host| host.parse::<std::net::IpAddr>().is_ok());
    clustering.stats().inviter = Some((host.ok_or(CommandError::SYNTAX)?, port));
    reply.ok();
    Ok(())
}

pub(crate) const CLUSTER_SAVECONFIG: Spec = Spec {
    name: "cluster|saveconfig",
    arity: 2,
    flags: flag::ADMIN | flag::STALE | flag::NO_MULTI,
    summary: "Writes the cluster configuration file now.",
    complexity: "O(N) where N is the number of nodes. The client's core waits for the disk.",
    ..CLUSTER
};

pub(crate) fn saveconfig(cache: &mut Cache, _: &Call<'_>, reply: &mut Reply<'_>) -> Result<(), CommandError> {
    let clustering = cache.cluster.clustering().ok_or(CommandError::NO_CLUSTER)?;
    clustering.view_store().save(clustering.cluster_state(), false);
    if !clustering.view_store().finish() {
        return Err(CommandError::text("ERR error saving the cluster node config; the log says why"));
    }
    reply.ok();
    Ok(())
}

pub(crate) const CLUSTER_MEET: Spec = Spec {
    name: "cluster|meet",
    arity: -4,
    syntax: "ip/string port/integer [cluster-bus-port/integer]",
    summary: "Joins this node to the cluster of another node.",
    complexity: "O(1)",
    ..CHANGE
};

/// Joins this node, and the nodes it knows, to another node's cluster.
pub(crate) fn meet(cache: &mut Cache, call: &Call<'_>, reply: &mut Reply<'_>) -> Result<(), CommandError> {
    cluster_state(cache)?;
    let (host, port) = (String::from_utf8_lossy(call.arg(2)).into_owned(), number::parse(call.arg(3)));
    let port = port.and_then(|port| u16::try_from(port).ok()).filter(|port| *port > 0);
    let port = port.ok_or_else(|| {
        let port = String::from_utf8_lossy(call.arg(3));
        CommandError::new(format!("ERR Invalid node address specified: {host}:{port}"))
    })?;
    let may_join = cache.cluster.clustering().and_then(|clustering| clustering.stats().may_join());
    may_join.transpose().map_err(|why| CommandError::new(format!("ERR {why}")))?;
    cache.effects.push(Effect::Meet { host, port });
    reply.ok();
    Ok(())
}

pub(crate) const CLUSTER_SET_CONFIG_EPOCH: Spec = Spec {
    name: "cluster|set-config-epoch",
    arity: 3,
    syntax: "config-epoch/integer",
    flags: flag::ADMIN | flag::STALE | flag::NO_MULTI,
    summary: "Has no effect, because epochs advance automatically.",
    ..CLUSTER
};

/// Validates the request but changes nothing: all nodes share one epoch, which each committed change advances.
pub(crate) fn set_config_epoch(cache: &mut Cache, call: &Call<'_>, reply: &mut Reply<'_>) -> Result<(), CommandError> {
    let is_alone = cluster_state(cache)?.view.nodes().len() == 1;
    number::parse(call.arg(2)).filter(|epoch| *epoch >= 0).ok_or(CommandError::NOT_INTEGER)?;
    if !is_alone {
        return Err(CommandError::text(
            "ERR The user can assign a config epoch only when the node does not know any other node.",
        ));
    }
    reply.ok();
    Ok(())
}

pub(crate) const CLUSTER_BUMPEPOCH: Spec = Spec {
    name: "cluster|bumpepoch",
    arity: 2,
    flags: flag::ADMIN | flag::STALE,
    tips: &["nondeterministic_output"],
    summary: CLUSTER_SET_CONFIG_EPOCH.summary,
    ..CLUSTER
};

pub(crate) fn bumpepoch(cache: &mut Cache, _: &Call<'_>, reply: &mut Reply<'_>) -> Result<(), CommandError> {
    reply.simple(&format!("STILL {}", cluster_state(cache)?.myself().epoch));
    Ok(())
}

#[cfg(test)]
mod tests {
    use cache::Effect;

    use crate::cluster::tests::{FIRST, node};

    #[test]
    fn invalid_changes_are_rejected_immediately() {
        let mut rig = node(&format!("{FIRST} :6379@0 master - 0 0 0 connected 0-2 4-16383"));
        rig.check(&[
            ("CLUSTER ADDSLOTS 3", "+OK"),
            ("CLUSTER ADDSLOTS 2", "-ERR Slot 2 is already busy"),
            ("CLUSTER ADDSLOTS 3 3", "-ERR Slot 3 specified multiple times"),
            ("CLUSTER ADDSLOTS 16384", "-ERR Invalid or out of range slot"),
            ("CLUSTER ADDSLOTSRANGE 5 4", "-ERR start slot number 5 is greater than end slot number 4"),
            ("CLUSTER SET-CONFIG-EPOCH 1", "+OK"),
            ("CLUSTER DELSLOTS 7629", "+OK"),
            ("CLUSTER DELSLOTSRANGE 3 3", "-ERR Slot 3 is already unassigned"),
            (&format!("CLUSTER REPLICATE {FIRST}"), "-ERR Can't replicate myself"),
            ("CLUSTER MEET 127.0.0.1 x", "-ERR Invalid node address specified: 127.0.0.1:x"),
        ]);
        let changes = rig.node().effects();
        assert!(matches!(&changes[..], [(_, Effect::ChangeCluster(_)), (_, Effect::ChangeCluster(_))]), "{changes:?}");
    }
}
