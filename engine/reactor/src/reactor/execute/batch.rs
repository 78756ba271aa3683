//! Executes a tick's requests in batches: parse all, prefetch all, then execute in order.
//!
//! Requests borrow from the receive buffers. The index entries and records of all their keys are prefetched before the
//! first request executes, so the CPU cache misses of a batch overlap.
//!
//! Invariants
//! - Requests execute in the order in which they were pushed.
//! - A request that executes outside the batch never overtakes batched requests of its connection: the batch runs
//!   first.

use cache::{Cache, CoreId, Job, Outcome, Prepared};
use cluster::NodeId;
use protocol::{Arg, ArgBuffer, Reply, Request};

use crate::connection::replies::ReplyTarget;
use crate::connection::{Connection, State};
use crate::reactor::clients::limits::BATCH_MAX;
use crate::reactor::clients::reserve;
use crate::reactor::cluster::codec::ForwardedRequest;
use crate::reactor::cluster::forward;
use crate::reactor::cluster::peers::Recipient;
use crate::reactor::core::Core;
use crate::reactor::cores::mesh::Place;
use crate::reactor::execute::{effects, fan_out, order};
use crate::reactor::fetch::waiters::Waiter;

/// A request whose cost depends on its data counts as this many in a batch, since it may take 100 us.
const TIMED_WEIGHT: usize = 8;
/// A request counts once more for each so many of its bytes.
const BYTES_PER_WEIGHT: usize = 256;
/// A request of this size ends its batch.
const LAST_REQUEST_BYTES: usize = 2048;

/// The allocations of a batch, kept between ticks.
#[derive(Default)]
pub struct BatchStorage {
    args: ArgBuffer,
    entries: Vec<Entry>,
}

/// Parsed requests waiting to be executed together.
pub struct Batch<'t> {
    /// The arguments of all requests. The parsers append here.
    pub args: Vec<Arg<'t>>,
    entries: Vec<Entry>,
    /// Some request accesses a value that is stored outside its record, such as a collection.
    has_object: bool,
    /// How much of `BATCH_MAX` the requests take. One that has to run before the next is parsed takes it all: it may
    /// become a job (a blocking or long-running command), or spend the tick's budget.
    weight: usize,
}

struct Entry {
    connection: u32,
    args_from: u32,
    args_to: u32,
    prepared: Prepared,
}

impl Entry {
    #[inline(always)]
    fn request<'a>(&self, args: &'a [Arg<'a>]) -> Request<'a> {
        Request::new(&args[self.args_from as usize..self.args_to as usize])
    }
}

impl BatchStorage {
    /// Creates an empty batch from these allocations.
    #[inline]
    pub fn lend<'t>(&mut self) -> Batch<'t> {
        Batch { args: self.args.lend(), entries: std::mem::take(&mut self.entries), has_object: false, weight: 0 }
    }

    /// Takes back the allocations of an executed batch.
    #[inline]
    pub fn reclaim(&mut self, batch: Batch<'_>) {
        assert!(batch.entries.is_empty(), "a batch is executed before its buffers are recycled");
        self.args.reclaim(batch.args);
        self.entries = batch.entries;
    }
}

impl Batch<'_> {
    /// Adds the request whose arguments start at `args_from`. One that follows a script may have to wait for it.
    #[inline(always)]
    pub fn push(&mut self, connection: u32, args_from: usize, prepared: Prepared, follows_script: bool) {
        let args_to = self.args.len();
        let is_last = prepared.is_barrier() | prepared.is_expensive() | follows_script;
        self.weight += if is_last { BATCH_MAX } else { 1 + usize::from(prepared.is_timed()) * (TIMED_WEIGHT - 1) };
        self.has_object |= prepared.has_object();
        // The casts are safe: a batch has at most BATCH_MAX requests of 2^20 arguments each.
        self.entries.push(Entry { connection, args_from: args_from as u32, args_to: args_to as u32, prepared });
    }

    /// Counts the size of the last request. The eviction and compaction after a write are in proportion to it.
    #[inline]
    pub fn add_bytes(&mut self, bytes: usize) {
        self.weight += if bytes < LAST_REQUEST_BYTES { bytes / BYTES_PER_WEIGHT } else { BATCH_MAX };
    }

    /// True if the batch should be executed now.
    #[inline]
    pub fn is_full(&self) -> bool {
        self.weight >= BATCH_MAX
    }

    /// True if the last request is expensive.
    #[inline]
    pub fn ends_with_expensive(&self) -> bool {
        self.entries.last().is_some_and(|entry| entry.prepared.is_expensive())
    }

    /// Executes all requests in order, and empties the batch.
    pub fn run(&mut self, core: &mut Core) {
        if self.entries.is_empty() {
            return;
        }
        if self.entries.len() > 1 {
            core.cache.prefetch_items(&self.entries, |entry| &entry.prepared);
            if self.has_object {
                self.prefetch_objects(&core.cache);
            }
        }
        core.ticks.record_batch(self.entries.len());
        core.in_batch(|core| {
            let mut entries = self.entries.iter();
            while let Some(entry) = entries.next() {
                if execute(core, entry.connection, &entry.prepared, entry.request(&self.args)) && entries.len() > 0 {
                    entries = forward_followers(core, entry.connection, entries.as_slice(), &self.args).iter();
                }
            }
        });
        self.entries.clear();
        self.args.clear();
        (self.has_object, self.weight) = (false, 0);
        effects::apply(core);
    }

    /// Prefetches values that are stored outside their records. Not inlined, so that other batches do not pay for it.
    #[cold]
    #[inline(never)]
    fn prefetch_objects(&self, cache: &Cache) {
        let mut elsewhere = [None; BATCH_MAX];
        for (number, entry) in elsewhere.iter_mut().zip(&self.entries) {
            *number = cache.prefetch_heap_entry(&entry.prepared);
        }
        for (number, entry) in elsewhere.iter().zip(&self.entries) {
            if let Some(number) = number {
                cache.prefetch_object(&entry.prepared, *number);
            }
        }
    }
}

/// Executes a single request outside any batch, and applies its effects.
pub fn execute_alone(core: &mut Core, index: u32, prepared: &Prepared, request: Request<'_>) {
    core.in_batch(|core| _ = execute(core, index, prepared, request));
    core.mark_dirty(index);
    effects::apply(core);
}

/// Executes one request of an open connection. If it cannot complete here and now, reserves a position for its reply,
/// and forwards or queues it. Returns true if it is for another core.
#[inline(always)]
fn execute(core: &mut Core, index: u32, prepared: &Prepared, request: Request<'_>) -> bool {
    let Some(mut connection) = core.connections.at(index) else { return false };
    if connection.state != State::Open {
        return false;
    }
    if prepared.is_barrier() | connection.in_flight.has_script | connection.replies.is_blocked() | connection.paused {
        let is_ready = prepare_in_order(core, index, prepared, request);
        let Some(again) = core.connections.at(index).filter(|_| is_ready) else { return false };
        connection = again;
    }
    let reply_bytes_max = core.buffers.room.reply_bytes_max(&core.limits);
    // A request for this core's keys cannot run before an earlier one has its place in the order of all cores.
    core.cache.forwards_all = connection.in_flight.round == core.mesh.round() && prepared.may_join_batch();
    let outcome = execute_on(&mut core.cache, connection, reply_bytes_max, prepared, request);
    core.cache.forwards_all = false;
    match outcome {
        Outcome::Done if connection.replies.tail().bytes.len() <= core.buffers.room.checked_bytes => {
            if !std::mem::replace(&mut connection.dirty, true) {
                core.dirty.push(index);
            }
        }
        // The connection is settled when the reply arrives.
        Outcome::OtherCore { core: to, is_silent } => {
            forward_to_core(core, index, prepared, request, to, is_silent);
            return true;
        }
        outcome => follow_up(core, index, prepared, request, outcome),
    }
    false
}

/// Forwards the plain requests with which a pipeline continues after a forwarded one, and returns the other entries.
/// This does what `execute` would, but looks at the connection only once.
#[inline(never)]
fn forward_followers<'e>(core: &mut Core, index: u32, mut entries: &'e [Entry], args: &[Arg<'_>]) -> &'e [Entry] {
    let Core { connections, cache, mesh, .. } = core;
    let (cache, Some(connection)) = (&mut **cache, connections.at(index)) else { return entries };
    let is_plain = !(connection.in_flight.has_script | connection.replies.is_blocked() | connection.paused)
        && entries[0].connection == index
        && mesh.is_last_sender(connection.token())
        && connection.in_flight.round == mesh.round();
    let Some(client) = connection.client.filter(|client| is_plain && cache.has_followers(*client)) else {
        return entries;
    };
    let (token, caller) = (connection.token(), cache.caller(client));
    let Connection { replies, in_flight, .. } = connection;
    in_flight.add_key(None);
    while let [entry, rest @ ..] = entries
        && entry.connection == index
        && !mesh.has_full_envelope()
        && let request = entry.request(args)
        && let Some((to, prepared)) = cache.route_follower(client, &entry.prepared, request)
    {
        in_flight.add(Some(to), false);
        let target = ReplyTarget { token, slot: replies.reserve(false), caller };
        in_flight.is_congested |= !mesh.forward(cache, to, (&target, Place::Follower), &prepared, request.args());
        entries = rest;
    }
    mesh.seal_if_full();
    entries
}

/// Handles the less common outcomes of a request, and a large reply.
#[inline(never)]
fn follow_up(core: &mut Core, index: u32, prepared: &Prepared, request: Request<'_>, outcome: Outcome) {
    let Some(connection) = core.connections.at(index) else { return };
    match outcome {
        Outcome::Done => pause_if_unread(core, index),
        Outcome::Close if connection.client.is_some_and(|it| core.cache.is_in_reserve(it)) => {
            reserve::refuse(core, index)
        }
        Outcome::Close => connection.state = State::Draining,
        Outcome::Job(job) => {
            connection.replies.push_job(job);
            core.jobs.push(index);
        }
        Outcome::OtherCore { core: to, is_silent } => forward_to_core(core, index, prepared, request, to, is_silent),
        Outcome::OtherNode { node: to, is_silent } => forward_to_node(core, index, prepared, request, to, is_silent),
        Outcome::Queued { queue, is_silent } => {
            let Some(target) = core.reserve_reply(index, None, is_silent) else { return };
            core.enqueue(queue, Waiter::new(core.id(), target, prepared, request));
        }
        Outcome::FanOut(plan) => fan_out::execute(core, index, prepared, request, &plan),
    }
    core.mark_dirty(index);
}

#[cold]
fn pause_if_unread(core: &mut Core, index: u32) {
    core.pause_if_unread(index);
    // The next requests of the batch may be other clients'.
    core.review_if_changed();
}

/// Readies a request that may depend on earlier ones. Returns false if it was postponed until they are answered, or
/// until the client has read their replies.
#[inline(never)]
fn prepare_in_order(core: &mut Core, index: u32, prepared: &Prepared, request: Request<'_>) -> bool {
    let is_paused = core.connections.at(index).is_some_and(|connection| connection.paused);
    if !is_paused && !order::must_wait(core, index, prepared, request) {
        core.refresh_stats_for(index, prepared);
        return true;
    }
    if let Some(connection) = core.connections.at(index) {
        connection.replies.push_job(Box::new(Job::postponed(*prepared, request)));
    }
    core.jobs.push(index);
    core.mark_dirty(index);
    false
}

/// Forwards a request to the core that owns its keys.
#[inline]
pub fn forward_to_core(
    core: &mut Core,
    index: u32,
    prepared: &Prepared,
    request: Request<'_>,
    to: CoreId,
    is_silent: bool,
) {
    if prepared.needs_attachment() || !is_silent && core.cache.is_hot_read(prepared) {
        return forward_special(core, index, prepared, request, to, is_silent);
    }
    let Some(target) = core.reserve_reply(index, Some(to), is_silent) else { return };
    core.forward(to, &target, &prepared.for_owner(), request.args());
    core.mesh.seal_if_full();
}

/// Like `forward_to_core`, for a request that has an attachment, or else reads a hot key.
#[inline(never)]
fn forward_special(
    core: &mut Core,
    index: u32,
    prepared: &Prepared,
    request: Request<'_>,
    to: CoreId,
    is_silent: bool,
) {
    let (needs_attachment, mut forwarded) = (prepared.needs_attachment(), prepared.for_owner());
    let is_done = match needs_attachment {
        true => !is_silent && borrows_for_script(core, index, prepared, request, to),
        false => read_copy(core, index, &mut forwarded, request.arg(1)),
    };
    if is_done {
        return core.mark_dirty(index);
    }
    let Some(target) = core.reserve_reply(index, Some(to), is_silent) else { return };
    if needs_attachment {
        attach(core, index, &forwarded, request, to);
    }
    core.forward(to, &target, &forwarded, request.args());
    core.mesh.seal_if_full();
}

/// Runs a short script under a loan if its core sleeps, since that loan wakes nobody. Returns false if it has not.
#[inline(never)]
fn borrows_for_script(core: &mut Core, index: u32, prepared: &Prepared, request: Request<'_>, to: CoreId) -> bool {
    let Some(connection) = core.connections.at(index).filter(|it| it.replies.pending_count() == 0) else {
        return false;
    };
    let is_free = core.loans.is_idle() || core.cache.shards.is_borrowing();
    let client = connection.client.filter(|_| is_free && core.cache.allows_stand_in() && core.mesh.is_claimable(to));
    let Some(job) = client.and_then(|it| core.cache.borrow_for_short_script(it, to, prepared, request)) else {
        return false;
    };
    connection.replies.push_job(job);
    core.jobs.push(index);
    true
}

/// Replies to a read of a hot key from this core's copy, if that is possible.
#[inline(never)]
pub fn read_copy(core: &mut Core, index: u32, prepared: &mut Prepared, key: &[u8]) -> bool {
    let Some(connection) = core.connections.at(index) else { return false };
    let is_in_flight = |hash| connection.replies.pending_count() > 0 && connection.in_flight.may_access(hash);
    let (Some(client), false) = (connection.client, prepared.only_key_hash().is_none_or(is_in_flight)) else {
        return false;
    };
    let (version, tail) = (core.cache.session(client).version(), connection.replies.tail());
    core.cache.read_copy(client, prepared, key, &mut Reply::new(&mut tail.bytes, &mut tail.splices, version))
}

/// Puts the session state that a script or transaction needs into the envelope for `to`, ahead of its request.
#[inline(never)]
fn attach(core: &mut Core, index: u32, prepared: &Prepared, request: Request<'_>, to: CoreId) {
    let connection = core.connections.at(index).expect("a reply has just been reserved");
    let client = connection.client.expect("only connections with a session are served");
    connection.in_flight.has_script |= core.cache.may_access_any_key(prepared, request);
    core.mesh.attach(to, core.cache.take_attachment(client, prepared, request));
}

/// Forwards a request to the cluster node that serves its keys.
#[cold]
pub fn forward_to_node(
    core: &mut Core,
    index: u32,
    prepared: &Prepared,
    request: Request<'_>,
    to: NodeId,
    is_silent: bool,
) {
    let Some(target) = core.reserve_reply(index, None, is_silent) else { return };
    if let Some(connection) = core.connections.at(index) {
        connection.size_estimate.record(request.args().iter().map(|arg| arg.bytes().len()).sum());
    }
    let request = ForwardedRequest::new(request, prepared.is_memcache(), is_silent);
    forward::send(core, to, Recipient::Client(target), &request);
}

#[inline(always)]
fn execute_on(
    cache: &mut Cache,
    connection: &mut Connection,
    reply_bytes_max: usize,
    prepared: &Prepared,
    request: Request<'_>,
) -> Outcome {
    let client = connection.client.expect("only connections with a session are served");
    let version = cache.session(client).version();
    let tail = connection.replies.tail();
    let mut reply = Reply::new(&mut tail.bytes, &mut tail.splices, version).for_connection(reply_bytes_max);
    cache.execute(client, prepared, request, &mut reply)
}
