//! Drives the AOF from the propagation thread: when it is opened, written, synced, rewritten and closed.

use std::path::PathBuf;
use std::time::Duration;

use cache::{AofStats, Commands, PrimaryRole, SaveState};
use client::Backoff;

use super::queue::EventQueue;
use super::waiters::AckWaiters;
use crate::persistence::aof::{self, AofLog, Encryption};
use crate::settings::{LiveSettings, Settings};

/// The delays after failed attempts to open or rewrite the AOF.
const RETRY_BACKOFF: Backoff = Backoff::new(Duration::from_secs(1), Duration::from_secs(60));

/// The AOF, if it is enabled, and its rewrite schedule.
pub struct AofWriter {
    log: Option<AofLog>,
    /// The next snapshot will become the new base file.
    wants_rewrite: bool,
    /// The file lacks a change until the next rewrite ends. With `appendfsync always`, replies wait for that.
    has_gap: bool,
    backoff: Backoff,
    /// No automatic open or rewrite starts before this time, in monotonic microseconds.
    retry_at_us: u64,
    primary_role: PrimaryRole,
    saves: SaveState,
    live: LiveSettings,
    report_fatal: fn(&str),
}

impl AofWriter {
    /// Takes over the AOF that was opened at startup, if any.
    pub fn new(
        log: Option<AofLog>,
        primary_role: PrimaryRole,
        saves: SaveState,
        live: LiveSettings,
        report_fatal: fn(&str),
    ) -> AofWriter {
        AofWriter {
            log,
            wants_rewrite: false,
            has_gap: false,
            backoff: RETRY_BACKOFF,
            retry_at_us: 0,
            primary_role,
            saves,
            live,
            report_fatal,
        }
    }

    /// The open AOF.
    pub fn log(&self) -> Option<&AofLog> {
        self.log.as_ref()
    }

    /// True while a rewrite waits for a snapshot to start.
    pub fn wants_rewrite(&self) -> bool {
        self.wants_rewrite
    }

    /// Buffers commands.
    pub fn append(&mut self, commands: Commands<'_>) {
        self.log.iter_mut().for_each(|log| log.push(commands));
    }

    /// Notes that a change could not be expressed as commands.
    pub fn note_gap(&mut self) {
        let Some(log) = &mut self.log else { return };
        if !log.lacks_base() {
            tracing::warn!(
                "a change cannot be appended to the AOF, which lacks it and all later writes until it is rewritten"
            );
            self.has_gap = true;
        }
        log.note_gap();
    }

    /// Writes the buffered commands. With `appendfsync always` it also syncs them, and releases the replies that wait
    /// for the first `event_count` events.
    pub fn flush(&mut self, queue: &EventQueue, event_count: u64) {
        let Some(log) = &mut self.log else { return };
        self.has_gap &= log.lacks_base();
        if !queue.barrier.waits_for_fsync() {
            log.write();
            return;
        }
        log.sync();
        if let Some(error) = log.failure() {
            // The writes cannot be undone, and must not be acknowledged.
            (self.report_fatal)(&format!(
                "cannot write the append-only file: {error}. With appendfsync always no write can be acknowledged; \
                 free disk space and restart the server"
            ));
            self.live.environment().fail();
        }
        if !self.has_gap {
            queue.barrier.mark_synced(event_count);
        }
    }

    /// Brings the file up to date when the server stops, and reports acknowledged writes that it lacks.
    pub fn close(&mut self) {
        let outcome = match &mut self.log {
            Some(log) => log.complete(),
            None if self.live.settings().appendonly => Err("it was not started yet".to_owned()),
            None => Ok(()),
        };
        // A load in progress has acknowledged no write, so an incomplete file is no loss then.
        self.saves.aof_mailbox().loss = outcome.err().filter(|_| !self.saves.is_loading());
    }

    /// The state of the file, for INFO.
    pub fn stats(&self) -> AofStats {
        AofStats {
            wants_rewrite: self.wants_rewrite,
            requests_seen: self.saves.aof_mailbox().requests_seen,
            ..self.log.as_ref().map_or_else(AofStats::default, AofLog::stats)
        }
    }

    /// Opens or closes the file as `appendonly` says, and starts a sync or a rewrite if one is due.
    pub fn maintain(&mut self, settings: &Settings, queue: &EventQueue, waiters: &mut AckWaiters, now_us: u64) {
        let mut mailbox = self.saves.aof_mailbox();
        let is_requested = mailbox.rewrite_requests > mailbox.requests_seen;
        mailbox.requests_seen = mailbox.rewrite_requests;
        // Leave a flush request pending while `appendonly` looks off: `settings` may be older than the request.
        let flush = mailbox.flush.take_if(|_| settings.appendonly);
        mailbox.is_complete = self.log.as_ref().is_some_and(|log| !log.lacks_base() && log.failure().is_none());
        drop(mailbox);
        if flush.is_some() {
            self.reset_backoff();
        }
        let may_retry = now_us >= self.retry_at_us;
        match (&self.log, settings.appendonly) {
            (None, true) if may_retry => self.enable(settings, waiters, now_us),
            (Some(_), false) => self.disable(waiters),
            _ => {}
        }
        let is_requested = self.primary_role.take_rewrite() || is_requested;
        let Some(log) = &mut self.log else {
            flush.into_iter().for_each(|flush| flush.end(Err("it cannot be started".to_owned())));
            self.has_gap = false;
            queue.barrier.set_has_aof(false);
            return;
        };
        log.apply_key_file(settings.save_key_file.as_deref());
        flush.into_iter().for_each(|flush| log.begin_flush(flush));
        log.answer_flush();
        queue.barrier.set_has_aof(!log.lacks_base() || self.has_gap);
        log.sync_by_time(settings.appendfsync, now_us);
        if is_requested || may_retry && !log.is_rewriting() && (log.needs_rewrite() || log.is_rewrite_due(settings)) {
            self.wants_rewrite = true;
            self.primary_role.set_wants_full_sync(true);
        }
    }

    /// Called when snapshot `number` starts. Returns the path of the new base file if a rewrite uses the snapshot.
    pub fn start_rewrite(&mut self, number: u64, is_shared_with_replicas: bool, now_us: u64) -> Option<PathBuf> {
        if !std::mem::take(&mut self.wants_rewrite) {
            return None;
        }
        let log = self.log.as_mut()?;
        if log.is_rewriting() {
            // The previous rewrite's result is still in the queue, so ask again for a later snapshot.
            self.primary_role.request_rewrite();
            return None;
        }
        let encryption = Encryption::of(&self.live.settings().clone());
        let started = encryption.and_then(|it| log.begin_rewrite(number, it).map_err(|error| error.to_string()));
        if let Err(error) = &started {
            log.note_failed_rewrite(error);
            self.update_backoff(now_us);
        }
        if !is_shared_with_replicas {
            self.saves.aof_mailbox().rewrite_snapshot = Some(number);
        }
        started.ok()
    }

    /// Ends the rewrite that used snapshot `number`, with its base file or its error.
    pub fn finish_rewrite(&mut self, number: u64, base: Result<PathBuf, String>, now_us: u64) {
        if let Some(log) = &mut self.log {
            log.end_rewrite(number, base);
            self.update_backoff(now_us);
        }
    }

    fn enable(&mut self, settings: &Settings, waiters: &mut AckWaiters, now_us: u64) {
        match aof::begin(self.live.environment(), settings) {
            Ok(log) => waiters.attach_aof(self.log.insert(log)),
            Err(error) => tracing::error!("cannot create the append-only file: {error}"),
        }
        self.update_backoff(now_us);
    }

    fn disable(&mut self, waiters: &mut AckWaiters) {
        match self.log.take().map(|mut log| log.complete()) {
            Some(Err(error)) => tracing::warn!("the append-only file is disabled, and is incomplete: {error}"),
            _ => tracing::info!("the append-only file is disabled"),
        }
        self.wants_rewrite = false;
        self.reset_backoff();
        // No more writes will reach the AOF, so clients in WAITAOF would otherwise wait in vain.
        waiters.release_all();
    }

    /// Delays the next attempt if the last one failed.
    fn update_backoff(&mut self, now_us: u64) {
        if self.log.as_ref().is_none_or(AofLog::has_rewrite_failed) {
            self.retry_at_us = now_us + self.backoff.next_delay().as_micros() as u64;
        } else {
            self.reset_backoff();
        }
    }

    fn reset_backoff(&mut self) {
        (self.backoff, self.retry_at_us) = (RETRY_BACKOFF, 0);
    }
}
