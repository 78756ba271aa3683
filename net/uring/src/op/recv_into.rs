//! A single receive directly into a buffer of the caller.
//!
//! Invariants
//! - `InFlight` owns the `BytesMut` until the completion, so the memory that the kernel writes to stays valid.
//! - `into` grows by exactly what the kernel says it wrote.

use bytes::BytesMut;
use io_uring::{opcode, types};

use super::{Code, Outcome, Prepared};
use crate::in_flight::{InFlight, Incoming};
use crate::ring::{Event, Socket, Token};

/// Maximum bytes per receive. The kernel faults in their pages, which takes a few hundred microseconds.
pub(crate) const RECEIVE_BYTES_MAX: usize = 256 * 1024;

pub(super) fn start(in_flight: &mut InFlight, token: Token, socket: Socket, mut into: BytesMut) -> Prepared {
    let spare = into.spare_capacity_mut();
    assert!(!spare.is_empty(), "a receive needs room");
    let len = spare.len().min(RECEIVE_BYTES_MAX) as u32;
    let entry = opcode::Recv::new(types::Fd(socket.0), spare.as_mut_ptr().cast(), len).build();
    in_flight.begin_incoming(token, Incoming::RecvInto(into));
    // SAFETY: the address is the spare capacity, at least `len` bytes, of a heap allocation. `in_flight` owns its
    // handle until the final completion (moving the handle does not move the allocation), and nothing else can reach
    // the spare capacity.
    unsafe { Prepared::new(entry, Code::RecvInto, token) }
}

pub(super) fn finish(in_flight: &mut InFlight, token: Token, outcome: Outcome) -> Option<Event> {
    if !matches!(in_flight.incoming(token), Incoming::RecvInto(_)) {
        return None;
    }
    let Incoming::RecvInto(mut into) = in_flight.end_incoming(token) else { return None };
    let got = outcome.result().map(|got| got as usize);
    if let Ok(got) = got {
        assert!(got <= into.capacity() - into.len(), "the kernel respects the length");
        // SAFETY: the kernel wrote `got` bytes directly after the initialised part, within the capacity as asserted.
        unsafe { into.set_len(into.len() + got) };
    }
    Some(Event::Filled { into, got })
}
