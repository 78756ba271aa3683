//! A socket's operations on the ring. Client connections and links to other nodes both send, receive and close
//! through a `Transport`, and through nothing else.
//!
//! Invariants
//! - At most one receive and one send are in flight.
//! - A receive is cancelled before one of another kind starts, so bytes never arrive in two places at once.
//! - The socket is closed only when nothing is in flight on it.
//! - With TLS, owners still pass plaintext to `send` and get it back when it is sent. They decrypt what they receive.
//!
//! Absent on purpose: policy. The owner decides when to send, receive and close.

use bytes::BytesMut;
use client::Stream;
use tls::Session;
use uring::{Chunk, Errno, Op, Outgoing, Ring, Socket, Token};

use crate::connection::encryption::Encryption;
use crate::connection::pieces::held_bytes_of;

/// The receive in flight.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Receiving {
    /// No receive is in flight.
    Off,
    /// A multishot receive into the ring's shared pool of buffers.
    Stream,
    /// A `Stream` or `Head` receive that is being cancelled.
    Cancelling,
    /// A single receive straight into the buffer of a large value.
    Direct,
    /// A single short receive into a buffer of our own. It leaves the rest in the socket: most of a large value, for a
    /// `Direct` receive, or the input of a throttled client.
    Head,
}

/// Why a receive completed without data.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum NoData {
    /// The peer has closed its side of the connection.
    Eof,
    /// The ring's receive buffers ran out. The receive can be restarted once this tick's buffers are recycled.
    NoBuffers,
    /// The receive was cancelled or interrupted, and can be restarted.
    Interrupted,
    /// The connection is broken.
    Failed,
}

impl From<Errno> for NoData {
    fn from(error: Errno) -> NoData {
        match error {
            Errno::NO_BUFFERS => NoData::NoBuffers,
            Errno::CANCELED | Errno::INTERRUPTED | Errno::AGAIN => NoData::Interrupted,
            _ => NoData::Failed,
        }
    }
}

/// The outcome of a send completion.
pub enum Sent {
    /// The send was short, and the rest is in flight.
    Partial,
    /// The send has ended, and its buffer can be reused.
    Done(Outgoing),
    /// The connection is broken.
    Failed,
}

/// An open socket and the operations in flight on it.
#[derive(Debug)]
pub struct Transport {
    socket: Socket,
    token: Token,
    receiving: Receiving,
    /// Bytes left in the send in flight, if there is one.
    sending: Option<usize>,
    sending_held_bytes: usize,
    /// The length of the last send when it began.
    began_bytes: usize,
    /// The send has not begun: see `hold_send`.
    is_held: bool,
    is_shut_down: bool,
    encryption: Option<Box<Encryption>>,
}

impl Transport {
    /// Takes ownership of `socket`. Its completions will carry `token`.
    pub fn new(socket: Socket, token: Token) -> Transport {
        let receiving = Receiving::Off;
        Transport {
            socket,
            token,
            receiving,
            sending: None,
            sending_held_bytes: 0,
            began_bytes: 0,
            is_held: false,
            is_shut_down: false,
            encryption: None,
        }
    }

    /// Continues a TLS session whose handshake is complete. Nothing may have been sent or received yet.
    pub fn encrypt_with(&mut self, session: Box<Session>) {
        self.encryption = Some(Box::new(Encryption::new(session)));
    }

    /// True if the socket carries TLS.
    #[inline]
    pub fn is_encrypted(&self) -> bool {
        self.encryption.is_some()
    }

    /// The TLS session, for decrypting what was received.
    #[inline]
    pub fn session(&mut self) -> Option<&mut Session> {
        self.encryption.as_mut().map(|encryption| &mut *encryption.session)
    }

    /// The socket.
    pub fn socket(&self) -> Socket {
        self.socket
    }

    /// The token that this socket's completions carry.
    #[inline]
    pub fn token(&self) -> Token {
        self.token
    }

    /// The kind of receive in flight.
    #[inline]
    pub fn receiving(&self) -> Receiving {
        self.receiving
    }

    /// True if a send is in flight.
    #[inline]
    pub fn is_sending(&self) -> bool {
        self.sending.is_some()
    }

    /// True if any operation is in flight.
    pub fn in_flight(&self) -> bool {
        self.receiving != Receiving::Off || self.is_sending()
    }

    /// True once `shut_down` has been called.
    pub fn is_shut_down(&self) -> bool {
        self.is_shut_down
    }

    /// Bytes of the send in flight that the kernel has not accepted yet.
    #[inline]
    pub fn unsent_bytes(&self) -> usize {
        self.sending.unwrap_or(0)
    }

    /// The part of the send in flight that has gone out. Its memory is free only at the end of the send.
    pub fn retained_bytes(&self) -> usize {
        self.sending.map_or(0, |unsent_bytes| self.began_bytes.saturating_sub(unsent_bytes))
    }

    /// Bytes allocated for the send in flight. Large values count only if nothing else refers to them.
    pub fn held_bytes(&self) -> usize {
        self.sending_held_bytes + self.encryption.as_ref().map_or(0, |encryption| encryption.held_bytes())
    }

    /// Frees the buffers that are kept for reuse.
    pub fn shrink(&mut self) {
        self.encryption.iter_mut().for_each(|encryption| encryption.shrink());
    }

    /// Starts a send. No other send may be in flight.
    #[inline(always)]
    pub fn send(&mut self, ring: &mut impl Ring, out: Outgoing) {
        debug_assert!(!self.is_sending());
        self.began_bytes = out.len();
        if self.is_encrypted() {
            return self.send_encrypted(ring, out);
        }
        self.sending = Some(self.began_bytes);
        self.sending_held_bytes = if out.splices.is_empty() { out.bytes.capacity() } else { held_bytes_of(&out) };
        ring.push(self.token, Op::Send { socket: self.socket, out });
    }

    /// Counts `out` as being sent, although it is sent only by `release_send`.
    pub fn hold_send(&mut self, out: &Outgoing) {
        (self.sending, self.sending_held_bytes, self.is_held) = (Some(out.len()), held_bytes_of(out), true);
        self.began_bytes = 0;
    }

    /// True between `hold_send` and the start of that send.
    pub fn is_held(&self) -> bool {
        self.is_held
    }

    /// Undoes `hold_send`.
    pub fn drop_held_send(&mut self) {
        (self.sending, self.sending_held_bytes, self.is_held) = (None, 0, false);
    }

    /// Starts the send that was held. Returns false if the socket has been shut down meanwhile.
    pub fn release_send(&mut self, ring: &mut impl Ring, out: Outgoing) -> bool {
        self.drop_held_send();
        if !self.is_shut_down {
            self.send(ring, out);
        }
        !self.is_shut_down
    }

    /// Handles a send completion. A short send is resumed, unless the socket is shut down.
    #[inline(always)]
    pub fn on_sent(&mut self, ring: &mut impl Ring, out: Outgoing, result: Result<usize, Errno>) -> Sent {
        if self.is_encrypted() {
            return self.on_ciphertext_sent(ring, out, result);
        }
        if result.is_ok() && out.sent < out.len() && !self.is_shut_down {
            self.sending = Some(out.len() - out.sent);
            ring.push(self.token, Op::Send { socket: self.socket, out });
            return Sent::Partial;
        }
        (self.sending, self.sending_held_bytes) = (None, 0);
        if result.is_ok() { Sent::Done(out) } else { Sent::Failed }
    }

    #[inline(never)]
    fn send_encrypted(&mut self, ring: &mut impl Ring, plaintext: Outgoing) {
        if let Some(ciphertext) = self.encryption.as_mut().map(|encryption| encryption.begin_send(plaintext)) {
            self.send_ciphertext(ring, ciphertext);
        }
    }

    fn send_ciphertext(&mut self, ring: &mut impl Ring, out: Outgoing) {
        let unsealed_bytes = self.encryption.as_ref().map_or(0, |encryption| encryption.unsealed_bytes());
        (self.sending, self.sending_held_bytes) = (Some(out.len() - out.sent + unsealed_bytes), out.bytes.capacity());
        ring.push(self.token, Op::Send { socket: self.socket, out });
    }

    #[inline(never)]
    fn on_ciphertext_sent(&mut self, ring: &mut impl Ring, out: Outgoing, result: Result<usize, Errno>) -> Sent {
        (self.sending, self.sending_held_bytes) = (None, 0);
        let Some(encryption) = self.encryption.as_mut().filter(|_| result.is_ok() && !self.is_shut_down) else {
            return Sent::Failed;
        };
        match if out.sent < out.len() { Ok(out) } else { encryption.continue_send(out) } {
            Ok(ciphertext) => self.send_ciphertext(ring, ciphertext),
            Err(plaintext) => return Sent::Done(plaintext),
        }
        Sent::Partial
    }

    /// Sends TLS's end-of-data record, if that is still to do. Returns true if it has started a send.
    pub fn send_close_notify(&mut self, ring: &mut impl Ring) -> bool {
        let record = self.encryption.as_mut().and_then(|encryption| encryption.close());
        record.map(|record| self.send_ciphertext(ring, record)).is_some()
    }

    /// Starts a multishot receive. No other receive may be in flight.
    #[inline]
    pub fn receive(&mut self, ring: &mut impl Ring) {
        debug_assert_eq!(self.receiving, Receiving::Off);
        self.receiving = Receiving::Stream;
        ring.push(self.token, Op::Recv { socket: self.socket });
    }

    /// Starts a `Direct` or `Head` receive into `into`. No other receive may be in flight.
    pub fn receive_into(&mut self, ring: &mut impl Ring, kind: Receiving, into: BytesMut) {
        debug_assert_eq!(self.receiving, Receiving::Off);
        self.receiving = kind;
        ring.push(self.token, Op::RecvInto { socket: self.socket, into });
    }

    /// Handles a completion of the multishot receive; `more` is false on its last one.
    ///
    /// # Errors
    /// The completion carries no data.
    #[inline]
    pub fn on_received(&mut self, result: Result<Option<Chunk>, Errno>, more: bool) -> Result<Chunk, NoData> {
        if !more {
            self.receiving = Receiving::Off;
        }
        result?.ok_or(NoData::Eof)
    }

    /// Handles the completion of `receive_into`, and returns the number of bytes received.
    ///
    /// # Errors
    /// The completion carries no data.
    pub fn on_filled(&mut self, result: Result<usize, Errno>) -> Result<usize, NoData> {
        self.receiving = Receiving::Off;
        Some(result?).filter(|count| *count > 0).ok_or(NoData::Eof)
    }

    /// Cancels the receive in flight if it is of this `kind`.
    pub fn cancel(&mut self, ring: &mut impl Ring, kind: Receiving) {
        if self.receiving == kind {
            self.receiving = Receiving::Cancelling;
            ring.push(self.token, Op::Cancel);
        }
    }

    /// Closes our side of the connection. Returns false if the ring cannot half-close this socket.
    pub fn finish_writing(&self, ring: &mut impl Ring) -> bool {
        ring.finish_writing(self.socket)
    }

    /// Makes the operations in flight complete, so that the socket can be closed.
    pub fn shut_down(&mut self, ring: &mut impl Ring) {
        self.is_shut_down = true;
        // With a receive in flight, close(2) alone would not even send a FIN.
        if self.in_flight() {
            ring.shutdown(self.socket);
        }
        // Cancel too: a multishot receive can miss a shutdown that follows unread bytes, and would then never complete.
        self.cancel(ring, Receiving::Stream);
    }

    /// Closes the socket. Nothing may be in flight.
    pub fn close(self, ring: &mut impl Ring) {
        assert!(!self.in_flight(), "a socket was closed with an operation in flight");
        ring.close(self.socket);
    }

    /// Takes the socket out of the ring, for use by another thread. A ring that cannot release sockets closes it.
    pub fn detach(self, ring: &mut impl Ring) -> Option<Stream> {
        assert!(!self.in_flight(), "a socket was detached with an operation in flight");
        let stream = Stream::from(ring.release(self.socket)?);
        match self.encryption {
            Some(encryption) => stream.with_tls(*encryption.session).ok(),
            None => Some(stream),
        }
    }
}
