//! Adds or removes a primary with its replicas, and rebalances the slots while clients write.
//!
//! ```text
//!   PINION NODES --weight=0 for a primary that leaves--> PLAN-NODES --> SET-NODES --> poll until all maps are the plan
//! ```
//!
//! Absent on purpose: resending a plan. A plan that the cluster accepts but does not finish fails the run.

use std::io;
use std::net::SocketAddr;

use harness::cluster::map::{self, Member};
use harness::cluster::setup;
use harness::cluster::shards::SLOT_COUNT;
use harness::node::Node;
use harness::query::Query;

use super::handover;
use super::outcome::{Fault, Rebalance, seconds};
use super::run::Run;

/// Adds a group of nodes, and gives its primary its share.
pub fn grow(run: &mut Run<'_>, fault: &mut Fault) -> io::Result<()> {
    let new = run.nodes.count..run.nodes.count + run.nodes.launch.group_size;
    new.clone().try_for_each(|at| run.nodes.start_one(at))?;
    run.nodes.count = new.end;
    setup::join(run, new.clone())?;
    run.until("a new replica is not online", |run| {
        Ok(new.clone().all(|at| run.nodes.replication_problem(at).is_none()))
    })?;
    fault.masters.push(run.nodes.all[new.start].address.port());
    fault.replicas.extend(run.nodes.all[new].iter().skip(1).map(|node| node.address.port()));
    rebalance(run, None, fault)
}

/// Drains the primary of the last group. Then each of its nodes is forgotten and stopped.
pub fn shrink(run: &mut Run<'_>, fault: &mut Fault) -> io::Result<()> {
    let last = run.nodes.count - run.nodes.launch.group_size..run.nodes.count;
    let group: Vec<SocketAddr> = run.nodes.all[last.clone()].iter().map(|node| node.address).collect();
    let primary = run.member(|member| member.primary.is_none() && group.contains(&member.address))?;
    fault.masters.push(primary.address.port());
    fault.replicas.extend(group.iter().filter(|node| **node != primary.address).map(SocketAddr::port));
    rebalance(run, Some(&primary), fault)?;
    for at in last.rev() {
        let id = run.nodes.call(at, &["CLUSTER", "MYID"])?;
        run.nodes.count = at;
        run.until("a node is not forgotten", |run| {
            Ok(run.nodes.call(0, &["CLUSTER", "FORGET", &id]).is_ok() && run.nodes.know_each_other())
        })?;
        run.await_voters()?;
        handover::stop(run, at)?;
        run.nodes.all[at].remove_files()?;
    }
    run.take_gaps(&[], fault).map(drop)
}

fn rebalance(run: &mut Run<'_>, drained: Option<&Member>, fault: &mut Fault) -> io::Result<()> {
    run.take_gaps(&[], fault)?;
    let (mut began, mut plan, counts_before) = (0, Vec::new(), key_counts(run)?);
    run.until("the cluster accepts no plan", |run| {
        let text = make_plan(run, drained)?;
        plan = map::parse(&text).ok_or_else(|| io::Error::other(format!("invalid plan: {text}")))?;
        // A primary gains no slots while it is flagged as failing, which a busy host can cause for a moment.
        let stays = |member: &&Member| member.primary.is_none() && drained.is_none_or(|it| it.id != member.id);
        if plan.iter().filter(stays).any(|primary| primary.slots.is_empty()) {
            return Ok(false);
        }
        began = run.traffic.clock.now();
        run.traffic.shared().redirects.clear();
        match run.nodes.call(0, &["PINION", "SET-NODES", &text]) {
            Err(error) if error.to_string().contains("the plan is for epoch") => Ok(false),
            answer => answer.map(|_| true),
        }
    })?;
    let (shards, term_count) = (run.shards_of(slots_to_move(run, &plan).into_iter()), run.history.term_count());
    // The time limit is for each move, not for the whole plan.
    while !is_followed(run, &plan) {
        let (left, count) = (slots_to_move(run, &plan).len(), run.history.term_count());
        run.until(&format!("{left} slots of the plan have not moved"), |run| {
            Ok(run.history.term_count() > count || is_followed(run, &plan))
        })?;
    }
    let took_s = seconds(run.traffic.clock.now() - began);
    run.take_gaps(&shards, fault)?;
    let shares: Vec<usize> = plan.iter().map(|member| member.each_slot().count()).filter(|share| *share > 0).collect();
    let is_primary = |address| plan.iter().any(|member| member.address == address && member.primary.is_none());
    let counts = run.nodes.all.iter().zip(counts_before).zip(key_counts(run)?);
    let gains = counts.filter(|((node, _), _)| is_primary(node.address));
    let keys_moved = gains.map(|((_, before), after)| after.saturating_sub(before)).sum();
    fault.rebalance = Some(Rebalance {
        master_count: shares.len(),
        took_s,
        slots_moved: run.history.term_count() - term_count,
        slots_moved_min: drained.map_or(SLOT_COUNT / (run.nodes.count / run.nodes.launch.group_size), |drained| {
            drained.each_slot().count()
        }),
        keys_moved,
        imbalance: shares.iter().max().zip(shares.iter().min()).map_or(0, |(most, least)| most - least),
        pauses_s: run.traffic.shared().redirects.drain(..).map(seconds).collect(),
    });
    Ok(())
}

/// The number of keys on each node.
fn key_counts(run: &Run<'_>) -> io::Result<Vec<u64>> {
    let count = |node: &Node| node.connect()?.query(&["DBSIZE"], |reply| reply.as_integer()?.try_into().ok());
    run.nodes.all[..run.nodes.count].iter().map(count).collect()
}

fn make_plan(run: &mut Run<'_>, drained: Option<&Member>) -> io::Result<String> {
    let mut text = run.nodes.call(0, &["PINION", "NODES"])?;
    if let Some(drained) = drained {
        text = with_weight_zero(&text, &drained.id);
    }
    run.nodes.call(0, &["PINION", "PLAN-NODES", &text])
}

fn slots_to_move(run: &Run<'_>, plan: &[Member]) -> Vec<u16> {
    plan.iter()
        .flat_map(|member| member.each_slot().filter(|slot| run.history.primary(*slot) != Some(member.address)))
        .collect()
}

/// True if the slot map of every node equals the plan.
fn is_followed(run: &Run<'_>, plan: &[Member]) -> bool {
    let is_planned =
        |member: &Member| plan.iter().any(|planned| planned.id == member.id && planned.slots == member.slots);
    run.maps.iter().all(|map| map.as_ref().is_some_and(|map| map.iter().all(is_planned)))
}

/// Sets `weight=0` for one node in the output of PINION NODES.
fn with_weight_zero(text: &str, id: &str) -> String {
    let line = |line: &str| match line.splitn(3, ' ').collect::<Vec<&str>>()[..] {
        [first, address, rest] if first == id => {
            let mut parts: Vec<&str> = address.split(',').filter(|part| !part.starts_with("weight=")).collect();
            // The hostname is the second field, even if it is empty.
            parts.resize(parts.len().max(2), "");
            format!("{id} {},weight=0 {rest}\n", parts.join(","))
        }
        _ => format!("{line}\n"),
    };
    text.lines().map(line).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_drained_node_keeps_its_name_and_zone() {
        for (before, after) in
            [("", ",,weight=0"), (",host", ",host,weight=0"), (",,weight=4,zone=z", ",,zone=z,weight=0")]
        {
            let text = |names: &str| format!("a :1@2{names} master -\nb :3@4 slave a\nvars currentEpoch 7\n");
            assert_eq!(with_weight_zero(&text(before), "a"), text(after));
        }
    }
}
