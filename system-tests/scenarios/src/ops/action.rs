//! The form of an operations test's table of actions.
//!
//! Invariant: a draw takes one random number, and depends only on the order, weights and conditions of the rows.

use clap::builder::PossibleValuesParser;
use harness::check::{Outcome, Violation};
use rand::RngExt;
use rand::rngs::StdRng;

/// A fault, or something that an operator does, to a run of type `R`.
pub struct Action<R> {
    pub name: &'static str,
    pub perform: fn(&mut R) -> Outcome,
    /// The chance, in percent, that the primary restarts right after the action, interrupting whatever it started.
    pub restart_percent: u32,
    weight: usize,
    applies: fn(&R) -> bool,
}

/// An action of weight 1 that always applies.
pub fn action<R>(name: &'static str, perform: fn(&mut R) -> Outcome) -> Action<R> {
    Action { name, perform, restart_percent: 0, weight: 1, applies: |_| true }
}

impl<R> Action<R> {
    /// Sets how often it is drawn, relative to the others.
    pub fn weight(self, weight: usize) -> Action<R> {
        Action { weight, ..self }
    }

    /// Restricts it to the runs in which it is possible, and loses no data by design.
    pub fn only_if(self, applies: fn(&R) -> bool) -> Action<R> {
        Action { applies, ..self }
    }

    pub fn restart_percent(self, restart_percent: u32) -> Action<R> {
        Action { restart_percent, ..self }
    }
}

/// The values of `--actions`.
pub fn names<R>(table: &[Action<R>]) -> PossibleValuesParser {
    PossibleValuesParser::new(table.iter().map(|action| action.name))
}

/// The actions with these `names` that apply now. Without names, draws `count` of those that apply.
pub fn choose<'t, R>(
    table: &'t [Action<R>],
    run: &mut R,
    names: &[String],
    count: usize,
    rng: fn(&mut R) -> &mut StdRng,
) -> Vec<&'t Action<R>> {
    let possible = table.iter().filter(|action| (action.applies)(run));
    let tickets = Vec::from_iter(possible.flat_map(|action| std::iter::repeat_n(action, action.weight)));
    match names {
        [] => (0..count).map(|_| tickets[rng(run).random_range(0..tickets.len())]).collect(),
        _ => names.iter().filter_map(|name| tickets.iter().find(|action| action.name == name).copied()).collect(),
    }
}

/// Attributes a violation to the action with this name.
pub fn during(name: &'static str) -> impl Fn(Violation) -> Violation {
    move |violation| Violation { action: Some(name), ..violation }
}
