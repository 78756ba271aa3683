//! A minimal PostgreSQL client, using the simple query protocol.
//!
//! Sending and receiving are separate, so one thread can keep a pool busy or watch a commit take effect.
//!
//! Absent on purpose: TLS, SCRAM, parameters and types.

use std::io::{self, BufReader, Read, Write};
use std::net::Ipv4Addr;

use client::Stream;

use crate::timer::TIMEOUT;

const MESSAGE_BYTES_MAX: usize = 1 << 20;

/// A database connection. It is unusable after an error.
pub struct Session {
    stream: BufReader<Stream>,
}

impl Session {
    /// Logs in as `postgres`.
    pub fn connect(port: u16, password: &str) -> io::Result<Session> {
        let stream = Stream::connect((Ipv4Addr::LOCALHOST, port), TIMEOUT)?;
        let mut session = Session { stream: BufReader::new(stream) };
        // The startup message has no tag, and begins with the protocol's version: 3.0.
        session.write(b"", "\0\x03\0\0user\0postgres\0")?;
        session.read()?;
        session.write(b"p", password)?;
        session.receive()?;
        Ok(session)
    }

    /// Runs statements, and returns the fields of all their rows.
    pub fn run(&mut self, sql: &str) -> io::Result<Vec<String>> {
        self.send(sql)?;
        self.receive()
    }

    /// The first half of [`Session::run`].
    pub fn send(&mut self, sql: &str) -> io::Result<()> {
        self.write(b"Q", sql)
    }

    /// The second half of [`Session::run`].
    pub fn receive(&mut self) -> io::Result<Vec<String>> {
        let mut all = Vec::new();
        loop {
            match self.read()? {
                (b'D', row) => all.extend(fields(&row).ok_or_else(|| failure("a row is cut short or has a NULL"))?),
                (b'Z', _) => return Ok(all),
                _ => {}
            }
        }
    }

    fn write(&mut self, tag: &[u8], text: &str) -> io::Result<()> {
        let length = (size_of::<u32>() + text.len() + 1) as u32;
        self.stream.get_mut().write_all(&[tag, &length.to_be_bytes(), text.as_bytes(), b"\0"].concat())
    }

    fn read(&mut self) -> io::Result<(u8, Vec<u8>)> {
        let mut header = [0; 5];
        self.stream.read_exact(&mut header).map_err(failure)?;
        let [tag, length @ ..] = header;
        let bytes = (u32::from_be_bytes(length) as usize).checked_sub(length.len());
        let bytes = bytes.filter(|bytes| *bytes <= MESSAGE_BYTES_MAX).ok_or_else(|| failure("a bad message length"))?;
        let mut body = vec![0; bytes];
        self.stream.read_exact(&mut body).map_err(failure)?;
        if tag == b'E' {
            let message = body.split(|byte| *byte == 0).find_map(|field| field.strip_prefix(b"M"));
            return Err(failure(String::from_utf8_lossy(message.unwrap_or_default())));
        }
        Ok((tag, body))
    }
}

fn fields(row: &[u8]) -> Option<Vec<String>> {
    let (count, mut rest) = row.split_first_chunk()?;
    let field = |_| {
        let (length, tail) = rest.split_first_chunk()?;
        let (text, tail) = tail.split_at_checked(u32::from_be_bytes(*length) as usize)?;
        rest = tail;
        Some(String::from_utf8_lossy(text).into_owned())
    };
    (0..u16::from_be_bytes(*count)).map(field).collect()
}

fn failure(what: impl std::fmt::Display) -> io::Error {
    io::Error::other(format!("PostgreSQL: {what}"))
}
