//! Queries on the SQL connection that accompanies a replication stream, for what the stream does not carry: which
//! transactions are visible, and where the WAL ends.

use crate::postgres::{Failure, Session};

/// The state of the database at one moment.
pub(super) struct Position {
    pub snapshot: Snapshot,
    /// Where the WAL ends, and how far it is flushed and can be streamed. Asynchronous commits lie between the two.
    pub end_lsn: u64,
    pub flushed_lsn: u64,
}

/// A PostgreSQL snapshot, which tells which transactions have finished. Transaction IDs are 32 bits, as in the stream,
/// and wrap around.
#[derive(Clone, PartialEq)]
pub(super) struct Snapshot {
    xmax: u32,
    running: Vec<u32>,
}

impl Snapshot {
    pub fn shows(&self, xid: u32) -> bool {
        precedes(xid, self.xmax) && !self.running.contains(&xid)
    }

    pub fn shows_all_up_to(&self, xid: u32) -> bool {
        self.shows(xid) && self.running.iter().all(|other| precedes(xid, *other))
    }

    fn parse(text: &str) -> Option<Snapshot> {
        let mut xids = text.split_terminator([':', ',']).map(|xid| xid.parse::<u64>().ok().map(|xid| xid as u32));
        Some(Snapshot { xmax: xids.nth(1)??, running: xids.collect::<Option<_>>()? })
    }
}

pub(super) async fn position(control: &mut Session) -> Result<Position, Failure> {
    let sql = "SELECT pg_current_snapshot(), pg_current_wal_insert_lsn(), pg_current_wal_flush_lsn()";
    let row = control.row(sql, &[]).await?;
    let snapshot = Snapshot::parse(&row.text(0)).ok_or_else(Failure::malformed)?;
    Ok(Position { snapshot, end_lsn: row.lsn(1)?, flushed_lsn: row.lsn(2)? })
}

/// Returns the OID of a publication. Fails unless the database is able to stream it.
pub(crate) async fn publication_oid(control: &mut Session, name: &str) -> Result<u32, Failure> {
    let sql = "SELECT current_setting('server_version_num')::int < 150000, current_setting('wal_level') <> 'logical', \
               (SELECT oid FROM pg_publication WHERE pubname = $1::text)";
    let row = control.row(sql, &[name.as_bytes()]).await?;
    check_not_synchronous(control).await?;
    if row.is_true(0) {
        Err("following a publication needs PostgreSQL 15; upgrade, or invalidate by `channel`".into())
    } else if row.is_true(1) {
        Err("wal_level is not logical; set it and restart PostgreSQL".into())
    } else {
        row.number(2).map_err(|_| format!("publication {name} does not exist; run CREATE PUBLICATION").into())
    }
}

/// Fails if PostgreSQL may treat the stream as a synchronous standby. That would deadlock: a commit would wait for our
/// confirmation, which is sent only once the commit is visible.
pub(super) async fn check_not_synchronous(control: &mut Session) -> Result<(), Failure> {
    let sql = "SELECT regexp_split_to_array(lower(current_setting('synchronous_standby_names')), '[ ,()\"]') \
               && ARRAY['*', 'pinion']";
    if control.row(sql, &[]).await?.is_true(0) {
        return Err("synchronous_standby_names would make commits wait for Pinion; list standbys by name".into());
    }
    Ok(())
}

/// A transaction id after those of all transactions that have written so far.
pub(super) async fn next_xid(control: &mut Session) -> Result<u32, Failure> {
    Ok(control.row("SELECT pg_current_xact_id()", &[]).await?.number::<u64>(0)? as u32)
}

/// Forces a WAL flush by committing an empty message. Without a commit, a quiet database leaves its last WAL page
/// unflushed for seconds.
pub(super) async fn flush_wal(control: &mut Session) -> Result<(), Failure> {
    control.row("SELECT pg_logical_emit_message(true, 'pinion', ''::text)", &[]).await.map(drop)
}

fn precedes(xid: u32, other: u32) -> bool {
    (xid.wrapping_sub(other) as i32) < 0
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_snapshot_shows_finished_transactions_also_when_ids_wrap() {
        for (text, xid, expected) in [
            ("10:10:", 9, (true, true)),
            ("10:10:", 10, (false, false)),
            ("10:20:10,14", 14, (false, false)),
            ("10:20:10,14", 12, (true, false)),
            ("4294967300:4294967302:4294967300", u32::MAX, (true, true)),
            ("4294967300:4294967302:4294967300", 4, (false, false)),
            ("4294967290:4294967290:", 3, (false, false)),
        ] {
            let snapshot = Snapshot::parse(text).unwrap();
            assert_eq!((snapshot.shows(xid), snapshot.shows_all_up_to(xid)), expected, "{text} {xid}");
        }
    }
}
