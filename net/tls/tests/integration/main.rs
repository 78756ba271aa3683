//! Loading files, and sessions between two configurations.

#![allow(clippy::unwrap_used, reason = "test helpers may unwrap")]

extern crate testkit as libfuzzer_sys;

#[path = "../../fuzz/fuzz_targets/certificates.rs"]
mod certificates;
mod files;
mod matrix;
mod peers;
mod random_chains;
mod server_names;
mod sessions;
