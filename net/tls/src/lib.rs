//! TLS on rustls, for every port and link of the server.
//!
//! ```text
//!   Options --read the files--> Config --accept, connect--> Session: open(ciphertext), seal(plaintext)
//! ```
//!
//! Invariants
//! - A session does no I/O, so event loops and blocking streams share it.
//! - Files that cannot work are rejected when they are loaded, with one line that names the setting.
//!
//! Absent on purpose: revocation lists, which Redis lacks too, and early data, which could replay a write.

#![forbid(unsafe_code)]

mod certificate;
mod config;
mod database;
mod encoding;
mod failure;
mod files;
mod keys;
mod names;
mod options;
mod paths;
mod session;
mod signatures;
mod sni;
mod suites;
#[doc(hidden)]
pub mod testing;
mod tickets;
mod trust;

pub use certificate::NameField;
pub use config::{Config, Expiries, LINK_TLS_PROTOCOL, Service, SharedConfig, Target};
pub use database::{DatabaseOptions, server_end_point};
pub use failure::Failure;
pub use files::LoadError;
pub use options::{ClientAuth, KeyPairFiles, Options};
pub use session::Session;

/// The first byte of every TLS connection: the record type of a handshake.
pub const FIRST_BYTE: u8 = 22;
