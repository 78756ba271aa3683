//! Session tickets with a time limit. The client stores the ticket, so resumption costs the server no memory.
//!
//! Invariant: a session resumes only if it is known to have no client certificate, or one that is still valid. Any
//! other ticket leads to a full handshake.

use std::sync::Arc;
use std::time::Duration;

use rustls::pki_types::UnixTime;
use rustls::server::ProducesTickets;

use crate::certificate::Certificate;
use crate::encoding::big_endian;

/// Encrypts tickets together with their time of issue. The keys exist only in memory, and rotate every six hours.
#[derive(Debug)]
pub(crate) struct Tickets {
    cipher: Arc<dyn ProducesTickets>,
    timeout: Duration,
    now: fn() -> UnixTime,
}

impl Tickets {
    /// Creates new keys; `None` if the system provides no random numbers.
    pub fn new(timeout: Duration) -> Option<Tickets> {
        Some(Tickets { cipher: rustls::crypto::ring::Ticketer::new().ok()?, timeout, now: UnixTime::now })
    }
}

impl ProducesTickets for Tickets {
    fn enabled(&self) -> bool {
        true
    }

    fn lifetime(&self) -> u32 {
        self.timeout.as_secs().min(self.cipher.lifetime().into()) as u32
    }

    fn encrypt(&self, state: &[u8]) -> Option<Vec<u8>> {
        self.cipher.encrypt(&[&(self.now)().as_secs().to_le_bytes(), state].concat())
    }

    fn decrypt(&self, ticket: &[u8]) -> Option<Vec<u8>> {
        let plaintext = self.cipher.decrypt(ticket)?;
        let (issued_at_s, state) = plaintext.split_first_chunk()?;
        let age_s = (self.now)().as_secs().abs_diff(u64::from_le_bytes(*issued_at_s));
        // Each resumption yields a new ticket, so their age alone would let a client outlast its certificate.
        if let Some(certificates) = client_certificates(state)? {
            Certificate::parse(State(certificates).prefixed(3)?)?.check_validity((self.now)()).ok()?;
        }
        (age_s <= self.timeout.as_secs()).then(|| state.to_vec())
    }
}

/// The certificates in a session's state, each after its 24-bit length; none if the client has presented none.
///
/// rustls keeps this format private, so every field is read, and the result is `None` unless all of them fit.
fn client_certificates(state: &[u8]) -> Option<Option<&[u8]>> {
    let mut fields = State(state);
    let _server_name = fields.optional(1)?;
    let _version_and_suite = fields.take(4).filter(|it| matches!(it, [3, 3 | 4, ..]))?;
    let _secret = fields.prefixed(1)?;
    let _is_secret_extended = fields.flag()?;
    let certificates = fields.optional(3)?;
    let _protocol = fields.optional(1)?;
    let _application_bytes = fields.prefixed(2)?;
    let _time_and_age_offset = fields.take(8 + 4)?;
    fields.0.is_empty().then_some(certificates)
}

/// The fields of a session's state that have not been read.
struct State<'a>(&'a [u8]);

impl<'a> State<'a> {
    fn take(&mut self, bytes: usize) -> Option<&'a [u8]> {
        self.0.split_off(..bytes)
    }

    fn flag(&mut self) -> Option<bool> {
        self.0.split_off_first().filter(|byte| **byte <= 1).map(|byte| *byte == 1)
    }

    /// A field that begins with its length.
    fn prefixed(&mut self, length_bytes: usize) -> Option<&'a [u8]> {
        let length = big_endian(self.take(length_bytes)?);
        self.take(length)
    }

    /// Such a field, if the flag before it is set.
    fn optional(&mut self, length_bytes: usize) -> Option<Option<&'a [u8]>> {
        if self.flag()? { self.prefixed(length_bytes).map(Some) } else { Some(None) }
    }
}

#[cfg(test)]
mod tests {
    use rustls::pki_types::CertificateDer;
    use rustls::pki_types::pem::PemObject;

    use super::*;

    fn at<const SECONDS: u64>() -> UnixTime {
        UnixTime::since_unix_epoch(Duration::from_secs(SECONDS))
    }

    /// The state of a session without a server name or ALPN.
    fn state(certificates: &[u8]) -> Vec<u8> {
        [&[0, 3, 4, 0x13, 1, 2, 7, 7, 0], certificates, &[0, 0, 0], &[9; 12]].concat()
    }

    #[test]
    fn a_state_that_is_not_understood_is_not_resumed() {
        let (tickets, anonymous) = (Tickets::new(Duration::from_secs(300)).unwrap(), state(&[0]));
        let is_resumed = |state: &[u8]| tickets.decrypt(&tickets.encrypt(state).unwrap()).is_some();
        assert!(is_resumed(&anonymous));
        assert!((0..anonymous.len()).all(|end| !is_resumed(&anonymous[..end])));
        assert!(!is_resumed(&[&anonymous[..], &[0]].concat()));
        for certificates in [&[2][..], &[1, 0, 0, 0], &[1, 0, 0, 5, 0, 0, 2, 0x30, 0]] {
            assert!(!is_resumed(&state(certificates)), "{certificates:?}");
        }
    }

    #[test]
    fn a_ticket_ends_with_the_certificate_of_its_client() {
        const END_S: u64 = 4_102_444_800;
        let authority = testkit::Authority::default();
        let leaf = CertificateDer::from_pem_file(authority.issue_until("client", 2100).certificate).unwrap();
        let prefixed = |bytes: &[u8]| [&bytes.len().to_be_bytes()[size_of::<usize>() - 3..], bytes].concat();
        let tickets = Tickets { now: at::<END_S>, ..Tickets::new(Duration::from_secs(300)).unwrap() };
        let ticket = tickets.encrypt(&state(&[vec![1], prefixed(&prefixed(&leaf))].concat())).unwrap();
        assert!(tickets.decrypt(&ticket).is_some());
        assert_eq!(Tickets { now: at::<{ END_S + 1 }>, ..tickets }.decrypt(&ticket), None);
    }

    #[test]
    fn a_ticket_expires() {
        let tickets = Tickets { now: at::<1000>, ..Tickets::new(Duration::from_secs(300)).unwrap() };
        let ticket = tickets.encrypt(&state(&[0])).unwrap();
        let tickets = Tickets { now: at::<1300>, ..tickets };
        assert_eq!(tickets.decrypt(&ticket).unwrap(), state(&[0]));
        assert_eq!(Tickets { now: at::<1301>, ..tickets }.decrypt(&ticket), None);
    }
}
