//! The waiting and active loans of all cores. A core that changes the table grants the loans that become free, so no
//! loan depends on a core outside it.
//!
//! Invariants
//! - Active loans have no core in common.
//! - Conflicting requests are granted in arrival order.

use std::collections::VecDeque;
use std::sync::{Arc, Mutex};

use cache::{CoreId, CoreSet};

/// A handle to the table. All clones share it.
// Arc, Mutex: locked twice per loan, for a few dozen instructions. A loan takes tens of microseconds.
#[derive(Clone, Debug, Default)]
pub struct LoanTable(Arc<Mutex<Table>>);

/// Borrowers, each with the cores of its loan.
#[derive(Debug, Default)]
struct Table {
    waiting: VecDeque<(CoreId, CoreSet)>,
    active: Vec<(CoreId, CoreSet)>,
}

impl LoanTable {
    /// Adds a request for `cores`. Returns the borrowers whose loans are granted now.
    pub(super) fn request(&self, borrower: CoreId, cores: CoreSet) -> CoreSet {
        self.change(|table| table.waiting.push_back((borrower, cores)))
    }

    /// Ends a loan. Returns the borrowers whose loans are granted now.
    pub(super) fn end(&self, borrower: CoreId) -> CoreSet {
        self.change(|table| table.active.retain(|(active, _)| *active != borrower))
    }

    /// Makes a change, and then grants each request that conflicts with no active loan and no earlier request.
    fn change(&self, change: impl FnOnce(&mut Table)) -> CoreSet {
        let mut table = self.0.lock().expect("the lock is not poisoned");
        change(&mut table);
        let Table { waiting, active } = &mut *table;
        let mut taken = active.iter().fold(CoreSet::default(), |taken, (_, cores)| taken.or(*cores));
        let mut granted = CoreSet::default();
        waiting.retain(|&(borrower, cores)| {
            let is_free = cores.is_disjoint(taken);
            taken = taken.or(cores);
            if is_free {
                active.push((borrower, cores));
                granted = granted.with(borrower);
            }
            !is_free
        });
        granted
    }
}
