//! Resumes waiting requests once their values have been fetched, and sends each reply to its client's core.

use std::collections::VecDeque;

use cache::{Chunk, FinishedRead, Outcome, RecordEnd, SCRIPT_QUEUE};
use protocol::Reply;

use crate::connection::replies::Encoded;
use crate::reactor::core::Core;
use crate::reactor::execute::effects;
use crate::reactor::fetch::waiters::{LONG_BYTES, Waiter};
use crate::reactor::replication::ReplicationEvent;

/// The most requests answered from completed flights per tick, so that a thundering herd does not delay other clients.
/// A long reply counts as one more for every `LONG_BYTES` of its length.
const REPLIES_PER_TICK_MAX: usize = 512;

/// Runs the requests that were waiting for a key's SSD read, in order. Stops early if one needs another read of that
/// key. Those that were waiting for a script run while the budget lasts.
pub fn after_read(core: &mut Core, arrival: FinishedRead) {
    let Some(mut queue) = core.disk_waiters.queues.remove(&arrival.key) else { return };
    core.cache.begin_batch();
    let until_ns = core.cache.last_reading_ns() + core.limits.budget_ns;
    // The requests of a slow script's own client wait for it, even while those of others get -BUSY.
    let mut skipped = VecDeque::new();
    while let Some(mut waiter) = queue.pop_front() {
        if !core.cache.has_busy_data() {
            core.cache.shards.begin_record(waiter.position, waiter.batch.is_some());
        }
        let mut encoded = Encoded::default();
        let Waiter { target, prepared, request, attachment, .. } = &mut waiter;
        let reply = Reply::new(&mut encoded.bytes, &mut encoded.splices, target.caller.version());
        let (cache, mut reply) = (&mut core.cache, reply.for_connection(core.limits.reply_bytes_max()));
        let outcome = match attachment {
            Some(it) => {
                request.with(|request| cache.execute_attached((&target.caller, it), prepared, request, &mut reply))
            }
            None => cache.execute_fetched(&target.caller, prepared, request, arrival, &mut reply),
        };
        match outcome {
            Outcome::OnDisk { key: SCRIPT_QUEUE, .. } if arrival.key == SCRIPT_QUEUE && cache.is_refusing() => {
                skipped.push_back(waiter);
                continue;
            }
            Outcome::OnDisk { key, .. } if key == arrival.key => {
                queue.push_front(waiter);
                break;
            }
            // After a SWAPDB, the request refers to a different item, so it moves to that item's queue.
            Outcome::OnDisk { key, .. } => {
                core.cache.fetches.add_awaited(key);
                core.disk_waiters.queues.entry(key).or_default().push_back(waiter);
                continue;
            }
            _ => {}
        }
        core.disk_waiters.held_bytes -= waiter.request.held_bytes();
        core.replication.unflushed_batches.extend(waiter.batch.take());
        if waiter.from != core.id() {
            core.mesh.report_cold_done(waiter.from);
        }
        match outcome {
            Outcome::Deferred { flight, .. } => core.flight_waiters.push(flight, waiter),
            Outcome::Job(job) => core.forwarded_script = Some((waiter, job)),
            _ => send_reply(core, &waiter, encoded),
        }
        let is_late = arrival.key == SCRIPT_QUEUE && core.cache.last_reading_ns() > until_ns;
        if is_late && !queue.is_empty() && !core.cache.scripts.has_slow_script() && !core.cache.is_refusing() {
            core.cache.scripts.keep_queuing();
            core.has_script_backlog = true;
            break;
        }
    }
    skipped.into_iter().rev().for_each(|waiter| queue.push_front(waiter));
    core.cache.end_batch();
    core.cache.shards.drop_cold_read();
    if queue.is_empty() {
        core.cache.fetches.remove_awaited(arrival.key);
    } else {
        core.disk_waiters.queues.insert(arrival.key, queue);
    }
    effects::apply(core);
}

/// Propagates the parts of writes that wait for an abandoned script. They will never run, but their other parts have,
/// and they do not depend on the data. Their clients get no reply.
pub fn propagate_waiting_parts(core: &mut Core) {
    core.flush_journal();
    for waiter in core.disk_waiters.queues.get_mut(&SCRIPT_QUEUE).into_iter().flatten() {
        // The batch is complete once this is dropped, after the part has been sent.
        let Some(_batch) = waiter.batch.take() else { continue };
        let Waiter { target, ref request, position, .. } = *waiter;
        let bytes = request.with(|request| client::request(request.args().iter().map(|arg| arg.bytes())));
        let database = target.caller.database();
        let records = vec![RecordEnd { at: bytes.len(), position, database_after: database as u8, is_part: true }];
        let chunk = Chunk { bytes, database, database_after: database, is_broken: false, records };
        core.replication.send(ReplicationEvent::Chunk(chunk));
    }
}

/// Answers a bounded number of the requests whose flights have completed.
pub fn after_flights(core: &mut Core) {
    if !core.flight_waiters.poll(&mut core.cache) {
        return;
    }
    core.cache.begin_batch();
    let (mut replies, bytes_max) = (0, core.limits.reply_bytes_max());
    while replies < REPLIES_PER_TICK_MAX
        && let Some((waiter, encoded, length)) = core.flight_waiters.answer_next(&mut core.cache, bytes_max)
    {
        replies += 1 + length / LONG_BYTES;
        send_reply(core, &waiter, encoded);
    }
    core.cache.end_batch();
    effects::apply(core);
}

fn send_reply(core: &mut Core, waiter: &Waiter, encoded: Encoded) {
    if waiter.from == core.id() {
        core.deliver(waiter.target.token, waiter.target.slot, &encoded.bytes, encoded.splices.into_iter());
    } else {
        core.mesh.reply_late(waiter.from, &waiter.target, encoded);
    }
}
