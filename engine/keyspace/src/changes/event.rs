//! Events: what can happen to keys, and who has caused it.

use item::{Block, Key, Keyspace};
use l1::{Departure, Put};

use crate::cores::CoreSet;
use crate::route::DATABASE_COUNT;
use crate::values::{Deed, Edit};

/// What a command does to one item.
#[derive(Debug)]
pub enum Change<'a> {
    /// Stores a value, new or instead of the old one.
    Put {
        /// Whose.
        key: Key<'a>,
        /// The value, with deadline and flags.
        put: Put<'a>,
    },
    /// Writes over a part of a value where it lies, see `Store::write_in_place`. The item has not expired.
    Write {
        /// Whose.
        key: Key<'a>,
        /// Offset of the first byte.
        at: usize,
        /// What is there afterwards.
        bytes: &'a [u8],
    },
    /// Changes elements of a collection.
    Edit {
        /// Whose.
        key: Key<'a>,
        /// What is done to them.
        edit: &'a Edit<'a>,
    },
    /// Changes when an item expires.
    Expire {
        /// Whose.
        key: Key<'a>,
        /// In Unix milliseconds; `None`: never.
        at_ms: Option<u64>,
    },
    /// Gives an item a CAS number. No client but those who ask for the number can tell.
    Number {
        /// Whose.
        key: Key<'a>,
        /// The number.
        cas: u64,
    },
    /// Gives an item other marks. Its value and its CAS number stay.
    Mark {
        /// Whose.
        key: Key<'a>,
        /// All that it has afterwards.
        block: Block<'a>,
    },
    /// Marks the value of an item as edited. OBJECT ENCODING alone can tell.
    MarkEdited {
        /// Whose.
        key: Key<'a>,
    },
    /// Removes an item.
    Remove {
        /// Whose.
        key: Key<'a>,
    },
    /// Removes an item whose value was put under another key.
    Release {
        /// Whose.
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
            | Change::Number { key, .. }
            | Change::Mark { key, .. }
            | Change::MarkEdited { key }
            | Change::Remove { key }
            | Change::Release { key } => key,
        }
    }

    /// True if it stores marks.
    #[inline]
    pub fn has_marks(&self) -> bool {
        matches!(self, Change::Put { put, .. } if !put.fields.block.bytes().is_empty())
            || matches!(self, Change::Mark { .. })
    }

    /// True if it is a change of value or deadline.
    #[inline]
    pub fn is_visible(&self) -> bool {
        !matches!(self, Change::Number { .. } | Change::Mark { .. } | Change::MarkEdited { .. })
    }
}

/// Something that has happened.
pub enum Event<'a> {
    /// A command has changed an item.
    Changed(&'a Change<'a>),
    /// An item's time had come.
    Expired(Key<'a>),
    /// An item had to make room.
    Evicted(Key<'a>, &'a Departure<'a>),
    /// A command has found no item in memory and may have changed the key: what an SSD has of it is its value no more.
    Lost(Key<'a>),
    /// All items of a keyspace are gone.
    Flushed(Keyspace),
    /// Databases have changed places. Their keyspaces now.
    Swapped(&'a [Keyspace; DATABASE_COUNT]),
}

impl<'a> Event<'a> {
    /// The key that may be another one now, for those who wait for it.
    pub(crate) fn key(&self) -> Option<&Key<'a>> {
        match self {
            Event::Changed(change) if change.is_visible() => Some(change.key()),
            Event::Expired(key) | Event::Evicted(key, _) => Some(key),
            Event::Changed(_) | Event::Lost(_) | Event::Flushed(_) | Event::Swapped(_) => None,
        }
    }

    /// What keyspace notifications call it; `None` if they do not tell of it.
    pub fn name(&self, origin: &Origin) -> Option<&'static str> {
        let name = match self {
            Event::Changed(Change::Edit { edit: Edit { deed: Deed::Purge, .. }, .. }) => "hexpired",
            Event::Changed(Change::Put { .. } | Change::Write { .. } | Change::Edit { .. }) => origin.names.stored,
            Event::Changed(Change::Expire { at_ms: Some(_), .. }) => "expire",
            Event::Changed(Change::Expire { at_ms: None, .. }) => "persist",
            Event::Changed(Change::Remove { .. }) => "del",
            Event::Changed(Change::Release { .. }) => origin.names.released,
            Event::Expired(_) => "expired",
            Event::Evicted(..) => "evicted",
            Event::Changed(Change::Number { .. } | Change::Mark { .. } | Change::MarkEdited { .. }) => return None,
            Event::Lost(_) | Event::Flushed(_) | Event::Swapped(_) => return None,
        };
        Some(name).filter(|name| !name.is_empty())
    }
}

/// What keyspace notifications call the changes of a command.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Names {
    /// A value was stored or edited.
    pub stored: &'static str,
    /// The value was put under another key.
    pub released: &'static str,
}

impl Names {
    /// Of a command of which notifications do not tell, or which tells them itself.
    pub const SILENT: Names = Names::stored("");

    /// Of a command that puts nothing under another key.
    pub const fn stored(stored: &'static str) -> Names {
        Names { stored, released: "del" }
    }
}

/// Events that belong together: those of one command, or of one EXEC.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Group {
    /// Unique among all groups since the process started; 0: none.
    pub number: u64,
    /// The cores whose data it could change at one moment.
    pub cores: CoreSet,
}

/// Who has caused an event. The default is the server itself.
#[derive(Clone, Copy, Debug)]
pub struct Origin {
    /// The client's id; 0: nobody.
    pub client: u64,
    /// What its command does, in the words of notifications.
    pub names: Names,
    /// What belongs together.
    pub group: Group,
}

impl Default for Origin {
    fn default() -> Origin {
        Origin { client: 0, names: Names::stored("set"), group: Group::default() }
    }
}

/// Bits of a keyspace's number in a word of all databases.
const KEYSPACE_BITS: usize = 4;
const _: () = assert!(DATABASE_COUNT * KEYSPACE_BITS == u64::BITS as usize);

/// The keyspaces of all databases as one word, which an SSD tier remembers.
pub(crate) fn packed(keyspaces: &[Keyspace; DATABASE_COUNT]) -> u64 {
    keyspaces.iter().enumerate().fold(0, |word, (at, keyspace)| word | u64::from(keyspace.0) << (at * KEYSPACE_BITS))
}

/// What `packed` has made a word of.
pub(crate) fn unpacked(word: u64) -> [Keyspace; DATABASE_COUNT] {
    std::array::from_fn(|at| Keyspace((word >> (at * KEYSPACE_BITS) & ((1 << KEYSPACE_BITS) - 1)) as u16))
}
