//! The operations that change a cluster. Each makes a plan, has it confirmed, applies it, and waits for its end.
//!
//! Invariants
//! - Nothing changes before the plan is confirmed, and a plan that has changed since must be confirmed again.
//! - An operation succeeds only once the cluster's view shows its result.
//! - The cluster does the work, so interrupting this program harms nothing. Only an import has to start again.

pub mod backups;
mod evictions;
mod failover;
mod import;
mod layout;
mod migration;
mod plan;
mod recover;
mod replace;
mod session;
mod slots;

use serde_json::json;

use crate::arguments::Operation;
use crate::failure::{Exit, Failure, Kind};
use crate::output::Output;
use crate::style::Style;
use crate::target::Target;
pub use import::inspect::run as inspect;
use session::Session;

/// How an operation has ended, if not with a failure.
enum Outcome {
    /// It was a dry run.
    Planned,
    /// With the reason.
    Unchanged(String),
    /// With what has happened, and then what is left for the operator to do.
    Done(Vec<String>),
    /// Like `Done`, but the notes name something that was left out.
    Partial(Vec<String>),
}

impl Outcome {
    /// `Done`, or `Partial` if there are notes on keys that have not arrived.
    fn done(mut notes: Vec<String>, losses: Vec<String>) -> Outcome {
        let kind = if losses.is_empty() { Outcome::Done } else { Outcome::Partial };
        notes.splice(1..1, losses);
        kind(notes)
    }
}

pub fn run(target: &Target, operation: &Operation, output: &mut Output) -> Result<Exit, Failure> {
    let mut session = Session::open(target, operation.consent(), output)?;
    if !session.cluster.has_lease && !matches!(operation, Operation::Recover(_)) {
        session.await_majority()?;
    }
    let outcome = match operation {
        Operation::Rebalance(_) => slots::rebalance(&mut session),
        Operation::Drain { node, forget, .. } => slots::drain(&mut session, node, *forget),
        Operation::Replace { old, new, .. } => replace::run(&mut session, old, new),
        Operation::Failover { node, force, .. } => failover::run(&mut session, node, *force),
        Operation::Recover(_) => recover::run(&mut session),
        Operation::Import(options) => import::run(&mut session, options),
    };
    let has_begun = session.has_begun;
    let outcome = outcome.map_err(|failure| if has_begun { Kind::Failed.because(failure.message) } else { failure })?;
    let exit = if matches!(outcome, Outcome::Partial(_)) { Exit::Warning } else { Exit::Healthy };
    let (result, title, notes) = match outcome {
        Outcome::Planned => ("planned", "Dry run:", vec!["nothing was changed.".to_owned()]),
        Outcome::Unchanged(why) => ("unchanged", "Nothing to do:", vec![why]),
        Outcome::Done(notes) | Outcome::Partial(notes) => ("done", "Done:", notes),
    };
    // An import changes no layout, and clients cannot write until it has ended.
    if !session.consent.dry_run && !matches!(operation, Operation::Import(_)) {
        session.await_agreement();
    }
    let mut lines = notes.clone();
    lines[0] = format!("{} {}", Style::Bold.paint(title), notes[0]);
    output.result(&json!({ "plan": output.context["plan"], "result": result, "notes": notes }), &lines);
    Ok(exit)
}
