//! The operator's view of the server: HTTP endpoints, metrics and the log.

pub mod cores;
pub mod event_log;
pub mod http;
pub mod log_writer;
pub mod logs;
pub mod metrics;
pub mod probes;
pub mod signals;
pub mod status;
