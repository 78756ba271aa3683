//! Listeners and streams, for threads and for event loops.

use std::io;
use std::net::{IpAddr, SocketAddr, ToSocketAddrs};
use std::os::fd::{AsFd, OwnedFd};
use std::time::Duration;

use client::Stream;
use rustix::event::{PollFd, Timespec, poll};
use tokio::net::{TcpListener, TcpStream, UnixListener};

use crate::handle::Environment;
use crate::simulation::Simulation;

/// A listener of an event loop.
pub enum Listener {
    /// On the host.
    Tcp(TcpListener),
    /// In a simulation.
    Simulated(UnixListener, &'static dyn Simulation),
}

impl Environment {
    /// Opens a listener. On the host, `open` does that.
    pub fn listen(self, address: SocketAddr, open: impl FnOnce() -> io::Result<OwnedFd>) -> io::Result<OwnedFd> {
        self.simulation.map_or_else(open, |simulation| simulation.listen(address))
    }

    /// Connects as [`Stream::connect`] does.
    pub fn connect(self, address: impl ToSocketAddrs, timeout: Duration) -> io::Result<Stream> {
        let Some(simulation) = self.simulation else { return Stream::connect(address, timeout) };
        client::try_each(address, |address| {
            let Some(socket) = simulation.connect(address) else {
                self.sleep(timeout);
                return Err(io::ErrorKind::TimedOut.into());
            };
            let stream = self.adopt(socket?);
            stream.set_timeout(Some(timeout)).map(|()| stream)
        })
    }

    /// Takes over an accepted socket, or one of a pair.
    pub fn adopt(self, socket: impl Into<Stream>) -> Stream {
        match self.simulation {
            None => socket.into(),
            Some(simulation) => socket.into().on_network(simulation),
        }
    }

    /// Waits for an event on any of `sockets`. Returns false after `timeout`, or after a signal.
    pub fn poll(self, sockets: &mut [PollFd<'_>], timeout: Duration) -> io::Result<bool> {
        if let Some(simulation) = self.simulation {
            return Ok(simulation.poll(sockets, timeout));
        }
        match poll(sockets, Timespec::try_from(timeout).ok().as_ref()) {
            Err(rustix::io::Errno::INTR) => Ok(false),
            count => Ok(count? > 0),
        }
    }

    /// Connects for an event loop, with TCP_NODELAY.
    pub async fn connect_async(self, host: &str, port: u16) -> io::Result<TcpStream> {
        let Some(simulation) = self.simulation else {
            return TcpStream::connect((host, port)).await.and_then(|stream| stream.set_nodelay(true).map(|()| stream));
        };
        match simulation.connect(SocketAddr::new(host.parse().map_err(io::Error::other)?, port)) {
            Some(socket) => register(socket?.into()),
            None => std::future::pending().await,
        }
    }

    /// Adds a listener to the calling event loop.
    pub fn listen_async(self, listener: std::net::TcpListener) -> io::Result<Listener> {
        listener.set_nonblocking(true)?;
        Ok(match self.simulation {
            None => Listener::Tcp(TcpListener::from_std(listener)?),
            Some(simulation) => {
                Listener::Simulated(UnixListener::from_std(OwnedFd::from(listener).into())?, simulation)
            }
        })
    }
}

impl Listener {
    /// Accepts a connection, and returns it with the peer's address.
    pub async fn accept(&self) -> io::Result<(TcpStream, IpAddr)> {
        match self {
            Listener::Tcp(listener) => listener.accept().await.map(|(stream, peer)| (stream, peer.ip().to_canonical())),
            Listener::Simulated(listener, simulation) => {
                let socket = OwnedFd::from(listener.accept().await?.0.into_std()?);
                let (_, peer) = simulation.addresses(socket.as_fd())?;
                Ok((register(socket.into())?, peer.ip()))
            }
        }
    }
}

fn register(socket: std::net::TcpStream) -> io::Result<TcpStream> {
    socket.set_nonblocking(true).and_then(|()| TcpStream::from_std(socket))
}
