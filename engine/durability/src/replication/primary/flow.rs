//! Keeps the stream within its memory: trims the backlog, holds writes for slow replicas, and drops stalled ones.
//!
//! A replica has two backlogs: the tail of its primary's stream, and the stream that it produces itself. It evicts
//! nothing to make room for them.
//!
//! Invariant: together they take no more memory than the one backlog of a primary with the same settings.

use std::path::PathBuf;

use settings::Settings;

use super::Propagator;
use super::backlog::Room;
use super::lag::{LagLimits, Verdict};
use super::replica::Stage;

/// The memory of the stream is published in steps of this size, so that it seldom changes.
const PUBLISHED_STEP_BYTES: usize = 64 * 1024;
/// With an AOF, writes wait once the merge has been stalled for this long, since a crash would lose them.
const MERGE_STALL_US_MAX: u64 = 100_000;
/// A failure of the disk is logged at most this often, in microseconds.
const WARN_EVERY_US: u64 = 60_000_000;

/// The settings that each turn needs, and what the last turn has seen.
#[derive(Default)]
pub struct Flow {
    directory: PathBuf,
    memory_bytes: u64,
    output_limits: [u64; 3],
    /// The size of the replication backlog.
    pub backlog_bytes: u64,
    /// The memory of a replica's tail.
    tail_bytes: usize,
    /// The last value of `SaveState::written_bytes`.
    snapshot_bytes: u64,
    warned_us: Option<u64>,
    /// The number of events that the merge has released, and when it last had released more or held nothing.
    merge_progress: (u64, u64),
}

impl Flow {
    /// Copies the settings.
    pub fn apply_settings(&mut self, settings: &Settings) {
        self.directory.clone_from(&settings.dir);
        self.memory_bytes = if settings.maxmemory == 0 { u64::MAX } else { settings.maxmemory };
        self.output_limits = settings.client_output_buffer_limit.for_replicas();
        self.backlog_bytes = settings.backlog_bytes();
    }

    /// `maxmemory`; `u64::MAX` stands for no limit.
    pub fn memory_bytes(&self) -> u64 {
        self.memory_bytes
    }
}

impl Propagator {
    /// Appends commands to the stream.
    pub(super) fn push_commands(&mut self, commands: cache::Commands<'_>) {
        self.replicas.iter_mut().for_each(|replica| replica.lag.note_write(commands.bytes.len() as u64));
        let readers = self.replicas.iter().filter(|replica| replica.needs_stream());
        let room = Room {
            needed_offset: readers.map(|replica| replica.sent_offset).min().unwrap_or(u64::MAX),
            bytes_max: self.backlog_bytes_max(),
            directory: &self.flow.directory,
            disk_bytes_min: self.flow.memory_bytes,
        };
        self.stream.push(commands, &room);
    }

    /// Frees what has been sent, judges each replica's lag, and tells the cores. Call in each turn.
    pub(super) fn control_flow(&mut self) {
        let (now_us, end) = (self.now.mono_us, self.stream.backlog.end());
        let written = self.saves.written_bytes();
        let snapshot_bytes = written - std::mem::replace(&mut self.flow.snapshot_bytes, written);
        let room_bytes = self.stream.backlog.failure().map(|_| self.backlog_bytes_max());
        let limits = LagLimits { memory_bytes: self.flow.memory_bytes, output: self.flow.output_limits, room_bytes };
        let (mut is_full, mut dropped) = (self.is_merge_full() || self.is_aof_full(), Vec::new());
        for replica in self.replicas.iter_mut().filter(|replica| replica.needs_stream()) {
            if matches!(replica.stage, Stage::Syncing(_)) {
                replica.lag.note_snapshot(snapshot_bytes, now_us);
            }
            let lag = end - replica.sent_offset;
            let advice = match replica.lag.judge(lag, &limits, now_us) {
                verdict @ (Verdict::Fine | Verdict::HoldWrites) => {
                    is_full |= verdict == Verdict::HoldWrites;
                    continue;
                }
                Verdict::Stalled => "it has stopped reading",
                Verdict::OverLimit => "raise client-output-buffer-limit replica to let it catch up",
            };
            dropped.push((replica.number, format!("it lags by {lag} bytes; {advice}")));
        }
        if !dropped.is_empty() {
            self.disconnect(|replica| dropped.iter().find(|it| it.0 == replica.number).map(|it| it.1.clone()));
        }
        let tail_bytes = self.primary_role.upstream().map_or(0, |link| link.tail().held_bytes());
        self.flow.tail_bytes = tail_bytes;
        let kept_bytes = self.shared_backlog_bytes().saturating_sub(tail_bytes as u64);
        self.stream.backlog.drop_before(self.oldest_needed_offset().min(end.saturating_sub(kept_bytes)));
        let held_bytes = self.stream.backlog.held_bytes()
            + tail_bytes
            + self.aof.pending_bytes()
            + self.queue.held_bytes()
            + self.merge.held_bytes();
        self.primary_role.set_stream_usage(held_bytes / PUBLISHED_STEP_BYTES * PUBLISHED_STEP_BYTES, is_full);
    }

    /// Sizes a replica's tail. It leaves half of the backlog's size to this server's own replicas, once it has had one.
    pub(super) fn size_tail(&mut self) {
        let Some(link) = self.primary_role.upstream() else { return };
        // Tools and nodes that fetch the tail do not come back to resume.
        let has_replica = self.replicas.iter().any(|it| it.handshake.port != 0 && !it.handshake.is_fetching);
        self.stream.is_relayed = link.target().primary.is_some() && (self.stream.is_relayed || has_replica);
        let bytes = (self.shared_backlog_bytes() / if self.stream.is_relayed { 2 } else { 1 }) as usize;
        link.tail().set_bytes_max(bytes);
    }

    /// The size of the backlog, or of a replica's two together. Rounding makes it change seldom.
    fn shared_backlog_bytes(&self) -> u64 {
        let step_bytes = PUBLISHED_STEP_BYTES as u64;
        self.flow.backlog_bytes.min((self.primary_role.stream_bytes_max() / step_bytes).max(1) * step_bytes)
    }

    /// True if writes must wait for the AOF's disk. A replica goes on for as long as memory allows.
    pub(super) fn is_aof_full(&self) -> bool {
        let is_primary = || self.primary_role.upstream().is_none_or(|link| link.target().primary.is_none());
        self.aof.queued_bytes() > self.queue.barrier.queued_bytes_max()
            || self.aof.is_overdue(self.now.mono_us) && is_primary()
    }

    /// True if writes must wait for the merge, where they pile up while a core with incomplete batches is stalled.
    fn is_merge_full(&mut self) -> bool {
        let (held_bytes, released_count) = (self.merge.held_bytes(), self.merge.released_count());
        if held_bytes == 0 || released_count != self.flow.merge_progress.0 {
            self.flow.merge_progress = (released_count, self.now.mono_us);
        }
        let is_stalled = self.now.mono_us - self.flow.merge_progress.1 > MERGE_STALL_US_MAX;
        held_bytes > self.queue.merged_bytes_max() || is_stalled && self.aof.is_on()
    }

    /// Logs that the disk cannot take the stream. Once memory has room again, the next overflow retries it.
    pub(super) fn report_disk_failure(&mut self) {
        let (now_us, bytes_max) = (self.now.mono_us, self.backlog_bytes_max());
        let Some(error) = self.stream.backlog.failure() else { return };
        if self.flow.warned_us.is_none_or(|warned_us| now_us - warned_us >= WARN_EVERY_US) {
            self.flow.warned_us = Some(now_us);
            tracing::warn!(
                "writes wait for a replica, because its lag cannot be kept in {}: {error}; name a disk with --dir",
                self.flow.directory.display()
            );
        }
        if !self.stream.backlog.exceeds(bytes_max) {
            self.stream.backlog.forget_failure();
        }
    }

    /// The memory that the backlog may take, with what lagging replicas need: what the queue and the tail leave of the
    /// account.
    fn backlog_bytes_max(&self) -> u64 {
        let bytes_max = self.primary_role.stream_bytes_max();
        bytes_max
            - (self.queue.held_bytes() as u64).min(bytes_max / 3)
            - (self.flow.tail_bytes as u64).min(bytes_max / 2)
    }
}
