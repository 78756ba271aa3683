//! A persistent replication slot, and the stamps that mark its templates' items as valid. Both outlive connections.
//!
//! Invariants
//! - A position is saved in the checkpoint before it is confirmed to PostgreSQL, so a slot that is ahead of the
//!   checkpoint was advanced by another consumer.
//! - If the slot cannot be resumed, that is saved before the slot is replaced, and the templates get new stamps only
//!   after the new slot exists.
//! - A slot never sticks: one that fails twice at the same position, or that another server keeps, is replaced.

use super::checkpoint::{Checkpoint, Entry};
use super::link::Link;
use super::names::{self, Orphans};
use super::{control, random_stamp};
use crate::feed::History;
use crate::postgres::{CONTROL_TIMEOUT, Failure, Session};
use crate::stable_hash;
use crate::state::Origin;
use crate::template::Published;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::Instant;

/// Classes of errors that say nothing about the slot: the connection, the login, resources, and the operator.
const PASSING_CLASSES: [&str; 4] = ["08", "28", "53", "57"];
const IN_USE: &str = "55006";
/// Longer than PostgreSQL takes to end a dead connection of this server.
const IN_USE_MAX: Duration = Duration::from_secs(40);

pub(crate) struct Slot {
    pub name: String,
    /// The templates that share this slot. Never empty; all have the same database and publication.
    pub(super) members: Vec<Arc<Origin>>,
    /// The state that is saved to disk. Its entries are in the order of `members`.
    pub(super) checkpoint: Checkpoint,
    /// How long a stream that is behind may be silent before it is replaced.
    pub(super) silence_max: Duration,
    pub(super) orphans: Orphans,
    /// The SQLSTATE with which the last stream ended, and the position that it had reached.
    last_error: Option<(String, u64)>,
    in_use_since: Option<Instant>,
    is_unsaved: bool,
}

pub(super) fn published(origin: &Origin) -> &Published {
    origin.template.published().expect("only templates with a publication use a slot")
}

impl Slot {
    /// Continues from the checkpoint of `before`, or else the saved one. Passes each template's stamp to the cache.
    pub(super) fn new(name: String, members: Vec<Arc<Origin>>, orphans: Orphans, before: Option<Slot>) -> Slot {
        let (name, stored) = match before {
            Some(slot) => (slot.name, Some(slot.checkpoint)),
            None => (name.clone(), Checkpoint::load(&orphans.path(&name))),
        };
        let mut checkpoint = stored.unwrap_or_default();
        let stored = std::mem::take(&mut checkpoint.entries);
        for origin in &members {
            let mut parts = vec![&origin.template.name[..]];
            for watched in &published(origin).tables {
                parts.extend(
                    [&watched.table].into_iter().chain(&watched.columns).chain(&watched.lookup).map(|it| &it[..]),
                );
            }
            let name = stable_hash(&parts);
            let entry = stored.iter().copied().find(|entry| entry.name == name);
            let entry = entry.unwrap_or_else(|| Entry { name, stamp: random_stamp(), ..Entry::default() });
            origin.sink.stamp(entry.stamp);
            checkpoint.entries.push(entry);
        }
        let (silence_max, last_error, in_use_since) = (CONTROL_TIMEOUT, None, None);
        Slot { name, members, checkpoint, silence_max, orphans, last_error, in_use_since, is_unsaved: false }
    }

    /// Starts streaming from the checkpoint. If the slot cannot be resumed from there, replaces it with a new one
    /// first.
    pub(super) async fn connect(&mut self, control: &mut Session) -> Result<Link, Failure> {
        let first = self.members[0].clone();
        let publication = &published(&first).publication;
        let publication_oid = control::publication_oid(control, publication).await?;
        let mut link = Link::open(&first.servers.direct, control).await?;
        // After a timeline change or a crash, or if the WAL ends before the checkpoint, the database may have lost
        // commits whose rows are cached. A crash, unlike a clean restart, resets the statistics.
        let reset =
            control.row("SELECT date_part('epoch', stats_reset)::numeric(20, 5) FROM pg_stat_bgwriter", &[]).await?;
        let History { system_id, timeline, .. } = link.history;
        let identity = stable_hash(&[&format!("{system_id} {timeline} {publication_oid}"), &reset.text(0)]);
        let is_same_history = identity == self.checkpoint.identity && self.checkpoint.lsn <= link.flushed_lsn;
        let is_resumable = self.is_resumable(control).await?;
        if !is_resumable && !is_same_history && self.checkpoint.identity != 0 {
            let remedy = match first.servers.direct.hosts.len() > 1 && published(&first).slot.is_none() {
                true => "Pinion drops it once that host of the dsn is a standby",
                false => "drop it there with pg_drop_replication_slot",
            };
            tracing::warn!(slot = self.name, "a former primary may still retain WAL for this slot; {remedy}");
        }
        let is_kept = is_resumable && is_same_history;
        self.orphans.sweep(control, !is_kept).await?;
        let started = async {
            if !is_kept {
                self.replace(control, identity).await?;
            }
            link.start(&self.name, publication, self.checkpoint.lsn).await
        };
        if let Err(failure) = started.await {
            self.note_error(&failure, self.checkpoint.lsn).await;
            return Err(failure);
        }
        self.in_use_since = None;
        // Check again: the slot is locked against other consumers only now that streaming has started.
        if !self.is_resumable(control).await? {
            return Err("another consumer advanced the slot".into());
        }
        Ok(link)
    }

    /// Gives up a slot whose stream cannot get past `lsn`, or that another process keeps.
    pub(super) async fn note_error(&mut self, failure: &Failure, lsn: u64) {
        if failure.code == IN_USE {
            let first = &self.members[0];
            let is_taken = self.in_use_since.get_or_insert_with(Instant::now).elapsed() > IN_USE_MAX;
            if is_taken && published(first).slot.is_none() {
                tracing::warn!(
                    slot = self.name,
                    "another server has this slot, perhaps with a copy of `dir`; taking a new one"
                );
                self.name = names::slot_name(&names::random_id(), &first.servers.direct, &published(first).publication);
                self.in_use_since = None;
                self.note_gap().await;
            }
        } else if failure.code.get(..2).is_some_and(|class| !PASSING_CLASSES.contains(&class)) {
            let error = Some((failure.code.clone(), lsn));
            if std::mem::replace(&mut self.last_error, error.clone()) == error {
                self.note_gap().await;
            }
        }
    }

    /// Records that changes may have been missed, so the slot cannot be resumed. The tables' state becomes unknown,
    /// which makes the next stream flush all templates.
    async fn note_gap(&mut self) {
        if std::mem::take(&mut self.checkpoint.identity) == 0 {
            return;
        }
        tracing::warn!(slot = self.name, "the replication slot cannot be resumed; its origins will be flushed");
        for (origin, entry) in self.members.iter().zip(&mut self.checkpoint.entries) {
            origin.note_gap();
            (entry.shape, entry.membership) = (0, 0);
        }
        self.save().await;
    }

    /// Invalidates all items of some templates, by giving them new stamps, because of changes before `lsn`.
    pub(super) async fn flush(&mut self, member_indexes: &[usize], lsn: u64) {
        if member_indexes.is_empty() {
            return;
        }
        member_indexes.iter().for_each(|index| self.checkpoint.entries[*index].stamp = random_stamp());
        self.save().await;
        for index in member_indexes {
            self.members[*index].shared.feed.lock().note_change_of_all(lsn);
            self.members[*index].sink.stamp(self.checkpoint.entries[*index].stamp);
        }
    }

    pub(super) async fn save(&mut self) {
        let (checkpoint, path) = (self.checkpoint.clone(), self.orphans.path(&self.name));
        let save = move || checkpoint.save(&path).inspect_err(|_| drop(std::fs::remove_file(&path)));
        let result = tokio::task::spawn_blocking(save).await.unwrap_or_else(|error| Err(error.into()));
        if let (Err(error), false) = (&result, self.is_unsaved) {
            let path = self.orphans.path(&self.name);
            tracing::warn!(path = %path.display(), %error, "stamps cannot be saved; a restart will flush origins");
        }
        self.is_unsaved = result.is_err();
    }

    /// Drops the slot, which no template uses any more, unless the operator has named it.
    pub(super) async fn retire(self) {
        const TRIES_MAX: usize = 10;
        for _ in (0..TRIES_MAX).filter(|_| published(&self.members[0]).slot.is_none()) {
            let dropping = async { self.drop_slot(&mut Session::open(&self.members[0].servers.direct).await?).await };
            if dropping.await.is_ok() {
                let _ = std::fs::remove_file(self.orphans.path(&self.name));
                return tracing::info!(slot = self.name, "dropped an unused replication slot");
            }
            tokio::time::sleep(Duration::from_secs(1)).await;
        }
        tracing::warn!(slot = self.name, "no origin uses this replication slot; drop it with pg_drop_replication_slot");
    }

    /// Whether the slot has every change after the checkpoint. Fails if its name belongs to a slot of another kind.
    async fn is_resumable(&self, control: &mut Session) -> Result<bool, Failure> {
        let sql = "SELECT bool_or((plugin, database) IS DISTINCT FROM ('pgoutput', current_database())), \
                   bool_or(wal_status <> 'lost' AND confirmed_flush_lsn - '0/0' <= $2::numeric) \
                   FROM pg_replication_slots WHERE slot_name = $1::text";
        let row = control.row(sql, &[self.name.as_bytes(), self.checkpoint.lsn.to_string().as_bytes()]).await?;
        if row.is_true(0) {
            return Err("the slot belongs to another database or plugin; set another `slot`".into());
        }
        Ok(row.is_true(1))
    }

    async fn drop_slot(&self, control: &mut Session) -> Result<(), Failure> {
        let sql = "SELECT pg_drop_replication_slot(slot_name) FROM pg_replication_slots WHERE slot_name = $1::text";
        control.query(sql, &[self.name.as_bytes()]).await.map(drop)
    }

    async fn replace(&mut self, control: &mut Session, identity: u64) -> Result<(), Failure> {
        self.note_gap().await;
        self.drop_slot(control).await?;
        tracing::info!(slot = self.name, "creating the replication slot, which waits for open transactions");
        // No timeout: this waits for all open transactions that have written. If this server goes away meanwhile,
        // PostgreSQL notices and stops waiting.
        let settings = [("statement_timeout", "0"), ("lock_timeout", "0"), ("client_connection_check_interval", "1s")];
        control.queue_settings(&settings, "NULL")?;
        control.queue("SELECT lsn FROM pg_create_logical_replication_slot($1, 'pgoutput')", &[self.name.as_bytes()])?;
        let row = control.run_for_rows().await?.pop().and_then(|mut rows| rows.pop()).ok_or_else(Failure::malformed)?;
        (self.checkpoint.identity, self.checkpoint.lsn) = (identity, row.lsn(0)?);
        self.save().await;
        Ok(())
    }
}
