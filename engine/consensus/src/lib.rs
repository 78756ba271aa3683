//! pinion-consensus: Raft agreement on changes of the cluster view, and the leases that let nodes serve.
//!
//! ```text
//!   propose --> leader --log (Raft, redb)--> a majority commits --> every node: the next view
//!   report  --> leader --rules of pinion-cluster--> a lease for each primary, failover
//! ```
//!
//! Invariants
//! - No client request waits for consensus.
//! - All nodes see the same views in the same order; a node that was offline may skip some.
//!
//! Absent on purpose: the cached data, and how a view affects it.
#![forbid(unsafe_code)]

mod acks;
mod channels;
mod codec;
mod credentials;
mod error;
mod incoming;
mod links;
mod member;
mod raft;
mod report_codec;
mod route;
mod service;
mod store;
mod tls;
mod transport;
mod visitors;
mod warnings;
mod wire;

pub use self::tls::Tls;
pub use error::Error;
pub use member::{Host, Member, Order, Plan, RaftStatus};
pub use raft::Applied;
pub use store::{Store, StoreError};
