//! The byte stream under every connection: TCP or a unix socket, with or without TLS.
//!
//! Only the owner of a stream reads and writes. Another thread can end it through a [`ShutdownHandle`].

use std::io::{self, Read, Write};
use std::net::{Shutdown, SocketAddr, TcpStream, ToSocketAddrs};
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::os::unix::net::UnixStream;
use std::path::Path;
use std::sync::{Arc, Weak};
use std::time::Duration;

use tls::Session;

use crate::encryption::Encryption;

/// A simulator's network, in which unix sockets stand in for TCP connections.
pub trait SimulatedNetwork: std::fmt::Debug + Sync + std::panic::RefUnwindSafe {
    /// Reads as the socket's mode and timeout say, in simulated time.
    fn receive(&self, socket: &UnixStream, out: &mut [u8]) -> io::Result<usize>;
    /// Writes as the socket's mode and timeout say, in simulated time.
    fn send(&self, socket: &UnixStream, bytes: &[u8]) -> io::Result<usize>;
    /// The local address, and the peer's.
    fn addresses(&self, socket: BorrowedFd<'_>) -> io::Result<(SocketAddr, SocketAddr)>;
}

#[derive(Debug)]
enum Socket {
    Tcp(TcpStream),
    Unix(UnixStream, Option<&'static dyn SimulatedNetwork>),
}

/// Evaluates an expression that is the same for both kinds of socket.
macro_rules! with_socket {
    ($socket:expr, $name:pat => $body:expr) => {
        match &*$socket {
            Socket::Tcp($name) => $body,
            Socket::Unix($name, _) => $body,
        }
    };
}

impl Read for &Socket {
    fn read(&mut self, out: &mut [u8]) -> io::Result<usize> {
        if let Socket::Unix(socket, Some(network)) = self {
            return network.receive(socket, out);
        }
        with_socket!(*self, socket => Read::read(&mut &*socket, out))
    }
}

impl Write for &Socket {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        if let Socket::Unix(socket, Some(network)) = self {
            return network.send(socket, bytes);
        }
        with_socket!(*self, socket => Write::write(&mut &*socket, bytes))
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// A connected socket. It is blocking by default, and can be polled through [`AsFd`].
///
/// With TLS it buffers in both directions. A caller that polls must check [`Stream::has_input`] first, and must flush
/// after its last write.
// The socket is in an `Arc` so that shutdown handles can hold weak references. They thus neither keep it open nor act
// on a reused descriptor.
#[derive(Debug)]
pub struct Stream {
    socket: Arc<Socket>,
    encryption: Option<Box<Encryption>>,
}

/// Shuts a [`Stream`] down from another thread, which ends any read or write that blocks on it.
#[derive(Clone, Debug)]
pub struct ShutdownHandle(Weak<Socket>);

impl Stream {
    /// Connects to the first address that accepts, with TCP_NODELAY. `timeout` bounds the connect to each address,
    /// and every later read and write.
    pub fn connect(address: impl ToSocketAddrs, timeout: Duration) -> io::Result<Stream> {
        try_each(address, |address| {
            let socket = TcpStream::connect_timeout(&address, timeout)?;
            socket.set_nodelay(true)?;
            Stream::with_timeout(Socket::Tcp(socket), timeout)
        })
    }

    /// Connects to a unix socket. `timeout` bounds every read and write.
    pub fn connect_unix(path: impl AsRef<Path>, timeout: Duration) -> io::Result<Stream> {
        Stream::with_timeout(Socket::Unix(UnixStream::connect(path)?, None), timeout)
    }

    /// Creates two streams that are connected to each other, for links inside of a process.
    pub fn pair() -> io::Result<(Stream, Stream)> {
        UnixStream::pair().map(|(one, other)| (one.into(), other.into()))
    }

    /// Encrypts everything from now on, and completes the session's handshake if that is still to do.
    pub fn with_tls(mut self, session: Session) -> io::Result<Stream> {
        let is_new = session.is_handshaking();
        let encryption = self.encryption.insert(Box::new(Encryption::new(session)));
        if is_new {
            encryption.handshake(&mut &*self.socket)?;
        }
        Ok(self)
    }

    /// The TLS session, if there is one.
    pub fn tls(&self) -> Option<&Session> {
        self.encryption.as_ref().map(|encryption| &encryption.session)
    }

    /// True if a read returns at once although the socket may not be readable.
    pub fn has_input(&self) -> bool {
        self.encryption.as_ref().is_some_and(|encryption| encryption.has_input())
    }

    /// Like `read`, but reads from the socket at most once. `None` if only part of a TLS record has arrived.
    pub fn read_once(&mut self, out: &mut [u8]) -> io::Result<Option<usize>> {
        match &mut self.encryption {
            Some(encryption) => encryption.read_once(&mut &*self.socket, out),
            None => (&*self.socket).read(out).map(Some),
        }
    }

    fn new(socket: Socket) -> Stream {
        Stream { socket: Arc::new(socket), encryption: None }
    }

    fn with_timeout(socket: Socket, timeout: Duration) -> io::Result<Stream> {
        let stream = Stream::new(socket);
        stream.set_timeout(Some(timeout)).map(|()| stream)
    }

    /// Sets the timeout of each read and write; `None` removes it. Zero is an error.
    pub fn set_timeout(&self, timeout: Option<Duration>) -> io::Result<()> {
        with_socket!(self.socket, socket => socket.set_read_timeout(timeout))?;
        with_socket!(self.socket, socket => socket.set_write_timeout(timeout))
    }

    /// In nonblocking mode, a read or write that would wait fails with `WouldBlock`.
    pub fn set_nonblocking(&self, is_nonblocking: bool) -> io::Result<()> {
        with_socket!(self.socket, socket => socket.set_nonblocking(is_nonblocking))
    }

    /// Shuts down one direction or both.
    pub fn shutdown(&self, how: Shutdown) -> io::Result<()> {
        with_socket!(self.socket, socket => socket.shutdown(how))
    }

    /// Returns a handle with which another thread can shut this stream down.
    pub fn shutdown_handle(&self) -> ShutdownHandle {
        ShutdownHandle(Arc::downgrade(&self.socket))
    }

    /// The local address. An error for a unix socket.
    pub fn local_addr(&self) -> io::Result<SocketAddr> {
        match &*self.socket {
            Socket::Tcp(socket) => socket.local_addr(),
            Socket::Unix(socket, network) => {
                Ok(network.ok_or(io::ErrorKind::Unsupported)?.addresses(socket.as_fd())?.0)
            }
        }
    }

    /// The peer's address. An error for a unix socket.
    pub fn peer_addr(&self) -> io::Result<SocketAddr> {
        match &*self.socket {
            Socket::Tcp(socket) => socket.peer_addr(),
            Socket::Unix(socket, network) => {
                Ok(network.ok_or(io::ErrorKind::Unsupported)?.addresses(socket.as_fd())?.1)
            }
        }
    }

    /// Gives up the descriptor and the TLS session, for an event loop that submits its own reads and writes. `None` if
    /// TLS has buffered data, or if a [`ShutdownHandle`] is ending the stream at this moment.
    pub fn into_parts(self) -> Option<(OwnedFd, Option<Session>)> {
        let descriptor = match Arc::into_inner(self.socket)? {
            Socket::Tcp(socket) => socket.into(),
            Socket::Unix(socket, _) => socket.into(),
        };
        match self.encryption {
            Some(encryption) => encryption.is_idle().then(|| (descriptor, Some(encryption.session))),
            None => Some((descriptor, None)),
        }
    }

    /// Moves a new unix socket into a simulation.
    pub fn on_network(mut self, network: &'static dyn SimulatedNetwork) -> Stream {
        if let Some(Socket::Unix(_, own)) = Arc::get_mut(&mut self.socket) {
            *own = Some(network);
        }
        self
    }
}

impl ShutdownHandle {
    /// Shuts down both directions. Does nothing if the stream is closed.
    pub fn shutdown(&self) {
        if let Some(socket) = self.0.upgrade() {
            let _ = with_socket!(socket, socket => socket.shutdown(Shutdown::Both));
        }
    }
}

impl From<UnixStream> for Stream {
    fn from(socket: UnixStream) -> Stream {
        Stream::new(Socket::Unix(socket, None))
    }
}

/// Adopts an accepted socket of either kind, and sets TCP_NODELAY where it applies.
impl From<OwnedFd> for Stream {
    fn from(descriptor: OwnedFd) -> Stream {
        let socket = TcpStream::from(descriptor);
        if socket.local_addr().is_err() {
            return UnixStream::from(OwnedFd::from(socket)).into();
        }
        let _ = socket.set_nodelay(true);
        Stream::new(Socket::Tcp(socket))
    }
}

impl AsFd for Stream {
    fn as_fd(&self) -> BorrowedFd<'_> {
        with_socket!(self.socket, socket => socket.as_fd())
    }
}

impl Read for Stream {
    fn read(&mut self, out: &mut [u8]) -> io::Result<usize> {
        loop {
            if let Some(count) = self.read_once(out)? {
                return Ok(count);
            }
        }
    }
}

impl Write for Stream {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        match &mut self.encryption {
            Some(encryption) => encryption.write(&mut &*self.socket, bytes),
            None => (&*self.socket).write(bytes),
        }
    }

    fn flush(&mut self) -> io::Result<()> {
        self.encryption.as_mut().map_or(Ok(()), |encryption| encryption.flush(&mut &*self.socket))
    }
}

/// Calls `connect` for each resolved address until it succeeds. Returns the last error otherwise.
pub fn try_each<T, E: From<io::Error>>(
    address: impl ToSocketAddrs,
    mut connect: impl FnMut(SocketAddr) -> Result<T, E>,
) -> Result<T, E> {
    let mut result = Err(io::Error::new(io::ErrorKind::NotFound, "the host name has no address").into());
    for address in address.to_socket_addrs()? {
        result = result.or_else(|_| connect(address));
    }
    result
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_shutdown_handle_ends_the_stream_but_does_not_keep_it_open() {
        for is_dropped in [false, true] {
            let (stream, mut peer) = Stream::pair().unwrap();
            let stream = Stream::from(stream.into_parts().unwrap().0);
            let handle = stream.shutdown_handle();
            if is_dropped {
                drop(stream)
            } else {
                handle.shutdown()
            }
            assert_eq!(peer.read(&mut [0]).unwrap(), 0);
        }
    }
}
