//! Actions that slow down or cut off nodes which keep running.

use std::thread::sleep;
use std::time::{Duration, Instant};

use harness::check::Outcome;
use harness::process::{Log, Process, Signal};
use harness::program::on_path;
use harness::program::tied;

use super::layout::settle;
use super::network::Fault;
use super::restarts::restart_with_timeout;
use super::run::{Run, TIMEOUT_MS};

/// The `cluster-node-timeout` of the nodes that have not had the change yet.
const LONG_TIMEOUT_MS: u64 = 4_000;

pub(super) fn inject(run: &mut Run, index: usize, what: &str, fault: Fault) -> Outcome {
    run.note(format_args!("node {} {what}", run.number(index)));
    let node = &run.nodes[index];
    Ok(run.network.inject(node.place, node.pid().unwrap_or_default(), fault)?)
}

pub(super) fn repair(run: &mut Run) -> Outcome {
    run.note("the network is repaired");
    Ok(run.network.repair()?)
}

/// Cuts a node off from the others, but not from its clients.
pub fn cut(run: &mut Run) -> Outcome {
    let index = run.choose_target();
    inject(run, index, "is cut off", Fault::Isolated)?;
    run.linger(8_000);
    repair(run)
}

/// Lowers the timeout on all nodes but the Raft leader, which is a primary, and then cuts that one off.
pub fn cut_after_timeout_change(run: &mut Run) -> Outcome {
    let all = 0..run.nodes.len();
    all.clone().try_for_each(|index| restart_with_timeout(run, index, LONG_TIMEOUT_MS))?;
    settle(run)?;
    let leader = run.leader();
    if run.layout[leader].primary.is_some() {
        run.command(leader, &["CLUSTER", "FAILOVER"])?;
    }
    all.filter(|index| *index != leader).try_for_each(|index| restart_with_timeout(run, index, TIMEOUT_MS))?;
    inject(run, leader, "is cut off", Fault::Isolated)?;
    run.await_served(Instant::now() + run.lease_max())?;
    repair(run)?;
    settle(run)?;
    restart_with_timeout(run, leader, TIMEOUT_MS)
}

/// Breaks the link from a primary to the Raft leader. All slots must be served meanwhile.
pub fn broken_link(run: &mut Run) -> Outcome {
    let leader = run.leader();
    let (id, place) = (run.layout[leader].id.clone(), run.nodes[leader].place);
    let Some(index) = run.choose(|member| !member.slots.is_empty() && member.id != id) else { return Ok(()) };
    inject(run, index, &format!("cannot reach the leader, node {}", place.node), Fault::CannotReach(place))?;
    run.await_served(Instant::now() + run.lease_max() * 2)?;
    repair(run)
}

/// Drops a quarter of a node's packets.
pub fn packet_loss(run: &mut Run) -> Outcome {
    let index = run.choose_target();
    inject(run, index, "loses packets", Fault::Lossy)?;
    sleep(Duration::from_secs(2));
    run.linger(4_000);
    repair(run)
}

/// Freezes a node.
pub fn pause(run: &mut Run) -> Outcome {
    let index = run.choose_target();
    run.note(format_args!("node {} is paused", run.number(index)));
    run.nodes[index].signal(Signal::STOP)?;
    run.linger(4_000);
    Ok(run.nodes[index].signal(Signal::CONT)?)
}

/// Makes every disk sync take half a second, and kills the Raft leader. All slots must be served again meanwhile.
pub fn slow_syncs(run: &mut Run) -> Outcome {
    let (Some(strace), leader) = (on_path("strace"), run.leader()) else { return Ok(()) };
    run.note(format_args!("syncs take 500 ms, and the leader, node {}, is killed", run.number(leader)));
    // Each delays a node's system calls until it is dropped.
    let mut tracers = Vec::new();
    for (_, node) in run.nodes.iter().enumerate().filter(|(index, _)| *index != leader) {
        let mut command = tied(&strace);
        command.args(["-f", "-qq", "-e", "trace=fdatasync,fsync", "-e", "inject=fdatasync,fsync:delay_exit=500000"]);
        command.args(["-p", &node.pid().unwrap_or_default().to_string()]);
        tracers.push(Process::spawn(&mut command, Log::Temporary)?);
    }
    sleep(Duration::from_secs(1));
    run.nodes[leader].kill();
    run.await_served(Instant::now() + run.lease_max())?;
    drop(tracers);
    run.start(leader)
}
