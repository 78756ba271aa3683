//! Drives thousands of connections to one server from a single thread.
//!
//! Invariant: a connection has at most [`DEPTH_MAX`] short requests in flight. They fit its socket's buffer, so a write
//! never waits.

use std::collections::VecDeque;
use std::io::{self, ErrorKind, Read, Write};
use std::net::SocketAddr;
use std::os::fd::{AsFd, AsRawFd};

use client::{Stream, Value, encode};
use harness::timer::{TIMEOUT, Timer};
use mio::unix::SourceFd;
use mio::{Events, Interest, Poll, Token};
use protocol::resp::reply::parse_reply;

/// The maximum number of requests in flight per connection.
pub const DEPTH_MAX: usize = 100;
const EVENTS_MAX: usize = 64;
const PIECE_BYTES: usize = 16 * 1024;
/// Connections opened before waiting for the server to reply. This is below its listen backlog.
const OPENING_MAX: usize = 100;

/// A pool of connections with one poller.
pub struct ClientPool<'a> {
    /// The connections.
    pub clients: Vec<Client>,
    poll: Poll,
    timer: &'a Timer<'a>,
}

/// A connection.
pub struct Client {
    stream: Stream,
    input: Vec<u8>,
    output: Vec<u8>,
    /// The ID of the product (a row of the test table) that each request in flight is about.
    ids: VecDeque<u64>,
}

impl<'a> ClientPool<'a> {
    /// Opens connections, and waits until the server has answered on each.
    pub fn connect(server: SocketAddr, count: usize, timer: &'a Timer<'a>) -> io::Result<ClientPool<'a>> {
        let mut client_pool = ClientPool { clients: Vec::new(), poll: Poll::new()?, timer };
        for at in 0..count {
            let stream = Stream::connect(server, TIMEOUT)?;
            stream.set_nonblocking(true)?;
            client_pool.poll.registry().register(
                &mut SourceFd(&stream.as_fd().as_raw_fd()),
                Token(at),
                Interest::READABLE,
            )?;
            client_pool.clients.push(Client { stream, input: Vec::new(), output: Vec::new(), ids: VecDeque::new() });
            client_pool.clients[at].queue(0, &["PING"]);
            if (at + 1) % OPENING_MAX == 0 || at + 1 == count {
                client_pool.expect(&Value::Simple("PONG".into()))?;
            }
        }
        Ok(client_pool)
    }

    /// Sends what is queued.
    pub fn flush(&mut self) -> io::Result<()> {
        self.clients.iter_mut().try_for_each(Client::flush)
    }

    /// Runs until nothing is in flight; all replies must be `expected`.
    pub fn expect(&mut self, expected: &Value) -> io::Result<()> {
        self.run(|_, _, reply| super::postgres::expect(reply, expected))
    }

    /// Runs until nothing is in flight. `on_reply` gets each reply with its product, and may queue more requests.
    pub fn run(&mut self, mut on_reply: impl FnMut(&mut Client, u64, &Value) -> io::Result<()>) -> io::Result<()> {
        self.flush()?;
        let (mut events, mut piece) = (Events::with_capacity(EVENTS_MAX), [0; PIECE_BYTES]);
        let mut in_flight: usize = self.clients.iter().map(|client| client.ids.len()).sum();
        while in_flight > 0 {
            self.timer.check()?;
            match self.poll.poll(&mut events, Some(TIMEOUT)) {
                Err(error) if error.kind() == ErrorKind::Interrupted => continue,
                outcome => outcome?,
            }
            if events.is_empty() {
                return Err(io::Error::other(format!("{in_flight} requests got no reply in {TIMEOUT:?}")));
            }
            for event in &events {
                let client = &mut self.clients[event.token().0];
                in_flight -= client.ids.len();
                client.read(&mut piece)?;
                client.deliver(&mut on_reply)?;
                client.flush()?;
                in_flight += client.ids.len();
            }
        }
        Ok(())
    }
}

impl Client {
    /// Queues a request about a product.
    pub fn queue(&mut self, id: u64, args: &[&str]) {
        assert!(self.ids.len() < DEPTH_MAX);
        self.ids.push_back(id);
        encode(args, &mut self.output);
    }

    /// Sends what is queued.
    pub fn flush(&mut self) -> io::Result<()> {
        self.stream.write_all(self.output.drain(..).as_slice())
    }

    fn read(&mut self, piece: &mut [u8]) -> io::Result<()> {
        loop {
            let bytes = match self.stream.read(piece) {
                Ok(0) => return Err(io::Error::other("the server closed a connection")),
                Err(error) if error.kind() == ErrorKind::WouldBlock => 0,
                outcome => outcome?,
            };
            self.input.extend_from_slice(&piece[..bytes]);
            if bytes < piece.len() {
                return Ok(());
            }
        }
    }

    fn deliver(&mut self, mut on_reply: impl FnMut(&mut Client, u64, &Value) -> io::Result<()>) -> io::Result<()> {
        let (mut input, mut offset) = (std::mem::take(&mut self.input), 0);
        while let Some((reply, bytes)) = parse_reply(&input[offset..]).map_err(io::Error::other)? {
            let id = self.ids.pop_front().ok_or_else(|| io::Error::other("a reply without a request"))?;
            on_reply(self, id, &reply)?;
            offset += bytes;
        }
        input.drain(..offset);
        self.input = input;
        Ok(())
    }
}
