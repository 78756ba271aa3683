//! Executes the requests in an envelope, and replaces them with their replies.
//!
//! A request whose value must first be fetched from the SSD or an origin is queued, and its reply follows later.

use std::sync::Arc;
use std::time::Duration;

use cache::{Attachment, Cache, Caller, CoreId, Grants, LARGE_REPLY_BYTES, Outcome, Queue, SerialPosition, WaitReason};
use mesh::TicketCell;
use protocol::{ArgBuffer, Reply, Request};
use uring::Token;

use crate::connection::replies::{Encoded, ReplyTarget};
use crate::reactor::clients::limits::BATCH_MAX;
use crate::reactor::core::Core;
use crate::reactor::cores::envelope::{self, Entry, Envelope, Extras, Repeat};
use crate::reactor::cores::order;
use crate::reactor::fetch::waiters::Waiter;

/// The pause between two attempts to get the script lock. Its holder may need this CPU.
const SCRIPT_LOCK_POLL: Duration = Duration::from_micros(20);

/// The allocations for executing an envelope, kept between envelopes.
#[derive(Default)]
pub struct Scratch {
    args: ArgBuffer,
    entries: Vec<Entry>,
    senders: Vec<(Token, Caller)>,
    replies: Encoded,
    ends: Vec<[u8; 4]>,
    /// The requests that wait for the SSD or a script, each with its queue.
    cold: Vec<(Queue, Waiter)>,
}

/// What the requests of an envelope have in common.
struct Shared<'a> {
    from: CoreId,
    ticket: u64,
    is_round: bool,
    cell: &'a Option<Arc<TicketCell>>,
    repeats: &'a Vec<Repeat>,
}

/// Executes the requests from core `from` in order, at `ticket`.
#[inline(always)]
pub(super) fn execute(core: &mut Core, envelope: &mut Envelope, from: CoreId, ticket: u64) {
    if envelope.has_extras | core.cache.shards.observers.is_journaled() {
        execute_as::<false>(core, envelope, from, ticket);
    } else {
        execute_as::<true>(core, envelope, from, ticket);
    }
}

/// `IS_PLAIN`: there is no journal, and no request has a repeat or an attachment, or asks for a copy.
#[inline(never)]
fn execute_as<const IS_PLAIN: bool>(core: &mut Core, envelope: &mut Envelope, from: CoreId, ticket: u64) {
    order::use_time_of(core, ticket);
    let mut scratch = core.scratch.take().unwrap_or_default();
    let Scratch { args: storage, entries, senders, replies, ends, cold } = &mut *scratch;
    let Envelope { bytes, ticket: cell, spent_ns, is_round, has_extras, extras, .. } = envelope;
    let Extras { large, repeats, attachments, grants, late, .. } = extras;
    let (mut args, large) = (storage.lend(), &*large);
    envelope::read_requests((bytes, |index| &large[index]), entries, senders, &mut args);
    if !IS_PLAIN {
        repeats.iter().for_each(|repeat| entries[repeat.of as usize].repeat_count += 1);
    }
    let shared = Shared { from, ticket, is_round: *is_round, cell, repeats };
    let (is_journaled, limits) = (core.cache.shards.observers.is_journaled(), reply_limits(core, *is_round));
    let (mut rest, awaits_lock) = (&args[..], core.cache.scripts.awaits_lock());
    *spent_ns = 0;
    ends.push(Envelope::end_of(replies));
    for batch in entries.chunks(BATCH_MAX) {
        let began_ns = begin_batch(&mut core.cache, batch);
        for entry in batch {
            if !IS_PLAIN && is_journaled {
                begin_record(core, &shared, entry);
            }
            let (cache, sender) = (&mut *core.cache, &senders[entry.sender as usize]);
            let request = Request::new(rest.split_off(..entry.arg_count as usize).expect("each has its arguments"));
            let (start, mut attachment) = (replies.bytes.len(), None);
            let mut reply = begin_reply(cache, replies, &sender.1, limits);
            let is_slow =
                if IS_PLAIN { awaits_lock } else { entry.prepared.needs_attachment() | cache.scripts.awaits_lock() };
            let outcome = if is_slow {
                attachment =
                    (!IS_PLAIN && entry.prepared.needs_attachment()).then(|| attachments.pop_front()).flatten();
                execute_slow(cache, core.sleep, (&sender.1, attachment.as_mut()), entry, request, &mut reply)
            } else {
                cache.execute_for(&sender.1, &entry.prepared, request, &mut reply)
            };
            if !matches!(outcome, Outcome::Done) {
                let reason =
                    if let Outcome::Queued { queue, .. } = outcome { queue.reason() } else { WaitReason::Script };
                late.push((ends.len() as u32 - 1, reason));
                *has_extras = true;
                let waiters = waiters_for(core, &shared, (entry, ends.len() - 1), sender, request);
                wait(core, outcome, waiters, attachment, cold);
            } else if !IS_PLAIN && entry.prepared.wants_copy() | (entry.repeat_count > 0) {
                *has_extras = true;
                after_hot_read(cache, (&sender.1, entry), request, &replies.bytes[start..], grants);
            }
            ends.push(Envelope::end_of(replies));
        }
        *spent_ns += end_batch(core, batch, began_ns);
    }
    storage.reclaim(args);
    finish(core, envelope, &mut scratch);
    core.scratch = Some(scratch);
}

/// Returns the stopwatch's reading.
#[inline(always)]
fn begin_batch(cache: &mut Cache, batch: &[Entry]) -> u64 {
    if batch.len() > 1 {
        cache.prefetch_items(batch, |entry| &entry.prepared);
    }
    cache.begin_batch();
    cache.last_reading_ns()
}

/// Returns how long the batch has taken.
#[inline(always)]
fn end_batch(core: &mut Core, batch: &[Entry], began_ns: u64) -> u64 {
    core.cache.end_batch();
    core.charge_budget(began_ns);
    core.ticks.record_batch(batch.len());
    core.cache.last_reading_ns() - began_ns
}

/// Moves the replies into the envelope, and queues the requests that wait.
#[inline(always)]
fn finish(core: &mut Core, envelope: &mut Envelope, scratch: &mut Scratch) {
    // The rest of the drain has less room for replies. No account has these bytes before they are delivered.
    core.buffers.room.spare_bytes = core.buffers.room.spare_bytes.saturating_sub(scratch.replies.bytes.len());
    core.cache.lacks_reply_memory |= core.buffers.room.spare_bytes == 0;
    envelope.put_replies(&mut scratch.replies, &scratch.ends);
    if !scratch.cold.is_empty() {
        envelope.extras_mut().cold_count = scratch.cold.len();
        std::mem::take(&mut scratch.cold).into_iter().for_each(|(queue, waiter)| core.enqueue(queue, waiter));
    }
    scratch.entries.clear();
    scratch.senders.clear();
    scratch.ends.clear();
}

/// The largest reply, and the size of an envelope's replies beyond which large ones are refused. A round has no limits,
/// since an error would stop the replica.
#[inline]
fn reply_limits(core: &Core, is_round: bool) -> [usize; 2] {
    // Each core may have such an envelope on its way.
    let scarce_bytes = core.buffers.room.spare_bytes / core.mesh.core_count();
    if is_round { [usize::MAX; 2] } else { [core.reply_bytes_max(), scarce_bytes] }
}

#[inline(always)]
fn begin_reply<'r>(
    cache: &mut Cache,
    replies: &'r mut Encoded,
    caller: &Caller,
    [mut reply_bytes_max, scarce_bytes]: [usize; 2],
) -> Reply<'r> {
    let length = replies.bytes.len();
    if length > scarce_bytes {
        (reply_bytes_max, cache.lacks_reply_memory) = (reply_bytes_max.min(LARGE_REPLY_BYTES), true);
    }
    let reply = Reply::new(&mut replies.bytes, &mut replies.splices, caller.version());
    reply.for_connection(length.saturating_add(reply_bytes_max))
}

/// The position of a request, and whether it is a part. Any command of a round may be a part of a transaction.
#[inline]
fn position_of(shared: &Shared<'_>, entry: &Entry) -> (SerialPosition, bool) {
    let position = SerialPosition { ticket: shared.ticket, step: entry.step.into() };
    (position, shared.is_round || entry.prepared.is_written_part())
}

/// Gives the writes of the next request their position.
#[inline(never)]
fn begin_record(core: &mut Core, shared: &Shared<'_>, entry: &Entry) {
    let (position, is_part) = position_of(shared, entry);
    core.reach(position, is_part);
}

/// The waiters for a request that cannot be answered now, and for its repeats. Behind a script it keeps its position.
#[cold]
fn waiters_for(
    core: &Core,
    shared: &Shared<'_>,
    (entry, index): (&Entry, usize),
    &(token, caller): &(Token, Caller),
    request: Request<'_>,
) -> Vec<Waiter> {
    let waiter = |target| Waiter::new(shared.from, target, &entry.prepared, request);
    let (mut first, (position, is_part)) =
        (waiter(ReplyTarget { token, slot: entry.slot, caller }), position_of(shared, entry));
    if core.cache.has_busy_data() || core.has_script_backlog {
        first.position = position;
        first.batch = shared.cell.clone().filter(|_| is_part && core.cache.shards.observers.is_journaled());
    }
    let repeats = shared.repeats.iter().filter(|repeat| repeat.of as usize == index);
    std::iter::once(first).chain(repeats.map(|repeat| waiter(repeat.target))).collect()
}

/// Queues a request that cannot be answered now, and its repeats. Those that wait for the SSD or a script go to `cold`.
#[cold]
fn wait(
    core: &mut Core,
    outcome: Outcome,
    waiters: Vec<Waiter>,
    mut attachment: Option<Attachment>,
    cold: &mut Vec<(Queue, Waiter)>,
) {
    assert_eq!(core.cache.shards.core(), core.id(), "a stand-in runs no request that may wait");
    let mut waiters = waiters.into_iter();
    match outcome {
        Outcome::Queued { queue: queue @ Queue::Origin(_), .. } => waiters.for_each(|it| core.enqueue(queue, it)),
        Outcome::Queued { queue, .. } => {
            if let Queue::Ssd(key) = queue {
                // Later requests for this key have to queue after this one.
                core.cache.fetches.add_awaited(key);
            }
            for mut waiter in waiters {
                waiter.attachment = attachment.take().map(Box::new);
                cold.push((queue, waiter));
            }
        }
        Outcome::Job(job) => core.forwarded_script = waiters.next().map(|waiter| (waiter, job)),
        _ => unreachable!("a routed request is not routed again"),
    }
}

/// Counts the repeats of a read that has just run, and grants the copy that it has asked for.
#[inline(never)]
fn after_hot_read(
    cache: &mut Cache,
    (caller, entry): (&Caller, &Entry),
    request: Request<'_>,
    reply: &[u8],
    grants: &mut Grants,
) {
    if entry.repeat_count > 0 {
        cache.count_repeats(caller, &entry.prepared, request, reply, entry.repeat_count);
    }
    if entry.prepared.wants_copy() {
        cache.grant_copy(caller, &entry.prepared, request, grants);
    }
}

/// Executes a request that has an attachment, or queues one that follows a script which waits for the script lock.
#[inline(never)]
fn execute_slow(
    cache: &mut Cache,
    sleep: fn(Duration),
    (caller, attachment): (&Caller, Option<&mut Attachment>),
    entry: &Entry,
    request: Request<'_>,
    reply: &mut Reply<'_>,
) -> Outcome {
    let Some(attachment) = attachment.filter(|_| !cache.scripts.awaits_lock()) else {
        return Outcome::queued(Queue::Script);
    };
    loop {
        let outcome = cache.execute_attached((caller, attachment), &entry.prepared, request, reply);
        if !cache.must_await_script_lock() {
            return outcome;
        }
        cache.scripts.retry_lock();
        sleep(SCRIPT_LOCK_POLL);
    }
}
