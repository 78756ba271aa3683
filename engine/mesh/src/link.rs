//! The two queues between a core and one peer, and the bounds on their contents.
//!
//! ```text
//!   here                                            the peer
//!   Outgoing --- requests, answers, controls ---> Incoming
//!   Incoming <--- requests, answers, controls --- Outgoing
//! ```
//!
//! Invariants
//! - There is a credit while fewer than `REQUESTS_MAX` requests are unanswered, which bounds the requests in one queue
//!   and the responses in the other.
//! - `controls` has the positions of all control messages that the peer has not received, oldest first.
//! - A queue therefore holds at most `QUEUE_CAPACITY` messages, unless credits are overdrawn. Its last entry then leads
//!   to a queue of twice the size, which takes `CONTROLS_MAX` more control messages.
//!
//! A push is visible to the receiver at once, by a write to a cache line that the receiver reads. Callers send only one
//! message per destination and tick, so batching pushes would save nothing.

use std::collections::VecDeque;

use rtrb::{Consumer, Producer, RingBuffer};

/// Maximum unanswered requests from one core to another.
pub const REQUESTS_MAX: usize = 16;

/// Maximum unreceived control messages from one core to another.
pub const CONTROLS_MAX: usize = 16;

/// Entries per queue: this core's requests, responses to the peer's requests, and control messages.
const QUEUE_CAPACITY: usize = REQUESTS_MAX + REQUESTS_MAX + CONTROLS_MAX;

/// A message from a peer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Received<T> {
    /// A request, which must be answered.
    Request(T),
    /// The response to a request. Responses arrive in the order in which the peer sent them.
    Answer(T),
    /// A one-way message.
    Control(T),
}

/// An entry of a queue.
enum Entry<T> {
    Message(Received<T>),
    /// All further messages are in this larger queue.
    Moved(Box<Consumer<Entry<T>>>),
}

/// The sending end of a queue, with its flow control.
pub(crate) struct Outgoing<T> {
    queue: Producer<Entry<T>>,
    /// Requests that were sent and not answered.
    unanswered: usize,
    /// The credits when no request is in flight.
    credits_max: usize,
    /// Maximum control messages in the queue.
    controls_max: usize,
    /// The total number of messages pushed so far.
    pushed: u64,
    /// The positions, counted like `pushed`, of control messages that may still be in the queue.
    controls: VecDeque<u64>,
    /// Something was sent since the last `Port::publish`, so the peer may need to be woken.
    pub(crate) is_unpublished: bool,
}

/// The receiving end of a queue.
pub(crate) struct Incoming<T> {
    queue: Consumer<Entry<T>>,
    /// Requests that were received and not answered.
    answers_owed: usize,
}

/// A queue from one core to another.
pub(crate) fn queue<T>() -> (Outgoing<T>, Incoming<T>) {
    let (producer, consumer) = RingBuffer::new(QUEUE_CAPACITY + 1);
    let outgoing = Outgoing {
        queue: producer,
        unanswered: 0,
        credits_max: REQUESTS_MAX,
        controls_max: CONTROLS_MAX,
        pushed: 0,
        controls: VecDeque::with_capacity(CONTROLS_MAX),
        is_unpublished: false,
    };
    (outgoing, Incoming { queue: consumer, answers_owed: 0 })
}

impl<T> Outgoing<T> {
    /// Requests that may be sent before one is answered.
    pub(crate) fn credits(&self) -> usize {
        self.credits_max.saturating_sub(self.unanswered)
    }

    /// True if every request is answered.
    pub(crate) fn is_settled(&self) -> bool {
        self.unanswered == 0
    }

    /// Limits the requests in flight to `credits`.
    pub(crate) fn limit_credits(&mut self, credits: usize) {
        assert!(self.is_settled() && (1..=REQUESTS_MAX).contains(&credits), "set before the first request");
        self.credits_max = credits;
    }

    /// Limits the control messages in the queue to `controls`.
    pub(crate) fn limit_controls(&mut self, controls: usize) {
        assert!((1..=CONTROLS_MAX).contains(&controls), "a queue has no room for more");
        self.controls_max = controls;
    }

    /// Sends a request, with or without a credit.
    pub(crate) fn request(&mut self, message: T) {
        self.unanswered += 1;
        self.push(Received::Request(message));
    }

    /// Restores a credit when a response arrives.
    pub(crate) fn return_credit(&mut self) {
        self.unanswered = self.unanswered.checked_sub(1).expect("an answer belongs to a request that was sent");
    }

    /// Sends the response to a received request.
    pub(crate) fn answer(&mut self, message: T) {
        self.push(Received::Answer(message));
    }

    /// Sends a control message, or returns it if too many are unreceived.
    pub(crate) fn control(&mut self, message: T) -> Result<(), T> {
        if self.controls.len() >= self.controls_max {
            self.forget_received_controls();
        }
        if self.controls.len() >= self.controls_max {
            return Err(message);
        }
        self.controls.push_back(self.pushed);
        self.push(Received::Control(message));
        Ok(())
    }

    #[inline(always)]
    fn push(&mut self, message: Received<T>) {
        self.pushed += 1;
        // One entry stays free for `Entry::Moved`.
        if self.queue.write_chunk_uninit(2).is_err() {
            return self.push_to_larger(message);
        }
        assert!(self.queue.push(Entry::Message(message)).is_ok(), "two entries are free");
    }

    #[cold]
    fn push_to_larger(&mut self, message: Received<T>) {
        let (mut producer, consumer) = RingBuffer::new(2 * self.queue.buffer().capacity());
        assert!(producer.push(Entry::Message(message)).is_ok(), "the queue is new");
        assert!(self.queue.push(Entry::Moved(Box::new(consumer))).is_ok(), "one entry is free");
        self.queue = producer;
    }

    #[cold]
    fn forget_received_controls(&mut self) {
        let queued = self.queue.buffer().capacity() - self.queue.slots();
        let received = self.pushed - queued as u64;
        while self.controls.front().is_some_and(|&position| position < received) {
            self.controls.pop_front();
        }
    }
}

impl<T> Incoming<T> {
    /// True if the queue is empty. To avoid cache misses, the sender's index is read only once all messages known so
    /// far have been received.
    pub(crate) fn is_empty(&self) -> bool {
        self.queue.is_empty()
    }

    /// The next message.
    #[inline(always)]
    pub(crate) fn receive(&mut self) -> Option<Received<T>> {
        let received = loop {
            match self.queue.pop().ok()? {
                Entry::Message(received) => break received,
                Entry::Moved(larger) => self.queue = *larger,
            }
        };
        self.answers_owed += usize::from(matches!(received, Received::Request(_)));
        Some(received)
    }

    /// Records that a received request has been answered.
    pub(crate) fn settle_answer(&mut self) {
        assert!(self.answers_owed > 0, "an answer goes to a core that has asked and has none yet");
        self.answers_owed -= 1;
    }
}
