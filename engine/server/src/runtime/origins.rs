//! Connects the cores (`cache::Origins`) to the thread that queries PostgreSQL (`origin`), and reloads the templates.
//!
//! Invariant: the query thread stops after the cores, so every request that waits for a query is answered.

use std::sync::{Arc, Weak};
use std::thread::JoinHandle;

use cache::{Database, Fetched, Origins, Query, Row, RowValue, SlowQuery, Source};
use origin::{Answer, Client, Handle, Options, Sink, Template, Value};

use crate::pace::clock::monotonic_ns;
use crate::settings::Settings;
use crate::threads::start_thread;

/// A row may take this fraction of `maxmemory`. It is copied on its way from the socket to an item.
const ROW_DIVISOR: u64 = 4;

/// The origin thread, and the state that the cores share with it.
pub struct OriginThread {
    /// The shared state.
    pub origins: Arc<Origins>,
    options: Options,
    /// Started with the first template.
    running: Option<(Handle, JoinHandle<()>)>,
}

impl OriginThread {
    /// Creates it without templates.
    pub fn new(settings: &Settings, core_count: usize) -> OriginThread {
        let socket =
            settings.unixsocket.as_ref().filter(|_| settings.client_port() == 0).map(|path| path.display().to_string());
        let options = Options {
            dir: settings.dir.clone(),
            host: rustix::system::uname().nodename().to_string_lossy().into(),
            place: socket.unwrap_or_else(|| settings.client_port().to_string()),
            row_bytes_max: usize::try_from(settings.maxmemory / ROW_DIVISOR).unwrap_or(usize::MAX),
        };
        OriginThread { origins: Arc::new(Origins::new(core_count)), options, running: None }
    }

    /// Replaces the templates. The database does not have to be up. Returns what has changed, if anything has.
    ///
    /// # Errors
    /// A one-line message with the problem and its fix. The old templates stay.
    pub fn configure(&mut self, templates: Vec<Template>) -> Result<Option<String>, String> {
        let (handle, _) = match &mut self.running {
            Some(running) => running,
            None if templates.is_empty() => return Ok(None),
            None => {
                let (handle, worker) = origin::open(self.options.clone())?;
                self.running.insert((handle, start_thread("pinion-origin", move || worker.run())?))
            }
        };
        let (origins, before, mut new) = (&self.origins, self.origins.sources(), Vec::new());
        let names = Vec::from_iter(templates.iter().map(|template| template.name.clone()));
        handle.configure(templates, |template, fingerprint, client| {
            let source = origins.create(for_cores(template, fingerprint), Box::new(Postgres(client)));
            let sink = Cores { origins: Arc::clone(origins), source: Arc::downgrade(&source) };
            new.push(source);
            Box::new(sink)
        })?;
        let find = |name: &String| new.iter().chain(&before[..]).find(|source| source.name() == name).cloned();
        origins.publish(names.iter().filter_map(find).collect());
        let state_of = |name| if before.iter().any(|old| old.name() == name) { "changed" } else { "added" };
        let changed = new.iter().map(|source| format!("{} {}", state_of(source.name()), source.name()));
        let removed = before.iter().filter(|old| !names.iter().any(|name| name == old.name()));
        let changes = Vec::from_iter(changed.chain(removed.map(|old| format!("removed {}", old.name()))));
        Ok((!changes.is_empty()).then(|| changes.join(", ")))
    }

    /// Stops the thread. Call this after the cores have stopped.
    pub fn stop(&mut self) {
        if let Some((handle, thread)) = self.running.take() {
            drop(handle);
            let _ = thread.join();
        }
    }
}

fn for_cores(template: &Template, fingerprint: u64) -> cache::Template {
    let pattern = template.key.clone();
    cache::Template {
        name: template.name.clone(),
        prefix: template.key.prefix.clone(),
        suffix: template.key.suffix.clone(),
        is_id: Arc::new(move |id| pattern.is_id(id)),
        fingerprint,
        ttl_ms: template.ttl_ms,
        jitter: template.jitter,
        beta: template.beta,
        stale_while_revalidate_ms: template.stale_while_revalidate_ms,
        stale_if_error_ms: template.stale_if_error_ms,
        negative_ttl_ms: template.negative_ttl_ms,
        lag_ms_max: template.lag_ms_max,
        tags: template.tags.clone(),
        is_written: template.write.is_some(),
        refetches: template.refetches,
        is_warmed: template.warm.is_some(),
    }
}

/// The cores' interface to the database of a template.
struct Postgres(Client);

impl Database for Postgres {
    fn send(&self, queries: Vec<Query>) {
        let sent_ns = monotonic_ns();
        let translate = |mut query: Query| origin::Query {
            key: query.key().to_vec(),
            write: query.write.take(),
            joins_next: query.joins_next,
            done: Box::new(move |Answer { row, written, is_cacheable, current_at_ms }| {
                let took_us = u32::try_from((monotonic_ns() - sent_ns) / 1000).unwrap_or(u32::MAX);
                query.answer(Fetched {
                    row: row.map(|row| row.map(row_of)),
                    written,
                    took_us,
                    is_cacheable,
                    current_at_ms,
                });
            }),
        };
        self.0.send(queries.into_iter().map(translate).collect());
    }

    fn warm(&self) {
        self.0.warm();
    }

    fn stats(&self) -> Vec<(&'static str, u64)> {
        let it = self.0.stats();
        vec![
            ("queries", it.queries),
            ("keys", it.keys),
            ("rows", it.rows),
            ("writes", it.writes),
            ("errors", it.errors),
            ("timeouts", it.timeouts),
            ("refused", it.refused),
            ("slow_queries", it.slow_queries),
            ("queue_us", it.queue_us),
            ("query_us", it.query_us),
            ("query_p50_us", it.query_p50_us),
            ("query_p99_us", it.query_p99_us),
            ("connections", it.connections),
            ("changes", it.changes),
            ("gaps", it.gaps),
            ("standby_keys", it.standby_keys),
            ("warmed", it.warmed),
        ]
    }

    fn slow_queries(&self) -> Vec<SlowQuery> {
        let translate = |origin::SlowQuery { at_ms, took_us, key_count, first_key, is_write }| SlowQuery {
            at_ms,
            took_us,
            key_count,
            first_key,
            is_write,
        };
        self.0.slow_queries().into_iter().map(translate).collect()
    }
}

fn row_of(row: origin::Row) -> Row {
    let value = match row.value {
        Value::String(bytes) => RowValue::String(bytes),
        Value::Hash(fields) => RowValue::Hash(fields),
    };
    Row { value, version: row.version }
}

/// The origin thread's interface to the cores, for one template.
struct Cores {
    origins: Arc<Origins>,
    /// Weak, because the source keeps the template's pool, and so this sink, alive.
    source: Weak<Source>,
}

impl Sink for Cores {
    fn changed(&self, keys: Vec<Vec<u8>>, applied: Box<dyn FnOnce() + Send>) {
        self.origins.changed(keys, applied);
    }

    fn stamp(&self, stamp: u64) {
        self.source.upgrade().iter().for_each(|source| self.origins.set_stamp(source, stamp));
    }

    fn caught_up(&self, unix_ms: u64) {
        self.source.upgrade().iter().for_each(|source| source.set_heard_ms(unix_ms));
    }

    fn failing(&self, is_failing: bool) {
        self.source.upgrade().iter().for_each(|source| source.set_failing(is_failing));
    }

    fn warm(&self, keys: Vec<Vec<u8>>) {
        self.origins.warm(keys);
    }
}
