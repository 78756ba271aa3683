//! Forms a cluster from independent nodes, with the commands that an operator would use.
//!
//! ```text
//!   each primary: CLUSTER ADDSLOTSRANGE --> all but the first: CLUSTER MEET --> each replica: CLUSTER REPLICATE
//! ```

use std::io;
use std::ops::Range;

use super::Nodes;
use super::shards::slots_of;
use crate::proxy;
use crate::query::is_listening;
use crate::timer::Timer;

/// A cluster, and what its owner does while it waits.
pub trait Operator {
    /// The nodes.
    fn nodes(&mut self) -> &mut Nodes;

    /// Polls until `is_done`. Fails with `trouble` on timeout, and at once if a node exits.
    fn wait(&mut self, trouble: &str, is_done: impl FnMut(&mut Nodes) -> bool) -> io::Result<()>;
}

/// An owner that has nothing else to do.
impl Operator for (&mut Nodes, &Timer<'_>) {
    fn nodes(&mut self) -> &mut Nodes {
        self.0
    }

    fn wait(&mut self, trouble: &str, mut is_done: impl FnMut(&mut Nodes) -> bool) -> io::Result<()> {
        let is_in_time = self.1.within(crate::timer::TIMEOUT, || match self.0.end() {
            Some(end) => Err(io::Error::other(format!("a node did not start: {end}"))),
            None => Ok(is_done(self.0)),
        })?;
        is_in_time.then_some(()).ok_or_else(|| io::Error::new(io::ErrorKind::TimedOut, trouble))
    }
}

/// Forms the cluster. The first node of each group becomes its primary, and the first `shard_count` get the slots.
pub fn form(operator: &mut impl Operator, shard_count: usize) -> io::Result<()> {
    let (count, group_size) = (operator.nodes().count, operator.nodes().launch.group_size);
    await_listening(operator, 0..count)?;
    let primaries = (0..count).step_by(group_size).take(shard_count);
    for (shard, at) in primaries.clone().enumerate() {
        let (first, last) = slots_of(shard, shard_count);
        operator.nodes().call(at, &["CLUSTER", "ADDSLOTSRANGE", &first.to_string(), &last.to_string()])?;
    }
    for at in primaries {
        // Wait until the slots are assigned: the command replies before that, and a node brings into the cluster only
        // the slots that it has when it joins.
        operator.wait("a primary has no slots", |nodes| nodes.own_line(at).is_some_and(|own| !own.slots.is_empty()))?;
    }
    join(operator, 1..count)
}

/// Joins started nodes to the first node's cluster. Replicas replicate the first node of their group.
pub fn join(operator: &mut impl Operator, new: Range<usize>) -> io::Result<()> {
    await_listening(operator, new.clone())?;
    let nodes = operator.nodes();
    let (first, group_size) = (nodes.all[0].address, nodes.launch.group_size);
    let host = if nodes.launch.is_proxied { proxy::address_of(0).to_string() } else { first.ip().to_string() };
    let port = first.port().to_string();
    for at in new.clone() {
        operator.wait("a node cannot join", |nodes| nodes.call(at, &["CLUSTER", "MEET", &host, &port]).is_ok())?;
    }
    operator.wait("the nodes do not know each other", Nodes::know_each_other)?;
    for at in new.filter(|at| at % group_size > 0) {
        let primary = operator.nodes().call(at - at % group_size, &["CLUSTER", "MYID"])?;
        operator.wait("a node cannot become a replica", |nodes| {
            // Check the node's role instead of the reply: the command fails until the node knows the primary, and also
            // once it is a replica.
            let _ = nodes.call(at, &["CLUSTER", "REPLICATE", &primary]);
            nodes.own_line(at).is_some_and(|own| own.primary.is_some())
        })?;
    }
    Ok(())
}

/// Waits until these nodes accept connections.
pub fn await_listening(operator: &mut impl Operator, mut range: Range<usize>) -> io::Result<()> {
    range.try_for_each(|at| operator.wait("a node does not listen", |nodes| is_listening(nodes.all[at].address)))
}
