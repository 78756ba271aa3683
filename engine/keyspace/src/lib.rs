//! The data that one core stores.
//!
//! ```text
//!   shards    items by key, in memory and on SSD; expiry, eviction, scans, loans and shard moves
//!     |
//!     v
//!   changes   the stream of events on keys, and its observers
//!     |
//!     v
//!   rdb       the RDB format
//!     |
//!     v
//!   values    collections, packed or as tables, the open value type, and their edits
//!     |
//!     v
//!   route, cores, random
//! ```
//!
//! `Shards` holds all data of one core. A core lends it, as one pointer, to a core whose command needs keys of both.
//!
//! Invariants
//! - Every change to an item goes through `Shards::commit`, and every event through `changes`.
//! - A module imports only those below it in the diagram (checked by `scripts/tidy`).
//!
//! Absent on purpose: commands, clients, protocols, rings, threads, files and clocks.
#![forbid(unsafe_code)]

mod changes;
mod cores;
mod random;
pub mod rdb;
mod route;
pub mod sample;
mod shards;
mod sparse;
mod stepper;
pub mod successors;
mod values;

pub use changes::{
    Change, Chunk, Commands, Coverage, DEMOTION_MARK, DICTIONARIES_PREFIX, Event, EventNames, EventSource, FrozenValue,
    Group, Index, IndexLoader, IndexPart, IndexUpdate, Interest, Items, KeyLog, Lease, Notification, ObserverBytes,
    Observers, QueryCounts, QueuedInvalidation, ReadyKey, RecordEnd, Recorder, SerialPosition, TOMBSTONE_MS,
    WRAPPED_PREFIX, Waiter, load_index, register_index_loader, store_command, tag_of,
};
pub use compression;
pub use cores::{CORES_MAX, CoreId, CoreSet};
pub use random::Random;
pub use route::{DATABASE_COUNT, Routing, SLOT_COUNT, SlotMap, padded, slot};
pub use shards::{
    BorrowedUse, Busy, CopyGrant, DELAYED_FLUSH_DATABASE, Epochs, FinishedRead, INDEX_BYTES_PER_ITEM, IndexReport,
    ItemCopy, LargeExport, LargeKey, Lendable, LoadedKeys, MoveError, Progress, ReadOutcome, RemovalCounts, SSD_CURSOR,
    ShardStats, Shards, SpillCursor, SsdOptions, SsdPart, SsdScan, SsdScanState, TierReport, UnsentSsdItems,
    initial_owner,
};
pub use sparse::shrink_if_sparse;
pub use stepper::{BYTES_PER_WORK, LOOKUP_WORK, STEP_BYTES, Stepper};
pub use values::{
    Builder, Built, Consumer, Delivery, ENTRY_EDIT_WORK, EXPIRES_AT_MS_MAX, Edit, EditOp, Element, Elements, Entry,
    FLAT_BYTES_MAX, FieldReader, FieldWriter, Group as ConsumerGroup, Identity, Lifetime, ModuleChange, ModuleEdit,
    ModuleType, ModuleValue, Outcome, PackingLimits, Pages, Pending, Producers, RELEASED, Retention, Score,
    SendCommand, Shared, Source, Stream, StreamEdit, StreamId, Type, module_types, pack, register_types, sort_members,
};
