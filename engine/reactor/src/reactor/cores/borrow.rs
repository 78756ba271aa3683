//! Moves shards in and out of the cache as the loan protocol directs, and runs the operations that waited for them.

use std::sync::Arc;

use cache::{CoreId, CoreSet};

use crate::reactor::clients::input;
use crate::reactor::core::Core;
use crate::reactor::cores::loans::Purpose;
use crate::reactor::cores::message::{LoanMessage, MeshMessage};
use crate::reactor::execute::batch::BatchStorage;
use crate::reactor::execute::{effects, jobs, scripts};

/// The most operations that run during one loan. The lending cores are stalled meanwhile.
const OPERATIONS_PER_LOAN_MAX: usize = 64;
/// For how long after the start of a loan the following requests of its clients share it, in nanoseconds. A loan costs
/// some tens of microseconds, so it is a small part of this.
const SHARED_NS_MAX: u64 = 250_000;
/// A client stops sharing a loan after this many requests of which none needed it.
const UNUSED_REQUESTS_MAX: u32 = 16;

/// Continues borrowing other cores' shards. Once all have arrived, runs the operations that waited for them and gives
/// the shards back.
pub fn advance(core: &mut Core, storage: &mut BatchStorage) {
    check_quiescence(core);
    let (now_us, is_quiescent) = (core.now.mono_us, core.loans.must_quiesce && core.is_quiescent());
    let Some(cores) = core.loans.advance(&mut core.mesh, now_us, is_quiescent) else { return };
    assert!(!(core.loans.must_quiesce && core.mesh.awaits_replies()), "no request is in flight while shards move");
    core.cache.shards.set_disk_busy(!core.disk.is_idle());
    for (_, shards) in std::mem::take(&mut core.loans.borrowed) {
        core.cache.shards.add_borrowed(shards);
    }
    core.periodic.note_event();
    core.loans.count += u64::from(cores.len() > 1);
    run_requests(core, storage, cores);
    core.cache.flights.send_queries();
    for (lender, shards) in core.cache.shards.return_borrowed() {
        core.mesh.return_shards(lender, shards);
    }
    effects::apply(core);
    core.loans.end(&mut core.mesh, cores, core.cache.scripts.keeps_loan(cores), now_us);
    scripts::release_waiters(core);
    check_quiescence(core);
}

/// Finds out whether a quiescing loan must wait.
fn check_quiescence(core: &mut Core) {
    core.loans.is_quiescing_blocked = core.loans.needs_quiescence() && core.cache.scripts.blocks_quiescence();
}

/// Runs the waiting operations that need only the shards of `cores`.
fn run_requests(core: &mut Core, storage: &mut BatchStorage, cores: CoreSet) {
    let (mut left, shared_until_ns) = (OPERATIONS_PER_LOAN_MAX, core.cache.stopwatch_ns() + SHARED_NS_MAX);
    for request in std::mem::take(&mut core.loans.requests) {
        // A slow script must not reach shards that it has not marked as busy.
        let fits =
            if request.purpose == Purpose::Script { cores == request.cores } else { cores.contains_all(request.cores) };
        if left == 0 || !fits || request.must_quiesce != core.loans.must_quiesce {
            core.loans.requests.push_back(request);
            continue;
        }
        left -= 1;
        match request.purpose {
            Purpose::Rebalance => core.rebalancer.move_shard(&mut core.cache),
            Purpose::Save => core.mesh.is_frozen |= core.saver.begin(&mut core.cache, request.must_quiesce),
            Purpose::Reconfigure => reconfigure(core),
            Purpose::FullSync => core.replication.begin_full_sync(&mut core.cache),
            Purpose::Script => scripts::run(core),
            Purpose::Job(_) if core.mesh.is_frozen => core.loans.frozen.push(request),
            Purpose::Job(token) if core.connections.get(token).is_some() => {
                jobs::run_on_loan(core, token.slot);
                while !request.must_quiesce
                    && core.cache.stopwatch_ns() < shared_until_ns
                    && share(core, storage, token.slot)
                {}
            }
            Purpose::Job(_) => {}
        }
        // Flush after each operation, because a command that changes the primary starts a new replication stream.
        core.flush_journal();
    }
}

/// Serves the next few requests of a connection during the loan. Returns true if they have needed it.
fn share(core: &mut Core, storage: &mut BatchStorage, index: u32) -> bool {
    let Some(connection) = core.connections.at(index) else { return false };
    if core.cache.has_busy_data() || connection.awaits_loan {
        return false;
    }
    if connection.replies.is_blocked() {
        // A request that may wait for the SSD or an origin uses borrowed shards only as a job.
        let job = connection.replies.job().filter(|job| !job.is_postponed() && !connection.is_parked);
        let next = job.and_then(|job| job.held_request()).zip(connection.client);
        if !next.is_some_and(|(prepared, client)| core.cache.may_share_loan(client, &prepared)) {
            return false;
        }
        jobs::run_front(core, index);
        return true;
    }
    core.loans.is_in_use = false;
    core.budget.begin_phase(0);
    core.cache.share_loan(true);
    input::serve_some(core, storage, index, UNUSED_REQUESTS_MAX);
    core.cache.share_loan(false);
    core.loans.is_in_use
}

/// Applies the inbox messages that were waiting for a loan of all shards.
fn reconfigure(core: &mut Core) {
    core.replication.apply_primary_change(&mut core.cache);
    if let Some(view) = core.pending_view.take()
        && let Err(why) = core.cache.apply_view(Arc::clone(&view))
    {
        tracing::debug!("the new cluster view is postponed: {why}");
        (core.pending_view, core.view_postponed_us) = (Some(view), Some(core.now.mono_us));
    }
    core.replication.apply_load_requests(&mut core.cache);
}

/// Handles a loan message from another core.
pub fn on_message(core: &mut Core, from: CoreId, message: LoanMessage) {
    if let Some(shards) = core.loans.on_message(&mut core.mesh, from, message, core.now.mono_us) {
        core.take_back_shards(shards);
        scripts::release_waiters(core);
    }
}

/// Replies to a borrower's `Quiesce` once this core has nothing in flight.
#[inline]
pub fn report_if_quiescent(core: &mut Core) {
    if core.loans.owes_quiescent() && core.is_quiescent() {
        core.loans.confirm_quiescent(&mut core.mesh);
    }
}

/// Lends this core's shards if a borrower has asked for them. Call at the end of a tick.
pub fn lend_if_asked(core: &mut Core) {
    let Some(borrower) = core.loans.begin_lending(&core.mesh) else { return };
    core.cache.shards.set_disk_busy(!core.disk.is_idle());
    core.cache.flights.send_queries();
    let shards = core.cache.lend_shards();
    core.mesh.answer(borrower, MeshMessage::Loan(LoanMessage::Lent(shards)));
}
