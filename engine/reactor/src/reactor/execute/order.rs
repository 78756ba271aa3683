//! Decides whether a request must wait for the earlier requests of its connection.
//!
//! Most requests need not: they follow the earlier ones in the open batch. One that only this core can run, such as a
//! transaction on its keys, waits for them. A script that may access any key runs after all earlier requests and before
//! all later ones. That takes no waiting as long as they all go to one core.

use cache::Prepared;
use protocol::Request;

use crate::reactor::core::Core;

/// True if a request must be postponed until the connection's earlier ones are answered.
#[inline(never)]
pub fn must_wait(core: &mut Core, index: u32, prepared: &Prepared, request: Request<'_>) -> bool {
    let Some(connection) = core.connections.at(index) else { return false };
    let (cache, Some(client)) = (&mut *core.cache, connection.client) else { return false };
    if connection.replies.is_blocked() {
        return true;
    }
    if cache.is_sharing_loan() && prepared.is_barrier() {
        if !cache.may_share_loan(client, prepared) {
            return true;
        }
        core.loans.is_in_use = true;
    }
    let in_flight = &mut connection.in_flight;
    let would_overtake = in_flight.round == core.mesh.round()
        && !prepared.may_join_batch()
        && cache.may_run_here(client, prepared, request);
    if !connection.replies.is_waiting() {
        in_flight.has_script = false;
        return would_overtake;
    }
    // An earlier request may be waiting for the SSD or another node, where it keeps no order with other keys.
    if prepared.is_barrier() && (cache.has_tiers() || cache.cluster.is_rerouting()) {
        return true;
    }
    if would_overtake {
        in_flight.has_conflict = true;
        return true;
    }
    // A command that spans cores runs after all earlier requests, also if it shares a loan.
    let is_ordered = in_flight.has_script || cache.is_sharing_loan() || cache.must_follow_all(prepared, request);
    in_flight.has_conflict = is_ordered
        && !cache.is_session_only(client, prepared)
        && !in_flight
            .only_core
            .is_some_and(|to| to != core.mesh.id() && cache.is_routed_to(client, prepared, request, to));
    in_flight.has_conflict
}
