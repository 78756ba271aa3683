//! Query execution. A query passes from the `inbox` through the `queue` to the `pool`, whose `runner` executes the
//! template's `read` and `write`.

mod inbox;
mod plan;
mod pool;
mod queue;
mod read;
mod runner;
mod statement;
mod warm;
mod write;

pub(crate) use inbox::Inbox;
pub(crate) use plan::Plan;
pub(crate) use pool::Pool;
pub(crate) use read::Read;
pub(crate) use statement::{Limit, describe, ids_of};
pub(crate) use warm::keep_warm;
pub(crate) use write::Write;

/// A read of one key, or a write followed by a read.
pub struct Query {
    /// The whole key.
    pub key: Vec<u8>,
    /// The value to write first.
    pub write: Option<Vec<u8>>,
    /// The next query writes another key, and either both writes take effect or neither.
    pub joins_next: bool,
    /// Called exactly once, at the template's timeout at the latest. It must not block.
    pub done: Box<dyn FnOnce(Answer) + Send>,
}

/// The outcome of a query. Errors are one line without secrets.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Answer {
    /// The key's row, read after the write if there was one.
    pub row: Result<Option<Row>, String>,
    /// `Ok` for reads. After a timeout or a broken connection the write may still take effect; the error says so.
    pub written: Result<(), String>,
    /// False if changes to the row are reported under another spelling of the key.
    pub is_cacheable: bool,
    /// Set if a standby has answered: the row is only known to have been current at this Unix time.
    pub current_at_ms: Option<u64>,
}

/// The row of a key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Row {
    /// Its value.
    pub value: Value,
    /// Its version, if the template names such a column and it is not NULL.
    pub version: Option<u64>,
}

/// Columns as a cast to text gives them; `bytea` is raw.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Value {
    /// A string: the row's only column other than the id and the version, or JSON.
    String(Vec<u8>),
    /// Names and values of the columns after the id that are not NULL; never empty.
    Hash(Vec<(Vec<u8>, Vec<u8>)>),
}

impl Answer {
    fn failed(why: &str) -> Answer {
        Answer { row: Err(why.into()), written: Ok(()), is_cacheable: true, current_at_ms: None }
    }
}
