//! Blocking clients for both protocols, with replies that own their text.

use std::collections::HashMap;
use std::io::{self, BufRead, BufReader, Write};
use std::net::{SocketAddr, TcpStream};
use std::time::Duration;

use crate::cluster::link::Link;
use crate::soak::wire;

/// A RESP2 reply.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Reply {
    /// A string or a number.
    Text(String),
    Error(String),
    Null,
    List(Vec<Reply>),
}

impl Reply {
    /// The text; empty for any other kind of reply.
    pub fn text(&self) -> &str {
        if let Reply::Text(text) = self { text } else { "" }
    }

    /// The items; none for any other kind of reply.
    pub fn items(&self) -> &[Reply] {
        if let Reply::List(items) = self { items } else { &[] }
    }

    /// The item at `index`, or null.
    pub fn item(&self, index: usize) -> &Reply {
        self.items().get(index).unwrap_or(&Reply::Null)
    }

    /// The item after `name` in a list of names and values, or null.
    pub fn field(&self, name: &str) -> &Reply {
        let index = self.items().iter().step_by(2).position(|item| item.text() == name);
        index.map_or(&Reply::Null, |index| self.item(2 * index + 1))
    }

    /// The first error at any depth.
    pub fn error(&self) -> Option<&str> {
        if let Reply::Error(text) = self { Some(text) } else { self.items().iter().find_map(Reply::error) }
    }

    fn of(value: &wire::Value<'_>) -> Reply {
        match value {
            wire::Value::Simple(text) | wire::Value::Bulk(text) => Reply::Text(String::from_utf8_lossy(text).into()),
            wire::Value::Error(text) => Reply::Error(String::from_utf8_lossy(text).into()),
            wire::Value::Integer(number) => Reply::Text(number.to_string()),
            wire::Value::Double(number) => Reply::Text(number.to_string()),
            wire::Value::Boolean(is_true) => Reply::Text(is_true.to_string()),
            wire::Value::Null => Reply::Null,
            wire::Value::Array(items) | wire::Value::Map(items) => Reply::List(items.iter().map(Reply::of).collect()),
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

/// A RESP connection, and a memcached connection that is opened on first use.
pub struct Client {
    link: Link,
    memcached: Option<BufReader<TcpStream>>,
    memcached_address: SocketAddr,
    timeout: Duration,
}

impl Client {
    /// Connects; `timeout` bounds every read and write.
    pub fn connect(resp: SocketAddr, memcached_address: SocketAddr, timeout: Duration) -> io::Result<Client> {
        Ok(Client { link: Link::connect(resp, timeout)?, memcached: None, memcached_address, timeout })
    }

    /// Sends the commands in one pipeline and reads their replies.
    pub fn pipeline(&mut self, commands: &[Vec<&str>]) -> io::Result<Vec<Reply>> {
        self.link.send(&commands.iter().map(Vec::as_slice).collect::<Vec<_>>())?;
        commands.iter().map(|_| self.link.receive(Reply::of)).collect()
    }

    /// Sends one memcached request and returns the first line of the reply. A value must have no line break.
    pub fn memcached(&mut self, request: &str) -> io::Result<String> {
        let reader = match &mut self.memcached {
            Some(reader) => reader,
            None => {
                let stream = TcpStream::connect(self.memcached_address)?;
                stream.set_read_timeout(Some(self.timeout))?;
                self.memcached.insert(BufReader::new(stream))
            }
        };
        reader.get_mut().write_all(request.as_bytes())?;
        let first = read_line(reader)?;
        if first.starts_with("VALUE ") {
            // The value, then END.
            read_line(reader)?;
            read_line(reader)?;
        }
        Ok(first)
    }
}

fn read_line(reader: &mut impl BufRead) -> io::Result<String> {
    let mut line = String::new();
    reader.read_line(&mut line)?;
    line.strip_suffix("\r\n").map(str::to_owned).ok_or_else(|| io::ErrorKind::UnexpectedEof.into())
}
