//! The client side of RESP. Replication, forwarding, slot migration, the bench and the tests all connect through it.
//!
//! ```text
//!   Connection = request encoder + reply Scanner + Reader<Stream>      blocking, pipelined
//!   encode, Scanner, Decoder, SlotMap, Backoff                         no I/O, for callers with an event loop
//! ```
//!
//! Invariants
//! - A [`Stream`] has one owner and cannot be cloned, because TLS records must be sent in order.
//! - Buffers grow with the bytes received, never with a length that the peer announces.
//!
//! Absent on purpose: threads, clocks and retry loops. The caller decides when to reconnect.

#![forbid(unsafe_code)]

mod backoff;
mod connection;
mod decoder;
mod encryption;
mod error;
mod layout;
mod reader;
mod request;
mod slots;
mod stream;
mod sync;
mod url;

pub use backoff::Backoff;
pub use connection::Connection;
pub use decoder::Decoder;
pub use error::Error;
pub use layout::Layout;
pub use protocol::resp::reply::{ReplyError, Scanner, Value};
pub use reader::Reader;
pub use request::{RawCommand, encode, request};
pub use slots::{SLOT_COUNT, SlotMap, key_slot};
pub use stream::{ShutdownHandle, SimulatedNetwork, Stream, try_each};
pub use sync::{parse_classes, sync_interval_ns};
pub use url::{Address, Url};

/// Capacity that a buffer keeps after it has held a large request or reply, in bytes.
pub const RETAINED_BYTES_MAX: usize = 1 << 20;
