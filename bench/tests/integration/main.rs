//! `pinion-bench` against servers: its own, and some that lie.

#![allow(clippy::unwrap_used, reason = "the helpers of tests are tests")]

mod cluster;
mod end_to_end;
mod origin;
mod replay;
mod soak;
