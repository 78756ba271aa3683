//! One side of a TLS connection, without I/O.
//!
//! Invariant: ciphertext must be sent in the order in which the methods have appended it.

use std::io::{self, BufRead, IoSlice, Write};

use rustls::{Connection, Error, HandshakeKind};

use crate::certificate::Certificate;
use crate::{Failure, NameField};

/// The most input that rustls holds back: one handshake message.
const INCOMPLETE_BYTES_MAX: usize = 64 * 1024;

/// The state of a session. It begins with the handshake, which `open` and `take_output` drive.
#[derive(Debug)]
pub struct Session {
    connection: Connection,
    incomplete_bytes: usize,
    has_peer_closed: bool,
}

impl Session {
    pub(crate) fn new(mut connection: Connection) -> Session {
        // Callers bound what they seal, and `seal` drains the buffer at once.
        connection.set_buffer_limit(None);
        Session { connection, incomplete_bytes: 0, has_peer_closed: false }
    }

    /// Consumes `ciphertext`, and appends the contents of all complete records to `plaintext`.
    ///
    /// # Errors
    /// The session has ended. `take_output` then yields an alert for the peer.
    pub fn open(&mut self, mut ciphertext: &[u8], plaintext: &mut Vec<u8>) -> Result<(), Failure> {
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
}
