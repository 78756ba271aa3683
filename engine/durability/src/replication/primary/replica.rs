//! One connected replica, as its primary sees it.
//!
//! ```text
//!   Waiting --a snapshot starts--> Syncing --the snapshot is sent--> Online
//!       \-----------------------partial resync----------------------/
//! ```

use std::io::{self, Read, Write};
use std::net::Shutdown;
use std::time::Duration;

use cache::{Now, PendingReplica, ReplicaStats};
use client::{ShutdownHandle, Stream};
use protocol::Arg;
use protocol::resp::{Limits, Parsed, parse};
use rustix::event::{PollFd, PollFlags};

use super::backlog::Backlog;
use super::lag::Lag;
use crate::replication::proof::Question;

/// Asks replicas to acknowledge their offset at once.
pub const GET_ACK: &[u8] = b"*3\r\n$8\r\nREPLCONF\r\n$6\r\nGETACK\r\n$1\r\n*\r\n";
/// Size of one read, in bytes. A replica sends little.
const READ_BYTES: usize = 4096;
/// Longest incomplete request that a replica may send, in bytes.
const REQUEST_BYTES_MAX: usize = 64 * 1024;

/// A replica's state.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Stage {
    /// It waits for a snapshot to start.
    Waiting,
    /// It receives the snapshot with this number. Its stream will start at `Replica::sent_offset`.
    Syncing(u64),
    /// It receives the stream.
    Online,
}

/// A replica's connection and progress.
pub struct Replica {
    /// Unique in this process.
    pub number: u64,
    /// What it announced in the handshake.
    pub handshake: PendingReplica,
    /// How far the replica is in its synchronization.
    pub stage: Stage,
    /// The offset of the next byte to send.
    pub sent_offset: u64,
    /// The offset that the replica has acknowledged; `None` until it has loaded its snapshot.
    pub acked_offset: Option<u64>,
    /// The offset up to which the replica has synced the stream to its own AOF.
    pub fsynced_offset: u64,
    /// When it last sent anything, in monotonic microseconds.
    pub last_input_us: u64,
    /// Items from the SSD have yet to be added to the stream for it.
    pub lacks_ssd_items: bool,
    /// Its last REPLCONF SYNC, until that is answered.
    pub question: Option<Question>,
    /// When it last acknowledged, in Unix milliseconds.
    last_ack_ms: u64,
    /// What its lag calls for.
    pub lag: Lag,
    /// The last write would have blocked.
    is_blocked: bool,
    /// The stream is held back until the replica acknowledges its snapshot, because a Redis replica recognises the
    /// snapshot's end mark only if no further bytes follow it in the same read.
    awaits_first_ack: bool,
    /// The nonblocking connection; `None` while the snapshot writer owns it.
    stream: Option<Stream>,
    shutdown: ShutdownHandle,
    host: String,
    input: Vec<u8>,
}

impl Replica {
    /// Takes over the connection of a client that has sent PSYNC or SYNC.
    pub fn new(number: u64, stream: Stream, handshake: PendingReplica, now_us: u64) -> io::Result<Replica> {
        stream.set_nonblocking(true)?;
        let peer = stream.peer_addr().map_or(String::new(), |address| address.ip().to_canonical().to_string());
        Ok(Replica {
            number,
            host: if handshake.host.is_empty() { peer } else { handshake.host.clone() },
            handshake,
            stage: Stage::Waiting,
            sent_offset: 0,
            acked_offset: None,
            fsynced_offset: 0,
            last_input_us: now_us,
            lacks_ssd_items: false,
            question: None,
            last_ack_ms: 0,
            lag: Lag::new(now_us, false),
            is_blocked: false,
            awaits_first_ack: false,
            shutdown: stream.shutdown_handle(),
            stream: Some(stream),
            input: Vec::new(),
        })
    }

    /// The host and port that it listens on.
    pub fn address(&self) -> (String, u16) {
        (self.host.clone(), self.handshake.port)
    }

    /// Follows the address of its node in the cluster.
    pub fn set_address(&mut self, host: &str, port: u16) {
        (self.host, self.handshake.port) = (host.to_owned(), port);
    }

    /// True if it listens on this host and port.
    pub fn is_at(&self, host: &str, port: u16) -> bool {
        self.host == host && self.handshake.port == port
    }

    /// Its address as `host:port`, for the log.
    pub fn name(&self) -> String {
        format!("{}:{}", self.host, self.handshake.port)
    }

    /// True if the replica has a position in the stream, so the backlog must be kept from there.
    pub fn needs_stream(&self) -> bool {
        self.stage != Stage::Waiting
    }

    /// Its line in INFO.
    pub fn stats(&self) -> ReplicaStats {
        let state = match self.stage {
            Stage::Waiting => "wait_bgsave",
            Stage::Syncing(_) => "send_bulk",
            Stage::Online => "online",
        };
        let (host, port) = self.address();
        let (offset, has_acknowledged) = (self.acked_offset.unwrap_or(0), self.acked_offset.is_some());
        ReplicaStats { host, port, state, offset, has_acknowledged, heard_ms: self.last_ack_ms }
    }

    /// The events to wait for; `None` during a full sync.
    pub fn poll_fd(&self) -> Option<PollFd<'_>> {
        let events = if self.is_blocked { PollFlags::IN | PollFlags::OUT } else { PollFlags::IN };
        self.stream.as_ref().map(|stream| PollFd::new(stream, events))
    }

    /// Ends the connection. This also interrupts the snapshot writer if it is blocked writing to this replica.
    pub fn shutdown(&self) {
        self.shutdown.shutdown();
    }

    /// Sends a short line before the stream has started. Fails unless the socket takes all of it at once.
    pub fn send_line(&mut self, line: &[u8]) -> io::Result<()> {
        match self.stream()?.write(line)? {
            count if count == line.len() => Ok(()),
            _ => Err(io::ErrorKind::WouldBlock.into()),
        }
    }

    /// Accepts a partial resync from `offset` of the stream `id`.
    pub fn resume(&mut self, id: &str, offset: u64, now: Now) -> io::Result<()> {
        self.send_line(format!("+CONTINUE {id}\r\n").as_bytes())?;
        (self.sent_offset, self.acked_offset) = (offset, Some(offset));
        self.set_online(now);
        Ok(())
    }

    /// Announces a full sync from snapshot `number`, taken at `offset` of the stream `id`. Returns the connection in
    /// blocking mode, for the snapshot writer; `None` if it is broken, which the next read reports.
    pub fn start_full_sync(&mut self, number: u64, id: &str, offset: u64) -> Option<Stream> {
        if !self.handshake.is_legacy_sync {
            self.send_line(format!("+FULLRESYNC {id} {offset}\r\n").as_bytes()).ok()?;
        }
        let stream = self.stream.take_if(|stream| stream.set_nonblocking(false).is_ok())?;
        (self.stage, self.sent_offset) = (Stage::Syncing(number), offset);
        Some(stream)
    }

    /// Takes the connection back after the snapshot has been sent.
    pub fn end_full_sync(&mut self, stream: Stream, now: Now) -> io::Result<()> {
        stream.set_nonblocking(true)?;
        if self.handshake.is_rdb_only {
            stream.shutdown(Shutdown::Write)?;
        }
        self.stream = Some(stream);
        self.awaits_first_ack = self.handshake.supports_eof_marker || self.handshake.is_rdb_only;
        self.set_online(now);
        Ok(())
    }

    /// True if the replica is expected to acknowledge but has sent nothing for `timeout`. A replica that used SYNC
    /// instead of PSYNC is expected to acknowledge at most its snapshot.
    pub fn has_timed_out(&self, timeout: Duration, now_us: u64) -> bool {
        let must_ack = self.stage == Stage::Online && (!self.handshake.is_legacy_sync || self.awaits_first_ack);
        must_ack && u128::from(now_us.saturating_sub(self.last_input_us)) > timeout.as_micros()
    }

    /// True between the end of its snapshot and its first acknowledgement.
    pub fn is_loading(&self) -> bool {
        self.stage == Stage::Online && self.acked_offset.is_none() && (self.awaits_first_ack || self.is_blocked)
    }

    /// Sends as much of the pending stream as the socket takes. Returns the number of bytes sent.
    pub fn send(&mut self, backlog: &mut Backlog) -> io::Result<u64> {
        let before = self.sent_offset;
        self.is_blocked = false;
        while self.sent_offset < backlog.end() && !self.awaits_first_ack {
            let bytes = backlog.slice_from(self.sent_offset)?;
            match self.stream()?.write(bytes) {
                // The backlog no longer holds this offset.
                Ok(0) => return Err(io::ErrorKind::InvalidInput.into()),
                Ok(count) => self.sent_offset += count as u64,
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => {
                    self.is_blocked = true;
                    break;
                }
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                Err(error) => return Err(error),
            }
        }
        // TLS may have accepted bytes that the socket has not.
        match self.stream()?.flush() {
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => self.is_blocked = true,
            flushed => flushed?,
        }
        Ok(self.sent_offset - before)
    }

    /// Reads all available input. True if it included an acknowledgement.
    ///
    /// # Errors
    /// The connection is broken, or the input is not RESP.
    pub fn receive(&mut self, now: Now) -> io::Result<bool> {
        let (mut buffer, mut has_acked) = ([0; READ_BYTES], false);
        loop {
            match self.stream()?.read(&mut buffer) {
                Ok(0) => return Err(io::ErrorKind::UnexpectedEof.into()),
                Ok(count) => {
                    // Any input counts: replicas send bare newlines while they load a snapshot.
                    self.last_input_us = now.mono_us;
                    self.input.extend_from_slice(&buffer[..count]);
                }
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => return Ok(has_acked),
                Err(error) if error.kind() == io::ErrorKind::Interrupted => continue,
                Err(error) => return Err(error),
            }
            let (mut at, limits) = (0, Limits::default());
            loop {
                let mut args = Vec::new();
                match parse(&self.input[at..], &limits, &mut args) {
                    Parsed::Request { consumed, .. } => {
                        at += consumed;
                        if let Some([offset, fsynced]) = parse_ack(&args) {
                            (self.acked_offset, self.fsynced_offset) = (Some(offset), fsynced);
                            (self.last_ack_ms, has_acked) = (now.unix_ms, true);
                            self.awaits_first_ack = self.handshake.is_rdb_only;
                        }
                        self.question = parse_question(&args).or(self.question);
                    }
                    Parsed::Nothing { consumed } => at += consumed,
                    Parsed::Incomplete => break,
                }
            }
            self.input.drain(..at);
            if self.input.len() > REQUEST_BYTES_MAX {
                return Err(io::ErrorKind::InvalidData.into());
            }
        }
    }

    fn set_online(&mut self, now: Now) {
        (self.stage, self.last_input_us, self.last_ack_ms) = (Stage::Online, now.mono_us, now.unix_ms);
    }

    fn stream(&mut self) -> io::Result<&mut Stream> {
        self.stream.as_mut().ok_or_else(|| io::ErrorKind::NotConnected.into())
    }
}

/// Parses `REPLCONF ACK offset [FACK offset]`. A missing offset is 0.
fn parse_ack(args: &[Arg<'_>]) -> Option<[u64; 2]> {
    let is = |at: usize, name: &[u8]| args.get(at).is_some_and(|arg| arg.bytes().eq_ignore_ascii_case(name));
    let number = |at: usize| std::str::from_utf8(args.get(at)?.bytes()).ok()?.parse().ok();
    let is_ack = is(0, b"replconf") && is(1, b"ack");
    is_ack.then(|| [number(2).unwrap_or(0), if is(3, b"fack") { number(4).unwrap_or(0) } else { 0 }])
}

/// Parses `REPLCONF SYNC question`.
fn parse_question(args: &[Arg<'_>]) -> Option<Question> {
    let [command, option, word] = args else { return None };
    (command.bytes() == b"REPLCONF" && option.bytes() == b"SYNC").then(|| Question::parse(word.bytes()))?
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_ack_carries_the_applied_and_the_fsynced_offset() {
        let ack = |text: &str| parse_ack(&text.split(' ').map(|arg| Arg::new(arg.as_bytes())).collect::<Vec<_>>());
        assert_eq!(ack("REPLCONF ACK 17"), Some([17, 0]));
        assert_eq!(ack("replconf ack 17 FACK 9"), Some([17, 9]));
        assert_eq!(ack("REPLCONF GETACK *"), None);
        assert_eq!(ack("PING"), None);
    }
}
