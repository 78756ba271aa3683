//! Tests of whole nodes on simulated time. PINION_SEEDS, such as 0..20, repeats each with other schedules.

#![allow(clippy::unwrap_used, reason = "test helpers may unwrap")]

mod backups;
mod copies;
mod episodes;
mod failures;
mod full_syncs;
mod members;
mod nodes_file;
mod recovery;
mod resets;
mod scaling;
mod secrets;
mod seeds;
mod stalls;
mod users;
