//! `cluster replace`: a node without slots takes the role of another, which then leaves the cluster.
//!
//! Invariant: the old node is removed last, so a failure at any step leaves the shard with no fewer copies than before.

use cluster::{Node, NodeId};
use status::text::plural;

use super::layout::{Layout, address, label, short, slots};
use super::plan::Plan;
use super::session::Session;
use super::slots::stop_advice;
use super::{Outcome, failover};
use crate::failure::{Failure, Kind};

pub fn run(session: &mut Session<'_>, old: &str, new: &str) -> Result<Outcome, Failure> {
    let (old, new) = (session.layout.find(old)?.id, session.layout.find(new)?.id);
    session.await_verdict_on_shard(old)?;
    session.await_verdict_on(new)?;
    let make = |session: &mut Session<'_>| {
        plan(&session.layout, old, new, session.cluster.wanted_replicas, &|id| session.has_data(id))
    };
    if !session.agree(make)? {
        return Ok(Outcome::Planned);
    }
    let mut losses = Vec::new();
    let (old, new) = (session.layout.node(old)?.clone(), session.layout.node(new)?.clone());
    let (name, primary) = (address(&new), session.layout.node(old.primary.unwrap_or(old.id))?.clone());
    if primary.id != new.id && new.primary != Some(primary.id) {
        session.change_on(new.id, &["CLUSTER", "REPLICATE", &primary.id.to_string()])?;
        let is_replica = |layout: &Layout| layout.view.node(new.id).is_some_and(|it| it.primary == Some(primary.id));
        session.await_change(&format!("{name} replicates {}", address(&primary)), is_replica)?;
    }
    if primary.id != new.id && !primary.is_down {
        losses = failover::await_sync(session, new.id, primary.id, session.consent.wait)?;
        session.output.say(&format!("{name} has the data of {}.", address(&primary)));
    }
    if old.primary.is_none() {
        if old.weight != new.weight {
            set_weight(session, &new, old.weight)?;
        }
        failover::promote(session, new.id, old.is_down)?;
        session.output.say(&format!("{name} is the primary."));
    }
    let removed = [old];
    session.forget(&removed)?;
    let done = format!("{name} has replaced {}.", address(&removed[0]));
    Ok(Outcome::done([done].into_iter().chain(stop_advice(&removed)).collect(), losses))
}

/// A failover does not pass the weight on, and the next rebalancing would move slots because of that.
fn set_weight(session: &mut Session<'_>, node: &Node, weight: u64) -> Result<(), Failure> {
    session.change(&["PINION", "SET-NODES", &session.layout.text_with_weight(node.id, weight)])?;
    let is_set = |layout: &Layout| layout.view.node(node.id).is_some_and(|node| node.weight == weight);
    session.await_change(&format!("{} has the weight {weight}", address(node)), is_set)
}

fn plan(
    layout: &Layout,
    old: NodeId,
    new: NodeId,
    wanted_replicas: u64,
    has_data: &dyn Fn(NodeId) -> bool,
) -> Result<Plan, Failure> {
    let (old, new) = (layout.node(old)?, layout.node(new)?);
    let primary = layout.node(old.primary.unwrap_or(old.id))?;
    if let Some(why) = obstacle(layout, old, new, has_data) {
        return Err(Kind::Refused.because(why));
    }
    let (mut plan, name, owned) = (Plan::default(), address(new), plural(slots(old), "slot"));
    if let Some(left) = new.primary.filter(|left| *left != primary.id).and_then(|left| layout.view.node(left)) {
        let staying = layout.live_replicas(left.id).count() as u64 - 1;
        if !left.slots.is_empty() && staying < wanted_replicas.max(1) {
            let (left, staying) = (address(left), plural(staying, "live replica"));
            plan.warnings.push(format!("{name} stops replicating {left}, which is left with {staying}."));
        }
    }
    if new.primary.unwrap_or(new.id) == primary.id && !old.is_down && !primary.slots.is_empty() {
        let staying = (layout.live_replicas(primary.id).count() as u64).saturating_sub(1);
        if staying < wanted_replicas.max(1) {
            let staying = plural(staying, "live replica");
            plan.warnings.push(format!("{name} is already in this shard, which is left with {staying}."));
        }
    }
    if primary.is_down {
        plan.abandons_data = true;
        plan.steps.push(format!("Give the {owned} of {} to {}, without their keys.", address(old), label(new)));
        let loss = format!("{} is down, and no replica has its data. ALL KEYS in its {owned} ARE LOST.", address(old));
        plan.warnings.push(format!("{loss} To keep them, start it instead."));
    } else if primary.id != new.id {
        plan.steps.push(format!("Make {} a replica of {}, and wait for its sync.", label(new), label(primary)));
        plan.steps.extend(old.primary.is_none().then(|| format!("Fail over to {name}, without losing a write.")));
    }
    plan.steps.push(format!("Remove {} from the cluster.", label(old)));
    Ok(plan)
}

/// Why `new` cannot replace `old`.
fn obstacle(layout: &Layout, old: &Node, new: &Node, has_data: &dyn Fn(NodeId) -> bool) -> Option<String> {
    let (old_name, name) = (address(old), address(new));
    let dead_primary = |node: &Node| layout.view.node(node.primary?).filter(|it| it.is_down && !it.slots.is_empty());
    let successor = layout.live_replicas(old.id).find(|replica| old.is_down && has_data(replica.id));
    // After an interruption, the old node may already be a replica of the new one.
    let is_promoted = old.primary == Some(new.id);
    Some(if old.id == new.id {
        format!("{name} cannot replace itself; name the old node, and then the new one")
    } else if new.is_down {
        format!("{name} is down; start it first")
    } else if !is_promoted && !new.slots.is_empty() {
        format!("{name} has slots; name the old node, and then one that has joined and has none")
    } else if !is_promoted && layout.view.replicas_of(new.id).next().is_some() {
        format!("{name} has replicas; name one of them instead")
    } else if old.primary.is_none() && old.slots.is_empty() {
        format!("{old_name} has no role to take over; remove it with pinion-ctl cluster drain {} --forget", short(old))
    } else if let Some(successor) = successor {
        let command = format!("pinion-ctl cluster failover {} --force", short(successor));
        format!("{old_name} is down, and {} has its data; promote that first: {command}", address(successor))
    } else {
        let dead = dead_primary(old).or(dead_primary(new).filter(|dead| dead.id != old.id))?;
        format!("the primary {} is down; start, replace or drain it first", label(dead))
    })
}

#[cfg(test)]
mod tests {
    use super::super::layout::tests::layout;
    use super::*;

    const LIVE: &str = "aaa a:1 master - 0-9";
    const DEAD: &str = "aaa a:1 master,fail - 0-9";
    const EMPTY: &str = "bbb b:1 master -";
    const OTHER: &str = "ccc c:1 master - 10-19";

    /// The first word of each step of replacing `aaa` with `bbb` and the warnings, or the refusal.
    fn outline(lines: &[&str]) -> String {
        let layout = layout(lines);
        let [old, new] = ["aaa", "bbb"].map(|name| layout.find(name).unwrap().id);
        plan(&layout, old, new, 1, &|_| true).map_or_else(
            |failure| failure.message,
            |plan| {
                assert_eq!(plan.abandons_data, plan.warnings.iter().any(|warning| warning.contains("LOST")));
                let verbs: Vec<_> = plan.steps.iter().filter_map(|step| step.split(' ').next()).collect();
                format!("{}; {}", verbs.join(" "), plan.warnings.join(" "))
            },
        )
    }

    #[test]
    fn the_steps_depend_on_the_role_and_the_state_of_the_old_node() {
        assert_eq!(outline(&[LIVE, EMPTY]), "Make Fail Remove; ");
        assert_eq!(outline(&["aaa a:1 slave,fail ccc", EMPTY, OTHER]), "Make Remove; ");
        assert!(outline(&["aaa a:1 slave bbb", "bbb b:1 master - 0-9"]).starts_with("Remove; b:1 is already in this"));
        assert!(outline(&[DEAD, EMPTY]).starts_with("Give Remove; a:1 is down, and no replica has its data"));
        assert!(outline(&[LIVE, "bbb b:1 slave ccc", OTHER]).ends_with("which is left with 0 live replicas."));
    }

    #[test]
    fn a_replacement_that_would_drop_a_copy_is_refused() {
        let dead_other = "ccc c:1 master,fail - 10-19";
        for (lines, expected) in [
            (&[LIVE, "bbb b:1 master - 10-19"][..], "b:1 has slots"),
            (&[LIVE, "bbb b:1 master,fail -"], "b:1 is down"),
            (&[DEAD, EMPTY, "ccc c:1 slave aaa"], "failover ccc00000 --force"),
            (&[LIVE, "bbb b:1 slave ccc", dead_other], "c:1 (ccc00000) is down"),
            (&["aaa a:1 slave ccc", EMPTY, dead_other], "c:1 (ccc00000) is down"),
        ] {
            assert!(outline(lines).contains(expected), "{lines:?}: {}", outline(lines));
        }
    }
}
