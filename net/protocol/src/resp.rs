//! RESP: requests of the Redis protocol, versions 2 and 3, and inline commands.
//!
//! ```text
//! receive buffer --parse--> Request               whole and small: in place, the hot path
//!       |
//!       +--Incomplete--> Assembler --> Request    cut between receives, large, quoted, or broken
//! ```
//!
//! Invariants
//! - `parse` accepts only complete, small, well-formed requests and leaves the rest to the `Assembler`, so each error
//!   is raised in one place and no byte is read more than twice.
//!
//! Absent on purpose: encoding replies (see `Reply`).

mod assembler;
mod error;
mod header;
mod inline;
mod parse;
pub mod reply;

pub use crate::assembly::{Fed, FedState, Parsed};
pub use assembler::Assembler;
pub use error::ProtocolError;
pub use inline::{first_word, words};
pub use parse::parse;

/// The maximum length of a header line (such as `*3` or `$5`) in bytes, without its line end.
pub const HEADER_BYTES_MAX: usize = 64 * 1024;

/// Arguments that a client may send before it has authenticated.
pub const UNAUTHENTICATED_ARGS_MAX: usize = 10;

/// Longest argument that a client may send before it has authenticated, in bytes.
pub const UNAUTHENTICATED_BULK_BYTES_MAX: usize = 16 * 1024;

/// Bounds on one client's requests.
#[derive(Clone, Copy, Debug)]
pub struct Limits {
    /// Longest argument, in bytes; a longer one is a protocol error. The setting `proto-max-bulk-len`.
    pub bulk_bytes_max: usize,
    /// Longest large argument that is worth storing, in bytes; the payload of a longer one is skipped.
    pub large_bytes_max: usize,
    /// Maximum bytes that the `Assembler` stores per request, at most 2 GiB (`client-query-buffer-limit`). A larger
    /// request is read to its end without being stored, and reported as oversized. Must not be below the size of a
    /// receive buffer, because `parse` does not check it.
    pub request_bytes_max: usize,
    /// Most arguments of one request, the name included.
    pub args_max: usize,
    /// Longest inline command, in bytes, without its LF.
    pub inline_bytes_max: usize,
    /// If false, `UNAUTHENTICATED_ARGS_MAX` and `UNAUTHENTICATED_BULK_BYTES_MAX` apply. AUTH changes this, so an
    /// unauthenticated client's requests are parsed and executed one at a time.
    pub authenticated: bool,
}

impl Limits {
    /// No limits, for the replication stream and the AOF: a command that one server accepted must replay on another.
    pub const NONE: Limits = Limits {
        bulk_bytes_max: isize::MAX as usize,
        large_bytes_max: isize::MAX as usize,
        request_bytes_max: isize::MAX as usize,
        args_max: i32::MAX as usize,
        inline_bytes_max: 64 * 1024,
        authenticated: true,
    };
}

impl Default for Limits {
    fn default() -> Self {
        Limits {
            bulk_bytes_max: 512 * 1024 * 1024,
            large_bytes_max: 512 * 1024 * 1024,
            request_bytes_max: 1024 * 1024 * 1024,
            args_max: 1024 * 1024,
            inline_bytes_max: 64 * 1024,
            authenticated: true,
        }
    }
}
