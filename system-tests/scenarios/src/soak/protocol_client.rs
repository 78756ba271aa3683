//! The protocol logic of a soak connection, without I/O.

use harness::clock::Nanos;

/// The client side of a protocol, driven by a session.
pub trait ProtocolClient {
    /// The number of requests in flight.
    fn pending_count(&self) -> usize;
    /// Describes the requests in flight, for error reports.
    fn waiting(&self) -> String;
    /// True if the server may close the connection.
    fn may_be_closed(&self) -> bool;
    /// True if no more requests should be sent.
    fn is_over(&self) -> bool;
    /// Appends the connection's handshake.
    fn handshake(&mut self, out: &mut Vec<u8>, now: Nanos);
    /// Appends a request, or a few that belong together.
    fn ask(&mut self, out: &mut Vec<u8>, now: Nanos);
    /// Appends QUIT.
    fn quit(&mut self, out: &mut Vec<u8>, now: Nanos);
    /// Appends bytes that violate the protocol.
    fn send_garbage(&mut self, out: &mut Vec<u8>, now: Nanos);
    /// Appends MONITOR, if the protocol has it.
    fn start_monitor(&mut self, _out: &mut Vec<u8>, _now: Nanos) {}
    /// Refreshes the client IDs that requests may refer to.
    fn refresh_ids(&mut self) {}
    /// Called when the connection is dropped.
    fn leave(&mut self) {}
    /// Called when the server closes the connection, which some requests ask for.
    fn closed(&mut self) {}
    /// True if a request sent at `sent_at` may be paused or blocked.
    fn may_wait(&self, sent_at: Nanos) -> bool;
    /// Parses and checks one reply at the start of `input`. Returns its length, `None` if incomplete, or the failure.
    fn take(&mut self, input: &[u8], now: Nanos) -> Result<Option<usize>, String>;
}
