//! What the tasks of one template share.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize};
use std::time::Duration;

use tokio::sync::Notify;

use crate::feed::{Feed, ServerId};
use crate::home::Home;
use crate::objects::Bucket;
use crate::postgres::{Failure, Row};
use crate::stats::Recorder;
use crate::template::Servers;
use crate::{Common, PostgresTemplate, Sink, Stats};

/// How long after `statement_timeout` the server's error may take.
const GRACE: Duration = Duration::from_secs(1);

/// One version of a template. A reload that changes the template replaces it.
#[derive(Clone)]
pub(crate) enum Running {
    Postgres(Arc<Origin>),
    Bucket(Arc<Bucket>),
    Home(Arc<Home>),
}

impl Running {
    pub fn context(&self) -> Context<'_> {
        match self {
            Running::Postgres(origin) => origin.context(),
            Running::Bucket(bucket) => bucket.context(),
            Running::Home(home) => home.context(),
        }
    }
}

/// What a running template of any kind has.
#[derive(Clone, Copy)]
pub(crate) struct Context<'a> {
    pub template: &'a Common,
    /// What messages call its origin.
    pub noun: &'static str,
    pub sink: &'a dyn Sink,
    pub shared: &'a Shared,
}

impl Context<'_> {
    pub fn count(self, change: impl FnOnce(&mut Stats)) {
        self.shared.recorder.count(change);
    }

    pub fn timeout_text(self) -> String {
        format!("timeout: the {} did not answer within {} ms", self.noun, self.template.timeout.as_millis())
    }
}

/// One version of a template for PostgreSQL.
pub(crate) struct Origin {
    pub template: PostgresTemplate,
    pub servers: Servers,
    pub row_bytes_max: usize,
    pub sink: Box<dyn Sink>,
    pub shared: Arc<Shared>,
}

/// The state that lasts as long as a template of the same name exists.
#[derive(Default)]
pub(crate) struct Shared {
    pub recorder: Recorder,
    pub feed: Feed,
    /// Keys that have no answer yet.
    pub waiting_count: AtomicUsize,
    /// The memory of the objects in flight.
    pub held_bytes: AtomicUsize,
    /// Separate from the other stats, so that a sender takes no lock.
    pub refused_count: AtomicU64,
    /// The circuit breaker is open.
    pub is_failing: AtomicBool,
    /// Asks for the template to be warmed.
    pub warm: Notify,
}

impl Origin {
    pub fn context(&self) -> Context<'_> {
        Context { template: &self.template, noun: "database", sink: &*self.sink, shared: &self.shared }
    }

    pub fn count(&self, change: impl FnOnce(&mut Stats)) {
        self.shared.recorder.count(change);
    }

    /// How long a statement may take before its connection counts as dead. The server cancels it earlier.
    pub fn patience(&self) -> Duration {
        self.template.timeout + GRACE
    }

    /// Fails unless the server that has described itself in `row` may be used.
    pub fn admit(&self, row: Option<&Row>, is_new_connection: bool) -> Result<ServerId, Failure> {
        let server = ServerId::of_primary(row.ok_or_else(Failure::malformed)?)?;
        if self.template.invalidate.is_some() {
            self.shared.feed.lock().admit(server, is_new_connection)?;
        }
        Ok(server)
    }

    /// Reports that every change that was visible before this time has been applied.
    pub fn caught_up(&self, unix_ms: u64) {
        self.shared.feed.lock().heard_ms = unix_ms;
        self.sink.caught_up(unix_ms);
    }

    /// Records that changes may have been missed. The template is flushed, so it is warmed again.
    pub fn note_gap(&self) {
        self.count(|stats| stats.gaps += 1);
        self.shared.feed.lock().heard_ms = 0;
        self.shared.warm.notify_one();
    }
}
