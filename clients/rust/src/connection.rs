//! Opens a connection and logs in.

use std::io;

use client::{Address, Decoder, Value};
use protocol::resp::reply::parse_reply;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt, ReadHalf, WriteHalf};
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;

use crate::Error;
use crate::builder::Options;

const READ_BYTES: usize = 16 * 1024;

pub trait Stream: AsyncRead + AsyncWrite + Send + Unpin {}

impl<S: AsyncRead + AsyncWrite + Send + Unpin> Stream for S {}

/// A connection in RESP3.
pub struct Connection {
    pub reader: Reader,
    pub writer: WriteHalf<Box<dyn Stream>>,
    /// The reply to HELLO.
    hello: Value,
}

/// Yields replies and push messages.
pub struct Reader {
    stream: ReadHalf<Box<dyn Stream>>,
    decoder: Decoder,
    buffer: Vec<u8>,
}

impl Connection {
    pub async fn open(address: &Address, options: &Options) -> Result<Connection, Error> {
        Connection::log_in(address, options).await.map_err(|error| match error {
            Error::Io(error) => io::Error::new(error.kind(), format!("cannot connect to {address}: {error}")).into(),
            error => error,
        })
    }

    async fn log_in(address: &Address, options: &Options) -> Result<Connection, Error> {
        let socket = TcpStream::connect((address.host.as_str(), address.port)).await?;
        socket.set_nodelay(true)?;
        let stream: Box<dyn Stream> = match &options.tls {
            Some(tls) => {
                let connector = TlsConnector::from(tls.config.clone());
                Box::new(connector.connect(tls.name_for(&address.host)?, socket).await?)
            }
            None => Box::new(socket),
        };
        let (stream, writer) = tokio::io::split(stream);
        let reader = Reader { stream, decoder: Decoder::default(), buffer: vec![0; READ_BYTES] };
        let mut connection = Connection { reader, writer, hello: Value::Null };
        connection.hello = match &options.login {
            Some([user, password]) => connection.call(&[b"HELLO", b"3", b"AUTH", user, password]).await?,
            None => connection.call(&[b"HELLO", b"3"]).await?,
        };
        Ok(connection)
    }

    /// True if the reply to HELLO has this field with this value.
    pub fn has(&self, name: &str, value: &str) -> bool {
        let is_it = |field: &(Value, Value)| field.0.as_str() == Some(name) && field.1.as_str() == Some(value);
        matches!(&self.hello, Value::Map(fields) if fields.iter().any(is_it))
    }

    /// Sends a command and waits for its reply. Push messages are dropped, so nothing must have been cached yet.
    pub async fn call(&mut self, args: &[&[u8]]) -> Result<Value, Error> {
        self.writer.write_all(&client::request(args)).await?;
        self.writer.flush().await?;
        loop {
            match self.reader.next().await? {
                Value::Push(_) => {}
                reply => return Error::check(reply),
            }
        }
    }
}

impl Reader {
    pub async fn next(&mut self) -> Result<Value, Error> {
        loop {
            if let Some(bytes) = self.decoder.next_reply(|_| {}).map_err(|_| Error::unexpected_reply())? {
                return parse_reply(bytes).ok().flatten().map(|(value, _)| value).ok_or_else(Error::unexpected_reply);
            }
            match self.stream.read(&mut self.buffer).await? {
                0 => return Err(closed()),
                count => self.decoder.feed(&self.buffer[..count]),
            }
        }
    }
}

pub fn closed() -> Error {
    io::Error::new(io::ErrorKind::UnexpectedEof, "the connection to the server was closed").into()
}
