//! The server's side of one TLS handshake, on a nonblocking socket.

use std::io::{self, Read, Write};
use std::net::SocketAddr;
use std::os::fd::{AsFd, AsRawFd, OwnedFd};

use cache::CoreId;
use client::Stream;
use protocol::Protocol;
use reactor::{Listener, Scope, TlsClient, Upgrade};
use tls::{Config, NameField, Service, Session};
use uring::Socket;

/// The size of one read, in bytes.
const READ_BYTES: usize = 4096;
/// The most input of one handshake, in bytes. A long certificate chain has about a tenth of that.
const INPUT_BYTES_MAX: usize = 96 * 1024;
/// The memory of a session without its input, in bytes.
const SESSION_BYTES: usize = 8 * 1024;

const NEEDS_TLS: &str = "this port requires TLS; enable it in the client, for example with rediss:// or --tls\r\n";

/// The state of a handshake after `advance`.
pub enum Step {
    /// It needs more input.
    Waiting,
    /// The socket accepts no more output for now.
    Blocked,
    Complete,
    /// The peer left before it began.
    Abandoned,
    Failed(io::Error),
}

/// A connection that no core serves yet.
pub struct Handshake {
    pub stream: Stream,
    pub peer: SocketAddr,
    /// The core that must serve it, if there is one.
    pub core: Option<CoreId>,
    listener: Listener,
    service: Service,
    session: Option<Box<Session>>,
    /// Input that a core has read before it handed the connection over.
    early_input: Vec<u8>,
    input_bytes: usize,
    unsent: Vec<u8>,
    /// Requests that arrived together with the end of the handshake.
    plaintext: Vec<u8>,
}

impl Handshake {
    pub fn new(
        socket: OwnedFd,
        peer: SocketAddr,
        listener: Listener,
        core: Option<CoreId>,
        service: Service,
    ) -> Handshake {
        let (session, early_input, input_bytes, unsent, plaintext) = Default::default();
        let stream = socket.into();
        Handshake { stream, peer, core, listener, service, session, early_input, input_bytes, unsent, plaintext }
    }

    pub fn for_upgrade(Upgrade { socket, peer, local_address, input }: Upgrade) -> Handshake {
        let listener = Listener {
            socket: Socket(socket.as_raw_fd()),
            address: local_address,
            protocol: Protocol::Resp,
            scope: Scope::Shared,
        };
        Handshake { early_input: input, ..Handshake::new(socket, peer, listener, None, Service::Nodes) }
    }

    /// Reads and writes until the socket would block or the handshake has ended.
    pub fn advance(&mut self, config: &Config) -> Step {
        // Do not spend a signature on a client that has given up in the queue.
        if self.session.is_none() && uring::has_hung_up(Socket(self.stream.as_fd().as_raw_fd())) {
            return Step::Abandoned;
        }
        match self.exchange(config) {
            Ok(()) => Step::Complete,
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => {
                if self.unsent.is_empty() {
                    Step::Waiting
                } else {
                    Step::Blocked
                }
            }
            Err(error) => Step::Failed(error),
        }
    }

    /// An estimate of its memory once it has begun, in bytes.
    pub fn bytes(&self) -> usize {
        SESSION_BYTES + self.input_bytes + self.unsent.len()
    }

    /// Converts a complete handshake. `user_field` is the field of the certificate that names the client's user.
    pub fn into_client(self, user_field: Option<NameField>) -> Option<TlsClient> {
        // A ring expects sockets as its own accept creates them.
        self.stream.set_nonblocking(false).ok()?;
        let (session, is_tls_port) = (self.session?, self.service == Service::Clients);
        let user_names = user_field.filter(|_| is_tls_port).and_then(|field| session.peer_names(field));
        let (socket, _) = self.stream.into_parts()?;
        Some(TlsClient { socket, session, listener: self.listener, is_tls_port, user_names, input: self.plaintext })
    }

    fn exchange(&mut self, config: &Config) -> io::Result<()> {
        let mut buffer = [0; READ_BYTES];
        loop {
            while !self.unsent.is_empty() {
                let count = self.stream.write(&self.unsent)?;
                self.unsent.drain(..count);
            }
            if self.session.as_ref().is_some_and(|session| !session.is_handshaking()) {
                return Ok(());
            }
            match std::mem::take(&mut self.early_input) {
                early if !early.is_empty() => self.feed(&early, config)?,
                _ => match self.stream.read(&mut buffer)? {
                    0 => return Err(io::Error::other("it closed the connection during the handshake")),
                    count => self.feed(&buffer[..count], config)?,
                },
            }
        }
    }

    fn feed(&mut self, input: &[u8], config: &Config) -> io::Result<()> {
        self.input_bytes += input.len();
        let session = match &mut self.session {
            _ if self.input_bytes > INPUT_BYTES_MAX => return Err(io::Error::other("its handshake is too long")),
            Some(session) => session,
            None if input[0] == tls::FIRST_BYTE => self.session.insert(Box::new(config.accept(self.service)?)),
            None => {
                let code = if self.listener.protocol == Protocol::Resp { "-ERR" } else { "SERVER_ERROR" };
                let _ = self.stream.write(format!("{code} {NEEDS_TLS}").as_bytes());
                return Err(io::Error::other("it does not use TLS"));
            }
        };
        let opened = session.open(input, &mut self.plaintext);
        session.take_output(&mut self.unsent);
        if opened.is_err() {
            // The alert tells the client why.
            let _ = self.stream.write(&self.unsent);
        }
        Ok(opened?)
    }
}
