//! The io_uring operations, one per file: how each is submitted and how its completions are interpreted.
//!
//! To add an operation, add a file here, a variant of `ring::Op`, and a `Code`.

pub(crate) mod accept;
mod cancel;
mod read;
mod recv;
pub(crate) mod recv_into;
pub(crate) mod send;
mod wake;
mod write;

use io_uring::opcode;
use io_uring::squeue::Entry;
use io_uring::types::CancelBuilder;

use crate::buffers::Buffers;
use crate::in_flight::InFlight;
use crate::ring::{Errno, Event, Op, Token};
use crate::user_data::{self, Code};

/// A submission whose addresses are known to stay valid until its final completion.
pub(crate) struct Prepared(Entry);

impl Prepared {
    /// # Safety
    /// Every address in `entry` must stay valid, unmoved, and for receives untouched by others, until the last
    /// completion of the operation was reaped.
    #[inline]
    unsafe fn new(entry: Entry, code: Code, token: Token) -> Prepared {
        Prepared(entry.user_data(user_data::encode(code, token)))
    }

    /// Cancels every operation of the ring. Its own completion is ignored, since code 0 is not an operation.
    pub(crate) fn cancel_all() -> Prepared {
        Prepared(opcode::AsyncCancel2::new(CancelBuilder::any()).build().user_data(0))
    }

    /// # Safety
    /// As `new`; `entry` has its `user_data`.
    #[cfg(test)]
    pub(crate) unsafe fn raw(entry: Entry) -> Prepared {
        Prepared(entry)
    }

    /// The submission.
    #[inline]
    pub(crate) fn entry(&self) -> &Entry {
        &self.0
    }
}

/// A raw completion from the kernel.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Outcome {
    /// Not negative: the operation's result; negative: minus the error number.
    pub(crate) result: i32,
    /// Further completions will come.
    pub(crate) more: bool,
    /// The provided buffer that was used.
    pub(crate) buffer: Option<u16>,
}

impl Outcome {
    #[inline]
    fn result(self) -> Result<u32, Errno> {
        u32::try_from(self.result).map_err(|_| Errno(self.result.wrapping_neg()))
    }
}

/// The interpretation of a completion.
pub(crate) enum Interpretation {
    /// An event for the caller.
    Event(Event),
    /// Pass the completion to `accept::finish`, which has several events.
    Accepted,
    /// Another ring woke this one.
    Woken,
    /// Waking another ring failed.
    WakeFailed,
    /// Nothing for the caller.
    Nothing,
    /// The operation must be retried with this submission.
    Again(Prepared),
}

/// Starts an operation. `None` if it has nothing to do.
#[inline(always)]
pub(crate) fn start(in_flight: &mut InFlight, token: Token, op: Op) -> Option<Prepared> {
    match op {
        Op::Accept { listener } => Some(accept::start(in_flight, token, listener)),
        Op::Recv { socket } => Some(recv::start(in_flight, token, socket)),
        Op::RecvInto { socket, into } => Some(recv_into::start(in_flight, token, socket, into)),
        Op::Send { socket, out } => Some(send::start(in_flight, token, socket, out)),
        Op::Cancel => cancel::start(in_flight, token),
        Op::Wake { target } => Some(wake::start(target)),
        Op::Read { file, at, bytes, into } => Some(read::start(in_flight, token, file, at, bytes, into)),
        Op::Write { file, at, bytes } => Some(write::start(in_flight, token, file, at, bytes)),
    }
}

/// Interprets a completion.
#[inline]
pub(crate) fn finish(
    in_flight: &mut InFlight,
    buffers: &mut Buffers,
    token: Token,
    code: Code,
    outcome: Outcome,
) -> Interpretation {
    let event = match code {
        Code::Recv => recv::finish(in_flight, buffers, token, outcome),
        Code::Send => send::finish(in_flight, token, outcome),
        Code::RecvInto => recv_into::finish(in_flight, token, outcome),
        Code::Accept => return Interpretation::Accepted,
        Code::Read => read::finish(in_flight, token, outcome),
        Code::Write => write::finish(in_flight, token, outcome),
        Code::Cancel => return cancel::finish(in_flight, token, outcome),
        Code::Wake => return wake::finish(outcome),
    };
    match event {
        Some(event) => Interpretation::Event(event),
        None => Interpretation::Nothing,
    }
}
