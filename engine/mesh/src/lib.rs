//! The mesh: message queues between the cores of a process, and the protocol that wakes a sleeping core.
//!
//! ```text
//! Port --- Outgoing, Incoming   per peer: a queue each way, credits, answers owed
//!     |--- Arrivals             per core: which peers have sent something
//!     |--- Sleeper              per core: awake, sleeping or claimed; `Claims` reaches it without the port
//!     |--- TicketCounter        for all cores: the order of their batches
//!     '--- MeshFacts            counters
//! ```
//!
//! A tick of a core with its port:
//!
//! ```text
//!   receive from each peer -> execute, answer -> request -> publish: wake sleeping peers
//!   nothing to do: begin_sleep -> true: wait for a wake, something else, or a timeout -> end_sleep
//!                              -> false: there are messages, next tick
//!   a stand-in:    request -> claim the sleeping peer -> receive and answer on its port -> release, or hand_back
//! ```
//!
//! Invariants
//! - Messages between two cores arrive in the order in which they were sent.
//! - A request can always be answered: sending it takes a credit, which reserves a queue entry for the response. A
//!   sender that cannot wait for a credit overdraws, and the queues grow. No core waits for space.
//! - Once the sender has called `publish`, the receiver or its stand-in sees the message, or the receiver is woken
//!   exactly once.
//! - Nothing here allocates after [`mesh`] returns, unless credits are overdrawn.
//!   `tests/integration/allocations.rs` checks that.
//!
//! Absent on purpose: the message type, the ring that delivers a wake, clocks and threads.

#![forbid(unsafe_code)]

mod arrivals;
mod atomics;
mod claims;
mod facts;
mod handshake;
mod link;
mod port;
mod ticket;

use std::sync::Arc;

pub use claims::Claims;
pub use facts::MeshFacts;
pub use link::{CONTROLS_MAX, REQUESTS_MAX, Received};
pub use port::{CoreId, Port};
pub use ticket::{TicketCell, TicketCounter};

use arrivals::Arrivals;
use handshake::Sleeper;

/// Maximum cores in a mesh. The number of queues is quadratic: 128 cores need 16,256 queues, of about 1.5 KiB each with
/// pointer-sized messages.
pub const CORE_COUNT_MAX: usize = u128::BITS as usize;

/// Creates a mesh and returns one port per core, in order.
///
/// # Panics
/// If `core_count` is not in 1 to [`CORE_COUNT_MAX`].
pub fn mesh<T: Send, P: Send>(core_count: usize) -> Vec<Port<T, P>> {
    assert!((1..=CORE_COUNT_MAX).contains(&core_count), "a mesh has 1 to {CORE_COUNT_MAX} cores");
    let sleepers: Arc<[Sleeper<P>]> = (0..core_count).map(|_| Sleeper::new()).collect();
    let mut ends: Vec<_> = (0..core_count).map(|_| (Vec::new(), Vec::new())).collect();
    // This loop order leaves each core's outgoing and incoming lists sorted by peer number.
    for from in 0..core_count {
        for to in (0..core_count).filter(|&to| to != from) {
            let (outgoing, incoming) = link::queue();
            ends[from].0.push(outgoing);
            ends[to].1.push(incoming);
        }
    }
    let (arrivals, tickets) = (Arrivals::new(core_count), Arc::<TicketCounter>::default());
    let ports = (0..).map(CoreId).zip(ends).map(|(id, (outgoing, incoming))| {
        Port::new(
            id,
            outgoing.into_boxed_slice(),
            incoming.into_boxed_slice(),
            Arc::clone(&sleepers),
            arrivals.of(usize::from(id.0)),
            Arc::clone(&tickets),
        )
    });
    ports.collect()
}
