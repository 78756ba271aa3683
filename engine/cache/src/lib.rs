//! pinion-cache: the dispatcher, and the per-core state that commands work on.
//!
//! A `Cache` holds the state of one core: its `Dataset`, sessions, subsystems and statistics. It takes parsed requests
//! and writes encoded replies. Time, the random seed and the settings are arguments.
//!
//! ```text
//! commands, memcache     the commands that need the dispatcher, and those of the memcached protocol
//! dispatch               `Cache`: admission, routing, execution, jobs, and what spans subsystems
//! cluster, origins, persistence, pubsub, replication, scripting, ssd     subsystems, which do not know `Cache`
//! acl, config, session, stats, verbs, wait                               the foundation
//! ```
//!
//! A module imports only from its own layer and those below it. The modules are public for `engine/admin`; other crates
//! use the names that this file exports.
//!
//! Invariants
//! - Sans-I/O: this crate uses no sockets, threads, files or clocks.
//! - GET (hit and miss), an overwriting SET and INCR allocate nothing (`tests/integration/allocations.rs`).
#![forbid(unsafe_code)]

pub mod accounts;
pub mod acl;
pub mod balance;
pub mod cluster;
mod commands;
pub mod config;
pub mod copies;
mod disk_fault;
pub mod dispatch;
pub mod memcache;
pub mod origins;
pub mod outgoing;
pub mod persistence;
pub mod pubsub;
pub mod replication;
pub mod scripting;
pub mod session;
pub mod ssd;
pub mod stats;
mod verbs;
pub mod wait;

pub use accounts::{Account, AccountBytes, Accounts, LARGE_REPLY_BYTES};
pub use acl::{
    Acl, Credential, FailedLogin, LineError, Login, NODE_NAME_PREFIX, NODE_USER, ProposedUsers, UserChange, Users,
};
pub use balance::{Balance, Move, ShardLoad};
pub use cluster::{ClusterState, ClusterStats, Clustering, LocalNode, RaftFault, ReplicaProof, ViewStore};
pub use commands::{COMMANDS, load_functions};
pub use config::{CacheSettings, Config, SavePoint};
pub use copies::Grants;
pub use disk_fault::DiskFault;
pub use dispatch::{
    Attachment, Cache, CacheOptions, Caller, ClientResources, CoreTask, Effect, FanOut, Job, JobState, KeysTurn,
    LoadOutcome, LoadedItem, LongReply, MESSAGE_SLOT, Outcome, PartialValue, Prepared, Queue, RemoteReply, ReplyMerge,
    Reroute, Round, RoundBuilder, RoundEntry, ScriptState, TaskResult, register, shard_count,
};
pub use interface::spec::Command;
pub use interface::spec::keys::only_written_key;
pub use interface::text::classes::EventClasses;
pub use interface::time::Now;
pub use interface::{Dataset, name_of_setting, with_cache_settings};
pub use item::{Class, Key, Keyspace};
pub use keyspace::{
    CORES_MAX, Change, Chunk, Commands, CoreId, CoreSet, DATABASE_COUNT, DEMOTION_MARK, Delivery, Edit, EditOp,
    Elements, Event, EventNames, EventSource, FinishedRead, FrozenValue, Group, INDEX_BYTES_PER_ITEM, Index,
    IndexReport, LargeKey, Lifetime, LoadedKeys, MoveError, Progress, QueuedInvalidation, ReadOutcome, RecordEnd,
    Recorder, Routing, SLOT_COUNT, Score, SerialPosition, ShardStats, Shards, SlotMap, SpillCursor, SsdPart, Stream,
    StreamEdit, StreamId, TierReport, Type, WRAPPED_PREFIX, compression, initial_owner, load_index, rdb, sample, slot,
    successors,
};
pub use l1::LIMIT_BYTES_MIN as MEMORY_PER_CORE_MIN;
pub use l1::{
    Budget, HUGE_LIMIT_BYTES_MIN, Item, MemoryBudget, MemoryOptions, Policy, Prefault, Territories, Territory, Usage,
    Visit,
};
pub use origins::{
    Database, Dump, Fetched, Flight, FlightId, Flights, Home, Origins, Query, Revision, Row, RowValue, SlowQuery,
    Source, Template, Tenure, Write, Writes,
};
pub use persistence::{
    AofFlush, AofMailbox, AofStats, BackupJob, BackupRequest, BackupScope, BackupSnapshot, BackupStats, Backups,
    LoadStats, Reload, RewriteStats, SaveState, SaveStats, ShutdownGate, StreamPosition,
};
pub use pubsub::{MessageLedger, PubSub, Published, Pushed};
pub use replication::{
    AckCounts, Failover, HAS_SSD_TIER, JournalEvent, LinkTarget, PINION_PRIMARY, PendingReplica, Primary, PrimaryRole,
    PrimaryStats, ReplicaLinkStats, ReplicaRole, ReplicaStats, Replication, SharedTail,
};
pub use scripting::{ScriptCache, Scripts};
pub use session::{BufferStats, ClientGroup, ClientIndex, ClientOrigin, OwnedRequest, Session, StatsNeeded};
pub use ssd::DiskFetches;
pub use stats::{
    BATCH_SIZES, Cause, CauseTimes, CommandLogEntry, CommandReport, ConnectionCounters, CoreReport, Cost,
    DURATION_BUCKETS, DatabaseReport, DiskCounters, DurationBuckets, DurationCounts, Durations, HotAlert, HotKey,
    HotReport, Incident, IncidentSummary, Incidents, KeyReport, LATE_US, LateCommand, PINION_VERSION, Placement,
    PublishedStatus, REDIS_VERSION, Report, ResourceUsage, ResponseTimes, SCALAR_METRICS, ScalarMetric, ServerInfo,
    Stopwatch, TickCounters, TrackingReport, duration_bucket,
};
pub use wait::{Holder, Wait, WaitReason, WaitReasons, Waits};
