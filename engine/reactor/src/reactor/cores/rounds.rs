//! Sends a round of the replication stream to the cores, and turns a core's share of it into an envelope.
//!
//! The round's reply is the sum of one reply for each core, and one for each command that has to wait there.

use cache::{Prepared, Round};
use protocol::Request;

use crate::connection::replies::ReplyTarget;
use crate::reactor::core::Core;
use crate::reactor::cores::envelope::{Envelope, ReplyEnd};

/// Forwards a round from the primary's connection in slot `index`, as a batch.
pub fn forward(core: &mut Core, index: u32, prepared: &Prepared, request: Request<'_>) {
    let round = Round::new(request);
    let cores = core.cache.cores_of_round(round);
    let Some(connection) = core.connections.at(index) else { return };
    let Some(client) = connection.client else { return };
    connection.in_flight.add(None, connection.replies.pending_count() == 0);
    connection.in_flight.add_key(None);
    // Also without `strict-order`, since the connection's later commands may have the same keys.
    connection.in_flight.round = core.mesh.round();
    let slot = connection.replies.reserve_sum(cores.len(), false);
    let target = ReplyTarget { token: connection.token(), slot, caller: core.cache.caller(client) };
    connection.in_flight.is_congested |= !core.mesh.forward_round(cores, target, *prepared, request.args());
}

/// Fills `share` with this core's commands of the round in `envelope`. Returns false if one of them is invalid.
pub(super) fn unpack(core: &mut Core, envelope: &Envelope, share: &mut Envelope) -> bool {
    let (outer, mut args) = (Vec::from_iter(envelope.args.iter()), Vec::new());
    let round = Round::new(Request::new(&outer));
    let (mut target, mut step) = (envelope.entries[0].target, envelope.entries[0].step);
    share.is_round = true;
    for entry in round.entries() {
        step += u32::from(entry.is_first);
        if core.cache.owns_entry(entry) {
            let Some(prepared) = core.cache.prepare_entry((round, entry), &mut target.caller, &mut args) else {
                return false;
            };
            share.push(target, prepared, step, args.iter().copied());
        }
    }
    true
}

/// Gives the round in `envelope` its reply, which is the first error in `share`. `None` if that was invalid.
pub(super) fn answer(envelope: &mut Envelope, share: Option<&Envelope>) {
    let reply = share.map_or(&b"-ERR the stream has an invalid command\r\n"[..], |share| {
        (envelope.cold_count, envelope.late_parts) = (share.cold_count, share.late.len());
        let mut from = 0;
        let replies = share.ends.iter().map(|end| end.bytes as usize);
        let mut replies = replies.map(|to| &share.replies.bytes[std::mem::replace(&mut from, to)..to]);
        replies.find(|reply| reply.starts_with(b"-")).unwrap_or(b"+OK\r\n")
    });
    envelope.replies.bytes.extend_from_slice(reply);
    envelope.ends.push(ReplyEnd::of(&envelope.replies));
}
