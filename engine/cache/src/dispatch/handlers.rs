//! The table of the functions that run commands, which is filled once at startup.

use std::sync::OnceLock;

use interface::spec::{self, Spec, flag};
use interface::{Call, Dataset, Family, Module};
use protocol::Reply;

use crate::dispatch::{Cache, FinishReply, Outcome};

/// A command whose function may use its whole core.
pub type CoreCommand = (Spec, fn(&mut Cache, &Call<'_>, &mut Reply<'_>) -> Outcome);

/// Lists `CoreCommand`s, one per line: `module::{SPEC, function};`. A function takes a `&mut Cache` or `&mut Dataset`.
#[macro_export]
macro_rules! core_commands {
    ($($($module:ident::)+{$spec:ident, $function:ident};)*) => {
        &[$(($crate::dispatch::with_owner_flag($($module::)+$spec, $($module::)+$function), |cache, call, reply| {
            let start = reply.mark();
            let result = $($module::)+$function(cache, call, reply);
            $crate::dispatch::FinishReply::finish_reply(result, cache, call, reply, start)
        })),*]
    };
}

/// Runs a command. A table of these is used instead of one `match`: with all functions inlined there, every call would
/// pay for the registers and stack frame of the largest.
#[derive(Clone, Copy)]
pub(super) enum Handler {
    Data(interface::Handler),
    Core(fn(&mut Cache, &Call<'_>, &mut Reply<'_>) -> Outcome),
}

/// Indexed by `Command`.
pub(super) type Handlers = [Handler; spec::COMMANDS_MAX];

static HANDLERS: OnceLock<Handlers> = OnceLock::new();

/// Commands that may use their whole core, and the module that they appear to belong to.
pub type CoreFamily = (&'static [CoreCommand], Option<&'static Module>);

/// Registers the commands of the process, after its modules. Only the first call has an effect.
pub fn register(families: &[&'static Family], lists: &[CoreFamily]) {
    HANDLERS.get_or_init(|| {
        let of_families = families.iter().flat_map(|it| it.specs()).map(|(spec, run)| (spec, Handler::Data(run)));
        let of_lists = lists.iter().flat_map(|(commands, module)| {
            commands.iter().map(move |(spec, run)| (module.map_or(spec, |it| it.adopt(spec)), Handler::Core(*run)))
        });
        let (specs, handlers): (Vec<_>, Vec<_>) = of_families.chain(of_lists).unzip();
        let mut by_index = [Handler::Data(interface::container); _];
        spec::register(&specs).into_iter().zip(handlers).for_each(|(command, it)| by_index[command.index()] = it);
        by_index
    });
}

pub(super) fn all() -> &'static Handlers {
    HANDLERS.get().expect("the program has registered its commands")
}

/// What a command's function takes.
pub trait Receiver {
    /// True if it is more than the data.
    const IS_CACHE: bool;
}

impl Receiver for Cache {
    const IS_CACHE: bool = true;
}

impl Receiver for Dataset {
    const IS_CACHE: bool = false;
}

/// Adds `flag::NEEDS_OWNER` if the function takes the `Cache`, unless the command has `flag::USES_ONLY_SESSION`.
pub const fn with_owner_flag<T: Receiver, R>(spec: Spec, _: fn(&mut T, &Call<'_>, &mut Reply<'_>) -> R) -> Spec {
    let needs_owner = T::IS_CACHE && spec.flags & flag::USES_ONLY_SESSION == 0;
    Spec { flags: spec.flags | if needs_owner { flag::NEEDS_OWNER } else { 0 }, ..spec }
}

impl Cache {
    /// Runs the handler of `call`'s command.
    #[inline]
    pub(crate) fn perform(&mut self, call: &Call<'_>, reply: &mut Reply<'_>) -> Outcome {
        debug_assert!(call.command.spec().keys.is_empty() || self.is_replaying() == self.is_replicated(call));
        match self.handlers[call.command.index()] {
            Handler::Data(run) => {
                let start = reply.mark();
                run(self, call, reply).finish_reply(self, call, reply, start)
            }
            Handler::Core(run) => run(self, call, reply),
        }
    }
}
