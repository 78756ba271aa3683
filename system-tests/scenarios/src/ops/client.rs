//! Blocking clients for both protocols, with replies that own their text.

use std::io;
use std::net::SocketAddr;
use std::time::Duration;

use client::{Connection, Value};
pub use harness::query::Fields;

/// A RESP2 reply.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Reply {
    /// A string or a number.
    Text(String),
    /// An error reply.
    Error(String),
    /// A missing value.
    Null,
    /// An array.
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

    fn of(value: &Value) -> Reply {
        match value {
            Value::Simple(text) | Value::Bulk(text) | Value::BigNumber(text) | Value::Verbatim { text, .. } => {
                Reply::Text(String::from_utf8_lossy(text).into())
            }
            Value::Error(text) => Reply::Error(String::from_utf8_lossy(text).into()),
            Value::Integer(number) => Reply::Text(number.to_string()),
            Value::Double(number) => Reply::Text(number.to_string()),
            Value::Boolean(is_true) => Reply::Text(is_true.to_string()),
            Value::Null => Reply::Null,
            Value::Array(items) | Value::Set(items) | Value::Push(items) => {
                Reply::List(items.iter().map(Reply::of).collect())
            }
            Value::Map(pairs) => {
                Reply::List(pairs.iter().flat_map(|(key, value)| [key, value]).map(Reply::of).collect())
            }
        }
    }
}

/// A RESP connection, and a memcached connection that is opened on first use.
pub struct Client {
    resp: Connection,
    memcached: Option<Connection>,
    memcached_address: SocketAddr,
    timeout: Duration,
}

impl Client {
    /// Connects; `timeout` bounds every read and write.
    pub fn connect(resp: SocketAddr, memcached_address: SocketAddr, timeout: Duration) -> io::Result<Client> {
        Ok(Client { resp: Connection::connect(resp, timeout)?, memcached: None, memcached_address, timeout })
    }

    /// Sends the commands in one pipeline and reads their replies.
    pub fn pipeline(&mut self, commands: &[Vec<&str>]) -> io::Result<Vec<Reply>> {
        commands.iter().for_each(|args| self.resp.send(args));
        commands.iter().map(|_| Ok(Reply::of(&self.resp.receive()?))).collect()
    }

    /// Sends one memcached request and returns the first line of the reply. A value must have no line break.
    pub fn memcached(&mut self, request: &str) -> io::Result<String> {
        let connection = match &mut self.memcached {
            Some(connection) => connection,
            None => self.memcached.insert(Connection::connect(self.memcached_address, self.timeout)?),
        };
        connection.send_raw(request.as_bytes());
        let first = connection.receive_line()?;
        if first.starts_with("VALUE ") {
            // The value, then END.
            connection.receive_line()?;
            connection.receive_line()?;
        }
        Ok(first)
    }
}
