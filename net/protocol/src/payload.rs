//! Receives the bytes of one argument whose length was announced.
//!
//! ```text
//!   None ---> Small ----+
//!    | \----> Large ----+---> whole: None again, the argument is among the parts
//!    |        |  ^      |
//!    |        v  |      |
//!    |        Lent      |
//!    +------> Skipped --+
//! ```
//!
//! Invariants
//! - Memory use is proportional to the bytes received. A large argument's buffer is reserved in full, so that it can be
//!   received in place and become a `Bytes` without slack, but its pages are untouched until data arrives.
//! - After `take_filling` lends the buffer out, `put_filling` must return it before any more input is fed.
//!
//! Absent on purpose: deciding whether a payload is small, large or skipped. The assemblers do that.

use bytes::{Bytes, BytesMut};

use crate::parts::Parts;

/// Decides where a large argument is allocated. It gets the arguments before that one, and must call the function.
pub type Placer<'a> = &'a dyn Fn(&Parts, &mut dyn FnMut());

/// The argument being received.
#[derive(Debug, Default)]
pub struct Payload {
    place: Destination,
    /// The buffer of the large argument being received; empty while it is lent out for a direct receive.
    filling: BytesMut,
}

/// Where the payload goes.
#[derive(Clone, Copy, Debug, Default)]
enum Destination {
    #[default]
    None,
    Small {
        missing: usize,
    },
    Large {
        len: usize,
    },
    Lent {
        len: usize,
        filled: usize,
    },
    Skipped {
        missing: usize,
    },
}

impl Payload {
    /// Expects `len` bytes of a small argument.
    pub fn begin_small(&mut self, len: usize) {
        self.place = Destination::Small { missing: len };
    }

    /// Expects `len` bytes of a large argument. False if there is no memory for them.
    #[must_use]
    pub fn begin_large(&mut self, len: usize, parts: &Parts, placer: Placer<'_>) -> bool {
        let mut buffer = None;
        placer(parts, &mut || buffer = reserve(len));
        let Some(buffer) = buffer else { return false };
        self.filling = buffer;
        self.place = Destination::Large { len };
        true
    }

    /// Expects `len` bytes to be discarded.
    pub fn begin_skipped(&mut self, len: usize) {
        self.place = Destination::Skipped { missing: len };
    }

    /// Consumes payload bytes and returns how many. Call `end_if_whole` next.
    pub fn feed(&mut self, input: &[u8], parts: &mut Parts) -> usize {
        match &mut self.place {
            Destination::Small { missing } => {
                let taken = input.len().min(*missing);
                parts.extend_small(&input[..taken]);
                *missing -= taken;
                taken
            }
            Destination::Large { len } => {
                let taken = input.len().min(*len - self.filling.len());
                self.filling.extend_from_slice(&input[..taken]);
                taken
            }
            Destination::Skipped { missing } => {
                let taken = input.len().min(*missing);
                *missing -= taken;
                taken
            }
            Destination::Lent { .. } => panic!("the lent buffer comes back before the next feed"),
            Destination::None => unreachable!("fed while a payload arrives"),
        }
    }

    /// If the payload is complete, adds it to `parts` (unless it was skipped) and returns true.
    pub fn end_if_whole(&mut self, parts: &mut Parts) -> bool {
        match self.place {
            Destination::Small { missing: 0 } => parts.end_small(),
            Destination::Large { len } if self.filling.len() == len => {
                parts.push_large(std::mem::take(&mut self.filling).freeze());
            }
            Destination::Skipped { missing: 0 } => {}
            Destination::None
            | Destination::Small { .. }
            | Destination::Large { .. }
            | Destination::Lent { .. }
            | Destination::Skipped { .. } => {
                return false;
            }
        }
        self.place = Destination::None;
        true
    }

    /// The missing bytes (at least 1) of a large argument that is being received.
    pub fn filling(&self) -> Option<usize> {
        if let Destination::Large { len } = self.place { Some(len - self.filling.len()) } else { None }
    }

    /// The missing bytes of a large argument, even while its buffer is lent; 0 if there is none.
    pub fn promised(&self) -> usize {
        match self.place {
            Destination::Large { len } => len - self.filling.len(),
            Destination::Lent { len, filled } => len - filled,
            Destination::None | Destination::Small { .. } | Destination::Skipped { .. } => 0,
        }
    }

    /// Lends out the large argument's buffer for a direct receive. Its spare capacity equals the missing bytes.
    pub fn take_filling(&mut self) -> BytesMut {
        let Destination::Large { len } = self.place else { panic!("no large argument is arriving") };
        self.place = Destination::Lent { len, filled: self.filling.len() };
        std::mem::take(&mut self.filling)
    }

    /// Takes back the lent buffer, possibly with more bytes in it. Call `end_if_whole` next.
    pub fn put_filling(&mut self, filling: BytesMut) {
        let Destination::Lent { len, filled } = self.place else { panic!("no buffer is lent") };
        assert!((filled..=len).contains(&filling.len()), "the lent buffer, within the payload");
        self.filling = filling;
        self.place = Destination::Large { len };
    }

    /// Memory held in addition to the parts. A lent buffer counts with its length when it was lent.
    pub fn held_bytes(&self) -> usize {
        let lent = if let Destination::Lent { filled, .. } = self.place { filled } else { 0 };
        self.filling.len() + lent
    }

    /// Forgets the payload.
    pub fn clear(&mut self) {
        *self = Payload::default();
    }
}

/// Allocates a buffer with a capacity of exactly `len`, or returns `None` if that fails. The client chooses `len`, so a
/// failure must not abort the process.
fn reserve(len: usize) -> Option<BytesMut> {
    let mut memory = Vec::new();
    memory.try_reserve_exact(len).ok()?;
    // `BytesMut` cannot be built from a `Vec` directly, so convert through `Bytes`. Neither step reallocates.
    Some(BytesMut::from(Bytes::from(memory)))
}
