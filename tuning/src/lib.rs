//! pinion-tune: inspects a host and proposes a plan for `pinion --plan`, with a reason for each setting.
//!
//! ```text
//! /sys, /proc --probe--> Facts --plan--> Plan (TOML, a reason for each line) --apply--> commands and revert script
//!                                          |                                            pinion --plan
//! a file on an SSD --disk--> the depth ----+                                 --draw--> a picture
//! wake-ups --jitter--> delays per CPU -----+                                 --compare--> before and after
//! ```
//!
//! Invariants
//! - Only `apply --yes` leaves the host changed. `compare --yes` reverts its changes, and `disk` removes its file.
//! - Missing, hidden or malformed information counts as unknown, and never fails a command.
//!
//! Absent on purpose: the server, which has its own plan reader.
#![forbid(unsafe_code)]

pub mod apply;
pub mod compare;
pub mod cpus;
pub mod disk;
pub mod draw;
pub mod facts;
pub mod jitter;
pub mod plan;
pub mod probe;
pub mod tree;
mod words;
