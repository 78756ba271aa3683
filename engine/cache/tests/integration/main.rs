//! Tests of whole caches: against models, on several cores, and with little memory.

#[allow(unused_imports, reason = "the rig takes them from here")]
use cache::{
    Acl, Cache, CacheOptions, CacheSettings, Caller, ClientIndex, ClientOrigin, Config, CoreId, CoreSet, Effect,
    FanOut, FinishedRead, FlightId, Job, JobState, MemoryBudget, Now, Outcome, OwnedRequest, Prepared, PrimaryRole,
    Queue, ReplicaRole, ReplyMerge, Reroute, Routing, SaveState, ScriptCache, ScriptState, Wait, WaitReason,
    shard_count, slot,
};

mod allocations;
mod bans;
mod budget;
mod changes;
mod cores;
mod full_memory;
mod full_queues;
mod journal;
mod moves;
mod oracle;
mod origins;
mod pressure;
#[allow(dead_code, reason = "the unit tests use the rest of it")]
#[path = "../rig/mod.rs"]
mod rig;
mod ssd_copies;
