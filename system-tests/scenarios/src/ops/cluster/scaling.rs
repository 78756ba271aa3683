//! Actions that change roles, or add and remove nodes.

use harness::check::{Check, Outcome};
use harness::cluster::map::Member;
use harness::process::Signal;
use rand::RngExt;

use super::layout::settle;
use super::network::NODES_MAX;
use super::run::Run;

/// Promotes a replica.
pub fn failover(run: &mut Run) -> Outcome {
    let Some(index) = run.choose(|member| member.primary.is_some()) else { return Ok(()) };
    run.command(index, &["CLUSTER", "FAILOVER"])?;
    let id = run.layout[index].id.clone();
    run.until(Check::LayoutNotReached, |run| {
        let is_promoted = run.nodes[index].members().iter().any(|it| it.id == id && it.primary.is_none());
        is_promoted.then_some(()).ok_or_else(|| "the replica was not promoted".to_owned())
    })
}

/// Attaches a replica to another primary. The cluster must then give the first primary a replica again.
pub fn move_replica(run: &mut Run) -> Outcome {
    let Some(index) = run.choose(|member| member.primary.is_some()) else { return Ok(()) };
    let old = run.layout[index].primary.clone();
    let Some(new) = run.choose(|member| !member.slots.is_empty() && Some(&member.id) != old.as_ref()) else {
        return Ok(());
    };
    run.command(index, &["CLUSTER", "REPLICATE", &run.layout[new].id.clone()])
}

/// Forgets a replica while it is stopped, and starts it again with its files.
pub fn forget_stopped_replica(run: &mut Run) -> Outcome {
    let Some(index) = run.choose(|member| member.primary.is_some()) else { return Ok(()) };
    run.note(format_args!("kill node {}", run.number(index)));
    run.nodes[index].kill();
    let (other, id) = ((index + 1) % run.nodes.len(), run.layout[index].id.clone());
    run.command(other, &["CLUSTER", "FORGET", &id])?;
    run.until(Check::LayoutNotReached, |run| {
        let is_listed = run.nodes[other].members().iter().any(|member| member.id == id);
        if is_listed { Err("the node was not forgotten".to_owned()) } else { Ok(()) }
    })?;
    run.linger(1_500);
    run.start(index)
}

/// Adds the nodes of one more shard, and rebalances. A node may be killed during the migration.
pub fn scale_out(run: &mut Run) -> Outcome {
    if run.nodes.len() + run.plan.replicas + 1 > NODES_MAX {
        return Ok(());
    }
    for _ in 0..=run.plan.replicas {
        let index = run.add_node()?;
        run.note(format_args!("start node {}", run.number(index)));
        run.start(index)?;
        run.linger(1_500);
    }
    settle(run)?;
    run.command(0, &["PINION", "REBALANCE"])?;
    if run.rng.random_bool(0.4) {
        run.linger(300);
        super::restarts::kill(run)?;
        settle(run)?;
        run.command(0, &["PINION", "REBALANCE"])?;
    }
    let shards = run.nodes.len() / (run.plan.replicas + 1);
    await_migration(run, |members| {
        members.iter().filter(|member| member.each_slot().count() >= usize::from(client::SLOT_COUNT) / shards).count()
            == shards
    })
}

/// Drains a primary, and removes it with its replicas.
pub fn scale_in(run: &mut Run) -> Outcome {
    if run.nodes.len() < run.plan.replicas + 4 {
        scale_out(run)?;
        settle(run)?;
    }
    let index = run.choose(|member| !member.slots.is_empty()).expect("the slots have an owner");
    let id = run.layout[index].id.clone();
    let shard = run.layout.iter().filter(|member| member.primary.as_ref() == Some(&id));
    let shard: Vec<String> = shard.map(|member| member.id.clone()).chain([id.clone()]).collect();
    run.command(index, &["PINION", "DRAIN", &id])?;
    await_migration(run, |members| {
        members.iter().all(|member| !shard.contains(&member.id) || member.slots.is_empty())
    })?;
    for id in &shard {
        let index = run.layout.iter().position(|member| member.id == *id).expect("it is in the layout");
        let stays = run.layout.iter().position(|member| !shard.contains(&member.id)).expect("another shard stays");
        run.command(stays, &["CLUSTER", "FORGET", id])?;
        run.terminate(index)?;
        run.nodes.remove(index);
        run.layout.remove(index);
    }
    // A spare replica has left with its shard, so too few nodes may remain.
    while run.nodes.len() < 3 {
        let index = run.add_node()?;
        run.start(index)?;
    }
    Ok(())
}

/// With automatic scaling, adds nodes, and then stops any nodes at once so that three or four stay. One of them may
/// return with its files.
pub fn auto_scale(run: &mut Run) -> Outcome {
    for _ in 0..run.rng.random_range(2..5).min(NODES_MAX - run.nodes.len()) {
        let index = run.add_node()?;
        run.start(index)?;
    }
    settle(run)?;
    set_auto_scaling(run, true)?;
    if run.rng.random_bool(0.7) {
        await_balance(run)?;
    } else {
        run.linger(4_000);
    }
    let count = run.nodes.len() - run.rng.random_range(3..5);
    let mut leaving = rand::seq::index::sample(&mut run.rng, run.nodes.len(), count).into_vec();
    leaving.sort_unstable();
    for &index in &leaving {
        run.note(format_args!("node {} leaves", run.number(index)));
        run.nodes[index].signal(Signal::TERM)?;
        run.linger(300);
    }
    leaving.iter().try_for_each(|&index| run.await_exit(index))?;
    let returning = leaving.pop_if(|_| run.rng.random_bool(0.5));
    returning.into_iter().try_for_each(|index| run.start(index))?;
    leaving.into_iter().rev().for_each(|index| drop(run.nodes.remove(index)));
    run.await_ready(run.nodes.len() - 1)?;
    set_auto_scaling(run, true)?;
    await_balance(run)?;
    set_auto_scaling(run, false)
}

fn set_auto_scaling(run: &mut Run, is_on: bool) -> Outcome {
    let (rebalance, timeout) = if is_on { ("yes", "25") } else { ("no", "0") };
    let set = ["CONFIG", "SET", "cluster-auto-rebalance", rebalance, "cluster-leave-timeout", timeout];
    let set = [&set[..], &["cluster-shrink-delay", "1"]].concat();
    run.until(Check::Unresponsive, |run| {
        run.nodes.iter().try_for_each(|node| node.text(&set).map(drop)).map_err(|error| error.to_string())
    })
}

/// Waits until there are as many shards as the nodes allow, each within 2% of its share, and nothing migrates.
fn await_balance(run: &mut Run) -> Outcome {
    run.until(Check::MigrationIncomplete, |run| {
        let (node, shards) = (&run.nodes[0], (run.nodes.len() / (run.plan.replicas + 1)).max(1));
        let share = usize::from(client::SLOT_COUNT) / shards;
        let counts: Vec<usize> = node.members().iter().map(|member| member.each_slot().count()).collect();
        let balanced = counts.iter().filter(|count| count.abs_diff(share) <= share / 49).count();
        let is_done = balanced == shards && counts.len() == run.nodes.len();
        let is_done = is_done && node.cluster_info("cluster_slots_to_move") == "0";
        is_done.then_some(()).ok_or_else(|| format!("the nodes have {counts:?} slots"))
    })
}

/// Waits for the end of a migration. One that a failover has interrupted is resumed by PINION REBALANCE.
fn await_migration(run: &mut Run, is_done: impl Fn(&[Member]) -> bool) -> Outcome {
    let mut polls = 0;
    run.until(Check::MigrationIncomplete, |run| {
        let (node, why) = (&run.nodes[0], "the slots did not move".to_owned());
        polls = if node.cluster_info("cluster_slots_to_move") == "0" { polls + 1 } else { 0 };
        if polls > 0 && polls % 50 == 0 {
            let _ = node.connect().map(|mut node| node.call(["PINION", "REBALANCE"]));
        }
        (polls > 0 && is_done(&node.members())).then_some(()).ok_or(why)
    })
}
