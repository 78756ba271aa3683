//! Wakes a core when a background thread has put a message into its inbox, or has changed something that it follows.
//!
//! The thread writes a byte to a socket pair, on whose other end the core keeps a receive in flight.

use uring::{Chunk, Errno, Op, Ring, Socket, Token};

use crate::connection::transport::NoData;
use crate::reactor::clients::listeners;

/// The token of the receive. Its slot is the last of the range that is reserved for listeners.
pub const TOKEN: Token = Token { slot: listeners::SLOT_END - 1, generation: 0 };

/// The core's end of the socket pair.
#[derive(Clone, Copy, Debug)]
pub struct Doorbell(pub Socket);

impl Doorbell {
    /// Starts the receive.
    pub fn listen(self, ring: &mut impl Ring) {
        ring.push(TOKEN, Op::Recv { socket: self.0 });
    }

    /// Handles a completion of the receive, and restarts it unless the thread has stopped.
    pub fn on_received(self, ring: &mut impl Ring, result: Result<Option<Chunk>, Errno>, more: bool) {
        match result.map_err(NoData::from) {
            Ok(Some(chunk)) => ring.recycle(chunk),
            Err(NoData::NoBuffers | NoData::Interrupted) => {}
            Ok(None) | Err(NoData::Eof | NoData::Failed) => return,
        }
        if !more {
            self.listen(ring);
        }
    }
}
