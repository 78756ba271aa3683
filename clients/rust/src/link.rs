//! The connection to one primary, which carries the requests of all tasks, the invalidations and PINION SYNC.
//!
//! Invariants
//! - Messages are handled in the order received, so a proof is extended only after the invalidations before it.
//! - A proof counts from before its request was sent.
//! - A link is never reconnected. Its values end with it, because the server forgets what it has read.

use std::collections::VecDeque;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use client::{Address, Value};
use tokio::io::{AsyncWrite, AsyncWriteExt};
use tokio::sync::{mpsc, oneshot};
use tokio::task::AbortHandle;

use crate::Error;
use crate::builder::Options;
use crate::connection::{Connection, Reader};
use crate::proof::{Proof, nanos, now_ns};
use crate::store::Store;

const SYNC: [&[u8]; 3] = [b"PINION", b"SYNC", b"WITHCLASSES"];
/// Requests that wait for the socket.
const QUEUED_MAX: usize = 1024;
/// No more requests are added to a write of this size.
const WRITE_BYTES: usize = 64 * 1024;
/// A link that is unused for this long, or for `max_staleness`, stops sending PINION SYNC.
const IDLE_NS: u64 = 1_000_000_000;

/// Dropping it closes the connection.
pub struct Link {
    pub proof: Arc<Proof>,
    requests: mpsc::Sender<Request>,
    task: AbortHandle,
}

/// Commands that are sent together.
struct Request {
    bytes: Vec<u8>,
    reply_count: usize,
    replies: oneshot::Sender<Vec<Value>>,
}

enum Awaited {
    Replies { count: usize, received: Vec<Value>, to: oneshot::Sender<Vec<Value>> },
    Sync { sent_ns: u64 },
}

/// The state of a link's task.
struct Session {
    store: Arc<Store>,
    proof: Arc<Proof>,
    staleness_ns: u64,
    /// The time that the last PINION SYNC took.
    round_trip_ns: AtomicU64,
    awaited: Mutex<VecDeque<Awaited>>,
}

impl Link {
    pub async fn open(address: &Address, options: &Options, store: &Arc<Store>) -> Result<Link, Error> {
        let mut connection = Connection::open(address, options).await?;
        if options.database != 0 {
            connection.call(&[b"SELECT", options.database.to_string().as_bytes()]).await?;
        }
        connection.call(&[b"CLIENT", b"TRACKING", b"ON"]).await?;
        let sent_ns = now_ns();
        let classes = connection.call(&SYNC).await.map_err(|error| match error.has_code("ERR") {
            true => Error::Config(format!("{address} does not know PINION SYNC; this client needs a current Pinion")),
            false => error,
        })?;
        let (round_trip_ns, awaited, staleness_ns) = (0.into(), Mutex::default(), nanos(options.max_staleness));
        let (proof, (requests, queue)) = (Arc::new(Proof::new(staleness_ns)), mpsc::channel(QUEUED_MAX));
        let session = Session { store: store.clone(), proof: proof.clone(), staleness_ns, round_trip_ns, awaited };
        session.confirm(sent_ns, &classes)?;
        let task = tokio::spawn(async move {
            tokio::select! {
                _ = session.receive(connection.reader) => {}
                _ = session.send(connection.writer, queue) => {}
            }
        });
        Ok(Link { proof, requests, task: task.abort_handle() })
    }

    /// Queues encoded commands. `None` if the link is closed, and they were not sent.
    pub async fn send(&self, bytes: Vec<u8>, reply_count: usize) -> Option<oneshot::Receiver<Vec<Value>>> {
        let (replies, receiver) = oneshot::channel();
        self.requests.send(Request { bytes, reply_count, replies }).await.ok().map(|()| receiver)
    }

    pub fn is_closed(&self) -> bool {
        self.requests.is_closed()
    }

    pub fn close(&self) {
        self.task.abort();
    }
}

impl Drop for Link {
    fn drop(&mut self) {
        self.close();
    }
}

impl Session {
    async fn send(&self, mut writer: impl AsyncWrite + Unpin, mut queue: mpsc::Receiver<Request>) -> Result<(), Error> {
        let (mut used_ns, mut asked_ns, mut is_idle) = (now_ns(), 0_u64, false);
        loop {
            let sync_at_ns = asked_ns.saturating_add(self.sync_interval_ns());
            let pause = Duration::from_nanos(sync_at_ns.saturating_sub(now_ns()));
            let mut next = tokio::select! {
                request = queue.recv() => Some(request.ok_or_else(crate::connection::closed)?),
                () = tokio::time::sleep(pause), if !is_idle => None,
            };
            let (now_ns, mut out) = (now_ns(), Vec::new());
            if self.proof.take_use() || next.is_some() {
                used_ns = now_ns;
            }
            is_idle = now_ns - used_ns > IDLE_NS.max(self.staleness_ns);
            // It goes first, so that a read after a pause leaves a valid proof, and is not answered by a replica.
            if now_ns >= sync_at_ns && !is_idle {
                asked_ns = now_ns;
                self.awaited().push_back(Awaited::Sync { sent_ns: now_ns });
                client::encode(SYNC, &mut out);
            }
            while let Some(Request { bytes, reply_count: count, replies: to }) = next {
                // Its caller has given up, and may have repeated it elsewhere.
                if !to.is_closed() {
                    self.awaited().push_back(Awaited::Replies { count, received: Vec::with_capacity(count), to });
                    out.extend_from_slice(&bytes);
                }
                next = (out.len() < WRITE_BYTES).then(|| queue.try_recv().ok()).flatten();
            }
            writer.write_all(&out).await?;
            writer.flush().await?;
        }
    }

    fn sync_interval_ns(&self) -> u64 {
        let round_trip_ns = self.round_trip_ns.load(Ordering::Relaxed);
        client::sync_interval_ns(self.proof.tightest_ns(), round_trip_ns)
    }

    async fn receive(&self, mut reader: Reader) -> Result<(), Error> {
        loop {
            match reader.next().await? {
                Value::Push(message) => self.on_push(&message),
                reply => self.on_reply(reply)?,
            }
        }
    }

    fn on_push(&self, message: &[Value]) {
        match message {
            [kind, Value::Array(keys)] if kind.as_str() == Some("invalidate") => {
                keys.iter().filter_map(Value::as_bytes).for_each(|key| self.store.invalidate(key));
            }
            _ => self.proof.invalidate_all(),
        }
    }

    fn on_reply(&self, reply: Value) -> Result<(), Error> {
        let mut awaited = self.awaited();
        match awaited.pop_front().ok_or_else(Error::unexpected_reply)? {
            Awaited::Replies { count, mut received, to } => {
                received.push(reply);
                if received.len() < count {
                    awaited.push_front(Awaited::Replies { count, received, to });
                } else {
                    let _ = to.send(received);
                }
            }
            Awaited::Sync { sent_ns } => match Error::check(reply) {
                Ok(classes) => self.confirm(sent_ns, &classes)?,
                Err(error) if error.is_temporary_refusal() && !error.has_code("READONLY") => {}
                // A server that has become a replica would answer reads with values of any age.
                Err(error) => return Err(error),
            },
        }
        Ok(())
    }

    fn confirm(&self, sent_ns: u64, reply: &Value) -> Result<(), Error> {
        self.round_trip_ns.store(now_ns() - sent_ns, Ordering::Relaxed);
        self.proof.set_classes(client::parse_classes(reply).ok_or_else(Error::unexpected_reply)?);
        self.store.extend(&self.proof, sent_ns);
        Ok(())
    }

    fn awaited(&self) -> MutexGuard<'_, VecDeque<Awaited>> {
        self.awaited.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Drop for Session {
    fn drop(&mut self) {
        self.proof.invalidate_all();
    }
}
