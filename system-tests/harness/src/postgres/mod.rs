//! A PostgreSQL server to use as an origin, and a client for it.

pub mod instance;
pub mod session;
