//! One heavy connection: writes the batches that are due without waiting for replies, and counts the replies.
//!
//! The backlog is only a number, and the socket's send buffer is small. So what the server does not read stays here,
//! where it can be dropped.

use std::collections::VecDeque;
use std::io::{self, Read as _, Write as _};
use std::os::fd::AsRawFd as _;

use client::Decoder;
use harness::clock::Nanos;
use mio::unix::SourceFd;
use mio::{Interest, Registry, Token};
use socket2::Socket;

use super::pool::Pool;
use super::totals::Totals;
use crate::load::socket::begin_nonblocking;
use crate::load::target::Target;

const SEND_BUFFER_BYTES: usize = 64 * 1024;
/// Batches that wait to be written; further ones are dropped.
const BACKLOG_MAX: usize = 1024;
const BATCHES_PER_WRITE_MAX: usize = 8;
/// Unanswered batches, which bounds the memory if a server reads without replying.
const IN_FLIGHT_MAX: usize = 65_536;

/// A connection and its requests.
pub struct Sender<'a> {
    socket: Socket,
    decoder: Decoder,
    /// Batches that are due.
    backlog: usize,
    /// The rest of the batches that are being written.
    unwritten: &'a [u8],
    /// The last write found the socket full.
    is_blocked: bool,
    /// When each unanswered batch was begun, and how many of its replies are missing.
    in_flight: VecDeque<(Nanos, u32)>,
}

impl<'a> Sender<'a> {
    /// Starts connecting. The first write completes once the connection is established.
    pub fn open(target: &Target, registry: &Registry, token: Token) -> io::Result<Sender<'a>> {
        let socket = begin_nonblocking(target)?;
        socket.set_send_buffer_size(SEND_BUFFER_BYTES)?;
        registry.register(&mut SourceFd(&socket.as_raw_fd()), token, Interest::READABLE | Interest::WRITABLE)?;
        let (decoder, in_flight) = (Decoder::default(), VecDeque::new());
        Ok(Sender { socket, decoder, backlog: 0, unwritten: &[], is_blocked: false, in_flight })
    }

    /// Adds a batch to the backlog, unless that is full.
    pub fn offer(&mut self) {
        self.backlog = (self.backlog + 1).min(BACKLOG_MAX);
    }

    /// Forgets the batches that have not been begun.
    pub fn drop_backlog(&mut self) {
        self.backlog = 0;
    }

    /// Notes that the socket has room again.
    pub fn unblock(&mut self) {
        self.is_blocked = false;
    }

    /// When the oldest unanswered batch was begun.
    pub fn waiting_since(&self) -> Option<Nanos> {
        self.in_flight.front().map(|(since, _)| *since)
    }

    /// The number of requests without a reply.
    pub fn unanswered(&self) -> u64 {
        self.in_flight.iter().map(|(_, missing)| u64::from(*missing)).sum()
    }

    /// Writes until the backlog is empty or the socket is full.
    pub fn write(&mut self, pool: &'a Pool, cursor: &mut usize, now: Nanos, totals: &mut Totals) -> io::Result<()> {
        while !self.is_blocked {
            if self.unwritten.is_empty() {
                if self.backlog == 0 || self.in_flight.len() >= IN_FLIGHT_MAX {
                    break;
                }
                let (count, bytes) = pool.take(cursor, self.backlog.min(BATCHES_PER_WRITE_MAX));
                self.unwritten = bytes;
                self.backlog -= count;
                self.in_flight.extend(std::iter::repeat_n((now, pool.pipeline), count));
                totals.written += count as u64 * u64::from(pool.pipeline);
            }
            match self.socket.write(self.unwritten) {
                Ok(bytes) => self.unwritten = &self.unwritten[bytes..],
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => self.is_blocked = true,
                Err(error) => return Err(error),
            }
        }
        Ok(())
    }

    /// Reads until the socket is empty, which ends because nothing is written meanwhile.
    ///
    /// # Errors
    /// The connection ended, or the server violated the protocol.
    pub fn read(&mut self, buffer: &mut [u8], totals: &mut Totals) -> io::Result<()> {
        loop {
            match self.socket.read(buffer) {
                Ok(0) => return Err(io::ErrorKind::UnexpectedEof.into()),
                Ok(bytes) => self.count_replies(&buffer[..bytes], totals)?,
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => return Ok(()),
                Err(error) => return Err(error),
            }
        }
    }

    fn count_replies(&mut self, bytes: &[u8], totals: &mut Totals) -> io::Result<()> {
        self.decoder.feed(bytes);
        let invalid = || io::Error::from(io::ErrorKind::InvalidData);
        while let Some(reply) = self.decoder.next_reply(|text| totals.errors.add(text, 1)).map_err(|_| invalid())? {
            let (_, missing) = self.in_flight.front_mut().ok_or_else(invalid)?;
            *missing -= 1;
            if *missing == 0 {
                self.in_flight.pop_front();
            }
            *if reply.starts_with(b"-") { &mut totals.refused } else { &mut totals.served } += 1;
        }
        Ok(())
    }
}
