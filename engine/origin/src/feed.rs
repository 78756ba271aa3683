//! What a template's queries must know about its change feed: which server it follows, and how far a standby must have
//! replayed.
//!
//! Invariants
//! - While the feed follows a server, no row from another primary is accepted. Rows that were accepted while it
//!   followed none are flushed, unless they came from the server that it followed before or follows next.
//! - A change's position is noted before the change is reported to the cache, so a read that follows the report is not
//!   answered by a standby that lacks it.

use crate::postgres::{Failure, Row};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use tokio::sync::Notify;
use xxhash_rust::xxh3::xxh3_64;

/// The positions of changes are kept per group of ids. A shared group only sends more reads to the primary.
const ID_GROUPS: usize = 4096;
const OTHERS_MAX: usize = 3;
/// How long reads avoid a standby that has failed.
const STANDBY_PAUSE_MS: u64 = 2000;
/// A failure of the standby is logged if there was none for this long.
const STANDBY_QUIET_MS: u64 = 60_000;

/// Selects a standby's history and position. Its control file may name an earlier timeline, but never a later one.
pub(crate) const STANDBY_COLUMNS: &str = "\
    (pg_control_system()).system_identifier, \
    greatest((pg_control_checkpoint()).timeline_id, (pg_control_recovery()).min_recovery_end_timeline), \
    CASE WHEN pg_is_in_recovery() THEN pg_last_wal_replay_lsn() ELSE pg_current_wal_flush_lsn() END, \
    current_database()";

/// Identifies a database in one run of one server.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct ServerId(u64);

impl ServerId {
    pub const COLUMNS: &str = "pg_is_in_recovery(), date_part('epoch', pg_postmaster_start_time())::numeric(20, 5), \
                               current_database()";
    pub const COLUMN_COUNT: usize = 3;

    /// Reads `COLUMNS`, and fails if they are a standby's.
    pub fn of_primary(row: &Row) -> Result<ServerId, Failure> {
        match row.is_true(0) {
            true => Err(Failure::lost("the database is a standby; `write` and `invalidate` need the primary in `dsn`")),
            false => Ok(ServerId(crate::stable_hash(&[&row.text(1), &row.text(2)]))),
        }
    }
}

/// A database and its past. Positions in the WAL can be compared only within one history.
#[derive(Clone, Copy, PartialEq)]
pub(crate) struct History {
    pub system_id: u64,
    pub timeline: u32,
    pub database_hash: u64,
}

impl History {
    pub fn new(system_id: u64, timeline: u32, database: &str) -> History {
        History { system_id, timeline, database_hash: xxh3_64(database.as_bytes()) }
    }
}

pub(crate) struct Standby {
    pub history: History,
    replayed_lsn: u64,
}

impl Standby {
    /// Reads `STANDBY_COLUMNS`.
    pub fn parse(row: &Row) -> Result<Standby, Failure> {
        let history = History::new(row.number::<i64>(0)? as u64, row.number(1)?, &row.text(3));
        Ok(Standby { history, replayed_lsn: row.lsn(2)? })
    }
}

#[derive(Default)]
pub(crate) struct Feed(Mutex<FeedState>);

#[derive(Default)]
pub(crate) struct FeedState {
    /// The time of the last `caught_up`.
    pub heard_ms: u64,
    /// The server that is followed now, and the signal that makes the follower reconnect.
    followed: Option<(ServerId, Arc<Notify>)>,
    last_followed: Option<ServerId>,
    /// The servers that have answered since then.
    others: Vec<ServerId>,
    history: Option<History>,
    /// A standby must have replayed this far for any id, and as far as `group_lsns` says for its group.
    all_lsn: u64,
    group_lsns: Vec<u64>,
    /// Reads avoid the standby until the feed has caught up to this time.
    unplaced_ms: u64,
    standby_failed_ms: u64,
}

/// A write whose position in the WAL is not known yet. If it never is, reads avoid the standby until the feed has
/// reported the write.
pub(crate) struct UnplacedWrite<'a>(Option<&'a Feed>);

impl Feed {
    pub fn lock(&self) -> MutexGuard<'_, FeedState> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub fn unplaced_write(&self) -> UnplacedWrite<'_> {
        UnplacedWrite(Some(self))
    }
}

impl UnplacedWrite<'_> {
    pub fn place<'i>(mut self, ids: impl Iterator<Item = &'i Vec<u8>>, lsn: u64) {
        if let Some(mut feed) = self.0.take().map(Feed::lock) {
            ids.for_each(|id| feed.note_change(id, lsn));
        }
    }
}

impl Drop for UnplacedWrite<'_> {
    fn drop(&mut self) {
        if let Some(feed) = self.0 {
            feed.lock().unplaced_ms = crate::unix_ms() + 1;
        }
    }
}

impl FeedState {
    /// Begins to follow a server. Returns true if rows from a third one may be cached.
    pub fn follow(&mut self, server: ServerId, reconnect: Arc<Notify>) -> bool {
        let known = [Some(server), self.last_followed.replace(server)];
        self.followed = Some((server, reconnect));
        self.others.drain(..).any(|other| !known.contains(&Some(other)))
    }

    pub fn stop_following(&mut self) {
        self.followed = None;
    }

    /// Decides whether a query may use a primary. If a new connection has led to another one than the feed's, the feed
    /// may be the one that is out of date.
    pub fn admit(&mut self, server: ServerId, is_new_connection: bool) -> Result<(), Failure> {
        match &self.followed {
            Some((followed, _)) if *followed == server => {}
            Some((_, reconnect)) => {
                if is_new_connection {
                    reconnect.notify_one();
                }
                return Err(Failure::lost(
                    "queries and changes come from different servers; point `dsn` and `direct-dsn` at one primary",
                ));
            }
            None if self.others.contains(&server) || self.others.len() == OTHERS_MAX => {}
            None => self.others.push(server),
        }
        Ok(())
    }

    /// True if the feed has gone on to another server.
    pub fn has_left(&self, server: ServerId) -> bool {
        self.followed.as_ref().is_some_and(|(followed, _)| *followed != server)
    }

    pub fn is_current(&self, lag_ms: u64) -> bool {
        self.followed.is_some() && crate::unix_ms() < self.heard_ms.saturating_add(lag_ms)
    }

    /// Forgets the positions of earlier changes, which all lie before `lsn`.
    pub fn restart_at(&mut self, history: History, lsn: u64) {
        (self.history, self.all_lsn, self.group_lsns) = (Some(history), lsn, Vec::new());
    }

    pub fn note_change(&mut self, id: &[u8], lsn: u64) {
        self.group_lsns.resize(ID_GROUPS, 0);
        let group = &mut self.group_lsns[xxh3_64(id) as usize % ID_GROUPS];
        *group = lsn.max(*group);
    }

    pub fn note_change_of_all(&mut self, lsn: u64) {
        self.all_lsn = self.all_lsn.max(lsn);
    }

    /// The time as of which a standby that has replayed the reported changes is current. `None` if that is too long
    /// ago, or the standby is avoided.
    pub fn standby_time_ms(&self, lag_ms: u64) -> Option<u64> {
        let is_avoided =
            crate::unix_ms() < self.standby_failed_ms + STANDBY_PAUSE_MS || self.heard_ms < self.unplaced_ms;
        (self.is_current(lag_ms / 2) && !is_avoided).then_some(self.heard_ms)
    }

    pub fn is_replayed(&self, standby: &Standby, id: &[u8]) -> bool {
        let group_lsn = self.group_lsns.get(xxh3_64(id) as usize % ID_GROUPS).copied().unwrap_or(0);
        self.history == Some(standby.history) && standby.replayed_lsn >= self.all_lsn.max(group_lsn)
    }

    /// Returns true if the failure should be logged.
    pub fn note_standby_failure(&mut self) -> bool {
        let now_ms = crate::unix_ms();
        std::mem::replace(&mut self.standby_failed_ms, now_ms) + STANDBY_QUIET_MS < now_ms
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rows_of_a_third_server_are_refused_or_flushed() {
        let (mut feed, [a, b, c]) = (FeedState::default(), [1, 2, 3].map(ServerId));
        assert!(feed.admit(a, true).is_ok() && !feed.follow(a, Arc::default()));
        assert!(feed.admit(a, true).is_ok() && feed.admit(b, true).is_err());
        for (read_from, next, is_flushed) in [([a, b], b, false), ([b, c], a, true)] {
            feed.stop_following();
            read_from.into_iter().for_each(|server| feed.admit(server, true).unwrap());
            assert_eq!(feed.follow(next, Arc::default()), is_flushed);
        }
    }

    #[test]
    fn a_standby_counts_only_within_the_same_history() {
        let mut feed = FeedState::default();
        let own = History::new(7, 2, "d");
        feed.restart_at(own, 10);
        feed.note_change(b"1", 20);
        for (history, replayed_lsn, expected) in [
            (own, 9, [false; 2]),
            (own, 19, [false, true]),
            (own, 20, [true; 2]),
            (History::new(7, 1, "d"), 30, [false; 2]),
            (History::new(7, 2, "e"), 30, [false; 2]),
        ] {
            assert_eq!([b"1", b"2"].map(|id| feed.is_replayed(&Standby { history, replayed_lsn }, id)), expected);
        }
    }
}
