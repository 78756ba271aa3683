//! The cursors of FT.AGGREGATE: the rows of a result that a client has not read yet.

use std::collections::VecDeque;
use std::sync::Arc;

use crate::args::{Result, require};
use crate::memory::Charge;
use crate::plan::CursorOptions;
use crate::value::Row;

/// Per index, as in Redis.
pub const CURSORS_MAX: usize = 128;

pub struct Cursor {
    pub id: u64,
    pub rows: VecDeque<Row>,
    pub charge: Arc<Charge>,
    pub options: CursorOptions,
    /// Unix milliseconds.
    pub read_at_ms: u64,
}

/// The cursors of an index that no command is reading.
#[derive(Default)]
pub struct Cursors {
    idle: Vec<Cursor>,
    last_id: u64,
}

impl Cursors {
    /// The ID for a new cursor. It is never one from before a restart.
    pub fn new_id(&mut self, now_ms: u64) -> Result<u64> {
        require(self.idle.len() < CURSORS_MAX, || {
            format!("Too many cursors allocated for index: at most {CURSORS_MAX}")
        })?;
        self.last_id = (self.last_id + 1).max(now_ms * 1000);
        Ok(self.last_id)
    }

    pub fn put(&mut self, cursor: Cursor) {
        self.idle.push(cursor);
    }

    pub fn take(&mut self, id: u64) -> Option<Cursor> {
        self.idle.extract_if(.., |cursor| cursor.id == id).next()
    }

    /// Takes those that have been idle for too long.
    pub fn take_expired(&mut self, now_ms: u64) -> Vec<Cursor> {
        self.idle.extract_if(.., |cursor| cursor.read_at_ms + cursor.options.idle_ms <= now_ms).collect()
    }

    pub fn len(&self) -> usize {
        self.idle.len()
    }
}
