//! The argument of every command function.

use item::{KEY_BYTES_MAX, Key, KeyPlace, Keyspace};
use protocol::{Arg, Request};

use crate::error::CommandError;
use crate::spec::{Command, Spec};

/// A session's index in the table of clients.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct ClientIndex(pub u32);

impl ClientIndex {
    /// A session without a connection. Requests from other cores and the commands of scripts run in it, on behalf of
    /// their real clients.
    pub const PROXY: ClientIndex = ClientIndex(0);
}

/// A command that is about to run.
pub struct Call<'a> {
    /// The calling client.
    pub client: ClientIndex,
    /// The command.
    pub command: Command,
    /// The keyspace of the client's database.
    pub keyspace: Keyspace,
    /// The slot and hash of the first key, if there is one.
    pub place: KeyPlace,
    /// The arguments.
    pub request: Request<'a>,
    /// The call handles one key of a multi-key command that was split into one request per key (a fan-out).
    pub is_part: bool,
}

impl<'a> Call<'a> {
    /// The first key, when it is argument 1. Its length was already checked.
    #[inline]
    pub fn key(&self) -> Key<'a> {
        self.key_at(1)
    }

    /// The first key, when it is argument `index`. Its length was already checked.
    #[inline]
    pub fn key_at(&self, index: usize) -> Key<'a> {
        debug_assert_eq!(index, usize::from(self.command.shape().first_key), "`place` is that of the first key");
        Key { keyspace: self.keyspace, place: self.place, bytes: self.request.arg(index) }
    }

    /// The bytes of argument `index`; 0 is the name.
    #[inline]
    pub fn arg(&self, index: usize) -> &'a [u8] {
        self.request.arg(index)
    }

    /// Arguments from `index` on.
    #[inline]
    pub fn args_from(&self, index: usize) -> &'a [Arg<'a>] {
        self.request.args().get(index..).unwrap_or_default()
    }

    /// True if this is the command of `spec`, for a function that serves several.
    #[inline]
    pub fn is(&self, spec: &Spec) -> bool {
        self.command.name() == spec.name
    }

    /// Number of arguments, name included.
    #[inline]
    #[allow(clippy::len_without_is_empty, reason = "a request has at least its name")]
    pub fn len(&self) -> usize {
        self.request.len()
    }

    /// Rejects keys that are too long. Multi-key commands call this before they change anything.
    #[inline]
    pub fn check_keys(&self, step: usize) -> Result<(), CommandError> {
        let fits = |arg: &Arg<'_>| arg.bytes().len() <= KEY_BYTES_MAX;
        if self.args_from(1).iter().step_by(step).all(fits) { Ok(()) } else { Err(KEY_TOO_LONG) }
    }
}

const _: () = assert!(KEY_BYTES_MAX == 16 * 1024, "the error text names the limit");

/// The error for a key that is too long to store.
pub const KEY_TOO_LONG: CommandError = CommandError::text("ERR key is longer than 16384 bytes");
