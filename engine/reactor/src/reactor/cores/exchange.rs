//! Handles messages from other cores: executes their requests and delivers the replies to ours.
//!
//! Invariants
//! - Messages from one core are handled in the order in which they were sent.
//! - Requests run in the order of their tickets, and a loan takes its place among them.
//! - While this core waits for a loan to start or end, it handles only loan messages.

use std::time::Duration;

use cache::{Attachment, Cache, CoreId, Grants, LARGE_REPLY_BYTES, Outcome, SCRIPT_QUEUE, SerialPosition};
use mesh::{Received, TicketCounter};
use protocol::{Reply, Request, Spliced};
use uring::Ring;

use crate::reactor::clients::accept;
use crate::reactor::clients::limits::BATCH_MAX;
use crate::reactor::clients::listeners::Listeners;
use crate::reactor::core::Core;
use crate::reactor::cores::envelope::{Entry, Envelope, Repeat, ReplyEnd};
use crate::reactor::cores::mesh::{LoanMessage, MeshMessage};
use crate::reactor::cores::{borrow, rebalance, rounds};
use crate::reactor::execute::{effects, jobs, scripts};
use crate::reactor::fetch::waiters::Waiter;

/// The pause between two attempts to get the script lock. Its holder may need this CPU.
const SCRIPT_LOCK_POLL: Duration = Duration::from_micros(20);
/// A ticket that is further ahead of this core's clock was drawn before the clock was set back.
const CLOCK_LEAD_MS_MAX: u64 = 50;

/// Runs every request up to the horizon, and handles the messages that precede them. Stops early at a loan's ticket,
/// and then returns the horizon.
#[inline(never)]
fn drain<R: Ring>(core: &mut Core, ring: &mut R, listeners: &Listeners, horizon: Option<u64>) -> Option<u64> {
    let (horizon, spare_bytes) = (core.mesh.begin_drain(horizon, core.now.unix_ms), core.buffers.room.spare_bytes);
    while !core.mesh.is_halted
        && let Some((from, message)) = core.mesh.next_message()
    {
        handle(core, ring, listeners, from, message);
    }
    core.buffers.room.spare_bytes = spare_bytes;
    if !core.mesh.executed.is_empty() {
        core.flush_journal();
        let mut executed = std::mem::take(&mut core.mesh.executed);
        executed.drain(..).for_each(|(from, envelope)| core.mesh.answer(from, MeshMessage::Envelope(envelope)));
        core.mesh.executed = executed;
    }
    if core.mesh.is_halted {
        return Some(horizon);
    }
    core.mesh.end_drain(horizon);
    pass(core, horizon);
    None
}

/// Puts the next commands of this core after the batch with `ticket`.
#[inline(always)]
fn pass(core: &mut Core, ticket: u64) {
    use_time_of(core, ticket);
    core.reach(SerialPosition::after(ticket), false);
}

/// Makes the next commands see the time of `ticket`, unless the clock has been set back since.
#[inline(always)]
fn use_time_of(core: &mut Core, ticket: u64) {
    let (time_ms, now_ms) = (TicketCounter::time_ms_of(ticket), core.now.unix_ms);
    let time_ms = if time_ms <= now_ms + CLOCK_LEAD_MS_MAX { time_ms } else { now_ms };
    if time_ms != core.cache.clock_ms() {
        core.mesh.on_time_change.iter_mut().for_each(|notify| notify(core.cache.clock_ms()));
        core.cache.set_time(time_ms);
    }
}

/// Handles the messages that have arrived. Unless the core halts for a loan, requests that it has received from clients
/// before this call may then run at once.
pub fn receive<R: Ring>(core: &mut Core, ring: &mut R, listeners: &Listeners) {
    // The next loan is granted after an interrupted drain's horizon, so a core serves its clients between two loans.
    let horizon = core.mesh.interrupted_horizon.take();
    core.mesh.interrupted_horizon = drain(core, ring, listeners, horizon);
}

/// Gives a tick that runs this core's loan the time of that loan's ticket.
pub fn stay_at_loan(core: &mut Core) {
    use_time_of(core, core.mesh.ticket());
}

/// True if the next `receive` continues a drain, and so does not cover new input.
#[inline]
pub fn is_interrupted(core: &Core) -> bool {
    core.mesh.interrupted_horizon.is_some()
}

/// Runs the requests that this core has sent to itself in this tick, and all that precede them.
pub fn receive_own<R: Ring>(core: &mut Core, ring: &mut R, listeners: &Listeners) {
    drain(core, ring, listeners, None);
}

/// Handles loan messages and holds the rest, while this core waits for its own shards or for those of lenders.
#[inline(never)]
pub fn receive_loan_messages(core: &mut Core) {
    for from in core.mesh.senders().iter() {
        while let Some(received) = core.mesh.receive(from) {
            match received {
                Received::Control(MeshMessage::Loan(message)) | Received::Answer(MeshMessage::Loan(message)) => {
                    borrow::on_message(core, from, message);
                }
                received => core.mesh.hold(from, received),
            }
        }
    }
}

fn handle<R: Ring>(core: &mut Core, ring: &mut R, listeners: &Listeners, from: CoreId, message: Received<MeshMessage>) {
    match message {
        Received::Request(MeshMessage::Envelope(mut envelope)) => {
            use_time_of(core, core.mesh.ticket());
            if envelope.is_round {
                execute_round(core, &mut envelope, from);
            } else {
                execute(core, &mut envelope, from);
            }
            effects::apply(core);
            if from == core.id() {
                on_returned(core, from, envelope);
            } else if core.cache.shards.observers.is_journaled() {
                // All cores share the journal's queue, so it is flushed once for all envelopes of a tick.
                core.mesh.executed.push((from, envelope));
            } else {
                core.mesh.answer(from, MeshMessage::Envelope(envelope));
            }
        }
        Received::Answer(MeshMessage::Envelope(envelope)) => {
            core.mesh.cold_requests += envelope.cold_count;
            on_returned(core, from, envelope);
        }
        Received::Request(MeshMessage::Loan(message @ LoanMessage::Ask(_))) => {
            pass(core, core.mesh.ticket());
            borrow::on_message(core, from, message);
        }
        Received::Answer(MeshMessage::Loan(message)) => borrow::on_message(core, from, message),
        Received::Request(_) | Received::Answer(_) => unreachable!("only envelopes and shards are requested"),
        Received::Control(message) => handle_control(core, ring, listeners, from, message),
    }
}

/// Delivers the replies in an envelope that core `from` has executed.
fn on_returned(core: &mut Core, from: CoreId, mut envelope: Box<Envelope>) {
    if !envelope.is_round {
        core.mesh.commands_per_slice =
            core.mesh.cost.record(envelope.entries.len(), envelope.spent_ns, core.limits.budget_ns);
    } else if let Some(connection) = core.connections.get(envelope.entries[0].target.token) {
        connection.replies.add_parts(envelope.entries[0].target.slot, envelope.late_parts);
    }
    if !envelope.grants.is_empty() {
        core.cache.store_copies(from, &mut envelope.grants);
    }
    deliver(core, &mut envelope);
    core.mesh.recycle(from, envelope);
}

#[inline(never)]
fn handle_control<R: Ring>(core: &mut Core, ring: &mut R, listeners: &Listeners, from: CoreId, message: MeshMessage) {
    match message {
        MeshMessage::Envelope(_) => unreachable!("an envelope is not a control message"),
        MeshMessage::Task { token, task, after } => {
            pass(core, after);
            core.refresh_stats(task.shows());
            let answer = task.run(&mut core.cache);
            core.flush_journal();
            core.mesh.control(from, MeshMessage::TaskResult { token, answer });
            effects::apply(core);
        }
        MeshMessage::TaskResult { token, answer } => {
            core.mesh.unanswered -= 1;
            if token == scripts::TOKEN {
                core.cache.put_script_result(from, answer);
            } else if token != rebalance::TOKEN {
                jobs::on_answer(core, token, from, answer);
            } else if core.rebalancer.on_answer(from, answer, core.cache.shards.core_count()) && !core.stopping {
                // Do not start a loan while shutting down: this core may already count as drained, so the lenders could
                // exit.
                core.rebalancer.decide(&core.cache, &mut core.loans);
            }
        }
        MeshMessage::LateReplies(mut envelope) => {
            core.mesh.cold_requests -= envelope.cold_count;
            deliver(core, &mut envelope);
            core.mesh.recycle(from, envelope);
        }
        MeshMessage::MonitorLines(lines) => {
            core.cache.receive_monitor_lines(&lines);
            effects::apply(core);
        }
        MeshMessage::Published(message) => {
            core.cache.receive_message(message);
            effects::apply(core);
        }
        MeshMessage::Invalidations(stale) => {
            core.cache.receive_invalidations(from, stale);
            effects::apply(core);
        }
        MeshMessage::Connection { socket, listener, others } => {
            accept::admit(core, ring, socket, listeners.get(listener), others);
        }
        MeshMessage::Loan(message) => borrow::on_message(core, from, message),
    }
}

/// Executes this core's commands of a round of the replication stream.
#[inline(never)]
fn execute_round(core: &mut Core, envelope: &mut Envelope, from: CoreId) {
    let mut share = core.mesh.pool.take();
    let is_valid = rounds::unpack(core, envelope, &mut share);
    if is_valid {
        share.ticket.clone_from(&envelope.ticket);
        execute(core, &mut share, from);
        share.ticket = None;
    }
    rounds::answer(envelope, is_valid.then_some(&share));
    core.mesh.pool.put(share);
}

/// Executes the requests from core `from` in order. A request whose value must first be fetched from the SSD or an
/// origin is queued, and its reply follows in a later envelope.
fn execute(core: &mut Core, envelope: &mut Envelope, from: CoreId) {
    let (is_round, is_journaled) = (envelope.is_round, core.cache.shards.observers.is_journaled());
    let Envelope {
        args, entries, repeats, attachments, replies, ends, grants, late, cold_count, spent_ns, ticket, ..
    } = envelope;
    *spent_ns = 0;
    let mut cold = Vec::new();
    let mut storage = std::mem::take(&mut core.envelope_args);
    let mut list = storage.lend();
    list.extend(args.iter());
    let mut args_from = 0;
    let (reply_bytes_max, scarce_bytes) = reply_limits(core, is_round);
    for batch in entries.chunks(BATCH_MAX) {
        let cache = &mut *core.cache;
        if batch.len() > 1 {
            cache.prefetch_items(batch, |entry| &entry.prepared);
        }
        cache.begin_batch();
        let began_ns = cache.last_reading_ns();
        for entry in batch {
            if is_journaled {
                begin_record(core, entry, is_round);
            }
            let cache = &mut *core.cache;
            let args_to = entry.args_to as usize;
            let request = Request::new(&list[std::mem::replace(&mut args_from, args_to)..args_to]);
            let caller = &entry.target.caller;
            let mut bytes_max = replies.bytes.len().saturating_add(reply_bytes_max);
            if replies.bytes.len() > scarce_bytes {
                (bytes_max, cache.lacks_reply_memory) = (bytes_max.min(replies.bytes.len() + LARGE_REPLY_BYTES), true);
            }
            let reply = Reply::new(&mut replies.bytes, &mut replies.splices, caller.version());
            let mut reply = reply.for_connection(bytes_max);
            let mut attachment = None;
            let outcome = if entry.prepared.needs_attachment() | cache.scripts.awaits_lock() {
                attachment = entry.prepared.needs_attachment().then(|| attachments.pop_front()).flatten();
                execute_slow(cache, core.sleep, entry, attachment.as_mut(), request, &mut reply)
            } else {
                cache.execute_for(caller, &entry.prepared, request, &mut reply)
            };
            if !matches!(outcome, Outcome::Done) {
                let index = ends.len();
                late.push(index as u32);
                let repeated = repeats.iter().filter(|repeat| repeat.of == index).map(|repeat| repeat.target);
                let (mut first, holds_batch) = waiter_for(core, from, entry, request, is_round);
                first.batch = ticket.clone().filter(|_| holds_batch);
                let repeated = repeated.map(|target| Waiter::new(from, target, &entry.prepared, request));
                wait(core, outcome, std::iter::once(first).chain(repeated), attachment, &mut cold);
            } else if entry.prepared.wants_copy() | (entry.repeat_count > 0) {
                let start = ends.last().map_or(0, |end| end.bytes as usize);
                after_hot_read(cache, entry, request, &replies.bytes[start..], grants);
            }
            ends.push(ReplyEnd::of(replies));
        }
        core.cache.end_batch();
        *spent_ns += core.cache.last_reading_ns() - began_ns;
        core.charge_budget(began_ns);
        core.ticks.record_batch(batch.len());
    }
    take_reply_room(core, replies.bytes.len());
    *cold_count = cold.len();
    for (key, waiter) in cold {
        core.wait_for_disk(key, waiter);
    }
    storage.reclaim(list);
    core.envelope_args = storage;
}

/// The largest reply, and the size of an envelope's replies beyond which large ones are refused. A round has no limits,
/// since an error would stop the replica.
#[inline]
fn reply_limits(core: &Core, is_round: bool) -> (usize, usize) {
    // Each core may have such an envelope on its way.
    let scarce_bytes = core.buffers.room.spare_bytes / core.mesh.core_count();
    if is_round { (usize::MAX, usize::MAX) } else { (core.reply_bytes_max(), scarce_bytes) }
}

/// The position of a request, and whether it is a part. Any command of a round may be a part of a transaction.
#[inline]
fn position_of(core: &Core, entry: &Entry, is_round: bool) -> (SerialPosition, bool) {
    let position = SerialPosition { ticket: core.mesh.ticket(), step: entry.step.into() };
    (position, is_round || entry.prepared.is_written_part())
}

/// Gives the writes of the next request their position.
#[inline(never)]
fn begin_record(core: &mut Core, entry: &Entry, is_round: bool) {
    let (position, is_part) = position_of(core, entry, is_round);
    core.reach(position, is_part);
}

/// The waiter for a request that cannot be answered now. Behind a script it keeps its position.
#[cold]
fn waiter_for(core: &Core, from: CoreId, entry: &Entry, request: Request<'_>, is_round: bool) -> (Waiter, bool) {
    let mut waiter = Waiter::new(from, entry.target, &entry.prepared, request);
    let (position, is_part) = position_of(core, entry, is_round);
    let is_behind = core.cache.has_busy_data() || core.has_script_backlog;
    waiter.position = if is_behind { position } else { SerialPosition::default() };
    (waiter, is_behind && is_part && core.cache.shards.observers.is_journaled())
}

/// Leaves the rest of the drain less room for replies. No account has these bytes before they are delivered.
fn take_reply_room(core: &mut Core, bytes: usize) {
    core.buffers.room.spare_bytes = core.buffers.room.spare_bytes.saturating_sub(bytes);
    core.cache.lacks_reply_memory |= core.buffers.room.spare_bytes == 0;
}

/// Queues a request that cannot be answered now, and its repeats. Those that wait for the SSD or a script go to `cold`.
#[cold]
fn wait(
    core: &mut Core,
    outcome: Outcome,
    mut waiters: impl Iterator<Item = Waiter>,
    mut attachment: Option<Attachment>,
    cold: &mut Vec<(u64, Waiter)>,
) {
    match outcome {
        Outcome::OnDisk { key, .. } => {
            // Later requests for this key have to queue after this one.
            core.cache.fetches.add_awaited(key);
            for mut waiter in waiters {
                waiter.attachment = attachment.take().map(Box::new);
                cold.push((key, waiter));
            }
        }
        Outcome::Deferred { flight, .. } => waiters.for_each(|waiter| core.flight_waiters.push(flight, waiter)),
        Outcome::Job(job) => core.forwarded_script = waiters.next().map(|waiter| (waiter, job)),
        _ => unreachable!("a routed request is not routed again"),
    }
}

/// Counts the repeats of a read that has just run, and grants the copy that it has asked for.
#[inline(never)]
fn after_hot_read(cache: &mut Cache, entry: &Entry, request: Request<'_>, reply: &[u8], grants: &mut Grants) {
    if entry.repeat_count > 0 {
        cache.count_repeats(&entry.target.caller, &entry.prepared, request, reply, entry.repeat_count);
    }
    if entry.prepared.wants_copy() {
        cache.grant_copy(&entry.target.caller, &entry.prepared, request, grants);
    }
}

/// Executes a request that has an attachment, or queues one that follows a script which waits for the script lock.
#[inline(never)]
fn execute_slow(
    cache: &mut Cache,
    sleep: fn(Duration),
    entry: &Entry,
    attachment: Option<&mut Attachment>,
    request: Request<'_>,
    reply: &mut Reply<'_>,
) -> Outcome {
    let Some(attachment) = attachment.filter(|_| !cache.scripts.awaits_lock()) else {
        return Outcome::OnDisk { key: SCRIPT_QUEUE, is_silent: false };
    };
    loop {
        let outcome = cache.execute_attached((&entry.target.caller, attachment), &entry.prepared, request, reply);
        if !cache.must_await_script_lock() {
            return outcome;
        }
        cache.scripts.retry_lock();
        sleep(SCRIPT_LOCK_POLL);
    }
}

/// Delivers an envelope's replies to their connections.
fn deliver(core: &mut Core, envelope: &mut Envelope) {
    if !envelope.repeats.is_empty() {
        deliver_repeats(core, envelope);
    }
    let Envelope { entries, replies, ends, late, .. } = envelope;
    assert_eq!(ends.len(), entries.len(), "each request has a reply");
    if late.is_empty() && replies.splices.is_empty() {
        let mut from = 0;
        for (Entry { target, .. }, to) in entries.iter().zip(ends.iter()) {
            let to = to.bytes as usize;
            core.deliver(target, &replies.bytes[std::mem::replace(&mut from, to)..to], std::iter::empty());
        }
    } else {
        deliver_mixed(core, envelope);
    }
}

/// Delivers a copy of a reply for each repeat of its request. Large values are shared.
#[inline(never)]
fn deliver_repeats(core: &mut Core, Envelope { repeats, replies, ends, late, .. }: &Envelope) {
    for Repeat { target, of } in repeats.iter().filter(|repeat| late.binary_search(&(repeat.of as u32)).is_err()) {
        let (from, to) = (of.checked_sub(1).map_or(ReplyEnd::default(), |before| ends[before]), ends[*of]);
        let (base, splices) = (from.bytes as usize, &replies.splices[from.splices as usize..to.splices as usize]);
        let splices = splices.iter().map(|spliced| Spliced { at: spliced.at - base, ..spliced.clone() });
        core.deliver(target, &replies.bytes[base..to.bytes as usize], splices);
    }
}

/// Delivers replies of which some have large values, or follow later.
#[inline(never)]
fn deliver_mixed(core: &mut Core, envelope: &mut Envelope) {
    let Envelope { entries, replies, ends, late, .. } = envelope;
    let mut splices = replies.splices.drain(..);
    let mut late = late.iter().peekable();
    let mut from = ReplyEnd::default();
    for ((Entry { target, .. }, to), number) in entries.iter().zip(ends.iter()).zip(0..) {
        if late.next_if_eq(&&number).is_some() {
            continue;
        }
        let base = from.bytes as usize;
        let own = splices.by_ref().take((to.splices - from.splices) as usize);
        let mut own = own.map(|spliced| Spliced { at: spliced.at - base, ..spliced });
        core.deliver(target, &replies.bytes[base..to.bytes as usize], &mut own);
        // If the client has disconnected, `deliver` did not consume this reply's spliced values, so skip them.
        own.for_each(drop);
        from = *to;
    }
}
