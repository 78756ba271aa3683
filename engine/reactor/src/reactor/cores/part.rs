//! The part of a core that senders may claim while it sleeps.
//!
//! ```text
//! moves:  the shards, the queue ends, the journal's sink
//! stays:  connections, the ring, Lua states, waiting requests, the core's own batches and loans
//! ```
//!
//! Invariants
//! - A core makes an offer only if none of its work outside the part concerns its shards.
//! - From the offer until it has the part back, the core touches neither its shards nor its queues.
//!
//! Absent on purpose: the owner's side and the sender's, which are in `offer` and `stand_in`.

use cache::{CoreId, CoreSet, Shards};
use mesh::{Port, Received};

use crate::heap::Home;
use crate::reactor::cores::inbound::{Inbound, Message};
use crate::reactor::cores::message::{LoanMessage, MeshMessage};
use crate::reactor::replication::ReplicationSink;

/// A core's end of the mesh.
pub type MeshPort = Port<MeshMessage, Box<Part>>;

/// The ends of a core's queues, with the messages that have left them and have not been handled.
pub(super) struct Ends {
    pub port: MeshPort,
    pub inbound: Inbound,
}

impl Ends {
    /// Begins a drain up to `horizon`, which must have been read already.
    #[inline(always)]
    pub fn begin_drain(&mut self, horizon: u64) {
        self.inbound.begin_drain(horizon, CoreSet::from_bits(self.port.senders()));
    }

    /// The next message of the drain.
    #[inline(always)]
    pub fn next_message(&mut self) -> Option<(CoreId, Message)> {
        self.inbound.next(&mut self.port)
    }

    /// Takes the shards that `borrower` has returned, if it has. Its earlier messages are held.
    pub fn take_returned_shards(&mut self, borrower: CoreId) -> Option<Box<Shards>> {
        loop {
            match self.port.receive(mesh::CoreId(borrower.0))? {
                Received::Control(MeshMessage::Loan(LoanMessage::Returned(shards))) => return Some(shards),
                message => self.inbound.hold(borrower, message),
            }
        }
    }
}

/// What a stand-in needs of a sleeping core. While the core is awake, only `ends` is in use.
#[expect(missing_debug_implementations, reason = "shards cannot be printed")]
pub struct Part {
    /// `None` while they are lent.
    pub(super) shards: Option<Box<Shards>>,
    pub(super) ends: Ends,
    /// Where a stand-in allocates the owner's values.
    pub(super) home: Home,
    pub(super) sink: Option<Box<dyn ReplicationSink>>,
    /// The borrower to which a stand-in has lent the shards.
    pub(super) lent_to: Option<CoreId>,
    /// When the owner wakes by itself, in Unix milliseconds.
    pub(super) wakes_at_ms: u64,
    /// The owner's accounted memory when it fell asleep.
    pub(super) accounted_bytes: u64,
    /// When maintenance was last considered, in Unix milliseconds.
    pub(super) considered_ms: u64,
    /// The value of `request_count` when it last ran.
    pub(super) maintained_count: u32,
    /// The requests that stand-ins have run. A loan counts as one.
    pub(super) request_count: u32,
    pub(super) was_claimed: bool,
    pub(super) was_lent: bool,
}

impl Part {
    /// The part of a core that is awake.
    pub(super) fn new(port: MeshPort) -> Part {
        Part {
            shards: None,
            ends: Ends { inbound: Inbound::new(port.core_count()), port },
            home: Home::default(),
            sink: None,
            lent_to: None,
            wakes_at_ms: 0,
            accounted_bytes: 0,
            considered_ms: 0,
            maintained_count: 0,
            request_count: 0,
            was_claimed: false,
            was_lent: false,
        }
    }
}

// The compiler checks that everything in a part may change threads.
const _: () = {
    const fn is_send<T: Send>() {}
    is_send::<Part>();
};
