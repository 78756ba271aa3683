//! A connection to PostgreSQL. Statements are queued, and then run as one transaction in one round trip.
//!
//! Invariants
//! - Input is read while output is written, so a long pipeline cannot deadlock.
//! - Dropping a session closes its socket, also when the server hangs.
//! - A session whose `run` was cancelled or has lost the connection runs nothing more.

use super::{Cause, Column, Failure, Message, Reader, Row, Type, within};
use bytes::{Buf, BytesMut};
use futures_util::FutureExt;
use postgres_protocol::IsNull;
use postgres_protocol::message::frontend;
use std::collections::HashMap;
use std::future::poll_fn;
use std::pin::{Pin, pin};
use std::task::{Context, Poll, ready};
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite};

/// How long a statement of our own may take before its connection counts as dead.
pub(crate) const CONTROL_TIMEOUT: Duration = Duration::from_secs(10);
/// The server cancels such a statement earlier, so that no abandoned session keeps waiting.
const CONTROL_SETTINGS: [(&str, &str); 3] =
    [("statement_timeout", "8s"), ("jit", "off"), ("synchronous_commit", "local")];
const HEADER_BYTES: usize = 5;
const MESSAGE_BYTES_MAX: usize = 16 << 20;
/// How much of a message over the limit is kept: enough for the ids of a row.
const TRUNCATED_BYTES: usize = 64 << 10;
const READ_BYTES: usize = 16 << 10;
/// An empty buffer with a larger capacity is freed.
const KEPT_BYTES_MAX: usize = 256 << 10;

pub(super) trait Socket: AsyncRead + AsyncWrite + Unpin + Send + Sync {}
impl<T: AsyncRead + AsyncWrite + Unpin + Send + Sync> Socket for T {}

pub(crate) struct Session {
    socket: Box<dyn Socket>,
    input: BytesMut,
    /// Messages that are sent while `next` waits.
    pub output: BytesMut,
    /// The rest of a truncated message.
    skip_bytes: usize,
    /// Longer messages are truncated.
    pub message_bytes_max: usize,
    is_running: bool,
    /// How many statements the last `run` has completed.
    pub completed_count: usize,
    /// The index of its host in the connection string.
    pub host_index: usize,
    /// The process ID that the server has announced. A pooler makes one up.
    pub process_id: u32,
    /// The settings of the connection string.
    pub(super) settings: Vec<(&'static str, String)>,
    pub(super) types: HashMap<u32, Type>,
}

/// A result of a queued statement.
pub(crate) enum Event {
    Parameters(Vec<u32>),
    Columns(Vec<Column>),
    Row(Row),
    /// The statement has ended. Has its number of rows, if it reports one.
    Done(Option<u64>),
}

impl Session {
    pub(super) fn new(socket: Box<dyn Socket>) -> Session {
        Session {
            socket,
            input: BytesMut::new(),
            output: BytesMut::new(),
            skip_bytes: 0,
            message_bytes_max: MESSAGE_BYTES_MAX,
            is_running: false,
            completed_count: 0,
            host_index: 0,
            process_id: 0,
            settings: Vec::new(),
            types: HashMap::new(),
        }
    }

    /// Runs one statement of our own, and returns its rows.
    pub async fn query(&mut self, sql: &str, parameters: &[&[u8]]) -> Result<Vec<Row>, Failure> {
        self.queue_settings(&CONTROL_SETTINGS, "NULL")?;
        self.queue(sql, parameters)?;
        Ok(within(CONTROL_TIMEOUT, self.run_for_rows()).await?.pop().unwrap_or_default())
    }

    /// Runs one statement of our own that returns one row.
    pub async fn row(&mut self, sql: &str, parameters: &[&[u8]]) -> Result<Row, Failure> {
        self.query(sql, parameters).await?.pop().ok_or_else(Failure::malformed)
    }

    /// Runs a command in the simple protocol, the only one that a replication connection has.
    pub async fn command(&mut self, sql: &str) -> Result<Option<Row>, Failure> {
        frontend::query(sql, &mut self.output)?;
        let mut last = None;
        let keep = |_, event| {
            if let Event::Row(row) = event {
                last = Some(row);
            }
        };
        within(CONTROL_TIMEOUT, self.receive_results(keep)).await?;
        Ok(last)
    }

    /// Queues a statement that selects `columns`, and changes settings until the end of the transaction.
    pub fn queue_settings(&mut self, settings: &[(&str, &str)], columns: &str) -> Result<(), Failure> {
        let own = self.settings.clone();
        let (mut sql, mut values) = (format!("SELECT {columns}"), Vec::new());
        for (name, value) in settings.iter().copied().chain(own.iter().map(|(name, value)| (*name, &value[..]))) {
            values.push(value.as_bytes());
            sql += &format!(", pg_catalog.set_config('{name}', ${}, true)", values.len());
        }
        self.queue(&sql, &values)
    }

    /// Queues a statement whose parameters and results are text.
    pub fn queue(&mut self, sql: &str, parameters: &[&[u8]]) -> Result<(), Failure> {
        self.queue_parse(sql, &[])?;
        self.queue_bind(parameters, &[], &[])?;
        self.queue_execute()
    }

    /// Replaces the unnamed statement. PostgreSQL infers the types of parameters beyond `types`.
    pub fn queue_parse(&mut self, sql: &str, types: &[u32]) -> Result<(), Failure> {
        Ok(frontend::parse("", sql, types.iter().copied(), &mut self.output)?)
    }

    /// The two lists tell which parameters and columns are binary. An empty one means that all are text.
    pub fn queue_bind(&mut self, parameters: &[&[u8]], binary: &[bool], columns: &[bool]) -> Result<(), Failure> {
        let formats = |list: &[bool]| Vec::from_iter(list.iter().copied().map(i16::from));
        let put = |value: &&[u8], output: &mut BytesMut| {
            output.extend_from_slice(value);
            Ok(IsNull::No)
        };
        frontend::bind("", "", formats(binary), parameters, put, formats(columns), &mut self.output)
            .map_err(|_| Failure::lost("a parameter is too large for PostgreSQL"))
    }

    /// Binds NULL to every parameter.
    pub fn queue_bind_nulls(&mut self, count: usize) -> Result<(), Failure> {
        frontend::bind("", "", [], 0..count, |_, _| Ok(IsNull::Yes), [], &mut self.output)
            .map_err(|_| Failure::malformed())
    }

    /// Asks for the parameters and columns of the statement that was parsed last.
    pub fn queue_describe(&mut self) -> Result<(), Failure> {
        Ok(frontend::describe(b'S', "", &mut self.output)?)
    }

    pub fn queue_execute(&mut self) -> Result<(), Failure> {
        Ok(frontend::execute("", 0, &mut self.output)?)
    }

    /// Runs the queued statements, and passes each result to `each` with the index of its statement. After an error the
    /// transaction is rolled back. Otherwise it is committed, unless it has run BEGIN.
    pub async fn run(&mut self, each: impl FnMut(usize, Event)) -> Result<(), Failure> {
        frontend::sync(&mut self.output);
        self.receive_results(each).await
    }

    /// Like `run`, and returns the rows of each statement.
    pub async fn run_for_rows(&mut self) -> Result<Vec<Vec<Row>>, Failure> {
        let (mut results, mut rows) = (Vec::new(), Vec::new());
        self.run(|_, event| match event {
            Event::Row(row) => rows.push(row),
            Event::Done(_) => results.push(std::mem::take(&mut rows)),
            Event::Parameters(_) | Event::Columns(_) => {}
        })
        .await?;
        Ok(results)
    }

    async fn receive_results(&mut self, mut each: impl FnMut(usize, Event)) -> Result<(), Failure> {
        if std::mem::replace(&mut self.is_running, true) {
            return Err(Failure::lost("the connection was given up"));
        }
        self.completed_count = 0;
        let mut error = None;
        loop {
            // A pooler may report an error as if the session went on, and then close it.
            let message = self.next().await;
            let message = message.map_err(|lost| Failure { cause: Cause::Lost, ..error.clone().unwrap_or(lost) })?;
            let index = self.completed_count;
            match message.tag {
                b'E' => match Failure::reported(&message.body) {
                    failure if failure.cause == Cause::Lost => return Err(failure),
                    failure => _ = error.get_or_insert(failure),
                },
                b'Z' if error.is_some() && message.body[..] == *b"E" => frontend::query("ROLLBACK", &mut self.output)?,
                b'Z' => break,
                _ if error.is_some() => {}
                b't' => {
                    let oids = message.body.get(2..).unwrap_or_default().as_chunks().0;
                    each(index, Event::Parameters(oids.iter().copied().map(u32::from_be_bytes).collect()));
                }
                b'T' => each(index, Event::Columns(Column::list(&message.body).ok_or_else(Failure::malformed)?)),
                b'D' => each(index, Event::Row(Row(message))),
                b'C' | b'I' => {
                    let tag = String::from_utf8_lossy(Reader(&message.body).name().unwrap_or_default());
                    each(index, Event::Done(tag.rsplit(' ').next().and_then(|count| count.parse().ok())));
                    self.completed_count += 1;
                }
                _ => {}
            }
        }
        self.is_running = false;
        error.map_or(Ok(()), Err)
    }

    /// True if an idle session cannot be used any more.
    pub fn is_closed(&mut self) -> bool {
        self.is_running || self.next().now_or_never().is_some()
    }

    /// Sends the output, and waits for a message other than a notice or a changed parameter. Safe to cancel.
    pub async fn next(&mut self) -> Result<Message, Failure> {
        poll_fn(|context| self.poll_next(context)).await
    }

    fn poll_next(&mut self, context: &mut Context<'_>) -> Poll<Result<Message, Failure>> {
        // A server that has closed the connection may have said why, so a failed write does not stop the reading.
        let written = self.poll_write(context);
        loop {
            while let Some(message) = self.take_message()? {
                if !matches!(message.tag, b'N' | b'S') {
                    return Poll::Ready(Ok(message));
                }
            }
            self.input.reserve(READ_BYTES);
            match pin!(self.socket.read_buf(&mut self.input)).poll(context)? {
                Poll::Ready(0) => return Poll::Ready(Err(Failure::lost("the database closed the connection"))),
                Poll::Ready(_) => {}
                Poll::Pending => {
                    ready!(written)?;
                    return Poll::Pending;
                }
            }
        }
    }

    fn poll_write(&mut self, context: &mut Context<'_>) -> Poll<std::io::Result<()>> {
        let is_large = self.output.len() > KEPT_BYTES_MAX;
        while !self.output.is_empty() {
            match ready!(Pin::new(&mut self.socket).poll_write(context, &self.output))? {
                0 => return Poll::Ready(Err(std::io::ErrorKind::WriteZero.into())),
                count => self.output.advance(count),
            }
            if self.output.is_empty() && (is_large || self.output.try_reclaim(KEPT_BYTES_MAX)) {
                self.output = BytesMut::new();
            }
        }
        Pin::new(&mut self.socket).poll_flush(context)
    }

    fn take_message(&mut self) -> Result<Option<Message>, Failure> {
        let skipped = self.skip_bytes.min(self.input.len());
        self.input.advance(skipped);
        self.skip_bytes -= skipped;
        let Some(&[tag, a, b, c, d]) = self.input.first_chunk::<HEADER_BYTES>() else { return Ok(None) };
        let length = (u32::from_be_bytes([a, b, c, d]) as usize).checked_sub(4).ok_or_else(Failure::malformed)?;
        let is_truncated = length > self.message_bytes_max.max(TRUNCATED_BYTES);
        let kept = if is_truncated { TRUNCATED_BYTES } else { length };
        if self.input.len() < HEADER_BYTES + kept {
            self.input.reserve(HEADER_BYTES + kept + READ_BYTES - self.input.len());
            return Ok(None);
        }
        self.input.advance(HEADER_BYTES);
        self.skip_bytes = length - kept;
        let body = self.input.split_to(kept).freeze();
        if kept > KEPT_BYTES_MAX {
            self.input = BytesMut::from(&self.input[..]);
        }
        Ok(Some(Message { tag, body, is_truncated }))
    }
}

impl Drop for Session {
    fn drop(&mut self) {
        if self.output.is_empty() {
            frontend::terminate(&mut self.output);
            let _ = poll_fn(|context| self.poll_write(context)).now_or_never();
        }
    }
}
