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
#[inline]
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
    let mut waiting = std::mem::take(&mut core.mesh.orders.waiting);
    waiting.retain(|&batch| {
        let mut order = core.mesh.orders.take(batch);
        let is_late = order.due_us.is_some_and(|due_us| due_us <= core.now.mono_us);
        if std::mem::take(&mut order.has_news) || is_late {
            deliver_batch(core, &mut order, is_late);
        }
        let keeps_envelopes = order.due_us.is_some();
        core.mesh.orders.put_back(batch, order);
        keeps_envelopes
    });
    core.mesh.orders.waiting = waiting;
}

#[inline(always)]
fn deliver_batch(core: &mut Core, order: &mut ReplyOrder, is_late: bool) {
    order.is_overdue |= is_late;
    let ReplyOrder { runs, routes, envelopes, back, is_overdue, .. } = order;
    let mut needed = 0;
    runs.retain(|Run { token, routes: [from, to], envelopes: bits, .. }| {
        let (routes, is_complete) = (&mut routes[*from as usize..*to as usize], bits & !*back == 0);
        if *is_overdue {
            deliver_each(core, *token, routes, envelopes, is_late);
        } else if is_complete {
            deliver_run(core, *token, routes, envelopes);
        } else {
            needed |= bits;
        }
        !is_complete
    });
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
fn deliver_run(core: &mut Core, token: Token, routes: &mut [Route], envelopes: &[Option<Box<Envelope>>]) {
    let Some(connection) = core.connections.get(token) else { return };
    let (Some(first), Some(last), estimate) = (routes.first(), routes.last(), &mut connection.size_estimate) else {
        return;
    };
    // A request that waits for the SSD or another node may have a slot between them.
    let are_adjacent = last.slot.0.wrapping_sub(first.slot.0) as usize == routes.len() - 1;
    let write = |out: &mut Vec<u8>| {
        let mut largest = 0;
        for route in routes.iter() {
            let envelope = envelopes[route.envelope as usize].as_deref().expect("the run is complete");
            let reply = &envelope.bytes[envelope.reply_range(route.index)];
            out.extend_from_slice(reply);
            largest = reply.len().max(largest);
        }
        estimate.record_many(largest, routes.len());
    };
    if are_adjacent && connection.replies.deliver_run(first.slot, routes.len(), write) {
        core.after_delivery(token.slot, true);
    } else {
        deliver_each(core, token, routes, envelopes, false);
    }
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
        if extras.late.binary_search(&route.index).is_err() {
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
