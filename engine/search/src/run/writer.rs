//! Reads the values of a query's rows, counts their documents as used, and encodes the reply.
//!
//! Invariant: nothing is written to the client's reply until all of it has been encoded.

use std::collections::VecDeque;

use cache::{Cache, JobState};
use interface::CommandError;
use item::Keyspace;
use keyspace::{BYTES_PER_WORK, CoreSet, LOOKUP_WORK};
use protocol::{Piece, Reply, Version};

use super::AGGREGATED;
use crate::args::Result;
use crate::index::{Cursor, DROPPED, Execution};
use crate::memory::Charge;
use crate::plan::Layout;
use crate::source::Source;
use crate::value::{Fields, Row, Value, format_number};

/// One slice has at most this many rows, and about this much work.
const SLICE_ROWS: usize = 64;
const SLICE_WORK: usize = 4096;

pub struct Writer {
    total: usize,
    layout: Layout,
    rows: VecDeque<Row>,
    /// The rows of the reply, and those among them that have not been encoded.
    row_count: usize,
    left_count: usize,
    encoded: Vec<Piece>,
    /// The size of `encoded` on the wire.
    encoded_bytes: usize,
    /// It gets the rows that the reply leaves.
    cursor: Option<Cursor>,
}

/// Where the documents are.
pub struct Context<'a> {
    pub keyspace: Keyspace,
    /// `None` for FT.CURSOR READ.
    pub execution: Option<&'a Execution>,
    /// False under CLIENT NO-TOUCH.
    pub touches: bool,
}

impl Writer {
    pub fn new(total: usize, rows: VecDeque<Row>, layout: Layout) -> Writer {
        let row_count = rows.len();
        Writer {
            total,
            layout,
            rows,
            row_count,
            left_count: row_count,
            encoded: Vec::new(),
            encoded_bytes: 0,
            cursor: None,
        }
    }

    pub fn of_cursor(mut cursor: Cursor) -> Writer {
        let mut writer = Writer::new(cursor.rows.len(), std::mem::take(&mut cursor.rows), AGGREGATED);
        writer.use_cursor(cursor);
        writer
    }

    /// Makes the reply have only the first rows.
    pub fn use_cursor(&mut self, cursor: Cursor) {
        self.row_count = self.row_count.min(cursor.options.rows);
        (self.left_count, self.cursor) = (self.row_count, Some(cursor));
    }

    /// After the reply: the cursor, if it has more rows.
    pub fn take_cursor(&mut self) -> Option<Cursor> {
        self.cursor.take().filter(|_| !self.rows.is_empty()).map(|cursor| Cursor { rows: self.take_rows(), ..cursor })
    }

    pub fn take_rows(&mut self) -> VecDeque<Row> {
        std::mem::take(&mut self.rows)
    }

    /// Encodes a slice of the rows, and writes the reply after the last.
    pub fn write_some(
        &mut self,
        cache: &mut Cache,
        context: &Context<'_>,
        charge: &Charge,
        reply: &mut Reply<'_>,
    ) -> Result<JobState> {
        let count = self.left_count.min(SLICE_ROWS);
        let owners = self.rows.iter().take(count).filter_map(|row| row.key.as_ref());
        let cores =
            owners.fold(CoreSet::default(), |cores, key| cores.with(cache.shards.owner(cache.shards.slot(key))));
        if !cache.shards.held_cores().contains_all(cores) {
            return Ok(JobState::Borrows { cores: cores.with(cache.shards.core()), is_quiet: false });
        }
        let (mut piece, mut work) = (Piece::default(), 0);
        let mut output = Reply::new(&mut piece.bytes, &mut piece.splices, reply.version());
        for _ in 0..count {
            let Some(mut row) = (work < SLICE_WORK).then(|| self.rows.pop_front()).flatten() else { break };
            charge.release(row.held_bytes());
            work += complete(cache, context, &mut row)?;
            self.write_row(&row, &mut output);
            self.left_count -= 1;
        }
        self.encoded_bytes += output.written_bytes();
        cache.shards.refresh_compression();
        if self.encoded_bytes > reply.room_bytes() {
            return Err(CommandError::TOO_MANY_ELEMENTS);
        }
        if self.left_count > 0 {
            piece.bytes.shrink_to_fit();
        }
        charge.add(piece.held_bytes())?;
        self.encoded.push(piece);
        if self.left_count > 0 {
            return Ok(JobState::More);
        }
        charge.release(self.encoded.iter().map(Piece::held_bytes).sum());
        self.write_reply(reply);
        Ok(JobState::Done)
    }

    fn write_row(&self, row: &Row, reply: &mut Reply<'_>) {
        let Layout { has_keys, has_scores, has_sort_keys, has_fields } = self.layout;
        let is_map = reply.version() == Version::Resp3;
        if is_map {
            reply.map(self.parts_per_row() + 1);
        }
        let begins = |is_wanted: bool, name: &str, reply: &mut Reply<'_>| {
            if is_wanted && is_map {
                reply.simple(name);
            }
            is_wanted
        };
        if begins(has_keys, "id", reply) {
            reply.bulk(row.key.as_deref().unwrap_or_default());
        }
        if begins(has_scores, "score", reply) {
            reply.double(row.score);
        }
        if begins(has_sort_keys, "sortkey", reply) {
            match &row.sort_key {
                Value::Number(number) => reply.bulk(format!("#{}", format_number(*number)).as_bytes()),
                Value::Text(text) => reply.bulk(&[b"$", &text[..]].concat()),
                Value::Null | Value::List(_) => reply.null(),
            }
        }
        if begins(has_fields, "extra_attributes", reply) {
            row.fields.write(reply);
        }
        if begins(is_map, "values", reply) {
            reply.array(0);
        }
    }

    fn parts_per_row(&self) -> usize {
        let Layout { has_keys, has_scores, has_sort_keys, has_fields } = self.layout;
        [has_keys, has_scores, has_sort_keys, has_fields].map(usize::from).iter().sum()
    }

    fn write_reply(&mut self, reply: &mut Reply<'_>) {
        let is_map = reply.version() == Version::Resp3;
        if self.cursor.is_some() {
            reply.array(2);
        }
        if is_map {
            reply.map(5);
            reply.simple("attributes");
            reply.array(0);
            ["format", "STRING", "results"].iter().for_each(|word| reply.simple(word));
            reply.array(self.row_count);
        } else {
            reply.array(1 + self.row_count * self.parts_per_row());
            reply.integer(self.total as i64);
        }
        for piece in self.encoded.drain(..) {
            if piece.splices.is_empty() { reply.raw_owned(piece.bytes) } else { reply.put(piece) }
        }
        if is_map {
            reply.simple("total_results");
            reply.integer(self.total as i64);
            reply.simple("warning");
            reply.array(0);
        }
        if let Some(cursor) = &self.cursor {
            reply.integer(if self.rows.is_empty() { 0 } else { cursor.id as i64 });
        }
    }
}

/// Counts the document of a row as used, and adds its values unless the scan has. Returns the work.
fn complete(cache: &mut Cache, context: &Context<'_>, row: &mut Row) -> Result<usize> {
    let mut work = 2 * LOOKUP_WORK;
    let Some(key) = row.key.as_ref().map(|key| cache.shards.key_of(context.keyspace, key)) else { return Ok(work) };
    if context.touches {
        cache.shards.sample_read(&key);
        cache.shards.get(&key);
    }
    let Some(execution) = context.execution.filter(|it| it.plan.pipeline.is_none() && it.plan.layout.has_fields) else {
        return Ok(work + row.fields.held_bytes() / BYTES_PER_WORK);
    };
    let (plan, mut fields) = (&execution.plan, Fields::default());
    match execution.take_saved(row.serial) {
        Some(saved) => fields = saved,
        None => {
            let item = cache.shards.stored_item(&key);
            let source = item.and_then(|item| Source::of(&item, plan.schema.coverage.kind)).ok_or(DROPPED)?;
            source.load(key.bytes, (&plan.loads, plan.loads_all), execution.now_ms, &mut fields)?;
            work += source.load_work(plan.loads.len());
        }
    }
    fields.0.retain(|(name, _)| plan.distances.iter().all(|(_, distance)| distance != name));
    work += 4 * fields.0.len() + fields.held_bytes() / BYTES_PER_WORK;
    row.fields.0.append(&mut fields.0);
    Ok(work)
}
