//! The operator's view of the server: its status, the dashboard, metrics, probes and the log.

pub mod advice;
pub mod cores;
pub mod event_log;
pub mod http;
pub mod log_writer;
pub mod logs;
pub mod metrics;
pub mod process;
pub mod service;
pub mod signals;
pub mod status;
