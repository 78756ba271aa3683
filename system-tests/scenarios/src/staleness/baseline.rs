//! The usual local caches: with a TTL, with invalidations by pub/sub, and with CLIENT TRACKING.
//!
//! Each is as good as its kind can be without a proof: it handles all pending messages before every read, and is
//! emptied when its connection fails.

use std::collections::{HashMap, VecDeque};
use std::io;
use std::net::SocketAddr;
use std::time::Duration;

use client::{Connection, Error, Value};
use harness::clock::nanos;

use super::ledger::{Kind, Ledger, key_name, now_ns};

/// The channel on which the writer publishes the keys that it has written.
pub const CHANNEL: &str = "changed";
/// How long all readers wait for a reply.
pub const READ_TIMEOUT: Duration = Duration::from_secs(1);
const TTL_NS: u64 = 1_000_000_000;

/// A cache with its connection to one node.
pub struct Baseline {
    kind: Kind,
    /// It does not block.
    connection: Connection,
    /// Each value with the time at which it was requested.
    values: HashMap<Vec<u8>, (u64, u64)>,
    /// The keys of the misses that wait for their replies, with their times.
    misses: VecDeque<(u64, u64)>,
}

impl Baseline {
    pub fn connect(kind: Kind, address: SocketAddr) -> io::Result<Baseline> {
        let mut connection = Connection::connect(address, READ_TIMEOUT)?;
        connection.call(["HELLO", "3"])?;
        if kind == Kind::Tracking {
            connection.call(["CLIENT", "TRACKING", "ON"])?;
        } else if kind == Kind::PubSub {
            connection.send(["SUBSCRIBE", CHANNEL]);
        }
        connection.stream().set_nonblocking(true)?;
        Ok(Baseline { kind, connection, values: HashMap::new(), misses: VecDeque::new() })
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
        self.connection.send(["GET", &name]);
        self.connection.flush()?;
        self.misses.push_back((key, began_ns));
        Ok(())
    }

    /// Records the waiting reads as failed.
    pub fn close(self, ledger: &Ledger) {
        self.misses.iter().for_each(|(key, began_ns)| ledger.record_read(self.kind, *key, None, *began_ns));
    }

    /// Handles the replies and messages that have arrived.
    fn receive(&mut self, ledger: &Ledger) -> io::Result<()> {
        loop {
            match self.connection.receive_ok() {
                Err(Error::Timeout) => return Ok(()),
                Err(error) => return Err(error.into()),
                Ok(Value::Push(message)) if message.last() == Some(&Value::Null) => self.values.clear(),
                Ok(Value::Push(message)) => {
                    let keys = message.last().into_iter().flat_map(|last| last.items().iter().chain([last]));
                    keys.filter_map(Value::as_bytes).for_each(|key| _ = self.values.remove(key));
                }
                Ok(reply) => {
                    let value = number(reply.as_bytes());
                    let (key, began_ns) = self.misses.pop_front().ok_or(io::Error::other("a reply to no request"))?;
                    self.values.insert(key_name(key).into(), (value, began_ns));
                    ledger.record_read(self.kind, key, Some(value), began_ns);
                }
            }
        }
    }
}

/// The number in a value; 0 for a missing key.
pub fn number(value: Option<&[u8]>) -> u64 {
    value.and_then(|value| str::from_utf8(value).ok()?.parse().ok()).unwrap_or(0)
}
