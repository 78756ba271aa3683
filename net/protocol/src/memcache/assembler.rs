//! Assembles a memcached request that `parse` could not parse in place, from pieces of any size.
//!
//! ```text
//!           LF, a value follows               whole
//!   Idle -> Line --------------> Value ---------------> Trailer --> Complete --clear--> Idle
//!            | |                   |  ^                                ^ |
//!            | | LF, none follows  v  | put_filling                    | | a value was refused
//!            | +----------------+  Lent                                | v
//!            |                  +--------------------------------------+ Swallow ---> Idle
//!            +-- LF, the announced value is refused: Complete with a fault -'  Nothing
//! ```
//!
//! A binary request has `Head` in place of `Line`, and no trailer.
//!
//! Invariants
//! - If an announced value is too long, the error is returned before the value arrives, as memcached does. The value's
//!   bytes are then discarded (`Swallow`).
//! - The input is consumed up to the request's last byte and no further.
//! - Memory use is proportional to the bytes received.
//!
//! Absent on purpose: validating any word other than the value's length.

use bytes::BytesMut;
use memchr::memchr;

use super::binary::{self, HEADER_BYTES};
use super::line::{self, ValueCheck};
use super::{Fault, LINE_BYTES_MAX, Limits, Unreadable};
use crate::assembly::{Fed, FedState};
use crate::parts::{Parts, SMALL_BYTES_MAX};
use crate::payload::{Payload, Placer};
use crate::{Arg, ArgBuffer, Foreign, Request};

/// The bytes that terminate a value.
const TRAILER: &[u8; 2] = b"\r\n";

/// Builds one request from pieces.
#[derive(Debug, Default)]
pub struct Assembler {
    state: State,
    parts: Parts,
    payload: Payload,
    fault: Option<Fault>,
    /// Bytes of a rejected value that are still to be discarded.
    swallow: usize,
    is_binary: bool,
}

/// The states in the diagram above. Its `Lent` is represented as `Value`, with `payload` tracking the lent buffer.
#[derive(Clone, Copy, Debug, Default)]
enum State {
    #[default]
    Idle,
    Line,
    /// Reading the header, extras and key of a binary request.
    Head,
    Value,
    /// Reading the CRLF after the value; holds how many of its bytes have arrived.
    Trailer(usize),
    Complete,
    Swallow,
}

impl Assembler {
    /// An idle assembler without allocation.
    pub fn new() -> Self {
        Assembler::default()
    }

    /// True if no request has begun and no rejected value is being discarded.
    #[inline]
    pub fn is_idle(&self) -> bool {
        matches!(self.state, State::Idle)
    }

    /// Consumes input up to the end of the request. Must not be called on a complete request, or between `take_filling`
    /// and `put_filling`.
    ///
    /// # Errors
    /// Nothing more can be read: the connection is closed.
    pub fn feed(&mut self, input: &[u8], limits: &Limits) -> Result<Fed, Unreadable> {
        self.feed_placed(input, limits, &|_, allocate| allocate())
    }

    /// Like `feed`, but `placer` decides where large arguments are allocated.
    ///
    /// # Errors
    /// As for `feed`.
    pub fn feed_placed(&mut self, input: &[u8], limits: &Limits, placer: Placer<'_>) -> Result<Fed, Unreadable> {
        assert!(!self.is_complete(), "a complete request is cleared before the next");
        let mut consumed = 0;
        while consumed < input.len() {
            consumed += self.step(&input[consumed..], limits, placer)?;
            if self.is_complete() {
                return Ok(Fed { consumed, state: FedState::Complete });
            }
            if self.is_idle() {
                return Ok(Fed { consumed, state: FedState::Nothing });
            }
        }
        Ok(Fed { consumed, state: FedState::NeedMore })
    }

    /// The missing bytes (at least 1) of a large value that is being received.
    pub fn filling(&self) -> Option<usize> {
        self.payload.filling()
    }

    /// The missing bytes of a large value, even while its buffer is lent; 0 if there is none.
    pub fn promised(&self) -> usize {
        self.payload.promised()
    }

    /// Lends the large value's buffer for a direct receive; see `resp::Assembler::take_filling`.
    pub fn take_filling(&mut self) -> BytesMut {
        self.payload.take_filling()
    }

    /// Takes back the lent buffer, possibly with more bytes in it. Only `feed` completes a request, so a byte that
    /// would end one is returned, and is the next input.
    #[must_use]
    pub fn put_filling(&mut self, mut filling: BytesMut) -> Option<u8> {
        let last = filling.last().copied().filter(|_| self.is_binary && filling.len() == filling.capacity());
        filling.truncate(filling.len() - usize::from(last.is_some()));
        self.payload.put_filling(filling);
        self.end_value_if_whole();
        last
    }

    /// Memory held for the bytes received so far. A lent buffer counts with its length when it was lent.
    pub fn held_bytes(&self) -> usize {
        self.parts.held_bytes() + self.payload.held_bytes()
    }

    /// The error that keeps the complete request from running, if any. A request with one has no value argument.
    pub fn fault(&self) -> Option<Fault> {
        self.fault
    }

    /// Runs `f` on the complete request; `buffer` lends the allocation for its arguments.
    pub fn with_request<R>(&self, buffer: &mut ArgBuffer, f: impl FnOnce(Request<'_>) -> R) -> R {
        assert!(self.is_complete(), "only a complete request has arguments");
        let mut args = buffer.lend();
        args.extend(self.parts.args());
        let result = f(Request::new(&args));
        buffer.reclaim(args);
        result
    }

    /// Forgets the request, complete or not; keeps small allocations and frees large ones. The bytes of a rejected
    /// value are still discarded as they arrive.
    pub fn clear(&mut self) {
        self.state = if self.is_complete() && self.swallow > 0 { State::Swallow } else { State::Idle };
        self.parts.clear();
        self.payload.clear();
        self.fault = None;
        self.is_binary = false;
    }

    /// Advances by one state, consuming at least one byte of the non-empty `input`.
    fn step(&mut self, input: &[u8], limits: &Limits, placer: Placer<'_>) -> Result<usize, Unreadable> {
        match self.state {
            State::Idle => match Foreign::of(input[0]) {
                Some(Foreign::BinaryMemcache) => self.head(input, limits, placer),
                Some(foreign) => Err(Unreadable::Foreign(foreign)),
                None => self.line(input, limits, placer),
            },
            State::Line => self.line(input, limits, placer),
            State::Head => self.head(input, limits, placer),
            State::Value => {
                let taken = self.payload.feed(input, &mut self.parts);
                self.end_value_if_whole();
                Ok(taken)
            }
            State::Trailer(seen) => {
                self.trailer(seen, input[0]);
                Ok(1)
            }
            State::Swallow => {
                let taken = input.len().min(self.swallow);
                self.swallow -= taken;
                if self.swallow == 0 {
                    self.state = State::Idle;
                }
                Ok(taken)
            }
            State::Complete => unreachable!("feed has asserted that"),
        }
    }

    /// Takes bytes of a binary request, up to its value.
    fn head(&mut self, input: &[u8], limits: &Limits, placer: Placer<'_>) -> Result<usize, Unreadable> {
        (self.state, self.is_binary) = (State::Head, true);
        let known = self.parts.small().first_chunk().and_then(binary::lengths);
        let taken = input.len().min(known.map_or(HEADER_BYTES, |[head, key, _]| head + key) - self.parts.small_bytes());
        self.parts.extend_small(&input[..taken]);
        let Some(header) = self.parts.small().first_chunk() else { return Ok(taken) };
        let [head, key, value] = binary::lengths(header).ok_or(Unreadable::Packet(binary::Header::read(header)))?;
        if self.parts.small_bytes() == head + key {
            self.parts.split_line(|_, end_word| [head, head + key].map(end_word));
            self.expect_value(key, value, limits, placer);
        }
        Ok(taken)
    }

    /// Takes bytes of the line.
    fn line(&mut self, input: &[u8], limits: &Limits, placer: Placer<'_>) -> Result<usize, Unreadable> {
        self.state = State::Line;
        let before = self.parts.small_bytes();
        // One byte beyond the limit is enough to reject the line.
        let most = limits.request_bytes_max.clamp(LINE_BYTES_MAX, SMALL_BYTES_MAX - 1);
        let room = most.saturating_sub(before);
        let searched = &input[..input.len().min(room + 1)];
        let end = memchr(b'\n', searched);
        let text = &searched[..end.unwrap_or(searched.len())];
        self.parts.extend_small(text);
        let line = self.parts.small();
        if line::is_too_long(line, line.len(), limits) {
            return Err(if line::is_retrieval(line) { Unreadable::Keys } else { Unreadable::Line });
        }
        if end.is_none() {
            return Ok(text.len());
        }
        self.parts.split_line(line::split);
        if self.parts.len() > limits.words_max {
            return Err(Unreadable::Keys);
        }
        self.end_line(limits, placer);
        Ok(text.len() + 1)
    }

    /// After a complete line, either finishes the request, starts receiving its value, or rejects the value.
    fn end_line(&mut self, limits: &Limits, placer: Placer<'_>) {
        let Some((key_bytes, len)) = announced(&self.parts) else {
            self.state = State::Complete;
            return;
        };
        self.expect_value(key_bytes, len, limits, placer);
    }

    fn expect_value(&mut self, key_bytes: usize, len: usize, limits: &Limits, placer: Placer<'_>) {
        match line::check_value_size(key_bytes, len, limits) {
            ValueCheck::TooLarge => self.refuse(Fault::TooLarge, len),
            ValueCheck::AuthenticationTooLong => self.refuse(Fault::AuthenticationTooLong, len),
            ValueCheck::Take => self.begin_value(len, limits, placer),
        }
    }

    fn begin_value(&mut self, len: usize, limits: &Limits, placer: Placer<'_>) {
        let fits = self.parts.stored_bytes() + len <= limits.request_bytes_max;
        let is_placed = if line::is_small(len) {
            // Never reject a small value for lack of room: `parse` does not either, and both must give the same result.
            self.payload.begin_small(len);
            true
        } else {
            fits && len <= limits.large_bytes_max && self.payload.begin_large(len, &self.parts, placer)
        };
        if !is_placed {
            return self.refuse(Fault::NoRoom, len);
        }
        self.state = State::Value;
        self.end_value_if_whole();
    }

    fn refuse(&mut self, fault: Fault, len: usize) {
        self.fault = Some(fault);
        self.swallow = len + if self.is_binary { 0 } else { TRAILER.len() };
        self.state = State::Complete;
    }

    fn end_value_if_whole(&mut self) {
        if self.payload.end_if_whole(&mut self.parts) {
            self.state = if self.is_binary { State::Complete } else { State::Trailer(0) };
        }
    }

    /// Consumes one byte of the CRLF after the value. A wrong byte fails the request, but two are consumed regardless.
    fn trailer(&mut self, seen: usize, byte: u8) {
        if byte != TRAILER[seen] && self.fault.is_none() {
            self.fault = Some(Fault::BadChunk);
            self.parts.pop();
        }
        self.state = if seen + 1 == TRAILER.len() { State::Complete } else { State::Trailer(seen + 1) };
    }

    fn is_complete(&self) -> bool {
        matches!(self.state, State::Complete)
    }
}

/// The key length and the announced value length of a storage command's line; `None` if no value follows.
fn announced(line: &Parts) -> Option<(usize, usize)> {
    let mut words = line.args().map(Arg::bytes);
    let (name, key) = (words.next()?, words.next()?);
    let size = words.nth(line::size_at(name) - 2);
    line::value_bytes(name, size).map(|len| (key.len(), len))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::LARGE_BULK_MIN;

    const CUTS_MAX: usize = 200;

    /// A parsed request: its arguments and its error.
    type Seen = (Vec<Vec<u8>>, Option<Fault>);

    /// Feeds `input` in two pieces, cut everywhere (or, if it is long, at both ends), and expects `requests`.
    fn check(input: &[u8], limits: &Limits, expected: &[(&[&[u8]], Option<Fault>)]) {
        let expected: Vec<Seen> =
            expected.iter().map(|(words, fault)| (words.iter().map(|word| word.to_vec()).collect(), *fault)).collect();
        for cut in (0..=input.len()).filter(|cut| cut.min(&(input.len() - cut)) < &CUTS_MAX) {
            let (mut assembler, mut buffer, mut seen) = (Assembler::new(), ArgBuffer::new(), Vec::new());
            let (head, tail) = input.split_at(cut);
            for mut piece in [head, tail] {
                while !piece.is_empty() {
                    let fed = assembler.feed(piece, limits).unwrap();
                    piece = &piece[fed.consumed..];
                    if fed.state == FedState::Complete {
                        let args = assembler.with_request(&mut buffer, |request| {
                            request.args().iter().map(|arg| arg.bytes().to_vec()).collect()
                        });
                        seen.push((args, assembler.fault()));
                        assembler.clear();
                    }
                }
            }
            assert!(
                seen == expected,
                "{} cut at {cut}: {} requests",
                input[..input.len().min(80)].escape_ascii(),
                seen.len()
            );
            assert!(assembler.is_idle());
        }
    }

    #[test]
    fn a_request_is_whole_wherever_it_was_cut() {
        let limits = Limits::default();
        check(b"get k\r\n", &limits, &[(&[b"get", b"k"], None)]);
        check(b"get a  b \n\r\n", &limits, &[(&[b"get", b"a", b"b"], None), (&[b""], None)]);
        check(
            b"set k 0 0 2\r\n\r\n\r\nquit\n",
            &limits,
            &[(&[b"set", b"k", b"0", b"0", b"2", b"\r\n"], None), (&[b"quit"], None)],
        );
        let value = vec![b'v'; LARGE_BULK_MIN];
        for len in [0, LARGE_BULK_MIN - 1, LARGE_BULK_MIN] {
            let size = len.to_string();
            let input = [format!("set k 1 2 {len} noreply\r\n").as_bytes(), &value[..len], b"\r\nversion\r\n"].concat();
            let words: &[&[u8]] = &[b"set", b"k", b"1", b"2", size.as_bytes(), b"noreply", &value[..len]];
            check(&input, &limits, &[(words, None), (&[b"version"], None)]);
        }
    }

    #[test]
    fn a_bad_chunk_costs_the_announced_bytes_and_no_more() {
        let limits = Limits::default();
        let words: &[&[u8]] = &[b"set", b"k", b"0", b"0", b"3"];
        for (input, rest) in [
            (&b"set k 0 0 3\r\nhello\r\n"[..], &b""[..]),
            (b"set k 0 0 3\r\nabc\rxget\r\n", b"get"),
            (b"set k 0 0 3\r\nabcx\nget\r\n", b"get"),
        ] {
            check(input, &limits, &[(words, Some(Fault::BadChunk)), (&[rest], None)]);
        }
        let large = vec![b'v'; LARGE_BULK_MIN];
        let input = [format!("set k 0 0 {LARGE_BULK_MIN}\r\n").as_bytes(), &large, b"xyget\r\n"].concat();
        let size = LARGE_BULK_MIN.to_string();
        check(
            &input,
            &limits,
            &[(&[b"set", b"k", b"0", b"0", size.as_bytes()], Some(Fault::BadChunk)), (&[b"get"], None)],
        );
    }

    #[test]
    fn a_refused_value_is_answered_at_once_and_swallowed() {
        let small = Limits { item_bytes_max: 100, ..Limits::default() };
        let poor = Limits { large_bytes_max: 100, ..Limits::default() };
        let stranger = Limits { authenticated: false, ..Limits::default() };
        for (limits, fault) in
            [(small, Fault::TooLarge), (poor, Fault::NoRoom), (stranger, Fault::AuthenticationTooLong)]
        {
            let len = 2 * LARGE_BULK_MIN;
            let size = len.to_string();
            let head = format!("set k 0 0 {len}\r\n");
            let input = [head.as_bytes(), &vec![b'\n'; len], b"\r\nget k\r\n"].concat();
            let words: &[&[u8]] = &[b"set", b"k", b"0", b"0", size.as_bytes()];
            check(&input, &limits, &[(words, Some(fault)), (&[b"get", b"k"], None)]);
            let fed = Assembler::new().feed(head.as_bytes(), &limits);
            assert_eq!(fed, Ok(Fed { consumed: head.len(), state: FedState::Complete }));
        }
    }

    #[test]
    fn another_protocol_is_known_by_its_first_byte() {
        assert_eq!(Assembler::new().feed(&[0x16], &Limits::default()), Err(Unreadable::Foreign(Foreign::Tls)));
        let inside = b"get \x80\x16\r\n";
        check(inside, &Limits::default(), &[(&[b"get", b"\x80\x16"], None)]);
    }

    #[test]
    fn a_line_without_end_is_bounded() {
        let limits = Limits { request_bytes_max: 100_000, words_max: 100, ..Limits::default() };
        let long = |head: &[u8], len: usize| [head, &vec![b'k'; len - head.len()]].concat();
        let check = |line: &[u8], expected: Result<FedState, Unreadable>| {
            let mut assembler = Assembler::new();
            let whole = assembler.feed(line, &limits).map(|fed| fed.state);
            assert_eq!(whole, expected, "{}", line[..20].escape_ascii());
            let mut assembler = Assembler::new();
            let pieces = line.chunks(7).map(|piece| assembler.feed(piece, &limits).map(|fed| fed.state));
            let last = pieces.collect::<Result<Vec<_>, _>>().map(|states| states[states.len() - 1]);
            assert_eq!(last, expected, "{} in pieces", line[..20].escape_ascii());
        };
        check(&long(b"delete ", LINE_BYTES_MAX), Ok(FedState::NeedMore));
        check(&long(b"delete ", LINE_BYTES_MAX + 1), Err(Unreadable::Line));
        check(&long(b"gets ", LINE_BYTES_MAX + 1), Ok(FedState::NeedMore));
        check(&long(b"gats ", 100_000), Ok(FedState::NeedMore));
        check(&long(b"get ", 100_001), Err(Unreadable::Keys));
        check(&[&b"get"[..], &b" k".repeat(100), b"\n"].concat(), Err(Unreadable::Keys));
        check(&[&b"get"[..], &b" k".repeat(99), b"\n"].concat(), Ok(FedState::Complete));
    }

    #[test]
    fn a_large_value_is_received_in_place() {
        let (mut assembler, mut buffer, limits) = (Assembler::new(), ArgBuffer::new(), Limits::default());
        let len = LARGE_BULK_MIN + 5;
        let head = format!("set k 0 0 {len}\r\nabc");
        assembler.feed(head.as_bytes(), &limits).unwrap();
        assert_eq!((assembler.filling(), assembler.promised()), (Some(len - 3), len - 3));
        let mut lent = assembler.take_filling();
        assert_eq!((lent.capacity() - lent.len(), assembler.filling()), (len - 3, None));
        lent.extend_from_slice(&vec![b'd'; len - 3]);
        let at = lent.as_ptr();
        assert_eq!(assembler.put_filling(lent), None);
        assert_eq!(assembler.feed(b"\r\n", &limits), Ok(Fed { consumed: 2, state: FedState::Complete }));
        let kept = assembler.with_request(&mut buffer, |request| request.get(5).and_then(Arg::as_large).cloned());
        assembler.clear();
        let kept = kept.unwrap();
        assert_eq!((kept.len(), kept.as_ptr()), (len, at));
        assert!(kept.is_unique(), "the assembler shares nothing after it was cleared");
    }
}
