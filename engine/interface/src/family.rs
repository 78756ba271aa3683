//! A family: the commands that a crate adds to the server.

use protocol::Reply;

use crate::call::Call;
use crate::dataset::Dataset;
use crate::error::CommandError;
use crate::spec::{Command, Spec, syntax};

/// Runs a command. An error replaces whatever it has written.
pub type Handler = fn(&mut Dataset, &Call<'_>, &mut Reply<'_>) -> Result<(), CommandError>;

/// What a crate registers at startup.
#[derive(Clone, Copy)]
pub struct Family {
    /// Its commands, from `commands!`.
    pub commands: &'static [(Spec, Handler)],
}

/// Lists commands for `Family::commands`, one per line: `module::{SPEC, function};`.
#[macro_export]
macro_rules! commands {
    ($($($module:ident::)+{$spec:ident, $function:ident};)*) => {
        &[$(($($module::)+$spec, |dataset, call, reply| {
            $crate::IntoResult::into_result($($module::)+$function(dataset, call, reply))
        })),*]
    };
}

/// The return types of command functions.
pub trait IntoResult {
    /// Converts it to the result of a `Handler`.
    fn into_result(self) -> Result<(), CommandError>;
}

impl IntoResult for () {
    #[inline]
    fn into_result(self) -> Result<(), CommandError> {
        Ok(())
    }
}

impl IntoResult for Result<(), CommandError> {
    #[inline]
    fn into_result(self) -> Result<(), CommandError> {
        self
    }
}

/// The handler of any container that is called without a subcommand.
pub fn container(_: &mut Dataset, call: &Call<'_>, _: &mut Reply<'_>) -> Result<(), CommandError> {
    Err(CommandError::arity(call.command))
}

/// The handler of every container's HELP. Lists each subcommand with its syntax and summary.
pub fn help(_: &mut Dataset, call: &Call<'_>, reply: &mut Reply<'_>) {
    let container = call.command.spec().container().expect("HELP is a subcommand");
    let container = Command::find(container.as_bytes()).expect("a subcommand has its container in the table");
    let title = container.name().to_uppercase();
    let mut lines = vec![format!("{title} <subcommand> [<argument> ...], where the subcommand is one of:")];
    for sub in container.subcommands() {
        let name = sub.name().split_once('|').map_or("", |(_, own)| own).to_uppercase();
        lines.extend(syntax::usages(sub.spec()).iter().map(|usage| format!("{name} {usage}").trim_end().to_owned()));
        lines.push(format!("    {}", sub.spec().summary));
    }
    reply.array(lines.len());
    lines.iter().for_each(|line| reply.simple(line));
}
