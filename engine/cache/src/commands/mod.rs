//! Command implementations, grouped by data type or subject.
//!
//! To add a command, write its `Spec`, function and tests in the file of its group, and add one line to `spec::list`.
//! The function takes a `&mut Dataset` if it touches only data, and otherwise the `&mut Cache`.

use protocol::Reply;

use crate::dispatch::{Cache, Call, Dataset, FinishReply, Outcome};
use crate::spec::list::for_each_command;
use crate::spec::{COMMAND_COUNT, Command, Spec, flag};

pub use scripting::function::load_functions;

mod bitmap;
mod blocking;
mod cluster;
mod collection;
pub(crate) mod connection;
mod geo;
mod hash;
mod hyperloglog;
mod keyspace;
mod list;
mod pubsub;
mod scripting;
mod server;
mod set;
mod stream;
pub(crate) mod string;
mod transaction;
mod zset;

type Handler = fn(&mut Cache, &Call<'_>, &mut Reply<'_>) -> Outcome;

/// What a command's function takes.
trait Receiver {
    const IS_CACHE: bool;
}

impl Receiver for Cache {
    const IS_CACHE: bool = true;
}

impl Receiver for Dataset {
    const IS_CACHE: bool = false;
}

/// Adds `flag::NEEDS_OWNER` if the function takes the `Cache`, unless it is known to use only the caller's session.
const fn with_owner_flag<T: Receiver, R>(
    spec: Spec,
    command: Command,
    _: fn(&mut T, &Call<'_>, &mut Reply<'_>) -> R,
) -> Spec {
    use Command::{Exec, Sort, SortRo, Watch, Xread, Xreadgroup};
    let needs_owner = T::IS_CACHE && !matches!(command, Exec | Watch | Sort | SortRo | Xread | Xreadgroup);
    Spec { flags: spec.flags | if needs_owner { flag::NEEDS_OWNER } else { 0 }, ..spec }
}

macro_rules! tables {
    ($($variant:ident => $($module:ident::)+{$spec:ident, $function:ident};)*) => {
        /// Every spec, indexed by `Command`. Lower layers name it `crate::SPECS`, so they do not import this module.
        pub(crate) const SPECS: &[Spec] = &[$(
            with_owner_flag($($module::)+$spec, Command::$variant, $($module::)+$function)
        ),*];

        /// The handlers, indexed by `Command`. A table is used instead of one `match`: with all handlers inlined there,
        /// every call would pay for the registers and stack frame of the largest.
        static HANDLERS: [Handler; COMMAND_COUNT] = [$(|cache, call, reply| {
            let start = reply.mark();
            $($module::)+$function(cache, call, reply).finish_reply(cache, call, reply, start)
        }),*];
    };
}

for_each_command!(tables);

impl Cache {
    /// Runs the handler of `call`'s command.
    #[inline]
    pub(crate) fn perform(&mut self, call: &Call<'_>, reply: &mut Reply<'_>) -> Outcome {
        debug_assert!(call.command.spec().keys.is_empty() || self.is_replaying() == self.is_replicated(call));
        HANDLERS[call.command.index()](self, call, reply)
    }
}
