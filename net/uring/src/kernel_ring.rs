//! The `Ring` implementation on io_uring.
//!
//! Invariants
//! - Created and used on a single thread.
//! - One `io_uring_enter` per `enter`, and none if there is nothing to submit, nothing to run and nothing to wait for.
//! - No allocation per operation once the tables have grown to the caller's size.
//! - Dropping it cancels all operations and waits for the kernel to release their buffers. Buffers that are not
//!   released in time are leaked, never freed.

use std::io;
use std::mem::ManuallyDrop;
use std::net::SocketAddr;
use std::os::fd::OwnedFd;
use std::time::Duration;

use bytes::BytesMut;
use io_uring::IoUring;
use io_uring::types::Napi;

use crate::buffers::Buffers;
use crate::bulk::Bulk;
use crate::features::{Features, kernel_release};
use crate::file_memory::FileMemory;
use crate::in_flight::InFlight;
use crate::op::{self, Interpretation, Prepared};
use crate::queues::Queues;
use crate::ring::{Chunk, Completion, Event, FileHandle, Op, Peer, Ring, RingHandle, RingUsage, Socket, Token, Wait};
use crate::setup::{Setup, SetupError};
use crate::{socket, user_data};

/// A dropped ring cancels its operations and waits this many rounds of 20 ms (2 s in all) before it gives up and leaks
/// their buffers.
const DRAIN_ROUND_MAX: usize = 100;
const DRAIN_ROUND: Duration = Duration::from_millis(20);

/// An io_uring instance with its buffers and operations in flight.
pub struct KernelRing {
    queues: Queues,
    bulk: Bulk,
    in_flight: ManuallyDrop<InFlight>,
    buffers: ManuallyDrop<Buffers>,
    features: Features,
    woken: u64,
    wake_failures: u64,
}

impl KernelRing {
    /// Creates a ring, which only the calling thread may use.
    ///
    /// # Errors
    /// One line that says what is missing and how to fix it.
    pub fn new(setup: Setup) -> Result<KernelRing, SetupError> {
        setup.check()?;
        let (ring, no_sqarray) = build(&setup)?;
        let params = ring.params();
        let mut features = Features {
            kernel: kernel_release(),
            single_issuer: params.is_setup_single_issuer(),
            defer_taskrun: true,
            no_sqarray,
            registered_descriptor: false,
            no_iowait: params.is_feature_no_iowait(),
            min_wait: params.is_feature_min_timeout(),
            buffer_ring: true,
            unix_end_of_stream: true,
            wakes: false,
            sq_entries: params.sq_entries(),
            cq_entries: params.cq_entries(),
            buffer_count: setup.buffer_count,
            buffer_bytes: setup.buffer_bytes,
        };
        if !params.is_feature_nodrop() || !params.is_feature_ext_arg() || !params.is_feature_submit_stable() {
            return Err(SetupError::KernelTooOld { missing: "lossless completions and timed waits" });
        }
        let mut queues = Queues::new(ring);
        features.registered_descriptor = queues.register_descriptor();
        let buffers = Buffers::new(setup.buffer_count, setup.buffer_bytes)
            .map_err(|error| SetupError::from_io("mapping the receive buffers", "mappings", &error))?;
        buffers
            .register(queues.submitter())
            .map_err(|error| SetupError::from_io("registering the receive buffers", "buffer rings", &error))?;
        let mut in_flight = InFlight::default();
        let version = features.kernel.split(|it: char| !it.is_ascii_digit()).map_while(|it| it.parse::<u32>().ok());
        in_flight.limits_receives = version.take(2).ge([6, 17]);
        Ok(KernelRing {
            queues,
            bulk: Bulk::default(),
            in_flight: ManuallyDrop::new(in_flight),
            buffers: ManuallyDrop::new(buffers),
            features,
            woken: 0,
            wake_failures: 0,
        })
    }

    /// The features that the kernel supports.
    pub fn features(&self) -> &Features {
        &self.features
    }

    /// Lets each sleep first poll the network cards' receive queues for this long.
    ///
    /// # Errors
    /// The kernel is older than 6.9, or was built without busy polling.
    pub fn poll_network_cards(&self, us: u32) -> io::Result<()> {
        self.queues.submitter().register_napi(&mut Napi::new().set_busy_poll_timeout(us))
    }

    /// Calls of `io_uring_enter` so far.
    pub fn enter_count(&self) -> u64 {
        self.queues.enter_count()
    }

    /// Number of operations that have not completed.
    pub fn in_flight(&self) -> usize {
        self.in_flight.count()
    }

    /// Lets `self_test` record the features that it detects.
    pub(crate) fn features_mut(&mut self) -> &mut Features {
        &mut self.features
    }

    #[inline]
    fn submit(&mut self, prepared: Prepared) {
        if let Err(prepared) = self.queues.push(prepared) {
            self.submit_to_full_queue(prepared);
        }
    }

    /// Submits the large operations whose turn it is. Returns how long this `enter` may sleep.
    #[cold]
    fn submit_bulk(&mut self, wait: Wait) -> Wait {
        for _ in 0..self.bulk.due_count() {
            self.bulk.pop().into_iter().for_each(|prepared| self.submit(prepared));
        }
        match wait {
            Wait::AtMost(limit) | Wait::Coalesce { limit, .. } if self.bulk.is_empty() => Wait::AtMost(limit),
            _ => Wait::No,
        }
    }

    /// Submits the full queue to make room for `prepared`. That also runs pending receives, so the kernel is first
    /// given the recycled buffers.
    #[cold]
    fn submit_to_full_queue(&mut self, prepared: Prepared) {
        self.buffers.publish();
        self.queues.push_to_full(prepared);
    }

    /// Resets the number of receive buffers handed to the kernel at a time to its initial value.
    pub(crate) fn narrow_window(&mut self) {
        self.buffers.narrow();
    }

    /// Releases the pages of the receive buffers, unless a receive is in flight and may have filled one.
    pub(crate) fn discard_buffers(&mut self) {
        if self.in_flight() == 0 {
            self.buffers.discard();
        }
    }

    /// Resets the wake counters.
    pub(crate) fn reset_wake_counters(&mut self) {
        (self.woken, self.wake_failures) = (0, 0);
    }

    /// Cancels all operations. Returns false if the kernel did not complete them in time.
    fn drain(&mut self) -> bool {
        let mut dropped = Vec::new();
        while let Some(prepared) = self.bulk.pop() {
            self.submit(prepared);
        }
        for _round in 0..DRAIN_ROUND_MAX {
            if self.in_flight.count() == 0 {
                return true;
            }
            // Cancel again in every round: the kernel cannot find an operation that is between its poll and its next
            // attempt.
            self.submit(Prepared::cancel_all());
            if self.enter(Wait::AtMost(DRAIN_ROUND)).is_err() {
                return false;
            }
            self.reap(&mut dropped, usize::MAX);
            for completion in dropped.drain(..) {
                self.discard(completion);
            }
        }
        false
    }

    fn discard(&mut self, completion: Completion) {
        match completion.event {
            Event::Accepted { result: Ok(socket), .. } => self.close(socket),
            Event::Received { result: Ok(Some(chunk)), .. } => self.recycle(chunk),
            Event::Accepted { result: Err(_), .. }
            | Event::Received { result: Ok(None) | Err(_), .. }
            | Event::Filled { .. }
            | Event::Sent { .. }
            | Event::Read { .. }
            | Event::Written { .. } => {}
        }
    }
}

fn build(setup: &Setup) -> Result<(IoUring, bool), SetupError> {
    let mut builder = IoUring::builder();
    builder
        .dontfork()
        .setup_submit_all()
        .setup_cqsize(setup.cq_entries)
        .setup_clamp()
        .setup_single_issuer()
        .setup_defer_taskrun()
        .setup_coop_taskrun()
        .setup_taskrun_flag();
    let with_array = builder.clone();
    match builder.setup_no_sqarray().build(setup.sq_entries) {
        Ok(ring) => Ok((ring, true)),
        Err(error) if error.raw_os_error() == Some(libc::EINVAL) => match with_array.build(setup.sq_entries) {
            Ok(ring) => Ok((ring, false)),
            Err(error) => Err(SetupError::from_io("making the ring", "DEFER_TASKRUN", &error)),
        },
        Err(error) => Err(SetupError::from_io("making the ring", "DEFER_TASKRUN", &error)),
    }
}

impl Ring for KernelRing {
    #[inline(always)]
    fn push(&mut self, token: Token, op: Op) {
        let is_bulk = Bulk::takes(&op);
        if matches!(op, Op::Send { .. }) && !is_bulk {
            self.queues.expect_prompt();
        }
        while matches!(op, Op::Cancel)
            && let Some(prepared) = self.bulk.take_of(token)
        {
            self.submit(prepared);
        }
        match op::start(&mut self.in_flight, token, op) {
            Some(prepared) if is_bulk => self.bulk.push(token, prepared),
            Some(prepared) => self.submit(prepared),
            None => {}
        }
    }

    #[inline(always)]
    fn enter(&mut self, mut wait: Wait) -> io::Result<()> {
        if !self.bulk.is_empty() {
            wait = self.submit_bulk(wait);
        }
        self.buffers.publish();
        self.queues.enter(wait)
    }

    #[inline]
    fn reap(&mut self, completions: &mut Vec<Completion>, limit: usize) {
        let end = completions.len().saturating_add(limit);
        self.queues.begin_reap();
        while completions.len() < end {
            let Some((user_data, outcome)) = self.queues.pop() else { break };
            let Some((code, token)) = user_data::decode(user_data) else {
                if let Some(buffer) = outcome.buffer {
                    self.buffers.reclaim(buffer);
                }
                continue;
            };
            match op::finish(&mut self.in_flight, &mut self.buffers, token, code, outcome) {
                Interpretation::Event(event) => completions.push(Completion { token, event }),
                Interpretation::Accepted => {
                    let more_count = end - completions.len() - 1;
                    let emit = |event| completions.push(Completion { token, event });
                    if let Some(next) = op::accept::finish(&mut self.in_flight, token, outcome, more_count, emit) {
                        self.submit(next);
                    }
                }
                Interpretation::Woken => self.woken += 1,
                Interpretation::WakeFailed => self.wake_failures += 1,
                Interpretation::Nothing => {}
                Interpretation::Again(prepared) => self.submit(prepared),
            }
        }
        self.queues.end_reap();
    }

    #[inline]
    fn is_ready(&self) -> bool {
        self.queues.is_ready() || !self.bulk.is_empty()
    }

    /// Registers the files and buffers with the kernel to make reads cheaper. If the kernel refuses (for example at
    /// RLIMIT_MEMLOCK), reads still work unregistered.
    fn prepare_reads(&mut self, files: &[FileHandle], count: usize, bytes: usize) -> Vec<BytesMut> {
        let (buffers, memory) = FileMemory::cut(count, bytes);
        let registered = self.in_flight.registered_mut();
        if memory.register(self.queues.submitter()).is_ok() {
            registered.memory = memory;
        }
        // Register each file at the index equal to its descriptor, so that no translation table is needed.
        let last = files.iter().map(|file| file.0).max().unwrap_or(-1);
        let mut table = vec![-1; usize::try_from(last + 1).unwrap_or(0)];
        for file in files {
            table[file.0 as usize] = file.0;
        }
        if !table.is_empty() && self.queues.submitter().register_files(&table).is_ok() {
            registered.files = table;
        }
        buffers
    }

    #[inline]
    fn handle(&self) -> RingHandle {
        RingHandle(self.queues.descriptor())
    }

    #[inline]
    fn usage(&self) -> RingUsage {
        RingUsage {
            enters: self.queues.enter_count(),
            buffers: u64::from(self.features.buffer_count),
            woken: self.woken,
            wake_failures: self.wake_failures,
        }
    }

    #[inline(always)]
    fn chunk(&self, chunk: &Chunk) -> &[u8] {
        self.buffers.bytes(chunk)
    }

    #[inline]
    fn recycle(&mut self, chunk: Chunk) {
        self.buffers.recycle(chunk);
    }

    fn peer(&self, socket: Socket) -> Option<Peer> {
        socket::peer(socket)
    }

    fn local(&self, socket: Socket) -> Option<SocketAddr> {
        socket::local(socket)
    }

    fn idle_ms(socket: Socket) -> Option<u32> {
        socket::idle_ms(socket)
    }

    fn has_hung_up(socket: Socket) -> bool {
        socket::has_hung_up(socket)
    }

    fn queued_bytes(socket: Socket) -> usize {
        socket::queued_bytes(socket)
    }

    fn shutdown(&mut self, socket: Socket) {
        socket::shutdown(socket);
    }

    fn finish_writing(&mut self, socket: Socket) -> bool {
        socket::finish_writing(socket);
        true
    }

    fn close(&mut self, socket: Socket) {
        socket::close(socket);
    }

    fn release(&mut self, socket: Socket) -> Option<OwnedFd> {
        Some(socket::release(socket))
    }
}

impl Drop for KernelRing {
    fn drop(&mut self) {
        let drained = self.drain();
        if !drained || self.buffers.unregister(self.queues.submitter()).is_err() {
            return;
        }
        // SAFETY: dropped once, here. Nothing is in flight and the buffer ring is unregistered, so the kernel holds
        // none of their addresses.
        unsafe {
            ManuallyDrop::drop(&mut self.in_flight);
            ManuallyDrop::drop(&mut self.buffers);
        }
    }
}

#[cfg(test)]
mod tests;
