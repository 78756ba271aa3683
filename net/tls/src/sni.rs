//! Serves clients whose server name (SNI) is not a host name, such as `host:6379`.
//!
//! Pinion ignores the server name, but rustls ends such a handshake and has no setting for it. The handshake then
//! starts again, with the extension hidden under a type that rustls ignores. Both sides authenticate the ClientHello as
//! it was sent, so the type is changed back wherever rustls hashes the message or has a signature of it checked.
//!
//! Invariants
//! - [`swap_types`] is its own inverse, so the handshake authenticates exactly the bytes that were received. If a later
//!   rustls hashed the message in other pieces, these handshakes would fail; none would be weakened.
//! - The handshakes of other clients are not changed.

use std::sync::LazyLock;

use rustls::crypto::hash::{Context, Hash, HashAlgorithm, Output};
use rustls::crypto::ring::ALL_CIPHER_SUITES;
use rustls::crypto::{CipherSuiteCommon, CryptoProvider};
use rustls::{Error, InvalidMessage, PeerMisbehaved, SupportedCipherSuite, Tls12CipherSuite, Tls13CipherSuite};

use crate::encoding::big_endian;

const HANDSHAKE: u8 = 22;
const CLIENT_HELLO: u8 = 1;
const RECORD_HEADER_BYTES: usize = 5;
const MESSAGE_HEADER_BYTES: usize = 4;
const SERVER_NAME: [u8; 2] = [0, 0];
/// An extension type from the range for private use.
const HIDDEN_NAME: [u8; 2] = [0xff, 0x53];
/// A client sends a second ClientHello if the server asks for another key share.
const HELLOS_MAX: u8 = 2;
/// The most input that is kept while a ClientHello is incomplete. A usual one has 2 KiB at most, and a ticket.
pub(crate) const HELD_BYTES_MAX: usize = 16 * 1024;

/// True if rustls may have refused a ClientHello for its server name.
pub(crate) fn may_have_caused(error: &Error) -> bool {
    matches!(
        error,
        Error::PeerMisbehaved(PeerMisbehaved::ServerNameMustContainOneHostName)
            | Error::InvalidMessage(InvalidMessage::IllegalEmptyValue)
    )
}

/// Hides the server name in the ClientHello messages at the start of a client's records.
#[derive(Debug, Default)]
pub(crate) struct Filter {
    /// The input that has not been passed on. It begins with a record.
    held: Vec<u8>,
    /// The whole records at the start of `held`, in bytes.
    scanned_bytes: usize,
    /// Their contents: the start of a ClientHello.
    hello: Vec<u8>,
    hello_count: u8,
}

impl Filter {
    /// Appends to `output` what rustls can read now. Returns false once later input needs no filter, and then holds
    /// nothing back.
    pub fn pass(&mut self, input: &[u8], output: &mut Vec<u8>) -> bool {
        self.held.extend_from_slice(input);
        let mut is_needed = true;
        while is_needed && let Some((kind, contents)) = record(&self.held[self.scanned_bytes..]) {
            self.scanned_bytes += RECORD_HEADER_BYTES + contents.len();
            if kind == HANDSHAKE && self.hello.first().or(contents.first()) == Some(&CLIENT_HELLO) {
                self.hello.extend_from_slice(contents);
                if message_bytes(&self.hello).is_none_or(|bytes| self.hello.len() < bytes) {
                    continue;
                }
                self.rewrite_hello();
                is_needed = self.hello_count < HELLOS_MAX;
            } else {
                is_needed = kind != HANDSHAKE && self.hello.is_empty();
            }
            output.extend(self.held.drain(..std::mem::take(&mut self.scanned_bytes)));
        }
        is_needed &= self.held.len() <= HELD_BYTES_MAX;
        if !is_needed {
            output.append(&mut self.held);
        }
        is_needed
    }

    /// Ends the filter, and returns the input that it has held back.
    pub fn into_held(self) -> Vec<u8> {
        self.held
    }

    /// Changes the complete message in the records that it came in.
    fn rewrite_hello(&mut self) {
        let mut hello = std::mem::take(&mut self.hello);
        swap_types(&mut hello);
        let (mut at, mut rest) = (0, &hello[..]);
        while let Some((_, contents)) = record(&self.held[at..self.scanned_bytes])
            && let Some(piece) = rest.split_off(..contents.len())
        {
            at += RECORD_HEADER_BYTES + piece.len();
            self.held[at - piece.len()..at].copy_from_slice(piece);
        }
        self.hello_count += 1;
    }
}

/// Handshake messages as the client has sent them. Only the first may be a ClientHello, and it may be cut short.
pub(crate) fn restore(messages: &[u8]) -> Vec<u8> {
    let mut restored = messages.to_vec();
    swap_types(&mut restored);
    restored
}

/// The same cryptography for a handshake behind a [`Filter`].
pub(crate) fn restoring(provider: &CryptoProvider) -> CryptoProvider {
    static HASHES: LazyLock<Vec<Restoring<&dyn Hash>>> =
        LazyLock::new(|| ALL_CIPHER_SUITES.iter().map(|suite| Restoring(common(suite).hash_provider)).collect());
    // rustls needs suites that are never freed.
    static SUITES: LazyLock<Vec<SupportedCipherSuite>> = LazyLock::new(|| {
        let with_hash = |(suite, hash): (&SupportedCipherSuite, &'static Restoring<&dyn Hash>)| {
            let common = CipherSuiteCommon { hash_provider: hash, ..*common(suite) };
            match *suite {
                SupportedCipherSuite::Tls12(it) => (&*Box::leak(Box::new(Tls12CipherSuite { common, ..*it }))).into(),
                SupportedCipherSuite::Tls13(it) => (&*Box::leak(Box::new(Tls13CipherSuite { common, ..*it }))).into(),
            }
        };
        ALL_CIPHER_SUITES.iter().zip(HASHES.iter()).map(with_hash).collect()
    });
    let find = |suite: &SupportedCipherSuite| SUITES.iter().find(|it| it.suite() == suite.suite()).copied();
    CryptoProvider { cipher_suites: provider.cipher_suites.iter().filter_map(find).collect(), ..provider.clone() }
}

fn common(suite: &SupportedCipherSuite) -> &'static CipherSuiteCommon {
    match suite {
        SupportedCipherSuite::Tls12(suite) => &suite.common,
        SupportedCipherSuite::Tls13(suite) => &suite.common,
    }
}

/// A hash function, or its state, that applies [`restore`] to the transcript of a handshake.
struct Restoring<T>(T);

impl Hash for Restoring<&dyn Hash> {
    fn start(&self) -> Box<dyn Context> {
        Box::new(Restoring(self.0.start()))
    }

    fn hash(&self, bytes: &[u8]) -> Output {
        self.0.hash(bytes)
    }

    fn output_len(&self) -> usize {
        self.0.output_len()
    }

    fn algorithm(&self) -> HashAlgorithm {
        self.0.algorithm()
    }
}

impl Context for Restoring<Box<dyn Context>> {
    fn fork_finish(&self) -> Output {
        self.0.fork_finish()
    }

    fn fork(&self) -> Box<dyn Context> {
        Box::new(Restoring(self.0.fork()))
    }

    fn finish(self: Box<Self>) -> Output {
        self.0.finish()
    }

    fn update(&mut self, messages: &[u8]) {
        self.0.update(&restore(messages));
    }
}

/// The type and the contents of the first record, if it is complete.
fn record(records: &[u8]) -> Option<(u8, &[u8])> {
    let (&[kind, _, _, high, low], rest) = records.split_first_chunk::<RECORD_HEADER_BYTES>()?;
    Some((kind, rest.get(..usize::from(u16::from_be_bytes([high, low])))?))
}

/// The size of the first message, with its header.
fn message_bytes(messages: &[u8]) -> Option<usize> {
    Some(MESSAGE_HEADER_BYTES + big_endian(messages.get(1..MESSAGE_HEADER_BYTES)?))
}

/// If the first message is a ClientHello, exchanges the extension types [`SERVER_NAME`] and [`HIDDEN_NAME`] in it.
fn swap_types(messages: &mut [u8]) -> Option<()> {
    let end = message_bytes(messages).filter(|_| messages[0] == CLIENT_HELLO)?.min(messages.len());
    let hello = &mut messages[..end];
    // After the version and the random bytes come the session, the suites and the compression methods.
    let mut at = MESSAGE_HEADER_BYTES + 2 + 32;
    for length_bytes in [1, 2, 1] {
        at += length_bytes + big_endian(hello.get(at..at + length_bytes)?);
    }
    at += 2;
    while let Some((kind, length)) = hello.get_mut(at..at + 4).and_then(|it| it.split_first_chunk_mut()) {
        *kind = match *kind {
            SERVER_NAME => HIDDEN_NAME,
            HIDDEN_NAME => SERVER_NAME,
            other => other,
        };
        at += 4 + big_endian(length);
    }
    Some(())
}

#[cfg(test)]
mod tests {
    use super::*;

    const CHANGE_CIPHER_SPEC: u8 = 20;

    fn hello(first_type: [u8; 2], second_type: [u8; 2]) -> Vec<u8> {
        let extensions = [&first_type[..], &[0, 2, 0, 0], &second_type, &[0, 0]].concat();
        let body = [&[3, 3][..], &[0; 32], &[0, 0, 2, 0x13, 1, 1, 0, 0, 10], &extensions].concat();
        [vec![CLIENT_HELLO, 0, 0, body.len() as u8], body].concat()
    }

    fn records(kind: u8, contents: &[u8], record_bytes: usize) -> Vec<u8> {
        contents.chunks(record_bytes).flat_map(|it| [&[kind, 3, 3, 0, it.len() as u8], it].concat()).collect()
    }

    #[test]
    fn restoring_twice_changes_nothing_whatever_the_message() {
        let whole = hello(SERVER_NAME, HIDDEN_NAME);
        for (at, byte) in (0..whole.len()).flat_map(|at| [0, 1, 0x53, 0xff].map(|byte| (at, byte))) {
            let mut changed = whole.clone();
            changed[at] = byte;
            (0..=whole.len()).for_each(|end| assert_eq!(restore(&restore(&changed[..end])), changed[..end]));
        }
    }

    #[test]
    fn two_hellos_are_rewritten_however_they_are_split() {
        let (sent, hidden) = (hello(SERVER_NAME, HIDDEN_NAME), hello(HIDDEN_NAME, SERVER_NAME));
        for (record_bytes, piece_bytes) in (1..60).flat_map(|bytes| [1, 7, 1000].map(|piece| (bytes, piece))) {
            let stream = |hello: &[u8]| {
                let hello = records(HANDSHAKE, hello, record_bytes);
                [hello.clone(), records(CHANGE_CIPHER_SPEC, &[1], 1), hello, records(HANDSHAKE, &sent, 99)].concat()
            };
            let (mut filter, mut output, input) = (Filter::default(), Vec::new(), stream(&sent));
            let mut pieces = input.chunks(piece_bytes);
            assert!(!pieces.all(|piece| filter.pass(piece, &mut output)));
            output.extend(pieces.flatten());
            assert_eq!(output, stream(&hidden), "{record_bytes} {piece_bytes}");
        }
    }

    #[test]
    fn an_endless_hello_is_not_held_back() {
        let (mut filter, mut output) = (Filter::default(), Vec::new());
        assert!(filter.pass(&records(HANDSHAKE, &[CLIENT_HELLO, 0xff, 0xff, 0xff], 4), &mut output));
        assert!(!filter.pass(&records(HANDSHAKE, &[0; HELD_BYTES_MAX], 200), &mut output));
        assert!(output.len() > HELD_BYTES_MAX);
    }
}
