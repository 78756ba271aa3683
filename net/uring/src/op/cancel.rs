//! Cancels the accept or receive of a token.
//!
//! Invariants
//! - The operation's final completion always arrives: a cancel that fails with "not found" or "already running" while
//!   the operation is in flight is resubmitted. (Between its poll and its next attempt, an operation is in neither of
//!   the lists that the kernel searches.)
//! - A cancel has no event of its own, and a successful one posts no completion at all (CQE_SKIP_SUCCESS).
//!
//! Absent on purpose: cancelling sends. `shutdown` ends them.

use io_uring::squeue::Flags;
use io_uring::{opcode, types};

use super::{Code, Interpretation, Outcome, Prepared};
use crate::in_flight::{InFlight, Incoming};
use crate::ring::Token;
use crate::user_data;

pub(super) fn start(in_flight: &mut InFlight, token: Token) -> Option<Prepared> {
    let code = match in_flight.incoming(token) {
        Incoming::Nothing => return None,
        Incoming::Accept(_) => Code::Accept,
        Incoming::Recv => Code::Recv,
        Incoming::RecvInto(_) => Code::RecvInto,
    };
    in_flight.mark_cancelled(token);
    let target = types::CancelBuilder::user_data(user_data::encode(code, token));
    let entry = opcode::AsyncCancel2::new(target).build().flags(Flags::SKIP_SUCCESS);
    // SAFETY: the submission carries no address; the target is a number.
    Some(unsafe { Prepared::new(entry, Code::Cancel, token) })
}

pub(super) fn finish(in_flight: &mut InFlight, token: Token, outcome: Outcome) -> Interpretation {
    if outcome.result >= 0 || !in_flight.is_cancelled(token) {
        return Interpretation::Nothing;
    }
    match start(in_flight, token) {
        Some(again) => Interpretation::Again(again),
        None => Interpretation::Nothing,
    }
}
