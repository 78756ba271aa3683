//! Replication: the primary's side, which serves replicas, and the replica's link to its primary.

mod link_tls;
mod login;
mod node_id;
pub mod primary;
mod proof;
pub mod replica;

pub use self::link_tls::open_link;
pub use self::login::log_in;
pub use self::node_id::{check_node_id, fetch_node_id};
pub use self::proof::TimedCluster;
