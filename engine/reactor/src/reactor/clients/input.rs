//! Parses received bytes into requests and has them executed.
//!
//! Complete requests are parsed in place and added to the tick's batch. A request that spans receives, or that has a
//! large value, is assembled in its own buffer and executed alone, after all earlier requests.
//!
//! For fairness, a connection gets `COMMANDS_PER_TICK_MAX` requests and `BYTES_PER_TICK_MAX` bytes per tick, not
//! counting large values, and only while the budget lasts. The rest stays in its backlog of unserved input, and the
//! connection waits for a turn in the run list. A client that does not read its replies is not served.
//!
//! This module does no I/O. `lifecycle` chooses the next receive from the state that this module leaves.

use protocol::resp::{FedState, Parsed};
use protocol::{Protocol, Reply, Request};

use crate::connection::assembler::Assembler;
use crate::connection::{COMMANDS_PER_TICK_MAX, CloseReason, Connection, State};
use crate::reactor::clients::protocols::{ClientProtocol, Memcache, Resp};
use crate::reactor::clients::run_list::{Class, LIGHT_BYTES_MAX, Turn};
use crate::reactor::clients::{grants, tls, unauthenticated};
use crate::reactor::core::Core;
use crate::reactor::execute::batch::{Batch, BatchStorage};

/// A client that sends a value of at least this size is likely to send more large values. It is
/// switched to small single receives (`Receiving::Head`), because a multishot receive would pull the next value into
/// the ring's shared buffers before its length is parsed, and all of it would have to be copied.
const HEADS_AFTER_BYTES: usize = 32 * 1024;
/// How many `Receiving::Head` receives follow a large value. Each costs a submission, which is cheap compared to
/// copying a large value.
const HEAD_COUNT: u8 = 32;
/// A client with more unserved input than this is throttled if others are waiting for a turn too.
const THROTTLE_AFTER_BYTES: usize = 8 * 1024;
/// The same if no other is waiting. A multishot receive would copy all that its socket holds in one tick.
const THROTTLE_ALONE_AFTER_BYTES: usize = 128 * 1024;
/// With this many clients waiting and little memory for buffers, all active clients are throttled.
const THROTTLE_ALL_WAITING: usize = 256;
/// For that purpose, a client is active if it has connected or sent something within this time.
const ACTIVE_US: u64 = 10_000_000;
/// The requests of a migration that a tick serves even if its budget is spent.
const IMPORTS_PER_TICK_MIN: u32 = 64;

/// Serves newly received bytes. Whatever cannot be served now goes to the connection's backlog.
pub fn serve_received<'t>(core: &mut Core, batch: &mut Batch<'t>, index: u32, input: &'t [u8]) {
    let (tick, now_us) = (core.tick, core.now.mono_us);
    let Some(connection) = core.connections.at(index) else { return };
    connection.begin_tick(tick);
    let arrived_us = core.ticks.responses.arrival_us(connection, now_us);
    connection.active_us = now_us;
    connection.is_probing = false;
    connection.received_bytes += input.len() as u64;
    if connection.state != State::Open {
        return;
    }
    if !connection.backlog.is_empty() || connection.is_costly && !core.run_list.is_empty() {
        return defer(core, index, input, arrived_us);
    }
    connection.unanswered.begin(arrived_us, &connection.replies, connection.was_served_in(tick));
    connection.is_costly = false;
    if let Some(missing) = connection.assembler.filling() {
        // The rest of a large value is exempt from the quota: deferring it would only add a copy to the backlog.
        connection.bytes_left += missing.min(input.len()) as u32;
    }
    let consumed = serve(core, batch, index, input);
    if consumed < input.len() {
        defer(core, index, &input[consumed..], arrived_us);
    }
}

/// Gives the waiting connections a turn each, as far as each class's part of the budget lasts.
#[inline(never)]
pub fn serve_run_list(core: &mut Core, storage: &mut BatchStorage) {
    // A connection that is queued again during this loop waits for the next tick.
    for (class, count) in Class::ALL.map(|class| (class, core.run_list.len_of(class))) {
        let has_heavy_later = class != Class::Heavy && core.run_list.len_of(Class::Heavy) > 0;
        core.budget.begin_phase(usize::from(has_heavy_later) + usize::from(core.has_long_work()));
        for _ in 0..count {
            let Some(waiting) = core.run_list.pop(class) else { break };
            take_turn(core, storage, waiting);
            if core.budget.is_spent() && class != Class::Priority {
                break;
            }
        }
    }
}

/// Throttles clients before they prove heavy, if memory for buffers is scarce and many wait. Otherwise each would first
/// deliver all that its socket holds.
#[cold]
pub fn throttle_all(core: &mut Core) {
    let now_us = core.now.mono_us;
    let is_needed =
        core.run_list.len() >= THROTTLE_ALL_WAITING || core.is_output_full() || core.pressure.has_waiting_requests;
    if !is_needed || !core.overload.may_throttle_all(now_us) {
        return;
    }
    for index in core.connections.slots() {
        if !core.has_priority(index)
            && let Some(connection) = core.connections.at(index)
            && !connection.is_throttled
            && now_us - connection.active_us < ACTIVE_US
        {
            connection.is_throttled = true;
            core.mark_dirty(index);
        }
    }
}

fn take_turn(core: &mut Core, storage: &mut BatchStorage, Turn { index, since_us }: Turn) {
    let Some(connection) = core.connections.at(index) else { return };
    (connection.on_run_list, connection.is_costly) = (false, false);
    // The wait for this turn was not idle time.
    connection.active_us = core.now.mono_us;
    // The slot may have been reused since it was queued.
    let waited_us = core.now.mono_us - since_us.max(connection.opened_us);
    let sheds = core.overload.sheds(core.now.mono_us, waited_us, core.limits.overload_timeout_us);
    let sheds = sheds && !core.has_priority(index);
    core.cache.shed_expensive(sheds);
    serve_backlog(core, storage, index);
    core.cache.shed_expensive(false);
    core.mark_dirty(index);
}

/// Serves a connection's backlog, up to its quota for this tick.
fn serve_backlog(core: &mut Core, storage: &mut BatchStorage, index: u32) {
    let tick = core.tick;
    let Some(connection) = core.connections.at(index) else { return };
    connection.begin_tick(tick);
    if connection.backlog.is_empty() {
        return core.recharge(index);
    }
    let mut backlog = std::mem::take(&mut connection.backlog);
    connection.unanswered.begin([backlog.arrived_us[0]; 2], &connection.replies, connection.was_served_in(tick));
    let last_us = backlog.serve(|input| {
        let mut batch = storage.lend();
        let consumed = serve(core, &mut batch, index, input);
        batch.run(core);
        storage.reclaim(batch);
        consumed
    });
    let Some(connection) = core.connections.at(index) else { return };
    connection.unanswered.extend_to(last_us);
    if connection.state != State::Open {
        return;
    }
    connection.backlog = backlog;
    core.schedule_backlog(index);
    core.recharge(index);
}

/// Like `serve_backlog`, for at most `count` requests.
pub fn serve_some(core: &mut Core, storage: &mut BatchStorage, index: u32, count: u32) {
    let tick = core.tick;
    let Some(connection) = core.connections.at(index) else { return };
    connection.begin_tick(tick);
    let withheld = connection.commands_left.saturating_sub(count);
    connection.commands_left -= withheld;
    serve_backlog(core, storage, index);
    if let Some(connection) = core.connections.at(index) {
        connection.commands_left += withheld;
    }
}

#[inline(never)]
fn defer(core: &mut Core, index: u32, rest: &[u8], arrived_us: [u64; 2]) {
    let has_priority = core.has_priority(index);
    let Some(connection) = core.connections.at(index) else { return };
    if connection.state != State::Open {
        return;
    }
    connection.backlog.push(rest, arrived_us);
    core.buffers.recharge(connection);
    let allowed_bytes = match core.buffers.is_crowded() {
        true => LIGHT_BYTES_MAX,
        false if core.run_list.len() > usize::from(connection.on_run_list) => THROTTLE_AFTER_BYTES,
        false => THROTTLE_ALONE_AFTER_BYTES,
    };
    connection.is_throttled = !has_priority && (connection.is_throttled || connection.backlog.len() > allowed_bytes);
    core.schedule_backlog(index);
    // `settle` reconsiders the receive.
    core.mark_dirty(index);
    unauthenticated::enforce_memory_limit(core, index);
}

/// Parses and executes requests from the start of `input`. Returns the number of bytes consumed.
#[inline]
fn serve<'t>(core: &mut Core, batch: &mut Batch<'t>, index: u32, input: &'t [u8]) -> usize {
    match core.connections.at(index).map(|connection| connection.assembler.protocol()) {
        Some(Protocol::Resp) => serve_as::<Resp>(core, batch, index, input),
        Some(Protocol::Memcache) => serve_as::<Memcache>(core, batch, index, input),
        None => 0,
    }
}

fn serve_as<'t, P: ClientProtocol>(core: &mut Core, batch: &mut Batch<'t>, index: u32, input: &'t [u8]) -> usize {
    let mut at = 0;
    let mut limits = P::limits(core, index);
    let Some(connection) = core.connections.at(index) else { return at };
    let window = core.buffers.window_of(connection);
    // Any request in the batch may turn out to need a place in the window.
    let mut places = window.saturating_sub(connection.replies.pending_count());
    let mut pending_max = core.limits.pending_max.min(window);
    while at < input.len() {
        if core.budget.is_spent() && must_yield(core, index) {
            return at;
        }
        let Some(connection) = core.connections.at(index) else { return at };
        if !connection.may_serve(pending_max) || core.mesh.is_stopped() {
            return at;
        }
        if !connection.assembler.is_idle() {
            match assemble::<P>(core, batch, index, &input[at..]) {
                Some(consumed) => at += consumed,
                None => return at,
            }
            continue;
        }
        let is_alone = core.budget.is_spent() || !P::is_authenticated(&limits);
        let count_max = if is_alone { 1 } else { places.clamp(1, connection.commands_left as usize) };
        let bytes_max = connection.bytes_left as usize;
        let Some(client) = connection.client else { return input.len() };
        let sender = (index, client, connection.in_flight.has_script);
        let added = add_requests::<P>(core, batch, sender, &input[at..], &limits, [count_max, bytes_max]);
        at += added.bytes;
        places = places.saturating_sub(added.count);
        let Some(connection) = core.connections.at(index) else { return at };
        connection.commands_left -= added.count as u32;
        connection.unanswered.newest.count += added.count as u32;
        connection.bytes_left = connection.bytes_left.saturating_sub(added.bytes as u32);
        if added.is_incomplete {
            // The request is split, large or malformed. The assembler finds out which.
            match assemble::<P>(core, batch, index, &input[at..]) {
                Some(consumed) => at += consumed,
                None => return at,
            }
        } else if added.count > 0 && (batch.is_full() || places == 0 || !P::is_authenticated(&limits)) {
            let is_expensive = batch.ends_with_expensive();
            batch.run(core);
            if is_expensive && let Some(connection) = core.connections.at(index) {
                connection.is_costly = core.budget.is_spent();
            }
            if places == 0 {
                (pending_max, places) = renew_window(core, index);
            }
            core.pause_if_unread(index);
            if !P::is_authenticated(&limits) {
                unauthenticated::enforce_memory_limit(core, index);
            }
            limits = P::limits(core, index);
        }
    }
    at
}

/// What `add_requests` has taken from its input.
struct Added {
    count: usize,
    bytes: usize,
    /// The next request cannot be parsed in place.
    is_incomplete: bool,
}

/// Adds requests to the batch until it is full or a limit is reached. It runs none, so whether the connection may be
/// served does not change meanwhile. Not inlined, since the parser needs all registers.
#[inline(never)]
fn add_requests<'t, P: ClientProtocol>(
    core: &mut Core,
    batch: &mut Batch<'t>,
    (index, client, follows_script): (u32, cache::ClientIndex, bool),
    input: &'t [u8],
    limits: &P::Limits,
    [count_max, bytes_max]: [usize; 2],
) -> Added {
    let (mut rest, mut count_left) = (input, count_max);
    let rest_bytes_min = input.len().saturating_sub(bytes_max);
    let is_incomplete = loop {
        let args_from = batch.args.len();
        match P::parse(rest, limits, &mut batch.args) {
            Parsed::Request { consumed, .. } => {
                (rest, count_left) = (&rest[consumed..], count_left - 1);
                if consumed >= core.cache.inspected_bytes_min() {
                    P::inspect(core, index, &mut batch.args, args_from);
                }
                let prepared = P::prepare(&core.cache, client, Request::new(&batch.args[args_from..]));
                batch.push(index, args_from, prepared, follows_script);
                batch.add_bytes(consumed);
                if count_left == 0 || rest.len() <= rest_bytes_min || batch.is_full() {
                    break false;
                }
            }
            Parsed::Nothing { consumed } => {
                rest = &rest[consumed..];
                break false;
            }
            Parsed::Incomplete => break true,
        }
    };
    Added { count: count_max - count_left, bytes: input.len() - rest.len(), is_incomplete }
}

/// Call after the requests of a connection's window have run. Returns how many it may have in flight now, and
/// how many more.
#[cold]
fn renew_window(core: &mut Core, index: u32) -> (usize, usize) {
    let Some(connection) = core.connections.at(index) else { return (0, 0) };
    let pending_count = connection.replies.pending_count();
    if pending_count == 0 {
        // No reply will arrive later to set the estimate.
        let mean_bytes =
            connection.replies.encoded_bytes() / (COMMANDS_PER_TICK_MAX - connection.commands_left).max(1) as usize;
        connection.size_estimate.record(mean_bytes);
    }
    let window = core.buffers.window_of(connection);
    (core.limits.pending_max.min(window), window.saturating_sub(pending_count))
}

/// True if a connection has to wait once the budget is spent. Deferring part of a large value would only add a
/// copy. A client that has not authenticated gets one request per tick regardless: if that is AUTH, the pipeline behind
/// it does not count towards the memory limit of such clients.
#[cold]
fn must_yield(core: &mut Core, index: u32) -> bool {
    let (tick, is_authenticated) = (core.tick, core.is_authenticated(index));
    let is_exempt = |it: &Connection| it.assembler.filling().is_some() || !is_authenticated && !it.was_served_in(tick);
    (!core.has_priority(index) || has_imported_enough(core, index))
        && !core.connections.at(index).is_some_and(|it| is_exempt(it))
}

/// A migration has priority, but its whole quota would take a millisecond per tick.
fn has_imported_enough(core: &mut Core, index: u32) -> bool {
    let Some(connection) = core.connections.at(index) else { return false };
    connection.commands_left <= COMMANDS_PER_TICK_MAX - IMPORTS_PER_TICK_MIN
        && connection.client.is_some_and(|it| core.cache.cluster.is_migration_link(core.cache.session(it).id()))
}

/// Feeds the connection's assembler, and executes the request if it is complete. Returns `None` if no more
/// of the input is for this protocol.
#[inline(never)]
fn assemble<P: ClientProtocol>(core: &mut Core, batch: &mut Batch<'_>, index: u32, input: &[u8]) -> Option<usize> {
    if input[0] == ::tls::FIRST_BYTE && tls::begin_upgrade(core, index, input) {
        return None;
    }
    let limits = P::assembly_limits(core, index);
    let connection = core.connections.at(index)?;
    let fed = match P::feed(&core.cache, &mut connection.assembler, input, &limits) {
        Ok(fed) => fed,
        Err(error) => {
            fail::<P>(core, batch, index, &error, input);
            return None;
        }
    };
    connection.bytes_left = connection.bytes_left.saturating_sub(fed.consumed as u32);
    match fed.state {
        FedState::NeedMore => {
            core.buffers.recharge(connection);
            let missing = connection.assembler.filling();
            if missing.is_some_and(|missing| fed.consumed + missing >= HEADS_AFTER_BYTES) {
                connection.heads_left = HEAD_COUNT;
            }
            // Have `settle` reconsider the receive: the request may need a grant, and the rest of a large value may be
            // received straight into its buffer.
            if missing.is_some() || connection.charged_bytes - connection.unread_bytes > grants::EXEMPT_BYTES {
                core.mark_dirty(index);
            }
        }
        FedState::Nothing => P::clear(&mut connection.assembler),
        FedState::Complete => {
            connection.commands_left -= 1;
            connection.unanswered.newest.count += 1;
            batch.run(core);
            execute_assembled::<P>(core, index);
        }
    }
    if !P::is_authenticated(&limits) {
        unauthenticated::enforce_memory_limit(core, index);
    }
    Some(fed.consumed)
}

fn execute_assembled<P: ClientProtocol>(core: &mut Core, index: u32) {
    let Some(connection) = core.connections.at(index) else { return };
    let (Some(client), State::Open) = (connection.client, connection.state) else { return };
    // The request borrows from the assembler while it executes, so move the assembler out of the connection.
    let idle = Assembler::new(connection.assembler.protocol());
    let mut assembler = std::mem::replace(&mut connection.assembler, idle);
    let request_bytes = assembler.held_bytes();
    // The store is about to count the value's memory, so stop counting it as a connection buffer.
    core.buffers.discharge(connection);
    if request_bytes > grants::SMALL_BYTES {
        connection.size_estimate.record(request_bytes);
        core.count_accounts();
    }
    P::execute_assembled(core, index, client, &assembler);
    P::clear(&mut assembler);
    if let Some(connection) = core.connections.at(index)
        && connection.assembler.protocol() == assembler.protocol()
        // An idle assembler has only buffers for reuse.
        && !(core.buffers.is_crowded() && assembler.is_idle())
    {
        connection.assembler = assembler;
    }
    grants::release_after_request(core, index);
    core.recharge(index);
    core.pause_if_unread(index);
}

/// Replies to a protocol error. The connection is closed once the reply is sent.
#[cold]
fn fail<P: ClientProtocol>(core: &mut Core, batch: &mut Batch<'_>, index: u32, error: &P::Error, input: &[u8]) {
    batch.run(core);
    let Some(connection) = core.connections.at(index) else { return };
    let (Some(client), State::Open) = (connection.client, connection.state) else { return };
    let version = core.cache.session(client).version();
    let tail = connection.replies.tail();
    P::write_error(error, input, &mut Reply::new(&mut tail.bytes, &mut tail.splices, version));
    connection.state = State::Draining;
    connection.set_close_reason(CloseReason::Protocol);
    core.counters.protocol_errors += 1;
    if let Some(incident) = P::incident(error) {
        core.cache.note_incident(incident, client);
    }
    core.mark_dirty(index);
}
