//! Appends RESP2 or RESP3 replies to a connection's output.
//!
//! Invariants
//! - Every call appends one complete element, or (`array`, `map`, `set`, `push`) a header that announces further ones.
//! - `splices` stays ordered by `at`; a spliced value goes out before `bytes[at]`.
//! - Output before the start of this reply is never modified.
//!
//! `memcache::reply` adds the methods for memcached's replies.
//!
//! Absent on purpose: sending, reply order between requests, command meaning.

mod double;

use std::any::Any;
use std::sync::Arc;

use bytes::Bytes;

/// The RESP version that a client has chosen with HELLO.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Version {
    /// Before HELLO 3.
    #[default]
    Resp2,
    /// After HELLO 3.
    Resp3,
}

/// A large value that goes out by reference, or a part of a reply that is not written yet.
#[derive(Clone, Debug, Default)]
pub struct Spliced {
    /// Offset in the encoded bytes before which the value goes out.
    pub at: usize,
    /// The value; empty if it is deferred.
    pub value: Bytes,
    /// If set, this output replaces the placeholder byte at `at`.
    pub deferred: Option<Deferred>,
}

impl Spliced {
    /// A value that goes out before offset `at`.
    pub fn new(at: usize, value: Bytes) -> Spliced {
        Spliced { at, value, deferred: None }
    }

    /// Its size on the wire, which is an estimate if it is deferred.
    #[inline]
    pub fn wire_bytes(&self) -> usize {
        self.deferred.as_ref().map_or(self.value.len(), |deferred| deferred.bytes)
    }
}

/// Output that is written when its turn to be sent has come.
#[derive(Clone, Debug)]
pub struct Deferred {
    /// An estimate of its size.
    pub bytes: usize,
    /// What is needed to write it. Only its creator knows the type.
    pub content: Arc<dyn Any + Send + Sync>,
}

/// Output that `Reply::take_since` removed, to be appended again later with `Reply::put`.
#[derive(Clone, Debug, Default)]
pub struct Piece {
    /// Encoded bytes.
    pub bytes: Vec<u8>,
    /// Large values, ordered by position.
    pub splices: Vec<Spliced>,
}

impl Piece {
    /// The bytes held, excluding large values.
    pub fn held_bytes(&self) -> usize {
        self.bytes.capacity()
    }
}

/// A saved position in the output, for rewinding to it or measuring what was written since.
#[derive(Clone, Copy, Debug)]
pub struct Mark {
    bytes: usize,
    splices: usize,
}

/// Writes one client's replies into the connection's output buffers.
#[derive(Debug)]
pub struct Reply<'a> {
    pub(crate) bytes: &'a mut Vec<u8>,
    pub(crate) splices: &'a mut Vec<Spliced>,
    version: Version,
    /// Wire bytes of the large values written here.
    pub(crate) spliced_bytes: usize,
    bytes_max: usize,
    may_defer: bool,
}

/// Longest decimal `i64`, sign included, in bytes.
const INTEGER_BYTES_MAX: usize = 20;

/// Room for a length header (type, digits, CRLF) and the CRLF after a payload, in bytes.
const FRAME_BYTES_MAX: usize = 1 + INTEGER_BYTES_MAX + 2 + 2;

impl<'a> Reply<'a> {
    /// Appends to `bytes` and `splices` in RESP version `version`.
    #[inline]
    pub fn new(bytes: &'a mut Vec<u8>, splices: &'a mut Vec<Spliced>, version: Version) -> Self {
        Reply { bytes, splices, version, spliced_bytes: 0, bytes_max: usize::MAX, may_defer: false }
    }

    /// Sets the size at which commands with long replies stop early: see `is_over_limit`.
    #[inline]
    #[must_use]
    pub fn with_limit(mut self, bytes_max: usize) -> Self {
        self.bytes_max = bytes_max;
        self
    }

    /// Like `with_limit`, for output that goes to a connection, which can send deferred parts.
    #[inline]
    #[must_use]
    pub fn for_connection(self, bytes_max: usize) -> Self {
        Reply { bytes_max, may_defer: true, ..self }
    }

    /// True if `defer` may be called.
    #[inline]
    pub fn may_defer(&self) -> bool {
        self.may_defer
    }

    /// Reserves the place of output that is written later.
    pub fn defer(&mut self, deferred: Deferred) {
        assert!(self.may_defer, "only a connection sends deferred output");
        self.spliced_bytes += deferred.bytes;
        self.splices.push(Spliced { at: self.bytes.len(), value: Bytes::new(), deferred: Some(deferred) });
        self.bytes.push(b'\n');
    }

    /// The deferred parts since `mark`.
    pub fn deferred_since(&self, mark: Mark) -> impl Iterator<Item = &Deferred> {
        self.splices.iter().skip(mark.splices).filter_map(|spliced| spliced.deferred.as_ref())
    }

    /// The wire bytes of all output, counting only the large values that were written here.
    pub fn written_bytes(&self) -> usize {
        self.bytes.len() + self.spliced_bytes
    }

    /// Sets the limit to `bytes` beyond the output so far.
    pub fn allow(&mut self, bytes: usize) {
        self.bytes_max = self.written_bytes() + bytes;
    }

    /// Removes and returns all output, and continues in `buffer`.
    pub fn take_all(&mut self, buffer: Vec<u8>) -> Piece {
        self.spliced_bytes = 0;
        Piece { bytes: std::mem::replace(self.bytes, buffer), splices: std::mem::take(self.splices) }
    }

    /// Sets the limit to `bytes` beyond the output so far, unless it is lower. Returns true if it has done so.
    pub fn lower_limit(&mut self, bytes: usize) -> bool {
        let bytes_max = self.bytes.len() + self.spliced_bytes + bytes;
        let is_lower = bytes_max <= self.bytes_max;
        self.bytes_max = self.bytes_max.min(bytes_max);
        is_lower
    }

    /// True if this reply and the client's unsent output together exceed the limit.
    #[inline]
    pub fn is_over_limit(&self) -> bool {
        self.bytes.len() + self.spliced_bytes > self.bytes_max
    }

    /// The bytes that can still be written within the limit.
    pub fn room_bytes(&self) -> usize {
        self.bytes_max.saturating_sub(self.bytes.len() + self.spliced_bytes)
    }

    /// The RESP version of subsequent output.
    #[inline]
    pub fn version(&self) -> Version {
        self.version
    }

    /// Changes the RESP version of subsequent output.
    pub fn set_version(&mut self, version: Version) {
        self.version = version;
    }

    /// `+OK`.
    #[inline]
    pub fn ok(&mut self) {
        self.bytes.extend_from_slice(b"+OK\r\n");
    }

    /// A simple string. `text` must not contain CR or LF, so never pass text from a client.
    pub fn simple(&mut self, text: &str) {
        debug_assert!(!text.bytes().any(|b| b == b'\r' || b == b'\n'), "a simple string is one line");
        self.line(b'+', text.as_bytes());
    }

    /// An error reply. `text` includes the error code, as in `ERR syntax error`. CR and LF are replaced by spaces,
    /// since the text may quote a client's input.
    #[cold]
    pub fn error(&mut self, text: &str) {
        let start = self.bytes.len() + 1;
        self.line(b'-', text.as_bytes());
        let end = self.bytes.len() - 2;
        for byte in &mut self.bytes[start..end] {
            if matches!(byte, b'\r' | b'\n') {
                *byte = b' ';
            }
        }
    }

    /// An integer.
    #[inline]
    pub fn integer(&mut self, value: i64) {
        self.header(b':', value);
    }

    /// A bulk string, copied.
    #[inline]
    pub fn bulk(&mut self, payload: &[u8]) {
        self.bytes.reserve(payload.len() + FRAME_BYTES_MAX);
        match payload.len() {
            length @ 10..100 => {
                self.bytes.extend_from_slice(&[b'$', b'0' + length as u8 / 10, b'0' + length as u8 % 10, b'\r', b'\n'])
            }
            length => self.length(b'$', length),
        }
        self.bytes.extend_from_slice(payload);
        self.bytes.extend_from_slice(b"\r\n");
    }

    /// The header of a bulk string whose `length` bytes follow with `raw`, and then `end_bulk`.
    pub fn begin_bulk(&mut self, length: usize) {
        self.length(b'$', length);
    }

    /// Ends what `begin_bulk` began.
    pub fn end_bulk(&mut self) {
        self.raw(b"\r\n");
    }

    /// A bulk string that holds a decimal integer.
    #[inline]
    pub fn bulk_integer(&mut self, value: i64) {
        self.bulk(itoa::Buffer::new().format(value).as_bytes());
    }

    /// A bulk string that goes out by reference.
    pub fn large(&mut self, value: &Bytes) {
        self.length(b'$', value.len());
        self.spliced_bytes += value.len();
        self.splices.push(Spliced::new(self.bytes.len(), value.clone()));
        self.bytes.extend_from_slice(b"\r\n");
    }

    /// Null in place of a string.
    #[inline]
    pub fn null(&mut self) {
        match self.version {
            Version::Resp2 => self.bytes.extend_from_slice(b"$-1\r\n"),
            Version::Resp3 => self.bytes.extend_from_slice(b"_\r\n"),
        }
    }

    /// Null in place of an array.
    pub fn null_array(&mut self) {
        match self.version {
            Version::Resp2 => self.bytes.extend_from_slice(b"*-1\r\n"),
            Version::Resp3 => self.bytes.extend_from_slice(b"_\r\n"),
        }
    }

    /// The header of an array of `count` elements.
    #[inline]
    pub fn array(&mut self, count: usize) {
        self.length(b'*', count);
    }

    /// The header of a map of `count` pairs: in RESP2 an array of twice as many elements.
    pub fn map(&mut self, count: usize) {
        match self.version {
            Version::Resp2 => self.length(b'*', count * 2),
            Version::Resp3 => self.length(b'%', count),
        }
    }

    /// The header of a set of `count` elements: in RESP2 an array.
    pub fn set(&mut self, count: usize) {
        match self.version {
            Version::Resp2 => self.length(b'*', count),
            Version::Resp3 => self.length(b'~', count),
        }
    }

    /// The header of a push message of `count` elements: in RESP2 an array.
    pub fn push(&mut self, count: usize) {
        match self.version {
            Version::Resp2 => self.length(b'*', count),
            Version::Resp3 => self.length(b'>', count),
        }
    }

    /// A floating-point number in the fewest digits that read back as the same number: in RESP2 a bulk string.
    pub fn double(&mut self, value: f64) {
        let text = double::Text::new(value);
        match self.version {
            Version::Resp2 => self.bulk(text.as_bytes()),
            Version::Resp3 => self.line(b',', text.as_bytes()),
        }
    }

    /// A floating-point number as a bulk string, in both RESP versions.
    pub fn bulk_double(&mut self, value: f64) {
        self.bulk(double::Text::new(value).as_bytes());
    }

    /// True or false: in RESP2 1 or 0.
    pub fn boolean(&mut self, value: bool) {
        match self.version {
            Version::Resp2 => self.integer(i64::from(value)),
            Version::Resp3 => self.bytes.extend_from_slice(if value { b"#t\r\n" } else { b"#f\r\n" }),
        }
    }

    /// A verbatim string with a three-character `format` such as `txt` or `mkd`. In RESP2, a bulk string of just the
    /// text.
    pub fn verbatim(&mut self, format: &str, text: &str) {
        self.begin_verbatim(format, text.len());
        self.raw(text.as_bytes());
        self.end_bulk();
    }

    /// Like `begin_bulk`, for a verbatim string.
    pub fn begin_verbatim(&mut self, format: &str, length: usize) {
        assert_eq!(format.len(), 3, "a verbatim format has three characters");
        match self.version {
            Version::Resp2 => self.begin_bulk(length),
            Version::Resp3 => {
                self.length(b'=', format.len() + 1 + length);
                self.bytes.extend_from_slice(format.as_bytes());
                self.bytes.push(b':');
            }
        }
    }

    /// Appends elements that are already RESP-encoded.
    pub fn raw(&mut self, encoded: &[u8]) {
        self.bytes.extend_from_slice(encoded);
    }

    /// Like `raw`, but many bytes are not copied.
    pub fn raw_owned(&mut self, encoded: Vec<u8>) {
        const COPIED_BYTES_MAX: usize = 4096;
        if encoded.len() <= COPIED_BYTES_MAX {
            return self.raw(&encoded);
        }
        self.raw_shared(encoded.into());
    }

    /// Like `raw`, for bytes that go out by reference. They must not be empty.
    pub fn raw_shared(&mut self, mut value: Bytes) {
        // A spliced value needs a byte after it to keep its position.
        let at = self.bytes.len();
        self.bytes.extend(value.last());
        value.truncate(value.len() - 1);
        self.spliced_bytes += value.len();
        self.splices.push(Spliced::new(at, value));
    }

    /// Where the output ends now.
    #[inline]
    pub fn mark(&self) -> Mark {
        Mark { bytes: self.bytes.len(), splices: self.splices.len() }
    }

    /// Discards the output since `mark`, so that an error can replace a partial reply.
    pub fn rewind(&mut self, mark: Mark) {
        assert!(mark.bytes <= self.bytes.len() && mark.splices <= self.splices.len(), "a mark of this output");
        self.bytes.truncate(mark.bytes);
        self.splices.truncate(mark.splices);
    }

    /// Removes and returns the output since `mark`.
    pub fn take_since(&mut self, mark: Mark) -> Piece {
        let mut splices = self.splices.split_off(mark.splices);
        splices.iter_mut().for_each(|spliced| spliced.at -= mark.bytes);
        Piece { bytes: self.bytes.split_off(mark.bytes), splices }
    }

    /// Appends output that `take_since` removed.
    pub fn put(&mut self, piece: Piece) {
        let base = self.bytes.len();
        self.bytes.extend_from_slice(&piece.bytes);
        self.splices.extend(piece.splices.into_iter().map(|spliced| Spliced { at: spliced.at + base, ..spliced }));
    }

    /// False if fewer than `bytes` were written since `mark`. It is cheaper than `bytes_since`, but may be true anyway.
    #[inline]
    pub fn may_have_grown_by(&self, mark: Mark, bytes: usize) -> bool {
        self.bytes.len().wrapping_sub(mark.bytes) >= bytes || self.splices.len() != mark.splices
    }

    /// Wire bytes written since `mark`; 0 if the output was truncated to before it.
    pub fn bytes_since(&self, mark: Mark) -> usize {
        let spliced = self.splices.get(mark.splices..).unwrap_or_default();
        self.bytes.len().saturating_sub(mark.bytes) + spliced.iter().map(Spliced::wire_bytes).sum::<usize>()
    }

    fn line(&mut self, kind: u8, text: &[u8]) {
        self.bytes.reserve(text.len() + FRAME_BYTES_MAX);
        self.bytes.push(kind);
        self.bytes.extend_from_slice(text);
        self.bytes.extend_from_slice(b"\r\n");
    }

    #[inline]
    fn length(&mut self, kind: u8, length: usize) {
        self.header(kind, length as i64);
    }

    /// Writes the type byte, the number and CRLF. Numbers up to 999 are written as one fixed-size array, which avoids
    /// integer formatting and a variable-length copy.
    #[inline]
    fn header(&mut self, kind: u8, value: i64) {
        let digit = |n: i64| b'0' + (n % 10) as u8;
        match value {
            0..10 => self.bytes.extend_from_slice(&[kind, digit(value), b'\r', b'\n']),
            10..100 => self.bytes.extend_from_slice(&[kind, digit(value / 10), digit(value), b'\r', b'\n']),
            100..1000 => {
                self.bytes.extend_from_slice(&[kind, digit(value / 100), digit(value / 10), digit(value), b'\r', b'\n'])
            }
            _ => self.long_header(kind, value),
        }
    }

    #[inline(never)]
    fn long_header(&mut self, kind: u8, value: i64) {
        self.bytes.reserve(FRAME_BYTES_MAX);
        self.bytes.push(kind);
        self.bytes.extend_from_slice(itoa::Buffer::new().format(value).as_bytes());
        self.bytes.extend_from_slice(b"\r\n");
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::LARGE_BULK_MIN;

    /// The wire bytes that `write` produces in one RESP version, including spliced values.
    fn wire(version: Version, write: &dyn Fn(&mut Reply<'_>)) -> Vec<u8> {
        let (mut bytes, mut splices) = (b"before".to_vec(), Vec::new());
        write(&mut Reply::new(&mut bytes, &mut splices, version));
        let (mut wire, mut from) = (Vec::new(), 0);
        for splice in &splices {
            wire.extend_from_slice(&bytes[from..splice.at]);
            wire.extend_from_slice(&splice.value);
            from = splice.at;
        }
        wire.extend_from_slice(&bytes[from..]);
        assert_eq!(&wire[..6], b"before");
        wire.split_off(6)
    }

    fn check(write: &dyn Fn(&mut Reply<'_>), resp2: &str, resp3: &str) {
        assert_eq!(wire(Version::Resp2, write).escape_ascii().to_string(), resp2.as_bytes().escape_ascii().to_string());
        assert_eq!(wire(Version::Resp3, write).escape_ascii().to_string(), resp3.as_bytes().escape_ascii().to_string());
    }

    fn check_both(write: &dyn Fn(&mut Reply<'_>), expected: &str) {
        check(write, expected, expected);
    }

    #[test]
    fn bytes_since_a_mark_are_those_on_the_wire() {
        let (mut bytes, mut splices) = (Vec::new(), Vec::new());
        let mut reply = Reply::new(&mut bytes, &mut splices, Version::Resp2);
        let large = Bytes::from(vec![b'v'; LARGE_BULK_MIN]);
        reply.large(&large);
        let mark = reply.mark();
        assert_eq!(reply.bytes_since(mark), 0);
        reply.ok();
        reply.large(&large);
        let header = format!("${LARGE_BULK_MIN}\r\n").len();
        assert_eq!(reply.bytes_since(mark), b"+OK\r\n".len() + header + LARGE_BULK_MIN + 2);
        reply.rewind(mark);
        assert_eq!(reply.bytes_since(mark), 0);
    }

    #[test]
    fn each_resp_version_has_its_own_encodings() {
        check(&|r| r.null(), "$-1\r\n", "_\r\n");
        check(&|r| r.null_array(), "*-1\r\n", "_\r\n");
        check(&|r| r.map(3), "*6\r\n", "%3\r\n");
        check(&|r| r.map(0), "*0\r\n", "%0\r\n");
        check(&|r| r.set(2), "*2\r\n", "~2\r\n");
        check(&|r| r.push(3), "*3\r\n", ">3\r\n");
        check(&|r| r.boolean(true), ":1\r\n", "#t\r\n");
        check(&|r| r.boolean(false), ":0\r\n", "#f\r\n");
        check(&|r| r.double(0.5), "$3\r\n0.5\r\n", ",0.5\r\n");
        check(&|r| r.double(3.0), "$1\r\n3\r\n", ",3\r\n");
        check(&|r| r.double(f64::NEG_INFINITY), "$4\r\n-inf\r\n", ",-inf\r\n");
        check(&|r| r.verbatim("txt", "a\r\nb"), "$4\r\na\r\nb\r\n", "=8\r\ntxt:a\r\nb\r\n");
    }

    #[test]
    fn the_common_forms_are_the_same_in_both() {
        check_both(&|r| r.ok(), "+OK\r\n");
        check_both(&|r| r.simple("PONG"), "+PONG\r\n");
        check_both(&|r| r.error("ERR syntax error"), "-ERR syntax error\r\n");
        check_both(&|r| r.error("ERR unknown command 'a\r\nb'"), "-ERR unknown command 'a  b'\r\n");
        check_both(&|r| r.bulk(b""), "$0\r\n\r\n");
        check_both(&|r| r.bulk(b"a\r\nb"), "$4\r\na\r\nb\r\n");
        check_both(&|r| r.bulk_integer(-12), "$3\r\n-12\r\n");
        check_both(&|r| r.bulk_double(-1.5), "$4\r\n-1.5\r\n");
        check_both(&|r| r.array(0), "*0\r\n");
        check_both(&|r| r.array(1_000_000), "*1000000\r\n");
        check_both(&|r| r.raw(b":1\r\n"), ":1\r\n");
    }

    #[test]
    fn numbers_of_every_width_are_exact() {
        let around = |n: i64| [n - 1, n, n + 1];
        for value in [1i64, 10, 100, 1000, 10_000, 123_456_789].into_iter().flat_map(around).chain([i64::MAX, i64::MIN])
        {
            check_both(&|r| r.integer(value), &format!(":{value}\r\n"));
            check_both(&|r| r.integer(-value.max(-i64::MAX)), &format!(":{}\r\n", -value.max(-i64::MAX)));
            check_both(&|r| r.bulk_integer(value), &format!("${}\r\n{value}\r\n", value.to_string().len()));
        }
        for len in [9, 10, 99, 100, 999, 1000, 20_000] {
            let text = "x".repeat(len);
            check_both(&|r| r.bulk(text.as_bytes()), &format!("${len}\r\n{text}\r\n"));
        }
    }

    #[test]
    fn large_values_go_out_by_reference_and_in_order() {
        let value = Bytes::from("y".repeat(LARGE_BULK_MIN));
        let (mut bytes, mut splices) = (Vec::new(), Vec::new());
        Reply::new(&mut bytes, &mut splices, Version::Resp2).large(&value);
        assert_eq!(splices[0].value.as_ptr(), value.as_ptr());
        check_both(
            &|r| {
                r.array(3);
                r.large(&value);
                r.integer(1);
                r.large(&Bytes::from_static(b"z"));
            },
            &format!("*3\r\n$16384\r\n{}\r\n:1\r\n$1\r\nz\r\n", "y".repeat(LARGE_BULK_MIN)),
        );
    }

    #[test]
    fn rewinding_forgets_half_a_reply() {
        let half = |r: &mut Reply<'_>| {
            r.integer(1);
            let mark = r.mark();
            r.array(2);
            r.large(&Bytes::from_static(b"gone"));
            r.rewind(mark);
            r.error("ERR no");
        };
        check_both(&half, ":1\r\n-ERR no\r\n");
    }

    #[test]
    fn the_resp_version_may_change_between_replies() {
        let hello = |r: &mut Reply<'_>| {
            r.set_version(Version::Resp3);
            assert_eq!(r.version(), Version::Resp3);
            r.null();
            r.set_version(Version::Resp2);
            r.null();
        };
        check_both(&hello, "_\r\n$-1\r\n");
    }
}
