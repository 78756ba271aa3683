//! Follows a replication slot or a notification channel, and tells the cache which keys to invalidate.
//!
//! Invariants
//! - `Sink::caught_up` is called only when the cache is known to have all changes, so every failure here shows up as
//!   lag.
//! - If changes may have been missed, the template gets a new stamp, which invalidates all its items, before the next
//!   `caught_up`.

mod affected;
mod checkpoint;
mod control;
mod delivery;
mod link;
mod listener;
mod names;
mod pgoutput;
mod slot;
mod stream;

use crate::postgres::{Config, Reader};
use crate::state::Origin;
use crate::template::{Invalidate, Servers};
use crate::{Options, PostgresTemplate};
pub(crate) use control::publication_oid;
pub(crate) use link::Link;
use listener::Listener;
pub(crate) use listener::open_pair;
use names::Orphans;
use slot::Slot;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;
use tokio::sync::oneshot;
use tokio::task::JoinHandle;
use tokio::time::{Instant, Interval, MissedTickBehavior};

const RETRY_PAUSE_MIN: Duration = Duration::from_millis(20);
const RETRY_PAUSE_MAX: Duration = Duration::from_secs(1);
/// Heartbeats per `max-lag-ms`. Each shows how far the cache has caught up, so several can be late before the cache
/// stops trusting its items.
const HEARTBEATS_PER_LAG: u64 = 10;
const HEARTBEAT_PAUSE_MS_MAX: u64 = 1000;

const RECONNECTING: &str = "queries reach another server than the changes come from; reconnecting";

/// The followers of a server: one per replication slot, and one per database for all templates that use LISTEN.
#[derive(Default)]
pub(crate) struct Followers {
    running: Vec<Running>,
    /// Read or created when the first slot needs it.
    server_id: Option<String>,
    /// The names of their slots.
    in_use: Arc<Mutex<Vec<String>>>,
}

/// What the templates of one follower have in common.
#[derive(Clone, PartialEq)]
enum Source {
    /// The name in the settings, if there is one, and the hash of the database and the publication.
    Slot(Option<String>, u64),
    Listener(Box<Config>),
}

struct Running {
    source: Source,
    members: Vec<Arc<Origin>>,
    stop: oneshot::Sender<()>,
    task: JoinHandle<Follower>,
}

enum Follower {
    Slot(Box<Slot>),
    Listener(Listener),
}

impl Source {
    fn of(template: &PostgresTemplate, servers: &Servers) -> Option<Source> {
        Some(match template.invalidate.as_ref()? {
            Invalidate::Channel(_) => Source::Listener(Box::new(servers.direct.clone())),
            Invalidate::Replication(published) => {
                Source::Slot(published.slot.clone(), names::source_hash(&servers.direct, &published.publication))
            }
        })
    }
}

/// Fails if templates name the same slot of one server, but cannot share it.
pub(crate) fn check_slots(templates: &[(PostgresTemplate, Servers)]) -> Result<(), String> {
    for (index, (template, servers)) in templates.iter().enumerate() {
        let Some(Source::Slot(Some(name), hash)) = Source::of(template, servers) else { continue };
        let is_rival = |(other, its): &(PostgresTemplate, Servers)| {
            let is_rival = |source| matches!(source, Source::Slot(Some(slot), it) if slot == name && it != hash);
            its.direct.hosts == servers.direct.hosts && Source::of(other, its).is_some_and(is_rival)
        };
        if templates[..index].iter().any(is_rival) {
            return Err(template.labelled("its slot serves another dsn or publication; rename it"));
        }
    }
    Ok(())
}

impl Followers {
    /// Follows the changes of these templates from now on. Followers whose templates are the same keep running. The
    /// others first pass each template's stamp to the cache.
    pub async fn update(&mut self, origins: &[Arc<Origin>], options: &Options) {
        let mut groups: Vec<(Source, Vec<Arc<Origin>>)> = Vec::new();
        for origin in origins {
            let Some(source) = Source::of(&origin.template, &origin.servers) else { continue };
            match groups.iter_mut().find(|(other, _)| *other == source) {
                Some((_, members)) => members.push(origin.clone()),
                None => groups.push((source, vec![origin.clone()])),
            }
        }
        let mut slots = Vec::new();
        for running in std::mem::take(&mut self.running) {
            let members = groups.iter().find(|(source, _)| *source == running.source).map(|(_, members)| members);
            if members.is_some_and(|it| it.iter().map(Arc::as_ptr).eq(running.members.iter().map(Arc::as_ptr))) {
                self.running.push(running);
                continue;
            }
            drop(running.stop);
            match running.task.await {
                Ok(Follower::Slot(slot)) if members.is_some() => slots.push((running.source, *slot)),
                Ok(Follower::Slot(slot)) => drop(tokio::spawn(slot.retire())),
                Ok(Follower::Listener(_)) | Err(_) => {}
            }
        }
        let names = Vec::from_iter(groups.iter().map(|(_, members)| self.slot_name(&members[0], options)));
        for ((source, members), name) in groups.into_iter().zip(&names) {
            if self.running.iter().any(|running| running.source == source) {
                continue;
            }
            let follower = match name {
                None => Follower::Listener(Listener::new(members.clone())),
                Some(name) => {
                    let place = (&members[0].servers.direct, &slot::published(&members[0]).publication[..]);
                    let in_use = self.in_use.clone();
                    let orphans = Orphans::new(options, self.server_id(options), place, in_use);
                    let before = slots.iter().position(|(other, _)| *other == source).map(|at| slots.remove(at).1);
                    Follower::Slot(Box::new(Slot::new(name.clone(), members.clone(), orphans, before)))
                }
            };
            let (stop, stopped) = oneshot::channel();
            self.running.push(Running { source, members, stop, task: tokio::spawn(follower.run_until(stopped)) });
        }
        *self.in_use.lock().unwrap_or_else(PoisonError::into_inner) = names.into_iter().flatten().collect();
    }

    fn server_id(&mut self, options: &Options) -> &str {
        self.server_id.get_or_insert_with(|| names::server_id(options))
    }

    fn slot_name(&mut self, origin: &Origin, options: &Options) -> Option<String> {
        let published = origin.template.published()?;
        let derived = || names::slot_name(self.server_id(options), &origin.servers.direct, &published.publication);
        Some(published.slot.clone().unwrap_or_else(derived))
    }
}

impl Follower {
    async fn run_until(mut self, stopped: oneshot::Receiver<()>) -> Follower {
        tokio::select! {
            () = self.run() => {}
            _ = stopped => {}
        }
        self.stop_following();
        self
    }

    /// Follows for ever, and reconnects after each failure.
    async fn run(&mut self) {
        let (mut pause, mut logged) = (RETRY_PAUSE_MIN, None);
        loop {
            let started_at = Instant::now();
            let (Err(failure), source) = match self {
                Follower::Slot(slot) => (stream::follow(slot, &mut logged).await, &slot.name[..]),
                Follower::Listener(it) => (it.follow(&mut logged).await, listener::channel(&it.members[0])),
            };
            if logged.as_ref() != Some(&failure.text) {
                tracing::warn!(source, error = failure.text, "invalidation is interrupted");
            }
            // While it only checks where the address leads, queries must not take the doubt for an answer.
            if failure.text != RECONNECTING {
                self.stop_following();
            }
            logged = Some(failure.text);
            pause =
                if started_at.elapsed() > RETRY_PAUSE_MAX { RETRY_PAUSE_MIN } else { RETRY_PAUSE_MAX.min(pause * 2) };
            tokio::time::sleep(pause).await;
        }
    }

    fn stop_following(&self) {
        let members = match self {
            Follower::Slot(slot) => &slot.members,
            Follower::Listener(listener) => &listener.members,
        };
        members.iter().for_each(|origin| origin.shared.feed.lock().stop_following());
    }
}

/// Logs the end of the last logged interruption, if there is one.
fn log_recovery(source: &str, logged: &mut Option<String>) {
    if logged.take().is_some() {
        tracing::info!(source, "invalidation has resumed");
    }
}

fn heartbeat(origins: &[Arc<Origin>]) -> Interval {
    let pauses_ms =
        origins.iter().filter_map(|origin| origin.template.lag_ms_max).map(|lag_ms| lag_ms / HEARTBEATS_PER_LAG);
    let pause_ms = pauses_ms.fold(HEARTBEAT_PAUSE_MS_MAX, u64::min).max(1);
    let mut interval = tokio::time::interval(Duration::from_millis(pause_ms));
    interval.set_missed_tick_behavior(MissedTickBehavior::Delay);
    interval
}

/// Returns a random nonzero stamp.
fn random_stamp() -> u64 {
    environment::random().max(1)
}
