//! The connection to one primary of the home, which carries reads, writes, invalidations and proofs.
//!
//! Invariants
//! - At most `pool` keys are in flight, so an emptied edge cannot flood its home.
//! - A silent connection is kept for `SILENCE_MAX`, because a new one has to read everything again.

use super::commands::{Product, check, is_temporary, unexpected};
use super::connection::{Connection, Reader, Socket, send};
use super::router::Health;
use super::swaps::{self, Calls};
use super::{Home, HomeEvent, boot_ns};
use crate::queries::PendingWrite;
use client::{Address, Backoff, Value};
use std::collections::VecDeque;
use std::convert::Infallible;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;
use tokio::io::WriteHalf;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc, oneshot};
use tokio::task::AbortHandle;
use tokio::time::{Instant, sleep, timeout};

const SILENCE_MAX: Duration = Duration::from_secs(10);
const RECONNECT_DELAYS: Backoff = Backoff::new(Duration::from_millis(50), Duration::from_secs(1)).starting_at_zero();
/// No more calls are added to a write of this size.
const WRITE_BYTES: usize = 64 * 1024;
/// The most keys that the sink takes at once.
const CHANGED_KEYS_MAX: usize = 1024;

/// Dropping it closes the connection.
pub(super) struct Link {
    pub number: u16,
    pub address: Address,
    pub caller: Caller,
    task: AbortHandle,
}

/// Sends calls to a link.
#[derive(Clone)]
pub(super) struct Caller {
    calls: mpsc::UnboundedSender<Call>,
    window: Arc<Semaphore>,
}

/// The replies to a call's write, if that was sent, and to its read.
pub(super) struct Replies {
    pub write: Option<Value>,
    pub read: Vec<Value>,
    /// In Unix time.
    pub sent_ms: u64,
}

struct Call {
    key: Arc<[u8]>,
    write: Option<Arc<PendingWrite>>,
    to: oneshot::Sender<Replies>,
    _permit: OwnedSemaphorePermit,
}

enum Awaited {
    Call {
        call: Call,
        lacks_write: bool,
        read_count: usize,
        replies: Replies,
    },
    /// The first half of a proof from Redis.
    Swaps(Sent),
    /// With the result of the first half.
    Sync(Sent, Result<(), String>),
}

/// When a request was sent.
#[derive(Clone, Copy)]
struct Sent {
    boot_ns: u64,
    unix_ms: u64,
}

/// What has arrived, in order.
enum Step {
    /// Completes when the cores have applied some invalidations.
    Changed(oneshot::Receiver<()>),
    Synced(Sent),
}

/// What stays the same for all connections of a link.
struct Peer {
    home: Arc<Home>,
    health: Arc<Health>,
    number: u16,
    address: Address,
}

/// The state of one connection.
struct Session<'p> {
    peer: &'p Peer,
    product: Product,
    awaited: Mutex<VecDeque<Awaited>>,
    /// As of the last proof, if proofs look for SWAPDB.
    calls: Option<Mutex<Calls>>,
    /// The lowest bound among the template and the classes of its keys.
    bound_ms: AtomicU64,
    round_trip_ns: AtomicU64,
}

impl Link {
    /// Connects, and reconnects, until it is dropped.
    pub fn start(home: &Arc<Home>, health: &Arc<Health>, number: u16, address: Address) -> Link {
        let (calls, queue) = mpsc::unbounded_channel();
        let caller = Caller { calls, window: Arc::new(Semaphore::new(home.template.connections_max)) };
        let peer = Peer { home: home.clone(), health: health.clone(), number, address: address.clone() };
        Link { number, address, caller, task: tokio::spawn(peer.run(queue)).abort_handle() }
    }
}

impl Drop for Link {
    fn drop(&mut self) {
        self.task.abort();
    }
}

impl Caller {
    /// Writes a key unless the write has a result, and reads it. `None` if the connection has ended.
    pub async fn call(&self, key: Arc<[u8]>, write: Option<Arc<PendingWrite>>) -> Option<Replies> {
        let (_permit, (to, replies)) = (self.window.clone().acquire_owned().await.ok()?, oneshot::channel());
        self.calls.send(Call { key, write, to, _permit }).ok()?;
        replies.await.ok()
    }
}

impl Peer {
    async fn run(self, mut queue: mpsc::UnboundedReceiver<Call>) {
        let (mut delays, mut has_read) = (RECONNECT_DELAYS, false);
        loop {
            let began = Instant::now();
            let Err(why) = self.serve(&mut queue, &mut has_read).await;
            self.health.note_down(self.number, &why);
            // Their callers look for another primary.
            while queue.try_recv().is_ok() {}
            if began.elapsed() > SILENCE_MAX {
                delays.reset();
            }
            // Edges that have lost their home together do not return together.
            sleep(delays.next_delay().mul_f64(0.5 + (environment::random() % 1024) as f64 / 1024.0)).await;
        }
    }

    async fn serve(
        &self,
        queue: &mut mpsc::UnboundedReceiver<Call>,
        has_read: &mut bool,
    ) -> Result<Infallible, String> {
        let (home, address) = (&self.home, &self.address);
        let (Connection { reader, writer, calls }, product, reply) =
            home.target.open_tracked(address, home.value_bytes_max).await?;
        if product == Product::Redis && calls.is_none() {
            tracing::warn!(origin = home.template.name, "{}", swaps::UNSEEN);
        }
        let (awaited, bound_ms, round_trip_ns) = Default::default();
        let session = Session { peer: self, product, awaited, calls: calls.map(Mutex::new), bound_ms, round_trip_ns };
        session.note_classes(&reply).map_err(|why| format!("{address}: {why}"))?;
        self.reset(std::mem::replace(has_read, true));
        let (steps, arrived) = mpsc::unbounded_channel();
        let ended = tokio::select! {
            ended = session.send(writer, queue) => ended,
            ended = session.receive(reader, steps) => ended,
            ended = self.confirm(arrived) => ended,
        };
        ended.map_err(|why| format!("{address}: {why}"))
    }

    fn reset(&self, is_gap: bool) {
        self.home.context().count(|stats| stats.gaps += u64::from(is_gap));
        self.home.sink.home(HomeEvent::Reset(self.number));
    }

    /// Reports each proof once the invalidations before it are applied.
    async fn confirm(&self, mut steps: mpsc::UnboundedReceiver<Step>) -> Result<Infallible, String> {
        loop {
            match steps.recv().await.ok_or_else(unexpected)? {
                Step::Changed(applied) => applied.await.unwrap_or_else(|_| self.reset(true)),
                Step::Synced(sent) => {
                    self.home.sink.home(HomeEvent::Confirmed(self.number, sent.boot_ns));
                    self.health.note_confirmed(self.number, sent.unix_ms);
                }
            }
        }
    }
}

impl Session<'_> {
    async fn send(
        &self,
        mut writer: WriteHalf<Box<dyn Socket>>,
        queue: &mut mpsc::UnboundedReceiver<Call>,
    ) -> Result<Infallible, String> {
        let mut asked_ns = 0;
        loop {
            // A reply is always due within half of `timeout-ms`, so silence means a fault.
            let interval_ns =
                client::sync_interval_ns(self.bound_ms.load(Relaxed) * 1_000_000, self.round_trip_ns.load(Relaxed));
            let due_ns = asked_ns + interval_ns.min((self.reply_timeout() / 2).as_nanos() as u64);
            let mut next = tokio::select! {
                Some(call) = queue.recv() => Some(call),
                () = sleep(Duration::from_nanos(due_ns.saturating_sub(boot_ns()))) => None,
            };
            let (sent, mut out) = (Sent { boot_ns: boot_ns(), unix_ms: crate::unix_ms() }, Vec::new());
            if sent.boot_ns >= due_ns {
                asked_ns = sent.boot_ns;
                if self.calls.is_some() {
                    self.awaited().push_back(Awaited::Swaps(sent));
                    client::encode(swaps::REQUEST, &mut out);
                } else {
                    self.awaited().push_back(Awaited::Sync(sent, Ok(())));
                }
                client::encode(self.product.sync(), &mut out);
            }
            while let Some(call) = next {
                // Its caller may have given up, and have sent a later write.
                if !call.to.is_closed() {
                    self.encode(call, sent, &mut out);
                }
                next = (out.len() < WRITE_BYTES).then(|| queue.try_recv().ok()).flatten();
            }
            send(&mut writer, &out).await?;
        }
    }

    fn encode(&self, call: Call, sent: Sent, out: &mut Vec<u8>) {
        let mut lacks_write = false;
        if let Some(write) = call.write.as_ref().filter(|write| write.result.get().is_none()) {
            match self.product.encode_write(&call.key, write, out) {
                Ok(()) => lacks_write = true,
                Err(why) => _ = write.result.set(Err(why)),
            }
            write.is_sent.store(lacks_write, Relaxed);
        }
        let read_count = self.product.encode_read(&call.key, self.peer.home.value_bytes_max, out);
        let replies = Replies { write: None, read: Vec::new(), sent_ms: sent.unix_ms };
        self.awaited().push_back(Awaited::Call { call, lacks_write, read_count, replies });
    }

    async fn receive(&self, mut reader: Reader, steps: mpsc::UnboundedSender<Step>) -> Result<Infallible, String> {
        let mut changed = Vec::new();
        loop {
            let message = reader.take()?;
            if !matches!(message, Some(Value::Push(_))) || changed.len() >= CHANGED_KEYS_MAX {
                self.report_changed(&mut changed, &steps);
            }
            match message {
                None => self.fill(&mut reader).await?,
                Some(Value::Push(message)) => match &message[..] {
                    [_, Value::Array(keys)] => changed.extend(keys.iter().filter_map(Value::as_bytes).map(Vec::from)),
                    _ => self.peer.reset(true),
                },
                Some(reply) => _ = self.on_reply(reply)?.map(|sent| steps.send(Step::Synced(sent))),
            }
        }
    }

    async fn fill(&self, reader: &mut Reader) -> Result<(), String> {
        let (began, limit) = (Instant::now(), self.reply_timeout());
        loop {
            if let Ok(filled) = timeout(limit, reader.fill()).await {
                return filled;
            }
            let why = format!("no answer for {} ms", began.elapsed().as_millis());
            if began.elapsed() >= SILENCE_MAX {
                return Err(why);
            }
            self.peer.health.note_down(self.peer.number, &format!("{}: {why}", self.peer.address));
        }
    }

    fn report_changed(&self, keys: &mut Vec<Vec<u8>>, steps: &mpsc::UnboundedSender<Step>) {
        while !keys.is_empty() {
            let (some, (done, applied)) =
                (keys.split_off(keys.len().saturating_sub(CHANGED_KEYS_MAX)), oneshot::channel());
            self.peer.home.context().count(|stats| stats.changes += some.len() as u64);
            self.peer.home.sink.changed(some, Box::new(move || _ = done.send(())));
            let _ = steps.send(Step::Changed(applied));
        }
    }

    /// Returns when the request was sent, if the reply is a proof.
    fn on_reply(&self, reply: Value) -> Result<Option<Sent>, String> {
        let mut awaited = self.awaited();
        match awaited.pop_front().ok_or_else(unexpected)? {
            Awaited::Call { call, lacks_write, read_count, mut replies } => {
                match lacks_write {
                    true => replies.write = Some(reply),
                    false => replies.read.push(reply),
                }
                match replies.read.len() < read_count {
                    true => awaited.push_front(Awaited::Call { call, lacks_write: false, read_count, replies }),
                    false => _ = call.to.send(replies),
                }
                Ok(None)
            }
            Awaited::Swaps(sent) => {
                awaited.push_front(Awaited::Sync(sent, self.note_swaps(&reply)));
                Ok(None)
            }
            Awaited::Sync(sent, first) => match first.and(check(&reply)) {
                Ok(()) => {
                    self.round_trip_ns.store(boot_ns() - sent.boot_ns, Relaxed);
                    self.note_classes(&reply).map(|()| Some(sent))
                }
                // A server that has become a replica would answer reads with values of any age.
                Err(why) if why.starts_with("READONLY") || !is_temporary(&why) => Err(why),
                Err(why) => {
                    self.peer.health.note_down(self.peer.number, &format!("{}: {why}", self.peer.address));
                    Ok(None)
                }
            },
        }
    }

    fn note_swaps(&self, reply: &Value) -> Result<(), String> {
        check(reply)?;
        let (calls, known) = Calls::parse(reply).zip(self.calls.as_ref()).ok_or_else(unexpected)?;
        let before = std::mem::replace(&mut *known.lock().unwrap_or_else(PoisonError::into_inner), calls);
        if calls.may_have_swapped_since(before) {
            self.peer.reset(true);
        }
        Ok(())
    }

    fn note_classes(&self, reply: &Value) -> Result<(), String> {
        let (classes, template) = (self.product.classes(reply)?, &self.peer.home.template);
        let is_ours =
            |prefix: &[u8]| prefix.starts_with(&template.key.prefix) || template.key.prefix.starts_with(prefix);
        let bounds = classes.iter().filter(|(prefix, ms)| *ms > 0 && is_ours(prefix)).map(|(_, ms)| *ms);
        self.bound_ms.store(bounds.fold(template.lag_ms_max, u64::min), Relaxed);
        self.peer.home.sink.home(HomeEvent::Classes(classes));
        Ok(())
    }

    fn reply_timeout(&self) -> Duration {
        self.peer.home.template.timeout.clamp(Duration::from_millis(100), SILENCE_MAX)
    }

    fn awaited(&self) -> MutexGuard<'_, VecDeque<Awaited>> {
        self.awaited.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
