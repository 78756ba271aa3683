//! Merges the messages from all cores, and this core's own requests, into the order in which they are handled.
//!
//! A *drain* reads the horizon, and then yields every request up to it in ticket order. Afterwards the core is *at*
//! that horizon: it has run all earlier batches and no later one.
//!
//! Invariants
//! - Messages from one core are yielded in the order in which they were sent. Their tickets rise in that order.
//! - A task runs after every batch that had a ticket when it was sent.
//! - Messages without a position, such as replies, are yielded as soon as they are first in their queue.

use std::cmp::Reverse;
use std::collections::{BinaryHeap, VecDeque};

use cache::{CoreId, CoreSet};
use mesh::{Port, Received};

use crate::reactor::cores::message::{LoanMessage, MeshMessage, Notice};

/// Control messages taken from one core in a drain. More than that cannot have been queued when the drain began, so
/// the rest hide no request that is due.
const CONTROLS_PER_DRAIN_MAX: usize = 32 * mesh::CONTROLS_MAX;
/// The rank of a batch that is not sealed yet.
const UNSEALED: u64 = u64::MAX;

/// A message, and how it was sent.
pub type Message = Received<MeshMessage>;

/// The messages that have left their queues and have not been handled.
pub struct Inbound {
    /// For each core, including this one, its messages in order.
    held: Vec<VecDeque<Message>>,
    /// The cores that have an entry in `held`.
    held_cores: CoreSet,
    /// The highest rank that the current drain yields.
    rank_max: u64,
    /// The rank of the last message with a position.
    rank: u64,
    /// The cores that the drain has yet to look at.
    unvisited: CoreSet,
    /// The core whose messages are being taken, and how many more may be control messages.
    current: Option<(CoreId, usize)>,
    /// The cores whose first held message is due, by its rank.
    due: BinaryHeap<Reverse<(u64, u16)>>,
}

impl Inbound {
    /// Creates the state for a mesh of `core_count` cores.
    pub fn new(core_count: usize) -> Inbound {
        Inbound {
            held: (0..core_count).map(|_| VecDeque::new()).collect(),
            held_cores: CoreSet::default(),
            rank_max: 0,
            rank: 0,
            unvisited: CoreSet::default(),
            current: None,
            due: BinaryHeap::with_capacity(core_count),
        }
    }

    /// True if no message is held.
    #[inline]
    pub fn is_empty(&self) -> bool {
        self.held_cores.is_empty()
    }

    /// True if a message from `core` is held.
    #[inline]
    pub fn holds(&self, core: CoreId) -> bool {
        self.held_cores.contains(core)
    }

    /// Keeps a message for a later drain, after the others from that core.
    pub fn hold(&mut self, from: CoreId, message: Message) {
        self.held[from.index()].push_back(message);
        self.held_cores = self.held_cores.with(from);
    }

    /// Begins a drain, and abandons the last one if it was not complete. `senders` must be read after `horizon`.
    #[inline]
    pub fn begin_drain(&mut self, horizon: u64, senders: CoreSet) {
        (self.rank_max, self.unvisited, self.current) = (task_rank(horizon), senders.or(self.held_cores), None);
        self.due.clear();
    }

    /// The next message of the drain.
    #[inline(always)]
    pub fn next<P>(&mut self, port: &mut Port<MeshMessage, P>) -> Option<(CoreId, Message)> {
        loop {
            if let Some((from, controls_left @ 1..)) = self.current.take()
                && let Some((message, controls_left)) = self.take_from(port, from, controls_left)
            {
                self.current =
                    (self.holds(from) || port.has_more_from(mesh::CoreId(from.0))).then_some((from, controls_left));
                return Some((from, message));
            }
            let Some(from) = self.unvisited.lowest() else { break };
            (self.unvisited, self.current) = (self.unvisited.without_lowest(), Some((from, CONTROLS_PER_DRAIN_MAX)));
        }
        let Reverse((rank, from)) = self.due.pop()?;
        let from = CoreId(from);
        self.rank = rank;
        self.current = Some((from, CONTROLS_PER_DRAIN_MAX));
        self.pop_held(from).map(|message| (from, message))
    }

    /// The ticket of the last batch, loan or task that the drain has yielded.
    #[inline]
    pub fn ticket(&self) -> u64 {
        self.rank / 2
    }

    /// Makes a message that the drain has just yielded the next one from its core again.
    pub fn put_back(&mut self, from: CoreId, message: Message) {
        self.held[from.index()].push_front(message);
        self.held_cores = self.held_cores.with(from);
    }

    /// Takes the next message from a core if it has no position, or if no other can come before it. Also returns how
    /// many more control messages the core may have in this drain.
    #[inline(always)]
    fn take_from<P>(
        &mut self,
        port: &mut Port<MeshMessage, P>,
        from: CoreId,
        controls_left: usize,
    ) -> Option<(Message, usize)> {
        let (message, is_new) = match self.pop_held(from) {
            Some(message) => (message, false),
            None if from.0 == port.id().0 => return None,
            None => (port.receive(mesh::CoreId(from.0))?, true),
        };
        let Some(rank) = rank_of(&message, port) else {
            let is_new_control = is_new && matches!(message, Received::Control(_));
            return Some((message, controls_left - usize::from(is_new_control)));
        };
        if rank <= self.rank_max {
            if self.unvisited.is_empty() && self.due.is_empty() {
                self.rank = rank;
                return Some((message, CONTROLS_PER_DRAIN_MAX));
            }
            self.due.push(Reverse((rank, from.0)));
        }
        self.put_back(from, message);
        None
    }

    #[inline]
    fn pop_held(&mut self, from: CoreId) -> Option<Message> {
        let held = &mut self.held[from.index()];
        let message = held.pop_front()?;
        if held.is_empty() {
            self.held_cores = self.held_cores.without(from);
        }
        Some(message)
    }
}

/// A message's position: twice its ticket, so that tasks fit between batches. `None` if it has none.
#[inline]
fn rank_of<P>(message: &Message, port: &Port<MeshMessage, P>) -> Option<u64> {
    let cell = match message {
        Received::Request(MeshMessage::Envelope(envelope)) => envelope.ticket.as_ref()?,
        Received::Request(MeshMessage::Loan(LoanMessage::Ask(cell))) => cell,
        Received::Control(MeshMessage::Notice(notice)) => {
            return if let Notice::Task { after, .. } = **notice { Some(task_rank(after)) } else { None };
        }
        _ => return None,
    };
    Some(cell.ticket(port.tickets()).map_or(UNSEALED, |ticket| 2 * ticket))
}

fn task_rank(after: u64) -> u64 {
    2 * after + 1
}
