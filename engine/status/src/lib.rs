//! pinion-status: what a server tells its operator, as plain data.
//!
//! ```text
//! the server's counters --every second--> Status --rules--> problems --> the dashboard, pinion-ctl, /metrics
//! ```
//!
//! Invariant: only [`KeyLists`] and [`advice`] contain key names, values or other text from clients.
#![forbid(unsafe_code)]

pub mod advice;
pub mod backups;
mod doctor;
mod document;
mod keys;
mod problem;
mod rules;
pub mod text;

pub use doctor::{Doctor, problem_ids};
pub use document::*;
pub use keys::{ClientEntry, CommandEntry, HotKey, IndexEntry, KeyLists, LargeKey, Permitted, WaitEntry};
pub use problem::{Problem, Severity};
