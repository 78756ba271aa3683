//! Typed queries on a [`Connection`], for setting up and inspecting a server.

use std::collections::HashMap;
use std::io;
use std::net::SocketAddr;
use std::time::Duration;

use client::{Connection, Error, Stream, Value};

/// Timeout of a connection that needs no tighter bound.
pub const TIMEOUT: Duration = Duration::from_secs(30);

/// Calls that convert the reply, and name the command in their errors.
pub trait Query {
    /// Calls a command. `convert` returns `None` for a reply of the wrong shape.
    fn query<T>(&mut self, args: &[&str], convert: impl FnOnce(&Value) -> Option<T>) -> io::Result<T>;

    /// Calls a command that replies with a string.
    fn text(&mut self, args: &[&str]) -> io::Result<String> {
        self.query(args, |reply| Some(String::from_utf8_lossy(reply.as_bytes()?).into_owned()))
    }

    /// Reads a numeric INFO field.
    fn info_number(&mut self, section: &str, field: &str) -> io::Result<u64> {
        let text = self.text(&["INFO", section])?;
        info_field(&text, field).ok_or_else(|| io::Error::other(format!("INFO {section} has no field {field}")))
    }

    /// Reads a setting with CONFIG GET.
    fn setting(&mut self, name: &str) -> io::Result<String> {
        self.query(&["CONFIG", "GET", name], |reply| Some(reply.items().get(1)?.as_str()?.to_owned()))
    }
}

impl Query for Connection {
    /// An error or an unexpected reply has the kind `Other`, and leaves the connection usable.
    fn query<T>(&mut self, args: &[&str], convert: impl FnOnce(&Value) -> Option<T>) -> io::Result<T> {
        let failed = |why: String| io::Error::other(format!("{}: {why}", shown(args.join(" ").as_bytes())));
        match self.call(args) {
            Ok(reply) => {
                convert(&reply).ok_or_else(|| failed(format!("unexpected reply {:.240}", format!("{reply:?}"))))
            }
            Err(Error::Server(text)) => Err(failed(text)),
            Err(error) => Err(error.into()),
        }
    }
}

/// The fields of an INFO reply.
pub struct Fields(HashMap<String, String>);

impl Fields {
    /// Parses the reply's text.
    pub fn parse(text: &str) -> Fields {
        let pairs = text.lines().filter_map(|line| line.split_once(':'));
        Fields(pairs.map(|(name, value)| (name.to_owned(), value.to_owned())).collect())
    }

    /// A field's value; empty if the field is missing.
    pub fn text(&self, name: &str) -> &str {
        self.0.get(name).map_or("", String::as_str)
    }

    /// A field's value; 0 if the field is missing.
    pub fn number(&self, name: &str) -> u64 {
        self.text(name).parse().unwrap_or(0)
    }
}

/// Finds a numeric field in a reply to INFO.
pub fn info_field(text: &str, field: &str) -> Option<u64> {
    text.lines().find_map(|line| line.strip_prefix(field)?.strip_prefix(':')?.trim().parse().ok())
}

/// Whether a server accepts connections at `address`.
pub fn is_listening(address: SocketAddr) -> bool {
    Stream::connect(address, TIMEOUT).is_ok()
}

/// Escapes and truncates bytes for an error message.
pub fn shown(bytes: &[u8]) -> String {
    const SHOWN_MAX: usize = 240;
    let text = bytes[..bytes.len().min(SHOWN_MAX)].escape_ascii().to_string();
    if bytes.len() > SHOWN_MAX { format!("{text}... ({} bytes)", bytes.len()) } else { text }
}
