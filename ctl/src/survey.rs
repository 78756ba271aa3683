//! Asks servers for their status, in parallel.
//!
//! Invariant: a survey takes at most the timeout. The thread of a server that is slower, be it in resolving its name,
//! connecting or replying, is left behind.

use std::sync::mpsc;
use std::thread;
use std::time::Instant;

use status::Node;

use crate::address::DEFAULT_PORT;
use crate::failure::Failure;
use crate::link::{Link, Report, timed_out};
use crate::target::Target;

/// What one node of a cluster has said.
pub struct Answer {
    pub id: String,
    /// Its address, as the cluster knows it.
    pub address: String,
    pub report: Result<Report, Failure>,
}

pub fn one(target: &Target) -> Result<Report, Failure> {
    all(std::slice::from_ref(target)).pop().expect("each target has a result")
}

/// Asks the other nodes that `first`, the report of `target`, lists. Its own answer comes first.
pub fn cluster(target: &Target, first: Report) -> Vec<Answer> {
    let cluster = first.status.cluster.clone().unwrap_or_default();
    let target = target.clone().in_cluster(&cluster);
    let (own, others): (Vec<Node>, Vec<Node>) = cluster.nodes.into_iter().partition(|node| node.id == cluster.myself);
    // A node that has met no other does not know its address.
    let address = own.into_iter().map(|node| node.address).find(|address| !address.starts_with(':'));
    let address = address.unwrap_or_else(|| target.address.to_string());
    let targets = others.iter().map(|node| target_of(&target, node));
    let reports = all(&targets.collect::<Vec<_>>());
    let answers = others.into_iter().zip(reports).map(|(it, report)| Answer { id: it.id, address: it.address, report });
    [Answer { id: cluster.myself, address, report: Ok(first) }].into_iter().chain(answers).collect()
}

/// How to reach a node, with the login of `target`.
pub fn target_of(target: &Target, node: &Node) -> Target {
    let (host, port) = node.address.rsplit_once(':').unwrap_or((&node.address, ""));
    target.node(host, port.parse().unwrap_or(DEFAULT_PORT), node.tls_port)
}

fn all(targets: &[Target]) -> Vec<Result<Report, Failure>> {
    let deadline = Instant::now() + targets.iter().map(|target| target.timeout).max().unwrap_or_default();
    let (sender, replies) = mpsc::channel();
    for (index, target) in targets.iter().cloned().enumerate() {
        let sender = sender.clone();
        thread::spawn(move || _ = sender.send((index, Link::open(&target).and_then(|mut link| link.report()))));
    }
    drop(sender);
    let mut results: Vec<_> = targets.iter().map(|target| Err(timed_out(target))).collect();
    while let Ok((index, result)) = replies.recv_timeout(deadline.saturating_duration_since(Instant::now())) {
        results[index] = result;
    }
    results
}
