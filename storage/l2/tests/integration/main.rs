//! The SSD tier over a fake disk that the tests control.

#![allow(clippy::unwrap_used, reason = "the helpers of tests are tests")]

mod census;
mod contract;
mod inspect;
mod large;
mod model;
mod rig;
mod walk;
