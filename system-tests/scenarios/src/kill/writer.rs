//! A pipelining client that writes only its own keys, so the order of writes to each key is known.

use std::collections::VecDeque;
use std::io;
use std::net::SocketAddr;

use client::{Connection, Value};
use rand::RngExt;
use rand::rngs::StdRng;

use super::TIMEOUT;
use super::model::{Model, Write};

/// Connections that change keys at the same time.
pub const WRITERS: usize = 4;
/// Requests per pipeline.
pub const PIPELINE: usize = 100;

/// A request in flight, with its key.
#[derive(Clone, Copy, Debug)]
enum Pending {
    Set(usize, Write),
    Delete(usize, Write),
    Read(usize),
}

/// A connection and its requests in flight.
pub struct Writer {
    number: usize,
    connection: Connection,
    pending: VecDeque<Pending>,
}

impl Writer {
    /// Connects. `number` selects the keys that it writes.
    pub fn connect(server: SocketAddr, number: usize) -> io::Result<Writer> {
        Ok(Writer { number, connection: Connection::connect(server, TIMEOUT)?, pending: VecDeque::new() })
    }

    /// Queues a GET of any key.
    pub fn queue_get(&mut self, key: usize) {
        self.queue(&[b"GET", name(key).as_bytes()], Pending::Read(key));
    }

    /// Sends a pipeline of random requests on its own keys.
    pub fn send_random(&mut self, model: &mut Model, rng: &mut StdRng) -> io::Result<()> {
        for _ in 0..PIPELINE {
            let key = rng.random_range(0..model.len() / WRITERS) * WRITERS + self.number;
            let name = name(key);
            match rng.random_range(0..10) {
                0..5 => {
                    let (write, value) = model.write(key);
                    self.queue(&[b"SET", name.as_bytes(), &value], Pending::Set(key, write));
                }
                5 => {
                    let write = model.remove(key);
                    self.queue(&[b"DEL", name.as_bytes()], Pending::Delete(key, write));
                }
                _ => self.queue_get(key),
            }
        }
        self.send()
    }

    /// Sends the queued requests.
    pub fn send(&mut self) -> io::Result<()> {
        Ok(self.connection.flush()?)
    }

    /// Reads and checks all outstanding replies, and counts each in `acknowledged`.
    ///
    /// # Errors
    /// `ErrorKind::Other` for a wrong reply; the I/O error if the connection has ended.
    pub fn read_all(&mut self, model: &mut Model, acknowledged: &mut u64) -> io::Result<()> {
        while let Some(pending) = self.pending.front().copied() {
            let found = self.receive_value()?;
            *acknowledged += 1;
            match pending {
                Pending::Set(key, write) | Pending::Delete(key, write) => model.acknowledge(key, write),
                Pending::Read(key) => model.check_read(key, found.as_deref()).map_err(io::Error::other)?,
            }
        }
        Ok(())
    }

    /// Receives the next reply, and returns its value if it is a bulk string.
    pub fn receive_value(&mut self) -> io::Result<Option<Vec<u8>>> {
        let is_delete = matches!(self.pending.front(), Some(Pending::Delete(..)));
        let found = match self.connection.receive_ok() {
            Ok(Value::Bulk(bytes)) => Some(bytes.into()),
            Ok(_) => None,
            // A DEL whose read of the SSD has timed out must have removed its key too.
            Err(client::Error::Server(text)) if is_delete && text.starts_with("TRYAGAIN") => None,
            Err(error) => return Err(error.into()),
        };
        self.pending.pop_front();
        Ok(found)
    }

    fn queue(&mut self, args: &[&[u8]], pending: Pending) {
        self.connection.send(args);
        self.pending.push_back(pending);
    }
}

fn name(key: usize) -> String {
    format!("key:{key}")
}
