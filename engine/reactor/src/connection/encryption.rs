//! TLS between a transport and its ring.
//!
//! ```text
//!   replies --seal a slice--> ciphertext --send--> complete: the next slice, or the replies' buffer goes back
//! ```
//!
//! Invariant: a connection holds the ciphertext of one slice at most, however large the values in its replies are.

use std::io::IoSlice;

use tls::Session;
use uring::Outgoing;

/// The most plaintext in one send, in bytes.
const SLICE_BYTES: usize = 64 * 1024;
/// An upper bound on what TLS adds to a slice: four records, and a key update.
const OVERHEAD_BYTES: usize = 256;

/// The TLS state of a connection.
#[derive(Debug)]
pub struct Encryption {
    /// The session, whose handshake is complete.
    pub session: Box<Session>,
    /// The data that is being sent. Its `sent` counts the bytes that have been sealed.
    plaintext: Outgoing,
    /// The ciphertext buffer of the last send, for reuse.
    spare: Vec<u8>,
    is_closed: bool,
}

impl Encryption {
    /// Wraps an established session.
    pub fn new(session: Box<Session>) -> Encryption {
        Encryption { session, plaintext: Outgoing::default(), spare: Vec::new(), is_closed: false }
    }

    /// Takes the data of a send, and returns the ciphertext of its first slice.
    pub fn begin_send(&mut self, plaintext: Outgoing) -> Outgoing {
        self.plaintext = plaintext;
        self.seal_slice()
    }

    /// Plaintext bytes of the current send that have not been sealed.
    pub fn unsealed_bytes(&self) -> usize {
        self.plaintext.len() - self.plaintext.sent
    }

    /// Takes back ciphertext that has been sent. Returns the next slice, or as an error the data of the finished send.
    pub fn continue_send(&mut self, sent: Outgoing) -> Result<Outgoing, Outgoing> {
        self.spare = sent.bytes;
        self.spare.clear();
        if self.unsealed_bytes() == 0 { Err(std::mem::take(&mut self.plaintext)) } else { Ok(self.seal_slice()) }
    }

    /// Returns the record that ends this side's data, on the first call only.
    pub fn close(&mut self) -> Option<Outgoing> {
        let mut bytes = Vec::new();
        (!std::mem::replace(&mut self.is_closed, true)).then(|| {
            self.session.close(&mut bytes);
            Outgoing { bytes, ..Outgoing::default() }
        })
    }

    /// Bytes allocated for the data that is being sent and for the next ciphertext.
    pub fn held_bytes(&self) -> usize {
        self.plaintext.bytes.capacity() + self.spare.capacity()
    }

    /// Frees the ciphertext buffer.
    pub fn shrink(&mut self) {
        self.spare = Vec::new();
    }

    fn seal_slice(&mut self) -> Outgoing {
        let (mut ciphertext, count) = (std::mem::take(&mut self.spare), self.unsealed_bytes().min(SLICE_BYTES));
        ciphertext.reserve_exact(count + OVERHEAD_BYTES);
        let Outgoing { bytes, splices, sent } = &self.plaintext;
        if splices.is_empty() {
            self.session.seal(&[IoSlice::new(&bytes[*sent..][..count])], &mut ciphertext);
        } else {
            self.session.seal(&parts_of(&self.plaintext, count), &mut ciphertext);
        }
        self.plaintext.sent += count;
        Outgoing { bytes: ciphertext, ..Outgoing::default() }
    }
}

/// The next `count` bytes of `out` in wire order.
fn parts_of(out: &Outgoing, mut count: usize) -> Vec<IoSlice<'_>> {
    let (mut skipped, mut from, mut parts) = (out.sent, 0, Vec::new());
    let splices = out.splices.iter().map(|splice| (splice.at, &splice.value[..]));
    for (at, value) in splices.chain([(out.bytes.len(), &[][..])]) {
        for part in [&out.bytes[std::mem::replace(&mut from, at)..at], value] {
            let rest = part.get(skipped..).unwrap_or_default();
            let taken = &rest[..rest.len().min(count)];
            (skipped, count) = (skipped.saturating_sub(part.len()), count - taken.len());
            parts.extend((!taken.is_empty()).then(|| IoSlice::new(taken)));
        }
    }
    parts
}

#[cfg(test)]
mod tests {
    use uring::Splice;

    use super::*;

    #[test]
    fn every_slice_of_replies_with_large_values_is_in_wire_order() {
        let splices =
            [(0, "AB"), (2, "CDE"), (2, "F"), (5, "GH")].map(|(at, value)| Splice { at, value: value.into() });
        let (mut out, wire) =
            (Outgoing { bytes: b"12345".to_vec(), splices: splices.into(), sent: 0 }, b"AB12CDEF345GH");
        for (from, to) in (0..=wire.len()).flat_map(|to| (0..=to).map(move |from| (from, to))) {
            out.sent = from;
            let parts: Vec<u8> = parts_of(&out, to - from).iter().flat_map(|part| part.to_vec()).collect();
            assert_eq!(parts, wire[from..to]);
        }
    }
}
