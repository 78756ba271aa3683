//! A sender stands in for a sleeping core: it runs that core's drain instead of waking it.
//!
//! ```text
//! seal the batch -> claim the owner's part -> run its envelopes, in ticket order -> flush its journal -> answer
//!                -> release, or wake the owner for what is left -> deliver the replies to this core's clients
//! ```
//!
//! A stand-in also lends the owner's shards when a loan asks for them, and takes them back afterwards.
//!
//! Invariants
//! - It runs a prefix of the drain that the owner would have run. Queues, tickets and journals do not change.
//! - It has one claim at a time, and never waits while it has one. Effects are applied after the release.
//! - Whatever it leaves undone, the owner is woken for, or another sender has yet to publish.

use cache::CoreId;
use mesh::Received;
use uring::Ring;

use crate::reactor::core::Core;
use crate::reactor::cores::envelope::Envelope;
use crate::reactor::cores::inbound::Message;
use crate::reactor::cores::message::{LoanMessage, MeshMessage};
use crate::reactor::cores::part::{MeshPort, Part};
use crate::reactor::cores::{deliver, order, serve};
use crate::reactor::execute::effects;
use crate::reactor::periodic::{MAINTENANCE_REQUESTS, SWEEP_EVERY_US, SWEEP_REQUESTS};
use crate::reactor::replication::ReplicationEvent;

/// A claim ends after this many messages, and a tick's claims after its budget divided by `BUDGET_DIVISOR`.
const MESSAGES_MAX: u32 = 32;
const BUDGET_DIVISOR: u64 = 2;
/// The owner is woken to report its memory once that has changed by this much.
const UNREPORTED_BYTES_MAX: u64 = 1 << 20;

/// What a tick's stand-ins may still do, and what they have done.
struct Work {
    /// The stopwatch's reading at which they stop, once the first envelope has run.
    until_ns: Option<u64>,
    messages_left: u32,
    /// They have queued an answer for this core.
    has_answered: bool,
}

impl Work {
    fn is_over(&self, core: &Core) -> bool {
        self.until_ns.is_some_and(|until_ns| core.cache.last_reading_ns() > until_ns)
    }
}

/// Stands in for the sleeping cores that this tick has sent requests to. True if they have queued answers for it.
#[inline(always)]
pub(super) fn run<R: Ring>(core: &mut Core, ring: &mut R) -> bool {
    let owners = std::mem::take(&mut core.mesh.stand_in_candidates);
    // A full journal queue makes a core wait, which a stand-in must not.
    let is_queue_long = || core.replication.sink.as_ref().is_some_and(|sink| sink.is_long());
    if owners.is_empty()
        || !core.cache.allows_stand_in()
        || core.cache.shards.observers.is_journaled() && is_queue_long()
    {
        return false;
    }
    let mut work = Work { until_ns: None, messages_left: 0, has_answered: false };
    let spare_bytes = core.buffers.room.spare_bytes;
    for owner in owners.iter() {
        if !work.is_over(core)
            && let Some(part) = core.mesh.claim(owner)
        {
            work.messages_left = MESSAGES_MAX;
            stand_in(core, ring, (owner, part), &mut work);
        }
    }
    core.buffers.room.spare_bytes = spare_bytes;
    // A drain that follows delivers the replies together with those that it finds.
    let must_drain = work.has_answered || core.mesh.has_own_messages();
    if core.mesh.is_halted || !must_drain {
        deliver::deliver_due(core);
    }
    effects::apply(core);
    work.has_answered
}

/// Works on a claimed part, and ends the claim.
#[inline(always)]
fn stand_in<R: Ring>(core: &mut Core, ring: &mut R, (owner, mut part): (CoreId, Box<Part>), work: &mut Work) {
    part.was_claimed = true;
    loop {
        core.mesh.pause();
        let mut home = std::mem::take(&mut part.home);
        let is_done = home.enter(|| work_on(core, &mut part, work));
        part.home = home;
        core.mesh.publish_for(&mut part.ends.port, ring);
        core.mesh.pause();
        if !is_done {
            return core.mesh.hand_back(owner, part, ring);
        }
        let Some(marked) = core.mesh.claims().release(mesh::CoreId(owner.0), part) else { return };
        part = marked;
    }
}

/// Handles the owner's messages. Returns false if the owner has to continue.
#[inline(always)]
fn work_on(core: &mut Core, part: &mut Part, work: &mut Work) -> bool {
    if let Some(borrower) = part.lent_to {
        // The borrower stands in, or wakes the owner, once it has returned the shards.
        let Some(shards) = part.ends.take_returned_shards(borrower) else { return true };
        let has_left_work = core.cache.has_loan_left_work(&shards);
        (part.shards, part.lent_to) = (Some(shards), None);
        if has_left_work {
            return false;
        }
    }
    order::announce_time_change(core);
    let own_ms = core.cache.begin_stand_in(&mut part.shards, core.now.unix_ms);
    let end = drain(core, part, work);
    let is_done = match end {
        End::Horizon(horizon) => {
            order::pass(core, horizon);
            !maintain(core, part) && !needs_owner(core, part)
        }
        End::Loan(_) => true,
        End::Stopped => false,
    };
    flush_journal(core, part);
    order::announce_time_change(core);
    core.cache.end_stand_in(&mut part.shards, own_ms);
    if !core.mesh.executed.is_empty() {
        let executed = core.mesh.executed.drain(..);
        executed.for_each(|(from, it)| part.ends.port.answer(mesh::CoreId(from.0), MeshMessage::Envelope(it)));
    }
    if let End::Loan(borrower) = end {
        let mut shards = part.shards.take().expect("the shards are not lent");
        shards.awaited_reads.clear();
        part.ends.port.answer(mesh::CoreId(borrower.0), MeshMessage::Loan(LoanMessage::Lent(shards)));
        (part.lent_to, part.was_lent, part.request_count) = (Some(borrower), true, part.request_count + 1);
        work.has_answered |= borrower == core.id();
    }
    is_done
}

/// Where a stand-in's drain has ended.
#[derive(Clone, Copy)]
enum End {
    /// It has run every batch up to this horizon.
    Horizon(u64),
    /// At the ticket of this core's loan.
    Loan(CoreId),
    /// Before a message that needs the owner, or at a bound.
    Stopped,
}

#[inline(always)]
fn drain(core: &mut Core, part: &mut Part, work: &mut Work) -> End {
    let horizon = part.ends.port.tickets().horizon(core.now.unix_ms);
    core.mesh.pause();
    part.ends.begin_drain(horizon);
    while let Some((from, message)) = part.ends.next_message() {
        let (ticket, may_continue) = (part.ends.inbound.ticket(), work.messages_left > 0 && !work.is_over(core));
        match message {
            Received::Request(MeshMessage::Envelope(mut envelope)) if may_continue && envelope.suits_stand_in() => {
                serve::execute(core, &mut envelope, from, ticket);
                let began_ns = core.cache.last_reading_ns() - envelope.spent_ns;
                work.until_ns.get_or_insert(began_ns + core.limits.budget_ns / BUDGET_DIVISOR);
                (work.messages_left, part.request_count) =
                    (work.messages_left - 1, part.request_count + envelope.count);
                core.mesh.counters.stand_in_requests += u64::from(envelope.count);
                work.has_answered |= answer(core, &mut part.ends.port, from, envelope);
            }
            Received::Request(MeshMessage::Loan(LoanMessage::Ask(_))) if may_continue => {
                order::pass(core, ticket);
                return End::Loan(from);
            }
            message => return stop_before(part, from, message),
        }
        core.mesh.pause();
    }
    End::Horizon(horizon)
}

/// Returns an executed envelope to `to`. True if this core has to drain its queues for it.
#[inline(always)]
fn answer(core: &mut Core, port: &mut MeshPort, to: CoreId, envelope: Box<Envelope>) -> bool {
    if core.cache.shards.observers.is_journaled() {
        core.mesh.executed.push((to, envelope));
    } else if to == core.id() && !envelope.has_extras && core.mesh.is_answered_directly(port) {
        deliver::on_returned(core, CoreId(port.id().0), envelope);
        return false;
    } else {
        port.answer(mesh::CoreId(to.0), MeshMessage::Envelope(envelope));
    }
    to == core.id()
}

#[cold]
fn stop_before(part: &mut Part, from: CoreId, message: Message) -> End {
    part.ends.inbound.put_back(from, message);
    End::Stopped
}

/// Maintains the owner's shards after many requests, or if these have left something. Deadlines wake the owner.
/// Returns true if that has left work.
#[inline(always)]
fn maintain(core: &mut Core, part: &mut Part) -> bool {
    let (now_ms, is_active) =
        (core.now.unix_ms, u64::from(part.request_count - part.maintained_count) >= MAINTENANCE_REQUESTS);
    let is_new = std::mem::replace(&mut part.considered_ms, now_ms) != now_ms;
    if !(is_new && (is_active || core.cache.shards.has_leftovers())) {
        return false;
    }
    part.maintained_count = part.request_count;
    core.cache.maintain_claimed_shards()
}

/// True if the owner has to act before it would wake by itself.
#[inline(always)]
fn needs_owner(core: &Core, part: &Part) -> bool {
    let shards = &core.cache.shards;
    let sleeps_past_sweep = part.wakes_at_ms > core.now.unix_ms + SWEEP_EVERY_US / 1000;
    shards.observers.has_notifications()
        || shards.has_ready_keys()
        || shards.next_maintenance_ms().is_some_and(|due_ms| due_ms < part.wakes_at_ms)
        || shards.memory().accounted_bytes().abs_diff(part.accounted_bytes) >= UNREPORTED_BYTES_MAX
        || sleeps_past_sweep && u64::from(part.request_count) >= SWEEP_REQUESTS
}

/// Hands the owner's journal to the replication thread, in the owner's lane.
#[inline(always)]
fn flush_journal(core: &mut Core, part: &mut Part) {
    if core.cache.shards.observers.is_journaled()
        && let Some(sink) = &mut part.sink
        && let Some(chunk) = core.cache.shards.take_journal(|| sink.spare())
    {
        sink.send(ReplicationEvent::Chunk(chunk));
    }
}
