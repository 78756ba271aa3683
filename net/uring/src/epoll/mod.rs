//! The `Ring` implementation on epoll, for hosts that refuse io_uring.
//!
//! ```text
//! enter   epoll_wait finds the ready sockets; skipped if the previous call left work
//! reap    accept, recv: a bounded share of each ready socket, round robin
//! push    sends immediately; the remainder waits until the socket is writable
//! ```
//!
//! File reads and writes go to worker threads (`file_jobs`), since epoll does not support regular files.
//!
//! Invariants
//! - Edge-triggered: a socket stays in `ready` until a system call shows that it is drained.
//! - The kernel holds no pointer to our memory between calls, so shutdown has nothing to cancel or wait for.
//! - A socket's state is reset on close, because its descriptor may be reused immediately.
//!
//! Absent on purpose
//! - `Wait::Coalesce`: epoll cannot wait for several events at a time.
//! - Support for clients that send file descriptors along with their data. A read stops short at a descriptor, so the
//!   bytes after it are read only when more data arrives.

mod buffer_pool;
mod file_jobs;
mod poller;
mod socket_state;

use std::collections::{HashMap, VecDeque};
use std::io;
use std::net::SocketAddr;
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::time::Duration;

use crate::op::accept::ACCEPTS_PER_TURN_MAX;
use crate::op::send::Scatter;
use crate::ring::{
    Chunk, Completion, Errno, Event, Op, Outgoing, Peer, Ring, RingHandle, RingUsage, Socket, Token, Wait,
};
use crate::setup::Setup;
use crate::socket;
use crate::user_data::GENERATION_MASK;
use buffer_pool::BufferPool;
pub use file_jobs::FileWorker;
use file_jobs::{FileJobs, Job};
use poller::{PollEvent, Poller};
use socket_state::{Incoming, SocketState};

/// Maximum receives per socket and `reap`. With the default sizes this is a connection's share of a tick.
const PIECES_PER_TURN_MAX: usize = 4;

/// Waits until a descriptor is readable, for at most the given time.
type Sleep = dyn Fn(BorrowedFd<'_>, Duration);

/// A `Ring` that performs its operations with epoll and non-blocking system calls.
pub struct EpollRing {
    poller: Poller,
    sleep: Option<Box<Sleep>>,
    /// Indexed by descriptor. The kernel assigns the lowest free number, so the table is dense.
    sockets: Vec<SocketState>,
    /// Sockets with work to attempt, without duplicates.
    ready: VecDeque<Socket>,
    /// The socket of the pending accept or receive, by token slot. `Op::Cancel` has only a token, not a socket.
    sockets_by_slot: HashMap<u32, Socket>,
    /// Completions that have not been reaped.
    done: VecDeque<Completion>,
    buffer_pool: BufferPool,
    scatter: Scatter,
    files: FileJobs,
    /// The last `enter` called `epoll_wait`.
    has_polled: bool,
    woken: u64,
    wake_failures: u64,
    calls: u64,
}

impl EpollRing {
    /// Creates a ring for one thread. Only the buffer sizes of `setup` apply.
    ///
    /// # Errors
    /// No descriptor or memory is left.
    pub fn new(setup: Setup) -> io::Result<EpollRing> {
        let poller = Poller::new()?;
        Ok(EpollRing {
            files: FileJobs::new(&poller)?,
            poller,
            sleep: None,
            sockets: Vec::new(),
            ready: VecDeque::new(),
            sockets_by_slot: HashMap::new(),
            done: VecDeque::new(),
            buffer_pool: BufferPool::new(setup.buffer_count, setup.buffer_bytes),
            scatter: Scatter::new(),
            has_polled: false,
            woken: 0,
            wake_failures: 0,
            calls: 0,
        })
    }

    /// Makes the ring wait in `sleep` instead of in the kernel, for a simulation.
    pub fn sleep_with(&mut self, sleep: Box<Sleep>) {
        self.sleep = Some(sleep);
    }

    /// Returns a worker for the caller to run on a thread. Without one, `Op::Read` and `Op::Write` never complete.
    pub fn file_worker(&self) -> FileWorker {
        self.files.worker()
    }

    #[inline(always)]
    fn socket_state(&mut self, socket: Socket) -> &mut SocketState {
        let index = socket.0 as usize;
        if index < self.sockets.len() { &mut self.sockets[index] } else { self.new_socket_state(socket) }
    }

    #[cold]
    fn new_socket_state(&mut self, socket: Socket) -> &mut SocketState {
        let index = usize::try_from(socket.0).expect("an open descriptor is not negative");
        self.sockets.resize_with((index + 1).next_power_of_two(), SocketState::default);
        &mut self.sockets[index]
    }

    #[inline]
    fn queue(&mut self, socket: Socket) {
        let socket_state = self.socket_state(socket);
        if socket_state.has_work() && !std::mem::replace(&mut socket_state.is_queued, true) {
            self.ready.push_back(socket);
        }
    }

    #[inline(always)]
    fn end(&mut self, token: Token, event: Event) {
        self.done.push_back(Completion { token, event });
    }

    /// Collects the ready sockets, sleeping up to `longest` if there are none.
    #[inline]
    fn poll(&mut self, mut longest: Duration) -> io::Result<()> {
        if let Some(sleep) = &self.sleep {
            sleep(self.poller.epoll.as_fd(), std::mem::take(&mut longest));
        }
        self.calls += 1;
        let count = self.poller.wait(longest)?;
        for number in 0..count {
            match self.poller.event(number) {
                PollEvent::Woken => self.woken += 1,
                PollEvent::FilesDone => self.files.take_done(&mut self.done),
                PollEvent::On(socket, what) => {
                    self.socket_state(socket).note(what);
                    self.queue(socket);
                }
            }
        }
        Ok(())
    }

    fn begin_incoming(&mut self, token: Token, socket: Socket, incoming: Incoming) {
        let socket_state = self.socket_state(socket);
        assert!(matches!(socket_state.incoming, Incoming::Nothing), "one accept or receive in flight per token");
        socket_state.incoming = incoming;
        self.sockets_by_slot.insert(token.slot, socket);
        match self.watch(socket) {
            Ok(()) => self.queue(socket),
            Err(error) => self.end_incoming(socket, error),
        }
    }

    /// Registers the socket with epoll for its pending operations.
    fn watch(&mut self, socket: Socket) -> Result<(), Errno> {
        let socket_state = self.socket_state(socket);
        let (is_registered, wants_room) =
            (std::mem::replace(&mut socket_state.is_registered, true), socket_state.sending.is_some());
        self.poller.watch(socket, is_registered, wants_room)
    }

    /// Ends the accept or receive of a socket with an error.
    fn end_incoming(&mut self, socket: Socket, error: Errno) {
        let (token, event) = match std::mem::take(&mut self.socket_state(socket).incoming) {
            Incoming::Nothing => return,
            Incoming::Accept(token) => (token, Event::Accepted { result: Err(error), more: false }),
            Incoming::Recv(token) => (token, Event::Received { result: Err(error), more: false }),
            Incoming::RecvInto(token, into) => (token, Event::Filled { into, got: Err(error) }),
        };
        self.end(token, event);
    }

    fn cancel(&mut self, token: Token) {
        if let Some(&socket) = self.sockets_by_slot.get(&token.slot)
            && self.socket_state(socket).incoming.token() == Some(token)
        {
            self.end_incoming(socket, Errno::CANCELED);
        }
    }

    /// Sends as much as fits, or waits until the socket is writable if nothing does.
    #[inline(always)]
    fn send(&mut self, token: Token, socket: Socket, mut out: Outgoing) {
        self.calls += 1;
        let result = socket::send(socket, &mut out, &mut self.scatter);
        match result {
            Err(Errno::AGAIN) => self.send_when_writable(token, socket, out),
            Ok(_) | Err(_) => self.end(token, Event::Sent { out, result }),
        }
    }

    #[cold]
    fn send_when_writable(&mut self, token: Token, socket: Socket, out: Outgoing) {
        let socket_state = self.socket_state(socket);
        assert!(socket_state.sending.is_none(), "one send in flight per token");
        socket_state.sending = Some(Box::new((token, out)));
        socket_state.may_write = false;
        if let Err(error) = self.watch(socket)
            && let Some(sending) = self.socket_state(socket).sending.take()
        {
            self.end(token, Event::Sent { out: sending.1, result: Err(error) });
        }
    }

    /// Resumes a send that was waiting for buffer space.
    fn resume_send(&mut self, socket: Socket) {
        let socket_state = self.socket_state(socket);
        if !socket_state.may_write {
            return;
        }
        let Some(mut sending) = socket_state.sending.take() else { return };
        self.calls += 1;
        let result = socket::send(socket, &mut sending.1, &mut self.scatter);
        if result == Err(Errno::AGAIN) {
            let socket_state = self.socket_state(socket);
            socket_state.may_write = false;
            socket_state.sending = Some(sending);
            return;
        }
        // Stop watching for writability. If that fails, the only effect is spurious wake-ups.
        let _ = self.watch(socket);
        let (token, out) = *sending;
        self.end(token, Event::Sent { out, result });
    }

    /// Attempts the pending operations of a ready socket, producing at most `room` completions.
    #[inline]
    fn advance(&mut self, socket: Socket, completions: &mut Vec<Completion>, room: usize) {
        let socket_state = self.socket_state(socket);
        socket_state.is_queued = false;
        if socket_state.sending.is_some() {
            self.resume_send(socket);
        }
        let socket_state = self.socket_state(socket);
        if !socket_state.may_read {
            return;
        }
        match &socket_state.incoming {
            Incoming::Nothing => return,
            Incoming::Recv(token) => {
                let token = *token;
                self.receive(token, socket, completions, room.min(PIECES_PER_TURN_MAX));
            }
            Incoming::Accept(token) => {
                let token = *token;
                self.accept(token, socket, completions, room.min(ACCEPTS_PER_TURN_MAX));
            }
            Incoming::RecvInto(..) => self.receive_into(socket, completions),
        }
        self.queue(socket);
    }

    #[inline]
    fn receive(&mut self, token: Token, socket: Socket, completions: &mut Vec<Completion>, most: usize) {
        for _ in 0..most {
            let Some(mut piece) = self.buffer_pool.take() else { return };
            self.calls += 1;
            let room = self.buffer_pool.room(&mut piece);
            let room_bytes = room.len();
            let got = socket::receive(socket, room);
            let socket_state = &mut self.sockets[socket.0 as usize];
            let (result, more) = match got {
                Ok(len @ 1..) => {
                    socket_state.has_read(len, room_bytes);
                    (Ok(Some(self.buffer_pool.lend(piece, len))), true)
                }
                other => {
                    self.buffer_pool.give_back(piece);
                    if other == Err(Errno::AGAIN) {
                        socket_state.has_read_all();
                        return;
                    }
                    socket_state.incoming = Incoming::Nothing;
                    (other.map(|_end| None), false)
                }
            };
            let may_go_on = socket_state.may_read && more;
            completions.push(Completion { token, event: Event::Received { result, more } });
            if !may_go_on {
                return;
            }
        }
    }

    fn receive_into(&mut self, socket: Socket, completions: &mut Vec<Completion>) {
        let socket_state = &mut self.sockets[socket.0 as usize];
        let Incoming::RecvInto(token, mut into) = std::mem::take(&mut socket_state.incoming) else { return };
        self.calls += 1;
        let room_bytes = into.capacity() - into.len();
        let got = socket::receive_into(socket, &mut into);
        match got {
            Err(Errno::AGAIN) => {
                socket_state.has_read_all();
                socket_state.incoming = Incoming::RecvInto(token, into);
                return;
            }
            Ok(len @ 1..) => socket_state.has_read(len, room_bytes),
            Ok(0) | Err(_) => {}
        }
        completions.push(Completion { token, event: Event::Filled { into, got } });
    }

    fn accept(&mut self, token: Token, listener: Socket, completions: &mut Vec<Completion>, most: usize) {
        for _ in 0..most {
            self.calls += 1;
            let result = socket::accept(listener);
            let socket_state = &mut self.sockets[listener.0 as usize];
            match result {
                Err(Errno::AGAIN) => return socket_state.has_read_all(),
                // The peer aborted before the accept; another connection may be queued.
                Err(Errno(libc::ECONNABORTED | libc::EPROTO)) => continue,
                Ok(_) => {}
                Err(_) => socket_state.incoming = Incoming::Nothing,
            }
            let more = result.is_ok();
            completions.push(Completion { token, event: Event::Accepted { result, more } });
            if !more {
                return;
            }
        }
    }
}

impl Ring for EpollRing {
    #[inline(always)]
    fn push(&mut self, token: Token, op: Op) {
        let token = Token { generation: token.generation & GENERATION_MASK, ..token };
        match op {
            Op::Send { socket, out } => self.send(token, socket, out),
            Op::Recv { socket } => self.begin_incoming(token, socket, Incoming::Recv(token)),
            Op::RecvInto { socket, into } => {
                assert!(into.capacity() > into.len(), "a receive needs room");
                self.begin_incoming(token, socket, Incoming::RecvInto(token, into));
            }
            Op::Accept { listener } => {
                socket::set_nonblocking(listener);
                self.begin_incoming(token, listener, Incoming::Accept(token));
            }
            Op::Cancel => self.cancel(token),
            Op::Wake { target } => self.wake_failures += u64::from(!poller::wake(target)),
            Op::Read { file, at, bytes, into } => self.files.begin(Job::Read { token, file, at, bytes, into }),
            Op::Write { file, at, bytes } => self.files.begin(Job::Write { token, file, at, bytes }),
        }
    }

    #[inline(always)]
    fn enter(&mut self, wait: Wait) -> io::Result<()> {
        let is_ready = self.is_ready();
        if is_ready && std::mem::take(&mut self.has_polled) {
            return Ok(());
        }
        self.has_polled = true;
        self.poll(match wait {
            Wait::AtMost(limit) | Wait::Coalesce { limit, .. } if !is_ready => limit,
            Wait::No | Wait::AtMost(_) | Wait::Coalesce { .. } => Duration::ZERO,
        })
    }

    #[inline]
    fn reap(&mut self, completions: &mut Vec<Completion>, limit: usize) {
        let end = completions.len().saturating_add(limit);
        while completions.len() < end
            && let Some(completion) = self.done.pop_front()
        {
            completions.push(completion);
        }
        // Visit each socket at most once per call: those that are requeued meanwhile wait for the next one.
        for _ in 0..self.ready.len() {
            if completions.len() >= end || self.buffer_pool.is_empty() {
                return;
            }
            let Some(socket) = self.ready.pop_front() else { return };
            self.advance(socket, completions, end - completions.len());
        }
    }

    #[inline]
    fn is_ready(&self) -> bool {
        !self.done.is_empty() || !self.ready.is_empty()
    }

    fn look(&mut self) -> bool {
        if !self.is_ready() {
            // The next `enter` reports any failure.
            self.has_polled = self.poll(Duration::ZERO).is_ok();
        }
        self.is_ready()
    }

    fn handle(&self) -> RingHandle {
        self.poller.handle()
    }

    fn usage(&self) -> RingUsage {
        RingUsage {
            enters: self.calls,
            buffers: self.buffer_pool.count() as u64,
            woken: self.woken,
            wake_failures: self.wake_failures,
        }
    }

    #[inline(always)]
    fn chunk(&self, chunk: &Chunk) -> &[u8] {
        self.buffer_pool.bytes(chunk)
    }

    #[inline]
    fn recycle(&mut self, chunk: Chunk) {
        self.buffer_pool.recycle(chunk);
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
        self.socket_state(socket).note(poller::ENDED);
        self.queue(socket);
    }

    fn finish_writing(&mut self, socket: Socket) -> bool {
        socket::finish_writing(socket);
        true
    }

    fn close(&mut self, socket: Socket) {
        *self.socket_state(socket) = SocketState::default();
        socket::close(socket);
    }

    fn release(&mut self, socket: Socket) -> Option<OwnedFd> {
        *self.socket_state(socket) = SocketState::default();
        self.poller.forget(socket);
        Some(socket::release(socket))
    }
}
