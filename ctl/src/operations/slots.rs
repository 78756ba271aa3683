//! `cluster rebalance` and `cluster drain`. Their plans come from PLAN-NODES, which uses the same planner.

use std::cell::RefCell;
use std::time::Instant;

use cluster::{Node, NodeId};
use status::text::plural;

use super::evictions::Usage;
use super::layout::{Layout, address, label, short, slots};
use super::plan::{Plan, transfers};
use super::session::{CHANGE_TIMEOUT, Poll, Session};
use super::{Outcome, migration};
use crate::failure::{Failure, Kind};

pub fn rebalance(session: &mut Session<'_>) -> Result<Outcome, Failure> {
    let make = |session: &mut Session<'_>| {
        refuse_dead_primaries(&session.layout)?;
        let mut plan = plan_for(session, &session.layout.view.file(None))?;
        plan.steps.push(format!("Move {} with their keys. Clients are served meanwhile.", slot_text(&plan)));
        Ok(plan)
    };
    migration::await_idle(session)?;
    await_roles(session)?;
    if make(session)?.moves.is_empty() {
        return Ok(Outcome::Unchanged("every primary has its share of the slots.".to_owned()));
    }
    let started = Instant::now();
    let Some(Applied { plan, evictions, losses }) = apply(session, &["PINION", "REBALANCE"], make)? else {
        return Ok(Outcome::Planned);
    };
    let done = format!("moved {} in {:.1} s.", slot_text(&plan), started.elapsed().as_secs_f64());
    Ok(Outcome::done([vec![done], evictions].concat(), losses))
}

pub fn drain(session: &mut Session<'_>, name: &str, must_forget: bool) -> Result<Outcome, Failure> {
    let id = session.layout.find(name)?.id;
    session.await_verdict_on_shard(id)?;
    migration::await_idle(session)?;
    let make = |session: &mut Session<'_>| {
        check_drain(&session.layout, id)?;
        let moves = plan_for(session, &session.layout.text_with_weight(id, 0))?;
        describe_drain(&session.layout, id, must_forget, moves)
    };
    let removal = |node: &Node| format!("To remove its shard, run pinion-ctl cluster drain {} --forget", short(node));
    let node = session.layout.node(id)?.clone();
    if node.primary.is_none() && node.slots.is_empty() && node.weight == 0 && !must_forget {
        return Ok(Outcome::Unchanged(format!("{} is drained. {}", address(&node), removal(&node))));
    }
    let Some(Applied { evictions, losses, .. }) = apply(session, &["PINION", "DRAIN", &id.to_string()], make)? else {
        return Ok(Outcome::Planned);
    };
    let is_drained = |layout: &Layout| layout.view.node(id).is_none_or(|it| it.weight == 0 && it.slots.is_empty());
    session.await_change(&format!("{} is drained", address(&node)), is_drained)?;
    if !must_forget {
        let done = format!("{} has no slots.", address(&node));
        return Ok(Outcome::done([vec![done], evictions, vec![removal(&node)]].concat(), losses));
    }
    let shard = shard(&session.layout, id);
    session.forget(&shard)?;
    let mut notes = vec![format!("the shard of {} has left the cluster.", address(&node))];
    notes.extend(evictions.into_iter().chain(stop_advice(&shard)));
    Ok(Outcome::done(notes, losses))
}

/// What to do with removed nodes that still run.
pub fn stop_advice(removed: &[Node]) -> Option<String> {
    let live = removed.iter().filter(|node| !node.is_down).map(address).reduce(|list, next| list + ", " + &next)?;
    Some(format!("Stop {live} now. A removed node joins again if it restarts."))
}

/// A plan whose slots have moved, with notes for the operator.
struct Applied {
    plan: Plan,
    evictions: Vec<String>,
    losses: Vec<String>,
}

/// Has a plan confirmed, sends the command that applies it, and waits for its slots. Returns `None` in a dry run.
fn apply(
    session: &mut Session<'_>,
    command: &[&str],
    make: impl Fn(&mut Session<'_>) -> Result<Plan, Failure>,
) -> Result<Option<Applied>, Failure> {
    let agreed = RefCell::new(Plan::default());
    let remember = |session: &mut Session<'_>| make(session).inspect(|plan| _ = agreed.replace(plan.clone()));
    while session.agree(remember)? {
        let (mut refusal, usage) = (None, Usage::read(session, &agreed.borrow().moves));
        let left_out = usage.expected_losses(session, &agreed.borrow().moves);
        // The server refuses for a moment after a node has joined. Its role may then change the plan.
        let has_ended = session.wait(session.within(CHANGE_TIMEOUT), |session| {
            if make(session)? != *agreed.borrow() {
                return Ok(Poll::Ready);
            }
            match session.change(command) {
                Err(failure) if failure.message.contains("try again") => refusal = Some(failure),
                reply => return reply.map(|_| Poll::Ready),
            }
            Ok(Poll::Pending("Waiting until the cluster is ready for it".to_owned()))
        })?;
        if session.has_begun {
            let plan = agreed.take();
            migration::follow(session, &plan)?;
            let [evictions, dropped] = usage.changes_since(session, &plan.moves);
            return Ok(Some(Applied { plan, evictions, losses: [left_out, dropped].concat() }));
        }
        if let Some(failure) = refusal.filter(|_| !has_ended) {
            return Err(failure);
        }
        session.output.say("The cluster has changed, and so has the plan.");
    }
    Ok(None)
}

/// Waits briefly for the first health reports of new nodes. Their roles and their shares depend on those.
fn await_roles(session: &mut Session<'_>) -> Result<(), Failure> {
    let look = |session: &mut Session<'_>| {
        session.refresh_status()?;
        let is_new = |node: &&Node| !node.is_down && session.health(node.id).is_none_or(|it| it.state == "unknown");
        let new = session.layout.view.nodes().iter().find(is_new);
        Ok(new.map_or(Poll::Ready, |node| Poll::Pending(format!("Waiting for a health report of {}", address(node)))))
    };
    session.wait(session.within(CHANGE_TIMEOUT) / 6, look).and_then(|_| session.refresh())
}

/// A plan with the moves that would balance a node list.
fn plan_for(session: &mut Session<'_>, nodes: &str) -> Result<Plan, Failure> {
    let planned = Layout::parse(&session.read_text(&["PINION", "PLAN-NODES", nodes])?)?;
    let moves = transfers(&session.layout, &planned);
    Ok(Plan { warnings: Usage::read(session, &moves).warnings(session, &moves), moves, ..Plan::default() })
}

fn refuse_dead_primaries(layout: &Layout) -> Result<(), Failure> {
    let is_needed = |node: &&Node| node.primary.is_none() && (node.weight > 0 || !node.slots.is_empty());
    layout.view.nodes().iter().filter(is_needed).find(|node| node.is_down).map_or(Ok(()), |dead| {
        Err(Kind::Refused.because(format!("the primary {} is down; start, replace or drain it first", label(dead))))
    })
}

fn check_drain(layout: &Layout, id: NodeId) -> Result<(), Failure> {
    let (node, refuse) = (layout.node(id)?, |why: String| Err(Kind::Refused.because(why)));
    let name = address(node);
    if let Some(primary) = node.primary {
        let primary = address(layout.node(primary)?);
        return refuse(format!(
            "{name} is a replica of {primary}; drain that to remove the shard, or CLUSTER FORGET the replica"
        ));
    }
    if let Some(replica) = layout.live_replicas(id).next().filter(|_| node.is_down) {
        let command = format!("pinion-ctl cluster failover {} --force", short(replica));
        return refuse(format!("{name} is down and has a live replica; promote it first: {command}"));
    }
    let can_take = |other: &Node| other.id != id && other.primary.is_none() && other.weight > 0 && !other.is_down;
    if !layout.view.nodes().iter().any(can_take) {
        return refuse(format!("no other primary can take the slots of {name}; add one first"));
    }
    if node.is_down { Ok(()) } else { refuse_dead_primaries(layout) }
}

fn describe_drain(layout: &Layout, id: NodeId, must_forget: bool, mut plan: Plan) -> Result<Plan, Failure> {
    let node = layout.node(id)?;
    let (name, own) = (address(node), plural(slots(node), "slot"));
    plan.abandons_data = node.is_down && !node.slots.is_empty();
    plan.steps.push(match plan.abandons_data {
        true => format!("Give the {own} of {name} to the other primaries, without their keys."),
        false if plan.moves.is_empty() => format!("Set the weight of {name} to 0, so that it gets no slots."),
        false => format!("Move {} with their keys, so that {name} has none.", slot_text(&plan)),
    });
    if plan.abandons_data {
        plan.warnings.push(format!("{name} is down. ALL KEYS in its {own} ARE LOST. To keep them, start it instead."));
    }
    if must_forget {
        let shard = shard(layout, id);
        plan.steps.extend(shard.iter().map(|node| format!("Remove {} from the cluster.", label(node))));
        if layout.view.nodes().len() - shard.len() < 3 {
            plan.warnings.push("Fewer than three nodes remain, so the loss of one can stop the cluster.".to_owned());
        }
    }
    Ok(plan)
}

/// The replicas of a primary, and then the primary.
fn shard(layout: &Layout, primary: NodeId) -> Vec<Node> {
    layout.view.replicas_of(primary).chain(layout.view.node(primary)).cloned().collect()
}

fn slot_text(plan: &Plan) -> String {
    plural(plan.slot_count(), "slot")
}

#[cfg(test)]
mod tests {
    use super::super::layout::tests::layout;
    use super::*;

    fn drain_first(lines: &[&str]) -> Result<Plan, Failure> {
        let layout = layout(lines);
        let id = layout.find("aaa")?.id;
        check_drain(&layout, id).and_then(|()| describe_drain(&layout, id, true, Plan::default()))
    }

    #[test]
    fn a_drain_that_cannot_work_is_refused_with_the_next_step() {
        let (live, dead, other) = ("aaa a:1 master - 0-9", "aaa a:1 master,fail - 0-9", "bbb b:1 master - 10-19");
        for (lines, expected) in [
            (&["aaa a:1 slave bbb", other][..], "is a replica of b:1"),
            (&[dead, other, "ccc c:1 slave aaa"], "failover ccc00000 --force"),
            (&[live, "bbb b:1@0,,weight=0 master -"], "add one first"),
            (&[live, other, "ccc c:1 master,fail - 20-29"], "c:1 (ccc00000) is down"),
        ] {
            assert!(drain_first(lines).unwrap_err().message.contains(expected), "{lines:?}");
        }
    }

    #[test]
    fn only_the_drain_of_a_dead_primary_abandons_data() {
        let other = "bbb b:1 master - 10-19";
        let plan = drain_first(&["aaa a:1 master - 0-9", other, "ccc c:1 slave aaa"]).unwrap();
        assert!(!plan.abandons_data && plan.steps[1].contains("Remove c:1") && plan.steps[2].contains("Remove a:1"));
        let plan = drain_first(&["aaa a:1 master,fail - 0-9", other, "ccc c:1 master,fail - 20-29"]).unwrap();
        assert!(plan.abandons_data && plan.warnings[0].contains("10 slots ARE LOST"), "{plan:?}");
    }
}
