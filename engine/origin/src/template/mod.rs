//! Origin templates: which keys are filled by which query or bucket, and how long their values stay fresh.

mod dsn;
mod file;
mod home;
mod invalidate;
pub(crate) mod names;
mod objects;
mod pattern;
pub(crate) mod sql;
mod table;

pub(crate) use dsn::{Dsn, Servers};
pub use file::templates;
pub use home::HomeTemplate;
pub(crate) use invalidate::{Invalidate, Published, Watched};
pub use objects::BucketTemplate;
pub use pattern::Pattern;
pub(crate) use pattern::{IdType, folded};
use std::ops::Deref;
use std::time::Duration;

/// One `[[origin]]` table of the settings file.
#[derive(Clone, Debug, PartialEq)]
pub enum Template {
    /// Its keys are rows.
    Postgres(Box<PostgresTemplate>),
    /// Its keys are objects or files.
    Bucket(Box<BucketTemplate>),
    /// Its keys are those of another cache.
    Home(Box<HomeTemplate>),
}

/// The settings that every kind of template has. Templates dereference to them.
#[derive(Clone, Debug, PartialEq)]
pub struct Common {
    /// Its name in stats and logs.
    pub name: String,
    /// The keys that it fills.
    pub key: Pattern,
    /// How long a value is fresh; at least 1.
    pub ttl_ms: u64,
    /// The share of the ttl over which expiries are spread, from 0 to 1.
    pub jitter: f64,
    /// How eagerly values are refreshed before they expire (XFetch); 0 is never.
    pub beta: f64,
    /// How long an expired value is served while it is refreshed.
    pub stale_while_revalidate_ms: u64,
    /// How long an expired value is served while the database fails.
    pub stale_if_error_ms: u64,
    /// How long the absence of a row is remembered.
    pub negative_ttl_ms: u64,
    /// Tags of every item, at most 8.
    pub tags: Vec<String>,
    /// The longest time from sending a query to its answer.
    pub timeout: Duration,
    pub(crate) warm_keys_per_s: u64,
    pub(crate) connections_max: usize,
    pub(crate) waiting_max: usize,
    pub(crate) slow: Duration,
}

impl Common {
    /// Puts the template's name before a message.
    pub(crate) fn labelled(&self, what: &str) -> String {
        format!("origin {}: {what}", self.name)
    }
}

impl Deref for Template {
    type Target = Common;

    fn deref(&self) -> &Common {
        match self {
            Template::Postgres(template) => template,
            Template::Bucket(template) => template,
            Template::Home(template) => template,
        }
    }
}

/// A template whose values come from PostgreSQL.
#[derive(Clone, Debug, PartialEq)]
pub struct PostgresTemplate {
    common: Common,
    /// How far invalidation may fall behind. `Some` if and only if `invalidate` is set.
    pub lag_ms_max: Option<u64>,
    /// Whether a hot key is read again as soon as its row changes.
    pub refetches: bool,
    /// The statement that stores a value. It takes the values of the key's parameters, and then that value.
    pub write: Option<String>,
    pub(crate) dsn: Dsn,
    pub(crate) direct_dsn: Option<Dsn>,
    pub(crate) standby_dsn: Option<Dsn>,
    pub(crate) read: String,
    pub(crate) format: Format,
    /// The query for the ids to load after a start or a failover.
    pub warm: Option<String>,
    pub(crate) version: Option<String>,
    pub(crate) invalidate: Option<Invalidate>,
}

impl Deref for PostgresTemplate {
    type Target = Common;

    fn deref(&self) -> &Common {
        &self.common
    }
}

impl PostgresTemplate {
    /// A stable hash of the settings that determine the cached values: database name and settings, `key`, `read`,
    /// `type` and `version`.
    pub(crate) fn fingerprint(&self, servers: &Servers) -> u64 {
        let settings = servers.queries.settings.iter().map(|(name, value)| format!(" {name}={value}"));
        crate::stable_hash(&[
            &(servers.queries.database.clone() + &settings.collect::<String>()),
            &String::from_utf8_lossy(&self.key.prefix),
            &self.key.signature(),
            &String::from_utf8_lossy(&self.key.suffix),
            &self.read,
            self.format.name(),
            self.version.as_deref().unwrap_or_default(),
        ])
    }

    /// Its publication and tables, if it is invalidated by logical replication.
    pub(crate) fn published(&self) -> Option<&Published> {
        match &self.invalidate {
            Some(Invalidate::Replication(published)) => Some(published),
            Some(Invalidate::Channel(_)) | None => None,
        }
    }
}

/// What the rows of a key become.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Format {
    /// One column.
    String,
    Hash,
    /// The row as an object.
    Json,
    /// Any number of rows, as an array of objects.
    JsonArray,
}

impl Format {
    pub fn name(self) -> &'static str {
        match self {
            Format::String => "string",
            Format::Hash => "hash",
            Format::Json => "json",
            Format::JsonArray => "json-array",
        }
    }
}
