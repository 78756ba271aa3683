//! Execution of parsed requests: batches, multi-key fan-out, long-running jobs, slow scripts, and their side effects.

pub(super) mod batch;
pub(super) mod effects;
mod fan_out;
pub(super) mod jobs;
pub(super) mod long;
mod order;
pub(super) mod scripts;
