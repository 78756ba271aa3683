//! A client's connection through the simulated network, for the `redis` crate.

use std::io::{self, Write};
use std::net::Ipv4Addr;
use std::time::Duration;

use client::Stream;
use environment::Environment;
use redis::{ConnectionLike, Parser, RedisResult, Value};

use crate::kernel::Kernel;

/// A client waits for a new connection for its timeout divided by this. The simulated network does not retransmit the
/// handshake, so a longer wait would outlast the return of the server's host.
const CONNECT_DIVISOR: u32 = 20;

thread_local!(static CLIENTS: Environment = Environment::simulated(&Kernel));

/// A connection. After an I/O error or a timeout it stays closed.
pub struct Connection {
    stream: Option<Stream>,
    parser: Parser,
}

pub(crate) fn connect(port: u16, timeout: Duration) -> io::Result<Stream> {
    CLIENTS.with(|it| *it).connect((Ipv4Addr::LOCALHOST, port), timeout)
}

impl Connection {
    /// Connects. If that fails, the connection is closed.
    pub fn open(port: u16, timeout: Duration) -> Connection {
        let stream = connect(port, timeout / CONNECT_DIVISOR).ok().filter(|it| it.set_timeout(Some(timeout)).is_ok());
        Connection { stream, parser: Parser::new() }
    }

    /// Sends commands, whose words are separated by spaces, in one pipeline. Without all replies, it returns none.
    pub fn send(&mut self, commands: &[&str]) -> Vec<Value> {
        let encode = |command: &&str| client::request(Vec::from_iter(command.split(' ')));
        self.req_packed_commands(&Vec::from_iter(commands.iter().flat_map(encode)), 0, commands.len())
            .unwrap_or_default()
    }
}

impl ConnectionLike for Connection {
    fn req_packed_command(&mut self, command: &[u8]) -> RedisResult<Value> {
        Ok(self.req_packed_commands(command, 0, 1)?.remove(0))
    }

    fn req_packed_commands(&mut self, commands: &[u8], skipped: usize, count: usize) -> RedisResult<Vec<Value>> {
        let mut stream = self.stream.take().ok_or(io::Error::from(io::ErrorKind::NotConnected))?;
        stream.write_all(commands)?;
        let mut replies =
            (0..skipped + count).map(|_| self.parser.parse_value(&mut stream)).collect::<RedisResult<Vec<_>>>()?;
        self.stream = Some(stream);
        Ok(replies.split_off(skipped))
    }

    fn get_db(&self) -> i64 {
        0
    }

    fn check_connection(&mut self) -> bool {
        !self.send(&["PING"]).is_empty()
    }

    fn is_open(&self) -> bool {
        self.stream.is_some()
    }
}
