//! Launchers for real server processes, and connections to them.

mod commands;
mod connection;
mod fault_proxy;
mod gate;
mod minio;
mod pgbouncer;
mod pinion;
mod postgres;
mod redis_server;
mod signals;

use std::path::Path;

pub use commands::{
    connect, info_field, query, run, wait_for_field, wait_for_info, wait_for_reply, wait_for_text, wait_until_loaded,
};
pub use connection::{RawConnection, TIMEOUT, exchange, free_port, read_to_close, read_until};
pub use fault_proxy::{Fault, FaultProxy};
pub use gate::Gate;
pub use minio::Minio;
pub use pgbouncer::PgBouncer;
pub use pinion::{Server, StartFailure, node_timeout, pinion_program, two_cores};
pub use postgres::{Postgres, Session};
pub use redis_server::{RedisServer, program_from};

/// A path as a command-line argument.
pub fn path_text(path: &Path) -> &str {
    path.to_str().expect("a UTF-8 path")
}
