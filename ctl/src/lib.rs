//! pinion-ctl: shows the state of a server or a cluster, and runs the operations that change a cluster.
//!
//! ```text
//! status, cluster status --PINION STATUS of one server--> its verdict
//! doctor ------------------PINION STATUS of all nodes---> their problems, merged
//! advise ------------------PINION ADVISE of primaries--> their sentences and curves, merged
//! plan --------------------the same, or arguments------> the cheapest nodes
//! inspect -----------------a scan of a running Redis---> what would not carry over
//! top ---------------------PINION STATUS every second--> a screen
//! cluster OPERATION -------plan, confirm, apply, wait--> the result
//! backup, list, restore ---a job on each primary-------> its progress and result
//! ```
//!
//! Invariants
//! - No output contains a password, and text from a server is escaped where it is received.
//! - With `--json`, stdout has nothing but JSON: one document, or one per sample of `top`.
//!
//! Absent on purpose: rules that find problems. The server has them, so that every tool gives the same verdict.

#![forbid(unsafe_code)]
#![allow(clippy::disallowed_methods, reason = "a client program waits in real time, and asks nodes from threads")]

mod address;
mod advise;
mod arguments;
mod doctor;
mod failure;
mod link;
mod nodes;
mod operations;
mod output;
mod plan;
mod style;
mod summary;
mod survey;
mod target;
mod top;
mod verdict;

use std::process::ExitCode;

use arguments::{Arguments, ClusterCommand, Command};
use failure::{Exit, Failure};
use output::Output;
use target::Target;

/// Runs the program with the arguments of the process.
pub fn main() -> ExitCode {
    let words: Vec<_> = std::env::args_os().collect();
    let mut output = Output::new(words.iter().any(|word| word == "--json"));
    let result = Arguments::read(words).and_then(|arguments| match arguments {
        Some(arguments) => run(&arguments, &mut output),
        None => Ok(Exit::Healthy),
    });
    let exit = result.unwrap_or_else(|failure| {
        output.failure(&failure);
        failure.exit()
    });
    ExitCode::from(exit as u8)
}

fn run(arguments: &Arguments, output: &mut Output) -> Result<Exit, Failure> {
    let variable = |name: &str| std::env::var(name).ok().filter(|value| !value.is_empty());
    let target = Target::new(&arguments.connection, arguments.timeout(), &variable)?;
    match &arguments.command {
        Command::Status => summary::run(&target, output),
        Command::Doctor => doctor::run(&target, output),
        Command::Advise { node } => advise::run(&target, *node, output),
        Command::Plan(options) => plan::run(&target, options, output),
        Command::Inspect(source) => operations::inspect(&target, source, output),
        Command::Top(options) => top::run(&target, options, output),
        Command::Backup => operations::backups::backup(&target, output),
        Command::List { from } => operations::backups::list(&target, from.as_deref(), output),
        Command::Verify { id, from } => operations::backups::verify(&target, from.as_deref(), id.as_deref(), output),
        Command::Delete { id, from, yes } => operations::backups::delete(&target, from.as_deref(), id, *yes, output),
        Command::Restore(options) => operations::backups::restore(&target, options, output),
        Command::Cluster(ClusterCommand::Status) => nodes::run(&target, output),
        Command::Cluster(ClusterCommand::Operation(operation)) => operations::run(&target, operation, output),
    }
}
