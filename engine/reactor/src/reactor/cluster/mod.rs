//! A core's links to the other cluster nodes. They carry broadcasts and the requests of cluster-unaware clients.

pub(super) mod codec;
pub mod connect;
pub(super) mod forward;
pub mod peers;
