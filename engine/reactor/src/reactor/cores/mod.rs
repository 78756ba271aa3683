//! Cooperation between cores: forwarding requests over the mesh, standing in, lending shards, and rebalancing them.

pub mod batches;
pub(super) mod borrow;
mod deliver;
pub mod envelope;
pub(super) mod exchange;
mod inbound;
pub mod loads;
pub mod loan_table;
pub mod loans;
pub mod mesh;
pub mod message;
pub(crate) mod offer;
mod order;
pub mod part;
mod pool;
pub mod rebalance;
mod repeats;
mod reply_order;
pub(super) mod rounds;
pub(super) mod serve;
pub(super) mod stand_in;
mod waker;
