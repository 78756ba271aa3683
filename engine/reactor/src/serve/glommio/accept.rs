//! A listening socket, and the task that accepts from it.
//!
//! glommio cannot adopt an open listener without unsafe code, and offers no plain readiness wait. So the task waits by
//! receiving on a duplicate of the listener: glommio waits until the descriptor is readable, and the receive then fails
//! because a listener has no data. That failure signals a pending connection.

use std::cell::{Cell, RefCell};
use std::future::poll_fn;
use std::io::{self, ErrorKind};
use std::os::fd::OwnedFd;
use std::pin::Pin;
use std::rc::Rc;
use std::task::{Context, Poll, Waker};

use futures_io::AsyncRead;
use glommio::net::TcpStream;
use socket2::{SockAddr, Socket};
use uring::{Errno, Event, Peer, Token};

use super::events::{Events, Queued};
use super::socket::{errno, stream_of};

/// The most connections accepted before the task yields to others.
const ACCEPTS_PER_TURN: usize = 64;

/// A listener and the state of its accept task.
pub(super) struct Acceptor {
    socket: Socket,
    /// The token of the active accept, if any.
    wanted: Cell<Option<Token>>,
    /// A duplicate of the listener's descriptor, used to wait for the next connection.
    wait: RefCell<Option<TcpStream>>,
    /// Wakes the task for a new accept.
    task: RefCell<Option<Waker>>,
}

impl Acceptor {
    /// Takes over a listener and spawns its task.
    ///
    /// # Errors
    /// The socket cannot be made non-blocking.
    pub(super) fn open(socket: OwnedFd, events: &Rc<Events>) -> io::Result<Rc<Acceptor>> {
        let socket = Socket::from(socket);
        socket.set_nonblocking(true)?;
        let acceptor =
            Rc::new(Acceptor { socket, wanted: Cell::new(None), wait: RefCell::new(None), task: RefCell::new(None) });
        let (task, events) = (Rc::clone(&acceptor), Rc::clone(events));
        glommio::spawn_local(poll_fn(move |cx| task.poll(cx, &events))).detach();
        Ok(acceptor)
    }

    /// Accepts until it is cancelled or an accept fails.
    pub(super) fn accept(&self, token: Token) {
        self.wanted.set(Some(token));
        if let Some(task) = self.task.borrow_mut().take() {
            task.wake();
        }
    }

    /// Cancels the accept with this token. Returns false if this listener has none.
    pub(super) fn cancel(&self, token: Token, events: &Events) -> bool {
        if self.wanted.get() != Some(token) {
            return false;
        }
        self.end(token, Errno::CANCELED, events);
        true
    }

    fn end(&self, token: Token, error: Errno, events: &Events) {
        self.wanted.set(None);
        self.wait.borrow_mut().take();
        events.complete(token, Event::Accepted { result: Err(error), more: false });
    }

    /// Never returns `Ready`: a listener lives as long as the executor.
    fn poll(&self, cx: &mut Context<'_>, events: &Events) -> Poll<()> {
        // Also while a wait is in progress: glommio wakes nobody when `end` drops a wait that it has not submitted.
        *self.task.borrow_mut() = Some(cx.waker().clone());
        loop {
            let Some(token) = self.wanted.get() else { return Poll::Pending };
            if self.poll_readable(cx).is_pending() {
                return Poll::Pending;
            }
            match self.accept_some(token, events) {
                // The wait starts after the accept that would block, so no connection is missed.
                Err(error) if error.kind() == ErrorKind::WouldBlock => match self.start_wait() {
                    Ok(()) => {}
                    Err(error) => self.end(token, errno(&error), events),
                },
                Err(error) => self.end(token, errno(&error), events),
                Ok(()) => {
                    events.ask_for_turn(cx.waker());
                    return Poll::Pending;
                }
            }
        }
    }

    /// Accepts up to `ACCEPTS_PER_TURN` connections.
    fn accept_some(&self, token: Token, events: &Events) -> io::Result<()> {
        for _ in 0..ACCEPTS_PER_TURN {
            match self.socket.accept() {
                Ok((socket, address)) => {
                    events.push(Queued::Accepted { token, socket: socket.into(), peer: peer_of(&address) });
                }
                // The peer has already disconnected, or a signal interrupted the call.
                Err(error) if matches!(error.kind(), ErrorKind::ConnectionAborted | ErrorKind::Interrupted) => {}
                Err(error) => return Err(error),
            }
        }
        Ok(())
    }

    fn start_wait(&self) -> io::Result<()> {
        let duplicate = self.socket.try_clone()?;
        *self.wait.borrow_mut() = Some(stream_of(duplicate.into()));
        Ok(())
    }

    /// Polls the wait for the next connection. Returns `Ready` at once if no wait is in progress.
    fn poll_readable(&self, cx: &mut Context<'_>) -> Poll<()> {
        let mut wait = self.wait.borrow_mut();
        let Some(duplicate) = wait.as_mut() else { return Poll::Ready(()) };
        if Pin::new(duplicate).poll_read(cx, &mut [0]).is_pending() {
            return Poll::Pending;
        }
        wait.take();
        Poll::Ready(())
    }
}

fn peer_of(address: &SockAddr) -> Peer {
    address.as_socket().map_or(Peer::Unix, Peer::Inet)
}
