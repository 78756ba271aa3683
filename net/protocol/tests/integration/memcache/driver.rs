//! Feeds a stream in pieces as a connection does, and checks the invariants after each.
//!
//! The fuzz target shares this file.

use pinion_protocol::memcache::binary::Header;
use pinion_protocol::memcache::{Assembler, FedState, Limits, Parsed, Unreadable, parse, split_value};
use pinion_protocol::{Arg, ArgBuffer, LARGE_BULK_MIN, Request};

use super::oracle::Seen;

/// How a connection uses the crate.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Method {
    /// As the server does: `parse` first and the assembler for the rest, with large values received into its lent
    /// buffer.
    Served,
    /// The assembler only, large values through `feed`.
    Assembled,
}

/// The memory that an assembler may hold regardless of input: the allocations that its three vectors keep for reuse.
const HELD_BYTES_MIN: usize = 3 * 64 * 1024;

/// The memory allowed per input byte. A one-letter word is 2 bytes of input but 5 bytes stored, and vectors grow by
/// doubling.
const HELD_PER_BYTE: usize = 8;

/// Parses the pieces in order and returns all requests.
pub fn read<'p>(pieces: impl IntoIterator<Item = &'p [u8]>, limits: &Limits, method: Method) -> Vec<Seen> {
    let mut reader = Reader { assembler: Assembler::new(), buffer: ArgBuffer::new(), seen: Vec::new(), method };
    let mut arrived = 0;
    for piece in pieces {
        if let Err(broken) = reader.piece(piece, limits) {
            reader.seen.push(Seen::Broken(broken));
            break;
        }
        arrived += piece.len();
        assert!(reader.assembler.held_bytes() <= HELD_BYTES_MIN + HELD_PER_BYTE * arrived, "memory follows the bytes");
    }
    reader.seen
}

struct Reader {
    assembler: Assembler,
    buffer: ArgBuffer,
    seen: Vec<Seen>,
    method: Method,
}

impl Reader {
    fn piece(&mut self, mut rest: &[u8], limits: &Limits) -> Result<(), Unreadable> {
        while !rest.is_empty() {
            if self.method == Method::Served {
                rest = self.parse(rest, limits);
                rest = self.fill(rest);
                if rest.is_empty() {
                    break;
                }
            }
            let fed = self.assembler.feed(rest, limits)?;
            assert!(fed.consumed > 0, "a feed takes something");
            rest = &rest[fed.consumed..];
            match fed.state {
                FedState::NeedMore => assert!(rest.is_empty(), "a feed takes all or ends the request"),
                FedState::Complete => self.complete(),
                FedState::Nothing => assert!(self.assembler.is_idle(), "a refused value is swallowed"),
            }
        }
        Ok(())
    }

    /// Takes whole requests in place.
    fn parse<'i>(&mut self, mut rest: &'i [u8], limits: &Limits) -> &'i [u8] {
        while self.assembler.is_idle() {
            let mut args = vec![Arg::new(b"before")];
            match parse(rest, limits, &mut args) {
                Parsed::Request { consumed, argc } => {
                    assert_eq!(args.len(), 1 + argc);
                    check_value(Request::new(&args[1..]), true);
                    self.seen.push(Seen::Request(args[1..].iter().map(|arg| arg.bytes().to_vec()).collect(), None));
                    rest = &rest[consumed..];
                }
                Parsed::Nothing { .. } => panic!("every line is answered"),
                Parsed::Incomplete => {
                    assert_eq!(args.len(), 1, "nothing is left behind");
                    break;
                }
            }
        }
        rest
    }

    /// Copies value bytes into the assembler's lent buffer, as a direct receive from a socket would.
    fn fill<'i>(&mut self, rest: &'i [u8]) -> &'i [u8] {
        let Some(missing) = self.assembler.filling() else { return rest };
        let head = &rest[..missing.min(rest.len())];
        let mut lent = self.assembler.take_filling();
        assert_eq!(lent.capacity() - lent.len(), missing, "a receive ends with the value");
        lent.extend_from_slice(head);
        let returned = self.assembler.put_filling(lent);
        assert!(returned.is_none() || returned.as_ref() == head.last());
        &rest[head.len() - usize::from(returned.is_some())..]
    }

    fn complete(&mut self) {
        let fault = self.assembler.fault();
        let args = self.assembler.with_request(&mut self.buffer, |request| {
            let fits = |arg: &Arg<'_>| arg.as_large().is_none() || arg.bytes().len() >= LARGE_BULK_MIN;
            assert!(request.args().iter().all(fits), "only large arguments are shared");
            check_value(request, fault.is_none());
            request.args().iter().map(|arg| arg.bytes().to_vec()).collect()
        });
        self.seen.push(Seen::Request(args, fault));
        self.assembler.clear();
    }
}

/// Checks that a request's value has the length that its line announces.
fn check_value(request: Request<'_>, has_value: bool) {
    if let (words, Some(value)) = split_value(request)
        && has_value
        && Header::of(request).is_none()
    {
        let size = std::str::from_utf8(words[if words[0].bytes() == b"ms" { 2 } else { 4 }].bytes()).expect("digits");
        assert_eq!(size.parse(), Ok(value.bytes().len()));
        assert_eq!(words.len() + 1, request.len());
    }
}
