//! Converts cluster types to and from the messages of `proto/cluster.proto`, which are also the on-disk format.
//!
//! The messages that are never stored are converted in `report_codec.rs`.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::RangeInclusive;
use std::sync::Arc;

use cluster::{
    Arrival, Cause, Change, Failover, Failovers, Loss, Node, NodeId, Parameters, Rotation, SLOT_COUNT, SharedUser,
    UserTable, View,
};
use openraft::EntryPayload;
use openraft::vote::{RaftLeaderId, RaftVote};

use crate::raft::{Entry, LogId, Member, Membership, StoredMembership, Vote};
use crate::wire::{self, Run, State, Voters};

type LeaderId = openraft::impls::leader_id_std::LeaderId<u64, u64>;

/// A message has a missing or invalid field.
#[derive(Debug)]
pub struct Malformed(pub &'static str);

impl From<Malformed> for tonic::Status {
    fn from(malformed: Malformed) -> tonic::Status {
        tonic::Status::invalid_argument(malformed.0)
    }
}

impl From<Malformed> for std::io::Error {
    fn from(malformed: Malformed) -> std::io::Error {
        std::io::Error::new(std::io::ErrorKind::InvalidData, malformed.0)
    }
}

pub fn vote(vote: &Vote) -> wire::Vote {
    let leader = vote.leader_id();
    wire::Vote { term: leader.term(), member: *leader.node_id(), committed: vote.is_committed() }
}

pub fn read_vote(vote: Option<wire::Vote>) -> Result<Vote, Malformed> {
    let vote = vote.ok_or(Malformed("there is no vote"))?;
    Ok(Vote::from_leader_id(LeaderId::new(vote.term, vote.member), vote.committed))
}

pub fn log_id(id: &LogId) -> wire::LogId {
    wire::LogId { term: id.leader_id.term, index: id.index }
}

pub fn read_log_id(id: wire::LogId) -> LogId {
    LogId { leader_id: LeaderId::new(id.term, 0).to_committed(), index: id.index }
}

pub fn member(id: u64, member: &Member) -> wire::Member {
    let Member { node, host, port } = member;
    wire::Member { id, node: node.to_string(), host: host.clone(), port: u32::from(*port) }
}

pub fn read_member(member: wire::Member) -> Result<(u64, Member), Malformed> {
    let (node, port) = (read_id(&member.node)?, read_port(member.port)?);
    Ok((member.id, Member { node, host: member.host, port }))
}

pub fn membership(stored: &StoredMembership) -> wire::Membership {
    let membership = stored.membership();
    let configs = membership.get_joint_config().iter().map(|ids| Voters { ids: ids.iter().copied().collect() });
    wire::Membership {
        configs: configs.collect(),
        members: membership.nodes().map(|(id, node)| member(*id, node)).collect(),
        log_id: stored.log_id().as_ref().map(log_id),
    }
}

pub fn read_membership(membership: wire::Membership) -> Result<StoredMembership, Malformed> {
    let configs: Vec<BTreeSet<u64>> =
        membership.configs.into_iter().map(|voters| voters.ids.into_iter().collect()).collect();
    let members = membership.members.into_iter().map(read_member).collect::<Result<BTreeMap<_, _>, _>>()?;
    let members = match configs.is_empty() {
        true => Membership::default(),
        false => Membership::new(configs, members).map_err(|_| Malformed("a voter is not a member"))?,
    };
    Ok(StoredMembership::new(membership.log_id.map(read_log_id), members))
}

pub fn entry(entry: &Entry) -> wire::Entry {
    let payload = match &entry.payload {
        EntryPayload::Blank => None,
        EntryPayload::Normal(next) => Some(wire::entry::Payload::Change(change(next))),
        EntryPayload::Membership(members) => {
            Some(wire::entry::Payload::Membership(membership(&StoredMembership::new(None, members.clone()))))
        }
    };
    wire::Entry { id: Some(log_id(&entry.log_id)), payload }
}

pub fn read_entry(entry: wire::Entry) -> Result<Entry, Malformed> {
    let id = entry.id.ok_or(Malformed("an entry has no id"))?;
    let payload = match entry.payload {
        None => EntryPayload::Blank,
        Some(wire::entry::Payload::Change(change)) => EntryPayload::Normal(read_change(change)?),
        Some(wire::entry::Payload::Membership(members)) => {
            EntryPayload::Membership(read_membership(members)?.membership().clone())
        }
    };
    Ok(Entry { log_id: read_log_id(id), payload })
}

pub fn read_id(id: &str) -> Result<NodeId, Malformed> {
    NodeId::parse(id).ok_or(Malformed("a node's id has 40 hex digits"))
}

fn read_port(port: u32) -> Result<u16, Malformed> {
    u16::try_from(port).map_err(|_| Malformed("a port is at most 65535"))
}

fn run((slots, epoch): (&RangeInclusive<u16>, u64)) -> Run {
    Run { first: u32::from(*slots.start()), last: u32::from(*slots.end()), epoch }
}

fn read_run(run: &Run) -> Result<RangeInclusive<u16>, Malformed> {
    let slot = |slot: u32| u16::try_from(slot).ok().filter(|slot| *slot < SLOT_COUNT);
    let (first, last) = slot(run.first).zip(slot(run.last)).ok_or(Malformed("a slot is at most 16383"))?;
    if first > last { Err(Malformed("a run of slots ends before it begins")) } else { Ok(first..=last) }
}

pub fn node(node: &Node) -> wire::Node {
    wire::Node {
        id: node.id.to_string(),
        ip: node.ip.clone(),
        port: u32::from(node.port),
        tls_port: u32::from(node.tls_port),
        bus_port: u32::from(node.bus_port),
        hostname: node.hostname.clone(),
        primary: node.primary.map(|primary| primary.to_string()).unwrap_or_default(),
        epoch: node.epoch,
        weight: node.weight,
        zone: node.zone.clone(),
        slots: node.slots.iter().map(|slots| run((slots, 0))).collect(),
        is_down: node.is_down,
        arrivals: node.arrivals.iter().map(|it| wire::Arrival { epoch: it.epoch, session: it.session }).collect(),
        shard: node.shard.map(|shard| shard.to_string()).unwrap_or_default(),
    }
}

pub fn read_node(node: wire::Node) -> Result<Node, Malformed> {
    Ok(Node {
        id: read_id(&node.id)?,
        port: read_port(node.port)?,
        tls_port: read_port(node.tls_port)?,
        bus_port: read_port(node.bus_port)?,
        primary: if node.primary.is_empty() { None } else { Some(read_id(&node.primary)?) },
        slots: node.slots.iter().map(read_run).collect::<Result<_, _>>()?,
        shard: if node.shard.is_empty() { None } else { Some(read_id(&node.shard)?) },
        ip: node.ip,
        hostname: node.hostname,
        epoch: node.epoch,
        weight: node.weight,
        zone: node.zone,
        is_down: node.is_down,
        arrivals: node.arrivals.iter().map(|it| Arrival { epoch: it.epoch, session: it.session }).collect(),
    })
}

fn read_nodes(nodes: wire::change::Nodes) -> Result<(Vec<Node>, u64), Malformed> {
    Ok((nodes.nodes.into_iter().map(read_node).collect::<Result<_, _>>()?, nodes.epoch))
}

fn slots(id: NodeId, slots: &[u16]) -> wire::change::Slots {
    let runs = slots.chunk_by(|one, next| one.checked_add(1) == Some(*next));
    let runs = runs.map(|slots| run((&(slots[0]..=slots[slots.len() - 1]), 0)));
    wire::change::Slots { node: id.to_string(), slots: runs.collect() }
}

fn read_slots(slots: wire::change::Slots) -> Result<(NodeId, Vec<u16>), Malformed> {
    let runs = slots.slots.iter().map(read_run).collect::<Result<Vec<_>, _>>()?;
    Ok((read_id(&slots.node)?, runs.into_iter().flatten().collect()))
}

pub fn change(change: &Change) -> wire::Change {
    use wire::change::Kind;
    let nodes = |nodes: &[Node], epoch| wire::change::Nodes { nodes: nodes.iter().map(node).collect(), epoch };
    let kind = match change {
        Change::Join { nodes: joining, epoch } => Kind::Join(nodes(joining, *epoch)),
        Change::AddSlots { node, slots: new } => Kind::AddSlots(slots(*node, new)),
        Change::RemoveSlots { node, slots: old } => Kind::RemoveSlots(slots(*node, old)),
        Change::Replicate { node, primary } => {
            Kind::Replicate(wire::change::Replicate { node: node.to_string(), primary: primary.to_string() })
        }
        Change::Describe { node: described } => Kind::Describe(node(described)),
        Change::Failover { primary, replica, is_down, loss: lost } => Kind::Failover(wire::change::Failover {
            primary: primary.to_string(),
            replica: replica.to_string(),
            is_down: *is_down,
            loss: Some(loss(*lost)),
        }),
        Change::Health { node, is_down } => {
            Kind::Health(wire::change::Health { node: node.to_string(), is_down: *is_down })
        }
        Change::Forget { node } => Kind::Forget(node.to_string()),
        Change::MoveSlots { from, to, slots: moving, session } => Kind::MoveSlots(wire::change::Move {
            from: from.to_string(),
            to: to.to_string(),
            slots: slots(*to, moving).slots,
            session: *session,
        }),
        Change::Arrange { nodes: plan, epoch } => Kind::Arrange(nodes(plan, *epoch)),
        Change::Restore { view: restored } => Kind::Restore(view(restored)),
        Change::Record { parameters: recorded, shards } => {
            let shards =
                shards.iter().map(|(node, id)| wire::change::Shard { node: node.to_string(), id: id.to_string() });
            let record = wire::change::Record { parameters: Some(parameters(*recorded)), shards: shards.collect() };
            return wire::Change { kind: Some(Kind::Join(nodes(&[], 0))), record: Some(record), ..Default::default() };
        }
        Change::Class { prefix, bound_ms } => {
            let class = Some(wire::ConsistencyClass { prefix: prefix.clone(), bound_ms: *bound_ms });
            return wire::Change { kind: Some(Kind::Join(nodes(&[], 0))), class, ..Default::default() };
        }
        Change::Users { table } => {
            let kind = Some(Kind::Arrange(nodes(&[], u64::MAX)));
            return wire::Change { kind, users: Some(users(table)), ..Default::default() };
        }
    };
    wire::Change { kind: Some(kind), ..Default::default() }
}

pub fn users(table: &UserTable) -> wire::Users {
    let users = table.users.iter().flatten().map(|it| wire::users::User { serial: it.serial, line: it.line.clone() });
    let (version, secret, has_users) = (table.version, table.secret.clone(), table.users.is_some());
    let Rotation { is_due: is_rotation_due, epoch: rotation_epoch, old_secrets } = table.rotation.clone();
    wire::Users { version, secret, has_users, users: users.collect(), is_rotation_due, rotation_epoch, old_secrets }
}

/// The table with the highest version among these.
pub fn read_users(tables: impl IntoIterator<Item = wire::Users>) -> Arc<UserTable> {
    let newest = tables.into_iter().max_by_key(|table| table.version);
    let wire::Users { version, secret, has_users, users, is_rotation_due, rotation_epoch, old_secrets } =
        newest.unwrap_or_default();
    let rotation = Rotation { is_due: is_rotation_due, epoch: rotation_epoch, old_secrets };
    let users = users.into_iter().map(|wire::users::User { serial, line }| SharedUser { serial, line });
    Arc::new(UserTable { version, secret, users: has_users.then(|| users.collect()), rotation })
}

fn parameters(Parameters { cluster_id, lease_ms }: Parameters) -> wire::Parameters {
    wire::Parameters { cluster_id, lease_ms }
}

fn read_parameters(parameters: Option<wire::Parameters>) -> Parameters {
    let wire::Parameters { cluster_id, lease_ms } = parameters.unwrap_or_default();
    Parameters { cluster_id, lease_ms }
}

pub fn read_change(change: wire::Change) -> Result<Change, Malformed> {
    use wire::change::Kind;
    if change.users.is_some() {
        return Ok(Change::Users { table: read_users(change.users) });
    }
    if let Some(wire::ConsistencyClass { prefix, bound_ms }) = change.class {
        return Ok(Change::Class { prefix, bound_ms });
    }
    if let Some(record) = change.record {
        let shards = record.shards.iter().map(|shard| Ok((read_id(&shard.node)?, read_id(&shard.id)?)));
        let shards = shards.collect::<Result<_, Malformed>>()?;
        return Ok(Change::Record { parameters: read_parameters(record.parameters), shards });
    }
    // A newer version may have more kinds, but its leader proposes none until all nodes support them.
    Ok(match change.kind.ok_or(Malformed("this version does not know the change"))? {
        Kind::Join(nodes) => read_nodes(nodes).map(|(nodes, epoch)| Change::Join { nodes, epoch })?,
        Kind::AddSlots(slots) => read_slots(slots).map(|(node, slots)| Change::AddSlots { node, slots })?,
        Kind::RemoveSlots(slots) => read_slots(slots).map(|(node, slots)| Change::RemoveSlots { node, slots })?,
        Kind::Replicate(it) => Change::Replicate { node: read_id(&it.node)?, primary: read_id(&it.primary)? },
        Kind::Describe(node) => Change::Describe { node: read_node(node)? },
        Kind::Failover(it) => Change::Failover {
            primary: read_id(&it.primary)?,
            replica: read_id(&it.replica)?,
            is_down: it.is_down,
            loss: read_loss(it.loss)?,
        },
        Kind::Health(it) => Change::Health { node: read_id(&it.node)?, is_down: it.is_down },
        Kind::Forget(id) => Change::Forget { node: read_id(&id)? },
        Kind::MoveSlots(it) => {
            let (to, slots) = read_slots(wire::change::Slots { node: it.to, slots: it.slots })?;
            Change::MoveSlots { from: read_id(&it.from)?, to, slots, session: it.session }
        }
        Kind::Arrange(nodes) => read_nodes(nodes).map(|(nodes, epoch)| Change::Arrange { nodes, epoch })?,
        Kind::Restore(state) => Change::Restore { view: Box::new(read_state(state)?.2) },
    })
}

fn loss(Loss { cause, at_ms, whole_until_ms }: Loss) -> wire::Loss {
    let is_stalled = cause == Cause::Stalled;
    let cause = match cause {
        Cause::Unknown => wire::loss::Cause::Unknown,
        Cause::Planned => wire::loss::Cause::Planned,
        Cause::Forced => wire::loss::Cause::Forced,
        Cause::Silent | Cause::Stalled => wire::loss::Cause::Silent,
        Cause::Restarted => wire::loss::Cause::Restarted,
    };
    wire::Loss { cause: cause.into(), at_ms, whole_until_ms, is_stalled }
}

fn read_loss(loss: Option<wire::Loss>) -> Result<Loss, Malformed> {
    let loss = loss.unwrap_or_default();
    let cause = wire::loss::Cause::try_from(loss.cause)
        .map_err(|_| Malformed("this version does not know the cause of a failover"))?;
    let cause = match cause {
        wire::loss::Cause::Unknown => Cause::Unknown,
        wire::loss::Cause::Planned => Cause::Planned,
        wire::loss::Cause::Forced => Cause::Forced,
        wire::loss::Cause::Silent if loss.is_stalled => Cause::Stalled,
        wire::loss::Cause::Silent => Cause::Silent,
        wire::loss::Cause::Restarted => Cause::Restarted,
    };
    Ok(Loss { cause, at_ms: loss.at_ms, whole_until_ms: loss.whole_until_ms })
}

fn past_failover(it: &Failover) -> wire::PastFailover {
    let (primary, successor) = (it.primary.to_string(), it.successor.to_string());
    wire::PastFailover { epoch: it.epoch, primary, successor, loss: Some(loss(it.loss)) }
}

fn read_past_failover(it: &wire::PastFailover) -> Result<Failover, Malformed> {
    Ok(Failover {
        epoch: it.epoch,
        primary: read_id(&it.primary)?,
        successor: read_id(&it.successor)?,
        loss: read_loss(it.loss)?,
    })
}

pub fn state(applied: Option<&LogId>, members: &StoredMembership, applied_view: &View) -> State {
    State { applied: applied.map(log_id), membership: Some(membership(members)), ..view(applied_view) }
}

/// A state that has only a view.
pub fn view(view: &View) -> State {
    let class = |(prefix, ms): (&[u8], u64)| wire::ConsistencyClass { prefix: prefix.into(), bound_ms: Some(ms) };
    State {
        classes: view.classes.iter().map(class).collect(),
        applied: None,
        membership: None,
        users: None,
        parameters: Some(parameters(view.parameters)),
        epoch: view.epoch(),
        nodes: view.nodes().iter().map(node).collect(),
        since: view.since_runs().iter().map(|(slots, epoch)| run((slots, *epoch))).collect(),
        failovers: view.failovers.recent.iter().map(past_failover).collect(),
        planned_failovers: view.failovers.planned,
        unplanned_failovers: view.failovers.unplanned,
    }
}

pub fn read_state(state: State) -> Result<(Option<LogId>, StoredMembership, View), Malformed> {
    let nodes = state.nodes.into_iter().map(read_node).collect::<Result<_, _>>()?;
    let mut view = View::new(state.epoch, nodes).map_err(|_| Malformed("the nodes contradict each other"))?;
    let since = state.since.iter().map(|run| Ok((read_run(run)?, run.epoch))).collect::<Result<Vec<_>, Malformed>>()?;
    let recent = state.failovers.iter().map(read_past_failover).collect::<Result<_, _>>()?;
    view.failovers = Failovers { recent, planned: state.planned_failovers, unplanned: state.unplanned_failovers };
    view.parameters = read_parameters(state.parameters);
    view.classes = state.classes.into_iter().map(|it| (it.prefix, it.bound_ms.unwrap_or_default())).collect();
    let members = read_membership(state.membership.unwrap_or_default())?;
    Ok((state.applied.map(read_log_id), members, view.with_since(since)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_record_is_a_change_without_effect_for_a_version_that_does_not_know_it() {
        let id = NodeId::parse(&"1".repeat(40)).expect("a valid ID");
        let record = Change::Record { parameters: Parameters { cluster_id: 7, lease_ms: 9 }, shards: vec![(id, id)] };
        assert_eq!(read_change(change(&record)).expect("it is valid"), record);
        let stripped = read_change(wire::Change { record: None, ..change(&record) }).expect("it is valid");
        assert_eq!(stripped, Change::Join { nodes: Vec::new(), epoch: 0 });
    }

    #[test]
    fn classes_survive_the_log_and_its_snapshot() {
        let class = Change::Class { prefix: b"a:".to_vec(), bound_ms: Some(0) };
        assert_eq!(read_change(change(&class)).expect("it is valid"), class);
        let with_class = View::new(0, Vec::new()).and_then(|empty| empty.apply(&class)).expect("it is valid");
        assert_eq!(read_state(view(&with_class)).expect("it is valid").2.classes.get(b"a:"), Some(0));
    }

    #[test]
    fn users_are_a_rejected_change_for_a_version_that_does_not_know_them() {
        let users = Some(vec![SharedUser { serial: 3, line: "user app on".to_owned() }]);
        let rotation = Rotation { is_due: true, epoch: 7, old_secrets: vec!["old".to_owned()] };
        let users =
            Change::Users { table: Arc::new(UserTable { version: 4, secret: "secret".to_owned(), users, rotation }) };
        assert_eq!(read_change(change(&users)).expect("it is valid"), users);
        let stripped = read_change(wire::Change { users: None, ..change(&users) }).expect("it is valid");
        assert!(View::new(0, Vec::new()).expect("it is empty").apply(&stripped).is_err());
    }
}
