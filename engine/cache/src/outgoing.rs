//! Requests to another server, which a thread of this one sends for MIGRATE.

use std::sync::{Arc, OnceLock};
use std::time::Duration;

/// The outcome of each request, with an error reply for the client. A failure of the connection ends the list.
pub type Replies = Arc<OnceLock<Vec<Result<(), String>>>>;

/// Starts to send a pipeline, and sees to it that its replies are set.
pub type PipelineSender = Box<dyn FnOnce(Pipeline)>;

/// Encoded requests for one connection.
#[derive(Default)]
pub struct Pipeline {
    /// The host and the port.
    pub address: (String, u16),
    /// The longest wait for the connection, a write or a reply.
    pub timeout: Duration,
    /// These must succeed before the others are sent.
    pub setup: Vec<Vec<u8>>,
    /// Each in parts.
    pub requests: Vec<Vec<Vec<u8>>>,
    /// The replies to `requests`.
    pub replies: Replies,
}
