//! Accepts until cancelled: a submission waits for a connection, and a few more are accepted when it completes.
//!
//! The kernel's multishot accept would take a listener's whole backlog in one call, which can last for milliseconds.
//!
//! Invariants
//! - Accepted sockets are close-on-exec and blocking. On a non-blocking socket, io_uring would return EAGAIN instead of
//!   waiting until the socket is ready.
//! - A connection that arrives for a stale token is closed, never leaked.

use io_uring::{opcode, types};

use super::{Code, Outcome, Prepared};
use crate::in_flight::{InFlight, Incoming};
use crate::ring::{Errno, Event, Socket, Token};
use crate::socket;

/// The most connections per listener and `reap`. The caller spends about 10 us on each.
pub(crate) const ACCEPTS_PER_TURN_MAX: usize = 16;

pub(super) fn start(in_flight: &mut InFlight, token: Token, listener: Socket) -> Prepared {
    in_flight.begin_incoming(token, Incoming::Accept(listener));
    prepare(token, listener)
}

fn prepare(token: Token, listener: Socket) -> Prepared {
    let no_address = (std::ptr::null_mut(), std::ptr::null_mut());
    let entry = opcode::Accept::new(types::Fd(listener.0), no_address.0, no_address.1).flags(libc::SOCK_CLOEXEC);
    // SAFETY: the submission carries no address.
    unsafe { Prepared::new(entry.build(), Code::Accept, token) }
}

/// Passes on the connection of a completion, and up to `more_count` others. Returns the submission that continues.
#[cold]
pub(crate) fn finish(
    in_flight: &mut InFlight,
    token: Token,
    outcome: Outcome,
    more_count: usize,
    mut emit: impl FnMut(Event),
) -> Option<Prepared> {
    let result = outcome.result().map(|_| Socket(outcome.result));
    let Incoming::Accept(listener) = *in_flight.incoming(token) else {
        result.into_iter().for_each(socket::close);
        return None;
    };
    emit(Event::Accepted { result, more: result.is_ok() });
    if result.is_ok() && !in_flight.is_cancelled(token) {
        // The listener blocks, but nobody else takes its connections. The next submission reports any error.
        let accept = |_| socket::is_readable(listener).then(|| socket::accept(listener).ok()).flatten();
        let others = (0..more_count.min(ACCEPTS_PER_TURN_MAX - 1)).map_while(accept);
        others.for_each(|socket| emit(Event::Accepted { result: Ok(socket), more: true }));
        return Some(prepare(token, listener));
    }
    if result.is_ok() {
        emit(Event::Accepted { result: Err(Errno::CANCELED), more: false });
    }
    in_flight.end_incoming(token);
    None
}
