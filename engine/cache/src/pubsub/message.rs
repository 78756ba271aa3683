//! A message on its way to subscribers, and the memory that it holds.
//!
//! Invariants
//! - A large message exists once, however many cores, patterns and protocol versions its subscribers have.
//! - The publisher's core is charged for a message from the moment of PUBLISH: for the subscribers' copies until every
//!   core has made them, and for the shared parts until they have been sent.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use bytes::Bytes;
use keyspace::{CoreId, CoreSet};
use protocol::{Reply, Spliced, Version};

use crate::pubsub::{TopicName, message_types};
use crate::session::SubscriptionKind;

/// A channel name or payload of at least this size is sent from one buffer that all subscribers share.
const SHARED_BYTES_MIN: usize = 4096;
/// A smaller one is shared if its copies would take this much, together with those that the accounts have not seen.
/// A script or transaction cannot wait for memory between its messages.
const COPIES_BYTES_MAX: usize = 1 << 20;
/// Below this size, a reference would save too little.
const WORTH_SHARING_BYTES: usize = 4 * size_of::<Spliced>();
/// What the protocol adds to a message.
const FRAME_BYTES: usize = 32;

/// The subscribers that a publisher has counted.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Audience {
    pub count: usize,
    pub cores: CoreSet,
    /// The size of the patterns in all their messages.
    pub pattern_bytes: usize,
}

/// A published message in transit between cores.
#[derive(Debug)]
pub struct Published {
    pub(crate) kind: SubscriptionKind,
    pub(crate) channel: TopicName,
    payload: Bytes,
    /// The publisher's core.
    pub(crate) origin: CoreId,
    /// The core that orders the channel's messages.
    pub(crate) home: CoreId,
    /// The cores of the subscribers that the publisher counted.
    pub(crate) cores: CoreSet,
    /// The channel and the payload are shared from this size on.
    shared_bytes_min: usize,
    /// The subscribers' copies in `MessageLedger::held`, and the whole message in `MessageLedger::in_transit`.
    _charges: Option<[Charge; 2]>,
}

impl PartialEq for Published {
    fn eq(&self, other: &Published) -> bool {
        std::ptr::eq(self, other)
    }
}

impl Eq for Published {}

impl Published {
    /// Creates a message, and charges it to the publisher's `ledger`.
    pub(crate) fn new(
        kind: SubscriptionKind,
        (mut channel, mut payload): (TopicName, Bytes),
        [origin, home]: [CoreId; 2],
        Audience { count, cores, pattern_bytes }: Audience,
        ledger: &mut MessageLedger,
    ) -> Published {
        let room_bytes = COPIES_BYTES_MAX.saturating_sub(ledger.uncounted_bytes);
        let shared_bytes_min = (room_bytes / count).clamp(WORTH_SHARING_BYTES, SHARED_BYTES_MIN);
        let (mut copy_bytes, part_bytes) = (FRAME_BYTES, channel.bytes.len() + payload.len());
        for part in [&mut channel.bytes, &mut payload] {
            if part.len() < shared_bytes_min {
                copy_bytes += part.len();
            } else {
                copy_bytes += size_of::<Spliced>();
                let _charge = ledger.held.charge(part.len());
                *part = Bytes::from_owner(SharedPart { bytes: std::mem::take(part), _charge });
            }
        }
        ledger.uncounted_bytes += copy_bytes * count;
        let leaves_core = home != origin || cores != CoreSet::only(origin);
        let bytes = size_of::<Published>() + copy_bytes * count + pattern_bytes;
        let _charges = leaves_core.then(|| [ledger.held.charge(bytes), ledger.in_transit.charge(bytes + part_bytes)]);
        Published { kind, channel, payload, origin, home, cores, shared_bytes_min, _charges }
    }

    /// Encodes the message for the subscribers of `name`.
    pub(crate) fn encode(&self, kind: SubscriptionKind, name: &TopicName, version: Version) -> Pushed {
        let copied_bytes = if self.payload.len() < self.shared_bytes_min { self.payload.len() } else { 0 };
        let (mut bytes, mut splices) = (Vec::with_capacity(copied_bytes + 128), Vec::new());
        let mut reply = Reply::new(&mut bytes, &mut splices, version);
        reply.push(if kind == SubscriptionKind::Pattern { 4 } else { 3 });
        reply.bulk(message_types(kind)[2]);
        if kind == SubscriptionKind::Pattern {
            reply.bulk(&name.bytes);
        }
        for part in [&self.channel.bytes, &self.payload] {
            if part.len() < self.shared_bytes_min { reply.bulk(part) } else { reply.large(part) }
        }
        Pushed { bytes, shared: splices.into_iter().map(|spliced| (spliced.at, spliced.value)).collect() }
    }
}

/// An encoded push message.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Pushed {
    /// What is copied for each receiver.
    pub bytes: Vec<u8>,
    /// What is sent by reference, each before its position in `bytes`.
    pub shared: Vec<(usize, Bytes)>,
}

impl Pushed {
    /// New references to the shared parts.
    pub fn splices(&self) -> impl Iterator<Item = Spliced> {
        self.shared.iter().map(|(at, value)| Spliced::new(*at, value.clone()))
    }
}

impl From<Vec<u8>> for Pushed {
    fn from(bytes: Vec<u8>) -> Pushed {
        Pushed { bytes, shared: Vec::new() }
    }
}

/// Counts the memory of the messages that a core has published. Any core may be the last to release one.
#[derive(Debug, Default)]
pub struct MessageLedger {
    held: Tally,
    in_transit: Tally,
    /// The subscribers' copies of the messages since the last `count`.
    uncounted_bytes: usize,
}

impl MessageLedger {
    /// All bytes that were ever charged.
    #[inline]
    pub fn charged_bytes(&self) -> usize {
        self.held.charged_bytes
    }

    /// The bytes that have not been released.
    pub fn held_bytes(&self) -> usize {
        self.held.bytes()
    }

    /// The size of the messages that have yet to reach the cores of their subscribers.
    pub fn in_transit_bytes(&self) -> usize {
        self.in_transit.bytes()
    }

    /// Like `held_bytes`, for the accounts, which decide from here on whether publishers wait.
    pub(crate) fn count(&mut self) -> usize {
        self.uncounted_bytes = 0;
        self.held_bytes()
    }
}

#[derive(Debug, Default)]
struct Tally {
    charged_bytes: usize,
    released_bytes: Arc<AtomicUsize>,
}

impl Tally {
    fn bytes(&self) -> usize {
        self.charged_bytes - self.released_bytes.load(Ordering::Acquire)
    }

    fn charge(&mut self, bytes: usize) -> Charge {
        self.charged_bytes += bytes;
        Charge { bytes, released_bytes: Arc::clone(&self.released_bytes) }
    }
}

/// Keeps bytes in a `Tally` until it is dropped.
#[derive(Debug)]
struct Charge {
    bytes: usize,
    released_bytes: Arc<AtomicUsize>,
}

impl Drop for Charge {
    fn drop(&mut self) {
        self.released_bytes.fetch_add(self.bytes, Ordering::Release);
    }
}

/// A channel name or payload that is charged until its last reference is gone.
struct SharedPart {
    bytes: Bytes,
    _charge: Charge,
}

impl AsRef<[u8]> for SharedPart {
    fn as_ref(&self) -> &[u8] {
        &self.bytes
    }
}
