//! Tests against a real PostgreSQL; each test starts its own.

#![allow(clippy::unwrap_used, clippy::disallowed_methods, reason = "tests with real threads and a real database")]

mod changes;
mod check;
mod harmless;
mod harness;
mod managed;
mod queries;
mod schema;
