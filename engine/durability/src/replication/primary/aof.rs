//! Decides when the AOF is opened, written, synced, rewritten and closed. Any of these may wait for the disk.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use cache::{AofStats, PrimaryRole, SaveState};
use client::Backoff;
use settings::{LiveSettings, Settings};

use super::barrier::WriteBarrier;
use crate::persistence::aof::{self, AofLog, Encryption};

/// The delays after failed attempts to open or rewrite the AOF.
const RETRY_BACKOFF: Backoff = Backoff::new(Duration::from_secs(1), Duration::from_secs(60));

/// The AOF, if it is enabled, and its rewrite schedule.
pub struct AofWriter {
    log: Option<AofLog>,
    /// The next snapshot will become the new base file.
    wants_rewrite: bool,
    /// The propagation thread has been told so.
    has_asked: bool,
    /// The number of that snapshot, once the rewrite has started.
    snapshot: Option<u64>,
    /// The bytes, and the events of the cores, that have been appended.
    pub byte_count: u64,
    event_count: u64,
    barrier: Arc<WriteBarrier>,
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
        barrier: Arc<WriteBarrier>,
        primary_role: PrimaryRole,
        saves: SaveState,
        live: LiveSettings,
        report_fatal: fn(&str),
    ) -> AofWriter {
        AofWriter {
            log,
            wants_rewrite: false,
            has_asked: false,
            snapshot: None,
            byte_count: 0,
            event_count: 0,
            barrier,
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

    /// Once for each rewrite that is due, the path for its snapshot.
    pub fn take_rewrite_request(&mut self) -> Option<PathBuf> {
        let log = self.log.as_ref().filter(|log| self.wants_rewrite && !log.is_rewriting())?;
        (!std::mem::replace(&mut self.has_asked, true)).then(|| log.next_base_path())
    }

    /// Buffers commands, which complete these counts.
    pub fn append(&mut self, bytes: Vec<u8>, byte_count: u64, event_count: u64) {
        (self.byte_count, self.event_count) = (byte_count, event_count);
        if let Some(log) = &mut self.log {
            log.push(bytes, byte_count);
        }
    }

    /// Notes that a change could not be expressed as commands.
    pub fn note_gap(&mut self) {
        let Some(log) = &mut self.log else { return };
        if !log.lacks_base() {
            tracing::warn!(
                "a change such as a full sync cannot be appended to the AOF, which lacks it and all later writes until \
                 it is rewritten"
            );
            self.has_gap = true;
        }
        log.note_gap();
    }

    /// Writes the buffered commands. With `appendfsync always` it also syncs them, and releases their replies.
    pub fn flush(&mut self) {
        let Some(log) = &mut self.log else { return };
        self.has_gap &= log.lacks_base();
        if !self.barrier.waits_for_fsync() {
            log.write();
            // `appendfsync` may have just changed.
            return self.barrier.wake_sleepers();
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
            self.barrier.mark_synced(self.event_count);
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
    pub fn maintain(&mut self, settings: &Settings, now_us: u64) {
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
            (None, true) if may_retry => self.enable(settings, now_us),
            (Some(_), false) => self.disable(),
            _ => {}
        }
        let is_requested = self.primary_role.take_rewrite() || is_requested;
        let Some(log) = &mut self.log else {
            flush.into_iter().for_each(|flush| flush.end(Err("it cannot be started".to_owned())));
            self.has_gap = false;
            self.barrier.set_has_aof(false);
            return;
        };
        log.apply_key_file(settings.save_key_file.as_deref());
        flush.into_iter().for_each(|flush| log.begin_flush(flush));
        log.answer_flush();
        self.barrier.set_has_aof(!log.lacks_base() || self.has_gap);
        log.sync_by_time(settings.appendfsync, now_us);
        if is_requested || may_retry && !log.is_rewriting() && (log.needs_rewrite() || log.is_rewrite_due(settings)) {
            self.wants_rewrite = true;
        }
    }

    /// Starts the requested rewrite, whose base will be snapshot `number`.
    pub fn start_rewrite(&mut self, number: u64, now_us: u64) {
        let Some(log) = self.log.as_mut().filter(|_| self.has_asked) else { return };
        (self.wants_rewrite, self.has_asked) = (false, false);
        let encryption = Encryption::of(&self.live.settings().clone());
        match encryption.and_then(|it| log.begin_rewrite(number, it).map_err(|error| error.to_string())) {
            Ok(()) => self.snapshot = Some(number),
            Err(error) => {
                log.note_failed_rewrite(&error);
                self.update_backoff(now_us);
            }
        }
    }

    /// Ends the rewrite that used snapshot `number`, with its base file or its error.
    pub fn finish_rewrite(&mut self, number: u64, base: Result<PathBuf, String>, now_us: u64) {
        if let Some(log) = self.log.as_mut().filter(|_| self.snapshot == Some(number)) {
            log.end_rewrite(number, base);
            self.update_backoff(now_us);
        } else if let Ok(unused) = base {
            let _ = std::fs::remove_file(unused);
        }
    }

    fn enable(&mut self, settings: &Settings, now_us: u64) {
        match aof::begin(self.live.environment(), settings) {
            Ok(log) => self.log.insert(log).push(Vec::new(), self.byte_count),
            Err(error) => tracing::error!("cannot create the append-only file: {error}"),
        }
        self.update_backoff(now_us);
    }

    fn disable(&mut self) {
        match self.log.take().map(|mut log| log.complete()) {
            Some(Err(error)) => tracing::warn!("the append-only file is disabled, and is incomplete: {error}"),
            _ => tracing::info!("the append-only file is disabled"),
        }
        (self.wants_rewrite, self.has_asked, self.snapshot) = (false, false, None);
        self.reset_backoff();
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
