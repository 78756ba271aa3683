//! Planned failovers: CLUSTER FAILOVER, and rolling upgrades.

use std::io;

use harness::cluster::map::Member;
use harness::node::State;
use harness::process::Signal;

use super::bulk;
use super::outcome::Fault;
use super::run::Run;

/// Sends CLUSTER FAILOVER to a replica.
pub fn hand_over(run: &mut Run<'_>, fault: &mut Fault) -> io::Result<()> {
    let replica = run.member(|member| member.primary.is_some())?;
    let primary = run.member(|member| replica.primary.as_ref() == Some(&member.id))?;
    let at = run.nodes.at(replica.address)?;
    measure(run, &primary, fault, |run| run.nodes.call(at, &["CLUSTER", "FAILOVER"]).map(drop))
}

/// Restarts the nodes one by one with the other server binary, waiting for the cluster to be healthy after each.
pub fn upgrade(run: &mut Run<'_>, fault: &mut Fault) -> io::Result<()> {
    run.nodes.launch.servers.swap(0, 1);
    for at in 0..run.nodes.count {
        let address = run.nodes.all[at].address;
        let member = run.member(|member| member.address == address)?;
        if member.primary.is_none() {
            measure(run, &member, fault, |run| stop(run, at))?;
            // Check for lost writes now. Once the old primary is back, the slots may return to it, and its data could
            // hide writes that its successor lost.
            bulk::read_all(run)?;
            run.traffic.shared().pulse.forget_gaps();
        } else {
            fault.replicas.push(address.port());
            stop(run, at)?;
        }
        run.nodes.start_one(at)?;
        run.await_healthy()?;
        run.take_gaps(&[], fault)?;
    }
    Ok(())
}

/// Sends SIGTERM to a node, and waits until it has exited.
pub fn stop(run: &mut Run<'_>, at: usize) -> io::Result<()> {
    run.nodes.all[at].signal(Signal::TERM)?;
    let trouble = format!("{} did not exit on SIGTERM", run.nodes.all[at].address);
    run.until(&trouble, |run| Ok(run.nodes.all[at].state() == State::Stopped))
}

/// Calls `begin` to start a handover from `primary`, and measures how long writes to its slots pause.
fn measure(
    run: &mut Run<'_>,
    primary: &Member,
    fault: &mut Fault,
    begin: impl FnOnce(&mut Run<'_>) -> io::Result<()>,
) -> io::Result<()> {
    let shards = run.shards_of(primary.each_slot());
    run.traffic.shared().watched.clone_from(&shards);
    // Clients of watched shards write more often, but only from their next write on, so wait for that.
    run.await_writes()?;
    run.await_writes()?;
    run.traffic.shared().pulse.forget_gaps();
    begin(run)?;
    fault.masters.push(primary.address.port());
    fault.successors.push(run.await_successor(primary)?.port());
    let pause_s = run.take_gaps(&shards, fault)?;
    fault.handovers_s.push(pause_s);
    run.traffic.shared().watched.clear();
    Ok(())
}
