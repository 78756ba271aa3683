//! The I/O queue of a core's SSD tiers.
//!
//! ```text
//! tiers --DiskOp--> queued --up to the read depth--> ring --completion--> tiers --Arrival--> waiting requests
//!                     | timeout                       | timeout
//!                     +------- the waiting requests are answered as misses -------+
//! ```
//!
//! Invariants
//! - Reads have priority. Writes are short, few are in flight, and they pause while reads are slow.
//! - Concurrent reads of the same offset share one operation.
//! - No request waits for the SSD forever.
//! - Reads are timed by `Cache::ssd_time_us`, so a busy core does not make its SSD look slow.

use std::collections::VecDeque;
use std::io;

use bytes::{Buf, Bytes, BytesMut};
use cache::{Cache, DiskCounters};
use hashbrown::HashMap;
use l2::{BLOCK_BYTES, DiskOp, PIECE_BYTES, PieceWrite, ReadId, WriteId};
use uring::{Errno, FileHandle, Op, Ring, Token};

use crate::pace::read_queue::{LoadShedder, QueueLimit};

/// Writes in flight per core.
const WRITES_MAX: usize = 4;
/// The size of pooled read buffers: an item of up to 4 KiB spans at most two blocks.
const KEPT_BUFFER_BYTES: usize = 2 * BLOCK_BYTES;
/// The size of the longer reads in flight per core, whose buffers no account holds.
const UNPOOLED_BYTES_MAX: usize = 2 << 20;
/// Writes pause while reads take this many times their undisturbed latency, for at most `PAUSE_US_MAX`.
const SLOW_FACTOR: u64 = 2;
const PAUSE_US_MAX: u64 = 2_000;
/// Write buffers are flushed at this interval even if they are not full, which bounds what a killed process loses.
const FLUSH_EVERY_US: u64 = 1_000_000;
/// The latest read has a weight of 1 / `MEAN_DIVISOR` in the mean latency.
const MEAN_DIVISOR: u64 = 16;

/// The name of a shard's SSD file, without its directory.
pub fn ssd_file_name(shard: usize) -> String {
    format!("shard-{shard:03}.l2")
}

/// The limits on concurrent SSD reads and on how long they may take.
#[derive(Clone, Copy, Debug, Default)]
pub struct DiskLimits {
    /// How long a read may be queued.
    pub queue: QueueLimit,
    /// How long a read may be in flight, in microseconds.
    pub read_us_max: u64,
    /// Reads in flight per core.
    pub reads_max: usize,
}

/// A read that has not been submitted.
#[derive(Debug)]
struct QueuedRead {
    shard: usize,
    read: ReadId,
    at: u64,
    bytes: usize,
    since_us: u64,
}

/// A submitted read.
#[derive(Debug)]
pub(super) struct Read {
    pub shard: usize,
    at: u64,
    pub bytes: usize,
    begun_us: u64,
    /// The tier's read requests that share this operation, each with the length that it needs.
    pub readers: Vec<(ReadId, usize)>,
    has_timed_out: bool,
}

/// A submitted operation.
#[derive(Debug)]
enum InFlight {
    Read(Read),
    Write { shard: usize, write: WriteId, bytes: usize },
}

/// The SSD files, and a core's queued and in-flight operations on them.
#[derive(Debug, Default)]
pub struct Disk {
    /// The files, indexed by shard. Shards move between cores, so every core has all files.
    files: Vec<FileHandle>,
    limits: DiskLimits,
    shedder: LoadShedder,
    flushed_us: u64,
    /// The submitted operations, indexed by `Token::slot`.
    in_flight: Vec<Option<InFlight>>,
    free: Vec<u32>,
    /// Maps a shard and file offset to the `in_flight` index of the read there.
    reads_by_offset: HashMap<(usize, u64), u32>,
    reads: VecDeque<QueuedRead>,
    writes: VecDeque<(usize, PieceWrite)>,
    reading: usize,
    /// The size of the reads in flight that are too long for a pooled buffer, and have not timed out.
    unpooled_bytes: usize,
    /// Reads that have timed out and are still in flight.
    hung: usize,
    writing: usize,
    buffers: Vec<BytesMut>,
    /// The lowest recent mean read latency. It estimates the latency of reads that writes do not slow down.
    baseline_us: u64,
    paused_since_us: Option<u64>,
    /// Counters for INFO.
    pub stats: DiskCounters,
}

impl Disk {
    /// Creates the queue for `files`, which are indexed by shard.
    pub fn new(files: Vec<FileHandle>, limits: DiskLimits) -> Disk {
        Disk { files, limits, shedder: LoadShedder::new(limits.queue), ..Disk::default() }
    }

    /// Registers the files with the ring, and allocates the read buffers.
    pub fn prepare(&mut self, ring: &mut impl Ring) {
        if !self.files.is_empty() {
            self.buffers = ring.prepare_reads(&self.files, self.limits.reads_max, KEPT_BUFFER_BYTES);
        }
    }

    /// True if nothing is queued or in flight.
    pub fn is_idle(&self) -> bool {
        self.reading == 0 && self.writing == 0 && self.reads.is_empty() && self.writes.is_empty()
    }

    /// True while reads arrive faster than the SSD serves them.
    pub(super) fn is_overloaded(&self) -> bool {
        self.shedder.is_overloaded()
    }

    /// Queues an operation of a shard's tier.
    pub(super) fn enqueue(&mut self, shard: usize, op: DiskOp, since_us: u64) {
        match op {
            DiskOp::Read { id, at, bytes } => self.reads.push_back(QueuedRead { shard, read: id, at, bytes, since_us }),
            DiskOp::Write(write) => self.writes.push_back((shard, write)),
        }
    }

    /// Submits queued operations, up to the limits on operations in flight. Returns true if it added any to the ring.
    pub(super) fn submit(&mut self, ring: &mut impl Ring, now_us: u64) -> bool {
        let mut has_pushed = false;
        while self.may_read()
            && let Some(QueuedRead { shard, read, at, bytes, .. }) = self.reads.pop_front()
        {
            let slot = self.reads_by_offset.get(&(shard, at));
            if let Some(InFlight::Read(shared)) = slot.and_then(|slot| self.in_flight[*slot as usize].as_mut())
                && shared.bytes >= bytes
            {
                shared.readers.push((read, bytes));
                self.stats.shared_reads += 1;
                continue;
            }
            let (into, readers) = (self.buffer(bytes), vec![(read, bytes)]);
            let read = Read { shard, at, bytes, begun_us: now_us, readers, has_timed_out: false };
            let token = self.begin(InFlight::Read(read));
            self.reads_by_offset.insert((shard, at), token.slot);
            self.reading += 1;
            self.unpooled_bytes += unpooled(bytes);
            self.shedder.on_submitted();
            self.stats.reads += 1;
            self.stats.read_bytes += bytes as u64;
            ring.push(token, Op::Read { file: self.files[shard], at, bytes, into });
            has_pushed = true;
        }
        if self.reads.is_empty() {
            self.shedder.on_drained();
        }
        while self.writing < WRITES_MAX && !self.writes.is_empty() && self.may_write(now_us) {
            let Some((shard, write)) = self.writes.pop_front() else { break };
            let (id, at, bytes) = (write.id(), write.at(), write.bytes().len());
            let token = self.begin(InFlight::Write { shard, write: id, bytes });
            self.writing += 1;
            self.stats.writes += 1;
            ring.push(token, Op::Write { file: self.files[shard], at, bytes: Bytes::from_owner(write) });
            has_pushed = true;
        }
        has_pushed
    }

    /// Removes and returns the oldest queued read if it has waited too long.
    pub(super) fn shed_read(&mut self, now_us: u64) -> Option<(usize, ReadId)> {
        let oldest = self.reads.front().filter(|_| !self.may_read())?;
        if !self.shedder.should_shed(now_us.saturating_sub(oldest.since_us), self.hung >= self.reading) {
            return None;
        }
        self.stats.late_reads += 1;
        self.reads.pop_front().map(|read| (read.shard, read.read))
    }

    /// Marks the reads that have been in flight too long as hung, and returns their readers.
    pub(super) fn time_out_reads(&mut self, now_us: u64) -> Vec<(usize, ReadId)> {
        let mut timed_out = Vec::new();
        for operation in self.in_flight.iter_mut().flatten() {
            if let InFlight::Read(read) = operation
                && !read.has_timed_out
                && now_us.saturating_sub(read.begun_us) > self.limits.read_us_max
            {
                read.has_timed_out = true;
                self.hung += 1;
                self.unpooled_bytes -= unpooled(read.bytes);
                // Keep later reads of this offset from joining the hung one.
                self.reads_by_offset.remove(&(read.shard, read.at));
                timed_out.extend(read.readers.iter().map(|(id, _)| (read.shard, *id)));
            }
        }
        self.stats.hung_reads += timed_out.len() as u64;
        timed_out
    }

    /// Records a read's completion, and returns the read.
    pub(super) fn on_read(&mut self, token: Token, now_us: u64) -> Option<Read> {
        let InFlight::Read(read) = self.end(token)? else { return None };
        self.reading -= 1;
        match read.has_timed_out {
            true => self.hung -= 1,
            false => self.unpooled_bytes -= unpooled(read.bytes),
        }
        if self.reads_by_offset.get(&(read.shard, read.at)) == Some(&token.slot) {
            self.reads_by_offset.remove(&(read.shard, read.at));
        }
        let (mean_us, took_us) = (&mut self.stats.read_us, now_us.saturating_sub(read.begun_us));
        *mean_us = if *mean_us == 0 { took_us } else { *mean_us - *mean_us / MEAN_DIVISOR + took_us / MEAN_DIVISOR };
        // The baseline creeps up, so that it adapts to an SSD that has become slower.
        self.baseline_us = if self.baseline_us == 0 { *mean_us } else { (self.baseline_us + 1).min(*mean_us) };
        Some(read)
    }

    /// Passes a write's completion to its tier.
    #[inline(never)]
    pub(in crate::reactor) fn on_written(&mut self, cache: &mut Cache, token: Token, result: Result<usize, Errno>) {
        let Some(InFlight::Write { shard, write, bytes }) = self.end(token) else { return };
        self.writing -= 1;
        let is_whole = result == Ok(bytes);
        let may_disable = !is_whole && !cache.shards.is_tier_off(shard);
        cache.shards.write_done(shard, write, is_whole);
        if may_disable {
            log_if_disabled(cache, shard, result);
        }
    }

    /// True once per `FLUSH_EVERY_US`.
    pub(super) fn take_flush_due(&mut self, now_us: u64) -> bool {
        let is_due = now_us - self.flushed_us >= FLUSH_EVERY_US;
        if is_due {
            self.flushed_us = now_us;
        }
        is_due
    }

    /// Keeps a read buffer for reuse.
    pub(super) fn recycle(&mut self, mut buffer: BytesMut) {
        buffer.clear();
        if buffer.capacity() <= KEPT_BUFFER_BYTES + BLOCK_BYTES && self.buffers.len() < self.limits.reads_max {
            self.buffers.push(buffer);
        }
    }

    /// Returns an empty, block-aligned buffer with room for `bytes`.
    fn buffer(&mut self, bytes: usize) -> BytesMut {
        if bytes <= KEPT_BUFFER_BYTES
            && let Some(buffer) = self.buffers.pop()
        {
            return buffer;
        }
        // Unlike a zeroed allocation, this one can reuse a spare block of the heap. All chunks get the same size for
        // that.
        let bytes_min = if bytes > PIECE_BYTES / 4 * 3 { PIECE_BYTES - BLOCK_BYTES } else { KEPT_BUFFER_BYTES };
        let mut buffer = BytesMut::with_capacity(bytes.max(bytes_min) + BLOCK_BYTES);
        buffer.resize(buffer.as_ptr().align_offset(BLOCK_BYTES), 0);
        buffer.advance(buffer.len());
        buffer
    }

    fn begin(&mut self, operation: InFlight) -> Token {
        let slot = self.free.pop().unwrap_or_else(|| {
            self.in_flight.push(None);
            self.in_flight.len() as u32 - 1
        });
        self.in_flight[slot as usize] = Some(operation);
        Token { slot, generation: 0 }
    }

    fn end(&mut self, token: Token) -> Option<InFlight> {
        let operation = self.in_flight.get_mut(token.slot as usize)?.take()?;
        self.free.push(token.slot);
        Some(operation)
    }

    /// True if another read may be in flight.
    fn may_read(&self) -> bool {
        self.reading < self.limits.reads_max && self.unpooled_bytes < UNPOOLED_BYTES_MAX
    }

    /// True unless writes are paused because reads are slow.
    fn may_write(&mut self, now_us: u64) -> bool {
        let is_slow = self.reading > 0 && self.stats.read_us > SLOW_FACTOR * self.baseline_us;
        let is_paused = is_slow && now_us.saturating_sub(*self.paused_since_us.get_or_insert(now_us)) < PAUSE_US_MAX;
        if !is_paused {
            self.paused_since_us = None;
        }
        !is_paused
    }
}

/// The length of a read that needs a buffer of its own, or else 0.
fn unpooled(bytes: usize) -> usize {
    if bytes > KEPT_BUFFER_BYTES { bytes } else { 0 }
}

/// Logs a warning if the failure `last` has made a shard's tier stop using the SSD.
#[cold]
pub(super) fn log_if_disabled(cache: &Cache, shard: usize, last: Result<usize, Errno>) {
    if cache.shards.is_tier_off(shard) {
        let why =
            last.map_or_else(|error| io::Error::from_raw_os_error(error.0).to_string(), |_| "short transfer".into());
        tracing::warn!(
            "SSD tier: {} has failed too often, most recently with: {why}; its keys are served from memory only, and \
             the file is reset at the next start",
            ssd_file_name(shard)
        );
    }
}
