//! Delivers the replies that have come back from other cores to their connections.

use cache::CoreId;
use protocol::Spliced;
use uring::Token;

use crate::reactor::clients::cork::CORK_US;
use crate::reactor::core::Core;
use crate::reactor::cores::envelope::Envelope;
use crate::reactor::cores::message::LateReplies;
use crate::reactor::cores::reply_order::{ReplyOrder, Route, Run, bit_of};

/// Takes back an envelope that core `from` has executed. `deliver_due` delivers its replies.
#[inline(always)]
pub(super) fn on_returned(core: &mut Core, from: CoreId, mut envelope: Box<Envelope>) {
    if !envelope.is_round {
        core.mesh.commands_per_slice =
            core.mesh.cost.record(envelope.count as usize, envelope.spent_ns, core.limits.budget_ns);
    }
    if envelope.has_extras {
        use_extras(core, from, &mut envelope);
    }
    core.mesh.take_back(from, envelope);
}

#[inline(never)]
fn use_extras(core: &mut Core, from: CoreId, envelope: &mut Envelope) {
    if from != core.id() {
        core.mesh.cold_requests += envelope.extras.cold_count;
    }
    if envelope.is_round {
        // A round is a batch of its own, with one slot.
        let order = core.mesh.orders.get(envelope.batch);
        if let Some(connection) = core.connections.get(order.runs[0].token) {
            connection.replies.add_parts(order.routes[0].slot, envelope.extras.late_parts);
        }
    }
    if !envelope.extras.grants.is_empty() {
        core.cache.store_copies(from, &mut envelope.extras.grants);
    }
}

/// Delivers the replies that were not ready when their envelope returned.
pub(super) fn on_late_replies(core: &mut Core, LateReplies { replies, cold_count }: LateReplies) {
    core.mesh.cold_requests -= cold_count;
    for (token, slot, reply) in replies {
        core.deliver(token, slot, &reply.bytes, reply.splices.into_iter());
    }
}

/// Delivers the runs whose envelopes are all back, and whatever has waited long enough for the others.
#[inline(never)]
pub(super) fn deliver_due(core: &mut Core) {
    let mut at = 0;
    while let Some(&batch) = core.mesh.orders.waiting.get(at) {
        let mut order = core.mesh.orders.take(batch);
        let is_late = order.due_us.is_some_and(|due_us| due_us <= core.now.mono_us);
        if std::mem::take(&mut order.has_news) || is_late {
            deliver_batch(core, &mut order, is_late);
        }
        if order.due_us.is_some() {
            at += 1;
        } else if at + 1 == core.mesh.orders.waiting.len() {
            core.mesh.orders.waiting.pop();
        } else {
            // A connection's earlier batches go first, so that its replies need no slots.
            core.mesh.orders.waiting.remove(at);
        }
        core.mesh.orders.put_back(batch, order);
    }
}

#[inline(always)]
fn deliver_batch(core: &mut Core, order: &mut ReplyOrder, is_late: bool) {
    order.is_overdue |= is_late;
    let ReplyOrder { runs, routes, envelopes, back, is_overdue, .. } = order;
    let (mut needed, mut kept_count) = (0, 0);
    for at in 0..runs.len() {
        let Run { token, routes: [from, to], envelopes: bits, .. } = &runs[at];
        let (routes, is_complete) = (&mut routes[*from as usize..*to as usize], bits & !*back == 0);
        if *is_overdue {
            deliver_each(core, *token, routes, envelopes, is_late);
        } else if is_complete {
            deliver_run(core, *token, routes, envelopes);
        } else {
            needed |= bits;
        }
        if !is_complete {
            runs.swap(kept_count, at);
            kept_count += 1;
        }
    }
    runs.truncate(kept_count);
    let mut keeps_envelopes = false;
    for (number, kept) in (0..).zip(envelopes) {
        if let Some(envelope) = kept.take_if(|_| needed & bit_of(number) == 0) {
            core.mesh.pool.put(envelope);
        }
        keeps_envelopes |= kept.is_some();
    }
    order.due_us = keeps_envelopes.then(|| order.due_us.unwrap_or(core.now.mono_us + CORK_US));
}

/// Delivers a run whose replies are all there, and have no large values.
#[inline(always)]
fn deliver_run(core: &mut Core, token: Token, routes: &[Route], envelopes: &[Option<Box<Envelope>>]) {
    let Some(connection) = core.connections.get(token) else { return };
    let (Some(first), Some(last), estimate) = (routes.first(), routes.last(), &mut connection.size_estimate) else {
        return;
    };
    // A request that waits for the SSD or another node may have a slot between them.
    let are_adjacent = last.slot.0.wrapping_sub(first.slot.0) as usize == routes.len() - 1;
    let reply_to = |route: &Route| {
        let envelope = envelopes[route.envelope as usize].as_deref().expect("the run is complete");
        &envelope.bytes[envelope.reply_range(route.index)]
    };
    let write = |out: &mut Vec<u8>| {
        let mut largest = 0;
        for reply in routes.iter().map(reply_to) {
            out.extend_from_slice(reply);
            largest = reply.len().max(largest);
        }
        estimate.record_many(largest, routes.len());
    };
    let mut was_front = are_adjacent && connection.replies.deliver_run(first.slot, routes.len(), write);
    if !was_front {
        for (slot, reply) in routes.iter().map(|route| (route.slot, reply_to(route))) {
            was_front |= connection.replies.deliver(slot, reply, std::iter::empty());
            connection.size_estimate.record(reply.len());
        }
    }
    core.after_delivery(token.slot, was_front);
}

/// Delivers those replies of a run that are there, each to its slot. `is_late`: they have been held back already.
#[inline(never)]
fn deliver_each(
    core: &mut Core,
    token: Token,
    routes: &mut [Route],
    envelopes: &[Option<Box<Envelope>>],
    is_late: bool,
) {
    for route in routes {
        let Some(Some(envelope)) = envelopes.get(route.envelope as usize) else { continue };
        route.envelope = Route::DELIVERED;
        let range = envelope.reply_range(route.index);
        let Some(extras) = envelope.extras() else {
            core.deliver(token, route.slot, &envelope.bytes[range], std::iter::empty());
            continue;
        };
        if let Ok(at) = extras.late.binary_search_by_key(&route.index, |(index, _)| *index) {
            core.connections.get(token).into_iter().for_each(|it| it.in_flight.reason = Some(extras.late[at].1));
        } else {
            // The position of a spliced value is strictly inside its reply. Repeats share the value.
            let before = |position: usize| extras.splices.partition_point(|spliced| spliced.at < position);
            let splices = extras.splices[before(range.start)..before(range.end)].iter();
            let splices = splices.map(|spliced| Spliced { at: spliced.at - range.start, ..spliced.clone() });
            core.deliver(token, route.slot, &envelope.bytes[range.clone()], splices);
        }
    }
    if is_late && let Some(connection) = core.connections.get(token).filter(|connection| connection.dirty) {
        connection.corked_until_us = Some(core.now.mono_us);
    }
}
