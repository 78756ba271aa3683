//! Dispatch: how a request becomes a reply, and `Cache`, which owns the state of one core.
//!
//! ```text
//! prepared -> execute -> admission -> routing -> fetch, origin -> commands or memcache -> reply, or a job
//! ```
//!
//! The subsystems (`cluster`, `pubsub`, `replication`, ...) own their state and do not know `Cache`. Steps that span
//! several of them, or several cores, are functions here. The commands are built on top of this module.
//!
//! The functions form layers. `lifecycle`, `maintenance`, `job::run` and `forwarded` call `execute`, which is recursive
//! only with `routing`, `script` and `exec`. Below those are `admission`, `blocking` and `fetch`, and last
//! `owners`, `slots` and `steps`.

pub mod access;
mod accounts;
mod admission;
mod apply;
mod attachment;
pub mod blocking;
mod cache;
mod class_change;
mod cluster_wide;
mod commandlog;
mod copies;
mod effect;
pub(crate) mod exec;
mod execute;
pub(crate) mod fetch;
mod finish;
mod flush_save;
mod forwarded;
mod full_accounts;
mod gather;
mod handlers;
pub mod hotkeys;
mod indexes;
mod inspect;
mod invalid;
mod job;
mod lifecycle;
pub(crate) mod load;
mod maintenance;
pub mod monitor;
mod notifications;
mod ordering;
mod origin;
mod owners;
mod packed;
mod pause;
mod pending_exec;
mod predict;
mod prepared;
pub mod proxy;
pub(crate) mod pubsub;
mod repeats;
mod report;
mod role;
pub(crate) mod room;
mod round;
mod routing;
mod saves;
pub(crate) mod script;
mod slots;
mod ssd;
mod stand_in;
pub(crate) mod steps;
mod timing;
pub mod tracking;
mod tracking_sync;
pub mod transaction;
pub mod views;

pub use self::attachment::Attachment;
pub(crate) use self::blocking::{BlockCondition, BlockedClients, BlockedCommand};
pub use self::cache::Cache;
pub use self::class_change::ClassChange;
pub(crate) use self::cluster_wide::ClusterWide;
pub use self::effect::Effect;
pub(crate) use self::effect::Effects;
pub(crate) use self::fetch::FETCH_POLL_US;
pub use self::finish::FinishReply;
pub use self::gather::Gather;
pub use self::gather::{CoreTask, TaskResult};
pub use self::handlers::{CoreCommand, CoreFamily, Receiver, register, with_owner_flag};
pub(crate) use self::invalid::LookupError;
pub use self::job::{AckWait, CursorForm, Event, FILE_POLL_US, Listing, SLICE_KEYS, SaveWait, WaitTarget};
pub use self::job::{Job, JobState, KeysTurn, Reroute};
pub use self::lifecycle::{CacheOptions, shard_count};
pub use self::load::{LoadOutcome, LoadedItem, PartialValue};
pub(crate) use self::origin::prefetch::Prefetch;
pub use self::owners::{Caller, FanOut, ReplyMerge};
pub(crate) use self::owners::{FAN_OUT_KEYS_MAX, LONG_REQUEST_MIN};
pub(crate) use self::pause::Pause;
pub(crate) use self::pending_exec::PendingExec;
pub(crate) use self::prepared::{Context, Lookup};
pub use self::prepared::{Outcome, Prepared, Queue};
pub use self::proxy::RemoteReply;
pub use self::round::{MESSAGE_SLOT, Round, RoundBuilder, RoundEntry};
pub use self::script::slow::ScriptState;
pub use self::steps::LongReply;
pub(crate) use self::steps::{Lookups, Wanted};
pub use self::tracking_sync::SyncJob;
pub use self::transaction::ClientResources;
