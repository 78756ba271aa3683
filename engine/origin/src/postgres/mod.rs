//! A PostgreSQL client for queries, notifications and replication, on the codec and SCRAM of `postgres-protocol`.
//!
//! The complete clients prepare named statements and keep them, which is wrong behind a transaction pooler.
//!
//! Invariants
//! - A query leaves nothing in the server's session: statements are unnamed, and settings are local to the transaction.
//! - A message takes a bounded amount of memory, whatever its size.

mod authenticate;
mod config;
mod connect;
mod dsn;
mod failure;
mod message;
mod reader;
mod session;
mod sql_type;

pub(crate) use config::{Config, Target, system_ca_file};
pub(crate) use connect::Purpose;
pub(crate) use failure::{Cause, Failure, one_line, within};
pub(crate) use message::{Column, Message, Row};
pub(crate) use reader::Reader;
pub(crate) use session::{CONTROL_TIMEOUT, Event, Session};
pub(crate) use sql_type::{Type, array, quoted};
