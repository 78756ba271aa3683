//! A pooled connection, which runs one batch at a time: its writes, and then the read of its keys.
//!
//! Invariants
//! - A write is not sent after its request was answered. If its batch is retried after the write may have taken effect,
//!   the retry only reads.
//! - With `invalidate`, rows are accepted only from the server whose changes are followed, or from a standby of it that
//!   has replayed the last change reported for their key.

use super::plan::Plan;
use super::queue::Batch;
use super::read::{Found, Ids, Read, Rows};
use super::write::{RolledBack, Write, write_of};
use crate::feed::{STANDBY_COLUMNS, ServerId, Standby};
use crate::postgres::{Cause, Failure, Session, within};
use crate::state::Origin;
use std::collections::HashSet;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;
use tokio::time::Instant;

/// A connection counts as new for this long. If its first batch fails within this time, idleness was not the cause, so
/// the batch is not retried.
const NEW_FOR: Duration = Duration::from_millis(100);

pub(super) struct Runner {
    pub origin: Arc<Origin>,
    primary: Connection,
    standby: Option<Connection>,
    /// The write statement, as long as it has worked.
    write: Option<Write>,
    /// When the connection was opened; `None` once it has run a batch.
    opened_at: Option<Instant>,
    /// Whether the connection was idle before its last batch, and may have died unnoticed.
    pub was_idle: bool,
}

struct Connection {
    session: Session,
    read: Option<Read>,
}

/// What became of a batch.
pub(super) enum Outcome {
    Read {
        rows: Rows,
        /// The ids that a standby has answered, and the time at which they are known to have been current.
        from_standby: (HashSet<Vec<u8>>, u64),
    },
    /// Nothing was written or read, and the members must be tried in smaller batches. One may be known as the cause.
    Split(Option<usize>),
}

impl Runner {
    pub async fn open(origin: Arc<Origin>) -> Result<Runner, Failure> {
        let primary = Connection::new(Session::open(&origin.servers.queries).await?, &origin);
        Ok(Runner { origin, primary, standby: None, write: None, opened_at: Some(Instant::now()), was_idle: false })
    }

    pub fn is_closed(&mut self) -> bool {
        self.primary.session.is_closed()
    }

    pub async fn run(&mut self, batch: &Batch) -> Result<Outcome, Failure> {
        self.was_idle = self.opened_at.take().is_none_or(|at| at.elapsed() > NEW_FOR);
        if batch.is_write {
            let writes = || batch.members.iter().map(write_of);
            match self.write(batch).await {
                Ok(Ok(())) => {}
                Ok(Err(RolledBack { member_index, .. })) if batch.members.len() > 1 => {
                    return Ok(Outcome::Split(member_index));
                }
                Err(failure) if failure.cause == Cause::Lost => {
                    writes().filter(|it| it.is_sent.load(Relaxed)).for_each(|it| drop(it.conclude(&failure.text)));
                    return Err(failure);
                }
                Ok(Err(RolledBack { failure, .. })) | Err(failure) => {
                    writes().for_each(|write| drop(write.conclude(&failure.text)));
                }
            }
        }
        let key = &self.origin.template.key;
        let ids = batch.members.iter().flat_map(|member| member.keys.iter()).filter_map(|it| key.id(it));
        let ids: Ids<'_> = ids.filter_map(|id| Some((key.canonical(id)?, id))).collect();
        let is_shared = ids.len() > 1 && batch.members.len() > 1;
        match within(self.origin.patience(), self.read(ids, batch)).await {
            Err(failure) if failure.cause == Cause::Value && is_shared => Ok(Outcome::Split(None)),
            result => result,
        }
    }

    async fn write(&mut self, batch: &Batch) -> Result<Result<(), RolledBack>, Failure> {
        let (session, origin, is_new) = (&mut self.primary.session, &*self.origin, !self.was_idle);
        if batch.members.iter().all(|member| write_of(member).result.get().is_some()) {
            return Ok(Ok(()));
        }
        // A single write commits at once. So a wrong server, a dead connection or a changed schema is looked for first,
        // while it is still safe to try again. A batch notices them before its commit.
        let mut server = None;
        if batch.key_count == 1 {
            let sql = format!("SELECT {}", ServerId::COLUMNS);
            server = Some(origin.admit(Some(&within(origin.patience(), session.row(&sql, &[])).await?), is_new)?);
        }
        let timeout_ms = origin.template.timeout.as_millis().to_string();
        let limit = ("statement_timeout", &timeout_ms[..]);
        let write = match self.write.take().filter(|_| batch.members.len() > 1) {
            Some(write) => write,
            None => within(origin.patience(), Write::prepare(session, &origin.template, limit)).await?,
        };
        let result = write.run((session, origin), &batch.members, server, is_new).await;
        self.write = matches!(result, Ok(Ok(()))).then_some(write);
        result
    }

    async fn read(&mut self, mut ids: Ids<'_>, batch: &Batch) -> Result<Outcome, Failure> {
        let (origin, may_postpone) = (self.origin.clone(), batch.members.len() > 1);
        let (mut rows, current_at_ms) = match batch.is_write || ids.is_empty() {
            true => Default::default(),
            false => self.read_standby(&ids, may_postpone).await.unwrap_or_default(),
        };
        let from_standby = (rows.found.keys().cloned().collect(), current_at_ms);
        ids.retain(|id, _| !rows.found.contains_key(id));
        if ids.is_empty() && !rows.found.is_empty() {
            return Ok(Outcome::Read { rows, from_standby });
        }
        let needs_primary = origin.template.write.is_some() || origin.template.invalidate.is_some();
        let notes_position = batch.is_write && origin.servers.standby.is_some();
        let columns = match notes_position {
            true => &format!("{}, pg_current_wal_insert_lsn()", ServerId::COLUMNS),
            false if needs_primary => ServerId::COLUMNS,
            false => "NULL",
        };
        // If the read fails, the position of the write stays unknown, and its client must still see it.
        let unplaced = notes_position.then(|| origin.shared.feed.unplaced_write());
        let primary = self.primary.read(&origin, &ids, columns, may_postpone).await?;
        if needs_primary {
            origin.admit(primary.preamble.as_ref(), !self.was_idle)?;
        }
        if let (Some(unplaced), Some(preamble)) = (unplaced, &primary.preamble) {
            unplaced.place(ids.keys(), preamble.lsn(ServerId::COLUMN_COUNT)?);
        }
        rows.found.extend(primary.found);
        (rows.row_count, rows.bytes) = (rows.row_count + primary.row_count, rows.bytes.max(primary.bytes));
        Ok(Outcome::Read { rows, from_standby })
    }

    /// The rows that a standby is current for, and the time as of which it is. `None` if no standby can be used.
    async fn read_standby(&mut self, ids: &Ids<'_>, may_postpone: bool) -> Option<(Rows, u64)> {
        let origin = self.origin.clone();
        let (config, feed) = (origin.servers.standby.as_ref()?, &origin.shared.feed);
        let current_at_ms = feed.lock().standby_time_ms(origin.template.lag_ms_max?)?;
        let kept = self.standby.take().and_then(|mut it| (!it.session.is_closed()).then_some(it));
        let attempt = async {
            let mut connection = match kept {
                Some(connection) => connection,
                None => Connection::new(Session::open(config).await?, &origin),
            };
            let rows = connection.read(&origin, ids, STANDBY_COLUMNS, may_postpone).await;
            self.standby = Some(connection);
            let rows = rows?;
            Ok((Standby::parse(rows.preamble.as_ref().ok_or_else(Failure::malformed)?)?, rows))
        };
        // Half of the time is left for the primary.
        match within(origin.template.timeout / 2, attempt).await {
            Ok((standby, mut rows)) => {
                let feed = feed.lock();
                rows.found.retain(|id, _| feed.is_replayed(&standby, id));
                rows.row_count = rows.found.values().filter(|found| matches!(found, Found::Row(_))).count();
                origin.count(|stats| stats.standby_keys += rows.found.len() as u64);
                Some((rows, current_at_ms))
            }
            Err(failure) => {
                if failure.cause != Cause::Value && feed.lock().note_standby_failure() {
                    tracing::warn!(origin = origin.template.name, error = failure.text, "reads avoid the standby");
                }
                None
            }
        }
    }
}

impl Connection {
    fn new(mut session: Session, origin: &Origin) -> Connection {
        session.message_bytes_max = origin.row_bytes_max;
        Connection { session, read: None }
    }

    /// Selects `columns`, and then reads the rows. After a change of the schema, it checks the statement again.
    async fn read(
        &mut self,
        origin: &Origin,
        ids: &Ids<'_>,
        columns: &str,
        may_postpone: bool,
    ) -> Result<Rows, Failure> {
        let (session, template) = (&mut self.session, &origin.template);
        let timeout_ms = template.timeout.as_millis().to_string();
        loop {
            let is_new = self.read.is_none();
            let read = match &mut self.read {
                Some(read) => read,
                None => {
                    let limit = ("statement_timeout", &timeout_ms[..]);
                    let read = Read::prepare(session, template, limit).await?;
                    Plan::of(session, template, &read, &[limit], None).await?;
                    self.read.insert(read)
                }
            };
            // A standby's position counts only if the read takes its snapshot afterwards.
            let is_explicit = columns == STANDBY_COLUMNS;
            if is_explicit {
                session.queue("BEGIN ISOLATION LEVEL READ COMMITTED", &[])?;
            }
            session.queue_settings(&[("statement_timeout", &timeout_ms)], columns)?;
            read.queue(session, template, ids)?;
            if is_explicit {
                session.queue("COMMIT", &[])?;
            }
            match read.run(session, (template, ids), usize::from(is_explicit), may_postpone).await {
                Err(failure) if failure.cause == Cause::Schema && !is_new => self.read = None,
                result => return result,
            }
        }
    }
}
