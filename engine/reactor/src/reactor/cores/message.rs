//! The messages between cores.

use std::sync::Arc;

use cache::{CoreTask, Published, QueuedInvalidation, Shards, TaskResult};
use mesh::TicketCell;
use uring::{Socket, Token};

use crate::connection::replies::{Encoded, SlotNumber};
use crate::reactor::cores::envelope::Envelope;

/// A message between cores.
#[expect(missing_debug_implementations, reason = "shards cannot be printed")]
pub enum MeshMessage {
    /// Requests or, on the way back, their replies.
    Envelope(Box<Envelope>),
    /// Replies that were not ready when their envelope returned, because a value had to be fetched.
    LateReplies(Box<LateReplies>),
    /// A pub/sub message, sent to the core that orders its channel's messages or to a core with subscribers.
    // Arc: all receiving cores share one copy.
    Published(Arc<Published>),
    /// A step of the protocol in `loans`.
    Loan(LoanMessage),
    /// Any other.
    Notice(Box<Notice>),
}

/// The larger messages. They are boxed, so that an entry of a queue takes three words.
#[expect(missing_debug_implementations, reason = "tasks cannot be printed")]
pub enum Notice {
    /// A task from a job, such as INFO asking for a core's stats.
    Task {
        /// The job's connection.
        token: Token,
        /// What to compute.
        task: CoreTask,
        /// The highest ticket when it was sent.
        after: u64,
    },
    /// The result of a `Task`.
    TaskResult {
        /// The job's connection.
        token: Token,
        /// The result.
        answer: TaskResult,
    },
    /// Output for MONITOR clients.
    MonitorLines(Vec<u8>),
    /// Client tracking invalidations. They are queued after all replies that the sender has already produced.
    Invalidations(Vec<QueuedInvalidation>),
    /// A new connection for the receiver to serve.
    Connection {
        /// Its socket.
        socket: Socket,
        /// The index of the listener that accepted it.
        listener: usize,
        /// The result of `Loads::add`.
        others: usize,
    },
}

impl From<Notice> for MeshMessage {
    fn from(notice: Notice) -> MeshMessage {
        MeshMessage::Notice(Box::new(notice))
    }
}

/// A step of the loan protocol.
#[expect(missing_debug_implementations, reason = "shards cannot be printed")]
pub enum LoanMessage {
    /// To a borrower: no other loan involves its cores now.
    Granted,
    /// To all cores of the loan, as a batch: stop at this ticket, and send your shards.
    Ask(Arc<TicketCell>),
    /// To a lender: finish what is in flight, start nothing new, then reply `Quiescent`.
    Quiesce,
    /// To a lender: the loan that sent `Quiesce` is withdrawn. Reply `Quiescent` now, if that is still due.
    Resume,
    /// From a lender: it has nothing in flight, or was told to `Resume`.
    Quiescent,
    /// From a lender: its shards.
    Lent(Box<Shards>),
    /// To a lender: its shards, back from the loan.
    Returned(Box<Shards>),
}

/// One tick's replies to requests of one core whose envelopes have already been returned.
#[derive(Debug, Default)]
pub struct LateReplies {
    /// Each with its connection and slot.
    pub(super) replies: Vec<(Token, SlotNumber, Encoded)>,
    /// How many requests that waited for the SSD have now run.
    pub(super) cold_count: usize,
}
