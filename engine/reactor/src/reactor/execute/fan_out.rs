//! Splits a multi-key request into one request per key, each executed by the core or node that owns the key.
//!
//! All parts travel in the open batch, those for this core too, so the request is atomic. Without `strict-order`, local
//! parts run at once instead. Either each part has its own position in the reply order, or all share one position that
//! sums their integer replies.

use cache::{CoreId, FanOut, Outcome, Prepared, ReplyMerge};
use protocol::{Arg, Reply, Request};

use crate::connection::replies::{Encoded, ReplyTarget, SlotNumber};
use crate::reactor::clients::limits::BATCH_MAX;
use crate::reactor::cluster::codec::ForwardedRequest;
use crate::reactor::cluster::forward;
use crate::reactor::cluster::peers::Recipient;
use crate::reactor::core::Core;
use crate::reactor::cores::mesh::Place;
use crate::reactor::cores::rounds;
use crate::reactor::execute::batch;
use crate::reactor::fetch::waiters::Waiter;

/// Where the replies to the parts go.
#[derive(Clone, Copy)]
struct Destination {
    /// The connection's index.
    index: u32,
    is_silent: bool,
    /// The position in the reply order where the parts' replies are summed. With `None`, each part gets its own.
    sum: Option<SlotNumber>,
    /// The array that the parts' replies are elements of, if it fails as a whole.
    array: Option<SlotNumber>,
}

impl Destination {
    /// Returns the target for a part that completes later.
    #[inline]
    fn reserve(self, core: &mut Core) -> Option<ReplyTarget> {
        let Some(slot) = self.sum else {
            let target = core.reserve_reply(self.index, None, self.is_silent)?;
            if let Some(array) = self.array {
                core.connections.at(self.index)?.replies.add_to_array(array);
            }
            return Some(target);
        };
        let connection = core.connections.at(self.index)?;
        Some(ReplyTarget { token: connection.token(), slot, caller: core.cache.caller(connection.client?) })
    }
}

/// Executes a request key by key.
pub fn execute(core: &mut Core, index: u32, prepared: &Prepared, request: Request<'_>, plan: &FanOut) {
    if plan.merge == ReplyMerge::Round {
        return rounds::forward(core, index, prepared, request);
    }
    // Values from an origin need not fit into the cache, so the reply could otherwise have any size.
    let room_bytes = || usize::try_from(core.cache.memory_limit() / 2).unwrap_or(usize::MAX);
    let Some(connection) = core.connections.at(index) else { return };
    connection.in_flight.add(None, connection.replies.pending_count() == 0);
    let keys = &request.args()[plan.first..];
    let sum = match plan.merge {
        ReplyMerge::Concatenation(_) | ReplyMerge::Array | ReplyMerge::Round => None,
        ReplyMerge::Sum => Some(connection.replies.reserve_sum(keys.len() / plan.width, plan.is_silent)),
    };
    let array = (plan.merge == ReplyMerge::Array && !plan.is_silent)
        .then(|| connection.replies.begin_array(keys.len(), room_bytes()));
    let destination = Destination { index, is_silent: plan.is_silent, sum, array };
    core.mesh.begin_parts();
    if core.cache.is_strictly_ordered() && !core.cache.is_clustered() && array.is_none() && plan.first == 1 {
        forward_parts(core, destination, prepared, request, plan.width);
    } else {
        route_parts(core, destination, prepared, request.args().split_at(plan.first), plan.width);
    }
    core.mesh.seal_if_full();
    let Some(connection) = core.connections.at(index) else { return };
    if let (ReplyMerge::Concatenation(end), false) = (plan.merge, plan.is_silent) {
        connection.replies.tail().bytes.extend_from_slice(end);
    }
    array.into_iter().for_each(|array| connection.replies.end_array(array));
}

/// Puts all parts into the open batch. Each is the request's name and `width` arguments, which is one or two.
#[inline(always)]
fn forward_parts(core: &mut Core, destination: Destination, whole: &Prepared, request: Request<'_>, width: usize) {
    let (Destination { index, is_silent, sum, .. }, args) = (destination, request.args());
    let Core { connections, cache, mesh, buffers, .. } = core;
    let Some((Some(client), connection)) = connections.at(index).map(|it| (it.client, it)) else { return };
    let (token, caller, mut at) = (connection.token(), cache.caller(client), 1);
    if sum.is_none() {
        buffers.set_awaiting(connection, true);
    }
    connection.in_flight.add_key(None);
    connection.in_flight.round = mesh.round();
    while at + width <= args.len() {
        let (part, is_first) = ([args[0], args[at], args[at + width - 1]], at == 1);
        let prepared = cache.prepare_part(client, whole, args[at].bytes(), is_first).1.for_owner();
        let target = ReplyTarget { token, slot: sum.unwrap_or_else(|| connection.replies.reserve(is_silent)), caller };
        let has_room = mesh.forward(
            cache,
            cache.owner_of(&prepared),
            (&target, if is_first { Place::Other } else { Place::Follower }),
            &prepared,
            &part[..=width],
        );
        connection.in_flight.is_congested |= !has_room;
        at += width;
    }
}

/// Like `forward_parts`, but a part may also go to another node, or without `strict-order` run at once.
#[inline(never)]
fn route_parts<'a>(
    core: &mut Core,
    destination: Destination,
    whole: &Prepared,
    (head, keys): (&'a [Arg<'a>], &'a [Arg<'a>]),
    width: usize,
) {
    let part = &mut head.to_vec();
    let mut parts = Vec::with_capacity(BATCH_MAX.min(keys.len()));
    let (is_atomic, first) = (core.cache.is_strictly_ordered(), part.len());
    for keys in keys.chunks(BATCH_MAX * width) {
        prepare(core, destination.index, whole, keys.iter().step_by(width), &mut parts);
        for (args, (owner, prepared)) in keys.chunks(width).zip(&parts) {
            let key = &args[0];
            part.truncate(first);
            part.extend_from_slice(args);
            if let Some(to) = core.cache.cluster.remote_owner(key.bytes()) {
                let Some(target) = destination.reserve(core) else { return };
                let args = [Arg::new(prepared.name().as_bytes()), *key];
                let request = match (prepared.is_memcache(), destination.sum) {
                    (true, _) => ForwardedRequest::memcache_part(Request::new(part)),
                    (false, None) => ForwardedRequest::element(Request::new(&args)),
                    (false, Some(_)) => ForwardedRequest::resp(Request::new(&args)),
                };
                forward::send(core, to, Recipient::Client(target), &request);
            } else if is_atomic {
                forward_part(core, core.cache.owner_of(prepared), prepared.for_owner(), part, destination);
            } else if *owner == core.id() {
                run_local(core, prepared, Request::new(part), destination);
            } else {
                forward_part(core, *owner, prepared.for_owner(), part, destination);
            }
        }
    }
}

/// Fills `parts` with each key's owning core and prepared request, and prefetches the keys that run at once.
fn prepare<'a>(
    core: &mut Core,
    index: u32,
    whole: &Prepared,
    keys: impl Iterator<Item = &'a Arg<'a>>,
    parts: &mut Vec<(CoreId, Prepared)>,
) {
    parts.clear();
    let Some(client) = core.client(index) else { return };
    let cache = &mut *core.cache;
    parts.extend(keys.map(|key| cache.prepare_part(client, whole, key.bytes(), false)));
    if cache.is_strictly_ordered() {
        return;
    }
    cache.prefetch_items(parts, |(_, prepared)| prepared);
}

/// Sends a part to the core that owns its key, unless this core has a copy.
#[inline]
fn forward_part(core: &mut Core, owner: CoreId, mut prepared: Prepared, part: &[Arg<'_>], destination: Destination) {
    let is_hot = !destination.is_silent && core.cache.is_hot_read(&prepared);
    if is_hot && batch::read_copy(core, destination.index, &mut prepared, part[1].bytes()) {
        return;
    }
    if let Some(target) = destination.reserve(core) {
        core.forward(owner, &target, &prepared, part);
    }
}

/// Executes a part whose key this core owns.
fn run_local(core: &mut Core, prepared: &Prepared, request: Request<'_>, destination: Destination) {
    let Some(connection) = core.connections.at(destination.index) else { return };
    let Some(client) = connection.client else { return };
    let caller = core.cache.caller(client);
    let mut scratch = Encoded::default();
    let is_direct = destination.sum.is_none() && !destination.is_silent;
    let encoded = if is_direct { connection.replies.tail() } else { &mut scratch };
    let mut reply = Reply::new(&mut encoded.bytes, &mut encoded.splices, caller.version());
    let outcome = core.cache.execute_for(&caller, prepared, request, &mut reply);
    if let Outcome::Queued { queue, .. } = outcome {
        let Some(target) = destination.reserve(core) else { return };
        core.enqueue(queue, Waiter::new(core.id(), target, prepared, request));
    } else if let Some(slot) = destination.sum {
        let token = connection.token();
        core.deliver(token, slot, &scratch.bytes, std::iter::empty());
    }
}
