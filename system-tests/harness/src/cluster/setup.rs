//! Forms a cluster from independent nodes, with the commands that an operator would use.
//!
//! ```text
//!   each primary: CLUSTER ADDSLOTSRANGE --> all but the first: CLUSTER MEET --> each replica: CLUSTER REPLICATE
//! ```

use std::io;
use std::ops::Range;

use super::proxy;
use super::run::Run;
use super::shards::slots_of;

/// Forms the cluster. The first node of each group becomes its primary.
pub fn form_cluster(run: &mut Run<'_>) -> io::Result<()> {
    let (count, shard_count) = (run.nodes.count, run.traffic.shard_count);
    await_listening(run, 0..count)?;
    let masters = (0..count).step_by(run.nodes.launch.group_size);
    for (shard, at) in masters.clone().enumerate() {
        let (first, last) = slots_of(shard, shard_count);
        run.nodes.call(at, &["CLUSTER", "ADDSLOTSRANGE", &first.to_string(), &last.to_string()])?;
    }
    for at in masters {
        // Wait until the slots are assigned: the command replies before that, and a node brings into the cluster only
        // the slots that it has when it joins.
        run.until("a primary has no slots", |run| Ok(run.nodes.own_line(at).is_some_and(|own| !own.slots.is_empty())))?;
    }
    join(run, 1..count)?;
    run.await_healthy()
}

/// Joins started nodes to the first node's cluster. Replicas replicate the first node of their group.
pub fn join(run: &mut Run<'_>, new: Range<usize>) -> io::Result<()> {
    await_listening(run, new.clone())?;
    let (first, group_size) = (run.nodes.all[0].address, run.nodes.launch.group_size);
    let host = if run.nodes.launch.is_proxied { proxy::address_of(0).to_string() } else { first.ip().to_string() };
    let port = first.port().to_string();
    for at in new.clone() {
        run.until("a node cannot join", |run| Ok(run.nodes.call(at, &["CLUSTER", "MEET", &host, &port]).is_ok()))?;
    }
    run.until("the nodes do not know each other", |run| Ok(run.nodes.know_each_other()))?;
    for at in new.filter(|at| at % group_size > 0) {
        let primary = run.nodes.call(at - at % group_size, &["CLUSTER", "MYID"])?;
        run.until("a node cannot become a replica", |run| {
            // Check the node's role instead of the reply: the command fails until the node knows the primary, and also
            // once it is a replica.
            let _ = run.nodes.call(at, &["CLUSTER", "REPLICATE", &primary]);
            Ok(run.nodes.own_line(at).is_some_and(|own| own.primary.is_some()))
        })?;
    }
    Ok(())
}

fn await_listening(run: &mut Run<'_>, mut nodes: Range<usize>) -> io::Result<()> {
    nodes.try_for_each(|at| run.until("a node does not listen", |run| run.nodes.all[at].is_ready()))
}
