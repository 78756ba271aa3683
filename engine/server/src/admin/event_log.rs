//! Logs signals and incidents (events such as a wrong password or a refused client), on the admin thread.
//!
//! ```text
//! cores count incidents --- 10 times per second ---> queue ---> throttle ---> one line per kind per 10 seconds
//! ```
//!
//! Invariants
//! - The first incident of a kind is logged within 200 ms. Those of the next 10 seconds are summarized in one line with
//!   a count, so during a flood each costs only a counter increment.
//! - No line contains a password, a key or a value.

use std::sync::mpsc::Sender;
use std::sync::{Arc, Mutex, PoisonError};

use cache::{Account, Incident, IncidentSummary, Incidents};
use settings::{LiveSettings, Settings};
use tracing::warn;

use crate::admin::logs::Logs;

use crate::admin::signals::Signals;

/// The minimum time between two lines for one kind of incident, in microseconds.
const QUIET_US: u64 = 10_000_000;

const KINDS: usize = Incident::ALL.len();

/// Incidents that the cores have handed to the admin thread.
// The lock is taken by the admin thread, and at most ten times per second by a core that has incidents.
#[derive(Clone, Debug)]
pub struct IncidentQueue(Arc<Mutex<[IncidentSummary; KINDS]>>);

impl Default for IncidentQueue {
    fn default() -> IncidentQueue {
        IncidentQueue(Arc::new(Mutex::new(none())))
    }
}

impl IncidentQueue {
    /// Moves a core's new incidents into the queue.
    #[inline]
    pub fn add(&self, incidents: &mut Incidents) {
        if let Some(more) = incidents.take() {
            let mut seen = self.0.lock().unwrap_or_else(PoisonError::into_inner);
            add(&mut seen, more);
        }
    }

    fn take(&self) -> [IncidentSummary; KINDS] {
        std::mem::replace(&mut self.0.lock().unwrap_or_else(PoisonError::into_inner), none())
    }
}

fn none() -> [IncidentSummary; KINDS] {
    std::array::from_fn(|_| IncidentSummary::default())
}

fn add(seen: &mut [IncidentSummary; KINDS], more: [IncidentSummary; KINDS]) {
    for (seen, new) in seen.iter_mut().zip(more) {
        if seen.count == 0 {
            seen.example = new.example;
        }
        seen.count += new.count;
    }
}

/// Incidents that are not logged yet, and when each kind was last logged.
#[derive(Debug)]
struct Throttle {
    seen: [IncidentSummary; KINDS],
    logged_us: [Option<u64>; KINDS],
}

impl Default for Throttle {
    fn default() -> Throttle {
        Throttle { seen: none(), logged_us: [None; KINDS] }
    }
}

impl Throttle {
    /// Takes the incidents that are due to be logged.
    fn take_due(&mut self, now_us: u64) -> Vec<(Incident, IncidentSummary)> {
        let mut due = Vec::new();
        for (index, incident) in Incident::ALL.into_iter().enumerate() {
            // A cache may evict lists all day, so that warning appears only once.
            let quiet_us = if incident == Incident::QueueEvicted { u64::MAX } else { QUIET_US };
            let is_quiet = self.logged_us[index].is_none_or(|logged_us| now_us.saturating_sub(logged_us) >= quiet_us);
            if is_quiet && self.seen[index].count > 0 {
                self.logged_us[index] = Some(now_us);
                due.push((incident, std::mem::take(&mut self.seen[index])));
            }
        }
        due
    }
}

/// Handles SIGHUP and logs signals and incidents.
pub struct EventLog {
    /// The pending signals.
    pub signals: Signals,
    /// The log.
    pub logs: Logs,
    /// The current settings.
    pub live: LiveSettings,
    queue: IncidentQueue,
    throttle: Throttle,
    reloads: Sender<()>,
}

impl EventLog {
    /// Creates a logger for the incidents in `queue`. `reloads` gets a message for each SIGHUP.
    pub fn new(
        signals: Signals,
        logs: Logs,
        live: LiveSettings,
        queue: IncidentQueue,
        reloads: Sender<()>,
    ) -> EventLog {
        EventLog { signals, logs, live, queue, throttle: Throttle::default(), reloads }
    }

    /// Handles signals and logs the incidents that are due. Call it ten times per second while there are any.
    pub fn advance(&mut self, now_us: u64) {
        if let Some(signal) = self.signals.take_stop_signal() {
            tracing::info!("{signal}: shutting down");
        }
        if let Some(signal) = self.signals.take_unused() {
            tracing::info!("{signal} is ignored; SIGHUP reopens the log");
        }
        if self.signals.take_reload() {
            self.reload();
        }
        add(&mut self.throttle.seen, self.queue.take());
        for (incident, seen) in self.throttle.take_due(now_us) {
            log_incident(incident, &seen, &self.live.settings());
        }
    }

    /// Logs all remaining incidents.
    pub fn finish(mut self) {
        let once_us = self.throttle.logged_us[Incident::QueueEvicted as usize];
        self.throttle.logged_us = [None; KINDS];
        self.throttle.logged_us[Incident::QueueEvicted as usize] = once_us;
        self.advance(0);
    }

    /// Handles SIGHUP: reopens the log file, which may have been rotated, and has all other files read again.
    fn reload(&mut self) {
        self.logs.reopen();
        let log = if self.logs.is_in_file() { "reopened the log" } else { "logging to standard error" };
        tracing::info!("SIGHUP: {log}");
        let _ = self.reloads.send(());
    }
}

fn log_incident(incident: Incident, IncidentSummary { count, example }: &IncidentSummary, settings: &Settings) {
    use Incident::{SsdBusy, SsdFull, SsdIndexFull, SsdOversized, SsdRefused};
    const SEE: &str = "see the accounts in INFO memory";
    let (more, limit, policy) = (more(count - 1), settings.maxmemory >> 20, settings.maxmemory_policy.name());
    let closed = |why: &str| warn!("closed {example}: {why}{more}");
    match incident {
        Incident::WrongPassword => warn!("wrong password from {example}{more}"),
        Incident::UnknownCertificate => warn!("the certificate of {example} names no enabled user{more}; see ACL LOG"),
        Incident::MemoryFull => warn!("-OOM for a write: maxmemory is reached ({limit} MiB, {policy}){more}"),
        Incident::QueueEvicted => warn!(
            "evicted a list, stream or sorted set: if it was a job queue, its jobs are lost; \
             for queues, set maxmemory-policy noeviction"
        ),
        SsdFull | SsdBusy | SsdOversized | SsdIndexFull | SsdRefused => log_ssd_loss(incident, *count, example),
        Incident::SsdIndexed => warn!("documents of search indexes do not go to the SSD tier: {count} evicted"),
        Incident::SsdExpirySkipped => warn!("too many SSD keys have a TTL: no `expired` event for {count}"),
        Incident::SsdScanIncomplete => warn!("a SCAN or a new index may lack keys: too many left the SSD{more}"),
        Incident::IndexChangeSkipped => warn!("skipped a replicated change of the search index {example}{more}"),
        Incident::RequestTooLong => warn!("-OOM for a request from {example}: it is too large for maxmemory{more}"),
        Incident::TooManyClients => warn!("maxclients ({}) is reached: refused {example}{more}", settings.maxclients),
        Incident::Protected => {
            warn!("protected mode: refused {example} because no password is set; set requirepass{more}");
        }
        Incident::OutputLimit => closed("unsent replies exceed client-output-buffer-limit"),
        Incident::OutputBuffersFull => {
            closed(&format!("not reading, and the total output buffer limit is reached; {SEE}"))
        }
        Incident::LargestHolder => {
            closed(&format!("it reads more slowly than its output grows, and held the most of a full account; {SEE}"))
        }
        Incident::StalledRequest => closed("its unfinished request held memory that other clients needed"),
        Incident::AcceptFailed => warn!("cannot accept a connection: {example}{more}"),
        Incident::LostWakeUp => {
            warn!("restarted a connection that was stuck with {example}; please report this bug{more}")
        }
        Incident::WritesWait => warn!("writes are waiting, because {}{more}", wait_reason(example)),
        Incident::BinaryMemcache => {
            closed("memcached's binary protocol is not served on this port; use memcached-port")
        }
        Incident::DiskOverloaded => warn!(
            "SSD tier: reads arrive faster than the disk serves them; reads that are queued too long become misses"
        ),
        Incident::Overloaded => warn!(
            "overloaded: requests arrive faster than a core serves them, and wait up to {example} ms for their turn; \
             heavy senders are slowed first; see INFO tick and INFO commandstats"
        ),
        Incident::SsdTimeout
        | Incident::SsdUnreadable
        | Incident::UnseenFailure
        | Incident::ImportFlushed
        | Incident::OutdatedKeys
        | Incident::OriginMissing => warn!("{example}{more}"),
        Incident::BroadcastDropped => {
            warn!("dropped a message for node {example}, which is down, so that publishers need not wait{more}");
        }
        Incident::ScriptLog => tracing::info!("script log: {example}{more}"),
        Incident::PartlyApplied => warn!("a script or transaction is partly applied: -{example}{more}"),
        Incident::UndeclaredKey => warn!(
            "script {example} uses keys outside KEYS, so its first run may have seen part of another command{more}"
        ),
        Incident::SlowScript => warn!(
            "script {example} has been running for more than {} ms; use SCRIPT KILL to stop it{more}",
            settings.busy_reply_threshold
        ),
        Incident::Tls => closed("TLS is not supported on this port; use tls-port"),
        Incident::TlsFailed => warn!("TLS error with {example}{more}"),
        Incident::Unauthenticated => closed("unauthenticated clients hold too much memory or too many slots"),
    }
}

fn log_ssd_loss(incident: Incident, count: u64, example: &str) {
    match incident {
        Incident::SsdFull => warn!("the SSD tier drops its oldest items during {example}: {count} lost; raise l2-size"),
        Incident::SsdBusy => warn!("the SSD tier cannot keep up with evictions: {count} lost; see INFO l2"),
        Incident::SsdOversized => {
            warn!("values are too large for the SSD tier: {count} lost; raise l2-max-value-size or l2-size")
        }
        Incident::SsdIndexFull => warn!("the index of the SSD tier is full: {count} lost; lower l2-item-size"),
        _ => warn!("items of a transfer have not reached an SSD tier: {count} lost; see the l2_refused fields in INFO"),
    }
}

/// Why writes wait for the account with this name.
fn wait_reason(account: &str) -> String {
    let or = if account == Account::Replication.name() { " or the stream waits for a busy core" } else { "" };
    format!("the {account} account is full{or}; see INFO memory")
}

/// The suffix of a line that summarizes `count` further incidents.
fn more(count: u64) -> String {
    match count {
        0 => String::new(),
        _ => format!(", and {} more in the last 10 s", status::text::count(count)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn flood_is_logged_at_once_and_then_every_ten_seconds() {
        let (queue, mut throttle, mut lines) = (IncidentQueue::default(), Throttle::default(), Vec::new());
        let mut incidents = Incidents::default();
        for tenth in 0..=250 {
            // Two cores, for 15 seconds.
            for core in 0..if tenth < 150 { 2 } else { 0 } {
                (0..1000).for_each(|n| incidents.note(Incident::WrongPassword, || format!("{tenth}:{core}:{n}")));
                queue.add(&mut incidents);
            }
            add(&mut throttle.seen, queue.take());
            lines.extend(throttle.take_due(tenth * 100_000).into_iter().map(|(_, seen)| (tenth, seen)));
        }
        let seen = |count, example: &str| IncidentSummary { count, example: example.to_owned() };
        let expected = [(0, seen(2000, "0:0:0")), (100, seen(200_000, "1:0:0")), (200, seen(98_000, "101:0:0"))];
        assert_eq!(lines, expected);
    }

    #[test]
    fn kinds_are_throttled_independently() {
        let (mut throttle, mut incidents) = (Throttle::default(), Incidents::default());
        for (now_us, incident) in [(0, Incident::Protected), (1, Incident::OutputLimit), (2, Incident::Protected)] {
            incidents.note(incident, String::new);
            add(&mut throttle.seen, incidents.take().unwrap());
            let due: Vec<_> = throttle.take_due(now_us).into_iter().map(|(incident, _)| incident).collect();
            assert_eq!(due, if now_us == 2 { vec![] } else { vec![incident] });
        }
    }

    #[test]
    fn summary_suffix_groups_digits() {
        assert_eq!((more(0), more(1000)), (String::new(), ", and 1,000 more in the last 10 s".to_owned()));
    }
}
