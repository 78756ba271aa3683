//! One side of a TLS connection, without I/O.
//!
//! Invariant: ciphertext must be sent in the order in which the methods have appended it.

use std::io::{self, BufRead, IoSlice, Write};
use std::sync::Arc;

use rustls::{Connection, Error, HandshakeKind, ServerConfig, ServerConnection};

use crate::certificate::Certificate;
use crate::{Failure, NameField, sni};

/// The most input that rustls holds back: one handshake message.
const INCOMPLETE_BYTES_MAX: usize = 64 * 1024;

/// The state of a session. It begins with the handshake, which `open` and `take_output` drive.
#[derive(Debug)]
pub struct Session {
    connection: Connection,
    /// `None` once no ClientHello needs attention.
    hello: Option<Box<Hello>>,
    incomplete_bytes: usize,
    has_peer_closed: bool,
}

/// How a server treats the start of a client's input. [`sni`] has the reasons.
#[derive(Debug)]
enum Hello {
    /// Keeps the input, to start again with `fallback` if rustls refuses the server name.
    Kept { input: Vec<u8>, fallback: Arc<ServerConfig> },
    /// The handshake has started again.
    Filtered(sni::Filter),
}

impl Session {
    pub(crate) fn new(mut connection: Connection, fallback: Option<Arc<ServerConfig>>) -> Session {
        // Callers bound what they seal, and `seal` drains the buffer at once.
        connection.set_buffer_limit(None);
        let hello = fallback.map(|fallback| Box::new(Hello::Kept { input: Vec::new(), fallback }));
        Session { connection, hello, incomplete_bytes: 0, has_peer_closed: false }
    }

    /// Consumes `ciphertext`, and appends the contents of all complete records to `plaintext`.
    ///
    /// # Errors
    /// The session has ended. `take_output` then yields an alert for the peer.
    pub fn open(&mut self, ciphertext: &[u8], plaintext: &mut Vec<u8>) -> Result<(), Failure> {
        match self.hello.take() {
            None => self.read(ciphertext, plaintext),
            Some(hello) => self.read_hello(*hello, ciphertext, plaintext),
        }
    }

    /// Encrypts the concatenation of `parts`, and appends the records to `ciphertext`.
    pub fn seal(&mut self, parts: &[IoSlice<'_>], ciphertext: &mut Vec<u8>) {
        let written = self.connection.writer().write_vectored(parts);
        debug_assert_eq!(written.ok(), Some(parts.iter().map(|part| part.len()).sum()), "there is no buffer limit");
        self.take_output(ciphertext);
    }

    /// Appends the record that ends this side's data.
    pub fn close(&mut self, ciphertext: &mut Vec<u8>) {
        self.connection.send_close_notify();
        self.take_output(ciphertext);
    }

    /// Appends the handshake messages and alerts that are due. After the handshake they can wait for the next `seal`.
    pub fn take_output(&mut self, ciphertext: &mut Vec<u8>) {
        while self.connection.wants_write() {
            self.connection.write_tls(ciphertext).expect("writing to a vector succeeds");
        }
    }

    /// True until the handshake is complete.
    pub fn is_handshaking(&self) -> bool {
        self.connection.is_handshaking()
    }

    /// True if the handshake has resumed an earlier session.
    pub fn is_resumed(&self) -> bool {
        self.connection.handshake_kind() == Some(HandshakeKind::Resumed)
    }

    /// True once the peer has ended its data. Later input is ignored.
    #[inline]
    pub fn has_peer_closed(&self) -> bool {
        self.has_peer_closed
    }

    /// An estimate of the buffered input that is not a complete record yet, in bytes.
    #[inline]
    pub fn incomplete_bytes(&self) -> usize {
        self.incomplete_bytes.min(INCOMPLETE_BYTES_MAX)
    }

    /// The protocol that ALPN has selected.
    pub fn protocol(&self) -> Option<&[u8]> {
        self.connection.alpn_protocol()
    }

    /// The names in a field of the peer's verified certificate. `None` if it has presented none.
    pub fn peer_names(&self, field: NameField) -> Option<Vec<String>> {
        let leaf = self.connection.peer_certificates().and_then(|chain| Certificate::parse(chain.first()?));
        leaf.map(|leaf| leaf.names(field))
    }

    #[cold]
    fn read_hello(&mut self, hello: Hello, ciphertext: &[u8], plaintext: &mut Vec<u8>) -> Result<(), Failure> {
        match hello {
            Hello::Kept { mut input, fallback } => {
                let result = self.read(ciphertext, plaintext);
                if self.connection.handshake_kind().is_some() {
                    return result;
                }
                input.extend_from_slice(ciphertext);
                if result.as_ref().is_err_and(|failure| sni::may_have_caused(&failure.0)) {
                    *self = Session::new(ServerConnection::new(fallback).map_err(Failure)?.into(), None);
                    return self.read_hello(Hello::Filtered(sni::Filter::default()), &input, plaintext);
                }
                self.hello = (input.len() <= sni::HELD_BYTES_MAX).then(|| Box::new(Hello::Kept { input, fallback }));
                result
            }
            Hello::Filtered(mut filter) => {
                let mut passed = Vec::new();
                let is_needed = filter.pass(ciphertext, &mut passed);
                self.read(&passed, plaintext)?;
                // No second ClientHello follows, and an encrypted message could look like one.
                if matches!(self.connection.handshake_kind(), Some(HandshakeKind::Full | HandshakeKind::Resumed)) {
                    return self.read(&filter.into_held(), plaintext);
                }
                self.hello = is_needed.then(|| Box::new(Hello::Filtered(filter)));
                Ok(())
            }
        }
    }

    fn read(&mut self, mut ciphertext: &[u8], plaintext: &mut Vec<u8>) -> Result<(), Failure> {
        let general = |error: io::Error| Failure(Error::General(error.to_string()));
        while !ciphertext.is_empty() && !self.has_peer_closed {
            let was_handshaking = self.connection.is_handshaking();
            self.incomplete_bytes += self.connection.read_tls(&mut ciphertext).map_err(general)?;
            let state = self.connection.process_new_packets().map_err(Failure)?;
            let (mut left, mut reader) = (state.plaintext_bytes_to_read(), self.connection.reader());
            if left > 0 || was_handshaking {
                self.incomplete_bytes = 0;
            }
            while left > 0 {
                let record = reader.fill_buf().map_err(general)?;
                let count = record.len();
                plaintext.extend_from_slice(record);
                reader.consume(count);
                left -= count;
            }
            self.has_peer_closed = state.peer_has_closed();
        }
        Ok(())
    }
}
