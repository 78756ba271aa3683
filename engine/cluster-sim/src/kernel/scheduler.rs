//! Chooses what happens next: a packet arrives, a random thread runs, or time jumps to the next deadline.

use std::cell::Cell;
use std::ops::Range;
use std::rc::Rc;
use std::time::Duration;

use environment::FOREVER;

use super::host::{HostId, NOW, now};
use super::random::random;
use super::threads::ProcessId;
use super::{network, threads};

/// The time that a thread takes between two waits.
const STEP_NS: Range<u64> = 1_000..10_000;

/// Runs all threads until `main` returns.
pub fn run<T: 'static>(main: impl FnOnce() -> T + 'static) -> T {
    let (outcome, mut due) = (Rc::new(Cell::new(None)), Vec::new());
    let shared = Rc::clone(&outcome);
    ProcessId::start(HostId::add(), move || shared.set(Some(main())));
    loop {
        if let Some(outcome) = outcome.take() {
            return outcome;
        }
        let next = network::deliver().min(threads::find_due(&mut due));
        assert!(next < FOREVER, "all threads wait forever");
        NOW.set(now().max(next));
        while !due.is_empty() {
            if threads::resume(due.swap_remove(random(0..due.len()))) {
                NOW.set(now() + Duration::from_nanos(random(STEP_NS)));
                due.clear();
            }
        }
    }
}
