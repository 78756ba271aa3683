//! Session tickets with a time limit. The client stores the ticket, so resumption costs the server no memory.

use std::sync::Arc;
use std::time::Duration;

use rustls::pki_types::UnixTime;
use rustls::server::ProducesTickets;

use crate::certificate::Certificate;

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
        let is_valid = client_certificate(state).is_none_or(|it| it.check_validity((self.now)()).is_ok());
        (age_s <= self.timeout.as_secs() && is_valid).then(|| state.to_vec())
    }
}

/// The first certificate in a session's state. rustls has no parser for that, but puts a 24-bit length before each.
fn client_certificate(state: &[u8]) -> Option<Certificate> {
    (0..state.len()).find_map(|at| match &state[at..] {
        [0, high, low, rest @ ..] => Certificate::parse(rest.get(..usize::from(u16::from_be_bytes([*high, *low])))?),
        _ => None,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at<const SECONDS: u64>() -> UnixTime {
        UnixTime::since_unix_epoch(Duration::from_secs(SECONDS))
    }

    #[test]
    fn a_ticket_expires() {
        let tickets = Tickets { now: at::<1000>, ..Tickets::new(Duration::from_secs(300)).unwrap() };
        let ticket = tickets.encrypt(b"state").unwrap();
        let tickets = Tickets { now: at::<1300>, ..tickets };
        assert_eq!(tickets.decrypt(&ticket).unwrap(), b"state");
        assert_eq!(Tickets { now: at::<1301>, ..tickets }.decrypt(&ticket), None);
    }
}
