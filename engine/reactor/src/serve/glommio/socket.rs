//! An accepted connection under glommio: its stream, its active receive and any blocked send.
//!
//! Each connection has one receive task. A send is tried inline, which nearly always succeeds, and becomes a task only
//! if the socket buffer is full.
//!
//! Invariants
//! - `close` drops the stream, and tasks that run later find it gone.
//! - A receive reports its end in its last completion, and `receive` is then `Off`.

use std::cell::RefCell;
use std::future::{Future, poll_fn};
use std::io;
use std::net::Shutdown;
use std::os::fd::OwnedFd;
use std::pin::{Pin, pin};
use std::rc::Rc;
use std::task::{Context, Poll, Waker};

use bytes::BytesMut;
use futures_io::{AsyncRead, AsyncWrite};
use glommio::net::TcpStream;
use uring::{Errno, Event, Outgoing, Peer, Token};

use super::events::{BUFFER_BYTES, Events, Queued};

/// The most bytes sent before yielding, so that a client that reads as fast as we write cannot monopolize the core.
const SEND_BYTES_PER_TURN: usize = 1024 * 1024;

/// The receive that the reactor has requested.
enum Receive {
    /// No receive.
    Off,
    /// A repeated receive into the buffers of `Events`, until it is cancelled.
    Stream(Token),
    /// A single receive into the buffer of a large value.
    Direct(Token, BytesMut),
}

/// A connected socket.
pub(super) struct GlommioSocket {
    peer: Peer,
    stream: RefCell<Option<TcpStream>>,
    receive: RefCell<Receive>,
    /// Wakes the receive task while it is idle.
    receiver: RefCell<Option<Waker>>,
}

/// Wraps any connected socket in glommio's `TcpStream`. We only receive, send and poll on it, so Unix sockets work too.
pub(super) fn stream_of(socket: OwnedFd) -> TcpStream {
    glommio_socket2::Socket::from(std::net::TcpStream::from(socket)).into()
}

/// Converts an I/O error to the ring's `Errno`.
pub(super) fn errno(error: &io::Error) -> Errno {
    error.raw_os_error().map_or(Errno::CONNECTION_RESET, Errno)
}

impl GlommioSocket {
    /// Takes over a socket and spawns its receive task.
    pub(super) fn open(socket: OwnedFd, peer: Peer, events: &Rc<Events>) -> Rc<GlommioSocket> {
        let link = Rc::new(GlommioSocket {
            peer,
            stream: RefCell::new(Some(stream_of(socket))),
            receive: RefCell::new(Receive::Off),
            receiver: RefCell::new(None),
        });
        let (receiver, events) = (Rc::clone(&link), Rc::clone(events));
        glommio::spawn_local(poll_fn(move |cx| receiver.poll_receive(cx, &events))).detach();
        link
    }

    /// The client's address.
    pub(super) fn peer(&self) -> Peer {
        self.peer
    }

    /// Receives into buffers until it is cancelled.
    pub(super) fn receive(&self, token: Token) {
        self.want(Receive::Stream(token));
    }

    /// Receives once, into the spare capacity of `into`.
    pub(super) fn receive_into(&self, token: Token, into: BytesMut) {
        self.want(Receive::Direct(token, into));
    }

    fn want(&self, receive: Receive) {
        *self.receive.borrow_mut() = receive;
        self.wake_receiver();
    }

    fn wake_receiver(&self) {
        if let Some(receiver) = self.receiver.borrow_mut().take() {
            receiver.wake();
        }
    }

    /// Cancels the receive with this token, if there is one.
    pub(super) fn cancel(&self, token: Token, events: &Events) {
        let mut receive = self.receive.borrow_mut();
        match std::mem::replace(&mut *receive, Receive::Off) {
            Receive::Off => {}
            Receive::Stream(wanted) if wanted == token => events.complete(token, ended(Err(Errno::CANCELED))),
            Receive::Direct(wanted, into) if wanted == token => {
                events.complete(token, Event::Filled { into, got: Err(Errno::CANCELED) });
            }
            other @ (Receive::Stream(_) | Receive::Direct(..)) => *receive = other,
        }
    }

    fn poll_receive(&self, cx: &mut Context<'_>, events: &Events) -> Poll<()> {
        loop {
            let mut stream = self.stream.borrow_mut();
            let Some(stream) = stream.as_mut() else { return Poll::Ready(()) };
            let mut receive = self.receive.borrow_mut();
            let next = match std::mem::replace(&mut *receive, Receive::Off) {
                Receive::Off => {
                    *self.receiver.borrow_mut() = Some(cx.waker().clone());
                    return Poll::Pending;
                }
                Receive::Stream(token) => receive_piece(stream, cx, token, events),
                Receive::Direct(token, into) => receive_direct(stream, cx, token, into, events),
            };
            let Next { wanted, is_pending } = next;
            *receive = wanted;
            if is_pending {
                return Poll::Pending;
            }
        }
    }

    /// Sends `out` inline, or spawns a task that waits for the client to read.
    pub(super) fn send(self: &Rc<Self>, token: Token, out: Outgoing, events: &Rc<Events>) {
        let mut sending = Sending { token, out: Some(out), sent: 0 };
        // A no-op waker is enough: if the socket is full, the task below polls again with a real one.
        if sending.poll(self, &mut Context::from_waker(Waker::noop()), events).is_pending() {
            let (link, events) = (Rc::clone(self), Rc::clone(events));
            glommio::spawn_local(poll_fn(move |cx| sending.poll(&link, cx, &events))).detach();
        }
    }

    /// Shuts down both directions, which ends any waiting receive or send.
    pub(super) fn shutdown(&self) {
        if let Some(stream) = self.stream.borrow().as_ref() {
            // The future is ready on its first poll. An error only means that the peer has already gone.
            let _ = pin!(stream.shutdown(Shutdown::Both)).poll(&mut Context::from_waker(Waker::noop()));
        }
    }

    /// Shuts down the sending direction.
    pub(super) fn finish_writing(&self) -> bool {
        let mut stream = self.stream.borrow_mut();
        let Some(stream) = stream.as_mut() else { return false };
        let ended = pin!(stream.shutdown(Shutdown::Write)).poll(&mut Context::from_waker(Waker::noop()));
        matches!(ended, Poll::Ready(Ok(())))
    }

    /// Closes the socket. glommio's pending poll may keep it open a little longer, so it is shut down first.
    pub(super) fn close(&self) {
        self.shutdown();
        self.stream.borrow_mut().take();
        self.wake_receiver();
    }
}

/// The state after a receive step.
struct Next {
    /// The receive that remains active.
    wanted: Receive,
    /// The task should yield until it is woken.
    is_pending: bool,
}

const OVER: Next = Next { wanted: Receive::Off, is_pending: false };

fn receive_piece(stream: &mut TcpStream, cx: &mut Context<'_>, token: Token, events: &Events) -> Next {
    let Some(mut buffer) = events.take_buffer() else {
        events.complete(token, ended(Err(Errno::NO_BUFFERS)));
        return OVER;
    };
    let len = match Pin::new(stream).poll_read(cx, &mut buffer) {
        Poll::Ready(Ok(len @ 1..)) => len,
        Poll::Ready(end) => {
            events.give_back(buffer);
            events.complete(token, ended(end.map(|_| ()).map_err(|error| errno(&error))));
            return OVER;
        }
        Poll::Pending => {
            events.give_back(buffer);
            return Next { wanted: Receive::Stream(token), is_pending: true };
        }
    };
    events.push(Queued::Arrived { token, buffer, len: u32::try_from(len).expect("a buffer is far below 4 GiB") });
    // After a full buffer more data may be ready, but other connections go first.
    let is_full = len == BUFFER_BYTES;
    if is_full {
        events.ask_for_turn(cx.waker());
    }
    Next { wanted: Receive::Stream(token), is_pending: is_full }
}

fn receive_direct(
    stream: &mut TcpStream,
    cx: &mut Context<'_>,
    token: Token,
    mut into: BytesMut,
    events: &Events,
) -> Next {
    let spare = into.capacity() - into.len();
    let received = events.with_staging(spare, |staging| {
        let received = Pin::new(stream).poll_read(cx, staging);
        if let Poll::Ready(Ok(count)) = received {
            into.extend_from_slice(&staging[..count]);
        }
        received
    });
    match received {
        Poll::Pending => Next { wanted: Receive::Direct(token, into), is_pending: true },
        Poll::Ready(got) => {
            events.complete(token, Event::Filled { into, got: got.map_err(|error| errno(&error)) });
            OVER
        }
    }
}

/// The last completion of a receive.
fn ended(end: Result<(), Errno>) -> Event {
    Event::Received { result: end.map(|()| None), more: false }
}

/// A send in progress.
struct Sending {
    token: Token,
    /// The data to send. `None` once the send has ended.
    out: Option<Outgoing>,
    /// Bytes sent so far.
    sent: usize,
}

impl Sending {
    fn poll(&mut self, link: &GlommioSocket, cx: &mut Context<'_>, events: &Events) -> Poll<()> {
        let Some(mut out) = self.out.take() else { return Poll::Ready(()) };
        let mut stream = link.stream.borrow_mut();
        let Some(stream) = stream.as_mut() else { return Poll::Ready(()) };
        let result = match send_some(stream, cx, &mut out, &mut self.sent) {
            Poll::Ready(result) => result,
            Poll::Pending => {
                self.out = Some(out);
                return Poll::Pending;
            }
        };
        let result = result.map(|()| self.sent).map_err(|error| errno(&error));
        events.complete(self.token, Event::Sent { out, result });
        Poll::Ready(())
    }
}

fn send_some(
    stream: &mut TcpStream,
    cx: &mut Context<'_>,
    out: &mut Outgoing,
    sent: &mut usize,
) -> Poll<io::Result<()>> {
    let until = *sent + SEND_BYTES_PER_TURN;
    while let Some(part) = unsent_part(out) {
        match Pin::new(&mut *stream).poll_write(cx, part) {
            Poll::Ready(Ok(count)) => {
                out.sent += count;
                *sent += count;
            }
            Poll::Ready(Err(error)) => return Poll::Ready(Err(error)),
            Poll::Pending => return Poll::Pending,
        }
        if *sent >= until {
            // A short send: the reactor resumes it in its next tick.
            break;
        }
    }
    Poll::Ready(Ok(()))
}

/// The first contiguous run of unsent bytes, or `None` if all are sent.
fn unsent_part(out: &Outgoing) -> Option<&[u8]> {
    let (mut left, mut from) = (out.sent, 0);
    for splice in &out.splices {
        for part in [&out.bytes[from..splice.at], &splice.value[..]] {
            if left < part.len() {
                return Some(&part[left..]);
            }
            left -= part.len();
        }
        from = splice.at;
    }
    out.bytes[from..].get(left..).filter(|part| !part.is_empty())
}

#[cfg(test)]
mod tests {
    use super::*;
    use bytes::Bytes;
    use uring::Splice;

    #[test]
    fn parts_of_a_send_are_in_wire_order_wherever_the_last_one_stopped() {
        let splice = |at, value| Splice { at, value: Bytes::from_static(value) };
        let tables: &[(&[u8], Vec<Splice>, &[u8])] = &[
            (b"", vec![], b""),
            (b"abc", vec![], b"abc"),
            (b"abc", vec![splice(1, b"XY")], b"aXYbc"),
            (b"abc", vec![splice(0, b"X"), splice(0, b"Y"), splice(3, b"Z")], b"XYabcZ"),
            (b"", vec![splice(0, b"XYZ")], b"XYZ"),
        ];
        for (bytes, splices, wire) in tables {
            for step in 1..=4 {
                let mut out = Outgoing { bytes: bytes.to_vec(), splices: splices.clone(), sent: 0 };
                let mut got = Vec::new();
                while let Some(part) = unsent_part(&out) {
                    assert!(!part.is_empty());
                    let count = part.len().min(step);
                    got.extend_from_slice(&part[..count]);
                    out.sent += count;
                }
                assert_eq!(got, *wire, "in steps of {step}");
            }
        }
    }
}
