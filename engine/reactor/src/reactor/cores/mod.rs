//! Cooperation between cores: forwarding requests over the mesh, lending shards, and rebalancing them.

pub mod batches;
pub(super) mod borrow;
pub mod envelope;
pub(super) mod exchange;
mod inbound;
pub mod loads;
pub mod loan_table;
pub mod loans;
pub mod mesh;
mod pool;
pub mod rebalance;
mod repeats;
pub(super) mod rounds;
