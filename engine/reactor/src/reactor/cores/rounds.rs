//! Sends a round of the replication stream to the cores, and turns a core's share of it into an envelope.
//!
//! The round's reply is the sum of one reply for each core, and one for each command that has to wait there.

use cache::{CoreId, Prepared, Round};
use protocol::Request;

use crate::connection::replies::{Encoded, ReplyTarget};
use crate::reactor::core::Core;
use crate::reactor::cores::envelope::{self, Envelope};
use crate::reactor::cores::serve;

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
    connection.in_flight.is_congested |= !core.mesh.forward_round(cores, &target, prepared, request.args());
}

/// Executes this core's commands of the round in `envelope`. Its reply is their first error.
#[inline(never)]
pub(super) fn execute(core: &mut Core, envelope: &mut Envelope, from: CoreId, ticket: u64) {
    let (mut share, mut reply) = (core.mesh.pool.take(), &b"-ERR the stream has an invalid command\r\n"[..]);
    if unpack(core, envelope, &mut share) {
        share.ticket.clone_from(&envelope.ticket);
        serve::execute(core, &mut share, from, ticket);
        share.ticket = None;
        if let Some(extras) = share.extras() {
            let own = envelope.extras_mut();
            (own.cold_count, own.late_parts) = (extras.cold_count, extras.late.len());
        }
        let mut replies = (0..share.count).map(|index| &share.bytes[share.reply_range(index)]);
        reply = replies.find(|reply| reply.starts_with(b"-")).unwrap_or(b"+OK\r\n");
    }
    let mut replies = Encoded { bytes: reply.to_vec(), splices: Vec::new() };
    let end = Envelope::end_of(&replies);
    envelope.put_replies(&mut replies, &[Default::default(), end]);
    core.mesh.pool.put(share);
}

/// Fills `share` with this core's commands of the round in `envelope`. Returns false if one of them is invalid.
fn unpack(core: &mut Core, envelope: &Envelope, share: &mut Envelope) -> bool {
    let (mut entries, mut senders, mut outer, mut args) = (Vec::new(), Vec::new(), Vec::new(), Vec::new());
    let large = |index: usize| &envelope.extras.large[index];
    envelope::read_requests((&envelope.bytes, large), &mut entries, &mut senders, &mut outer);
    let (round, (token, caller)) = (Round::new(Request::new(&outer)), senders[0]);
    let (mut target, mut step, mut run) = (ReplyTarget { token, slot: entries[0].slot, caller }, entries[0].step, 0);
    share.is_round = true;
    for entry in round.entries() {
        step += u32::from(entry.is_first);
        if core.cache.owns_entry(entry) {
            let earlier = target.caller;
            let Some(prepared) = core.cache.prepare_entry((round, entry), &mut target.caller, &mut args) else {
                return false;
            };
            run += u32::from(target.caller != earlier);
            share.push((&target, run), &prepared, step, &args);
        }
    }
    true
}
