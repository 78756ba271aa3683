//! Unwraps the SSD tier's commands, which the replication stream and the AOF carry in a form that Redis can apply too.

use std::borrow::Cow;

use cache::{DEMOTION_MARK, WRAPPED_PREFIX};
use client::{RawCommand, request};

/// The argument of the PING that follows the last item from the primary's SSD.
pub const ALL_ITEMS_SENT: &[u8] = b"pinion-ssd-sent";

/// The encoded command that this one stands for; `None` if it stands for itself.
#[inline]
pub fn unwrapped(command: &RawCommand) -> Option<Cow<'_, [u8]>> {
    match command.args().len() {
        2 if command.is("ping") => command.arg(1).strip_prefix(WRAPPED_PREFIX).map(Cow::Borrowed),
        3 if is_demotion(command) => Some(request([b"PINION", b"DEMOTE", command.arg(1)]).into()),
        _ => None,
    }
}

/// True if the command stands for PINION DEMOTE of its first argument.
#[inline]
pub fn is_demotion(command: &RawCommand) -> bool {
    command.args().len() == 3 && command.arg(2) == DEMOTION_MARK && command.is("unlink")
}
