//! Checks the tickets with loom, in every interleaving with up to two preemptions, and with every stale read that the
//! memory model allows.
//!
//! The crate's own source is compiled against loom's atomics, and each queue is modelled as one flag.

#[allow(dead_code, reason = "the model has no time")]
#[path = "../src/ticket.rs"]
mod ticket;

mod atomics {
    pub(crate) use loom::sync::atomic::{AtomicU64, Ordering};
}

use loom::sync::Arc;
use loom::sync::atomic::{AtomicBool, Ordering};
use loom::thread;
use ticket::{TicketCell, TicketCounter};

/// One batch with a message for each of two cores.
#[derive(Default)]
struct Batch {
    counter: TicketCounter,
    cell: TicketCell,
    is_queued: [AtomicBool; 2],
}

impl Batch {
    /// Returns a receiver's horizon, and the ticket that it has found.
    fn drain(&self, core: usize) -> (u64, Option<u64>) {
        let horizon = self.counter.horizon(0);
        let is_queued = self.is_queued[core].load(Ordering::Acquire);
        (horizon, is_queued.then(|| self.cell.ticket(&self.counter)).flatten())
    }
}

#[test]
fn all_cores_agree_on_a_ticket_and_find_those_up_to_their_horizon() {
    let mut model = loom::model::Builder::new();
    // Without a bound, the search takes many minutes.
    model.preemption_bound = Some(2);
    model.check(|| {
        let batch = Arc::new(Batch::default());
        let receivers = [0, 1].map(|core| {
            let batch = Arc::clone(&batch);
            thread::spawn(move || batch.drain(core))
        });
        batch.is_queued.iter().for_each(|queue| queue.store(true, Ordering::Release));
        batch.cell.seal();
        let ticket = batch.cell.ticket(&batch.counter).expect("the batch is sealed");
        for receiver in receivers {
            match receiver.join().expect("receivers do not fail") {
                (_, Some(found)) => assert_eq!(found, ticket),
                (horizon, None) => assert!(ticket > horizon, "a batch within the horizon was missed"),
            }
        }
    });
}
