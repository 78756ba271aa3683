//! Opens connections to a home, logs in, and reads replies of a bounded size.

use super::commands::{Product, check, field, is_temporary, unexpected};
use super::swaps::{self, Calls};
use crate::postgres::system_ca_file;
use crate::{HomeTemplate, tls_files};
use bytes::{Buf, BytesMut};
use client::{Address, Layout, RETAINED_BYTES_MAX, Scanner, Value};
use protocol::resp::reply::parse_reply;
use std::sync::Arc;
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt, ReadHalf, WriteHalf};
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;
use tokio_rustls::rustls::pki_types::ServerName;

const READ_BYTES: usize = 64 * 1024;
/// How much longer than the largest value a reply may be.
const SLACK_BYTES: usize = 4 << 20;
/// Opening a connection takes several round trips, so it gets at least this long.
const OPEN_TIMEOUT_MIN: Duration = Duration::from_secs(2);

pub(super) trait Socket: AsyncRead + AsyncWrite + Send + Unpin {}

impl<S: AsyncRead + AsyncWrite + Send + Unpin> Socket for S {}

/// How to reach the nodes of a home.
#[derive(Clone, PartialEq)]
pub(crate) struct Target {
    login: Option<[Vec<u8>; 2]>,
    database: u32,
    pub tls: Option<tls::DatabaseOptions>,
    server_name: Option<String>,
    timeout: Duration,
}

/// A connection in RESP3.
pub(super) struct Connection {
    pub reader: Reader,
    pub writer: WriteHalf<Box<dyn Socket>>,
    /// The statistics of a Redis home from before the first read, unless it refuses them.
    pub calls: Option<Calls>,
}

/// Yields replies and push messages. A string that is too long becomes an error reply, without being held in memory.
pub(super) struct Reader {
    socket: ReadHalf<Box<dyn Socket>>,
    buffer: BytesMut,
    scanner: Scanner,
    bytes_max: usize,
    /// What is left of a string that is too long.
    skipped_bytes: usize,
}

impl Target {
    /// Reads the files that a template names.
    pub fn of(template: &HomeTemplate) -> Result<Target, String> {
        let mut login = template.url.login.clone();
        if let Some(path) = &template.password_file {
            let unreadable = |error| format!("`password-file` cannot be read: {error}; check its path and permissions");
            let password = std::fs::read_to_string(path).map_err(unreadable)?;
            let password = password.trim_start_matches('\u{feff}').lines().find(|line| !line.is_empty());
            let password = password.ok_or("`password-file` is empty; write the password into it")?;
            login.get_or_insert_with(|| ["default".into(), Vec::new()])[1] = password.into();
        }
        let tls = template.url.is_tls.then(|| tls::DatabaseOptions {
            ca_file: template.ca_file.clone().or_else(system_ca_file),
            checks_name: true,
            client: template.identity.clone(),
            needs_version_1_3: false,
        });
        if tls.as_ref().is_some_and(|tls| tls.ca_file.is_none()) {
            return Err("no CA is known to verify the home with; set `ca-file`".into());
        }
        tls.as_ref().map(tls_files::load).transpose().map_err(with_own_names)?;
        let (database, server_name) = (template.url.database, template.server_name.clone());
        Ok(Target { login, database, tls, server_name, timeout: template.timeout.max(OPEN_TIMEOUT_MIN) })
    }

    /// Asks one node which primaries there are.
    pub(super) async fn discover(&self, address: &Address) -> Result<Layout, String> {
        self.within(address, async {
            let (mut connection, hello) = self.open(address, 0).await?;
            if field(&hello, "mode") == Some("cluster") {
                let slots = connection.call(&[b"CLUSTER", b"SLOTS"]).await?;
                let layout = Layout::from_cluster_slots(&slots, address).ok_or_else(unexpected)?;
                return if layout.ranges.is_empty() { Err("it knows of no assigned slots".into()) } else { Ok(layout) };
            }
            match field(&hello, "role") {
                Some("master") => Ok(Layout::single(address)),
                _ => Err("it is not a primary, so its lag has no bound; name the primary in `url` or `seeds`".into()),
            }
        })
        .await
    }

    /// Opens a connection that gets invalidations. Also returns the reply to its first `Product::sync`.
    pub(super) async fn open_tracked(
        &self,
        address: &Address,
        bytes_max: usize,
    ) -> Result<(Connection, Product, Value), String> {
        self.within(address, async {
            let (mut connection, hello) = self.open(address, bytes_max).await?;
            if self.database != 0 {
                connection.call(&[b"SELECT", self.database.to_string().as_bytes()]).await?;
            }
            connection.call(&[b"CLIENT", b"TRACKING", b"ON"]).await?;
            match connection.call(Product::Pinion.sync()).await {
                Ok(classes) => Ok((connection, Product::Pinion, classes)),
                Err(why) if why.starts_with("ERR unknown command") && field(&hello, "mode") == Some("cluster") => {
                    Err("Redis Cluster cannot bound an edge's staleness; use a Pinion cluster, or one Redis".into())
                }
                Err(why) if why.starts_with("ERR unknown command") => {
                    let reply = connection.exchange(&client::request(swaps::REQUEST)).await?;
                    check(&reply).err().filter(|why| is_temporary(why)).map_or(Ok(()), Err)?;
                    Ok((Connection { calls: Calls::parse(&reply), ..connection }, Product::Redis, hello))
                }
                Err(why) if why.starts_with("ERR") => Err("this version of Pinion has no edges; upgrade it".into()),
                Err(why) => Err(why),
            }
        })
        .await
    }

    async fn within<T>(&self, address: &Address, work: impl Future<Output = Result<T, String>>) -> Result<T, String> {
        let late = |_| Err(format!("no answer within {} ms", self.timeout.as_millis()));
        tokio::time::timeout(self.timeout, work).await.unwrap_or_else(late).map_err(|why| format!("{address}: {why}"))
    }

    /// Returns the reply to HELLO too.
    async fn open(&self, address: &Address, bytes_max: usize) -> Result<(Connection, Value), String> {
        let plain = TcpStream::connect((address.host.as_str(), address.port)).await.map_err(|it| it.to_string())?;
        plain.set_nodelay(true).map_err(|error| error.to_string())?;
        let socket: Box<dyn Socket> = match &self.tls {
            Some(options) => {
                let name = self.server_name.as_ref().unwrap_or(&address.host).clone();
                let name = ServerName::try_from(name).map_err(|_| "its name is not valid in TLS; set `server-name`")?;
                let connector = TlsConnector::from(Arc::new(tls_files::load_or_keep(options).map_err(with_own_names)?));
                Box::new(connector.connect(name, plain).await.map_err(|error| describe(&error))?)
            }
            None => Box::new(plain),
        };
        let ((socket, writer), (buffer, scanner)) = (tokio::io::split(socket), Default::default());
        let reader = Reader { socket, buffer, scanner, bytes_max, skipped_bytes: 0 };
        let mut connection = Connection { reader, writer, calls: None };
        let hello = match &self.login {
            Some([user, password]) => connection.call(&[b"HELLO", b"3", b"AUTH", user, password]).await,
            None => connection.call(&[b"HELLO", b"3"]).await,
        };
        let hello = hello.map_err(|why| match why.split(' ').next() {
            Some("NOAUTH") => "it needs a password; put it into `url` or `password-file`".to_owned(),
            // The reply to an unknown command quotes its arguments.
            _ if why.starts_with("ERR unknown command") => "it has no RESP3; an edge needs Redis 6 or later".to_owned(),
            _ => why,
        })?;
        Ok((connection, hello))
    }
}

fn with_own_names(message: String) -> String {
    let names = [("sslrootcert", "ca-file"), ("sslcert", "cert-file"), ("sslkey", "key-file")];
    names.iter().fold(message, |text, (theirs, ours)| text.replace(theirs, ours))
}

fn describe(error: &std::io::Error) -> String {
    let hint = "check the port, `ca-file`, `cert-file` and `server-name`";
    tls::Failure::inside(error).map_or_else(
        || error.to_string(),
        |failure| format!("TLS failed: {}; {hint}", failure.to_string().replace("tls-ca-cert-file", "`ca-file`")),
    )
}

impl Connection {
    /// Sends a command and waits for its reply. Push messages are dropped, so nothing must have been cached yet.
    async fn call(&mut self, args: &[&[u8]]) -> Result<Value, String> {
        let reply = self.exchange(&client::request(args)).await?;
        check(&reply).map(|()| reply)
    }

    /// Reads a key, and returns the error if the user may not.
    pub async fn try_read(&mut self, product: Product, key: &[u8]) -> Result<Option<String>, String> {
        let mut request = Vec::new();
        product.encode_read(key, 0, &mut request);
        let reply = tokio::time::timeout(OPEN_TIMEOUT_MIN, self.exchange(&request)).await;
        Ok(check(&reply.map_err(|_| "a read got no answer")??).err().filter(|why| why.starts_with("NOPERM")))
    }

    async fn exchange(&mut self, request: &[u8]) -> Result<Value, String> {
        send(&mut self.writer, request).await?;
        loop {
            match self.reader.take()? {
                None => self.reader.fill().await?,
                Some(Value::Push(_)) => {}
                Some(reply) => return Ok(reply),
            }
        }
    }
}

pub(super) async fn send(writer: &mut WriteHalf<Box<dyn Socket>>, bytes: &[u8]) -> Result<(), String> {
    writer.write_all(bytes).await.map_err(|error| error.to_string())?;
    writer.flush().await.map_err(|error| error.to_string())
}

impl Reader {
    /// Waits for more input.
    pub async fn fill(&mut self) -> Result<(), String> {
        if self.buffer.len() > self.bytes_max.saturating_add(SLACK_BYTES) {
            return Err("a reply is too long".to_owned());
        }
        self.buffer.reserve(READ_BYTES);
        match self.socket.read_buf(&mut self.buffer).await.map_err(|error| describe(&error))? {
            0 => Err("it has closed the connection".to_owned()),
            _ => Ok(()),
        }
    }

    /// The next message that has arrived in full.
    pub fn take(&mut self) -> Result<Option<Value>, String> {
        if self.skipped_bytes == 0 {
            self.skipped_bytes = self.overlong_bytes().unwrap_or(0);
        }
        if self.skipped_bytes > 0 {
            let count = self.skipped_bytes.min(self.buffer.len());
            self.buffer.advance(count);
            (self.skipped_bytes, self.scanner) = (self.skipped_bytes - count, Scanner::default());
            let error = || Value::Error(format!("ERR the value is larger than {} bytes", self.bytes_max).into());
            return Ok((self.skipped_bytes == 0).then(error));
        }
        let Some(len) = self.scanner.scan(&self.buffer).map_err(|_| unexpected())? else { return Ok(None) };
        let (value, _) = parse_reply(&self.buffer[..len]).ok().flatten().ok_or_else(unexpected)?;
        self.buffer.advance(len);
        if len > RETAINED_BYTES_MAX {
            self.buffer = self.buffer[..].into();
        }
        Ok(Some(value))
    }

    /// The size of the next reply, if it is a string that is too long.
    fn overlong_bytes(&self) -> Option<usize> {
        let rest = self.buffer.strip_prefix(b"$")?;
        let digits = &rest[..rest.iter().take(20).position(|byte| *byte == b'\r')?];
        let len: usize = str::from_utf8(digits).ok()?.parse().ok()?;
        (len > self.bytes_max).then(|| len.saturating_add(digits.len() + "$\r\n\r\n".len()))
    }
}
