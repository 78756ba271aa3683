//! Handles messages from other cores: executes their requests and delivers the replies to ours.
//!
//! Invariants
//! - Messages from one core are handled in the order in which they were sent.
//! - While this core's shards are lent, only loan messages are handled. The others are stashed, in order.

use cache::{Attachment, Cache, CoreId, LARGE_REPLY_BYTES, Outcome, SCRIPT_QUEUE};
use mesh::Received;
use protocol::{Reply, Request, Spliced};
use uring::Ring;

use crate::reactor::clients::accept;
use crate::reactor::clients::limits::BATCH_MAX;
use crate::reactor::clients::listeners::Listeners;
use crate::reactor::core::Core;
use crate::reactor::cores::envelope::{Entry, Envelope, ReplyEnd};
use crate::reactor::cores::mesh::MeshMessage;
use crate::reactor::cores::{borrow, rebalance};
use crate::reactor::execute::{effects, jobs, scripts};
use crate::reactor::fetch::waiters::Waiter;

/// Messages handled per tick from each core. The rest stay in the queue.
const MESSAGES_PER_TICK_MAX: usize = 64;

/// Handles the messages that have arrived; once the time slice is spent, only one from each core. Returns true if more
/// may be waiting.
pub fn receive<R: Ring>(core: &mut Core, ring: &mut R, listeners: &Listeners) -> bool {
    if core.mesh.is_single_core() {
        return false;
    }
    core.slice.restart();
    while let Some((from, received)) = core.mesh.stash.pop_front() {
        handle(core, ring, listeners, from, received);
    }
    let (mut more, mut next) = (false, core.mesh.first_sender());
    while let Some(from) = next {
        let mut left = MESSAGES_PER_TICK_MAX;
        while left > 0
            && let Some(received) = core.mesh.receive(from)
        {
            handle(core, ring, listeners, from, received);
            left = if core.slice.is_spent() { 0 } else { left - 1 };
        }
        more |= left == 0;
        next = core.mesh.next_sender(from);
    }
    if !core.mesh.executed.is_empty() {
        core.flush_journal();
        let mut executed = std::mem::take(&mut core.mesh.executed);
        executed.drain(..).for_each(|(from, envelope)| core.mesh.reply(from, envelope));
        core.mesh.executed = executed;
    }
    more
}

/// Handles loan messages and stashes the rest. Returns true once the shards are back.
pub fn receive_while_lent(core: &mut Core) -> bool {
    let mut next = core.mesh.first_sender();
    while let Some(from) = next {
        while let Some(received) = core.mesh.receive(from) {
            match received {
                Received::Control(MeshMessage::Loan(message)) => borrow::on_message(core, from, message),
                received => core.mesh.stash.push_back((from, received)),
            }
        }
        next = core.mesh.next_sender(from);
    }
    !core.cache.shards.is_lent()
}

fn handle<R: Ring>(core: &mut Core, ring: &mut R, listeners: &Listeners, from: CoreId, message: Received<MeshMessage>) {
    match message {
        Received::Request(MeshMessage::Envelope(mut envelope)) => {
            execute(core, &mut envelope, from);
            if core.cache.shards.observers.is_journaled() {
                // All cores share the journal's queue, so it is flushed once for all envelopes of a tick.
                core.mesh.executed.push((from, envelope));
            } else {
                core.mesh.reply(from, envelope);
            }
        }
        Received::Answer(MeshMessage::Envelope(mut envelope)) => {
            core.mesh.cold_requests += envelope.cold_count;
            core.mesh.commands_per_slice =
                core.mesh.cost.record(envelope.entries.len(), envelope.spent_ns, core.limits.slice_ns);
            if !envelope.grants.is_empty() {
                core.cache.store_copies(from, &mut envelope.grants);
            }
            deliver(core, &mut envelope);
            core.mesh.recycle(envelope);
        }
        Received::Request(_) | Received::Answer(_) => unreachable!("requests and replies travel in envelopes"),
        Received::Control(message) => handle_control(core, ring, listeners, from, message),
    }
}

fn handle_control<R: Ring>(core: &mut Core, ring: &mut R, listeners: &Listeners, from: CoreId, message: MeshMessage) {
    match message {
        MeshMessage::Envelope(_) => unreachable!("an envelope is not a control message"),
        MeshMessage::Task { token, task } => {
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
            core.mesh.recycle(envelope);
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

/// Executes the requests from core `from` in order. A request whose value must first be fetched from the SSD or an
/// origin is queued, and its reply follows in a later envelope.
fn execute(core: &mut Core, envelope: &mut Envelope, from: CoreId) {
    let Envelope { args, entries, attachments, replies, ends, grants, late, cold_count, spent_ns } = envelope;
    *spent_ns = 0;
    let mut cold = Vec::new();
    let mut storage = std::mem::take(&mut core.envelope_args);
    let mut list = storage.lend();
    list.extend(args.iter());
    let mut args_from = 0;
    // Each core may have such an envelope on its way.
    let (reply_bytes_max, scarce_bytes) =
        (core.reply_bytes_max(), core.buffers.room.spare_bytes / core.mesh.core_count());
    for batch in entries.chunks(BATCH_MAX) {
        let cache = &mut *core.cache;
        batch.iter().for_each(|entry| cache.prefetch_slot(&entry.prepared));
        batch.iter().for_each(|entry| cache.prefetch_bucket(&entry.prepared));
        batch.iter().for_each(|entry| cache.prefetch_record(&entry.prepared));
        cache.begin_batch();
        let began_ns = cache.last_reading_ns();
        for entry in batch {
            let args_to = entry.args_to as usize;
            let request = Request::new(&list[std::mem::replace(&mut args_from, args_to)..args_to]);
            let caller = &entry.target.caller;
            let mut bytes_max = replies.bytes.len().saturating_add(reply_bytes_max);
            if replies.bytes.len() > scarce_bytes {
                (bytes_max, cache.lacks_reply_memory) = (bytes_max.min(replies.bytes.len() + LARGE_REPLY_BYTES), true);
            }
            let reply = Reply::new(&mut replies.bytes, &mut replies.splices, caller.version());
            let mut reply = reply.with_limit(bytes_max);
            let mut attachment = None;
            let outcome = if entry.prepared.needs_attachment() | cache.scripts.awaits_lock() {
                attachment = entry.prepared.needs_attachment().then(|| attachments.pop_front()).flatten();
                execute_slow(cache, entry, attachment.as_mut(), request, &mut reply)
            } else {
                cache.execute_for(caller, &entry.prepared, request, &mut reply)
            };
            if !matches!(outcome, Outcome::Done) {
                late.push(ends.len() as u32);
                let mut waiter = Waiter::new(from, entry.target, &entry.prepared, request);
                match outcome {
                    Outcome::OnDisk { key, .. } => {
                        // Later requests for this key have to queue after this one.
                        cache.fetches.add_awaited(key);
                        waiter.attachment = attachment.map(Box::new);
                        cold.push((key, waiter));
                    }
                    Outcome::Deferred { flight, .. } => core.flight_waiters.push(flight, waiter),
                    Outcome::Job(job) => core.forwarded_script = Some((waiter, job)),
                    _ => unreachable!("a routed request is not routed again"),
                }
            } else if entry.prepared.wants_copy() {
                cache.grant_copy(caller, &entry.prepared, request, grants);
            }
            ends.push(ReplyEnd::of(replies));
        }
        cache.end_batch();
        *spent_ns += cache.last_reading_ns() - began_ns;
        core.charge_slice(began_ns);
        core.ticks.record_batch(batch.len());
    }
    *cold_count = cold.len();
    for (key, waiter) in cold {
        core.wait_for_disk(key, waiter);
    }
    storage.reclaim(list);
    core.envelope_args = storage;
    effects::apply(core);
}

/// Executes a request that has an attachment, or queues one that follows a script which waits for the script lock.
#[inline(never)]
fn execute_slow(
    cache: &mut Cache,
    entry: &Entry,
    attachment: Option<&mut Attachment>,
    request: Request<'_>,
    reply: &mut Reply<'_>,
) -> Outcome {
    match attachment.filter(|_| !cache.scripts.awaits_lock()) {
        Some(attachment) => cache.execute_attached((&entry.target.caller, attachment), &entry.prepared, request, reply),
        None => Outcome::OnDisk { key: SCRIPT_QUEUE, is_silent: false },
    }
}

/// Delivers an envelope's replies to their connections.
fn deliver(core: &mut Core, envelope: &mut Envelope) {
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
