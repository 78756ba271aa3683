//! Requests and responses of memcached's binary protocol. Numbers are big-endian.
//!
//! ```text
//!   0 magic | 1 opcode | 2 key length | 4 extras length | 5 data type | 6 status | 8 body length | 12 opaque | 16 CAS
//!   24 extras | key | value
//! ```
//!
//! Invariants
//! - A `Request` has three arguments: the header with its extras, the key, and the value. No text command begins with
//!   the magic byte, so each request shows its protocol wherever it is sent.
//! - Its extras, key and value have lengths that its command allows.

use super::line::{self, ValueCheck};
use super::{KEY_BYTES_MAX, Limits};
use crate::{Arg, Reply, Request, Spliced};

/// The size of a header.
pub const HEADER_BYTES: usize = 24;
pub(super) const REQUEST_MAGIC: u8 = 0x80;
const RESPONSE_MAGIC: u8 = 0x81;
/// The data type with which another node asks for a response even to a quiet command.
const ALWAYS_RESPOND: u8 = 0xff;

/// A command, quiet or not.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[expect(missing_docs, reason = "these are the protocol's names")]
pub enum Op {
    Get,
    GetAndTouch,
    Touch,
    Set,
    Add,
    Replace,
    Append,
    Prepend,
    Delete,
    Increment,
    Decrement,
    Quit,
    Flush,
    Noop,
    Version,
    Stat,
    SaslList,
    SaslAuth,
    Unknown,
}

/// The status of a response, and its message.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Status<'a>(u8, &'a [u8]);

#[expect(missing_docs, reason = "the messages describe them")]
impl Status<'_> {
    pub const OK: Self = Status(0, b"");
    pub const NOT_FOUND: Self = Status(1, b"Not found");
    pub const EXISTS: Self = Status(2, b"Data exists for key.");
    pub const INVALID: Self = Status(4, b"Invalid arguments");
    pub const AUTH_ERROR: Self = Status(0x20, b"Auth failure.");
    pub const UNKNOWN_COMMAND: Self = Status(0x81, b"Unknown command");

    /// The status that means the same as a response line of the text protocol.
    pub fn of(line: &[u8]) -> Status<'_> {
        let starts = |text: &str| line.starts_with(text.as_bytes());
        match line {
            b"OK" | b"END" | b"RESET" | b"STORED" | b"DELETED" | b"HD" => Status::OK,
            b"NF" | b"NOT_FOUND" | b"ERROR" => Status::NOT_FOUND,
            b"EX" => Status::EXISTS,
            b"NS" => Status(5, b"Not stored."),
            _ if starts("SERVER_ERROR object too large") => Status(3, b"Too large."),
            _ if starts("SERVER_ERROR out of memory") => Status(0x82, b"Out of memory"),
            _ if starts("CLIENT_ERROR cannot increment") => {
                Status(6, b"Non-numeric server-side value for incr or decr")
            }
            _ if starts("CLIENT_ERROR auth") || starts("CLIENT_ERROR access denied") => Status::AUTH_ERROR,
            _ => line.strip_prefix(b"SERVER_ERROR ").map_or(Status::INVALID, |reason| Status(0x86, reason)),
        }
    }
}

/// What a response must know of its request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Header {
    opcode: u8,
    data_type: u8,
    opaque: [u8; 4],
}

impl Header {
    /// `None` for a request of the text protocol.
    #[inline]
    pub fn of(request: Request<'_>) -> Option<Header> {
        request.name().first_chunk().filter(|bytes| bytes[0] == REQUEST_MAGIC).map(Header::read)
    }

    #[inline]
    pub(super) fn read(bytes: &[u8; HEADER_BYTES]) -> Header {
        Header { opcode: bytes[1], data_type: bytes[5], opaque: field(bytes, 12) }
    }

    /// The command.
    #[inline]
    pub fn op(self) -> Op {
        match self.opcode {
            0x00 | 0x09 | 0x0c | 0x0d => Op::Get,
            0x01 | 0x11 => Op::Set,
            0x02 | 0x12 => Op::Add,
            0x03 | 0x13 => Op::Replace,
            0x04 | 0x14 => Op::Delete,
            0x05 | 0x15 => Op::Increment,
            0x06 | 0x16 => Op::Decrement,
            0x07 | 0x17 => Op::Quit,
            0x08 | 0x18 => Op::Flush,
            0x0a => Op::Noop,
            0x0b => Op::Version,
            0x0e | 0x19 => Op::Append,
            0x0f | 0x1a => Op::Prepend,
            0x10 => Op::Stat,
            0x1c => Op::Touch,
            0x1d | 0x1e | 0x23 | 0x24 => Op::GetAndTouch,
            0x20 => Op::SaslList,
            0x21 | 0x22 => Op::SaslAuth,
            _ => Op::Unknown,
        }
    }

    /// True if the response repeats the key.
    #[inline]
    pub fn returns_key(self) -> bool {
        matches!(self.opcode, 0x0c | 0x0d | 0x23 | 0x24)
    }

    /// True if a quiet command has no response. A failed quiet read counts as a miss, as in a text multi-get: clients
    /// take any response without a key for the last one, and would then match later ones to the wrong requests.
    #[inline]
    fn is_quiet_about(self, status: u8) -> bool {
        let is_quiet = if status == 0 { matches!(self.opcode, 0x11..=0x1a) } else { self.is_quiet_read() };
        is_quiet && self.data_type != ALWAYS_RESPOND
    }

    /// True for a read that has no response on a miss.
    #[inline]
    pub fn is_quiet_read(self) -> bool {
        matches!(self.opcode, 0x09 | 0x0d | 0x1e | 0x24)
    }

    /// The header of the same command with a response in every case.
    pub fn always_answered(self) -> Header {
        Header { data_type: ALWAYS_RESPOND, ..self }
    }

    /// The part of another node's response that the client gets: all or nothing.
    pub fn relay(self, response: &[u8]) -> &[u8] {
        if self.is_quiet_about(u8::from_be_bytes(field(response, 7))) { &[] } else { response }
    }
}

/// The bytes from `at` on, or zeros if there are too few.
#[inline]
fn field<const N: usize>(bytes: &[u8], at: usize) -> [u8; N] {
    bytes.get(at..).and_then(<[u8]>::first_chunk).copied().unwrap_or([0; N])
}

/// The CAS value that a request expects.
#[inline]
pub fn expected_cas(request: Request<'_>) -> Option<u64> {
    Some(u64::from_be_bytes(field(request.name(), 16))).filter(|cas| *cas != 0)
}

/// The client flags of a request that stores a value.
#[inline]
pub fn flags(request: Request<'_>) -> u32 {
    u32::from_be_bytes(field(request.name(), HEADER_BYTES))
}

/// The expiry time, which is always last among the extras; 0 if there is none.
#[inline]
pub fn exptime(request: Request<'_>) -> u32 {
    request.name().get(HEADER_BYTES..).and_then(<[u8]>::last_chunk).map_or(0, |bytes| u32::from_be_bytes(*bytes))
}

/// The delta and the initial value of an increment or decrement.
pub fn operands(request: Request<'_>) -> [u64; 2] {
    [0, 8].map(|at| u64::from_be_bytes(field(request.name(), HEADER_BYTES + at)))
}

/// Encodes a request for another node, which always responds to it.
pub fn forward(request: Request<'_>) -> Vec<u8> {
    let mut bytes = [0, 1, 2].map(|at| request.arg(at)).concat();
    bytes[5] = ALWAYS_RESPOND;
    bytes
}

/// The header of a request that deletes `key`.
pub fn delete_header(key: &[u8]) -> [u8; HEADER_BYTES] {
    let mut bytes = [0; HEADER_BYTES];
    (bytes[0], bytes[1], bytes[3], bytes[11]) = (REQUEST_MAGIC, 0x14, key.len() as u8, key.len() as u8);
    bytes
}

/// The length of the response that begins with this header; `None` if it is not one.
pub fn response_bytes(header: &[u8; HEADER_BYTES]) -> Option<usize> {
    (header[0] == RESPONSE_MAGIC).then(|| HEADER_BYTES + u32::from_be_bytes(field(header, 8)) as usize)
}

/// The lengths of a request's three arguments; `None` if its command does not allow them.
#[inline]
pub(super) fn lengths(header: &[u8; HEADER_BYTES]) -> Option<[usize; 3]> {
    let (extras, key) = (usize::from(header[4]), usize::from(u16::from_be_bytes(field(header, 2))));
    let value = (u32::from_be_bytes(field(header, 8)) as usize).checked_sub(extras + key)?;
    let is_valid = matches!(
        (Header::read(header).op(), extras, key, value),
        (Op::Get | Op::Delete, 0, 1.., 0)
            | (Op::Set | Op::Add | Op::Replace, 8, 1.., _)
            | (Op::GetAndTouch | Op::Touch, 4, 1.., 0)
            | (Op::Append | Op::Prepend | Op::SaslAuth, 0, 1.., _)
            | (Op::Increment | Op::Decrement, 20, 1.., 0)
            | (Op::Quit | Op::Noop | Op::Version | Op::SaslList, 0, 0, 0)
            | (Op::Flush, 0 | 4, 0, 0)
            | (Op::Stat, 0, _, 0)
            | (Op::Unknown, ..)
    );
    (is_valid && key <= KEY_BYTES_MAX).then_some([HEADER_BYTES + extras, key, value])
}

/// Pushes the arguments of a whole, small and valid request, and returns its length.
#[inline(never)]
pub(super) fn parse<'a>(mut input: &'a [u8], limits: &Limits, args: &mut Vec<Arg<'a>>) -> Option<usize> {
    let [head, key, value] = lengths(input.first_chunk().filter(|bytes| bytes[0] == REQUEST_MAGIC)?)?;
    if !line::is_small(value) || line::check_value_size(key, value, limits) != ValueCheck::Take {
        return None;
    }
    args.extend([input.split_off(..head)?, input.split_off(..key)?, input.split_off(..value)?].map(Arg::new));
    Some(head + key + value)
}

impl Reply<'_> {
    /// A response with a status and its message.
    pub fn binary_status(&mut self, header: Header, status: Status<'_>) {
        self.binary(header, status, 0, [&[], &[]], Arg::new(status.1));
    }

    /// Fails each request whose header is in `input`. Some clients wait forever for a matching response.
    pub fn refuse_binary(&mut self, mut input: &[u8], why: &str) {
        while let Some(bytes) = input.first_chunk().filter(|bytes| bytes[0] == REQUEST_MAGIC) {
            self.binary_status(
                Header::read(bytes).always_answered(),
                Status(Status::UNKNOWN_COMMAND.0, why.as_bytes()),
            );
            input = input.get(HEADER_BYTES + u32::from_be_bytes(field(bytes, 8)) as usize..).unwrap_or_default();
        }
    }

    /// A response, unless the command is quiet about it.
    #[inline]
    pub fn binary(&mut self, header: Header, status: Status<'_>, cas: u64, [extras, key]: [&[u8]; 2], value: Arg<'_>) {
        if header.is_quiet_about(status.0) {
            return;
        }
        let (mut bytes, body_bytes) = ([0; HEADER_BYTES], extras.len() + key.len() + value.bytes().len());
        bytes[..8].copy_from_slice(&[
            RESPONSE_MAGIC,
            header.opcode,
            0,
            key.len() as u8,
            extras.len() as u8,
            0,
            0,
            status.0,
        ]);
        bytes[8..12].copy_from_slice(&(body_bytes as u32).to_be_bytes());
        bytes[12..16].copy_from_slice(&header.opaque);
        bytes[16..].copy_from_slice(&cas.to_be_bytes());
        self.bytes.extend_from_slice(&bytes);
        self.bytes.extend_from_slice(extras);
        self.bytes.extend_from_slice(key);
        let mut copied = value.bytes();
        // A spliced value needs a byte after it to keep its position.
        if let Some(large) = value.as_large().filter(|large| large.len() > 1) {
            self.spliced_bytes += large.len() - 1;
            self.splices.push(Spliced::new(self.bytes.len(), large.slice(..large.len() - 1)));
            copied = &copied[large.len() - 1..];
        }
        self.bytes.extend_from_slice(copied);
    }

    /// A response line, or its status if the request was binary.
    pub fn memcache_status(&mut self, header: Option<Header>, line: &[u8]) {
        match header {
            Some(header) => self.binary_status(header, Status::of(line)),
            None => self.memcache_line(line),
        }
    }

    /// The lines that `write` appends, or one response for each if the request was binary.
    pub fn memcache_report(&mut self, header: Option<Header>, write: impl FnOnce(&mut Self)) {
        let start = self.mark();
        write(self);
        let Some(header) = header else { return };
        let text = String::from_utf8_lossy(&self.take_since(start).bytes).into_owned();
        // Prefixes of keys may contain anything, so their report is one value.
        let is_detail = text.starts_with("PREFIX ");
        let stats = text.lines().filter(|_| !is_detail).filter_map(|line| line.strip_prefix("STAT ")?.split_once(' '));
        for (name, value) in stats.chain(is_detail.then_some(("detailed", &*text))) {
            self.binary(header, Status::OK, 0, [&[], name.as_bytes()], Arg::new(value.as_bytes()));
        }
        self.binary_status(header, Status::OK);
    }
}
