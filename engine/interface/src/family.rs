//! A family: the commands and value types that a crate adds to the server.

use std::sync::OnceLock;

use keyspace::ModuleType;
use protocol::Reply;

use crate::call::Call;
use crate::dataset::Dataset;
use crate::error::CommandError;
use crate::spec::{Command, Spec, category, flag, syntax};

/// Runs a command. An error replaces whatever it has written.
pub type Handler = fn(&mut Dataset, &Call<'_>, &mut Reply<'_>) -> Result<(), CommandError>;

/// What a crate registers at startup.
#[derive(Clone, Copy)]
pub struct Family {
    /// Its commands, from `commands!`.
    pub commands: &'static [(Spec, Handler)],
    /// Set if Redis has these commands in a module.
    pub module: Option<&'static Module>,
}

/// How a family appears to clients that look for a Redis module.
pub struct Module {
    /// The name in MODULE LIST, HELLO and INFO.
    pub name: &'static str,
    /// The version of Redis's module whose behavior it has.
    pub version: u32,
    /// The ACL category of all its commands, with the `@`.
    pub category: &'static str,
    /// Its heading in the command reference.
    pub title: &'static str,
    /// Its value types.
    pub types: &'static [&'static dyn ModuleType],
    /// What the generated checks run its commands on.
    pub sample: Sample,
}

/// Example data, with which the tests of steps, accounts, order, replication and ACLs cover a module's commands.
pub struct Sample {
    /// The requests that create a value with about so many elements and bytes.
    pub create: fn(key: &str, elements: usize, bytes: usize) -> Vec<Vec<String>>,
    /// Values to try for the arguments with these names in `Spec::syntax`. Any other argument gets numbers.
    pub arguments: &'static [(&'static str, &'static [&'static str])],
}

static MODULES: OnceLock<Vec<&'static Module>> = OnceLock::new();

/// Registers the modules of the process and their types. Only the first call has an effect.
pub fn register_modules(all: &[Option<&'static Module>]) {
    MODULES.get_or_init(|| all.iter().flatten().copied().collect());
    keyspace::register_types(modules().iter().flat_map(|module| module.types).copied().collect());
}

/// The registered modules.
pub fn modules() -> &'static [&'static Module] {
    MODULES.get().map_or(&[], Vec::as_slice)
}

/// The ACL categories, as their bits and their names with the `@`.
pub fn categories() -> impl Iterator<Item = (u64, &'static str)> {
    category::NAMES.iter().copied().chain(modules().iter().map(|module| (module.category_bit(), module.category)))
}

impl Sample {
    /// The values to try for an argument; none if it gets numbers.
    pub fn values(&self, argument: &str) -> &'static [&'static str] {
        self.arguments.iter().find(|(name, _)| *name == argument).map_or(&[], |(_, values)| values)
    }
}

impl Module {
    /// The module of a command.
    pub fn of(spec: &Spec) -> Option<&'static Module> {
        modules().iter().copied().find(|module| spec.categories & module.category_bit() != 0)
    }

    /// A command's spec with the flag and category of this module. It is never freed.
    pub fn adopt(&self, spec: &Spec) -> &'static Spec {
        let (flags, categories) = (spec.flags | flag::MODULE, spec.categories | self.category_bit());
        Box::leak(Box::new(Spec { flags, categories, ..*spec }))
    }

    fn category_bit(&self) -> u64 {
        category::FIRST_MODULE << modules().iter().position(|it| it.name == self.name).expect("it is registered")
    }
}

impl Family {
    /// Its commands. Those of a module get its flag and category.
    pub fn specs(&self) -> impl Iterator<Item = (&'static Spec, Handler)> {
        self.commands.iter().map(|(spec, handler)| (self.module.map_or(spec, |module| module.adopt(spec)), *handler))
    }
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
