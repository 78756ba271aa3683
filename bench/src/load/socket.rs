//! Opens sockets for the load generator's ring, and builds the connection handshake.
//!
//! Sockets stay in blocking mode: the ring tries without waiting and then polls, whereas a non-blocking socket would
//! return EAGAIN.

use std::io;
use std::os::fd::{AsRawFd as _, OwnedFd};

use socket2::{Domain, SockAddr, Socket as RawSocket, Type};
use uring::Socket;

use super::memcache;
use super::protocol::Protocol;
use super::target::Target;

/// An open socket; closed when dropped.
pub struct OpenSocket {
    /// The handle that the ring uses.
    pub socket: Socket,
    /// The TLS session, whose handshake is complete.
    pub session: Option<Box<tls::Session>>,
    _owned: Option<OwnedFd>,
}

impl OpenSocket {
    /// Connects, and blocks until connected.
    ///
    /// # Errors
    /// The connection failed.
    pub fn open(target: &Target) -> io::Result<OpenSocket> {
        if let Target::Tls(..) = target {
            let stream = target.connect()?;
            stream.set_timeout(None)?;
            let (socket, session) = stream.into_parts().ok_or(io::ErrorKind::NotConnected)?;
            return Ok(OpenSocket { session: session.map(Box::new), ..OpenSocket::of(socket.into()) });
        }
        let (socket, address) = raw(target)?;
        socket.connect(&address).map_err(|e| io::Error::new(e.kind(), format!("cannot connect to {target}: {e}")))?;
        Ok(OpenSocket::of(socket))
    }

    /// Starts connecting. Queued data is sent as soon as the server accepts. With TLS, this waits for the handshake.
    ///
    /// # Errors
    /// No socket could be created, or the server refused at once.
    pub fn begin(target: &Target) -> io::Result<OpenSocket> {
        if let Target::Tls(..) = target {
            return OpenSocket::open(target);
        }
        let socket = begin_nonblocking(target)?;
        socket.set_nonblocking(false)?;
        Ok(OpenSocket::of(socket))
    }

    /// A placeholder with a descriptor number for a fake ring.
    #[cfg(test)]
    pub fn fake(number: i32) -> OpenSocket {
        OpenSocket { socket: Socket(number), session: None, _owned: None }
    }

    fn of(socket: RawSocket) -> OpenSocket {
        let owned = OwnedFd::from(socket);
        OpenSocket { socket: Socket(owned.as_raw_fd()), session: None, _owned: Some(owned) }
    }
}

/// Starts connecting a non-blocking socket, without TLS.
///
/// # Errors
/// No socket could be created, or the server refused at once.
pub fn begin_nonblocking(target: &Target) -> io::Result<RawSocket> {
    let (socket, address) = raw(target)?;
    socket.set_nonblocking(true)?;
    match socket.connect(&address) {
        Err(e) if e.raw_os_error() != Some(libc::EINPROGRESS) => Err(e),
        Ok(()) | Err(_) => Ok(socket),
    }
}

fn raw(target: &Target) -> io::Result<(RawSocket, SockAddr)> {
    match target {
        Target::Tcp(address) | Target::Tls(address, ..) => {
            let socket = RawSocket::new(Domain::for_address(*address), Type::STREAM, None)?;
            socket.set_tcp_nodelay(true)?;
            Ok((socket, (*address).into()))
        }
        Target::Unix(path) => Ok((RawSocket::new(Domain::UNIX, Type::STREAM, None)?, SockAddr::unix(path)?)),
    }
}

/// The commands that every connection sends before its first request.
#[derive(Clone, Debug, Default)]
pub struct Handshake {
    bytes: Vec<u8>,
    replies: usize,
}

impl Handshake {
    /// Builds the commands that authenticate with `[USER:]PASSWORD`, select the protocol version and select the
    /// database.
    pub fn new(protocol: Protocol, credentials: Option<&str>, database: u32) -> Handshake {
        let mut handshake = Handshake::default();
        match protocol {
            Protocol::Resp | Protocol::Resp3 => {
                if let Some(credentials) = credentials {
                    let words = credentials.split_once(':').map_or_else(|| vec![credentials], |(a, b)| vec![a, b]);
                    handshake.push_command(&[&["AUTH"], words.as_slice()].concat());
                }
                if protocol == Protocol::Resp3 {
                    handshake.push_command(&["HELLO", "3"]);
                }
                if database > 0 {
                    handshake.push_command(&["SELECT", &database.to_string()]);
                }
            }
            Protocol::MemcacheText | Protocol::MemcacheMeta => {
                if let Some(credentials) = credentials {
                    let words = credentials.replacen(':', " ", 1);
                    let write = |out: &mut Vec<u8>| out.extend_from_slice(words.as_bytes());
                    memcache::write_set(b"auth", words.len(), None, &mut handshake.bytes, write);
                    handshake.replies += 1;
                }
            }
        }
        handshake
    }

    /// The encoded commands.
    pub fn bytes(&self) -> &[u8] {
        &self.bytes
    }

    /// The number of replies to expect.
    pub fn replies(&self) -> usize {
        self.replies
    }

    fn push_command(&mut self, words: &[&str]) {
        client::encode(words, &mut self.bytes);
        self.replies += 1;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_handshake_expects_one_reply_per_command() {
        for (protocol, credentials, database, expected, replies) in [
            (Protocol::Resp, None, 0, "", 0),
            (Protocol::Resp, Some("pw"), 3, "*2\r\n$4\r\nAUTH\r\n$2\r\npw\r\n*2\r\n$6\r\nSELECT\r\n$1\r\n3\r\n", 2),
            (Protocol::Resp3, None, 0, "*2\r\n$5\r\nHELLO\r\n$1\r\n3\r\n", 1),
            (Protocol::MemcacheText, Some("me:pw"), 0, "set auth 0 0 5\r\nme pw\r\n", 1),
        ] {
            let handshake = Handshake::new(protocol, credentials, database);
            assert_eq!((std::str::from_utf8(handshake.bytes()), handshake.replies()), (Ok(expected), replies));
        }
    }
}
