//! Encodes requests for other nodes, finds the end of each reply, and translates it for the client.

use client::Scanner;
use memchr::memchr;
use protocol::memcache::binary::{self, Header, Status};
use protocol::memcache::{DISCARD, encode_key, has_binary_key, split_value};

use protocol::{Arg, Reply, Request, Version};

use crate::reactor::cluster::connect::PeerProtocol;

/// How a reply is delimited, and which part of it the client gets.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ReplyFormat {
    /// A RESP reply.
    Resp,
    /// A RESP reply that becomes an array element. As in MGET, a value of the wrong type becomes null.
    Element,
    /// A single memcached line.
    Line,
    /// A memcached meta reply: a line, followed by a value after `VA`. Replies that start with one of the listed codes
    /// are not passed on, because the client asked for quiet mode.
    Meta(&'static [&'static [u8]]),
    /// memcached values, terminated by `END`.
    Values,
    /// Like `Values`, for one key of a multi-key retrieval. The client does not get the `END`.
    Part,
    /// A response of the binary protocol.
    Binary(Header),
}

impl ReplyFormat {
    /// The protocol of the link that this request needs, for a client with this RESP `version`.
    pub fn protocol(self, version: Version) -> PeerProtocol {
        match (self, version) {
            (ReplyFormat::Resp | ReplyFormat::Element, Version::Resp2) => PeerProtocol::Resp2,
            (ReplyFormat::Resp | ReplyFormat::Element, Version::Resp3) => PeerProtocol::Resp3,
            (
                ReplyFormat::Line
                | ReplyFormat::Meta(_)
                | ReplyFormat::Values
                | ReplyFormat::Binary(_)
                | ReplyFormat::Part,
                _,
            ) => PeerProtocol::Memcache,
        }
    }

    /// Turns another node's reply into the client's.
    pub fn translate(self, reply: &[u8], version: Version) -> &[u8] {
        match self {
            ReplyFormat::Binary(header) => header.relay(reply),
            // An error counts as a miss.
            ReplyFormat::Part => reply.strip_suffix(b"END\r\n").unwrap_or_default(),
            ReplyFormat::Meta(suppressed) if suppressed.iter().any(|code| reply.starts_with(code)) => b"",
            // `MOVED` means that the two nodes briefly disagree on the slot's owner. A cluster-unaware client cannot
            // follow a redirect, so tell it to retry.
            ReplyFormat::Resp | ReplyFormat::Element if reply.starts_with(b"-MOVED ") => {
                b"-TRYAGAIN Another node serves the keys now\r\n"
            }
            ReplyFormat::Element if reply.starts_with(b"-WRONGTYPE ") => match version {
                Version::Resp2 => b"$-1\r\n",
                Version::Resp3 => b"_\r\n",
            },
            ReplyFormat::Resp | ReplyFormat::Element => reply,
            ReplyFormat::Line | ReplyFormat::Meta(_) | ReplyFormat::Values => reply,
        }
    }

    /// The client's reply when the link fails. `why` completes the sentence "The node that serves the keys ...".
    pub fn failure(self, why: &str) -> Vec<u8> {
        let (mut bytes, mut splices) = (Vec::new(), Vec::new());
        let mut reply = Reply::new(&mut bytes, &mut splices, Version::Resp2);
        let line = format!("SERVER_ERROR the node that serves the key {why}");
        match self {
            ReplyFormat::Resp | ReplyFormat::Element => {
                reply.error(&format!("CLUSTERDOWN The node that serves the keys {why}"))
            }
            ReplyFormat::Line | ReplyFormat::Meta(_) | ReplyFormat::Values => reply.memcache_line(line.as_bytes()),
            ReplyFormat::Binary(header) => reply.binary_status(header, Status::of(line.as_bytes())),
            // In a multi-key retrieval, a key that cannot be fetched is reported as a miss.
            ReplyFormat::Part => {}
        }
        bytes
    }
}

/// An encoded request for another node.
pub struct ForwardedRequest {
    /// The format of its reply.
    pub format: ReplyFormat,
    /// Its wire bytes.
    pub bytes: Vec<u8>,
}

impl ForwardedRequest {
    /// Encodes a whole request in its client's protocol.
    pub fn new(request: Request<'_>, is_memcache: bool, is_silent: bool) -> ForwardedRequest {
        if is_memcache { ForwardedRequest::memcache(request, is_silent) } else { ForwardedRequest::resp(request) }
    }

    /// Encodes a RESP command.
    pub fn resp(request: Request<'_>) -> ForwardedRequest {
        let bytes = client::request(request.args().iter().map(|arg| arg.bytes()));
        ForwardedRequest { format: ReplyFormat::Resp, bytes }
    }

    /// Encodes a RESP command whose reply becomes an array element.
    pub fn element(request: Request<'_>) -> ForwardedRequest {
        ForwardedRequest { format: ReplyFormat::Element, ..ForwardedRequest::resp(request) }
    }

    /// Encodes the retrieval of one key of a multi-key memcached request.
    pub fn memcache_part(request: Request<'_>) -> ForwardedRequest {
        ForwardedRequest { format: ReplyFormat::Part, ..ForwardedRequest::memcache(request, false) }
    }

    /// Encodes a memcached request. Replies are matched by order, so every request needs one: the trailing `noreply` of
    /// a silent request and the `q` flag of a meta command are not forwarded.
    fn memcache(request: Request<'_>, is_silent: bool) -> ForwardedRequest {
        if let Some(header) = Header::of(request) {
            return ForwardedRequest { format: ReplyFormat::Binary(header), bytes: binary::forward(request) };
        }
        if request.name() == DISCARD {
            let (key, header) = (request.args()[1], binary::delete_header(request.arg(1)));
            let (line, packet) = ([Arg::new(b"delete"), key], [Arg::new(&header), key, Arg::new(b"")]);
            let is_word = !key.bytes().iter().any(|byte| b" \r\n\0".contains(byte));
            return ForwardedRequest::memcache(Request::new(if is_word { &line } else { &packet }), false);
        }
        let (args, value) = split_value(request);
        let mut tokens: Vec<&[u8]> = args[..args.len() - usize::from(is_silent)].iter().map(|it| it.bytes()).collect();
        let key = has_binary_key(args).then(|| encode_key(tokens[1]));
        key.iter().for_each(|key| tokens[1] = key);
        let format = match request.name() {
            [b'g', ..] => ReplyFormat::Values,
            [b'm', verb] if tokens[2..].iter().any(|flag| flag.starts_with(b"q")) => {
                tokens.extract_if(2.., |flag| flag.starts_with(b"q")).for_each(drop);
                ReplyFormat::Meta(if *verb == b'g' { &[b"EN"] } else { &[b"HD", b"VA"] })
            }
            [b'm', _] => ReplyFormat::Meta(&[]),
            _ => ReplyFormat::Line,
        };
        let mut bytes = tokens.join(&b' ');
        bytes.extend_from_slice(b"\r\n");
        if let Some(value) = value {
            bytes.extend_from_slice(value.bytes());
            bytes.extend_from_slice(b"\r\n");
        }
        ForwardedRequest { format, bytes }
    }
}

/// The error for bytes from another node that are not a valid reply.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Malformed;

/// Finds the end of a reply that arrives in pieces, without scanning any piece twice.
#[derive(Debug, Default)]
pub struct Framer {
    resp: Scanner,
    /// The offset of the next unscanned memcached line, or of the RESP bytes that have not been seen.
    at: usize,
}

impl Framer {
    /// Returns the length of the reply at the start of `input` once it is complete, and resets for the next one.
    pub fn advance(&mut self, format: ReplyFormat, input: &[u8]) -> Result<Option<usize>, Malformed> {
        let length = match format {
            ReplyFormat::Resp | ReplyFormat::Element => self.advance_resp(input)?,
            ReplyFormat::Meta(_) if input.starts_with(b"VA ") => value_end(input, 1)?.filter(|end| *end <= input.len()),
            ReplyFormat::Line | ReplyFormat::Meta(_) => line_end(input),
            ReplyFormat::Values | ReplyFormat::Part => self.advance_values(input)?,
            ReplyFormat::Binary(_) => {
                let end = input.first_chunk().map(|header| binary::response_bytes(header).ok_or(Malformed));
                end.transpose()?.filter(|end| *end <= input.len())
            }
        };
        if length.is_some() {
            *self = Framer::default();
        }
        Ok(length)
    }

    /// Accepts any size, since a script can return it, and an error would fail the requests of all clients on the link.
    fn advance_resp(&mut self, input: &[u8]) -> Result<Option<usize>, Malformed> {
        let seen = std::mem::replace(&mut self.at, input.len());
        // Only a line feed completes an element. Waiting for one keeps the search of a long line linear.
        if seen > 0 && line_end(&input[seen..]).is_none() {
            return Ok(None);
        }
        self.resp.scan_unbounded(input).map_err(|_| Malformed)
    }

    fn advance_values(&mut self, input: &[u8]) -> Result<Option<usize>, Malformed> {
        while let Some(rest) = input.get(self.at..) {
            if !rest.starts_with(b"VALUE ") {
                return Ok(line_end(rest).map(|end| self.at + end));
            }
            let Some(end) = value_end(rest, 3)? else { break };
            self.at += end;
        }
        Ok(None)
    }
}

fn line_end(input: &[u8]) -> Option<usize> {
    memchr(b'\n', input).map(|at| at + 1)
}

/// The end of a memcached header line and its value, whose length is token `position` of the line. The end may be
/// beyond `input`. Returns `None` while the line is incomplete.
fn value_end(input: &[u8], position: usize) -> Result<Option<usize>, Malformed> {
    let Some(end) = line_end(input) else { return Ok(None) };
    let length = input[..end].trim_ascii_end().split(|byte| *byte == b' ').nth(position);
    let length: u32 = length.and_then(|length| str::from_utf8(length).ok()?.parse().ok()).ok_or(Malformed)?;
    Ok(Some(end + length as usize + 2))
}

#[cfg(test)]
mod tests {

    use super::*;

    #[test]
    fn the_end_of_a_reply_is_found_however_it_is_split() {
        let check = |format, whole: &[u8]| {
            let input = [whole, b"+NEXT\r\n"].concat();
            for cut in 0..whole.len() {
                let mut framer = Framer::default();
                assert_eq!(framer.advance(format, &input[..cut]), Ok(None), "{cut}");
                assert_eq!(framer.advance(format, &input), Ok(Some(whole.len())), "{cut}");
            }
        };
        check(ReplyFormat::Line, b"STORED\r\n");
        check(ReplyFormat::Meta(&[]), b"VA 4 t-1\r\nEN\r\n\r\n");
        check(ReplyFormat::Meta(&[]), b"HD c7\r\n");
        check(ReplyFormat::Values, b"END\r\n");
        check(ReplyFormat::Values, b"VALUE k 0 5\r\nEND\r\n\r\nEND\r\n");
        check(ReplyFormat::Part, b"VALUE a 7 0\r\n\r\nVALUE b 0 1 77\r\nx\r\nEND\r\n");
        check(ReplyFormat::Values, b"SERVER_ERROR busy\r\n");
        check(ReplyFormat::Resp, b"$3\r\na\nb\r\n");
        check(ReplyFormat::Resp, b"*3\r\n*-1\r\n*2\r\n:1\r\n$0\r\n\r\n*0\r\n");
        check(ReplyFormat::Resp, b"|1\r\n+a\r\n+b\r\n%2\r\n+a\r\n~1\r\n_\r\n+b\r\n,1.5\r\n");
        assert_eq!(Framer::default().advance(ReplyFormat::Values, b"VALUE k 0 x\r\n"), Err(Malformed));
        assert_eq!(Framer::default().advance(ReplyFormat::Resp, b"*x\r\n"), Err(Malformed));
    }

    #[test]
    fn a_part_of_a_retrieval_yields_only_its_value() {
        let translate = |reply| ReplyFormat::Part.translate(reply, Version::Resp2);
        assert_eq!(translate(b"VALUE k 0 1\r\nx\r\nEND\r\n"), b"VALUE k 0 1\r\nx\r\n");
        assert_eq!([&b"END\r\n"[..], b"SERVER_ERROR busy\r\n"].map(translate), [b"", b""]);
    }

    #[test]
    fn a_key_that_is_not_a_word_is_discarded_with_a_packet() {
        let args = [DISCARD, b"a\nb", b"noreply"].map(Arg::new);
        let request = ForwardedRequest::memcache(Request::new(&args), true);
        assert!(matches!(request.format, ReplyFormat::Binary(_)));
        assert_eq!(&request.bytes[binary::HEADER_BYTES..], b"a\nb");
    }

    #[test]
    fn noreply_is_not_forwarded() {
        let check = |tokens: &[&str], is_silent, expected: &str| {
            let args: Vec<Arg<'_>> = tokens.iter().map(|token| Arg::new(token.as_bytes())).collect();
            let request = ForwardedRequest::memcache(Request::new(&args), is_silent);
            assert_eq!(String::from_utf8_lossy(&request.bytes), expected);
        };
        check(&["get", "k"], false, "get k\r\n");
        check(&["delete", "noreply"], false, "delete noreply\r\n");
        check(&["delete", "k", "noreply"], true, "delete k\r\n");
        check(&["delete stale", "k", "noreply"], true, "delete k\r\n");
        check(&["set", "k", "0", "0", "1", "v"], false, "set k 0 0 1\r\nv\r\n");
        check(&["set", "k", "0", "0", "7", "noreply", "noreply"], true, "set k 0 0 7\r\nnoreply\r\n");
    }
}
