//! The course of one seed: the cluster forms, and each action is followed by the checks.

use clap::builder::PossibleValuesParser;
use rand::RngExt;
use rand::seq::IndexedRandom;

use super::run::{Plan, Run};
use super::{faults, layout, restarts, scaling, users};
use crate::ops::check::{Outcome, Violation};

const ACTIONS_PER_SEED: usize = 3;

/// A fault, or something that an operator does.
struct Action {
    name: &'static str,
    /// False if the action would lose data in such a cluster by design.
    applies: fn(&Plan) -> bool,
    run: fn(&mut Run) -> Outcome,
}

const ANY: fn(&Plan) -> bool = |_| true;
const REPLICATED: fn(&Plan) -> bool = |plan| plan.replicas > 0;

const ACTIONS: [Action; 19] = [
    Action { name: "kill", applies: ANY, run: restarts::kill },
    Action { name: "kill-all", applies: |plan| plan.has_aof, run: restarts::kill_all },
    Action { name: "rolling-restart", applies: ANY, run: restarts::rolling_restart },
    Action { name: "rolling-replace", applies: REPLICATED, run: restarts::rolling_replace },
    Action { name: "damage-file", applies: ANY, run: restarts::damage_file },
    Action { name: "lose-majority", applies: REPLICATED, run: restarts::lose_majority },
    Action { name: "cut", applies: ANY, run: faults::cut },
    Action { name: "cut-after-timeout-change", applies: REPLICATED, run: faults::cut_after_timeout_change },
    Action { name: "broken-link", applies: ANY, run: faults::broken_link },
    Action { name: "packet-loss", applies: ANY, run: faults::packet_loss },
    Action { name: "pause", applies: ANY, run: faults::pause },
    Action { name: "slow-syncs", applies: REPLICATED, run: faults::slow_syncs },
    Action { name: "failover", applies: REPLICATED, run: scaling::failover },
    Action { name: "move-replica", applies: REPLICATED, run: scaling::move_replica },
    Action { name: "forget", applies: REPLICATED, run: scaling::forget_stopped_replica },
    Action { name: "scale-out", applies: ANY, run: scaling::scale_out },
    Action { name: "scale-in", applies: ANY, run: scaling::scale_in },
    Action { name: "auto-scale", applies: ANY, run: scaling::auto_scale },
    Action { name: "delete-user", applies: ANY, run: users::delete_user },
];

/// The values of `--actions`.
pub fn action_names() -> PossibleValuesParser {
    PossibleValuesParser::new(ACTIONS.iter().map(|action| action.name))
}

/// Plays the seed until its end or its first violation.
pub fn play(run: &mut Run) -> Outcome {
    let during = |name: &'static str| move |violation| Violation { action: Some(name), ..violation };
    form(run).map_err(during("start"))?;
    let applicable: Vec<&Action> = ACTIONS.iter().filter(|action| (action.applies)(&run.plan)).collect();
    let chosen: Vec<&Action> = match &run.options.actions[..] {
        [] => (0..ACTIONS_PER_SEED).filter_map(|_| applicable.choose(&mut run.rng).copied()).collect(),
        names => names.iter().filter_map(|name| applicable.iter().find(|it| it.name == name).copied()).collect(),
    };
    for action in chosen {
        run.note(action.name);
        let outcome = (action.run)(run).and_then(|()| layout::settle(run)).and_then(|()| layout::check_preloaded(run));
        outcome.map_err(during(action.name))?;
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
