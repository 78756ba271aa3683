//! Invalidation by LISTEN. A payload is an id; any other payload, such as an empty one, flushes the template.
//!
//! Notifications arrive in commit order, after their transaction is visible. To measure its lag, the listener therefore
//! has a second connection send the current time on a private channel. That takes the path of all other notifications:
//! once it arrives, so have all that were committed before it.
//!
//! Absent on purpose: keeping items valid across a reconnect or restart. PostgreSQL keeps no notifications for a
//! disconnected listener, so each new connection flushes the templates.

use super::delivery::{CALL_KEYS_MAX, Delivery};
use super::{RECONNECTING, heartbeat, log_recovery, random_stamp};
use crate::catalog::Catalog;
use crate::feed::ServerId;
use crate::postgres::{CONTROL_TIMEOUT, Config, Failure, Message, Reader, Session, quoted};
use crate::state::Origin;
use crate::template::Invalidate;
use futures_util::FutureExt;
use std::collections::VecDeque;
use std::convert::Infallible;
use std::sync::Arc;
use tokio::sync::Notify;
use tokio::task::coop::unconstrained;
use tokio::time::Instant;

/// How often two connections are compared to see whether they share their backends.
const POOLER_PROBES: usize = 8;
const HEARTBEATS_MAX: usize = 64;

/// The templates of one database that use a channel.
pub(crate) struct Listener {
    pub members: Vec<Arc<Origin>>,
    has_listened: bool,
}

/// A listener's two connections, and what is on its way.
struct Connected<'a> {
    members: &'a [Arc<Origin>],
    receiver: Session,
    sender: Session,
    private: String,
    catalog: Catalog,
    /// For each template, the digest of the catalog that its items are valid for, if it is known.
    shapes: Vec<Option<u64>>,
    /// The number and time of each heartbeat, and the templates whose catalog state was known then.
    heartbeats: VecDeque<(u64, u64, Vec<usize>)>,
    sent_count: u64,
    delivery: Delivery,
    heard_at: Instant,
}

impl Listener {
    pub fn new(members: Vec<Arc<Origin>>) -> Listener {
        members.iter().for_each(|origin| flush(origin));
        Listener { members, has_listened: false }
    }

    pub async fn follow(&mut self, logged: &mut Option<String>) -> Result<Infallible, Failure> {
        let (mut receiver, sender) = open_pair(&self.members[0].servers.direct).await?;
        let server = ServerId::of_primary(&receiver.row(&format!("SELECT {}", ServerId::COLUMNS), &[]).await?)?;
        let (private, reconnect) = (format!("pinion_{:x}", random_stamp()), Arc::new(Notify::new()));
        let channels = self.members.iter().map(|origin| channel(origin)).chain([&private[..]]);
        receiver.command(&channels.map(|name| format!("LISTEN {};", quoted(name))).collect::<String>()).await?;
        for origin in &self.members {
            if self.has_listened {
                origin.note_gap();
            }
            origin.shared.feed.lock().follow(server, reconnect.clone());
        }
        self.has_listened = true;
        let mut connected = Connected {
            members: &self.members,
            receiver,
            sender,
            private,
            catalog: Catalog::new(&self.members),
            shapes: vec![None; self.members.len()],
            heartbeats: VecDeque::new(),
            sent_count: 0,
            delivery: Delivery::default(),
            heard_at: Instant::now(),
        };
        let mut heartbeat = heartbeat(&self.members);
        loop {
            tokio::select! {
                message = connected.receiver.next() => connected.receive(message?).await?,
                result = connected.delivery.progress() => result?,
                _ = heartbeat.tick() => connected.beat().await?,
                () = reconnect.notified() => return Err(RECONNECTING.into()),
            }
            let applied = connected.delivery.applied;
            while let Some((_, unix_ms, indexes)) = connected.heartbeats.pop_front_if(|first| first.0 <= applied) {
                indexes.into_iter().for_each(|index| self.members[index].caught_up(unix_ms));
                log_recovery(channel(&self.members[0]), logged);
            }
        }
    }
}

impl Connected<'_> {
    async fn beat(&mut self) -> Result<(), Failure> {
        if self.heard_at.elapsed() > CONTROL_TIMEOUT {
            return Err("notifications do not arrive; behind a pooler, set `direct-dsn`".into());
        }
        let (unix_ms, mut indexes) = (crate::unix_ms(), Vec::new());
        self.catalog.refresh(&mut self.sender, true).await?;
        for (index, review) in self.catalog.reviews.iter().enumerate().filter(|(_, review)| review.is_current()) {
            // The first flush is for the time in which nobody listened.
            if self.shapes[index].replace(review.digest.shape) != Some(review.digest.shape) {
                flush(&self.members[index]);
            }
            indexes.push(index);
        }
        self.sent_count += 1;
        self.sender.queue_settings(&[("statement_timeout", "8s"), ("synchronous_commit", "off")], "NULL")?;
        self.sender
            .queue("SELECT pg_notify($1, $2)", &[self.private.as_bytes(), self.sent_count.to_string().as_bytes()])?;
        crate::postgres::within(CONTROL_TIMEOUT, self.sender.run(|_, _| ())).await?;
        self.heartbeats.truncate(HEARTBEATS_MAX - 1);
        self.heartbeats.push_back((self.sent_count, unix_ms, indexes));
        Ok(())
    }

    /// Handles a notification, and those that have arrived after it.
    async fn receive(&mut self, first: Message) -> Result<(), Failure> {
        let mut messages = vec![first];
        while messages.len() < CALL_KEYS_MAX
            && let Some(message) = unconstrained(self.receiver.next()).now_or_never()
        {
            messages.push(message?);
        }
        let notifications = messages.iter().map(notification).collect::<Result<Vec<_>, _>>()?;
        let payloads = |name: &str| {
            Vec::from_iter(notifications.iter().filter(|(channel, _)| *channel == name.as_bytes()).map(|(_, it)| *it))
        };
        for origin in self.members {
            let pattern = &origin.template.key;
            let key = |payload: &[u8]| {
                let id = if pattern.types().len() == 0 { &[] } else { payload };
                pattern.canonical(id).map(|id| pattern.key(&id))
            };
            match payloads(channel(origin)).into_iter().map(key).collect::<Option<Vec<_>>>() {
                Some(keys) if keys.is_empty() => {}
                Some(keys) => self.delivery.send(origin, keys).await?,
                None => flush(origin),
            }
        }
        for payload in payloads(&self.private) {
            self.delivery.mark(String::from_utf8_lossy(payload).parse().unwrap_or(0).min(self.sent_count));
        }
        self.heard_at = Instant::now();
        Ok(())
    }
}

/// Opens a connection to listen on and one to send from. Fails behind a transaction pooler, where LISTEN would stay
/// on a backend that other clients get.
pub(crate) async fn open_pair(config: &Config) -> Result<(Session, Session), Failure> {
    let (mut receiver, mut sender) = (Session::open(config).await?, Session::open(config).await?);
    let backend = async |session: &mut Session| session.row("SELECT pg_backend_pid()", &[]).await?.number::<u32>(0);
    let own = backend(&mut receiver).await?;
    for _ in 0..if own == receiver.process_id { 0 } else { POOLER_PROBES } {
        if backend(&mut sender).await? == own || backend(&mut receiver).await? != own {
            return Err("a transaction pooler drops notifications; set `direct-dsn` to the database itself".into());
        }
    }
    Ok((receiver, sender))
}

pub(super) fn channel(origin: &Origin) -> &str {
    match &origin.template.invalidate {
        Some(Invalidate::Channel(channel)) => channel,
        Some(Invalidate::Replication(_)) | None => unreachable!("only templates with a channel are listened for"),
    }
}

/// The channel and the payload.
fn notification(message: &Message) -> Result<(&[u8], &[u8]), Failure> {
    let mut reader = Reader(&message.body);
    match (message.tag, reader.u32(), reader.name(), reader.name()) {
        (b'A', Some(_), Some(channel), Some(payload)) => Ok((channel, payload)),
        (b'E', ..) => Err(Failure::reported(&message.body)),
        _ => Err(Failure::malformed()),
    }
}

fn flush(origin: &Origin) {
    origin.sink.stamp(random_stamp());
}
