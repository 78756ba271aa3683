//! What a caller tells the interpreter, and what the interpreter answers.

use lua::Account;
use protocol::Version;

use crate::exchange::Registered;

/// The error of a script that has reached its memory limit.
pub const OUT_OF_MEMORY: &str = "ERR not enough memory: the script exceeds script-memory-limit";

/// The kind of scripts that a `Vm` runs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Scope {
    /// EVAL scripts, which get keys and arguments as globals.
    Eval,
    /// FCALL functions, which get them as parameters.
    Functions,
}

/// An invocation of a script.
#[derive(Clone, Copy, Debug)]
pub struct Program {
    /// The number returned by `compile` or found in `Registered`.
    pub script: u32,
    /// The number of leading arguments that are keys.
    pub key_count: usize,
    /// The caller's RESP version.
    pub version: Version,
}

/// How a script ended.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Ending {
    /// It returned a value, which `Vm::take_reply` has in encoded form.
    Reply,
    /// It raised or returned an error.
    Failed(Failure),
}

/// An error that has ended a script, or that it returns.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Failure {
    /// The message, starting with its error code.
    pub text: String,
    /// The source and line at which it occurred.
    pub place: Option<String>,
    /// True if the error came from a command, and so is already in the server's error statistics.
    pub is_counted: bool,
}

/// Why a `Vm` has suspended.
#[derive(Debug)]
pub enum Step {
    /// It is idle.
    Ready,
    /// The script wants to run the command in `Vm::words`. Reply with `Vm::answer`, in this RESP version.
    Call(Version),
    /// The script asks whether the client may run the command in `Vm::words`. Answer with the integer 1 or 0, or with
    /// an error for an unknown command.
    Check,
    /// A line for the log, with Redis's level: 0 to 3.
    Log(u8, String),
    /// The script has run a fixed number of instructions since its last pause. Resume it with `Vm::go_on`.
    Pause,
    /// The script has finished; see `Vm::take_reply`.
    Done(Ending),
    /// The functions that a library registered, or why it was rejected.
    Loaded(Result<Vec<Registered>, String>),
    /// The result of `Vm::compile`.
    Compiled(Result<(u32, usize), String>),
}

/// The configuration of a `Vm`.
#[derive(Clone, Debug)]
pub struct VmOptions {
    /// The kind of scripts that it runs.
    pub scope: Scope,
    /// Seeds `math.random`.
    pub seed: u64,
    /// The server version that scripts see.
    pub version: &'static str,
    /// The initial value of `Vm::set_memory_limit`.
    pub limit_bytes: usize,
    /// Counts its memory.
    pub account: Account,
}

/// What the caller asks a `Vm` to do.
#[derive(Debug)]
pub(crate) enum Instruction {
    /// Starts a script.
    Run(Program),
    /// Resumes the suspended operation.
    Resume,
    Compile(Vec<u8>),
    Load(Vec<u8>),
    Forget(u32),
    Shrink,
    End,
}
