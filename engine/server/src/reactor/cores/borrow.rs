//! Moves shards in and out of the cache as the loan protocol directs, and runs the operations that waited for them.

use std::sync::Arc;

use cache::{CoreId, CoreSet};

use crate::reactor::core::Core;
use crate::reactor::cores::loans::Purpose;
use crate::reactor::cores::mesh::{LoanMessage, MeshMessage};
use crate::reactor::execute::{effects, jobs, scripts};

/// The most operations that run during one loan. The lending cores are stalled meanwhile.
const OPERATIONS_PER_LOAN_MAX: usize = 64;

/// Continues borrowing other cores' shards. Once all have arrived, runs the operations that waited for them and gives
/// the shards back.
pub fn advance(core: &mut Core) {
    let (now_us, is_quiescent) = (core.now.mono_us, core.loans.must_quiesce && core.is_quiescent());
    let Some(cores) = core.loans.advance(&mut core.mesh, now_us, is_quiescent) else { return };
    assert!(!(core.loans.must_quiesce && core.mesh.awaits_replies()), "no request is in flight while shards move");
    core.cache.shards.set_disk_busy(!core.disk.is_idle());
    for (_, shards) in std::mem::take(&mut core.loans.borrowed) {
        core.cache.shards.add_borrowed(shards);
    }
    run_requests(core, cores);
    core.cache.flights.send_queries();
    for (lender, shards) in core.cache.shards.return_borrowed() {
        core.mesh.control(lender, MeshMessage::Loan(LoanMessage::Returned(shards)));
    }
    effects::apply(core);
    core.loans.end(&mut core.mesh, cores, core.cache.scripts.keeps_loan(), now_us);
}

/// Runs the waiting operations that need only the shards of `cores`.
fn run_requests(core: &mut Core, cores: CoreSet) {
    let mut left = OPERATIONS_PER_LOAN_MAX;
    for request in std::mem::take(&mut core.loans.requests) {
        if left == 0 || !cores.contains_all(request.cores) || request.must_quiesce != core.loans.must_quiesce {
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
            Purpose::Job(token) if core.connections.get(token).is_some() => jobs::run_front(core, token.slot),
            Purpose::Job(_) => {}
        }
        // Flush after each operation, because a command that changes the primary starts a new replication stream.
        core.flush_journal();
    }
}

/// Applies the inbox messages that were waiting for a loan of all shards.
fn reconfigure(core: &mut Core) {
    core.replication.apply_primary_change(&mut core.cache);
    if let Some(view) = core.pending_view.take()
        && let Err(why) = core.cache.apply_view(Arc::clone(&view))
    {
        tracing::debug!("the new cluster view is postponed: {why}");
        core.pending_view = Some(view);
    }
    core.replication.apply_load_requests(&mut core.cache);
}

/// Handles a loan message from another core.
pub fn on_message(core: &mut Core, from: CoreId, message: LoanMessage) {
    if let Some(shards) = core.loans.on_message(&mut core.mesh, from, message, core.now.mono_us) {
        core.cache.take_back(shards);
        core.mesh.is_frozen = core.cache.saves.is_last();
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

/// Lends this core's shards if a borrower has asked for them, and returns true if so. Call at the end of a tick.
pub fn lend_if_asked(core: &mut Core) -> bool {
    let Some(borrower) = core.loans.begin_lending(&core.mesh) else { return false };
    core.cache.shards.set_disk_busy(!core.disk.is_idle());
    core.cache.flights.send_queries();
    let shards = core.cache.shards.lend();
    core.mesh.control(borrower, MeshMessage::Loan(LoanMessage::Lent(shards)));
    true
}
