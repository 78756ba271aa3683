//! The interface between the reactor and its I/O backend.
//!
//! `Ring` uses its own operation and completion types, not submission queue entries, so io_uring, epoll, glommio and
//! the simulator can all implement it.
//!
//! Invariants
//! - A buffer that is handed over with an operation belongs to the ring until the completion hands it back.
//! - At most one `Send` and one of `Recv`/`RecvInto` are in flight per token.
//! - At most one `Read` or `Write` is in flight per token slot. File operations number their slots separately.
//! - A `Chunk` that was reaped is recycled before the next `enter`.
//! - After `close(socket)` no completion for its token arrives: the caller closes only what has nothing in flight.
//! - A wake is a hint: it may be spurious or lost, so every sleep has a timeout.
//!
//! Absent on purpose: protocols, connections, clocks.

use std::io;
use std::net::SocketAddr;
use std::os::fd::OwnedFd;
use std::time::Duration;

use bytes::{Bytes, BytesMut};

use crate::file_memory::FileMemory;

/// Identifies a socket: a file descriptor, or any number in a fake ring.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Socket(pub i32);

/// Identifies a file: a file descriptor, or any number in a fake ring.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct FileHandle(pub i32);

/// Identifies a ring to other cores: its descriptor, or any number in a fake ring. If the handle outlives its ring, a
/// wake fails or reaches the ring that reused the number.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct RingHandle(pub i32);

/// The owner of an operation: a slot in the caller's table and that slot's generation.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Token {
    /// Index in the caller's table.
    pub slot: u32,
    /// Distinguishes successive uses of the slot. Completions return only its low 24 bits.
    pub generation: u32,
}

/// An error number of the operating system, positive.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Errno(pub i32);

impl Errno {
    /// EINTR.
    pub const INTERRUPTED: Errno = Errno(libc::EINTR);
    /// EAGAIN.
    pub const AGAIN: Errno = Errno(libc::EAGAIN);
    /// ENOBUFS: the provided buffers ran out.
    pub const NO_BUFFERS: Errno = Errno(libc::ENOBUFS);
    /// ECANCELED: the operation was ended by `Op::Cancel`.
    pub const CANCELED: Errno = Errno(libc::ECANCELED);
    /// ECONNRESET.
    pub const CONNECTION_RESET: Errno = Errno(libc::ECONNRESET);
    /// EPIPE.
    pub const BROKEN_PIPE: Errno = Errno(libc::EPIPE);
}

/// Output to send: `bytes`, with reference-counted values spliced in.
///
/// The wire order is `bytes[..splices[0].at]`, `splices[0].value`, `bytes[splices[0].at..splices[1].at]`, and so on,
/// then the rest of `bytes`. Splices are ordered by `at`.
#[derive(Debug, Default)]
pub struct Outgoing {
    /// Encoded replies without the spliced values.
    pub bytes: Vec<u8>,
    /// Large values by reference.
    pub splices: Vec<Splice>,
    /// Bytes already sent, counted in wire order.
    pub sent: usize,
}

/// One large value inside an `Outgoing`.
#[derive(Debug, Clone)]
pub struct Splice {
    /// Offset in `Outgoing::bytes` before which the value goes out.
    pub at: usize,
    /// The value.
    pub value: Bytes,
}

impl Outgoing {
    /// Length on the wire, sent part included, in bytes.
    #[inline]
    pub fn len(&self) -> usize {
        self.bytes.len() + self.splices.iter().map(|s| s.value.len()).sum::<usize>()
    }

    /// True if there is nothing to send at all.
    #[inline]
    pub fn is_empty(&self) -> bool {
        self.bytes.is_empty() && self.splices.is_empty()
    }

    /// Clears the content and keeps the allocations.
    #[inline]
    pub fn clear(&mut self) {
        self.bytes.clear();
        self.splices.clear();
        self.sent = 0;
    }
}

/// An operation to start.
#[derive(Debug)]
pub enum Op {
    /// Accepts connections until cancelled; each one is an `Event::Accepted`.
    Accept {
        /// A listening socket.
        listener: Socket,
    },
    /// Receives into provided buffers until cancelled, end of stream, error, or lack of buffers.
    Recv {
        /// A connected socket.
        socket: Socket,
    },
    /// Receives once into the spare capacity of `into` (which must not be empty) and appends there.
    RecvInto {
        /// A connected socket.
        socket: Socket,
        /// Where the bytes go: `into.capacity() - into.len()` is the most that is received.
        into: BytesMut,
    },
    /// Sends `out[out.sent..]`, all of it if the peer takes it.
    Send {
        /// A connected socket.
        socket: Socket,
        /// What to send.
        out: Outgoing,
    },
    /// Appends up to `bytes` from a file to the spare capacity of `into`. With direct I/O, the offset, length and
    /// address must be multiples of the block size.
    Read {
        /// The file.
        file: FileHandle,
        /// Offset in the file.
        at: u64,
        /// Number of bytes to read.
        bytes: usize,
        /// The destination buffer.
        into: BytesMut,
    },
    /// Writes to a file.
    Write {
        /// The file.
        file: FileHandle,
        /// Offset in the file.
        at: u64,
        /// What to write.
        bytes: Bytes,
    },
    /// Cancels the `Accept`, `Recv` or `RecvInto` of the same token. That operation's final completion reports it.
    Cancel,
    /// Interrupts another ring's current sleep, or its next one unless a `reap` consumes the wake first. Submitted by
    /// the next `enter`. The token is ignored and neither side gets an event; `RingUsage::woken` and
    /// `RingUsage::wake_failures` count the outcomes.
    Wake {
        /// The ring to wake.
        target: RingHandle,
    },
}

/// Received bytes in a provided buffer. Not `Clone`, because it must be recycled exactly once.
#[derive(Debug)]
pub struct Chunk {
    /// The buffer's number.
    pub buffer: u16,
    /// Bytes received, at least 1.
    pub len: u32,
}

/// The result of an operation.
#[derive(Debug)]
pub enum Event {
    /// A new connection, or why there is none. Without `more` the accept has ended and must be started again.
    Accepted {
        /// The connection.
        result: Result<Socket, Errno>,
        /// Further completions of this operation will come.
        more: bool,
    },
    /// Bytes (`Some`), end of stream (`None`), or an error: `ENOBUFS` when provided buffers ran out, `ECANCELED` after
    /// `Cancel`. Without `more` the receive has ended, which it also may with bytes.
    Received {
        /// The received chunk, end of stream, or error.
        result: Result<Option<Chunk>, Errno>,
        /// Further completions of this operation will come.
        more: bool,
    },
    /// A `RecvInto` ended: `got` bytes were appended to `into`; 0 is the end of the stream.
    Filled {
        /// The caller's buffer, returned.
        into: BytesMut,
        /// Bytes appended.
        got: Result<usize, Errno>,
    },
    /// A `Send` completed, possibly partially; `out.sent` counts the bytes sent.
    Sent {
        /// The caller's buffers, returned.
        out: Outgoing,
        /// Bytes sent by this operation.
        result: Result<usize, Errno>,
    },
    /// A `Read` ended: `got` bytes were appended to `into`. It may be short.
    Read {
        /// The caller's buffer, returned.
        into: BytesMut,
        /// Bytes appended.
        got: Result<usize, Errno>,
    },
    /// A `Write` ended. It may be short.
    Written {
        /// Bytes written.
        result: Result<usize, Errno>,
    },
}

/// One completion.
#[derive(Debug)]
pub struct Completion {
    /// The operation's owner; `generation` is truncated to 24 bits.
    pub token: Token,
    /// The result.
    pub event: Event,
}

/// How long `enter` may sleep when nothing is ready.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Wait {
    /// Not at all.
    No,
    /// Until one completion or a wake is there, or for this long.
    AtMost(Duration),
    /// Like `AtMost(limit)`, but for the first `within` of the sleep it takes at least `least` completions to end it,
    /// so that one wake-up handles several. Sends submitted by the same call do not count. Falls back to
    /// `AtMost(limit)` on older kernels.
    Coalesce {
        /// Number of completions that justify a wake-up.
        least: u32,
        /// Maximum delay of a single completion.
        within: Duration,
        /// How long to sleep if nothing comes.
        limit: Duration,
    },
}

impl Wait {
    /// The same kind of sleep, for at most `limit`.
    #[inline]
    #[must_use]
    pub fn with_limit(self, limit: Duration) -> Wait {
        match self {
            Wait::No => Wait::No,
            Wait::AtMost(_) => Wait::AtMost(limit),
            Wait::Coalesce { least, within, .. } => Wait::Coalesce { least, within, limit },
        }
    }
}

/// The other end of a connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Peer {
    /// TCP.
    Inet(SocketAddr),
    /// A unix socket.
    Unix,
}

/// Cumulative counters and the size of a ring.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct RingUsage {
    /// System calls.
    pub enters: u64,
    /// Provided buffers.
    pub buffers: u64,
    /// Wakes that came from other rings and were reaped.
    pub woken: u64,
    /// Attempts to wake another ring that the kernel refused, because the target was closed or memory was short.
    pub wake_failures: u64,
}

/// Performs the I/O of one core.
pub trait Ring {
    /// Queues an operation; the next `enter` submits it. Never fails: a full submission queue is submitted and reused.
    fn push(&mut self, token: Token, op: Op);

    /// Submits what is queued and makes completions available. Sleeps only as `wait` allows and only if none is ready.
    ///
    /// # Errors
    /// Only permanent errors. Interruptions and a full completion queue are handled internally.
    fn enter(&mut self, wait: Wait) -> io::Result<()>;

    /// Appends at most `limit` completions that are available now, in the order in which they happened.
    fn reap(&mut self, completions: &mut Vec<Completion>, limit: usize);

    /// True if `enter(Wait::No)` or `reap` would yield something. Reads user memory only.
    fn is_ready(&self) -> bool;

    /// Like `is_ready`, but may make a system call if readiness is not visible in user memory.
    fn look(&mut self) -> bool {
        self.is_ready()
    }

    /// Allocates `count` block-aligned buffers of `bytes` each for reads from `files`, and registers both if the
    /// backend can. Called at most once per ring.
    fn prepare_reads(&mut self, _files: &[FileHandle], count: usize, bytes: usize) -> Vec<BytesMut> {
        FileMemory::cut(count, bytes).0
    }

    /// The handle that other rings pass to `Op::Wake`.
    fn handle(&self) -> RingHandle;

    /// Cumulative counters; all 0 if the backend does not count.
    fn usage(&self) -> RingUsage {
        RingUsage::default()
    }

    /// The bytes of a received chunk.
    fn chunk(&self, chunk: &Chunk) -> &[u8];

    /// Gives a provided buffer back.
    fn recycle(&mut self, chunk: Chunk);

    /// The other end of an accepted connection; `None` if it is gone already.
    fn peer(&self, socket: Socket) -> Option<Peer>;

    /// The local address of an accepted TCP connection, if the backend knows it.
    fn local(&self, _socket: Socket) -> Option<SocketAddr> {
        None
    }

    /// True if the peer has closed or reset a connection, whether or not a completion has reported that yet. The socket
    /// may belong to any ring of this backend. False if the backend cannot tell.
    fn has_hung_up(_socket: Socket) -> bool
    where
        Self: Sized,
    {
        false
    }

    /// How many milliseconds ago a socket last received data, if the backend can tell.
    fn idle_ms(_socket: Socket) -> Option<u32>
    where
        Self: Sized,
    {
        None
    }

    /// The bytes of completed sends that the peer has not taken yet. 0 if the backend cannot tell.
    fn queued_bytes(_socket: Socket) -> usize
    where
        Self: Sized,
    {
        0
    }

    /// Shuts down both directions; operations in flight complete soon after. A `Recv` may also need a `Cancel`, because
    /// the kernel can miss a shutdown or reset that follows unread data.
    fn shutdown(&mut self, socket: Socket);

    /// Shuts down the write direction only: the peer reads the sent data and then end of stream. Returns false if the
    /// backend does not support it, in which case the caller closes the socket.
    fn finish_writing(&mut self, _socket: Socket) -> bool {
        false
    }

    /// Closes a socket that has nothing in flight.
    fn close(&mut self, socket: Socket);

    /// Transfers ownership of an idle socket to the caller. A backend without real descriptors closes it instead.
    fn release(&mut self, socket: Socket) -> Option<OwnedFd> {
        self.close(socket);
        None
    }
}
