//! The loan protocol: a core borrows other cores' shards to run an operation that is atomic across them.
//!
//! ```text
//! borrower                      loan table                       lenders
//!   requests {a, b, c} --------> waits for conflicting loans
//!   <--- Granted, by the borrower of the last one
//!   (Quiesce -----------------------------------------------------> stop serving clients, finish what is in flight
//!   <---------------------------------------------------- Quiescent   only if slot ownership will change)
//!   Ask, with a ticket; stops there ------------------------------> stop at that ticket
//!   <----------------------------------------------- Lent(shards)    then they wait
//!   runs the operations
//!   Returned(shards) ---------------------------------------------> resume
//!   ends ----------------------> grants the next requests
//! ```
//!
//! A borrower stands in for a sleeping lender, so the same messages wake nobody.
//!
//! Invariants
//! - A loan includes its borrower, and active loans have no core in common, so loans cannot deadlock.
//! - A core has at most one loan.
//! - A quiescing loan does not wait for a script that needs a loan itself. It sends `Resume`, and is requested again
//!   once the script has ended.
//! - All cores of a loan have run the same batches: those before its ticket. If a lender is late, the loan ends, and is
//!   requested again once that lender has answered. Loans that do not need that lender run meanwhile.
//!
//! Absent on purpose: the operations that run during a loan, which are in `borrow`.

use std::collections::VecDeque;

use cache::{Cache, CoreId, CoreSet, Shards};
use uring::Token;

use crate::reactor::cores::mesh::Mesh;
use crate::reactor::cores::message::{LoanMessage, MeshMessage};

/// How long a borrower and the lenders that have answered wait for the other lenders. The timeout doubles on each
/// retry; otherwise lenders that are busy in turns could keep the loan from ever starting.
const GATHER_TIMEOUT_US: u64 = 1_000;
/// How long a core that is quiescing (finishing everything in flight before a loan) waits for the SSD. No clients are
/// served in that time.
const DISK_TIMEOUT_US: u64 = 100_000;

/// How often a quiescing loan checks whether it is blocked.
const BLOCKED_POLL_US: u64 = 1_000;

/// The state of a core's own loan.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Stage {
    #[default]
    None,
    /// Waiting for conflicting loans.
    Requested(CoreSet),
    /// Waiting until nothing is in flight between the cores. Those in `busy` have not confirmed that yet.
    Quiescing { cores: CoreSet, busy: CoreSet },
    /// The loan is withdrawn, and ends once the cores in the set have answered its `Quiesce`.
    Withdrawing(CoreSet),
    /// The shards have been returned, but no other core may borrow them: a slow script will borrow them again.
    Kept(CoreSet),
    /// The lenders are asked at the end of this tick.
    Due(CoreSet),
    /// Waiting for the shards of the cores in `missing`.
    Granted { cores: CoreSet, missing: CoreSet },
}

/// The operation that a loan is for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Purpose {
    /// The first queued job of the connection with this token.
    Job(Token),
    /// The next slice of a slow script, which continues even if its client disconnects.
    Script,
    /// Moving a shard to another core.
    Rebalance,
    /// Starting a snapshot to disk.
    Save,
    /// Starting a snapshot for replicas.
    FullSync,
    /// Applying messages from the inbox: a new primary, a new cluster view, or deleting all data.
    Reconfigure,
}

/// An operation that is waiting for a loan.
pub(super) struct LoanRequest {
    pub purpose: Purpose,
    pub cores: CoreSet,
    /// If true, nothing may be in flight between cores when the operation runs, for example because it changes slot
    /// ownership.
    pub must_quiesce: bool,
}

/// A core's state as a borrower and as a lender.
#[derive(Default)]
pub struct Loans {
    stage: Stage,
    /// Operations waiting for a loan, oldest first.
    pub(super) requests: VecDeque<LoanRequest>,
    /// Jobs whose loan arrived after a shutdown's final snapshot had started. They run if the shutdown is cancelled.
    pub(super) frozen: Vec<LoanRequest>,
    /// The borrowed shards that have arrived so far.
    pub(super) borrowed: Vec<(CoreId, Box<Shards>)>,
    /// True if the requested or active loan needs its cores to have nothing in flight.
    pub(super) must_quiesce: bool,
    /// A script keeps quiescing loans from starting.
    pub(super) is_quiescing_blocked: bool,
    /// A request that shares the active loan would have needed one of its own.
    pub(in crate::reactor) is_in_use: bool,
    /// Loans that this core has had.
    pub count: u64,
    /// Quiescing loans that were withdrawn for a script.
    pub withdrawals: u64,
    /// When this core last asked lenders for their shards.
    asked_us: u64,
    /// This core has stopped at the ticket of its own loan.
    is_gathering: bool,
    /// The lenders that have not answered in time. Their shards are returned as they arrive.
    late: CoreSet,
    /// The cores of the last loan that was abandoned, and how often that has happened since such a loan has run.
    abandoned: (CoreSet, u32),
    /// The loan continues one that was `Kept`.
    was_kept: bool,
    /// How often borrowed shards were returned early because other lenders took too long.
    pub retries: u64,
    /// Total shard transfers that this core has handled.
    pub activity: u64,
    /// When this core began to quiesce.
    quiesced_us: u64,
    /// The borrower that is waiting for our `Quiescent`.
    owes_quiescent_to: Option<CoreId>,
    /// The borrower whose loan must end before this core serves clients again.
    quiesced_for: Option<CoreId>,
    /// The borrower that gets our shards at the end of this tick.
    asked_by: Option<CoreId>,
    /// The borrower that has our shards.
    lent_to: Option<CoreId>,
}

impl Loans {
    /// Queues an operation that needs the shards of `cores`.
    pub fn request(&mut self, purpose: Purpose, cores: CoreSet, must_quiesce: bool) {
        self.requests.push_back(LoanRequest { purpose, cores, must_quiesce });
    }

    /// Queues an operation that needs the shards of all cores.
    pub fn request_all(&mut self, purpose: Purpose, cache: &Cache, must_quiesce: bool) {
        self.request(purpose, CoreSet::first(cache.shards.core_count()), must_quiesce);
    }

    /// Requeues the jobs in `frozen`, after a cancelled shutdown.
    pub fn unfreeze(&mut self) {
        self.requests.extend(self.frozen.drain(..));
    }

    /// True if an operation with this purpose is waiting for a loan.
    pub fn is_requested_for(&self, purpose: Purpose) -> bool {
        self.requests.iter().any(|request| request.purpose == purpose)
    }

    /// True if an operation is waiting for a loan with nothing in flight.
    pub(super) fn needs_quiescence(&self) -> bool {
        self.requests.iter().any(|request| request.must_quiesce)
    }

    /// True if any operation is waiting for a loan.
    pub fn has_requests(&self) -> bool {
        !self.requests.is_empty()
    }

    /// True if the next loan can start without waiting for a message.
    #[inline(always)]
    pub fn is_due(&self) -> bool {
        match self.stage {
            Stage::None => self.has_requests() && self.next_request().is_some(),
            Stage::Withdrawing(busy) => busy.is_empty(),
            Stage::Kept(cores) => self.may_continue(cores),
            Stage::Due(_) => true,
            Stage::Requested(_) | Stage::Quiescing { .. } | Stage::Granted { .. } => false,
        }
    }

    /// True from the request for a loan until its end.
    pub fn is_borrowing(&self) -> bool {
        self.has_requests() || self.stage != Stage::None || !self.late.is_empty()
    }

    /// True from when this core has stopped for its own loan until the loan runs or is abandoned.
    #[inline]
    pub fn is_gathering(&self) -> bool {
        self.is_gathering
    }

    /// True if this core has stopped for its own loan, and all shards have arrived.
    #[inline]
    pub fn has_gathered(&self) -> bool {
        self.is_gathering && matches!(self.stage, Stage::Granted { missing, .. } if missing.is_empty())
    }

    /// True while another core has our shards.
    pub fn is_lending(&self) -> bool {
        self.lent_to.is_some()
    }

    /// True if this core has been quiescing for longer than the SSD should take.
    pub fn has_quiesce_timed_out(&self, now_us: u64) -> bool {
        let is_waiting = self.owes_quiescent_to.is_some() || matches!(self.stage, Stage::Quiescing { .. });
        is_waiting && now_us - self.quiesced_us > DISK_TIMEOUT_US
    }

    /// True from when this core has nothing left in flight until the shards have moved. No new I/O may start for its
    /// shards in that time.
    #[inline]
    pub fn is_quiesced(&self) -> bool {
        let has_confirmed = self.quiesced_for.is_some() && self.owes_quiescent_to.is_none();
        has_confirmed || (self.must_quiesce && matches!(self.stage, Stage::Due(_) | Stage::Granted { .. }))
    }

    /// True if this core takes no part in any loan.
    #[inline]
    pub fn is_idle(&self) -> bool {
        !self.is_borrowing()
            && self.borrowed.is_empty()
            && [self.asked_by, self.owes_quiescent_to, self.quiesced_for, self.lent_to] == [None; 4]
    }

    /// The longest that the core may sleep while it waits for its loan. `None` if a message will wake it.
    pub fn sleep_us_max(&self) -> Option<u64> {
        match self.stage {
            Stage::Quiescing { .. } => Some(BLOCKED_POLL_US),
            Stage::None => self.has_requests().then_some(BLOCKED_POLL_US),
            Stage::Requested(_) | Stage::Withdrawing(_) | Stage::Kept(_) | Stage::Due(_) | Stage::Granted { .. } => {
                None
            }
        }
    }

    /// The oldest operation whose loan can be requested now.
    fn next_request(&self) -> Option<&LoanRequest> {
        let is_blocked = |request: &LoanRequest| request.must_quiesce && self.is_quiescing_blocked;
        self.requests.iter().find(|request| !is_blocked(request) && request.cores.is_disjoint(self.late))
    }

    /// True if the slow script can borrow `cores`, which were kept for it.
    fn may_continue(&self, cores: CoreSet) -> bool {
        self.is_requested_for(Purpose::Script) && cores.is_disjoint(self.late)
    }

    fn gather_timeout_us(&self) -> u64 {
        GATHER_TIMEOUT_US << self.abandoned.1.min(16)
    }

    /// Takes the next step of this core's loan. Once all borrowed shards have arrived, returns the cores in the loan;
    /// the caller must then call `end`.
    pub(super) fn advance(&mut self, mesh: &mut Mesh, now_us: u64, is_quiescent: bool) -> Option<CoreSet> {
        match self.stage {
            Stage::None => {
                let &LoanRequest { cores, must_quiesce, .. } = self.next_request()?;
                (self.must_quiesce, self.stage) = (must_quiesce, Stage::Requested(cores));
                self.grant(mesh.loan_table.request(mesh.id(), cores), mesh, now_us);
                if self.stage == Stage::Due(cores) {
                    return self.ask(mesh, cores, now_us);
                }
            }
            Stage::Due(cores) => return self.ask(mesh, cores, now_us),
            Stage::Granted { cores, .. } if self.has_gathered() => return Some(cores),
            Stage::Quiescing { cores, busy } if busy.is_empty() && is_quiescent => {
                return self.ask(mesh, cores, now_us);
            }
            Stage::Quiescing { cores, busy } if self.is_quiescing_blocked => {
                cores.without(mesh.id()).iter().for_each(|it| mesh.control(it, MeshMessage::Loan(LoanMessage::Resume)));
                self.withdrawals += 1;
                self.stage = Stage::Withdrawing(busy);
            }
            Stage::Kept(cores) if self.may_continue(cores) => return self.ask(mesh, cores, now_us),
            Stage::Withdrawing(busy) if busy.is_empty() => self.end(mesh, CoreSet::default(), false, now_us),
            Stage::Requested(_)
            | Stage::Quiescing { .. }
            | Stage::Withdrawing(_)
            | Stage::Kept(_)
            | Stage::Granted { .. } => {}
        }
        None
    }

    /// Ends this core's loan of `cores`, whose shards have been returned. With `keeps_grant`, no other core may borrow
    /// them yet, because its loan could wait for cores that are themselves waiting for our slow script.
    pub(super) fn end(&mut self, mesh: &mut Mesh, cores: CoreSet, keeps_grant: bool, now_us: u64) {
        mesh.is_quiescing = false;
        if cores.contains_all(self.abandoned.0) {
            self.abandoned = (CoreSet::default(), 0);
        }
        self.was_kept = keeps_grant;
        self.release(mesh, cores, now_us);
    }

    fn release(&mut self, mesh: &mut Mesh, cores: CoreSet, now_us: u64) {
        self.is_gathering = false;
        if self.was_kept {
            self.stage = Stage::Kept(cores);
        } else {
            self.stage = Stage::None;
            self.grant(mesh.loan_table.end(mesh.id()), mesh, now_us);
        }
    }

    /// Gives back the shards that have arrived if other lenders take too long, so that one busy core does not stall the
    /// rest.
    pub(in crate::reactor) fn abandon_if_late(&mut self, mesh: &mut Mesh, now_us: u64) {
        let Stage::Granted { cores, missing } = self.stage else { return };
        if missing.is_empty() || self.must_quiesce || now_us - self.asked_us < self.gather_timeout_us() {
            return;
        }
        for (lender, shards) in std::mem::take(&mut self.borrowed) {
            mesh.control(lender, MeshMessage::Loan(LoanMessage::Returned(shards)));
        }
        self.retries += 1;
        (self.abandoned, self.late) = ((cores, self.abandoned.1 + 1), self.late.or(missing));
        self.release(mesh, cores, now_us);
    }

    /// Handles a loan message. If the message is `Returned`, the result is this core's own shards.
    pub(super) fn on_message(
        &mut self,
        mesh: &mut Mesh,
        from: CoreId,
        message: LoanMessage,
        now_us: u64,
    ) -> Option<Box<Shards>> {
        match message {
            LoanMessage::Granted => self.on_granted(mesh, now_us),
            LoanMessage::Quiesce => {
                (mesh.is_quiescing, self.quiesced_us) = (true, now_us);
                (self.owes_quiescent_to, self.quiesced_for) = (Some(from), Some(from));
            }
            LoanMessage::Quiescent => {
                let (Stage::Quiescing { busy, .. } | Stage::Withdrawing(busy)) = &mut self.stage else {
                    unreachable!("Quiescent answers Quiesce")
                };
                *busy = busy.without(from);
            }
            LoanMessage::Resume => {
                if self.owes_quiescent_to == Some(from) {
                    self.confirm_quiescent(mesh);
                }
                self.stop_quiescing_for(mesh, from);
            }
            LoanMessage::Ask(_) => {
                mesh.is_halted = true;
                self.is_gathering = from == mesh.id();
                self.asked_by = (!self.is_gathering).then_some(from);
            }
            LoanMessage::Lent(shards) => self.on_lent(mesh, from, shards),
            LoanMessage::Returned(shards) => {
                assert_eq!(self.lent_to.take(), Some(from), "shards are returned by their borrower");
                self.stop_quiescing_for(mesh, from);
                return Some(shards);
            }
        }
        None
    }

    fn on_lent(&mut self, mesh: &mut Mesh, lender: CoreId, shards: Box<Shards>) {
        self.activity += 1;
        if self.late.contains(lender) {
            self.late = self.late.without(lender);
            return mesh.control(lender, MeshMessage::Loan(LoanMessage::Returned(shards)));
        }
        let Stage::Granted { missing, .. } = &mut self.stage else { unreachable!("Lent answers Ask") };
        *missing = missing.without(lender);
        self.borrowed.push((lender, shards));
    }

    fn stop_quiescing_for(&mut self, mesh: &mut Mesh, borrower: CoreId) {
        // The next borrower's `Quiesce` can overtake the previous borrower's last message.
        if self.quiesced_for.take_if(|current| *current == borrower).is_some() {
            // Keep quiescing if our own loan was granted meanwhile, and is now quiescing.
            mesh.is_quiescing = matches!(self.stage, Stage::Quiescing { .. });
        }
    }

    /// True if a borrower is waiting for `confirm_quiescent`.
    #[inline]
    pub(super) fn owes_quiescent(&self) -> bool {
        self.owes_quiescent_to.is_some()
    }

    /// Notifies the waiting borrower that this core has nothing in flight.
    pub(super) fn confirm_quiescent(&mut self, mesh: &mut Mesh) {
        if let Some(borrower) = self.owes_quiescent_to.take() {
            mesh.control(borrower, MeshMessage::Loan(LoanMessage::Quiescent));
        }
    }

    /// Returns the borrower that has asked for our shards, if any. The caller must send it the shards.
    #[inline]
    pub(super) fn begin_lending(&mut self, mesh: &Mesh) -> Option<CoreId> {
        let borrower = self.asked_by.take()?;
        let is_quiesced = self.quiesced_for == Some(borrower);
        assert!(!(is_quiesced && mesh.awaits_replies()), "a quiescent core starts nothing new");
        self.lent_to = Some(borrower);
        self.activity += 1;
        Some(borrower)
    }

    /// Makes this core the lender of shards that a stand-in has lent to `borrower`.
    pub(super) fn continue_lending(&mut self, borrower: CoreId) {
        self.lent_to = Some(borrower);
    }

    fn on_granted(&mut self, mesh: &mut Mesh, now_us: u64) {
        let Stage::Requested(cores) = self.stage else { unreachable!("Granted answers Request") };
        if !self.must_quiesce {
            self.stage = Stage::Due(cores);
            return;
        }
        let busy = cores.without(mesh.id());
        (mesh.is_quiescing, self.quiesced_us) = (true, now_us);
        self.stage = Stage::Quiescing { cores, busy };
        busy.iter().for_each(|lender| mesh.control(lender, MeshMessage::Loan(LoanMessage::Quiesce)));
    }

    /// Asks all lenders for their shards. Returns `cores` if there is no lender, so that the loan can run at once.
    fn ask(&mut self, mesh: &mut Mesh, cores: CoreSet, now_us: u64) -> Option<CoreSet> {
        let missing = cores.without(mesh.id());
        self.asked_us = now_us;
        self.stage = Stage::Granted { cores, missing };
        if missing.is_empty() {
            return Some(cores);
        }
        mesh.ask_for_shards(cores.with(mesh.id()));
        None
    }

    fn grant(&mut self, borrowers: CoreSet, mesh: &mut Mesh, now_us: u64) {
        for borrower in borrowers.iter() {
            if borrower == mesh.id() {
                self.on_granted(mesh, now_us);
            } else {
                mesh.control(borrower, MeshMessage::Loan(LoanMessage::Granted));
            }
        }
    }
}
