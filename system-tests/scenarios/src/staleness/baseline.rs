//! The usual local caches: with a TTL, with invalidations by pub/sub, and with CLIENT TRACKING.
//!
//! Each is as good as its kind can be without a proof: it handles all pending messages before every read, and is
//! emptied when its connection fails.

use std::collections::{HashMap, VecDeque};
use std::io::{self, Read, Write};
use std::net::SocketAddr;
use std::time::Duration;

use client::{Decoder, Stream, Value};
use protocol::resp::reply::parse_reply;

use super::ledger::{Kind, Ledger, key_name, now_ns};
use crate::clock::nanos;

/// The channel on which the writer publishes the keys that it has written.
pub const CHANNEL: &str = "changed";
/// How long all readers wait for a reply.
pub const READ_TIMEOUT: Duration = Duration::from_secs(1);
const TTL_NS: u64 = 1_000_000_000;

/// A cache with its connection to one node.
pub struct Baseline {
    kind: Kind,
    stream: Stream,
    decoder: Decoder,
    /// Each value with the time at which it was requested.
    values: HashMap<Vec<u8>, (u64, u64)>,
    /// The keys of the misses that wait for their replies, with their times.
    misses: VecDeque<(u64, u64)>,
}

impl Baseline {
    pub fn connect(kind: Kind, address: SocketAddr) -> io::Result<Baseline> {
        let stream = Stream::connect(address, READ_TIMEOUT)?;
        let mut cache =
            Baseline { kind, stream, decoder: Decoder::default(), values: HashMap::new(), misses: VecDeque::new() };
        cache.call(&["HELLO", "3"])?;
        if kind == Kind::Tracking {
            cache.call(&["CLIENT", "TRACKING", "ON"])?;
        } else if kind == Kind::PubSub {
            cache.stream.write_all(&client::request(["SUBSCRIBE", CHANNEL]))?;
        }
        cache.stream.set_nonblocking(true).map(|()| cache)
    }

    /// Begins a read, and records the reads that have ended.
    pub fn read(&mut self, key: u64, ledger: &Ledger) -> io::Result<()> {
        let (name, began_ns) = (key_name(key), now_ns());
        self.receive(ledger)?;
        if self.misses.front().is_some_and(|(_, since_ns)| began_ns - since_ns > nanos(READ_TIMEOUT)) {
            return Err(io::ErrorKind::TimedOut.into());
        }
        let is_fresh = |(_, read_ns): &&(u64, u64)| self.kind != Kind::Ttl || began_ns - read_ns < TTL_NS;
        if let Some((value, _)) = self.values.get(name.as_bytes()).filter(is_fresh) {
            ledger.record_read(self.kind, key, Some(*value), began_ns);
            return Ok(());
        }
        self.stream.write_all(&client::request(["GET", &name]))?;
        self.misses.push_back((key, began_ns));
        Ok(())
    }

    /// Records the waiting reads as failed.
    pub fn close(self, ledger: &Ledger) {
        self.misses.iter().for_each(|(key, began_ns)| ledger.record_read(self.kind, *key, None, *began_ns));
    }

    fn receive(&mut self, ledger: &Ledger) -> io::Result<()> {
        loop {
            let value = match self.next_reply() {
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => return Ok(()),
                reply => number(reply?.as_bytes()),
            };
            let (key, began_ns) = self.misses.pop_front().ok_or_else(|| io::Error::other("a reply to no request"))?;
            self.values.insert(key_name(key).into(), (value, began_ns));
            ledger.record_read(self.kind, key, Some(value), began_ns);
        }
    }

    fn call(&mut self, args: &[&str]) -> io::Result<Value> {
        self.stream.write_all(&client::request(args))?;
        self.next_reply()
    }

    fn next_reply(&mut self) -> io::Result<Value> {
        let mut buffer = [0; 4096];
        loop {
            let bytes = self.decoder.next_reply(|_| {}).map_err(client::Error::from)?;
            match bytes.and_then(|bytes| parse_reply(bytes).ok()?) {
                Some((Value::Push(message), _)) => match message.last() {
                    Some(Value::Null) => self.values.clear(),
                    last => {
                        let keys = last.into_iter().flat_map(|last| last.items().iter().chain([last]));
                        keys.filter_map(Value::as_bytes).for_each(|key| _ = self.values.remove(key));
                    }
                },
                Some((Value::Error(text), _)) => return Err(io::Error::other(text.escape_ascii().to_string())),
                Some((reply, _)) => return Ok(reply),
                None => match self.stream.read(&mut buffer)? {
                    0 => return Err(io::ErrorKind::UnexpectedEof.into()),
                    count => self.decoder.feed(&buffer[..count]),
                },
            }
        }
    }
}

/// The number in a value; 0 for a missing key.
pub fn number(value: Option<&[u8]>) -> u64 {
    value.and_then(|value| str::from_utf8(value).ok()?.parse().ok()).unwrap_or(0)
}
