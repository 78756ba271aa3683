//! Query execution. A query passes from the `inbox` through the `queue` to the `pool`, whose `runner` executes the
//! template's `read` and `write`. Buckets have another pool, and share the inbox, the queue, the breaker and warming.

mod breaker;
mod inbox;
mod plan;
mod pool;
mod queue;
mod read;
mod runner;
mod statement;
mod warm;
mod write;

pub(crate) use breaker::Breaker;
pub(crate) use inbox::{Inbox, Input, PendingWrite, Request};
pub(crate) use plan::Plan;
pub(crate) use pool::Pool;
pub(crate) use queue::{Batch, Member, Queue};
pub(crate) use read::Read;
pub(crate) use statement::{Limit, describe, ids_of};
pub(crate) use warm::{ID_BYTES_MAX, keep_warm, pass_on, warm_on_request};
pub(crate) use write::Write;

/// A read of one key, or a write followed by a read.
pub struct Query {
    /// The whole key.
    pub key: Vec<u8>,
    /// The change to make first.
    pub write: Option<Change>,
    /// The revision of the key's object that the cache had. It may be outdated.
    pub cached: Option<Revision>,
    /// The next query writes another key, and either both writes take effect or neither.
    pub joins_next: bool,
    /// Called exactly once, at the template's timeout at the latest. It must not block.
    pub done: Box<dyn FnOnce(Answer) + Send>,
}

/// A write of one key.
pub enum Change {
    /// Stores a value.
    Set {
        /// The value.
        value: Vec<u8>,
        /// When it expires, in Unix time. A database does not keep this.
        expires_at_ms: Option<u64>,
        /// Its memcached flags. Only for a home.
        flags: u32,
    },
    /// Deletes the value. Not for a database.
    Delete,
}

/// Identifies the content of an object.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Revision {
    /// `None` if the object cannot be revalidated.
    pub etag: Option<String>,
    /// When it expires, in Unix time.
    pub expires_at_ms: Option<u64>,
}

/// The outcome of a query. Errors are one line without secrets.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Answer {
    /// The key's row, read after the write if there was one.
    pub row: Result<Option<Row>, String>,
    /// `Ok` for reads. After a timeout or a broken connection the write may still take effect; the error says so.
    pub written: Result<(), String>,
    /// The write has deleted a value that existed.
    pub has_deleted: bool,
    /// False if not all changes to the row are reported for this key.
    pub is_cacheable: bool,
    /// Set if a standby has answered: the row is only known to have been current at this Unix time.
    pub current_at_ms: Option<u64>,
}

/// The row or the object of a key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Row {
    /// Its value.
    pub value: Value,
    /// Its version, if the template names such a column and it is not NULL.
    pub version: Option<u64>,
    /// Set for an object.
    pub revision: Option<Revision>,
}

/// Columns as a cast to text gives them; `bytea` is raw.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Value {
    /// A string: the row's only column other than the id and the version, or JSON.
    String(Vec<u8>),
    /// Names and values of the columns after the id that are not NULL; never empty.
    Hash(Vec<(Vec<u8>, Vec<u8>)>),
    /// The object still has the revision `Query::cached`.
    Unchanged,
    /// An item of another cache.
    Dump {
        /// Its value, as DUMP returns it.
        payload: bytes::Bytes,
        /// Its memcached flags.
        flags: u32,
        /// When it expires, in Unix time.
        expires_at_ms: Option<u64>,
        /// The most memory that the decoded value may take.
        bytes_max: usize,
    },
}

impl Answer {
    pub(crate) fn of(row: Result<Option<Row>, String>) -> Answer {
        Answer { row, written: Ok(()), has_deleted: false, is_cacheable: true, current_at_ms: None }
    }

    fn failed(why: &str) -> Answer {
        Answer::of(Err(why.into()))
    }
}
