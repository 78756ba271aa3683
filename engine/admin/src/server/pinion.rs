//! The PINION subcommands that manage shards, cores and cluster nodes.

use cache::dispatch::{Cache, Effect, Outcome};
use cluster::{Change, Node, NodeId, View};
use interface::spec::{Spec, flag};
use interface::text::number;
use interface::{Call, CommandError};
pub(crate) use interface::{container, help};
use keyspace::{CoreId, MoveError, ShardStats, Shards};
use protocol::Reply;

use crate::cluster::migration;
use crate::cluster::topology::cluster_state;

/// The most points on a hash ring. Clients wait while they are sorted.
const RING_POINTS_MAX: u64 = 200_000;

pub(crate) const PINION: Spec = Spec {
    name: "pinion",
    arity: -2,
    since: "8.0.0",
    summary: "A container for commands that manage Pinion's shards, cores and nodes.",
    ..Spec::PLAIN
};

/// Flags of the subcommands that need all shards, with no request in flight.
pub(crate) const EXCLUSIVE_FLAGS: u64 =
    flag::ADMIN | flag::NOSCRIPT | flag::NO_MULTI | flag::BORROWS_ALL | flag::QUIESCE;

pub(crate) const SUBCOMMAND: Spec = Spec { flags: flag::ADMIN | flag::NOSCRIPT, since: "8.0.0", ..Spec::PLAIN };

pub(crate) const PINION_SHARDS: Spec = Spec {
    name: "pinion|shards",
    arity: 2,
    flags: flag::ADMIN | flag::NOSCRIPT | flag::QUERIES_SHARDS,
    tips: &["nondeterministic_output"],
    summary: "Returns every core shard with its core, slots, keys, bytes and accesses.",
    complexity: "O(N) where N is the number of shards and memory segments",
    ..SUBCOMMAND
};

pub(crate) fn shards(cache: &mut Cache, call: &Call<'_>, reply: &mut Reply<'_>) -> Result<Outcome, CommandError> {
    let each = |shards: &mut Shards| shards.stats();
    cache.gather_data(call.command, reply, each, |_, results, reply| {
        let mut all: Vec<ShardStats> = results.into_iter().flatten().collect();
        all.sort_unstable_by_key(|stats| stats.number);
        reply.array(all.len());
        all.iter().for_each(|stats| reply_stats(stats, reply));
        Ok(Outcome::Done)
    })
}

fn reply_stats(stats: &ShardStats, reply: &mut Reply<'_>) {
    let ShardStats { number, core, slots, keys, bytes, accesses } = stats;
    let fields = [
        ("id", *number as u64),
        ("core", u64::from(core.0)),
        ("first-slot", u64::from(slots.start)),
        ("last-slot", u64::from(slots.end - 1)),
        ("keys", *keys),
        ("bytes", *bytes),
        ("accesses", *accesses),
    ];
    reply.map(fields.len());
    for (name, value) in fields {
        reply.bulk(name.as_bytes());
        reply.integer(value as i64);
    }
}

pub(crate) const PINION_MOVE_SHARD: Spec = Spec {
    name: "pinion|move-shard",
    arity: 4,
    syntax: "shard/integer core/integer",
    flags: EXCLUSIVE_FLAGS,
    summary: "Moves a core shard to another core.",
    complexity: "O(N) where N is the number of segments in the shard. All cores first finish their in-flight \
                 requests.",
    ..SUBCOMMAND
};

pub(crate) fn move_shard(cache: &mut Cache, call: &Call<'_>, reply: &mut Reply<'_>) -> Result<(), CommandError> {
    let number = |index: usize| number::parse(call.arg(index)).ok_or(CommandError::NOT_INTEGER);
    let (shard, core) = (number(2)?, number(3)?);
    let shard = usize::try_from(shard).map_err(|_| MoveError::NoShard)?;
    let core = u16::try_from(core).map_err(|_| MoveError::NoCore)?;
    cache.shards.move_shard(shard, CoreId(core))?;
    reply.ok();
    Ok(())
}

pub(crate) const PINION_SET_NODES: Spec = Spec {
    name: "pinion|set-nodes",
    arity: -3,
    syntax: "nodes/string [NEWER]",
    flags: flag::ADMIN
        | flag::NOSCRIPT
        | flag::NO_MULTI
        | flag::BORROWS_ALL
        | flag::QUIESCE
        | flag::LOADING
        | flag::STALE,
    summary: "Applies a list of nodes and their slots, in the format of CLUSTER NODES.",
    complexity: "O(N) where N is the number of keys that move to another node. All cores are paused.",
    ..SUBCOMMAND
};

/// Applies a slot plan. Slots that change owner migrate with their keys in the background.
pub(crate) fn set_nodes(cache: &mut Cache, call: &Call<'_>, reply: &mut Reply<'_>) -> Result<(), CommandError> {
    let plan = View::parse(&String::from_utf8_lossy(call.arg(2)));
    let plan = plan.map_err(|why| CommandError::new(format!("ERR {why}")))?.view;
    apply_plan(cache, plan.nodes().to_vec(), plan.epoch(), None)?;
    reply.ok();
    Ok(())
}

pub(crate) const PINION_REBALANCE: Spec = Spec {
    name: "pinion|rebalance",
    arity: 2,
    flags: flag::ADMIN | flag::NOSCRIPT | flag::NO_MULTI,
    summary: "Rebalances the slots among the primaries and returns how many will move.",
    complexity: "O(N) where N is the number of slots. Keys migrate in the background.",
    ..SUBCOMMAND
};

pub(crate) const PINION_DRAIN: Spec = Spec {
    name: "pinion|drain",
    arity: 3,
    syntax: "node-id",
    summary: "Sets a primary's weight to 0, so that its slots migrate away, and returns how many will move.",
    ..PINION_REBALANCE
};

/// REBALANCE, and DRAIN, which first sets one primary's weight to 0.
pub(crate) fn rebalance(cache: &mut Cache, call: &Call<'_>, reply: &mut Reply<'_>) -> Result<(), CommandError> {
    let stats = cache.cluster.clustering().ok_or(CommandError::NO_CLUSTER)?.stats().clone();
    let drained = call.args_from(2).first().map(|id| migration::node(cache, id.bytes())).transpose()?;
    let view = &cluster_state(cache)?.view;
    let (mut nodes, epoch) = (view.nodes().to_vec(), view.epoch());
    nodes.iter_mut().filter(|node| Some(node.id) == drained).for_each(|node| node.weight = 0);
    let dead = drained.filter(|id| view.node(*id).is_some_and(|node| node.is_down));
    if dead.is_some_and(|id| view.replicas_of(id).any(|replica| !replica.is_down)) {
        return Err(CommandError::text(
            "ERR the primary is down and has a replica; run CLUSTER FAILOVER TAKEOVER on the replica",
        ));
    }
    // When draining a dead primary, ignore other primaries that are down, so that they can be drained afterwards.
    let primaries = || nodes.iter().filter(|node| node.primary.is_none() && !(dead.is_some() && node.is_down));
    let is_unreachable = |node: &&Node| node.is_down || !stats.healths.contains_key(&node.id);
    let unreachable = primaries().filter(|it| it.weight > 0 || !it.slots.is_empty()).find(is_unreachable);
    if let Some(Node { id, is_down, .. }) = unreachable {
        let hint =
            if *is_down { "it is down, so start or drain it" } else { "try again once CLUSTER HEALTH shows one" };
        return Err(CommandError::new(format!("ERR primary {id} has no recent health report; {hint}")));
    }
    if stats.slots_to_move > 0 || stats.healths.values().any(|health| health.usage.slots_to_move > 0) {
        return Err(CommandError::text(
            "ERR slots are moving; try again once cluster_slots_to_move of CLUSTER INFO is 0",
        ));
    }
    if cluster::next_repair(view, &stats.healths).is_some_and(|it| it.changes_roles() && it.delay.is_zero()) {
        return Err(CommandError::text("ERR new nodes are being given their roles; try again in a moment"));
    }
    if primaries().all(|node| node.weight == 0) {
        return Err(CommandError::text("ERR no primary would be left to own the slots; add one first"));
    }
    cluster::balance_by_memory(&mut nodes, &stats.healths);
    reply.integer(apply_plan(cache, nodes, epoch, dead)? as i64);
    Ok(())
}

/// Applies a plan and returns how many slots change owner. The slots of a `dead` primary move at once, without keys.
fn apply_plan(
    cache: &mut Cache,
    mut nodes: Vec<Node>,
    epoch: u64,
    dead: Option<NodeId>,
) -> Result<usize, CommandError> {
    let known = cluster_state(cache)?.view.clone();
    let (mut moves, mut count) = (Vec::new(), 0);
    for node in &mut nodes {
        let planned = std::mem::take(&mut node.slots).into_iter().flatten();
        let owner = |slot: &u16| known.owner(*slot).map(|owner| owner.id).filter(|id| Some(*id) != dead);
        let (free, others): (Vec<u16>, Vec<u16>) =
            planned.filter(|slot| owner(slot) != Some(node.id)).partition(|slot| owner(slot).is_none());
        count += free.len() + others.len();
        if !free.is_empty() || !others.is_empty() {
            migration::check_up(&known, node.id)?;
        }
        let own = known
            .node(node.id)
            .filter(|known| Some(known.id) != dead)
            .map(|known| known.slots.clone())
            .unwrap_or_default();
        node.slots = cluster::runs(own.into_iter().flatten().chain(free));
        if !others.is_empty() {
            moves.push((node.id, others));
        }
    }
    let change = Change::Arrange { nodes, epoch };
    known.apply(&change).map_err(|why| CommandError::new(format!("ERR {why}")))?;
    let moves = moves.iter().flat_map(|(to, slots)| migration::moves(&known, *to, slots)).collect();
    cache.effects.push(Effect::MoveSlots(Some(change), moves));
    Ok(count)
}

pub(crate) const PINION_NODES: Spec = Spec {
    name: "pinion|nodes",
    arity: 2,
    flags: flag::ADMIN | flag::NOSCRIPT | flag::LOADING | flag::STALE,
    summary: "Returns the cluster's nodes in the format of PINION PLAN-NODES and SET-NODES.",
    complexity: "O(N) where N is the number of nodes",
    ..SUBCOMMAND
};

pub(crate) fn nodes(cache: &mut Cache, _: &Call<'_>, reply: &mut Reply<'_>) -> Result<(), CommandError> {
    let membership = cache.cluster.membership.as_ref().ok_or(CommandError::NO_CLUSTER)?;
    reply.bulk(membership.cluster_state.view.file(None).as_bytes());
    Ok(())
}

pub(crate) const PINION_PLAN_NODES: Spec = Spec {
    name: "pinion|plan-nodes",
    arity: -3,
    syntax: "nodes/string [replicas: REPLICAS count/integer] [ring: RING-VNODES vnodes/integer]",
    summary: "Returns a balanced slot assignment for the given nodes, for PINION SET-NODES.",
    complexity: "O(N) where N is the number of slots",
    ..SUBCOMMAND
};

/// Computes a slot assignment without applying it.
pub(crate) fn plan_nodes(cache: &mut Cache, call: &Call<'_>, reply: &mut Reply<'_>) -> Result<(), CommandError> {
    let (options, []) = call.args_from(3).as_chunks::<2>() else { return Err(CommandError::SYNTAX) };
    let (mut replicas, mut vnodes) = (None, None);
    for [word, count] in options {
        let option = match &word.bytes().to_ascii_lowercase()[..] {
            b"replicas" => &mut replicas,
            b"ring-vnodes" => &mut vnodes,
            _ => return Err(CommandError::SYNTAX),
        };
        let count = number::parse(count.bytes()).and_then(|count| usize::try_from(count).ok());
        *option = Some(count.ok_or(CommandError::NOT_INTEGER)?);
    }
    let to_error = |why: String| CommandError::new(format!("ERR {why}"));
    let view = View::parse(&String::from_utf8_lossy(call.arg(2))).map_err(to_error)?.view;
    let mut nodes = view.nodes().to_vec();
    if let Ok(state) = cluster_state(cache) {
        nodes.iter_mut().for_each(|node| node.is_down = state.view.node(node.id).is_some_and(|known| known.is_down));
    }
    if let Some(replicas) = replicas {
        cluster::appoint(&mut nodes, replicas);
    }
    let weight = nodes.iter().fold(0, |sum, node| node.weight.saturating_add(sum));
    match vnodes.map(|count| count as u64) {
        None => {
            let healths = cache.cluster.clustering().map(|clustering| clustering.stats().healths.clone());
            cluster::balance_by_memory(&mut nodes, &healths.unwrap_or_default());
        }
        Some(count) if (1..=RING_POINTS_MAX).contains(&weight.saturating_mul(count)) => {
            cluster::balance_by_ring(&mut nodes, count);
        }
        Some(_) => return Err(to_error(format!("RING-VNODES times all weights must be 1 to {RING_POINTS_MAX}"))),
    }
    let view = View::new(view.epoch(), nodes).map_err(to_error)?;
    reply.verbatim("txt", &view.file(None));
    Ok(())
}

pub(crate) const PINION_PEER: Spec = Spec {
    name: "pinion|peer",
    arity: -2,
    syntax: "[MEMCACHED] [RELAY]",
    flags: flag::ADMIN | flag::NOSCRIPT | flag::NO_MULTI | flag::LOADING | flag::STALE | flag::CHANGES_ALL_KEYS,
    summary: "Internal: marks the connection as another node forwarding its clients' requests.",
    ..SUBCOMMAND
};

pub(crate) fn peer(cache: &mut Cache, call: &Call<'_>, reply: &mut Reply<'_>) -> Result<(), CommandError> {
    if !cache.is_clustered() {
        return Err(CommandError::NO_CLUSTER);
    }
    let words = call.args_from(2);
    let has = |word: &str| words.iter().any(|arg| arg.bytes().eq_ignore_ascii_case(word.as_bytes()));
    if words.len() != usize::from(has("memcached")) + usize::from(has("relay")) {
        return Err(CommandError::SYNTAX);
    }
    if has("memcached") {
        cache.effects.push(Effect::SwitchToMemcache(call.client));
    }
    let session = cache.clients.get_mut(call.client);
    (session.is_peer, session.may_relay) = (true, has("relay"));
    reply.ok();
    Ok(())
}

pub(crate) const PINION_HELP: Spec = Spec {
    name: "pinion|help",
    arity: 2,
    flags: flag::LOADING | flag::STALE,
    summary: "Returns help text for the subcommands.",
    ..SUBCOMMAND
};

#[cfg(test)]
mod tests {
    use rig::Rig;

    #[test]
    fn moving_an_unknown_shard_or_to_an_unknown_core_fails() {
        Rig::new().alone().check(&[
            ("PINION MOVE-SHARD 0 0", "+OK"),
            ("PINION MOVE-SHARD 7 0", "+OK"),
            ("PINION MOVE-SHARD 8 0", "-ERR no such shard"),
            ("PINION MOVE-SHARD -1 0", "-ERR no such shard"),
            ("PINION MOVE-SHARD 0 1", "-ERR no such core"),
            ("PINION MOVE-SHARD 0 70000", "-ERR no such core"),
            ("PINION MOVE-SHARD a 0", "-ERR value is not an integer or out of range"),
            ("PINION MOVE-SHARD 0", "-ERR wrong number of arguments for 'pinion|move-shard' command"),
            ("MULTI", "+OK"),
            ("PINION MOVE-SHARD 0 0", "-ERR Command not allowed inside a transaction"),
        ]);
    }

    #[test]
    fn plan_nodes_distributes_slots_to_primaries() {
        let node = |number: usize| {
            format!("{} 192.0.2.{number}:6379@0 master - 0 0 0 connected", number.to_string().repeat(40))
        };
        let nodes: String = (1..=4).map(|number| node(number) + "\n").collect();
        let plan = Rig::new().alone().run_args(&[b"PINION", b"PLAN-NODES", nodes.as_bytes(), b"REPLICAS", b"1"]);
        let lines: Vec<&str> = plan.trim_matches('\'').lines().collect();
        assert_eq!(lines[0], node(1) + " 0-8191");
        assert_eq!(lines[1], node(2) + " 8192-16383");
        assert!(lines[2].contains(&format!("slave {}", "1".repeat(40))) && lines[3].contains("slave 2"), "{plan}");
    }

    #[test]
    fn shards_are_listed_with_slots_keys_and_accesses() {
        let mut rig = Rig::new().alone();
        rig.check(&[("SET {0}k 1", "+OK"), ("GET {0}k", "'1'"), ("EXISTS {0}k", ":1"), ("HELLO 3", "...")]);
        let shards = rig.run("PINION SHARDS");
        assert_eq!(shards.matches("'id'").count(), 8);
        assert!(
            shards.starts_with(
                "[{'id' :0 'core' :0 'first-slot' :0 'last-slot' :2047 'keys' :0 'bytes' :0 'accesses' :0}"
            ),
            "{shards}"
        );
        let stats =
            rig.cache().shards.stats().into_iter().find(|stats| stats.keys == 1).expect("a shard holds the key");
        assert!(stats.slots.contains(&cache::slot(b"0")) && stats.bytes > 0);
        assert_eq!(stats.accesses, 3);
    }
}
