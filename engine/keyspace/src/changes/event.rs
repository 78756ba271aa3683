//! Changes to items, the events that observers see, and the source of an event.

use item::{Block, Key, Keyspace};
use l1::{Put, RemovedItem};

use crate::cores::CoreSet;
use crate::route::DATABASE_COUNT;
use crate::values::{Edit, EditOp, StreamEdit};

/// A change that a command makes to one item.
#[derive(Debug)]
pub enum Change<'a> {
    /// Inserts or replaces a value.
    Put {
        /// The key.
        key: Key<'a>,
        /// The value with its expiry time and flags.
        put: Put<'a>,
    },
    /// Overwrites part of a value in place (see `Store::write_in_place`). The item must not have expired.
    Write {
        /// The key.
        key: Key<'a>,
        /// Offset of the first byte.
        at: usize,
        /// The new bytes.
        bytes: &'a [u8],
    },
    /// Changes elements of a collection.
    Edit {
        /// The key.
        key: Key<'a>,
        /// The edit to apply.
        edit: &'a Edit<'a>,
    },
    /// Sets or clears the expiry time.
    Expire {
        /// The key.
        key: Key<'a>,
        /// Unix milliseconds; `None` removes the TTL.
        at_ms: Option<u64>,
    },
    /// Assigns a CAS number. Only clients that read CAS numbers can observe this.
    SetCas {
        /// The key.
        key: Key<'a>,
        /// The CAS number.
        cas: u64,
    },
    /// Replaces an item's marks, keeping its value and CAS number.
    Mark {
        /// The key.
        key: Key<'a>,
        /// The record's new extension block, which holds all of the item's marks.
        block: Block<'a>,
    },
    /// Flags the value as edited. Only OBJECT ENCODING can observe this.
    MarkEdited {
        /// The key.
        key: Key<'a>,
    },
    /// Removes an item.
    Remove {
        /// The key.
        key: Key<'a>,
    },
    /// Removes an item whose value has moved to another key.
    Release {
        /// The key.
        key: Key<'a>,
    },
}

impl<'a> Change<'a> {
    /// The key that changes.
    #[inline]
    pub fn key(&self) -> &Key<'a> {
        match self {
            Change::Put { key, .. }
            | Change::Write { key, .. }
            | Change::Edit { key, .. }
            | Change::Expire { key, .. }
            | Change::SetCas { key, .. }
            | Change::Mark { key, .. }
            | Change::MarkEdited { key }
            | Change::Remove { key }
            | Change::Release { key } => key,
        }
    }

    /// True if the change stores marks.
    #[inline]
    pub fn has_marks(&self) -> bool {
        matches!(self, Change::Put { put, .. } if !put.fields.block.bytes().is_empty())
            || matches!(self, Change::Mark { .. })
    }

    /// True if the change affects the value or the expiry time.
    #[inline]
    pub fn is_visible(&self) -> bool {
        !matches!(self, Change::SetCas { .. } | Change::Mark { .. } | Change::MarkEdited { .. })
    }

    /// Whether WATCH notices the change. As in Redis, it ignores a stream's consumer groups.
    pub(crate) fn is_watched(&self) -> bool {
        match self {
            Change::Edit { edit: Edit { op: EditOp::Stream(ops), .. }, .. } => {
                ops.iter().any(|op| matches!(op, StreamEdit::Add { .. } | StreamEdit::Delete(_) | StreamEdit::Trim(_)))
            }
            _ => self.is_visible(),
        }
    }
}

/// An event in the stream of changes.
pub enum Event<'a> {
    /// A command changed an item.
    Changed(&'a Change<'a>),
    /// An item expired.
    Expired(Key<'a>),
    /// An item was evicted.
    Evicted(Key<'a>, &'a RemovedItem<'a>),
    /// A command may have changed a key that was not in memory, so any copy on the SSD is stale.
    Lost(Key<'a>),
    /// A keyspace was flushed.
    Flushed(Keyspace),
    /// Two databases were swapped. Holds the new keyspace of each database.
    Swapped(&'a [Keyspace; DATABASE_COUNT]),
}

impl<'a> Event<'a> {
    /// The key whose value may have changed, for blocked and tracking clients.
    pub(crate) fn key(&self) -> Option<&Key<'a>> {
        match self {
            Event::Changed(change) if change.is_visible() => Some(change.key()),
            Event::Expired(key) | Event::Evicted(key, _) => Some(key),
            Event::Changed(_) | Event::Lost(_) | Event::Flushed(_) | Event::Swapped(_) => None,
        }
    }

    /// The event's name in keyspace notifications, or `None` if it is not published.
    pub fn name(&self, source: &EventSource) -> Option<&'static str> {
        let name = match self {
            Event::Changed(Change::Edit { edit: Edit { op: EditOp::Purge, .. }, .. }) => "hexpired",
            Event::Changed(Change::Put { .. } | Change::Write { .. } | Change::Edit { .. }) => source.names.stored,
            Event::Changed(Change::Expire { at_ms: Some(_), .. }) => "expire",
            Event::Changed(Change::Expire { at_ms: None, .. }) => "persist",
            Event::Changed(Change::Remove { .. }) => "del",
            Event::Changed(Change::Release { .. }) => source.names.released,
            Event::Expired(_) => "expired",
            Event::Evicted(..) => "evicted",
            Event::Changed(Change::SetCas { .. } | Change::Mark { .. } | Change::MarkEdited { .. }) => return None,
            Event::Lost(_) | Event::Flushed(_) | Event::Swapped(_) => return None,
        };
        Some(name).filter(|name| !name.is_empty())
    }
}

/// The keyspace notification names for a command's changes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct EventNames {
    /// The name used when a value is stored or edited.
    pub stored: &'static str,
    /// The name used when a value moves to another key.
    pub released: &'static str,
}

impl EventNames {
    /// For a command that publishes no notifications, or publishes its own.
    pub const SILENT: EventNames = EventNames::stored("");

    /// For a command that never moves a value to another key.
    pub const fn stored(stored: &'static str) -> EventNames {
        EventNames { stored, released: "del" }
    }
}

/// Identifies a group: the events of one command or one EXEC, which observers treat as one atomic change.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Group {
    /// Unique within the process; 0 means no group.
    pub number: u64,
    /// The cores whose data the group could change atomically.
    pub cores: CoreSet,
}

/// The client and command that caused an event. The default is the server itself.
#[derive(Clone, Copy, Debug)]
pub struct EventSource {
    /// The client ID, or 0 for the server.
    pub client: u64,
    /// The command's keyspace notification names.
    pub names: EventNames,
    /// The group that the event belongs to.
    pub group: Group,
    /// Reads give the same result before and after the event, so tracking clients keep what they have cached.
    pub is_invisible: bool,
}

impl Default for EventSource {
    fn default() -> EventSource {
        EventSource { client: 0, names: EventNames::stored("set"), group: Group::default(), is_invisible: false }
    }
}

/// Bits per keyspace number in the packed database map.
const KEYSPACE_BITS: usize = 4;
const _: () = assert!(DATABASE_COUNT * KEYSPACE_BITS == u64::BITS as usize);

/// Packs the keyspace of every database into one word, which the SSD tier persists.
pub(crate) fn packed(keyspaces: &[Keyspace; DATABASE_COUNT]) -> u64 {
    keyspaces.iter().enumerate().fold(0, |word, (at, keyspace)| word | u64::from(keyspace.0) << (at * KEYSPACE_BITS))
}

/// The inverse of `packed`.
pub(crate) fn unpacked(word: u64) -> [Keyspace; DATABASE_COUNT] {
    std::array::from_fn(|at| Keyspace((word >> (at * KEYSPACE_BITS) & ((1 << KEYSPACE_BITS) - 1)) as u16))
}
