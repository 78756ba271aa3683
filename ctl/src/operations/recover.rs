//! `cluster recover`: forms a new majority after the old one was lost for good.
//!
//! It is refused if any node that answers has a majority. Whether the silent nodes are stopped or merely cut off, only
//! the operator can know.

use cluster::{Deadline, Node, NodeId};
use status::text::plural;

use super::Outcome;
use super::layout::{Layout, address, label, short, slots};
use super::plan::Plan;
use super::session::{CHANGE_TIMEOUT, Poll, Session};
use crate::failure::{Failure, Kind};
use crate::survey;

/// How long nodes may still report a majority that has just been lost.
const LEASE_TIMEOUT: Deadline = Deadline::new(4000, 200);
/// How long the new leader may take to mark the lost nodes down and to promote their replicas.
const PROMOTION_TIMEOUT: Deadline = Deadline::new(10_000, 800);

pub fn run(session: &mut Session<'_>) -> Result<Outcome, Failure> {
    session.wait(session.within(LEASE_TIMEOUT), |session| {
        let Census { leased, silent, .. } = census(session)?;
        let is_clear = leased.is_empty() || silent.is_empty();
        Ok(if is_clear { Poll::Ready } else { Poll::Pending("Checking whether the majority lasts".to_owned()) })
    })?;
    if !session.agree(plan)? {
        return Ok(Outcome::Planned);
    }
    session.change(&["PINION", "RECOVER"])?;
    let mut lost = Vec::new();
    let has_majority = session.wait(session.within(CHANGE_TIMEOUT), |session| {
        let Census { leased, waiting, silent } = census(session)?;
        lost = silent;
        let line = format!("{} of {} have a majority", leased.len(), plural((leased.len() + waiting) as u64, "node"));
        Ok(if waiting == 0 { Poll::Ready } else { Poll::Pending(line) })
    })?;
    if !has_majority {
        let (entry, seconds) = (&session.entry.address, session.within(CHANGE_TIMEOUT).as_secs());
        let problem = format!("not all remaining nodes have a majority after {seconds} s");
        return Err(Kind::Failed.because(format!("{problem}; the log of {entry} says why")));
    }
    session.wait(session.within(PROMOTION_TIMEOUT), |session| {
        let is_pending =
            |node: &&Node| !node.is_down || !node.slots.is_empty() && successor(&session.layout, node, &lost).is_some();
        let pending = lost.iter().filter_map(|id| session.layout.view.node(*id)).find(is_pending);
        Ok(pending.map_or(Poll::Ready, |node| Poll::Pending(format!("Waiting until {} is replaced", address(node)))))
    })?;
    let done = "the cluster has a majority again.".to_owned();
    Ok(Outcome::Done([done].into_iter().chain(remedies(&session.layout, &lost)).collect()))
}

/// What to do about the slots of lost primaries. A lost replica may not be marked down yet.
fn remedies(layout: &Layout, lost: &[NodeId]) -> Vec<String> {
    let remedy = |node: &Node| {
        let command = match successor(layout, node, lost) {
            Some(replica) => format!("failover {} --force", short(replica)),
            None => format!("replace {0} NEW, or pinion-ctl cluster drain {0} --forget", short(node)),
        };
        format!("Not served: {} of {}. Run pinion-ctl cluster {command}", plural(slots(node), "slot"), address(node))
    };
    layout.view.nodes().iter().filter(|node| lost.contains(&node.id) && !node.slots.is_empty()).map(remedy).collect()
}

/// The nodes by their answers.
struct Census {
    /// The addresses of those with a majority.
    leased: Vec<String>,
    /// The number of those without.
    waiting: usize,
    silent: Vec<NodeId>,
}

fn census(session: &Session<'_>) -> Result<Census, Failure> {
    let mut census = Census { leased: Vec::new(), waiting: 0, silent: Vec::new() };
    for answer in survey::cluster(session.entry, survey::one(session.entry)?) {
        match answer.report {
            Ok(report) if report.status.cluster.as_ref().is_some_and(|it| it.has_lease) => {
                census.leased.push(answer.address);
            }
            Ok(_) => census.waiting += 1,
            Err(failure) if failure.kind == Kind::Unreachable => census.silent.extend(NodeId::parse(&answer.id)),
            Err(failure) => return Err(failure),
        }
    }
    Ok(census)
}

fn plan(session: &mut Session<'_>) -> Result<Plan, Failure> {
    let Census { leased, waiting, silent } = census(session)?;
    if let Some(node) = leased.first() {
        let problem = format!("{node} has a majority, so there is nothing to recover");
        return Err(Kind::Refused.because(format!("{problem}; run pinion-ctl doctor")));
    }
    let lost: Vec<&Node> = session.layout.view.nodes().iter().filter(|node| silent.contains(&node.id)).collect();
    let (entry, remaining) = (&session.entry.address, plural(waiting as u64, "remaining node"));
    let mut plan = Plan::default();
    plan.steps.push(format!("Start a new Raft log on {entry}, from the newest state of the {remaining}."));
    plan.warnings.push(match lost.iter().map(|node| label(node)).reduce(|list, next| list + ", " + &next) {
        Some(list) => format!(
            "Make sure that these nodes are stopped, or that no client reaches them: {list}. If they are only cut off, \
             two clusters serve the same slots, and their writes are lost."
        ),
        None => "Every node answers, so none is lost. Check the network between their cluster ports first.".to_owned(),
    });
    for node in lost.into_iter().filter(|node| !node.slots.is_empty()) {
        let (name, owned) = (address(node), plural(slots(node), "slot"));
        match successor(&session.layout, node, &silent) {
            Some(_) => plan.steps.push(format!("Wait until a replica takes over the {owned} of {name}.")),
            None => plan.warnings.push(format!("{name} has no replica left. Its {owned} stay unserved for now.")),
        }
    }
    Ok(plan)
}

/// A replica of a primary that is not lost.
fn successor<'s>(layout: &'s Layout, primary: &Node, lost: &[NodeId]) -> Option<&'s Node> {
    layout.view.replicas_of(primary.id).find(|replica| !lost.contains(&replica.id))
}

#[cfg(test)]
mod tests {
    use super::super::layout::tests::layout;
    use super::*;

    #[test]
    fn a_lost_replica_is_not_proposed_for_promotion() {
        let layout = layout(&["aaa a:1 master,fail - 0-9", "bbb b:1 slave aaa", "ccc c:1 slave aaa"]);
        let ids = ["aaa", "bbb", "ccc"].map(|name| layout.find(name).unwrap().id);
        assert!(remedies(&layout, &ids[..2])[0].ends_with("failover ccc00000 --force"));
        assert!(remedies(&layout, &ids)[0].contains("replace aaa00000 NEW"));
    }
}
