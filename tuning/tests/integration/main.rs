//! `pinion-tune` on copies of other hosts' files, and on the host that the tests run on.

#![allow(clippy::unwrap_used, reason = "the helpers of tests are tests")]

mod apply;
mod compare;
mod disk;
mod draw;
mod help;
mod hosts;
mod plan;
mod probe;
mod topologies;

// Registers the commands, which settings may name.
use rig as _;
