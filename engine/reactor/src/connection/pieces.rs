//! Output that takes several sends: replies with many large values, and long replies that are written in steps.
//!
//! ```text
//! [ ready, ready ]   [ long reply | what follows it ]   [ long reply | what follows it ]
//!   can be sent        its chunks join `ready`
//! ```
//!
//! Invariant: a long reply is written only as fast as the client takes it, unless it is hurried.

use std::collections::VecDeque;

use cache::{Cache, LongReply};
use protocol::{Piece, Spliced};
use uring::{Outgoing, Splice};

/// The most large values in one send. A send has at most 64 iovecs, two per value, and resuming a short send must not
/// scan a hundred thousand values.
pub const SPLICES_PER_SEND: usize = 32;

/// The sends that precede a connection's other output.
#[derive(Default)]
pub struct Pieces {
    ready: VecDeque<Outgoing>,
    long: VecDeque<(LongReply, Vec<Outgoing>)>,
    /// The wire bytes and the allocated bytes of all sends.
    wire_bytes: usize,
    held_bytes: usize,
    /// The connection is queued for a step.
    pub is_scheduled: bool,
    /// Up to so many bytes are written without waiting for the client, so that long replies release the values that
    /// they share.
    ahead_bytes: usize,
}

impl Pieces {
    /// Appends output, in one linear pass.
    pub fn push(&mut self, Piece { bytes, splices }: Piece) {
        let (mut from, mut group) = (0, Vec::new());
        for Spliced { at, value, deferred } in splices {
            if deferred.is_some() || group.len() == SPLICES_PER_SEND {
                self.push_send(Outgoing {
                    bytes: bytes[from..at].to_vec(),
                    splices: std::mem::take(&mut group),
                    sent: 0,
                });
                from = at;
            }
            if let Some(deferred) = deferred {
                self.long.push_back((LongReply::new(deferred), Vec::new()));
                // Skip the placeholder.
                from += 1;
            } else {
                group.push(Splice { at: at - from, value });
            }
        }
        let bytes = if from == 0 { bytes } else { bytes[from..].to_vec() };
        self.push_send(Outgoing { bytes, splices: group, sent: 0 });
    }

    fn push_send(&mut self, out: Outgoing) {
        if !out.is_empty() {
            self.count(&out);
            match self.long.back_mut() {
                Some((_, following)) => following.push(out),
                None => self.ready.push_back(out),
            }
        }
    }

    fn count(&mut self, out: &Outgoing) {
        self.wire_bytes += out.len();
        self.held_bytes += held_bytes_of(out);
    }

    /// Takes the next send, unless it has yet to be written.
    pub fn take(&mut self) -> Option<Outgoing> {
        let out = self.ready.pop_front()?;
        self.wire_bytes -= out.len();
        // A value may have lost its other owners since it was counted.
        self.held_bytes = self.held_bytes.saturating_sub(held_bytes_of(&out));
        Some(out)
    }

    /// True if everything has been taken.
    pub fn is_empty(&self) -> bool {
        self.ready.is_empty() && self.long.is_empty()
    }

    /// Calls `each` with all its bytes, in wire order.
    pub fn for_each(&self, each: &mut dyn FnMut(&[u8])) {
        let of_send = |out: &Outgoing, each: &mut dyn FnMut(&[u8])| {
            let mut from = 0;
            for Splice { at, value } in &out.splices {
                each(&out.bytes[std::mem::replace(&mut from, *at)..*at]);
                each(value);
            }
            each(&out.bytes[from..]);
        };
        self.ready.iter().for_each(|out| of_send(out, each));
        for (long, following) in &self.long {
            each(&long.rest());
            following.iter().for_each(|out| of_send(out, each));
        }
    }

    /// The size on the wire, with an estimate for what is not written.
    pub fn wire_bytes(&self) -> usize {
        self.wire_bytes + self.long.iter().map(|(long, _)| long.remaining_bytes()).sum::<usize>()
    }

    /// Allocated bytes, without the values that the store has too.
    pub fn held_bytes(&self) -> usize {
        self.held_bytes + self.long.front().map_or(0, |(long, _)| long.held_bytes())
    }

    /// The long reply that should be continued now.
    pub fn due(&self, is_output_full: bool) -> Option<&LongReply> {
        let is_due = self.ready.is_empty() || self.wire_bytes < self.ahead_bytes && !is_output_full;
        self.long.front().map(|(long, _)| long).filter(|_| is_due)
    }

    /// Writes up to `bytes_max` ahead of the client if a long reply's command ran before `before_us`. Returns true if
    /// so.
    pub fn hurry(&mut self, before_us: u64, bytes_max: usize) -> bool {
        let is_late = self.long.front().is_some_and(|(long, _)| long.began_us() < before_us);
        self.ahead_bytes = if is_late { bytes_max } else { 0 };
        is_late
    }

    /// Runs a step of the first long reply. Returns true if that has added output.
    pub fn write_step(&mut self, cache: &mut Cache) -> bool {
        let (Some((long, _)), mut chunks) = (self.long.front_mut(), Vec::new()) else { return false };
        let (is_done, has_chunks) = (cache.write_step(long, &mut chunks), !chunks.is_empty());
        for Piece { bytes, splices } in chunks.into_iter().filter(|chunk| !chunk.bytes.is_empty()) {
            let splices = splices.into_iter().map(|Spliced { at, value, .. }| Splice { at, value }).collect();
            let out = Outgoing { bytes, splices, sent: 0 };
            self.count(&out);
            self.ready.push_back(out);
        }
        if let Some((_, following)) = self.long.pop_front_if(|_| is_done) {
            self.ready.extend(following);
        }
        is_done || has_chunks
    }
}

/// The bytes of a send, and the large values that only it refers to, such as those from the SSD or from a job.
#[cold]
pub fn held_bytes_of(out: &Outgoing) -> usize {
    let unshared = out.splices.iter().filter(|splice| splice.value.is_unique());
    out.bytes.capacity()
        + out.splices.capacity() * size_of::<Splice>()
        + unshared.map(|splice| splice.value.len()).sum::<usize>()
}
