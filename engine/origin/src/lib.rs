//! Origin: everything that talks to PostgreSQL, and to the buckets and other caches that serve as origins.
//!
//! A [`Template`] maps keys to rows. The server sends each [`Query`] through the template's [`Client`]; the [`Worker`]
//! batches them over a pool of connections (`queries`), and reports changes to rows (`changes`) and to the schema
//! (`catalog`) to the template's [`Sink`]. One [`TaskWorker`] serves buckets (`objects`), another caches (`home`).
//!
//! Invariants
//! - A client's key or value is always a parameter, never part of the SQL.
//! - A read is answered by a statement that began after the read was sent.
//! - A change is reported only once a new read would see it, and at least once.
//! - Nothing is left in a session that a pooler may pass to another client.
//! - No error, log line or `Debug` shows a connection string.
//!
//! Absent on purpose: cores, commands and items. The cache decides what to query and how long to keep it.

#![forbid(unsafe_code)]

mod catalog;
mod changes;
mod check;
mod draft;
mod feed;
mod home;
mod objects;
mod postgres;
mod queries;
mod state;
mod stats;
mod template;
mod tls_files;
mod worker;

pub use check::{check, check_offline};
pub use draft::draft;
pub use home::HomeEvent;
pub use queries::{Answer, Change, Query, Revision, Row, Value};
pub use stats::{SlowQuery, Stats};
pub use template::{BucketTemplate, Common, HomeTemplate, Pattern, PostgresTemplate, Template, templates};
pub use worker::{Client, Handle, Options, TaskWorker, Worker, open};

/// Receives what the database reports about one template. Called on the worker's thread, so no method may block.
pub trait Sink: Send + Sync {
    /// The rows of at most 1024 keys changed. Call `applied`, from any thread and in any order, once the cache has
    /// dropped or replaced them. If it is dropped uncalled, the keys are reported again or the template is flushed.
    fn changed(&self, keys: Vec<Vec<u8>>, applied: Box<dyn FnOnce() + Send>);

    /// Sets the template's stamp, a random number that is stored with each of its items. Once this returns, items
    /// stored under any other stamp are invalid. The stamp is never 0, and only templates with `invalidate` have one.
    fn stamp(&self, stamp: u64);

    /// Every change that was visible before this time, on this host's clock, has been applied.
    fn caught_up(&self, unix_ms: u64);

    /// The template's circuit breaker has opened (`is_failing`) or closed.
    fn failing(&self, is_failing: bool);

    /// These keys should be read unless they are cached.
    fn warm(&self, keys: Vec<Vec<u8>>);

    /// An edge has learned something from its home. It takes effect before this returns.
    fn home(&self, event: HomeEvent);

    /// `None` unless this server alone accepts writes for `key` now, or without a key for all that it owns. The number
    /// changes whenever the server takes over keys that another one may have written.
    fn term(&self, key: Option<&[u8]>) -> Option<u64>;

    /// The ID of this server's cluster, if it is in one.
    fn cluster_id(&self) -> Option<u64>;
}

#[allow(clippy::disallowed_methods, reason = "the cache compares these times with the host's clock")]
fn unix_ms() -> u64 {
    std::time::SystemTime::now().duration_since(std::time::UNIX_EPOCH).map_or(0, |since| since.as_millis() as u64)
}

/// A hash that is stable across builds. No part contains NUL, so different lists give different input.
fn stable_hash(parts: &[&str]) -> u64 {
    xxhash_rust::xxh3::xxh3_64(parts.join("\0").as_bytes())
}
