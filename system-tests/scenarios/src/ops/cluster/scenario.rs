//! The course of one seed: the cluster forms, and each action is followed by the checks.

use harness::check::Outcome;
use rand::RngExt;

use super::run::Run;
use super::{faults, layout, restarts, scaling, users};
use crate::ops::action::{self, Action, action, during};

const ACTIONS_PER_SEED: usize = 3;

/// All actions.
pub fn table<'a>() -> Vec<Action<Run<'a>>> {
    let is_replicated: fn(&Run) -> bool = |run| run.plan.replicas > 0;
    vec![
        action("kill", restarts::kill),
        action("kill-all", restarts::kill_all).only_if(|run| run.plan.has_aof),
        action("rolling-restart", restarts::rolling_restart),
        action("rolling-replace", restarts::rolling_replace).only_if(is_replicated),
        action("damage-file", restarts::damage_file),
        action("lose-majority", restarts::lose_majority).only_if(is_replicated),
        action("cut", faults::cut),
        action("cut-after-timeout-change", faults::cut_after_timeout_change).only_if(is_replicated),
        action("broken-link", faults::broken_link),
        action("packet-loss", faults::packet_loss),
        action("pause", faults::pause),
        action("slow-syncs", faults::slow_syncs).only_if(is_replicated),
        action("failover", scaling::failover).only_if(is_replicated),
        action("move-replica", scaling::move_replica).only_if(is_replicated),
        action("forget", scaling::forget_stopped_replica).only_if(is_replicated),
        action("scale-out", scaling::scale_out),
        action("scale-in", scaling::scale_in),
        action("auto-scale", scaling::auto_scale),
        action("delete-user", users::delete_user),
    ]
}

/// Plays the seed until its end or its first violation.
pub fn play(run: &mut Run) -> Outcome {
    form(run).map_err(during("start"))?;
    let (table, options) = (table(), run.options);
    for action in action::choose(&table, run, &options.actions, ACTIONS_PER_SEED, |run| &mut run.rng) {
        run.note(action.name);
        let outcome = (action.perform)(run).and_then(|()| layout::settle(run));
        outcome.and_then(|()| layout::check_preloaded(run)).map_err(during(action.name))?;
    }
    Ok(())
}

/// Starts the nodes all at once, or three of them and then one after the other.
fn form(run: &mut Run) -> Outcome {
    let at_once = if run.rng.random_bool(0.3) { 3 } else { run.plan.node_count };
    run.note(format!("{}; {at_once} start together", run.plan));
    (0..at_once).try_for_each(|_| run.add_node().map(drop))?;
    (0..at_once).try_for_each(|index| run.start(index))?;
    for _ in at_once..run.plan.node_count {
        run.await_ready(run.nodes.len() - 1)?;
        let index = run.add_node()?;
        run.start(index)?;
    }
    layout::settle(run)?;
    layout::preload(run)
}
