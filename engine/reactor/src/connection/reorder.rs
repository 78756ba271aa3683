//! A connection's reorder buffer: finished replies that wait for earlier ones.
//!
//! ```text
//! bytes:  [ dead | span | span | dead | span ............ | open .... ]
//!           taken  a slot's reply       another slot's      after the last slot, still being written
//! ```
//!
//! A slot is a position in the reply order (see `replies`), and a span is the byte range of a slot's replies. All
//! replies share one buffer, in arrival order, so a waiting reply costs a copy but no allocation.
//!
//! Invariants
//! - A span is taken once, and its bytes are then dead. At most half of a large buffer is dead.
//! - Without live bytes, the buffer is empty.

use protocol::Spliced;

use crate::connection::replies::Encoded;

/// Fewer dead bytes than this are not worth compacting.
const DEAD_BYTES_MIN: usize = 16 * 1024;
/// Fewer dead splices than this are not worth compacting.
const DEAD_SPLICES_MIN: usize = 64;
/// The capacity that an emptied buffer keeps.
const KEPT_BYTES_MAX: usize = 64 * 1024;

/// The byte range of one or more adjacent replies. The position of a spliced (referenced, not copied) value is always
/// strictly inside the range, because the value's CRLF follows it.
#[derive(Clone, Copy, Debug)]
pub struct Span {
    from: usize,
    to: usize,
}

/// Finished replies that cannot be sent yet.
#[derive(Debug, Default)]
pub struct ReorderBuffer {
    encoded: Encoded,
    /// The start of the open span: the replies after the last slot, which are still being appended to.
    open: usize,
    dead_bytes: usize,
    dead_splices: usize,
}

impl ReorderBuffer {
    /// The buffer for encoding replies that follow the last slot.
    #[inline]
    pub fn tail(&mut self) -> &mut Encoded {
        &mut self.encoded
    }

    /// True if replies follow the last slot.
    #[inline]
    pub fn has_open_span(&self) -> bool {
        self.open < self.encoded.bytes.len()
    }

    /// Ends the open span, and returns it unless it is empty.
    #[inline]
    pub fn close(&mut self) -> Option<Span> {
        let span = Span { from: self.open, to: self.encoded.bytes.len() };
        self.open = span.to;
        (span.from < span.to).then_some(span)
    }

    /// Stores a reply from another core. The open span must be empty.
    #[inline]
    pub fn put(&mut self, bytes: &[u8], splices: impl Iterator<Item = Spliced>) -> Span {
        let from = self.encoded.bytes.len();
        debug_assert_eq!(self.open, from, "the open span is closed first");
        self.encoded.extend(bytes, splices);
        self.open = self.encoded.bytes.len();
        Span { from, to: self.open }
    }

    /// Appends a span to `out`.
    #[inline]
    pub fn take(&mut self, span: Span, out: &mut Encoded) {
        let base = out.bytes.len();
        out.bytes.extend_from_slice(&self.encoded.bytes[span.from..span.to]);
        self.dead_bytes += span.to - span.from;
        if !self.encoded.splices.is_empty() {
            self.take_splices(span, base, out);
        }
    }

    #[cold]
    fn take_splices(&mut self, span: Span, base: usize, out: &mut Encoded) {
        let splices = &mut self.encoded.splices;
        let before = |position: usize| splices.partition_point(|spliced| spliced.at < position);
        let own = before(span.from)..before(span.to);
        self.dead_splices += own.len();
        for spliced in &mut splices[own] {
            // A dead splice keeps its position, which the search above needs.
            let taken = std::mem::replace(spliced, Spliced { at: spliced.at, ..Spliced::default() });
            out.splices.push(Spliced { at: taken.at - span.from + base, ..taken });
        }
    }

    /// Appends the open span to `out` and resets the buffer. All other spans must have been taken.
    #[inline]
    pub fn take_rest(&mut self, out: &mut Encoded) {
        if let Some(open) = self.close() {
            self.take(open, out);
        }
        debug_assert_eq!(self.dead_bytes, self.encoded.bytes.len(), "no slot has a span");
        self.encoded.bytes.clear();
        self.encoded.splices.clear();
        self.encoded.bytes.shrink_to(KEPT_BYTES_MAX);
        (self.open, self.dead_bytes, self.dead_splices) = (0, 0, 0);
    }

    /// True if most of the buffer is dead, and `compact` should be called.
    #[inline]
    pub fn is_sparse(&self) -> bool {
        let is_most = |dead: usize, all: usize, least: usize| dead > least && dead > all / 2;
        is_most(self.dead_bytes, self.encoded.bytes.len(), DEAD_BYTES_MIN)
            || is_most(self.dead_splices, self.encoded.splices.len(), DEAD_SPLICES_MIN)
    }

    /// Copies the live bytes to a new buffer, and updates `spans` to match. `spans` must include the span of every
    /// slot.
    #[cold]
    pub fn compact<'a>(&mut self, spans: impl Iterator<Item = &'a mut Span>) {
        let open = self.close();
        let mut dense = Encoded::default();
        for span in spans {
            let from = dense.bytes.len();
            self.take(*span, &mut dense);
            *span = Span { from, to: dense.bytes.len() };
        }
        let open_from = dense.bytes.len();
        if let Some(open) = open {
            self.take(open, &mut dense);
        }
        *self = ReorderBuffer { encoded: dense, open: open_from, ..ReorderBuffer::default() };
    }

    /// The size on the wire of all waiting replies.
    #[inline]
    pub fn wire_bytes(&self) -> usize {
        let values = self.encoded.splices.iter().map(Spliced::wire_bytes);
        self.encoded.bytes.len() - self.dead_bytes + values.sum::<usize>()
    }

    /// Allocated bytes, without large values.
    pub fn held_bytes(&self) -> usize {
        self.encoded.held_bytes()
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;

    use super::*;

    fn value(at: usize) -> Spliced {
        Spliced::new(at, Bytes::from_static(b"LARGE"))
    }

    #[test]
    fn compaction_preserves_spans_splices_and_the_open_span() {
        let mut reorder = ReorderBuffer::default();
        let mut out = Encoded::default();
        let gone = reorder.put(&[b'x'; 3 * DEAD_BYTES_MIN], std::iter::empty());
        // The two replies are stored in the opposite order of their slots.
        let second = reorder.put(b"<2>\r\n", std::iter::once(value(3)));
        let first = reorder.put(b"<1>\r\n", std::iter::once(value(3)));
        reorder.tail().bytes.extend_from_slice(b"open\r\n");
        assert!(!reorder.is_sparse());
        reorder.take(gone, &mut out);
        assert!(reorder.is_sparse());
        let mut spans = [first, second];
        reorder.compact(spans.iter_mut());
        assert!(!reorder.is_sparse());
        assert_eq!(reorder.wire_bytes(), 2 * "<1>LARGE\r\n".len() + "open\r\n".len());

        let mut out = Encoded::default();
        spans.into_iter().for_each(|span| reorder.take(span, &mut out));
        reorder.take_rest(&mut out);
        assert_eq!(out.bytes, b"<1>\r\n<2>\r\nopen\r\n");
        assert_eq!(out.splices.iter().map(|spliced| spliced.at).collect::<Vec<_>>(), [3, 8]);
        assert!(out.splices.iter().all(|spliced| spliced.value == "LARGE"));
        assert_eq!(reorder.wire_bytes(), 0);
    }
}
