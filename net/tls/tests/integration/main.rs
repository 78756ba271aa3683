//! Loading files, and sessions between two configurations.

#![allow(clippy::unwrap_used, reason = "test helpers may unwrap")]

mod files;
mod matrix;
mod peers;
mod server_names;
mod sessions;
