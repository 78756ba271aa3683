//! A pipelined connection to a server of an import's source or target.
//!
//! Invariant: every command sent here is idempotent, so a pipeline can be repeated after a lost connection.

use std::thread;
use std::time::{Duration, Instant};

use client::{Connection, Error, Value, request};
use status::text::printable;

use crate::failure::{Failure, Kind};
use crate::link::{Link, explain};
use crate::target::Target;

/// How long a pipeline is repeated. This outlasts an election, during which a node may have no lease.
const RETRY_TIMEOUT: Duration = Duration::from_secs(10);
const RETRY_DELAY: Duration = Duration::from_millis(50);
const TRANSIENT_ERRORS: [&[u8]; 3] = [b"CLUSTERDOWN ", b"TRYAGAIN ", b"BUSY "];
const SCAN_COUNT: &str = "1000";
const SHOWN_KEY_BYTES_MAX: usize = 100;

pub type Key = Vec<u8>;

/// One server. It is connected on demand, and a clone has its own connection.
pub struct Peer {
    pub target: Target,
    database: u64,
    connection: Option<Connection>,
}

impl Clone for Peer {
    fn clone(&self) -> Peer {
        Peer::new(self.target.clone())
    }
}

impl Peer {
    pub fn new(target: Target) -> Peer {
        Peer { target, database: 0, connection: None }
    }

    /// Selects the database for the following commands, also after a lost connection.
    pub fn select(&mut self, database: u64) {
        (self.database, self.connection) = (database, None);
    }

    pub fn call(&mut self, command: &[impl AsRef<[u8]>]) -> Result<Value, Failure> {
        match self.pipeline(&request(command), 1)?.swap_remove(0) {
            Value::Error(text) => Err(explain(&self.target, Error::Server(String::from_utf8_lossy(&text).into()))),
            reply => Ok(reply),
        }
    }

    /// Runs a command that replies with text. The text is not escaped.
    pub fn text(&mut self, command: &[&str]) -> Result<String, Failure> {
        Ok(String::from_utf8_lossy(self.call(command)?.as_bytes().unwrap_or_default()).into_owned())
    }

    /// The server's clock, in Unix milliseconds, rounded up.
    pub fn time_ms(&mut self) -> Result<u64, Failure> {
        let time = self.call(&["TIME"])?;
        let part = |index: usize| time.items().get(index).and_then(|it| it.as_str()?.parse().ok()).unwrap_or(0u64);
        Ok(part(0) * 1000 + part(1).div_ceil(1000))
    }

    /// One step of SCAN. Returns the next cursor, unless this was the last step.
    pub fn scan(&mut self, cursor: &str) -> Result<(Option<String>, Vec<Key>), Failure> {
        let reply = self.call(&["SCAN", cursor, "COUNT", SCAN_COUNT])?;
        let [next, keys] = reply.items() else { return Err(self.refusal("has sent an invalid reply to SCAN")) };
        let keys = keys.items().iter().filter_map(Value::as_bytes).map(<[u8]>::to_vec).collect();
        Ok((next.as_str().filter(|next| *next != "0").map(str::to_owned), keys))
    }

    /// Runs the command that `encode` appends for each index of `keys`. An error names its key.
    pub fn for_keys(&mut self, keys: &[&[u8]], encode: impl Fn(usize, &mut Vec<u8>)) -> Result<Vec<Value>, Failure> {
        let mut commands = Vec::new();
        (0..keys.len()).for_each(|index| encode(index, &mut commands));
        let replies = self.pipeline(&commands, keys.len())?;
        for (key, reply) in keys.iter().zip(&replies) {
            let Value::Error(text) = reply else { continue };
            return Err(self.refusal(&match text.starts_with(b"MOVED ") || text.starts_with(b"ASK ") {
                true => format!("no longer serves the key {}, after a failover or a slot migration", quoted(key)),
                false if text.starts_with(b"ERR Bad data") => format!("does not support the value of {}", quoted(key)),
                false => format!("refuses the key {}: {}", quoted(key), printable(text)),
            }));
        }
        Ok(replies)
    }

    /// A failure whose message has this server as its subject.
    pub fn refusal(&self, predicate: &str) -> Failure {
        Kind::Refused.because(format!("{} {predicate}", self.target.address))
    }

    fn connect(&self) -> Result<Connection, Failure> {
        let mut link = Link::open(&self.target)?;
        if self.database != 0 {
            link.call(&["SELECT", &self.database.to_string()])?;
        }
        Ok(link.into_connection())
    }

    fn pipeline(&mut self, commands: &[u8], count: usize) -> Result<Vec<Value>, Failure> {
        let deadline = Instant::now() + RETRY_TIMEOUT;
        let is_transient = |reply: &Value| match reply {
            Value::Error(text) => TRANSIENT_ERRORS.iter().any(|code| text.starts_with(code)),
            _ => false,
        };
        loop {
            let mut connection = match self.connection.take() {
                Some(connection) => connection,
                None => self.connect()?,
            };
            connection.send_raw(commands);
            let replies: Result<Vec<Value>, Error> = (0..count).map(|_| connection.receive()).collect();
            self.connection = replies.is_ok().then_some(connection);
            if replies.as_ref().is_ok_and(|replies| !replies.iter().any(is_transient)) || Instant::now() > deadline {
                return replies.map_err(|error| explain(&self.target, error));
            }
            thread::sleep(RETRY_DELAY);
        }
    }
}

/// A name from a server, for a message.
pub fn quoted(key: &[u8]) -> String {
    let (shown, rest) = key.split_at(key.len().min(SHOWN_KEY_BYTES_MAX));
    format!("'{}{}'", printable(shown), if rest.is_empty() { "" } else { "..." })
}
