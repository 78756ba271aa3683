//! Requests and replies of memcached's text protocol. `binary` has the other one.
//!
//! A request is a line of space-separated words. Storage commands give the length of a value in their fifth word (`ms`
//! in its third). The value follows the line and ends with CRLF:
//!
//! ```text
//! set <key> <flags> <exptime> <bytes> [noreply] CRLF <value> CRLF
//!
//! receive buffer --parse--> Request               whole and small: in place, the hot path
//!       |
//!       +--Incomplete--> Assembler --> Request    cut between receives, large, or broken
//! ```
//!
//! Invariants
//! - The arguments of a `Request` are the words of its line; a value, if one was announced, is the last one.
//! - `parse` accepts only complete, small, well-formed requests and leaves the rest to the `Assembler`, so each error
//!   is raised in one place.
//! - A request's length follows from its line alone, so the next request can still be found after an error.
//!
//! Absent on purpose: what commands mean and how their words are checked.

mod assembler;
pub mod binary;
mod binary_key;
mod line;
mod parse;
pub mod reply;

use crate::Foreign;
pub use crate::assembly::{Fed, FedState, Parsed};
pub use assembler::Assembler;
pub use binary_key::{encode_key, has_binary_key};
pub use line::split_value;
pub use parse::parse;

/// The name of the `delete` that the server sends after a rejected `set`. No client can send a word with a space.
pub const DISCARD: &[u8] = b"delete stale";

/// Longest key, in bytes.
pub const KEY_BYTES_MAX: usize = 250;

/// Maximum line length in bytes before the LF, as in memcached. Retrieval commands may be longer.
pub const LINE_BYTES_MAX: usize = 2048;

/// The longest value, in bytes, that a client may send before it has authenticated. That value holds its user name and
/// password.
pub const UNAUTHENTICATED_VALUE_BYTES_MAX: usize = 16 * 1024;

/// Per-item overhead counted against `Limits::item_bytes_max`: memcached's header with a CAS number, and the CRLF that
/// it stores with the value.
const ITEM_OVERHEAD_BYTES: usize = 48 + 8 + 1 + 2;

/// Bounds on one client's requests.
#[derive(Clone, Copy, Debug)]
pub struct Limits {
    /// Largest item, in bytes: key, value and `ITEM_OVERHEAD_BYTES`. The setting `memcached-item-size-max`.
    pub item_bytes_max: usize,
    /// Longest large value for which memory is available now, in bytes. A longer one is discarded.
    pub large_bytes_max: usize,
    /// Maximum length of a retrieval line, and of a request stored by the `Assembler`; at most 2 GiB. Must not be below
    /// the size of a receive buffer, because `parse` does not check it.
    pub request_bytes_max: usize,
    /// Most words of one line.
    pub words_max: usize,
    /// If false, `UNAUTHENTICATED_VALUE_BYTES_MAX` applies. Authentication changes this, so an unauthenticated client's
    /// requests are parsed and executed one at a time.
    pub authenticated: bool,
}

impl Default for Limits {
    fn default() -> Self {
        Limits {
            item_bytes_max: 1024 * 1024,
            large_bytes_max: 512 * 1024 * 1024,
            request_bytes_max: 1024 * 1024 * 1024,
            words_max: 1024 * 1024,
            authenticated: true,
        }
    }
}

/// Why a fully read request cannot run. Its value is discarded; the words of its line are kept.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Fault {
    /// The value is not closed by CRLF.
    BadChunk,
    /// The item would be larger than `Limits::item_bytes_max`.
    TooLarge,
    /// There is no room to receive the value now.
    NoRoom,
    /// The value is too long for an unauthenticated client.
    AuthenticationTooLong,
}

/// Why nothing more can be read from a client.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Unreadable {
    /// An overlong line. memcached closes such a connection without a reply.
    Line,
    /// An overlong retrieval line, which has a higher limit.
    Keys,
    /// A binary request with impossible lengths.
    Packet(binary::Header),
    /// The client speaks another protocol.
    Foreign(Foreign),
}
