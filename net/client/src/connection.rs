//! A blocking RESP connection with pipelining.

use std::io::{self, Read, Write};
use std::net::{SocketAddr, ToSocketAddrs};
use std::time::Duration;

use protocol::resp::reply::parse_reply;

use crate::stream::try_each;
use crate::{Error, RETAINED_BYTES_MAX, Reader, ReplyError, Scanner, Stream, Value, encode};

/// A connection to a server. [`Connection::send`] only queues a command; the next receive writes the queue.
#[derive(Debug)]
pub struct Connection<S: ?Sized = Stream> {
    scanner: Scanner,
    output: Vec<u8>,
    /// Commands whose replies have not been received.
    in_flight: usize,
    reply_bytes_max: usize,
    /// Last, so that a reference to a connection can hide the type of its stream.
    reader: Reader<S>,
}

impl Connection {
    /// Connects as [`Stream::connect`] does.
    pub fn connect(address: impl ToSocketAddrs, timeout: Duration) -> Result<Connection, Error> {
        Ok(Connection::new(Stream::connect(address, timeout)?))
    }

    /// Calls `open` for an address and runs `handshake`. If either fails, the next resolved address is tried.
    pub fn connect_with(
        address: impl ToSocketAddrs,
        open: impl Fn(SocketAddr) -> io::Result<Stream>,
        mut handshake: impl FnMut(&mut Connection) -> Result<(), Error>,
    ) -> Result<Connection, Error> {
        try_each(address, |address| {
            let mut connection = Connection::new(open(address)?);
            handshake(&mut connection).map(|()| connection)
        })
    }

    /// Checks an idle connection without a round trip: false if the peer has closed it or has sent unrequested data.
    pub fn is_alive(&mut self) -> bool {
        self.in_flight == 0
            && self.reader.buffered().is_empty()
            && self.stream().set_nonblocking(true).is_ok()
            && self.reader.fill().is_err_and(|error| error.kind() == io::ErrorKind::WouldBlock)
                & self.stream().set_nonblocking(false).is_ok()
    }
}

impl<S: Read + Write> Connection<S> {
    /// Wraps a connected stream.
    pub fn new(stream: S) -> Connection<S> {
        let (reader, scanner) = (Reader::new(stream), Scanner::default());
        Connection { reader, scanner, output: Vec::new(), in_flight: 0, reply_bytes_max: usize::MAX }
    }

    /// Returns the input with its buffered bytes, and drops queued commands.
    pub fn into_reader(self) -> Reader<S> {
        self.reader
    }
}

impl<S: Read + Write + ?Sized> Connection<S> {
    /// The underlying stream, for its timeouts and addresses.
    pub fn stream(&self) -> &S {
        self.reader.get_ref()
    }

    /// The input as raw bytes, for data that is not a reply, such as the snapshot of a full sync.
    pub fn reader(&mut self) -> &mut Reader<S> {
        &mut self.reader
    }

    /// Fails a receive once this many bytes of an incomplete reply are buffered. There is no limit by default.
    pub fn set_reply_bytes_max(&mut self, bytes: usize) {
        self.reply_bytes_max = bytes;
    }

    /// Authenticates. An empty `user` is the default user.
    pub fn login(&mut self, user: &str, password: &str) -> Result<(), Error> {
        if user.is_empty() { self.call(["AUTH", password]) } else { self.call(["AUTH", user, password]) }.map(drop)
    }

    /// Sends a command and returns its reply. Replies to earlier commands are checked for errors and dropped.
    ///
    /// # Errors
    /// An error reply becomes [`Error::Server`].
    pub fn call(
        &mut self,
        args: impl IntoIterator<Item: AsRef<[u8]>, IntoIter: ExactSizeIterator>,
    ) -> Result<Value, Error> {
        self.send(args);
        while self.in_flight > 1 {
            self.receive_ok()?;
        }
        self.receive_ok()
    }

    /// Queues a command.
    pub fn send(&mut self, args: impl IntoIterator<Item: AsRef<[u8]>, IntoIter: ExactSizeIterator>) {
        encode(args, &mut self.output);
        self.in_flight += 1;
    }

    /// Queues one command that is already encoded.
    pub fn send_encoded(&mut self, command: &[u8]) {
        self.send_raw(command);
        self.in_flight += 1;
    }

    /// Queues bytes as they are. They do not count as a command for [`Connection::drain`] and [`Connection::call`].
    pub fn send_raw(&mut self, bytes: &[u8]) {
        self.output.extend_from_slice(bytes);
    }

    /// Writes everything that is queued.
    pub fn flush(&mut self) -> Result<(), Error> {
        let stream = self.reader.get_mut();
        let written = stream.write_all(&self.output).and_then(|()| stream.flush());
        self.output.clear();
        self.output.shrink_to(RETAINED_BYTES_MAX);
        Ok(written?)
    }

    /// Receives the replies to all commands in flight, and fails at the first error reply.
    pub fn drain(&mut self) -> Result<(), Error> {
        while self.in_flight > 0 {
            self.receive_ok()?;
        }
        Ok(())
    }

    /// Receives the next reply or push message. An error reply is returned as [`Value::Error`].
    pub fn receive(&mut self) -> Result<Value, Error> {
        Ok(parse_reply(self.receive_raw()?)?.ok_or(ReplyError::Length)?.0)
    }

    /// Receives the next reply, and turns an error reply into [`Error::Server`].
    pub fn receive_ok(&mut self) -> Result<Value, Error> {
        match self.receive()? {
            Value::Error(text) => Err(Error::Server(String::from_utf8_lossy(&text).into_owned())),
            value => Ok(value),
        }
    }

    /// Receives the next reply without parsing it. After a timeout, another call resumes the same reply.
    pub fn receive_raw(&mut self) -> Result<&[u8], Error> {
        self.flush()?;
        loop {
            if let Some(len) = self.scanner.scan(self.reader.buffered())? {
                self.in_flight = self.in_flight.saturating_sub(1);
                return Ok(self.reader.consume(len));
            }
            if self.reader.buffered().len() >= self.reply_bytes_max {
                return Err(ReplyError::Length.into());
            }
            self.reader.fill()?;
        }
    }

    /// Receives one line, without its terminator. Skips the bare newlines that a primary sends as keep-alives.
    pub fn receive_line(&mut self) -> Result<String, Error> {
        self.flush()?;
        let mut line = Vec::new();
        while self.reader.append_line(&mut line, b"\n")? == 0 {
            line.clear();
        }
        self.in_flight = self.in_flight.saturating_sub(1);
        Ok(String::from_utf8_lossy(&line).trim_end().to_owned())
    }
}

#[cfg(test)]
mod tests {
    use std::net::TcpListener;
    use std::os::fd::OwnedFd;

    use super::*;
    use crate::request;

    /// A connection whose peer has already sent `input`.
    fn connection(input: &str) -> (Connection, Stream) {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let connection = Connection::connect(listener.local_addr().unwrap(), Duration::from_secs(30)).unwrap();
        let mut peer = Stream::from(OwnedFd::from(listener.accept().unwrap().0));
        peer.write_all(input.as_bytes()).unwrap();
        (connection, peer)
    }

    #[test]
    fn pipelined_replies_arrive_in_order_and_raw_bytes_follow() {
        let (mut connection, mut peer) = connection("+OK\r\n+OK\r\n:7\r\n-ERR no\r\n\n\n$3\r\nRDB");
        connection.login("me", "secret").unwrap();
        connection.send(["A"]);
        assert_eq!(connection.call(["B"]).unwrap(), Value::Integer(7));
        assert!(matches!(connection.call(["C"]), Err(Error::Server(text)) if text == "ERR no"));
        assert_eq!(connection.receive_line().unwrap(), "$3");
        let (mut raw, mut sent) = ([0; 3], Vec::new());
        connection.reader().read_exact(&mut raw).unwrap();
        assert_eq!(&raw, b"RDB");
        drop(connection);
        peer.read_to_end(&mut sent).unwrap();
        assert_eq!(sent, [request(["AUTH", "me", "secret"]), request(["A"]), request(["B"]), request(["C"])].concat());
    }

    #[test]
    fn failures_are_told_apart() {
        let (mut partial, peer) = connection("*2\r\n:1\r\n");
        partial.stream().set_timeout(Some(Duration::from_millis(1))).unwrap();
        assert!(matches!(partial.receive(), Err(Error::Timeout)));
        partial.stream().set_timeout(None).unwrap();
        drop(peer);
        assert!(matches!(partial.receive(), Err(Error::Closed)));
        assert!(matches!(connection("HTTP/1.1\r\n").0.receive(), Err(Error::Protocol(ReplyError::Kind(b'H')))));
        let (mut limited, _peer) = connection("$100\r\n0123456789");
        limited.set_reply_bytes_max(10);
        assert!(matches!(limited.receive(), Err(Error::Protocol(ReplyError::Length))));
    }

    #[test]
    fn a_connection_is_alive_until_the_peer_closes_it() {
        let (stream, peer) = Stream::pair().unwrap();
        let mut connection = Connection::new(stream);
        assert!(connection.is_alive());
        drop(peer);
        assert!(!connection.is_alive());
    }
}
