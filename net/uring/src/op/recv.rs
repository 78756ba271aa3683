//! Multishot receive: one submission, and a completion per chunk, each in a provided buffer chosen by the kernel.
//!
//! From Linux 6.17 on, a receive ends after `RECEIVE_BYTES_MAX`, so a full socket cannot make one tick long.
//!
//! Invariants
//! - Every buffer that a completion returns is lent to the caller or reclaimed, even if the completion is stale.
//! - Any completion without `more` ends the receive, whatever its result.
//!
//! Absent on purpose
//! - IORING_RECVSEND_POLL_FIRST. On unix sockets (seen on Linux 6.18), a receive armed with it when both data and end
//!   of stream are pending delivers the data but never the end: the kernel checks the socket once per edge, and no
//!   further edge comes. Without the flag the first attempt precedes the poll, which then sees the end. The cost is one
//!   wasted attempt per arming, not per message.
//! - Bundles and incremental buffers. They require tracking offsets across completions and save nothing for small
//!   requests.

use io_uring::{opcode, types};

use super::recv_into::RECEIVE_BYTES_MAX;
use super::{Code, Outcome, Prepared};
use crate::buffers::{self, Buffers};
use crate::in_flight::{InFlight, Incoming};
use crate::ring::{Chunk, Errno, Event, Socket, Token};

#[inline]
pub(super) fn start(in_flight: &mut InFlight, token: Token, socket: Socket) -> Prepared {
    in_flight.begin_incoming(token, Incoming::Recv);
    let mut entry = opcode::RecvMulti::new(types::Fd(socket.0), buffers::GROUP).build();
    if in_flight.limits_receives {
        const OPTLEN_OFFSET: usize = 44;
        // SAFETY: an `Entry` is the kernel's `io_uring_sqe` of 64 bytes, which has the `u32` `optlen` at this offset.
        unsafe { (&raw mut entry).byte_add(OPTLEN_OFFSET).cast::<u32>().write(RECEIVE_BYTES_MAX as u32) };
    }
    // SAFETY: the submission carries no address; the buffers that the kernel chooses are owned by `Buffers`.
    unsafe { Prepared::new(entry, Code::Recv, token) }
}

#[inline]
pub(super) fn finish(in_flight: &mut InFlight, buffers: &mut Buffers, token: Token, outcome: Outcome) -> Option<Event> {
    if !matches!(in_flight.incoming(token), Incoming::Recv) {
        if let Some(buffer) = outcome.buffer {
            buffers.reclaim(buffer);
        }
        return None;
    }
    if !outcome.more {
        in_flight.end_incoming(token);
    }
    Some(Event::Received { result: received(buffers, outcome), more: outcome.more })
}

#[inline]
fn received(buffers: &mut Buffers, outcome: Outcome) -> Result<Option<Chunk>, Errno> {
    match (outcome.result(), outcome.buffer) {
        (Ok(len @ 1..), Some(buffer)) => Ok(Some(buffers.lend(buffer, len))),
        // Data should always come with a buffer. Without one the data is lost, so fail the stream.
        (Ok(1..), None) => Err(Errno(libc::EIO)),
        (empty, buffer) => {
            if let Some(buffer) = buffer {
                buffers.reclaim(buffer);
            }
            if empty == Err(Errno(libc::ENOBUFS)) {
                buffers.starve();
            }
            empty.map(|_| None)
        }
    }
}
