//! One replication connection to a slot, which turns its messages into changed keys, stamps and `caught_up` reports.
//!
//! ```text
//! open transaction --commit--> committed --visible--> delivered --applied--> saved --> confirmed
//! ```
//!
//! PostgreSQL streams a commit once it is flushed, but makes it visible to readers later (much later with a synchronous
//! standby). A key invalidated in between would be refilled with its old row, so delivery waits until a PostgreSQL
//! snapshot shows the transaction as visible.
//!
//! A heartbeat records the time, then the catalog state and the end of the WAL. Once the cache has applied the stream
//! up to that end, it is reported as caught up to that time.
//!
//! Invariants
//! - Transactions are delivered in commit order, and the stream is not read while one waits.
//! - A template that has not been inspected misses changes, so it is flushed once it has been.

use super::affected::Affected;
use super::control::{self, Position, Snapshot};
use super::delivery::{CALL_KEYS_MAX, Delivery};
use super::link::{Event, Link};
use super::names::{SWEEP_PAUSE, sweep_standbys};
use super::pgoutput::{self, Column, Message};
use super::slot::{Slot, published};
use super::{RECONNECTING, heartbeat, log_recovery};
use crate::catalog::Catalog;
use crate::postgres::{CONTROL_TIMEOUT, Failure, Session};
use crate::stable_hash;
use futures_util::FutureExt;
use std::collections::{HashMap, VecDeque};
use std::convert::Infallible;
use std::mem::take;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::Notify;
use tokio::task::coop::unconstrained;
use tokio::time::Instant;

/// The most messages that share one visibility check.
const EVENTS_MAX: usize = 4096;
const HEARTBEATS_MAX: usize = 64;
/// The shortest interval between confirmations to PostgreSQL, each of which costs a write of the checkpoint.
const CONFIRM_PAUSE: Duration = Duration::from_secs(1);
/// While waiting for commits to become visible, the pause between polls starts at zero and grows by a millisecond after
/// every this many polls.
const SNAPSHOTS_PER_STEP: u64 = 4;
const SNAPSHOT_PAUSE_MS_MAX: u64 = 10;

/// Follows the slot until something fails.
pub(super) async fn follow(slot: &mut Slot, logged: &mut Option<String>) -> Result<Infallible, Failure> {
    let first = slot.members[0].clone();
    let mut control = Session::open(&first.servers.direct).await?;
    let sweeping = sweep_standbys(&first.servers.direct, &published(&first).publication, control.host_index);
    let link = slot.connect(&mut control).await?;
    let mut stream = Stream {
        members: slot.members.iter().map(|_| Member::default()).collect(),
        catalog: Catalog::new(&slot.members),
        received_lsn: slot.checkpoint.lsn,
        slot,
        control,
        link,
        snapshot: None,
        relations: HashMap::new(),
        open_xid: None,
        has_changes: false,
        committed_xids: Vec::new(),
        delivery: Delivery::default(),
        heartbeats: VecDeque::new(),
        alive_at: Instant::now(),
        confirmed_at: Instant::now(),
        swept_at: Instant::now(),
        error: None,
    };
    let Err(failure) = tokio::select! {
        result = stream.run(logged) => result,
        never = sweeping => match never {},
    };
    if let Some(error) = &stream.error {
        stream.slot.note_error(error, stream.received_lsn).await;
    }
    Err(failure)
}

struct Stream<'a> {
    slot: &'a mut Slot,
    control: Session,
    link: Link,
    /// The state of each template, in the order of the slot's members. So are the catalog's reviews.
    members: Vec<Member>,
    catalog: Catalog,
    /// The snapshot from before the last look at the catalog.
    snapshot: Option<Snapshot>,
    relations: HashMap<u32, Vec<Column>>,
    open_xid: Option<u32>,
    /// Whether the open transaction changed any table, including one that is not yet known to belong to a template.
    has_changes: bool,
    committed_xids: Vec<u32>,
    /// Every commit before this position has been read.
    received_lsn: u64,
    delivery: Delivery,
    heartbeats: VecDeque<Heartbeat>,
    /// When the stream last sent something or had nothing to send.
    alive_at: Instant,
    confirmed_at: Instant,
    swept_at: Instant,
    /// The error with which the replication connection has ended.
    error: Option<Failure>,
}

#[derive(Default)]
struct Member {
    /// A hash of how its tables are published, and of why that is not enough.
    membership: u64,
    /// Set when that changes. Transactions up to this ID may have written rows that the stream omits, so the template
    /// is flushed once they have all finished.
    unstreamed_xid: Option<u32>,
    open: Affected,
    committed: Affected,
}

struct Heartbeat {
    unix_ms: u64,
    lsn: u64,
    /// The templates for which the stream had every change at this time, as indexes into the slot's members.
    member_indexes: Vec<usize>,
}

impl Stream<'_> {
    async fn run(&mut self, logged: &mut Option<String>) -> Result<Infallible, Failure> {
        let (mut heartbeat, reconnect) = (heartbeat(&self.slot.members), Arc::new(Notify::new()));
        self.delivery.mark(self.received_lsn);
        let end_lsn = control::position(&mut self.control).await?.end_lsn;
        for (origin, entry) in self.slot.members.iter().zip(&mut self.slot.checkpoint.entries) {
            let mut feed = origin.shared.feed.lock();
            feed.restart_at(self.link.history, end_lsn);
            if feed.follow(self.link.server, reconnect.clone()) {
                entry.shape = 0;
            }
        }
        // Messages can be matched to templates only once the tables are known.
        heartbeat.tick().await;
        self.beat().await?;
        loop {
            while let Some(passed) = self.heartbeats.pop_front_if(|first| first.lsn <= self.delivery.applied) {
                passed.member_indexes.iter().for_each(|index| self.slot.members[*index].caught_up(passed.unix_ms));
                self.slot.silence_max = CONTROL_TIMEOUT;
                log_recovery(&self.slot.name, logged);
            }
            tokio::select! {
                event = self.link.next() => {
                    self.receive(event)?;
                    self.receive_waiting()?;
                    self.deliver().await?;
                    self.alive_at = Instant::now();
                }
                result = self.delivery.progress() => result?,
                _ = heartbeat.tick() => {
                    self.check_silence()?;
                    self.confirm().await?;
                    self.beat().await?;
                }
                () = reconnect.notified() => return Err(RECONNECTING.into()),
            }
        }
    }

    /// Reads all messages that have already arrived, so that one visibility check covers all their transactions.
    fn receive_waiting(&mut self) -> Result<(), Failure> {
        for _ in 0..EVENTS_MAX {
            let Some(event) = unconstrained(self.link.next()).now_or_never() else { break };
            self.receive(event)?;
        }
        Ok(())
    }

    fn receive(&mut self, event: Result<Event, Failure>) -> Result<(), Failure> {
        match event.inspect_err(|failure| self.error = Some(failure.clone()))? {
            Event::Data(message) => self.decode(&message)?,
            Event::KeepAlive { lsn, wants_reply } => {
                if self.open_xid.is_none() {
                    self.received_lsn = self.received_lsn.max(lsn);
                }
                if wants_reply {
                    self.link.confirm(self.slot.checkpoint.lsn, false);
                }
            }
        }
        Ok(())
    }

    fn decode(&mut self, message: &[u8]) -> Result<(), Failure> {
        match pgoutput::parse(message) {
            Some(Message::Begin { xid }) => self.open_xid = Some(xid),
            Some(Message::Commit { end_lsn }) => {
                let xid = self.open_xid.take().ok_or("the replication stream has a commit without a begin")?;
                self.committed_xids.extend(take(&mut self.has_changes).then_some(xid));
                self.members.iter_mut().for_each(|member| member.committed.append(take(&mut member.open)));
                self.received_lsn = self.received_lsn.max(end_lsn);
            }
            Some(Message::Row { oid, change }) => {
                self.note_change();
                let columns = self.relations.get(&oid).map(Vec::as_slice);
                for (index, member) in self.members.iter_mut().enumerate() {
                    if let Some(report) = &self.catalog.reviews[index].report {
                        member.open.note_row(&self.slot.members[index], report, oid, &change, columns);
                    }
                }
            }
            Some(Message::Relation { oid, columns }) => {
                // Flush only if the columns differ: PostgreSQL also resends a table's description after VACUUM and
                // ANALYZE.
                if self.relations.get(&oid).is_some_and(|known| *known != columns) {
                    self.note_all_rows(Some(oid));
                }
                self.relations.insert(oid, columns);
            }
            Some(Message::Truncate { oids }) => oids.into_iter().for_each(|oid| self.note_all_rows(Some(oid))),
            Some(Message::Other) => {}
            None => self.note_all_rows(pgoutput::table_of_row(message)),
        }
        Ok(())
    }

    fn note_change(&mut self) {
        self.has_changes = true;
        for (review, entry) in self.catalog.reviews.iter().zip(&mut self.slot.checkpoint.entries) {
            entry.shape = if review.report.is_some() { entry.shape } else { 0 };
        }
    }

    /// Notes that any row of a table may have changed, or of any table.
    fn note_all_rows(&mut self, oid: Option<u32>) {
        self.note_change();
        for (member, review) in self.members.iter_mut().zip(&self.catalog.reviews) {
            let mut tables = review.report.iter().flat_map(|report| &report.tables);
            member.open.is_all |= tables.any(|table| oid.is_none_or(|oid| table.oids.contains(&oid)));
        }
    }

    async fn deliver(&mut self) -> Result<(), Failure> {
        self.wait_until_visible().await?;
        let mut flushed = Vec::new();
        for (index, origin) in self.slot.members.iter().enumerate() {
            let mut affected = take(&mut self.members[index].committed);
            affected.look_up(origin, &mut self.catalog.reviews[index], &mut self.control).await;
            if affected.is_all {
                flushed.push(index);
                continue;
            }
            let mut ids = affected.ids().peekable();
            while ids.peek().is_some() {
                let ids = Vec::from_iter(ids.by_ref().take(CALL_KEYS_MAX));
                if origin.servers.standby.is_some() {
                    let mut feed = origin.shared.feed.lock();
                    ids.iter().for_each(|id| feed.note_change(id, self.received_lsn));
                }
                self.delivery.send(origin, ids.iter().map(|id| origin.template.key.key(id)).collect()).await?;
                // Yield, because the origin queries run on this thread too.
                tokio::task::yield_now().await;
            }
        }
        self.slot.flush(&flushed, self.received_lsn).await;
        self.delivery.mark(self.received_lsn);
        Ok(())
    }

    async fn wait_until_visible(&mut self) -> Result<(), Failure> {
        let mut snapshot_count = 0;
        while !self.committed_xids.is_empty() {
            let pause_ms = SNAPSHOT_PAUSE_MS_MAX.min(snapshot_count / SNAPSHOTS_PER_STEP);
            if pause_ms > 0 {
                control::check_not_synchronous(&mut self.control).await?;
                tokio::time::sleep(Duration::from_millis(pause_ms)).await;
            }
            let snapshot = control::position(&mut self.control).await?.snapshot;
            self.committed_xids.retain(|xid| !snapshot.shows(*xid));
            snapshot_count += 1;
        }
        Ok(())
    }

    fn is_behind(&self) -> bool {
        self.heartbeats.back().is_some_and(|last| last.lsn > self.received_lsn)
    }

    fn check_silence(&mut self) -> Result<(), Failure> {
        if !self.is_behind() {
            self.alive_at = Instant::now();
        } else if self.alive_at.elapsed() > self.slot.silence_max {
            // PostgreSQL may be busy decoding a large transaction, so allow the next connection a longer silence.
            self.slot.silence_max *= 2;
            return Err("the replication stream is behind and silent".into());
        }
        Ok(())
    }

    /// Confirms what has been applied, which also keeps the connection alive.
    async fn confirm(&mut self) -> Result<(), Failure> {
        if self.confirmed_at.elapsed() < CONFIRM_PAUSE {
            return Ok(());
        }
        if self.delivery.applied > self.slot.checkpoint.lsn {
            control::check_not_synchronous(&mut self.control).await?;
            self.slot.checkpoint.lsn = self.delivery.applied;
            self.slot.save().await;
        }
        self.link.confirm(self.slot.checkpoint.lsn, false);
        self.confirmed_at = Instant::now();
        if self.swept_at.elapsed() >= SWEEP_PAUSE {
            self.slot.orphans.sweep(&mut self.control, false).await?;
            self.swept_at = Instant::now();
        }
        Ok(())
    }

    async fn beat(&mut self) -> Result<(), Failure> {
        let unix_ms = crate::unix_ms();
        let mut position = control::position(&mut self.control).await?;
        let has_commits = self.snapshot.replace(position.snapshot.clone()).as_ref() != Some(&position.snapshot);
        let lsn = position.end_lsn;
        if self.catalog.refresh(&mut self.control, has_commits).await? {
            position = control::position(&mut self.control).await?;
        }
        let mut member_indexes = Vec::new();
        for index in 0..self.members.len() {
            // Nothing that can fail may come between recording a template's new state and flushing it.
            if self.needs_flush(index, &position).await? {
                self.slot.flush(&[index], position.end_lsn).await;
            }
            let is_complete = self.catalog.reviews[index].is_current() && self.members[index].unstreamed_xid.is_none();
            member_indexes.extend(is_complete.then_some(index));
        }
        if self.heartbeats.back().is_some_and(|previous| previous.lsn > position.flushed_lsn) {
            control::flush_wal(&mut self.control).await?;
        } else if self.is_behind() {
            self.link.confirm(self.slot.checkpoint.lsn, true);
        }
        self.heartbeats.truncate(HEARTBEATS_MAX - 1);
        self.heartbeats.push_back(Heartbeat { unix_ms, lsn, member_indexes });
        Ok(())
    }

    /// Compares a template's catalog state with the one that its stamp is valid for, and records the new one.
    async fn needs_flush(&mut self, index: usize, position: &Position) -> Result<bool, Failure> {
        let review = &self.catalog.reviews[index];
        let Some(report) = &review.report else { return Ok(false) };
        let problem = report.problem.as_deref().unwrap_or_default();
        let membership = stable_hash(&[&review.digest.membership.to_string(), problem]);
        let (member, entry) = (&mut self.members[index], &mut self.slot.checkpoint.entries[index]);
        let mut snapshot = position.snapshot.clone();
        if membership != member.membership && membership != entry.membership {
            let xid = *member.unstreamed_xid.insert(control::next_xid(&mut self.control).await?);
            snapshot = control::position(&mut self.control).await?.snapshot;
            if !snapshot.shows_all_up_to(xid) {
                let origin = &self.slot.members[index].template.name;
                tracing::info!(origin, "invalidation starts once the transactions that are open now have ended");
            }
        }
        let mut is_flush = review.digest.shape != entry.shape;
        // If a table changed during the open transaction, rows of a new partition may have been skipped, so flush again
        // when it commits.
        member.open.is_all |= is_flush && self.has_changes;
        if member.unstreamed_xid.take_if(|xid| snapshot.shows_all_up_to(*xid)).is_some() {
            (entry.membership, is_flush) = (membership, true);
        }
        (entry.shape, member.membership) = (review.digest.shape, membership);
        Ok(is_flush)
    }
}
