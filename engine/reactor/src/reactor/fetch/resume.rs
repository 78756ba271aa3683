//! Resumes waiting requests once their values have been fetched, and sends each reply to its client's core.

use cache::{Chunk, FinishedRead, Outcome, Queue, RecordEnd};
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
/// key.
pub fn after_read(core: &mut Core, arrival: FinishedRead) {
    let queue = Queue::Ssd(arrival.key);
    core.cache.begin_batch();
    while let Some(waiter) = core.waiters.pop(queue) {
        if let Some(waiter) = run(core, queue, waiter, Some(arrival)) {
            core.waiters.put_back(queue, waiter);
            break;
        }
    }
    core.cache.end_batch();
    core.cache.shards.drop_cold_read();
    if !core.waiters.has_queue(queue) {
        core.cache.fetches.remove_awaited(arrival.key);
    }
    effects::apply(core);
}

/// Runs the requests that were waiting for a script, in order, while the budget lasts.
pub fn after_script(core: &mut Core) {
    core.cache.begin_batch();
    let until_ns = core.cache.last_reading_ns() + core.limits.budget_ns;
    let mut kept = Vec::new();
    while let Some(waiter) = core.waiters.pop(Queue::Script) {
        if let Some(waiter) = run(core, Queue::Script, waiter, None) {
            kept.push(waiter);
            // The requests of a slow script's own client wait for it, even while those of others get -BUSY.
            if core.cache.is_refusing() {
                continue;
            }
            break;
        }
        let is_late = core.cache.last_reading_ns() > until_ns && core.waiters.has_queue(Queue::Script);
        if is_late && !core.cache.scripts.has_slow_script() && !core.cache.is_refusing() {
            core.cache.scripts.keep_queuing();
            core.has_script_backlog = true;
            break;
        }
    }
    kept.into_iter().rev().for_each(|waiter| core.waiters.put_back(Queue::Script, waiter));
    core.cache.end_batch();
    effects::apply(core);
}

/// Runs a request from `queue`. Returns it if it has to stay in that queue.
fn run(core: &mut Core, queue: Queue, mut waiter: Waiter, arrival: Option<FinishedRead>) -> Option<Waiter> {
    if !core.cache.has_busy_data() {
        core.cache.shards.begin_record(waiter.position, waiter.batch.is_some());
    }
    let mut encoded = Encoded::default();
    let Waiter { target, prepared, request, attachment, .. } = &mut waiter;
    let reply = Reply::new(&mut encoded.bytes, &mut encoded.splices, target.caller.version());
    let (cache, caller, mut reply) =
        (&mut core.cache, &target.caller, reply.for_connection(core.limits.reply_bytes_max()));
    let outcome = match (attachment, arrival) {
        (Some(it), _) => request.with(|request| cache.execute_attached((caller, it), prepared, request, &mut reply)),
        (None, Some(arrival)) => cache.execute_fetched(caller, prepared, request, arrival, &mut reply),
        (None, None) => request.with(|request| cache.execute_for(caller, prepared, request, &mut reply)),
    };
    match outcome {
        Outcome::Queued { queue: next, .. } if next == queue => return Some(waiter),
        // After a SWAPDB, for example, the request refers to a different item.
        Outcome::Queued { queue: next @ (Queue::Ssd(_) | Queue::Script), .. } => {
            core.enqueue(next, waiter);
            return None;
        }
        _ => {}
    }
    core.replication.unflushed_batches.extend(waiter.batch.take());
    if waiter.from != core.id() {
        core.mesh.report_cold_done(waiter.from);
    }
    match outcome {
        Outcome::Queued { queue, .. } => core.enqueue(queue, waiter),
        Outcome::Job(job) => core.forwarded_script = Some((waiter, job)),
        _ => send_reply(core, &waiter, encoded),
    }
    None
}

/// Propagates the parts of writes that wait for an abandoned script. They will never run, but their other parts have,
/// and they do not depend on the data. Their clients get no reply.
pub fn propagate_waiting_parts(core: &mut Core) {
    core.flush_journal();
    for waiter in core.waiters.behind_script() {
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
    if !core.waiters.poll(&mut core.cache) {
        return;
    }
    core.cache.begin_batch();
    let (mut replies, bytes_max) = (0, core.limits.reply_bytes_max());
    while replies < REPLIES_PER_TICK_MAX
        && let Some((waiter, encoded, length)) = core.waiters.answer_next(&mut core.cache, bytes_max)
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
