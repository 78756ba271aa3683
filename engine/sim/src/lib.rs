//! The deterministic simulator. It runs the real reactor on one thread, with a fake ring, clock, network and clients
//! that are all driven by one seed.
//!
//! ```text
//! workload -> client -> network -> ring -> reactor, one or several -> ring -> network -> client
//!                                   |        |          |                       |
//!                             fault_rates  disks    change_log            conversation
//!                                                       +----> checker <--------+
//!                                                               model
//! nodes:      replication and the AOF on several servers that crash, without reactors, over real sockets and files
//! forwarding: two cluster nodes with reactors, connected through a fake dialer
//! migration:  the same nodes, while slots move between them
//! order:      one order over all keys, with cores that pause inside a turn
//! search:     queries against a scan of the keys, beside writes, expiry, eviction and shard moves
//! large:      the longest tick of every command, on large values
//! ```
//!
//! Invariants
//! - Except in `nodes`, there is no real socket, thread, sleep or clock. The only inputs are the seed and the
//!   scenario (`World`).
//! - The reactor sees only completions that io_uring over TCP could produce.

#![forbid(unsafe_code)]

pub mod behavior;
pub mod change_log;
pub mod checker;
pub mod client;
pub mod command;
pub mod conversation;
pub mod copies;
pub mod coverage;
pub mod dialer;
pub mod disk_coverage;
pub mod disks;
pub mod fault_rates;
pub mod follower;
pub mod forwarding;
pub mod hashes;
pub mod history;
pub mod large;
pub mod memcache;
pub mod migration;
pub mod model;
pub mod near;
pub mod network;
pub mod nodes;
pub mod order;
pub mod pool;
pub mod prompt;
pub mod reply;
pub mod ring;
mod script_form;
pub mod search;
pub mod simulation;
pub mod streams;
pub mod terms;
pub mod time;
pub mod trace;
pub mod wire;
pub mod workload;
pub mod world;
