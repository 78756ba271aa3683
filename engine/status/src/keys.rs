//! The JSON document of `/api/keys`, which needs a login.
//!
//! Keys and arguments are shown as text: bytes that are not printable UTF-8 become `\xNN`, and long ones are cut.

use serde::{Deserialize, Serialize};

/// A list that the user may see, or why not.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Permitted<T> {
    /// `{"entries": [...]}`.
    Entries(Vec<T>),
    /// `{"denied": "..."}`, with the right that is missing.
    Denied(String),
}

/// The lists of one server that name keys.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct KeyLists {
    /// The most requested first.
    pub hot_keys: Permitted<HotKey>,
    /// The largest first.
    pub largest_keys: Permitted<LargeKey>,
    /// The newest first.
    pub slow_commands: Permitted<CommandEntry>,
    /// The most active first.
    pub clients: Permitted<ClientEntry>,
    /// The longest waits first, and blocking commands last.
    #[serde(default = "no_entries")]
    pub waiting_clients: Permitted<WaitEntry>,
    /// The largest first.
    #[serde(default = "no_entries")]
    pub indexes: Permitted<IndexEntry>,
}

/// A search index.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct IndexEntry {
    /// Its name.
    pub name: String,
    /// As in SELECT.
    pub database: u64,
    /// As `num_docs` in FT.INFO.
    pub documents: u64,
    /// Its memory.
    pub bytes: u64,
    /// As `indexing` in FT.INFO.
    pub is_building: bool,
    /// Since it was created or loaded, including failed ones.
    pub queries: u64,
    /// The sum of their times from start to reply.
    pub query_us: u64,
}

fn no_entries<T>() -> Permitted<T> {
    Permitted::Entries(Vec::new())
}

/// A connection whose next request waits.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct WaitEntry {
    /// Its client ID.
    pub id: u64,
    /// Its address.
    pub client: String,
    /// From CLIENT SETNAME.
    pub client_name: String,
    /// As `wait` in CLIENT LIST.
    pub reason: String,
    /// As `wait-holder` there, or empty.
    pub holder: String,
    /// For how long it has waited.
    pub duration_us: u64,
}

/// The connections from one host with one name.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct ClientEntry {
    /// Their IP address, or the path of a unix socket.
    pub host: String,
    /// From CLIENT SETNAME.
    pub name: String,
    /// The ACL user of a busy one.
    pub user: String,
    /// Its last command; empty for a memcached client.
    pub command: String,
    /// Their number.
    pub connections: u64,
    /// Per second, since the lists were last requested.
    pub requests: f64,
}

/// An entry of HOTKEYS TOP.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct HotKey {
    /// Its name.
    pub key: String,
    /// As in SELECT.
    pub database: u64,
    /// Per second.
    pub requests: u64,
}

/// An entry of PINION BIGKEYS.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct LargeKey {
    /// Its name.
    pub key: String,
    /// As in SELECT.
    pub database: u64,
    /// As TYPE names it.
    pub kind: String,
    /// As in MEMORY USAGE.
    pub bytes: u64,
}

/// An entry of the slow log.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct CommandEntry {
    /// When the command finished.
    pub time_ms: u64,
    /// Its execution time.
    pub duration_us: u64,
    /// Its name and arguments.
    pub arguments: Vec<String>,
    /// The client's address.
    pub client: String,
    /// From CLIENT SETNAME.
    pub client_name: String,
}
