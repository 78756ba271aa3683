//! One soak connection's socket, and its pattern of sending, reading, pausing and disconnecting.
//!
//! ```text
//!  Active --- rounds used up ---> Ending: no more requests, replies awaited ---> closed
//!     |                              |
//!     +-- reset, cut: close at once  +-- half-close, QUIT, garbage: wait for the server to close
//! ```

use std::io::{self, Read, Write};
use std::net::{Shutdown, SocketAddr};
use std::os::fd::{AsFd, AsRawFd};
use std::time::Duration;

use client::Stream;
use harness::clock::{Nanos, nanos};
use harness::query;
use mio::unix::SourceFd;
use rand::RngExt;
use rand::rngs::StdRng;

use super::protocol_client::ProtocolClient;

const MS: Nanos = 1_000_000;
/// A request without a reply for this long counts as lost.
const TIMEOUT: Duration = Duration::from_secs(60);
/// The maximum size of a batch of requests.
const BATCH_BYTES_MAX: usize = 4 << 20;
const READS_PER_TURN: usize = 8;
const ROUNDS_MAX: u32 = 120;

/// How a session behaves.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Behaviour {
    Steady,
    /// Sends small pieces.
    SmallWrites,
    /// Does not read for a while after each batch.
    Stalls,
    /// Pauses after each batch.
    Pauses,
    /// Runs MONITOR.
    Monitors,
}

/// How a session disconnects.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Ending {
    Close,
    HalfClose,
    Quit,
    Garbage,
    /// A TCP reset with requests and replies in flight.
    Reset,
    /// A close in the middle of a request.
    Cut,
}

impl Ending {
    fn name(self) -> &'static str {
        match self {
            Ending::Close => "closed",
            Ending::HalfClose => "half-closed",
            Ending::Quit => "quit",
            Ending::Garbage => "protocol error",
            Ending::Reset => "reset",
            Ending::Cut => "cut",
        }
    }
}

/// The result of polling a session.
#[derive(Debug)]
pub enum Turn {
    /// It is still active.
    On,
    /// It ended normally, in the named way.
    Gone(&'static str),
    /// The server has closed it, which is right only if it counts the client as evicted.
    Dropped(String),
    /// A check failed.
    Wrong(String),
}

/// A connection of the soak.
pub struct Session {
    stream: Stream,
    protocol_client: Box<dyn ProtocolClient>,
    rng: StdRng,
    behaviour: Behaviour,
    ending: Ending,
    rounds_left: u32,
    is_ending: bool,
    out: Vec<u8>,
    input: Vec<u8>,
    /// Cached readiness, since the poller is edge-triggered.
    is_readable: bool,
    is_writable: bool,
    sends_at: Nanos,
    reads_at: Nanos,
    writes_at: Nanos,
    /// When bytes were last sent or received.
    active_at: Nanos,
    /// When the last batch was generated.
    sent_at: Nanos,
}

impl Session {
    /// Connects.
    pub fn open(
        target: SocketAddr,
        protocol_client: Box<dyn ProtocolClient>,
        mut rng: StdRng,
        now: Nanos,
    ) -> io::Result<Session> {
        let stream = Stream::connect(target, query::TIMEOUT)?;
        stream.set_nonblocking(true)?;
        let behaviour = match rng.random_range(0..100) {
            0..60 => Behaviour::Steady,
            60..72 => Behaviour::SmallWrites,
            72..82 => Behaviour::Stalls,
            82..97 => Behaviour::Pauses,
            _ => Behaviour::Monitors,
        };
        let endings = [
            Ending::Close,
            Ending::HalfClose,
            Ending::Quit,
            Ending::Garbage,
            Ending::Reset,
            Ending::Reset,
            Ending::Cut,
        ];
        let ending = endings[rng.random_range(0..endings.len())];
        let rounds_left = rng.random_range(0..ROUNDS_MAX);
        let mut session = Session {
            stream,
            protocol_client,
            rng,
            behaviour,
            ending,
            rounds_left,
            is_ending: false,
            out: Vec::new(),
            input: Vec::new(),
            is_readable: false,
            is_writable: false,
            sends_at: 0,
            reads_at: 0,
            writes_at: 0,
            active_at: now,
            sent_at: now,
        };
        session.protocol_client.handshake(&mut session.out, now);
        if behaviour == Behaviour::Monitors {
            session.protocol_client.start_monitor(&mut session.out, now);
        }
        Ok(session)
    }

    /// Registers the socket with `registry` under `token`.
    pub fn register(&mut self, registry: &mio::Registry, token: mio::Token) -> io::Result<()> {
        let interest = mio::Interest::READABLE | mio::Interest::WRITABLE;
        registry.register(&mut SourceFd(&self.stream.as_fd().as_raw_fd()), token, interest)
    }

    /// Records readiness from the poller.
    pub fn ready(&mut self, is_readable: bool, is_writable: bool) {
        self.is_readable |= is_readable;
        self.is_writable |= is_writable;
    }

    /// Stops sending new requests. The session ends once its replies have arrived.
    pub fn finish(&mut self) {
        self.rounds_left = 0;
        self.sends_at = 0;
        if self.behaviour == Behaviour::Monitors && !self.is_ending {
            self.ending = Ending::Close;
        }
    }

    /// Performs the reads and writes that are due.
    pub fn turn(&mut self, now: Nanos, buffer: &mut [u8]) -> Turn {
        if self.is_readable && now >= self.reads_at {
            match self.read(now, buffer) {
                Turn::On => {}
                end => return end,
            }
        }
        if self.is_idle() && now >= self.sends_at {
            let awaits_end =
                self.is_ending && matches!(self.ending, Ending::HalfClose | Ending::Quit | Ending::Garbage);
            if self.is_ending && self.ending == Ending::Close || self.protocol_client.is_over() && !awaits_end {
                return Turn::Gone(self.ending.name());
            }
            if !self.is_ending {
                self.next_round(now);
                if self.is_ending && matches!(self.ending, Ending::Reset | Ending::Cut) {
                    return self.abort();
                }
            }
        }
        if self.is_writable
            && now >= self.writes_at
            && let Err(e) = self.write(now)
        {
            return self.broken(&e.to_string());
        }
        let waits = self.protocol_client.pending_count() > 0 || self.is_ending;
        if waits && now.saturating_sub(self.active_at.max(self.reads_at)) > nanos(TIMEOUT) {
            let (behaviour, ending, unsent) = (self.behaviour, self.ending, self.out.len());
            let waiting = self.protocol_client.waiting();
            return Turn::Wrong(format!(
                "no reply for {TIMEOUT:?} ({behaviour:?}, {ending:?}, {unsent} unsent): {waiting}"
            ));
        }
        Turn::On
    }

    /// True if the session can make progress without a readiness event.
    pub fn has_work(&self, now: Nanos) -> bool {
        (self.is_readable && now >= self.reads_at) || (self.is_idle() && !self.is_ending && now >= self.sends_at)
    }

    fn is_idle(&self) -> bool {
        self.out.is_empty() && self.protocol_client.pending_count() == 0
    }

    /// Starts the next batch, or the disconnect.
    fn next_round(&mut self, now: Nanos) {
        self.active_at = now;
        if self.rounds_left == 0 {
            return self.end(now);
        }
        self.rounds_left -= 1;
        if self.behaviour == Behaviour::Monitors {
            self.sends_at = now + 20 * MS;
            return;
        }
        self.batch(now);
        match self.behaviour {
            Behaviour::Stalls => self.reads_at = now + self.rng.random_range(1..1500) * MS,
            Behaviour::Pauses => self.sends_at = now + self.rng.random_range(1..2000) * MS,
            Behaviour::Steady | Behaviour::SmallWrites | Behaviour::Monitors => {}
        }
    }

    fn batch(&mut self, now: Nanos) {
        self.sent_at = now;
        self.protocol_client.refresh_ids();
        let most = match self.rng.random_range(0..100) {
            0..40 => 1,
            40..80 => self.rng.random_range(2..17),
            80..96 => self.rng.random_range(17..101),
            _ => self.rng.random_range(101..1001),
        };
        for _ in 0..most {
            self.protocol_client.ask(&mut self.out, now);
            if self.out.len() >= BATCH_BYTES_MAX {
                break;
            }
        }
    }

    fn end(&mut self, now: Nanos) {
        self.is_ending = true;
        match self.ending {
            Ending::Close => {}
            Ending::HalfClose | Ending::Reset | Ending::Cut if self.behaviour == Behaviour::Monitors => {}
            Ending::HalfClose | Ending::Reset | Ending::Cut => self.batch(now),
            Ending::Quit => self.protocol_client.quit(&mut self.out, now),
            Ending::Garbage => self.protocol_client.send_garbage(&mut self.out, now),
        }
        if self.ending == Ending::HalfClose && self.out.is_empty() {
            self.half_close();
        }
    }

    /// Sends as much as the socket accepts, possibly a partial request, and disconnects.
    fn abort(&mut self) -> Turn {
        if self.ending == Ending::Cut {
            let keep = self.rng.random_range(0..=self.out.len());
            self.out.truncate(keep);
        }
        // Ignore errors: it does not matter whether the bytes arrive.
        let _ = self.push(usize::MAX);
        if self.ending == Ending::Reset {
            let _ = socket2::SockRef::from(&self.stream).set_linger(Some(Duration::ZERO));
        }
        Turn::Gone(self.ending.name())
    }

    fn half_close(&mut self) {
        // If the peer has already closed, the next read reports it.
        let _ = self.stream.shutdown(Shutdown::Write);
    }

    fn write(&mut self, now: Nanos) -> io::Result<()> {
        if self.out.is_empty() {
            return Ok(());
        }
        let most = match self.behaviour {
            Behaviour::SmallWrites if self.out.len() < 100_000 => {
                self.writes_at = now + self.rng.random_range(0..3) * MS;
                self.rng.random_range(1..2000)
            }
            _ => usize::MAX,
        };
        let unsent = self.out.len();
        self.push(most)?;
        if self.out.len() < unsent {
            self.active_at = now;
        }
        if self.out.is_empty() && self.is_ending && self.ending == Ending::HalfClose {
            self.half_close();
        }
        Ok(())
    }

    fn push(&mut self, most: usize) -> io::Result<()> {
        let end = self.out.len().min(most);
        let mut written = 0;
        while written < end {
            let unsent = &self.out[written..end];
            match self.stream.write(unsent) {
                Ok(bytes) => written += bytes,
                Err(e) if e.kind() == io::ErrorKind::Interrupted => {}
                Err(e) if e.kind() == io::ErrorKind::WouldBlock => {
                    self.is_writable = false;
                    break;
                }
                Err(e) => return Err(e),
            }
        }
        self.out.drain(..written);
        Ok(())
    }

    fn read(&mut self, now: Nanos, buffer: &mut [u8]) -> Turn {
        for _ in 0..READS_PER_TURN {
            match self.stream.read(buffer) {
                Ok(0) => {
                    let checked = self.check_replies(now);
                    return if matches!(checked, Turn::On) { self.closed() } else { checked };
                }
                Ok(count) => {
                    self.active_at = now;
                    self.input.extend_from_slice(&buffer[..count]);
                }
                Err(e) if e.kind() == io::ErrorKind::Interrupted => {}
                Err(e) if e.kind() == io::ErrorKind::WouldBlock => {
                    self.is_readable = false;
                    break;
                }
                Err(e) => {
                    let checked = self.check_replies(now);
                    return if matches!(checked, Turn::On) { self.broken(&e.to_string()) } else { checked };
                }
            }
        }
        self.check_replies(now)
    }

    fn check_replies(&mut self, now: Nanos) -> Turn {
        let mut at = 0;
        loop {
            match self.protocol_client.take(&self.input[at..], now) {
                Ok(Some(consumed)) => at += consumed,
                Ok(None) => break,
                Err(text) => return Turn::Wrong(text),
            }
        }
        self.input.drain(..at);
        Turn::On
    }

    /// Handles the server closing the connection.
    fn closed(&mut self) -> Turn {
        self.protocol_client.closed();
        let is_half_closed = self.is_ending && self.ending == Ending::HalfClose && self.out.is_empty();
        // A server cannot distinguish a half-close from a disconnect, so it may drop a blocked request.
        let is_awaited = is_half_closed && (self.is_idle() || self.protocol_client.may_wait(self.sent_at));
        match is_awaited || self.protocol_client.may_be_closed() {
            true => Turn::Gone(self.ending.name()),
            false => Turn::Dropped(format!(
                "the server closed the connection ({:?}, {:?}, {} bytes unsent): {}",
                self.behaviour,
                self.ending,
                self.out.len(),
                self.protocol_client.waiting()
            )),
        }
    }

    fn broken(&mut self, why: &str) -> Turn {
        match self.protocol_client.may_be_closed() {
            true => Turn::Gone("killed"),
            false => Turn::Dropped(format!(
                "{why} ({:?}, {:?}): {}",
                self.behaviour,
                self.ending,
                self.protocol_client.waiting()
            )),
        }
    }
}

impl Drop for Session {
    fn drop(&mut self) {
        self.protocol_client.leave();
    }
}

#[cfg(test)]
mod tests {
    use std::net::TcpListener;

    use rand::SeedableRng;

    use super::*;

    /// A client that sends and expects nothing.
    struct Silent;

    impl ProtocolClient for Silent {
        fn pending_count(&self) -> usize {
            0
        }
        fn waiting(&self) -> String {
            String::new()
        }
        fn may_be_closed(&self) -> bool {
            false
        }
        fn is_over(&self) -> bool {
            false
        }
        fn handshake(&mut self, _: &mut Vec<u8>, _: Nanos) {}
        fn ask(&mut self, _: &mut Vec<u8>, _: Nanos) {}
        fn quit(&mut self, _: &mut Vec<u8>, _: Nanos) {}
        fn send_garbage(&mut self, _: &mut Vec<u8>, _: Nanos) {}
        fn may_wait(&self, _: Nanos) -> bool {
            false
        }
        fn take(&mut self, _: &[u8], _: Nanos) -> Result<Option<usize>, String> {
            Ok(None)
        }
    }

    /// Regression test: the time that a starved soak takes to send a request must not count against the server.
    #[test]
    fn the_timeout_counts_from_the_last_bytes_sent() {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let target = listener.local_addr().unwrap();
        let mut session = Session::open(target, Box::new(Silent), StdRng::seed_from_u64(1), 0).unwrap();
        (session.ending, session.is_ending, session.out) = (Ending::Quit, true, vec![0]);
        session.ready(false, true);
        assert!(matches!(session.turn(2 * nanos(TIMEOUT), &mut []), Turn::On));
        assert!(matches!(session.turn(4 * nanos(TIMEOUT), &mut []), Turn::Wrong(_)));
    }

    /// Regression test: the end of the run must not turn the server's expected close into a failure.
    #[test]
    fn a_monitor_that_has_half_closed_when_the_run_ends_awaits_the_servers_end() {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let target = listener.local_addr().unwrap();
        let mut session = Session::open(target, Box::new(Silent), StdRng::seed_from_u64(1), 0).unwrap();
        let (mut peer, _) = listener.accept().unwrap();
        (session.behaviour, session.ending, session.rounds_left) = (Behaviour::Monitors, Ending::HalfClose, 0);
        let mut buffer = [0; 16];
        assert!(matches!(session.turn(1, &mut buffer), Turn::On));
        session.finish();
        assert_eq!(peer.read(&mut [0]).unwrap(), 0, "it has half-closed");
        drop(peer);
        let end = (2..1_000_000).find_map(|now| {
            session.ready(true, true);
            Some(session.turn(now, &mut buffer)).filter(|turn| !matches!(turn, Turn::On))
        });
        assert!(matches!(end, Some(Turn::Gone("half-closed"))));
    }
}
