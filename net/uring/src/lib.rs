//! The I/O layer between a core and the kernel.
//!
//! `ring` defines the interface: operations and completions. `epoll` implements it for hosts that refuse io_uring; the
//! other modules are the io_uring implementation:
//!
//! ```text
//! KernelRing --- op/*        what each operation submits and what its completions mean
//!     |--------- InFlight    pending operations, and the memory that the kernel is using
//!     |--------- Buffers     provided receive buffers
//!     '--------- Queues      the shared queues and io_uring_enter
//! ```
//!
//! # Pitfalls
//! Known ways to misuse io_uring, and how this crate avoids each. Names in backquotes are tests.
//!
//! - Deferred work stalls without GETEVENTS. Every `io_uring_enter` sets it, and the call is skipped only if neither
//!   TASKRUN nor CQ_OVERFLOW is flagged: `arrived_bytes_make_the_ring_ready_and_one_enter_delivers_them`,
//!   `an_idle_enter_makes_no_system_call`
//! - Running out of buffers ends a multishot receive. The caller gets an event, recycles buffers and starts a new
//!   receive: `lack_of_buffers_ends_the_receive_and_a_new_one_delivers_the_rest`,
//!   `one_starved_connection_leaves_the_others_served`
//! - A receive started while all buffers are in use fails at once. It works again once they are recycled:
//!   `a_receive_that_is_armed_while_all_buffers_are_out_works_after_they_are_back`
//! - A multishot operation can end without an error. Every completion carries `more`, and that flag alone decides
//!   whether the operation has ended.
//! - Completions can overflow their queue. It has 8 entries per submission, and the kernel keeps any excess:
//!   `a_burst_beyond_the_submission_queue_is_submitted_in_order`
//! - EINTR, EAGAIN and EBUSY look like failures. They are treated as transient: `a_signal_during_a_wait_is_no_error`,
//!   `only_transient_errors_are_ignored`
//! - The kernel may accept only some of the submissions. The rest stay queued for the next call:
//!   `submissions_that_the_kernel_refused_go_out_later_in_order`
//! - The submission queue can fill up in the middle of a batch. It is then submitted and reused, which is safe because
//!   no operation is linked to another: `a_burst_beyond_the_submission_queue_is_submitted_in_order`
//! - The end of a stream can be lost to a race: `the_end_of_the_stream_is_not_lost_to_a_racing_send`,
//!   `the_end_of_the_stream_follows_the_bytes_whenever_the_receive_is_armed`. `Features::unix_end_of_stream` is false
//!   on kernels where that can still happen.
//! - A descriptor can be reused while operations are in flight. The caller closes only sockets with nothing in flight,
//!   and token generations identify stale completions: `completions_of_former_occupants_touch_no_buffer_in_flight`
//! - io_uring runs a shutdown on a worker thread, so a plain system call is used instead:
//!   `shutdown_ends_a_blocked_send_and_the_receive`
//! - A cancel can miss an operation that is about to run. The cancel is then repeated:
//!   `a_cancel_that_comes_while_the_receive_has_work_is_not_lost`
//! - Sends can overtake each other or stop short. Each token has only one in flight, with MSG_WAITALL:
//!   `a_big_reply_reaches_a_slow_reader_whole_in_steps_of_a_megabyte`
//! - Data of different receives can interleave in incremental buffers, so those are not used.
//! - One client can starve the others. The kernel moves on from a socket after 32 buffers, and `reap` has a limit:
//!   `completions_are_reaped_in_portions`
//! - The kernel may hand operations to worker threads. That does not happen here: sockets are polled, and no operation
//!   asks for a worker.
//! - IO_LINK with CQE_SKIP hangs under DEFER_TASKRUN. No operations are linked.
//! - Locked memory can run out. Only the ring of 16-byte buffer entries must be registered, and the error for ENOMEM
//!   names RLIMIT_MEMLOCK: `each_error_says_in_one_line_how_to_fix_it`. File read buffers work unregistered if
//!   necessary.
//! - A wake can race with the sleep that it should end. A wake is an ordinary completion, and a ring with one pending
//!   does not sleep: `a_wake_that_comes_before_the_sleep_ends_it_at_once`,
//!   `two_rings_wake_each_other_out_of_every_sleep`
//! - Wakes can overflow the completion queue of a busy ring. The kernel keeps those too:
//!   `wakes_beyond_the_completion_queue_are_kept_and_are_no_completions`
//! - A wake can be lost because its ring is gone or the kernel misses it. A reported failure is counted, and is never
//!   fatal: `a_wake_of_a_closed_ring_is_counted_and_harmless`. The caller bounds its sleeps, and `Features::wakes` says
//!   whether wakes work at all.
//! - A forked child could share rings and buffers. MADV_DONTFORK keeps it from inheriting them.
//! - Registered descriptors outlive their ring. They are unregistered on drop: `rings_come_and_go_on_one_thread`
//! - Some kernels return a `user_data` of `u64::MAX`. No operation has that value, so it is ignored:
//!   `foreign_user_data_names_no_operation`. The self-test then reports its completions as missing.

mod buffers;
mod bulk;
mod epoll;
mod features;
mod file_memory;
mod in_flight;
mod kernel_ring;
mod mapping;
mod op;
pub mod proc_files;
mod queues;
mod ring;
pub mod scheduler;
mod self_test;
mod setup;
mod socket;
mod user_data;

pub use epoll::{EpollRing, FileWorker};
pub use features::Features;
pub use kernel_ring::KernelRing;
pub use ring::{
    Chunk, Completion, Errno, Event, FileHandle, Op, Outgoing, Peer, Ring, RingHandle, RingUsage, Socket, Splice,
    Token, Wait,
};
pub use self_test::self_test;
pub use setup::{Setup, SetupError};
pub use socket::{has_hung_up, idle_ms, queued_bytes};
