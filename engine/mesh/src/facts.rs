//! Cumulative counters of a core's port.

/// The mesh counters of one core.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct MeshFacts {
    /// Requests that were sent.
    pub requests_sent: u64,
    /// Responses that were sent.
    pub answers_sent: u64,
    /// Control messages that were sent.
    pub controls_sent: u64,
    /// Messages of all kinds that were received.
    pub received: u64,
    /// Sleeping peers that this core had to wake.
    pub wakes_sent: u64,
    /// Times the core went to sleep.
    pub sleeps: u64,
    /// Sleeps that timed out although messages were pending. Not all are real lost wakes: the sender may have been
    /// about to send its wake, or the wake may have been on its way.
    pub lost_wakes: u64,
}
