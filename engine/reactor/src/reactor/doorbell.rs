//! Wakes a core when a background thread has put a message into its inbox, or has changed something that it follows.
//!
//! The thread writes a byte to a socket pair, on whose other end the core keeps a receive in flight.

use bytes::BytesMut;
use uring::{Errno, Op, Ring, Socket, Token};

use crate::connection::transport::NoData;
use crate::reactor::clients::listeners;

/// The token of the receive. Its slot is the last of the range that is reserved for listeners.
pub const TOKEN: Token = Token { slot: listeners::SLOT_END - 1, generation: 0 };

/// It has a buffer of its own, since one byte per second would slowly make all of the ring's buffers resident.
const BUFFER_BYTES: usize = 256;

/// The core's end of the socket pair.
#[derive(Clone, Copy, Debug)]
pub struct Doorbell(pub Socket);

impl Doorbell {
    /// Starts the receive.
    pub fn listen(self, ring: &mut impl Ring) {
        ring.push(TOKEN, Op::RecvInto { socket: self.0, into: BytesMut::with_capacity(BUFFER_BYTES) });
    }

    /// Handles the completion of the receive, and restarts it unless the senders are gone.
    pub fn on_filled(self, ring: &mut impl Ring, result: Result<usize, Errno>) {
        if let Ok(1..) | Err(NoData::NoBuffers | NoData::Interrupted) = result.map_err(NoData::from) {
            self.listen(ring);
        }
    }
}
