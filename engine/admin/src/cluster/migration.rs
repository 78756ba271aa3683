//! The commands that migrate slots, with their keys, from one primary to another.
//!
//! ```text
//! source                                 target
//!                                        EXPECT-SLOTS: deletes its keys in the slots, then accepts imports
//! TRACK-SLOTS
//! UNSENT-KEYS, EXPORT -----------------> IMPORT, while clients still write to the source
//! UNSENT-SSD --------------------------> SSD-STORE, if both nodes have an SSD tier
//! HOLD-SLOTS: clients are blocked
//! UNSENT-KEYS, EXPORT -----------------> IMPORT of the last changes
//! the cluster commits the move --------> RELEASED: starts serving the slots
//! HOLD-SLOTS without slots: clients are redirected
//! ```
//!
//! These are subcommands of PINION. The server's slot migration code issues them on both nodes. A large value, and its
//! later edits, arrive as ordinary commands on the connection that sent EXPECT-SLOTS.

use std::collections::BTreeSet;

use cache::dispatch::{Cache, Effect, Job, Outcome, proxy, views};
use cache::stats::Incident;
use cluster::{Move, NodeId, View};
use interface::spec::{ACCESS_METADATA, ACCESS_OVERWRITE, ACCESS_UPDATE, Keys, Spec, flag};
use interface::text::number;
use interface::{Call, CommandError, Dataset, payload};
use item::{Fields, Marks};
use keyspace::{Built, Change, EventNames, LargeExport, Shards, rdb};
use protocol::{Arg, Reply};

use crate::cluster::topology::{CHANGE, cluster_state, slot};
use crate::server::pinion::{EXCLUSIVE_FLAGS, SUBCOMMAND};

/// Parses `first last` pairs into a sorted list of distinct slots.
fn parse_slot_ranges(args: &[Arg<'_>]) -> Result<Vec<u16>, CommandError> {
    let (pairs, []) = args.as_chunks::<2>() else { return Err(CommandError::SYNTAX) };
    let mut slots = Vec::new();
    for [first, last] in pairs {
        slots.extend(slot(first)?..=slot(last)?);
    }
    slots.sort_unstable();
    slots.dedup();
    Ok(slots)
}

fn parse_u64(arg: &[u8]) -> Result<u64, CommandError> {
    number::parse(arg).and_then(|number| u64::try_from(number).ok()).ok_or(CommandError::NOT_INTEGER)
}

/// Flags of the migration subcommands that run on every core.
const EVERY_CORE_FLAGS: u64 =
    flag::ADMIN | flag::NOSCRIPT | flag::NO_MULTI | flag::QUERIES_SHARDS | flag::LOADING | flag::STALE;

const TRACKING_LOST: CommandError =
    CommandError::text("TRYAGAIN the slots were flushed, moved to another core, or are changing too fast");

pub(crate) const PINION_EXPORT: Spec = Spec {
    name: "pinion|export",
    arity: -3,
    syntax: "key [FOLLOW]",
    flags: flag::ADMIN | flag::READONLY | flag::NOSCRIPT | flag::COPY_READABLE | flag::CHANGES_ALL_KEYS,
    keys: Keys::at(2, ACCESS_METADATA),
    summary: "Internal: serializes a key with its expiry time and flags for PINION IMPORT.",
    complexity: "O(N) where N is the number of elements",
    ..SUBCOMMAND
};

/// Replies with a key's DUMP payload, expiry time, memcached flags and, if it has any, marks (version and tags).
///
/// With FOLLOW, the first element for a large value is nil, and the value is left in `Clustering::frozen`. From then on
/// it is an array with one string: the commands that repeat the value's edits since the last export.
///
/// While a migration carries the SSD's items, the reply for one of those is a string: the command that stores it.
pub(crate) fn export(cache: &mut Cache, call: &Call<'_>, reply: &mut Reply<'_>) -> Result<(), CommandError> {
    let (key, now_ms, mut payload) = (call.key_at(2), cache.now.unix_ms, Vec::new());
    if cache.shards.exports_from_ssd() {
        match cache.shards.peek(&key).and_then(|item| keyspace::store_command(&item)) {
            Some(command) => reply.bulk(&command),
            None => reply.null(),
        }
        return Ok(());
    }
    // What the target gets in memory has to be in memory here, where the sweep after a ban finds it.
    cache.shards.keep_cold_read();
    let large = match call.args_from(3) {
        [] => None,
        [word] if word.bytes().eq_ignore_ascii_case(b"follow") => cache.shards.export_large(&key),
        _ => return Err(CommandError::SYNTAX),
    };
    let item = cache.shards.peek(&key);
    let version = item.as_ref().filter(|_| large.is_none()).and_then(|item| rdb::write(item, now_ms, &mut payload));
    let Some(item) = item.filter(|_| large.is_some() || version.is_some()) else {
        reply.null();
        return Ok(());
    };
    let Fields { expires_at_ms, flags, block, .. } = item.record.fields();
    let marks = Some(block.bytes()).filter(|marks| !marks.is_empty());
    reply.array(3 + usize::from(marks.is_some()));
    match (large, cache.cluster.clustering()) {
        (Some(LargeExport::Whole(value)), Some(clustering)) => {
            clustering.frozen().insert(key.bytes.into(), value);
            reply.null();
        }
        (Some(LargeExport::Edits(commands)), _) => {
            reply.array(1);
            reply.bulk(&commands);
        }
        (Some(LargeExport::Whole(_)) | None, _) => {
            rdb::append_footer(&mut payload, version.unwrap_or_default());
            reply.bulk(&payload);
        }
    }
    reply.integer(expires_at_ms.unwrap_or(0) as i64);
    reply.integer(i64::from(flags));
    marks.into_iter().for_each(|marks| reply.bulk(marks));
    Ok(())
}

pub(crate) const PINION_IMPORT: Spec = Spec {
    name: "pinion|import",
    arity: -6,
    syntax: "key unix-time-milliseconds flags/integer value [marks]",
    flags: flag::ADMIN
        | flag::WRITE
        | flag::DENYOOM
        | flag::NOSCRIPT
        | flag::BYPASSES_ORIGIN
        | flag::CHANGES_ALL_KEYS
        | flag::IMPORTS,
    keys: Keys::at(2, ACCESS_OVERWRITE),
    overwrites: |_| true,
    events: EventNames::stored("restore"),
    summary: "Internal: stores a key serialized by PINION EXPORT. An empty value deletes the key.",
    complexity: "O(N) where N is the number of elements",
    ..SUBCOMMAND
};

pub(crate) fn import(dataset: &mut Dataset, call: &Call<'_>, reply: &mut Reply<'_>) -> Result<(), CommandError> {
    let mut block = Vec::new();
    let (built, fields) = decode_import(dataset, call, &mut block)?;
    payload::store_decoded(dataset, call.key_at(2), built, fields)?;
    reply.ok();
    Ok(())
}

/// Decodes the arguments of PINION IMPORT. The marks are written to `bytes`.
pub(crate) fn decode_import<'a>(
    dataset: &Dataset,
    call: &Call<'_>,
    bytes: &'a mut Vec<u8>,
) -> Result<(Built, Fields<'a>), CommandError> {
    const BAD_DATA: CommandError = CommandError::text("ERR Bad data format");
    let now_ms = dataset.now.unix_ms;
    let (expires_at_ms, flags) = (parse_u64(call.arg(3))?, parse_u64(call.arg(4))?);
    let expires_at_ms = (expires_at_ms > 0).then_some(expires_at_ms);
    let flags = u32::try_from(flags).map_err(|_| CommandError::NOT_INTEGER)?;
    let built = match call.arg(5) {
        [] => Built::Empty,
        payload => {
            let value = rdb::strip_footer(payload).ok_or(BAD_DATA)?;
            payload::PayloadDecoder::new(dataset, now_ms).decode(value, usize::MAX, &keyspace::Stepper::at_once())?
        }
    };
    let block = marks(call.request.get(6).map_or(b"", |arg| arg.bytes()))?.write(bytes);
    Ok((built, Fields { flags, block, ..Fields::until(expires_at_ms) }))
}

/// Decodes marks received from another server.
fn marks(bytes: &[u8]) -> Result<Marks<'_>, CommandError> {
    const NEWER: CommandError =
        CommandError::text("ERR the key has metadata from a newer version of Pinion; upgrade this server");
    Marks::is_known(bytes).then(|| Marks::of_copy(bytes)).ok_or(NEWER)
}

pub(crate) const PINION_MARK: Spec = Spec {
    name: "pinion|mark",
    arity: 4,
    syntax: "key marks",
    flags: PINION_IMPORT.flags & !flag::IMPORTS,
    keys: Keys::at(2, ACCESS_UPDATE),
    overwrites: |_| false,
    summary: "Internal: sets the version and tags of a key to those on the primary.",
    complexity: "O(1)",
    ..PINION_IMPORT
};

pub(crate) fn mark(cache: &mut Cache, call: &Call<'_>, reply: &mut Reply<'_>) -> Result<(), CommandError> {
    let marks = marks(call.arg(3))?;
    if marks.fill.is_some() && cache.flights.sources.is_empty() && cache.is_replica() {
        let text = "this replica lacks its primary's origins, so their staleness bounds do not hold here";
        cache.effects.incidents.note(Incident::OriginMissing, || text.to_owned());
    }
    let block = marks.write(&mut cache.dataset.scratch);
    cache.dataset.shards.commit(Change::Mark { key: call.key_at(2), block })?;
    reply.ok();
    Ok(())
}

pub(crate) const PINION_TRACK_SLOTS: Spec = Spec {
    name: "pinion|track-slots",
    syntax: "[SSD] [first/integer last/integer [first/integer last/integer ...]]",
    flags: EVERY_CORE_FLAGS | flag::CHANGES_ALL_KEYS,
    summary: "Internal: marks the keys in these slots as unsent, now and whenever they change.",
    complexity: "O(N) where N is the number of slots",
    ..PINION_HOLD_SLOTS
};

/// Treats every key in these slots as unsent, now and after each later change. SSD includes the items on the SSD.
pub(crate) fn track_slots(cache: &mut Cache, call: &Call<'_>, reply: &mut Reply<'_>) -> Result<Outcome, CommandError> {
    cluster_state(cache)?;
    let has_ssd_items = call.request.get(2).is_some_and(|word| word.bytes().eq_ignore_ascii_case(b"ssd"));
    let slots = parse_slot_ranges(call.args_from(2 + usize::from(has_ssd_items)))?;
    cache.gather_ok(call.command, reply, move |cache| cache.shards.track_slots(&slots, has_ssd_items))
}

pub(crate) const PINION_UNSENT_KEYS: Spec = Spec {
    name: "pinion|unsent-keys",
    arity: 3,
    syntax: "count",
    flags: EVERY_CORE_FLAGS | flag::CHANGES_ALL_KEYS,
    summary: "Internal: returns and clears about count unsent keys per core.",
    complexity: "O(N) where N is the number of keys",
    ..SUBCOMMAND
};

/// Takes keys of migrating slots that the target node still needs. Returns fewer than requested only if no more are
/// left.
pub(crate) fn unsent_keys(cache: &mut Cache, call: &Call<'_>, reply: &mut Reply<'_>) -> Result<Outcome, CommandError> {
    cluster_state(cache)?;
    let count = parse_u64(call.arg(2))? as usize;
    let take = move |shards: &mut Shards| shards.take_unsent(count);
    cache.gather_data(call.command, reply, take, |_, lists, reply| {
        let lists: Vec<_> = lists.into_iter().collect::<Option<_>>().ok_or(TRACKING_LOST)?;
        reply.array(lists.iter().map(Vec::len).sum());
        lists.iter().flatten().for_each(|key| reply.bulk(key));
        Ok(Outcome::Done)
    })
}

pub(crate) const PINION_UNSENT_SSD: Spec = Spec {
    name: "pinion|unsent-ssd",
    arity: 2,
    flags: EVERY_CORE_FLAGS | flag::CHANGES_ALL_KEYS,
    summary: "Internal: returns the commands that copy the next SSD items of the migrating slots.",
    complexity: "O(N) where N is the number of items",
    ..SUBCOMMAND
};

/// Replies with the bytes of the SSD that are still to be read, or nil if none are, and an array of encoded commands.
pub(crate) fn unsent_ssd(cache: &mut Cache, call: &Call<'_>, reply: &mut Reply<'_>) -> Result<Outcome, CommandError> {
    cluster_state(cache)?;
    cache.gather_data(call.command, reply, Shards::take_unsent_from_ssd, |_, parts, reply| {
        let parts: Vec<_> = parts.into_iter().collect::<Option<_>>().ok_or(TRACKING_LOST)?;
        // Every core has recorded the same bans.
        let bans: BTreeSet<_> = parts.iter().flat_map(|part| &part.bans).collect();
        let commands: Vec<_> = parts.iter().flat_map(|part| &part.items).chain(bans).collect();
        reply.array(2);
        match parts.iter().filter_map(|part| part.left_bytes).reduce(|sum, bytes| sum + bytes) {
            Some(bytes) => reply.integer(bytes as i64),
            None => reply.null(),
        }
        reply.array(commands.len());
        commands.iter().for_each(|command| reply.bulk(command));
        Ok(Outcome::Done)
    })
}

pub(crate) const PINION_RELEASED: Spec = Spec {
    name: "pinion|released",
    arity: 3,
    syntax: "epoch/integer",
    flags: EVERY_CORE_FLAGS | flag::CHANGES_ALL_KEYS,
    summary: "Internal: confirms that the source has released an epoch's slots. Returns this node's epoch.",
    ..SUBCOMMAND
};

/// Records that the source node has stopped serving the slots that this node gains in the given epoch. Replies with the
/// epoch of the cluster view that this node's cores have applied.
pub(crate) fn released(cache: &mut Cache, call: &Call<'_>, reply: &mut Reply<'_>) -> Result<Outcome, CommandError> {
    cache.cluster.clustering().ok_or(CommandError::NO_CLUSTER)?.release(parse_u64(call.arg(2))?);
    // The no-op query wakes every core: core 0 applies the new view, and all of them resume their blocked clients.
    cache.gather(
        call.command,
        reply,
        |_| (),
        |cache, _, reply| {
            reply.integer(cluster_state(cache)?.view.epoch() as i64);
            Ok(Outcome::Done)
        },
    )
}

pub(crate) const PINION_HOLD_SLOTS: Spec = Spec {
    name: "pinion|hold-slots",
    arity: -2,
    syntax: "[first/integer last/integer [first/integer last/integer ...]]",
    flags: EXCLUSIVE_FLAGS | flag::LOADING | flag::STALE | flag::CHANGES_ALL_KEYS,
    summary: "Internal: blocks requests for these slots and resumes requests for all others.",
    complexity: "O(N) where N is the number of slots. All cores first finish their in-flight requests.",
    ..SUBCOMMAND
};

pub(crate) fn hold_slots(cache: &mut Cache, call: &Call<'_>, reply: &mut Reply<'_>) -> Result<Outcome, CommandError> {
    views::hold_slots(cache, parse_slot_ranges(call.args_from(2))?)?;
    let done = |reply: &mut Reply<'_>| {
        reply.ok();
        Ok(Outcome::Done)
    };
    if cache.shards.core_count() > 1 || !cache.has_tiers() {
        return done(reply);
    }
    // Wait until earlier writes that need the SSD have finished. With several cores, borrowing their data has already
    // ensured that; a single core borrows nothing.
    let mut job = cache.gather_job(call.command, |_| (), move |_, _, reply| done(reply));
    job.needs_quiesce_first = true;
    Ok(Outcome::Job(Box::new(job)))
}

pub(crate) const PINION_EXPECT_SLOTS: Spec = Spec {
    name: "pinion|expect-slots",
    arity: -3,
    syntax: "session/integer [first/integer last/integer [first/integer last/integer ...]]",
    flags: EXCLUSIVE_FLAGS | flag::CHANGES_ALL_KEYS,
    summary: "Internal: prepares to import slots from another node. Without slots, cancels the import.",
    complexity: "O(N) where N is the number of local keys in the slots",
    ..SUBCOMMAND
};

pub(crate) fn expect_slots(cache: &mut Cache, call: &Call<'_>, reply: &mut Reply<'_>) -> Result<(), CommandError> {
    let (session, slots) = (parse_u64(call.arg(2))?, parse_slot_ranges(call.args_from(3))?);
    let cluster_state = cluster_state(cache)?;
    if cluster_state.myself().primary.is_some() {
        return Err(CommandError::text("ERR this node is a replica"));
    }
    if slots.iter().any(|slot| cluster_state.owns(*slot)) {
        return Err(CommandError::text("ERR this node already owns one of these slots"));
    }
    views::expect_slots(cache, call.client, session, slots)?;
    reply.ok();
    Ok(())
}

pub(crate) const PINION_MOVE_SLOTS: Spec = Spec {
    name: "pinion|move-slots",
    arity: -5,
    syntax: "node-id first/integer last/integer [first/integer last/integer ...]",
    flags: flag::ADMIN | flag::NOSCRIPT | flag::NO_MULTI | flag::ALL_DATABASES,
    summary: "Migrates slots and their keys to another primary.",
    complexity: "O(N) where N is the number of slots. Keys migrate in the background.",
    ..SUBCOMMAND
};

pub(crate) fn move_slots(cache: &mut Cache, call: &Call<'_>, reply: &mut Reply<'_>) -> Result<(), CommandError> {
    let (to, slots) = (node(cache, call.arg(2))?, parse_slot_ranges(call.args_from(3))?);
    begin(cache, to, &slots)?;
    reply.ok();
    Ok(())
}

/// Looks up a primary by its node ID.
pub(crate) fn node(cache: &Cache, id: &[u8]) -> Result<NodeId, CommandError> {
    let text = String::from_utf8_lossy(id).into_owned();
    let view = &cluster_state(cache)?.view;
    let node = NodeId::parse(&text).and_then(|id| view.node(id));
    let node = node.ok_or_else(|| CommandError::new(format!("ERR Unknown node {text}")))?;
    if node.primary.is_some() { Err(CommandError::text("ERR Target node is not a master")) } else { Ok(node.id) }
}

/// Starts migrating these slots to `to`, skipping those that it already owns.
fn begin(cache: &mut Cache, to: NodeId, slots: &[u16]) -> Result<(), CommandError> {
    let view = &cluster_state(cache)?.view;
    let moves = moves(view, to, slots);
    if !moves.is_empty() {
        check_up(view, to)?;
        cache.effects.push(Effect::MoveSlots(None, moves));
    }
    Ok(())
}

/// Refuses to give slots to a node that is down.
pub(crate) fn check_up(view: &View, id: NodeId) -> Result<(), CommandError> {
    match view.node(id).is_some_and(|node| node.is_down) {
        true => Err(CommandError::new(format!("ERR node {id} is down, so it cannot be given slots"))),
        false => Ok(()),
    }
}

pub(crate) const CLUSTER_CANCELSLOTMIGRATIONS: Spec = Spec {
    name: "cluster|cancelslotmigrations",
    arity: 2,
    flags: flag::ADMIN | flag::STALE | flag::NO_MULTI | flag::ALL_DATABASES,
    since: "9.0.0",
    summary: "Cancels the slot migrations of all nodes. Slots that have moved stay with their new owners.",
    complexity: "O(N) where N is the number of nodes",
    ..CHANGE
};

pub(crate) fn cancel(cache: &mut Cache, call: &Call<'_>, reply: &mut Reply<'_>) -> Result<(), CommandError> {
    let clustering = cache.cluster.clustering().ok_or(CommandError::NO_CLUSTER)?;
    clustering.departing().clear();
    cache.effects.push(Effect::CancelMigrations);
    proxy::broadcast(cache, call);
    reply.ok();
    Ok(())
}

/// Groups the slots by current owner, giving one move per source node.
pub(crate) fn moves(view: &View, to: NodeId, slots: &[u16]) -> Vec<Move> {
    let mut moves: Vec<Move> = Vec::new();
    for slot in slots {
        let Some(from) = view.owner(*slot).map(|owner| owner.id).filter(|from| *from != to) else { continue };
        match moves.iter_mut().find(|other| other.from == from) {
            Some(other) => other.slots.push(*slot),
            None => moves.push(Move { from, to, slots: vec![*slot] }),
        }
    }
    moves
}

pub(crate) const CLUSTER_SETSLOT: Spec = Spec {
    name: "cluster|setslot",
    arity: -4,
    syntax: "slot/integer <subcommand: IMPORTING node-id | MIGRATING node-id | NODE node-id | STABLE>",
    flags: flag::ADMIN | flag::STALE,
    summary: "Migrates a slot and its keys (NODE). The other actions are accepted but not required.",
    complexity: "O(1)",
    ..CHANGE
};

/// CLUSTER SETSLOT as `redis-cli --cluster reshard` uses it. Only NODE moves the slot; the other actions announce it.
/// Slots move in the background, so that they form batches. The reply for a node's last slot waits for all of them,
/// because `redis-cli --cluster del-node` may come next.
pub(crate) fn setslot(cache: &mut Cache, call: &Call<'_>, reply: &mut Reply<'_>) -> Result<Outcome, CommandError> {
    let clustering = cache.cluster.clustering().ok_or(CommandError::NO_CLUSTER)?.clone();
    let moving = slot(&call.args_from(2)[0])?;
    let (word, id) = (call.arg(3).to_ascii_lowercase(), call.args_from(4).first().map(|id| id.bytes().to_vec()));
    match (&word[..], id) {
        (b"stable", None) => _ = clustering.migrating().remove(&moving),
        _ if cache.shards.is_group_held() => {
            return Err(CommandError::text("ERR only CLUSTER SETSLOT STABLE is allowed inside a transaction"));
        }
        (b"importing", Some(id)) => _ = node(cache, &id)?,
        (b"migrating", Some(id)) => {
            node(cache, &id)?;
            // Makes GETKEYSINSLOT return nothing, so that redis-cli does not migrate the keys one by one.
            clustering.migrating().insert(moving);
        }
        (b"node", Some(id)) => {
            let to = node(cache, &id)?;
            clustering.migrating().remove(&moving);
            if cluster_state(cache)?.view.owner(moving).is_none() {
                check_up(&cluster_state(cache)?.view, to)?;
                let change = cluster::Change::AddSlots { node: to, slots: vec![moving] };
                return crate::cluster::topology::change(cache, change, reply).map(|()| Outcome::Done);
            }
            begin(cache, to, &[moving])?;
            let (state, mut departing) = (cluster_state(cache)?, clustering.departing());
            if state.owns(moving) && to != state.own {
                departing.insert(moving);
                if state.slots().all(|slot| departing.contains(&slot)) {
                    return Ok(Outcome::Job(Box::new(Job::event(views::DrainWait { began_us: cache.now.mono_us }))));
                }
            }
        }
        _ => {
            return Err(CommandError::text(
                "ERR Invalid CLUSTER SETSLOT action or number of arguments. Try CLUSTER HELP",
            ));
        }
    }
    reply.ok();
    Ok(Outcome::Done)
}

#[cfg(test)]
mod tests {
    use cache::Effect;
    use cluster::{Change, NodeId};

    use crate::cluster::tests::{FIRST, apply_change, node, two_primaries};

    #[test]
    fn a_key_migrates_with_its_ttl_and_flags() {
        let mut rig = node(&two_primaries());
        // `bar` is in slot 5061. `foo` is in slot 12182, which another node serves.
        rig.check(&[("SET bar 1 PXAT 4000000000000", "+OK"), ("RPUSH {bar}l a b", ":2")]);
        let exported = rig.run("PINION EXPORT bar");
        assert!(exported.ends_with(":4000000000000 :0]"), "{exported}");
        for (key, read, expected) in [("bar", "GET {bar}copy", "'1'"), ("{bar}l", "LRANGE {bar}copy 0 -1", "['a' 'b']")]
        {
            let value = rig.bulk(&format!("DUMP {key}"));
            let import = [&b"PINION"[..], b"IMPORT", b"{bar}copy", b"4000000000000", b"7", &value];
            assert_eq!(rig.run_args(&import), "+OK");
            rig.check(&[(read, expected), ("PEXPIRETIME {bar}copy", ":4000000000000")]);
            assert!(rig.run("PINION EXPORT {bar}copy").ends_with(":4000000000000 :7]"));
        }
        assert_eq!(rig.run_args(&[b"PINION", b"IMPORT", b"{bar}copy", b"0", b"0", b""]), "+OK");
        rig.check(&[
            ("EXISTS {bar}copy", ":0"),
            ("PINION EXPORT {bar}none", "nil"),
            ("PINION IMPORT bar 0 7 x", "-ERR Bad data format"),
            ("PINION EXPECT-SLOTS 9 5061 5061", "-ERR this node already owns one of these slots"),
            ("PINION EXPECT-SLOTS 9 12182 12182", "+OK"),
            ("GET foo", "-MOVED 12182 192.0.2.2:6379"),
        ]);
    }

    #[test]
    fn clients_of_a_held_slot_are_blocked() {
        let mut rig = node(&two_primaries());
        rig.check(&[("SET bar 1", "+OK"), ("PINION HOLD-SLOTS 5061 5061", "+OK"), ("SET {user1000} 3", "+OK")]);
        let mut waiting = rig.begin("GET bar");
        assert_eq!(rig.resume(&mut waiting), None);
        let waiter = rig.switch_client();
        rig.check(&[("PINION HOLD-SLOTS", "+OK")]);
        let now = rig.switch_to(waiter);
        assert_eq!(rig.resume(&mut waiting).as_deref(), Some("'1'"));
        rig.switch_to(now);
    }

    #[test]
    fn setslot_supports_redis_cli_resharding() {
        let mut rig = node(&two_primaries());
        let second = "2".repeat(40);
        rig.check(&[
            ("SET bar 1", "+OK"),
            (&format!("CLUSTER SETSLOT 5061 MIGRATING {second}"), "+OK"),
            ("CLUSTER GETKEYSINSLOT 5061 10", "[]"),
            (&format!("CLUSTER SETSLOT 5061 NODE {second}"), "+OK"),
            (&format!("CLUSTER SETSLOT 5061 NODE {FIRST}"), "+OK"),
            ("CLUSTER SETSLOT 5061 NODE x", "-ERR Unknown node x"),
        ]);
        let moves: Vec<Effect> = rig.node().effects().into_iter().map(|(_, effect)| effect).collect();
        assert!(matches!(&moves[..], [Effect::MoveSlots(None, moves)] if moves[0].slots == [5061]), "{moves:?}");
    }

    #[test]
    fn keys_imported_before_their_slot_arrives_are_kept() {
        let [first, second] = [FIRST, &"2".repeat(40)].map(|id| NodeId::parse(id).expect("a valid node ID"));
        // The slot is assigned to this node by the migration session that EXPECT-SLOTS announced (77), or by an unknown
        // one (78), which discards the imported keys.
        for (session, expected) in [(77, "'1'"), (78, "nil")] {
            let mut rig = node(&two_primaries());
            rig.check(&[("SET bar 1", "+OK"), ("PINION EXPECT-SLOTS 77 12182 12182", "+OK")]);
            let value = rig.bulk("DUMP bar");
            assert_eq!(rig.run_args(&[b"PINION", b"IMPORT", b"foo", b"0", b"0", &value]), "+OK");
            apply_change(&mut rig, &Change::MoveSlots { from: second, to: first, slots: vec![12182], session });
            let clustering = rig.cache().cluster.clustering().expect("cluster mode is on").clone();
            clustering.extend_lease(u64::MAX, clustering.cluster_state().view.epoch());
            rig.node().begin_tick();
            rig.check(&[("GET foo", expected), ("GET bar", "'1'")]);
        }
    }

    #[test]
    fn a_key_is_unsent_initially_and_after_each_change() {
        let mut rig = node(&two_primaries());
        rig.check(&[
            ("SET bar 1", "+OK"),
            ("SET {user1000} 1", "+OK"),
            ("PINION TRACK-SLOTS 5000 5100", "+OK"),
            ("PINION UNSENT-KEYS 9", "['bar']"),
            ("INCR {user1000}", ":2"),
            ("GET bar", "'1'"),
            ("PINION UNSENT-KEYS 9", "[]"),
            ("RENAME bar {bar}2", "+OK"),
            ("PINION UNSENT-KEYS 9", "['bar' '{bar}2']"),
            ("EXPIRE {bar}2 9", ":1"),
            ("PINION UNSENT-KEYS 9", "['{bar}2']"),
            ("FLUSHALL", "+OK"),
        ]);
        assert!(rig.run("PINION UNSENT-KEYS 9").starts_with("-TRYAGAIN"));
    }

    #[test]
    fn imports_from_an_earlier_attempt_are_rejected() {
        let mut rig = node(&two_primaries());
        let import = [&b"PINION"[..], b"IMPORT", b"foo", b"0", b"0", b""];
        rig.check(&[("PINION PEER", "+OK"), ("PINION EXPECT-SLOTS 1 12182 12182", "+OK")]);
        let earlier = rig.switch_client();
        rig.check(&[("PINION EXPECT-SLOTS 2 12182 12182", "+OK")]);
        assert_eq!(rig.run_args(&import), "+OK");
        rig.switch_to(earlier);
        assert_eq!(rig.run_args(&import), "-ERR this slot migration has been cancelled");
        // An import is also rejected for a slot that this node already serves (that of `bar`), as it would after a
        // later attempt succeeded.
        assert_eq!(
            rig.run_args(&[b"PINION", b"IMPORT", b"bar", b"0", b"0", b""]),
            "-ERR this slot migration has been cancelled"
        );
    }
}
