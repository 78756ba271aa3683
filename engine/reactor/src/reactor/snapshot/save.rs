//! Serializes a core's part of a snapshot, one slice per tick, and starts snapshots that are due.
//!
//! ```text
//!   first core: a save point is reached -> loan of all shards -> begin
//!   each core:  serializes a few items per tick -> sink -> file
//!   shutdown:   quiescing loan -> begin, and stop serving clients -> saved: exit; failed: resume
//! ```
//!
//! Invariants
//! - Serialized data that is not yet written is bounded. The scan leaves half of the account to the old values of
//!   changed keys. Beyond that writes wait, and the snapshot fails if it makes no progress meanwhile.
//! - Writes wait only for data that the writer can take, never for unused buffers.
//! - A snapshot fails if the SSD hangs, since other snapshots, full syncs and a shutdown wait for it.
//! - No write is acknowledged after the final snapshot has started, unless that snapshot fails.

use cache::rdb::Piece;
use cache::{Account, Cache, Progress};

use crate::reactor::cores::loans::{Loans, Purpose};

/// Items serialized per tick, which takes a few tens of microseconds.
const ITEMS_PER_TICK: usize = 64;
/// The scan pauses while this many bytes are unwritten, or fewer if the account is small.
pub const BACKLOG_BYTES: usize = 4 << 20;
/// How long writes wait for a snapshot that makes no progress, in microseconds.
const WRITER_TIMEOUT_US: u64 = 5_000_000;
/// Serialized data is passed to the sink in batches of this size.
const PIECES_BYTES: usize = 64 * 1024;
/// How long a snapshot waits for one SSD operation. Linux times out NVMe and SCSI commands after the same time.
const SSD_TIMEOUT_US: u64 = 30_000_000;

/// Receives a core's serialized part of a snapshot.
pub trait SnapshotSink: Send {
    /// Accepts whole serialized items of snapshot `number`. The snapshot is complete once every core has called this
    /// with `is_last`.
    fn put(&mut self, number: u64, pieces: Vec<Piece>, is_last: bool);

    /// Bytes from all cores that have not been written yet.
    fn backlog_bytes(&self) -> usize;

    /// The memory that they take, without the values that they share with the store.
    fn held_bytes(&self) -> usize {
        0
    }

    /// Gives back one of this core's buffers whose content has been written. Freeing it on the writer's thread would
    /// contend for the core's heap.
    fn take_written(&mut self) -> Option<Vec<u8>>;

    /// Aborts snapshot `number` for the reason `why`.
    fn give_up(&mut self, number: u64, why: &str);
}

/// A core's state for saving snapshots.
pub struct Saver {
    /// Items serialized per tick.
    pub items_per_tick: usize,
    /// How long a snapshot waits for one SSD operation, in microseconds.
    pub ssd_timeout_us: u64,
    /// The last slice was held back by the writer's backlog or the rate limit.
    pub is_throttled: bool,
    stall: Stall,
    /// The snapshot's number and the bytes written when either last changed, and that time in microseconds.
    progress: ([u64; 2], u64),
    /// `None` if this server cannot save snapshots.
    pub sink: Option<Box<dyn SnapshotSink>>,
    /// A loan has been requested to start a snapshot.
    is_requested: bool,
    /// The next snapshot is the final one: the server exits once it is saved.
    is_final: bool,
}

/// How long a snapshot has waited for the SSD since it last advanced.
#[derive(Default)]
struct Stall {
    number: u64,
    recorded_us: u64,
    waited_us: u64,
}

impl Stall {
    /// Returns that time in microseconds. Throttling neither adds to it nor resets it.
    fn record(&mut self, number: u64, progress: Progress, now_us: u64) -> u64 {
        let waited_us = match progress {
            _ if number != self.number => 0,
            Progress::Waiting => self.waited_us + now_us.saturating_sub(self.recorded_us),
            Progress::Throttled => self.waited_us,
            Progress::Ready | Progress::Advanced | Progress::Done => 0,
        };
        *self = Stall { number, recorded_us: now_us, waited_us };
        waited_us
    }
}

impl Default for Saver {
    fn default() -> Saver {
        Saver {
            items_per_tick: ITEMS_PER_TICK,
            ssd_timeout_us: SSD_TIMEOUT_US,
            is_throttled: false,
            stall: Stall::default(),
            progress: ([0; 2], 0),
            sink: None,
            is_requested: false,
            is_final: false,
        }
    }
}

impl Saver {
    /// Serializes the next items of the current snapshot, if there is one. Returns true if more work is ready.
    #[cold]
    pub fn advance(&mut self, cache: &mut Cache, now_us: u64, do_writes_wait: bool) -> bool {
        self.is_throttled = false;
        let (Some(number), Some(sink)) = (cache.shards.snapshot(), &mut self.sink) else { return false };
        if cache.saves.current() != Some(number) {
            // Another core or thread has aborted the snapshot.
            cache.shards.end_snapshot();
            return false;
        }
        while let Some(buffer) = sink.take_written() {
            cache.shards.observers.reuse_piece(buffer);
        }
        if do_writes_wait {
            cache.shards.observers.shrink_snapshot();
        }
        let backlog_bytes = sink.backlog_bytes();
        let written = [number, cache.saves.written_bytes()];
        if written != self.progress.0 || backlog_bytes == 0 {
            self.progress = (written, now_us);
        }
        if do_writes_wait && now_us - self.progress.1 > WRITER_TIMEOUT_US {
            let seconds = WRITER_TIMEOUT_US / 1_000_000;
            sink.give_up(
                number,
                &format!("its disk or replica has taken nothing for {seconds} s, and writes were waiting"),
            );
            cache.shards.end_snapshot();
            return false;
        }
        let half_bytes = cache.accounts.bounds[Account::Snapshot] / 2;
        let may_scan = backlog_bytes < BACKLOG_BYTES && (backlog_bytes.max(sink.held_bytes()) as u64) < half_bytes;
        let progress = match may_scan && cache.shards.advance_snapshot(self.items_per_tick) {
            true => cache.dataset.shards.advance_snapshot_of_ssd(cache.saves.is_last()),
            false if may_scan => Progress::Ready,
            false => Progress::Throttled,
        };
        if self.stall.record(number, progress, cache.ssd_time_us()) > self.ssd_timeout_us {
            let seconds = self.ssd_timeout_us / 1_000_000;
            sink.give_up(number, &format!("the SSD tier has not answered for {seconds} s; check its disk"));
            cache.shards.end_snapshot();
            return false;
        }
        if cache.shards.has_backup_failed() {
            sink.give_up(number, "the SSD tier had an I/O error; check its disk");
            cache.shards.end_snapshot();
            return false;
        }
        self.is_throttled = progress == Progress::Throttled;
        let is_complete = progress == Progress::Done;
        if is_complete || cache.shards.observers.snapshot_pending_bytes() >= PIECES_BYTES {
            sink.put(number, cache.shards.observers.take_snapshot(), is_complete);
        }
        if is_complete {
            cache.shards.end_snapshot();
        }
        progress == Progress::Ready
    }

    /// The memory of the serialized data of all cores that is not yet written.
    pub fn held_bytes(&self) -> usize {
        self.sink.as_ref().map_or(0, |sink| sink.held_bytes())
    }

    /// Frees buffers that came back after a snapshot, and retries a postponed final snapshot. Call with each sweep.
    pub fn maintain(&mut self, cache: &Cache, loans: &mut Loans) {
        if cache.shards.snapshot().is_none()
            && let Some(sink) = &mut self.sink
        {
            while sink.take_written().is_some() {}
        }
        if self.is_final && !self.is_requested {
            self.request(cache, loans);
        }
    }

    /// Requests a snapshot if a save point has been reached or a command has asked for one.
    pub fn request_if_due(&mut self, cache: &Cache, loans: &mut Loans) {
        if self.sink.is_some() && !self.is_requested && cache.is_save_due() {
            self.request(cache, loans);
        }
    }

    /// Requests the final snapshot of a shutdown. Only the first core calls this.
    pub fn request_final(&mut self, cache: &Cache, loans: &mut Loans) {
        if !std::mem::replace(&mut self.is_final, true) {
            self.request(cache, loans);
        }
    }

    /// Withdraws the request for the final snapshot. False if that has already started.
    pub fn withdraw_final(&mut self) -> bool {
        self.is_requested &= !self.is_final;
        std::mem::take(&mut self.is_final)
    }

    fn request(&mut self, cache: &Cache, loans: &mut Loans) {
        self.is_requested = true;
        loans.request_all(Purpose::Save, cache, self.is_final);
    }

    /// Starts the requested snapshot, and returns true if it is the final one. Needs all shards. If a script is still
    /// using them, the snapshot is requested again later.
    pub(in crate::reactor) fn begin(&mut self, cache: &mut Cache, is_quiesced: bool) -> bool {
        // The final snapshot needs a quiescing loan. This loan may instead be for a save point that was reached before
        // the shutdown began.
        if self.is_final != is_quiesced || !std::mem::take(&mut self.is_requested) || cache.has_busy_data() {
            return false;
        }
        if self.is_final {
            cache.begin_last_save();
        } else {
            cache.begin_due_save();
        }
        std::mem::take(&mut self.is_final)
    }
}
