//! The submission and completion queues shared with the kernel, and the `io_uring_enter` call.
//!
//! Invariants
//! - `split` is called once and its parts are kept: the `Submitter` holds the registered descriptor, and the queues
//!   hold the local head and tail. They borrow exclusively from the boxed ring and are dropped before it.
//! - Every `io_uring_enter` carries GETEVENTS: with DEFER_TASKRUN nothing completes otherwise.
//! - `overdue` is empty unless the submission queue is full, so submissions reach the kernel in the order of `push`.
//! - The queues stay on the thread that made them (SINGLE_ISSUER); raw pointers make the type neither `Send` nor
//!   `Sync`.

use std::collections::VecDeque;
use std::io;
use std::mem::ManuallyDrop;
use std::os::fd::{AsRawFd, RawFd};
use std::ptr::NonNull;
use std::time::Duration;

use io_uring::squeue::Entry;
use io_uring::types::{SubmitArgs, Timespec};
use io_uring::{CompletionQueue, CompletionStatus, EnterFlags, IoUring, SubmissionQueue, Submitter, cqueue};

use crate::op::{Outcome, Prepared};
use crate::ring::Wait;

/// Maximum sleep. Longer ones could overflow the kernel's timespec; the caller simply sleeps again.
const WAIT_MAX: Duration = Duration::from_secs(3600);

/// The two queues.
pub(crate) struct Queues {
    submitter: ManuallyDrop<Submitter<'static>>,
    submissions: ManuallyDrop<SubmissionQueue<'static>>,
    completions: ManuallyDrop<CompletionQueue<'static>>,
    arrived: CompletionStatus,
    /// Submissions that wait because the queue stayed full even after a submit. There are at most three per token slot,
    /// plus one wake per target ring between two `enter` calls.
    overdue: VecDeque<Entry>,
    flags: EnterFlags,
    /// The kernel can wait for several completions and settle for one after a minimum wait.
    has_min_wait: bool,
    /// The number of submissions since the last `enter` that usually complete immediately (sends). `Wait::Coalesce`
    /// waits for this many extra completions.
    prompt: u32,
    enter_count: u64,
    ring: NonNull<IoUring>,
    descriptor: RawFd,
}

impl Queues {
    /// Takes ownership of `ring` and splits it into its submitter and queues.
    pub(crate) fn new(ring: IoUring) -> Queues {
        let mut flags = EnterFlags::GETEVENTS;
        if ring.params().is_feature_no_iowait() {
            flags |= EnterFlags::NO_IOWAIT;
        }
        let has_min_wait = ring.params().is_feature_min_timeout();
        let descriptor = ring.as_raw_fd();
        let ring = NonNull::from(Box::leak(Box::new(ring)));
        // SAFETY: the box was just leaked, so the reference is unique and lives until `drop` reclaims the box, after
        // the parts that borrow from it. `ring` is not dereferenced until then.
        let (submitter, submissions, completions) = unsafe { &mut *ring.as_ptr() }.split();
        // SAFETY: the status points into the same queue, and `Queues` holds both.
        let arrived = unsafe { completions.status() };
        Queues {
            submitter: ManuallyDrop::new(submitter),
            submissions: ManuallyDrop::new(submissions),
            completions: ManuallyDrop::new(completions),
            arrived,
            overdue: VecDeque::new(),
            flags,
            has_min_wait,
            prompt: 0,
            enter_count: 0,
            ring,
            descriptor,
        }
    }

    /// Registers the ring's descriptor, which saves a lookup per `io_uring_enter`. Returns false if unsupported.
    pub(crate) fn register_descriptor(&mut self) -> bool {
        self.submitter.register_ring_fd().is_ok()
    }

    /// The submitter, for registering resources.
    pub(crate) fn submitter(&self) -> &Submitter<'static> {
        &self.submitter
    }

    /// The ring's descriptor, which is valid on every thread.
    pub(crate) fn descriptor(&self) -> RawFd {
        self.descriptor
    }

    /// Calls of `io_uring_enter` so far.
    pub(crate) fn enter_count(&self) -> u64 {
        self.enter_count
    }

    /// Queues a submission. If the queue is full, returns it; the caller must then pass it to `push_to_full`.
    #[inline]
    pub(crate) fn push(&mut self, prepared: Prepared) -> Result<(), Prepared> {
        // SAFETY: `Prepared` is the proof that the entry's addresses hold until the operation's last completion.
        unsafe { self.submissions.push(prepared.entry()) }.map_err(|_full| prepared)
    }

    /// Records that the next submission usually completes within the `enter` that submits it.
    #[inline]
    pub(crate) fn expect_prompt(&mut self) {
        self.prompt += 1;
    }

    /// Submits the full queue to make room for one more.
    pub(crate) fn push_to_full(&mut self, prepared: Prepared) {
        if self.overdue.is_empty() {
            self.submissions.sync();
            // An error is not lost: the entries stay queued, and the next `enter` fails again and reports it.
            let _reported_by_enter = self.call(0, None);
            self.submissions.sync();
            // SAFETY: as in `push`.
            if unsafe { self.submissions.push(prepared.entry()) }.is_ok() {
                return;
            }
        }
        self.overdue.push_back(prepared.entry().clone());
    }

    /// True if completions are pending, or deferred work that an `enter` will complete.
    #[inline]
    pub(crate) fn is_ready(&self) -> bool {
        !self.arrived.is_empty() || self.has_kernel_work()
    }

    /// Submits, runs the kernel's deferred work, and sleeps if `wait` allows and no completion is there.
    #[inline]
    pub(crate) fn enter(&mut self, wait: Wait) -> io::Result<()> {
        self.submissions.sync();
        if self.submissions.is_empty() && !self.has_kernel_work() {
            let nothing_to_wait_for = wait == Wait::No || !self.arrived.is_empty();
            if nothing_to_wait_for {
                return Ok(());
            }
        }
        let entered = match wait {
            Wait::AtMost(limit) if self.overdue.is_empty() => {
                let limit = Timespec::from(limit.min(WAIT_MAX));
                self.call(1, Some(&SubmitArgs::new().timespec(&limit)))
            }
            Wait::Coalesce { least, within, limit } if self.overdue.is_empty() => {
                let limit = Timespec::from(limit.min(WAIT_MAX));
                let args = SubmitArgs::new().timespec(&limit);
                if self.has_min_wait && self.arrived.is_empty() {
                    let within_us = u32::try_from(within.as_micros()).unwrap_or(u32::MAX);
                    self.call(least + self.prompt, Some(&args.min_wait_usec(within_us)))
                } else {
                    self.call(1, Some(&args))
                }
            }
            Wait::AtMost(_) | Wait::Coalesce { .. } | Wait::No => self.call(0, None),
        };
        self.prompt = 0;
        self.refill();
        entered
    }

    /// The next completion in the order of arrival. `begin_reap` comes before the first, `end_reap` after the last.
    #[inline]
    pub(crate) fn pop(&mut self) -> Option<(u64, Outcome)> {
        let completion = self.completions.next()?;
        let flags = completion.flags();
        let outcome =
            Outcome { result: completion.result(), more: cqueue::more(flags), buffer: cqueue::buffer_select(flags) };
        Some((completion.user_data(), outcome))
    }

    /// Loads the completion queue's tail.
    #[inline]
    pub(crate) fn begin_reap(&mut self) {
        self.completions.sync();
    }

    /// Releases the consumed completion entries to the kernel.
    #[inline]
    pub(crate) fn end_reap(&mut self) {
        self.completions.sync();
    }

    /// True if the kernel needs an `enter`: to run deferred work (TASKRUN), or to deliver completions that overflowed
    /// the queue (CQ_OVERFLOW).
    #[inline]
    fn has_kernel_work(&self) -> bool {
        self.submissions.taskrun() || self.submissions.cq_overflow()
    }

    /// Moves overdue submissions to the queue.
    #[inline]
    fn refill(&mut self) {
        if self.overdue.is_empty() {
            return;
        }
        self.submissions.sync();
        while let Some(entry) = self.overdue.front() {
            // SAFETY: `push_to_full` cloned the entry from a `Prepared`; its addresses hold until its last completion,
            // which cannot be before its submission.
            if unsafe { self.submissions.push(entry) }.is_err() {
                return;
            }
            self.overdue.pop_front();
        }
    }

    /// Replaces the ring's descriptor with another file, so that every later call fails.
    #[cfg(test)]
    pub(crate) fn break_descriptor(&mut self) {
        self.submitter.unregister_ring_fd().unwrap();
        let null = std::fs::File::open("/dev/null").unwrap();
        // SAFETY: dup2(2) touches no memory of ours; both descriptors are open.
        assert_eq!(unsafe { libc::dup2(null.as_raw_fd(), self.descriptor) }, self.descriptor);
    }

    #[inline]
    fn call(&mut self, completions_min: u32, wait: Option<&SubmitArgs<'_, '_>>) -> io::Result<()> {
        self.enter_count += 1;
        let mut flags = self.flags;
        if wait.is_some() {
            flags |= EnterFlags::EXT_ARG;
        }
        let count = self.submissions.len() as u32;
        // SAFETY: `count` entries are published. With EXT_ARG the argument is the structure that the flag announces,
        // alive during the call; without it the kernel reads a null signal mask, which means none.
        let entered = unsafe { self.submitter.enter(count, completions_min, flags.bits(), wait) };
        match entered {
            // Entries that the kernel did not take stay queued, and the next call submits them.
            Ok(_taken) => Ok(()),
            Err(error) if is_transient(&error) => Ok(()),
            Err(error) => Err(error),
        }
    }
}

/// ETIME: the wait timed out. EINTR: a signal arrived. EBUSY: completions must be reaped first. EAGAIN: the kernel was
/// short of memory. The caller's next iteration resolves each of them.
fn is_transient(error: &io::Error) -> bool {
    matches!(error.raw_os_error(), Some(libc::ETIME | libc::EINTR | libc::EBUSY | libc::EAGAIN))
}

impl Drop for Queues {
    fn drop(&mut self) {
        // A registered descriptor would keep the ring alive until the thread ends. This fails only if none is
        // registered.
        let _none_registered = self.submitter.unregister_ring_fd();
        // SAFETY: each part is dropped once, here, and not used afterwards; the ring they borrow from still lives.
        unsafe {
            ManuallyDrop::drop(&mut self.completions);
            ManuallyDrop::drop(&mut self.submissions);
            ManuallyDrop::drop(&mut self.submitter);
        }
        // SAFETY: the pointer comes from `Box::leak` in `new`, and the parts that borrowed from it are gone. `arrived`
        // keeps pointers without following them any more.
        drop(unsafe { Box::from_raw(self.ring.as_ptr()) });
    }
}

#[cfg(test)]
mod tests {
    use io_uring::opcode;

    use super::*;

    fn nop(user_data: u64) -> Prepared {
        // SAFETY: a no-op carries no address.
        unsafe { Prepared::raw(opcode::Nop::new().build().user_data(user_data)) }
    }

    #[test]
    #[ignore = "needs io_uring"]
    fn submissions_that_the_kernel_refused_go_out_later_in_order() {
        let mut builder = IoUring::builder();
        builder.setup_single_issuer().setup_defer_taskrun().setup_taskrun_flag().setup_cqsize(512);
        let ring = builder.build(8).unwrap();
        let mut queues = Queues::new(ring);
        for number in 0..8 {
            assert!(queues.push(nop(number)).is_ok());
        }
        for number in 8..100 {
            // As if `push_to_full` had found the queue full even after its call.
            let Err(refused) = queues.push(nop(number)) else { panic!("the queue is full") };
            queues.overdue.push_back(refused.entry().clone());
        }
        let mut done = Vec::new();
        while done.len() < 100 {
            // An hour: with submissions overdue the ring must not sleep.
            queues.enter(Wait::AtMost(Duration::from_secs(3600))).unwrap();
            queues.begin_reap();
            done.extend(std::iter::from_fn(|| queues.pop()).map(|(user_data, _outcome)| user_data));
            queues.end_reap();
        }
        assert_eq!(done, (0..100).collect::<Vec<u64>>());
        assert!(queues.overdue.is_empty());
    }

    #[test]
    fn only_transient_errors_are_ignored() {
        for errno in [libc::ETIME, libc::EINTR, libc::EBUSY, libc::EAGAIN] {
            assert!(is_transient(&io::Error::from_raw_os_error(errno)));
        }
        for errno in [libc::EBADF, libc::EINVAL, libc::EEXIST, libc::EFAULT, libc::EBADR] {
            assert!(!is_transient(&io::Error::from_raw_os_error(errno)));
        }
    }
}
