//! The error replies of commands.
//!
//! Invariant: every error reply is a `CommandError`, so errors are counted in one place and a partial reply is
//! discarded.

use std::borrow::Cow;

use keyspace::MoveError;
use l1::NoRoom;

use crate::spec::Command;

/// The start of the errors for a reply above its limit.
pub const REPLY_EXCEEDS: &str = "ERR reply exceeds";

/// Why a handler has not written its reply.
#[derive(Debug, PartialEq, Eq)]
pub enum CommandError {
    /// The text of an error reply, starting with the error code.
    Reply(Cow<'static, str>),
    /// Its result is computed in steps, and it runs again afterwards.
    InSteps,
}

#[allow(missing_docs, reason = "the texts describe the errors")]
impl CommandError {
    pub const LOADING: CommandError = CommandError::text("LOADING Pinion is loading the dataset in memory");
    pub const PRIMARY_DOWN: CommandError =
        CommandError::text("MASTERDOWN Link with MASTER is down and replica-serve-stale-data is set to 'no'.");
    /// The reply to cluster commands on a standalone server.
    pub const NO_CLUSTER: CommandError = CommandError::text("ERR This instance has cluster support disabled");
    pub const SYNTAX: CommandError = CommandError::text("ERR syntax error");
    pub const NOT_INTEGER: CommandError = CommandError::text("ERR value is not an integer or out of range");
    pub const NOT_INT32: CommandError =
        CommandError::text("ERR value is out of range, value must between -2147483648 and 2147483647");
    /// The error for an element count of `i64::MIN`, which cannot be negated.
    pub const COUNT_OUT_OF_RANGE: CommandError = CommandError::text(
        "ERR value is out of range, value must between -9223372036854775807 and 9223372036854775807",
    );
    pub const TOO_LARGE: CommandError =
        CommandError::text("ERR string exceeds maximum allowed size (proto-max-bulk-len)");
    pub const REPLY_TOO_LARGE: CommandError =
        CommandError::text("ERR reply exceeds the client-output-buffer-limit, ask for fewer keys");
    pub const TOO_MANY_ELEMENTS: CommandError =
        CommandError::text("ERR reply exceeds the client-output-buffer-limit, ask for fewer elements");
    pub const NO_ROOM_FOR_REPLY: CommandError =
        CommandError::text("TRYAGAIN too much memory is held by unread replies; retry, or ask for fewer elements");
    pub const WRONG_TYPE: CommandError =
        CommandError::text("WRONGTYPE Operation against a key holding the wrong kind of value");
    pub const UNBLOCKED_BY_DEMOTION: CommandError = CommandError::text(
        "UNBLOCKED force unblock from blocking operation, instance state changed (master -> replica?)",
    );
    pub const UNBLOCKED: CommandError = CommandError::text("UNBLOCKED client unblocked via CLIENT UNBLOCK");
    pub const NO_ROOM: CommandError = CommandError::text(OUT_OF_MEMORY);

    /// The text of the error reply.
    pub fn as_str(&self) -> &str {
        match self {
            CommandError::Reply(text) => text,
            CommandError::InSteps => unreachable!("a handler that runs again does not reply"),
        }
    }

    /// True if a command has stopped at the limit of its reply.
    pub fn is_about_reply_size(&self) -> bool {
        matches!(self, CommandError::Reply(text) if text.starts_with(REPLY_EXCEEDS))
    }

    /// The error for a value that is longer than `bytes_max`, which is an eighth of `maxmemory`.
    #[cold]
    pub fn too_long(bytes_max: usize) -> CommandError {
        CommandError::new(format!(
            "OOM command not allowed when a value exceeds {bytes_max} bytes, an eighth of 'maxmemory'."
        ))
    }

    /// An error with a static text.
    pub const fn text(text: &'static str) -> CommandError {
        CommandError::Reply(Cow::Borrowed(text))
    }

    /// The error for a wrong number of arguments.
    #[cold]
    pub fn arity(command: Command) -> CommandError {
        CommandError::new(format!("ERR wrong number of arguments for '{}' command", command.name()))
    }

    /// An error with a formatted text.
    #[cold]
    pub fn new(text: String) -> CommandError {
        CommandError::Reply(Cow::Owned(text))
    }

    /// The error for other clients while a slow function or script is running.
    pub fn busy(is_function: bool) -> CommandError {
        CommandError::text(match is_function {
            true => "BUSY Pinion is busy running a script. You can only call FUNCTION KILL or SHUTDOWN NOSAVE.",
            false => "BUSY Pinion is busy running a script. You can only call SCRIPT KILL or SHUTDOWN NOSAVE.",
        })
    }
}

/// The error reply when memory is full, or when a value is larger than memory may ever hold.
const OUT_OF_MEMORY: &str = "OOM command not allowed when used memory > 'maxmemory'.";

impl From<NoRoom> for CommandError {
    fn from(_: NoRoom) -> CommandError {
        CommandError::NO_ROOM
    }
}

impl From<MoveError> for CommandError {
    fn from(error: MoveError) -> CommandError {
        match error {
            MoveError::NoShard => CommandError::text("ERR no such shard"),
            MoveError::NoCore => CommandError::text("ERR no such core"),
            MoveError::Busy => {
                CommandError::text("ERR the shard is in use by SSD I/O, a script or a snapshot; try again")
            }
        }
    }
}
