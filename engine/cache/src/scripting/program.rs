//! Compiled programs, and the state of a running script.

use std::sync::Arc;

use interface::CommandError;
use interface::spec::Command;
use interface::time::Now;
use keyspace::{Busy, CoreSet, Group};
use protocol::Request;
use scripts::{Flag, Flags, Scope, Step, Vm};

use crate::acl::User;
use crate::scripting::Digest;
use crate::session::{ClientIndex, OwnedRequest};

/// A compiled script or function.
#[derive(Clone, Debug)]
pub(crate) struct Program {
    pub number: u32,
    name: Name,
    /// `None` for a script without a shebang.
    pub flags: Option<Flags>,
}

#[derive(Clone, Debug)]
enum Name {
    Script(Digest),
    Function(Box<[u8]>),
}

impl Program {
    pub fn of_script(number: u32, digest: &Digest, flags: Option<Flags>) -> Program {
        Program { number, name: Name::Script(*digest), flags }
    }

    pub fn of_function(number: u32, name: &[u8], flags: Flags) -> Program {
        Program { number, name: Name::Function(name.into()), flags: Some(flags) }
    }

    /// True if it declares this flag.
    pub fn has(&self, flag: Flag) -> bool {
        self.flags.is_some_and(|flags| flags.has(flag))
    }

    /// Which of the two Lua states it runs in.
    pub fn scope(&self) -> Scope {
        match self.name {
            Name::Script(_) => Scope::Eval,
            Name::Function(_) => Scope::Functions,
        }
    }

    /// Its digest or function name, for error messages.
    pub fn name(&self) -> String {
        let name = match &self.name {
            Name::Script(digest) => &digest[..],
            Name::Function(name) => name,
        };
        String::from_utf8_lossy(name).into_owned()
    }
}

/// A running script.
pub(crate) struct Running {
    pub vm: Box<Vm>,
    pub program: Program,
    /// The command that started it.
    pub command: Command,
    pub client_id: u64,
    /// The user whose permissions its commands need; `None` if that user is unrestricted.
    pub user: Option<std::sync::Arc<User>>,
    /// Client tracking records the keys that it reads.
    pub tracks_reads: bool,
    /// The selected database.
    pub database: usize,
    /// It may not write.
    pub is_read_only: bool,
    /// Memory was full when the script started, and it has no shebang. Commands that need memory then fail, unless the
    /// script has already written.
    pub is_short_of_memory: bool,
    /// It runs inside a transaction of the primary or the AOF, and therefore cannot wait.
    pub is_non_blocking: bool,
    /// It runs inside a transaction.
    pub is_queued: bool,
    /// It was killed, so its next command must not run.
    pub is_killed: bool,
    /// It has run a write command.
    pub has_written: bool,
    /// The stopwatch time of its start, in nanoseconds.
    pub began_ns: u64,
    /// The time of its first command, which all later ones see too.
    pub time: Option<Now>,
    /// Its next step.
    pub step: Step,
    /// When it began to wait for the SSD, in monotonic microseconds.
    pub fetching_since_us: Option<u64>,
    /// The client's request; stored only once the script is slow.
    pub request: OwnedRequest,
}

impl Running {
    /// Aborts the script with this error at its next step.
    pub fn kill(&mut self, reason: &'static str) {
        self.vm.kill(reason);
        self.is_killed = true;
    }
}

/// The result of SCRIPT KILL or FUNCTION KILL on one core. The greatest value over all cores decides the reply.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum KillOutcome {
    /// No script is running.
    Idle,
    /// A function is running instead of a script, or vice versa.
    WrongKind,
    /// The script has written, and cannot be killed.
    HasWritten,
    /// The script was killed.
    Killed,
}

/// A slow script or function, for FUNCTION STATS.
pub(crate) struct SlowProgram {
    pub is_function: bool,
    pub name: String,
    /// The arguments of its request.
    pub words: Vec<Vec<u8>>,
    /// How long it has run.
    pub spent_ms: u64,
}

/// A script that has yielded, or a suspended transaction.
pub(crate) struct SlowScript {
    /// `None` while a transaction is between two commands.
    pub running: Option<Running>,
    /// The calling client; `ClientIndex::PROXY` if it is on another core.
    pub client: ClientIndex,
    pub client_id: u64,
    /// The stopwatch time from which `busy-reply-threshold` counts, in nanoseconds.
    pub began_ns: u64,
    /// The cores whose shards it holds.
    pub cores: CoreSet,
    /// It waits for the shards of all other cores.
    pub needs_all_cores: bool,
    /// It counts for `ScriptLock::blocks_quiescence`.
    pub is_stalled: bool,
    /// The atomic group that its changes belong to.
    pub group: Group,
    /// The busy mark on those shards.
    pub busy: Busy,
    /// When to resume it, in monotonic microseconds.
    pub due_us: u64,
    /// Its client has disconnected.
    pub is_disconnected: bool,
}

impl SlowScript {
    /// The name of its script, for the log.
    pub fn name(&self) -> String {
        self.running.as_ref().map_or_else(|| "EXEC".to_owned(), |running| running.program.name())
    }
}

/// The client of a script that another core has sent.
pub(crate) struct ScriptCaller {
    pub user: Option<Arc<User>>,
    pub tracks_reads: bool,
}

/// Parses `numkeys`: how many of the arguments from the fourth on are keys.
pub(crate) fn key_count(request: Request<'_>) -> Result<usize, CommandError> {
    let count = interface::text::number::parse(request.arg(2)).ok_or(CommandError::NOT_INTEGER)?;
    let count = usize::try_from(count).map_err(|_| CommandError::text("ERR Number of keys can't be negative"))?;
    if count > request.len() - 3 {
        return Err(CommandError::text("ERR Number of keys can't be greater than number of args"));
    }
    Ok(count)
}
