//! pinion-read-through: connects the cores (`cache::Origins`) to the threads that query databases, buckets and homes
//! (`origin`), and reloads the templates. It is a crate so that neither has to know the other.
//!
//! Invariant: the query threads stop after the cores, so every request that waits for a query is answered.
//!
//! Absent on purpose: the origins' protocols, what a core does with a row, and when to reload.
#![forbid(unsafe_code)]

use std::path::PathBuf;
use std::sync::{Arc, OnceLock, Weak};

use cache::{
    Clustering, Database, Dump, Fetched, Origins, Query, Revision, Row, RowValue, SlowQuery, Source, Write, Writes,
};
use environment::{Environment, Thread, monotonic_ns};
use origin::{Answer, Change, Client, Handle, HomeEvent, Options, Sink, Stats, Template, Value};
use reactor::HostClock;
use settings::Settings;

/// A row may take this fraction of `maxmemory`. It is copied on its way from the socket to an item.
const ROW_DIVISOR: u64 = 4;

/// This node's cluster, if it has one, and the clock of the cores.
type Cluster = Arc<OnceLock<(Option<Clustering>, HostClock)>>;

/// The origin threads, and the state that the cores share with them.
pub struct OriginThread {
    /// The shared state.
    pub origins: Arc<Origins>,
    options: Options,
    cluster: Cluster,
    templates: Vec<Template>,
    /// Started with the first template.
    running: Option<(Handle, [Thread<()>; 3])>,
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
            access: settings.bucket_access(),
        };
        OriginThread {
            origins: Arc::new(Origins::new(core_count)),
            options,
            cluster: Cluster::default(),
            templates: Vec::new(),
            running: None,
        }
    }

    /// Makes writes to buckets depend on this node's lease and slots, and gives edges the cores' clock. Call this
    /// before the cores start.
    pub fn follow_cluster(&self, clustering: Option<Clustering>, clock: HostClock) {
        self.cluster.get_or_init(|| (clustering, clock));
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
                let (handle, databases, [buckets, homes]) = origin::open(self.options.clone())?;
                let host = Environment::default();
                for runtime in [&databases.runtime, &buckets.runtime, &homes.runtime] {
                    host.keep_job_thread(runtime)?;
                }
                let databases = host.spawn("pinion-origin", move || databases.run())?;
                let buckets = host.spawn("pinion-objects", move || buckets.run())?;
                self.running.insert((handle, [databases, buckets, host.spawn("pinion-edge", move || homes.run())?]))
            }
        };
        let (origins, before, mut new) = (&self.origins, self.origins.sources(), Vec::new());
        let names = Vec::from_iter(templates.iter().map(|template| template.name.clone()));
        handle.configure(templates.clone(), |template, fingerprint, client| {
            let source =
                origins.create(for_cores(template, fingerprint), Box::new(OriginClient::new(template, client)));
            let sink = Cores {
                origins: Arc::clone(origins),
                cluster: Arc::clone(&self.cluster),
                source: Arc::downgrade(&source),
            };
            new.push(source);
            Box::new(sink)
        })?;
        self.templates = templates;
        let find = |name: &String| new.iter().chain(&before[..]).find(|source| source.name() == name).cloned();
        origins.publish(names.iter().filter_map(find).collect());
        let state_of = |name| if before.iter().any(|old| old.name() == name) { "changed" } else { "added" };
        let changed = new.iter().map(|source| format!("{} {}", state_of(source.name()), source.name()));
        let removed = before.iter().filter(|old| !names.iter().any(|name| name == old.name()));
        let changes = Vec::from_iter(changed.chain(removed.map(|old| format!("removed {}", old.name()))));
        Ok((!changes.is_empty()).then(|| changes.join(", ")))
    }

    /// The files with the templates' credentials and certificates.
    pub fn files(&self) -> Vec<PathBuf> {
        self.running.as_ref().map(|(handle, _)| handle.files()).unwrap_or_default()
    }

    /// Reads those files again.
    ///
    /// # Errors
    /// As `configure`.
    pub fn reload(&mut self) -> Result<Option<String>, String> {
        self.configure(self.templates.clone())
    }

    /// Stops the threads. Call this after the cores have stopped.
    pub fn stop(&mut self) {
        if let Some((handle, threads)) = self.running.take() {
            drop(handle);
            threads.into_iter().for_each(Thread::join);
        }
    }
}

fn for_cores(template: &Template, fingerprint: u64) -> cache::Template {
    let pattern = template.key.clone();
    let read_only = cache::Template {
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
        keep_ms: 0,
        private_stamp: None,
        negative_ttl_ms: template.negative_ttl_ms,
        lag_ms_max: None,
        tags: template.tags.clone(),
        writes: Writes::Nothing,
        refetches: false,
        is_warmed: false,
        is_edge: false,
    };
    match template {
        Template::Postgres(template) => cache::Template {
            lag_ms_max: template.lag_ms_max,
            writes: if template.write.is_some() { Writes::Rows } else { Writes::Nothing },
            refetches: template.refetches,
            is_warmed: template.warm.is_some(),
            ..read_only
        },
        Template::Bucket(template) => cache::Template {
            keep_ms: template.keep_ms,
            private_stamp: (template.is_written && !template.is_immutable).then(environment::random),
            writes: if template.is_written { Writes::Objects } else { Writes::Nothing },
            is_warmed: template.warm_count > 0,
            ..read_only
        },
        Template::Home(template) => cache::Template {
            lag_ms_max: Some(template.lag_ms_max),
            writes: if template.is_written { Writes::Objects } else { Writes::Refused },
            is_edge: true,
            ..read_only
        },
    }
}

/// The cores' interface to the database or the bucket of a template.
struct OriginClient {
    client: Client,
    /// The counters that only its kind of template has.
    own_stats: fn(&Stats) -> Vec<(&'static str, u64)>,
}

impl OriginClient {
    fn new(template: &Template, client: Client) -> OriginClient {
        match template {
            Template::Postgres(_) => OriginClient { client, own_stats: postgres_stats },
            Template::Bucket(_) => OriginClient { client, own_stats: bucket_stats },
            Template::Home(_) => OriginClient { client, own_stats: home_stats },
        }
    }
}

impl Database for OriginClient {
    fn send(&self, queries: Vec<Query>) {
        let sent_ns = monotonic_ns();
        let translate = |mut query: Query| origin::Query {
            key: query.key().to_vec(),
            write: query.write.take().map(|write| match write {
                Write::Set { value, expires_at_ms, flags } => Change::Set { value, expires_at_ms, flags },
                Write::Delete => Change::Delete,
            }),
            cached: query
                .cached
                .take()
                .map(|Revision { etag, expires_at_ms }| origin::Revision { etag, expires_at_ms }),
            joins_next: query.joins_next,
            done: Box::new(move |Answer { row, written, has_deleted, is_cacheable, current_at_ms }| {
                let took_us = u32::try_from((monotonic_ns() - sent_ns) / 1000).unwrap_or(u32::MAX);
                let row = row.map(|row| row.map(row_of));
                query.answer(Fetched { row, written, has_deleted, took_us, is_cacheable, current_at_ms });
            }),
        };
        self.client.send(queries.into_iter().map(translate).collect());
    }

    fn held_bytes(&self) -> usize {
        self.client.held_bytes()
    }

    fn warm(&self) {
        self.client.warm();
    }

    fn stats(&self) -> Vec<(&'static str, u64)> {
        let it = self.client.stats();
        let common = [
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
        ];
        common.into_iter().chain((self.own_stats)(&it)).chain([("warmed", it.warmed)]).collect()
    }

    fn slow_queries(&self) -> Vec<SlowQuery> {
        let translate = |origin::SlowQuery { at_ms, took_us, key_count, first_key, is_write }| SlowQuery {
            at_ms,
            took_us,
            key_count,
            first_key,
            is_write,
        };
        self.client.slow_queries().into_iter().map(translate).collect()
    }
}

fn postgres_stats(it: &Stats) -> Vec<(&'static str, u64)> {
    vec![("changes", it.changes), ("gaps", it.gaps), ("standby_keys", it.standby_keys)]
}

fn home_stats(it: &Stats) -> Vec<(&'static str, u64)> {
    vec![("changes", it.changes), ("gaps", it.gaps)]
}

fn bucket_stats(it: &Stats) -> Vec<(&'static str, u64)> {
    vec![
        ("gets", it.gets),
        ("not_modified", it.not_modified),
        ("heads", it.heads),
        ("puts", it.puts),
        ("deletes", it.deletes),
        ("lists", it.lists),
        ("read_bytes", it.read_bytes),
        ("written_bytes", it.written_bytes),
        ("limited", it.limited),
        ("oversized_refusals", it.oversized_refusals),
        ("filter_saved", it.filter_saved),
        ("filter_ready", it.filter_ready),
        ("filter_keys", it.filter_keys),
        ("filter_bytes", it.filter_bytes),
        ("writer_checks", it.writer_checks),
        ("second_writer", it.second_writer),
    ]
}

fn row_of(row: origin::Row) -> Row {
    let value = match row.value {
        Value::String(bytes) => RowValue::String(bytes),
        Value::Hash(fields) => RowValue::Hash(fields),
        Value::Unchanged => RowValue::Unchanged,
        Value::Dump { payload, flags, expires_at_ms, bytes_max } => {
            RowValue::Dump(Dump { payload, flags, expires_at_ms, bytes_max })
        }
    };
    let revision = row.revision.map(|origin::Revision { etag, expires_at_ms }| Revision { etag, expires_at_ms });
    Row { value, version: row.version, revision }
}

/// The origin thread's interface to the cores, for one template.
struct Cores {
    origins: Arc<Origins>,
    cluster: Cluster,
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

    fn home(&self, event: HomeEvent) {
        let source = self.source.upgrade();
        let Some(home) = source.as_ref().and_then(|source| source.home.as_ref()) else { return };
        match event {
            HomeEvent::Routes(links) => self.origins.set_routes(home, &links),
            HomeEvent::Reset(link) => self.origins.reset_link(home, link, environment::random()),
            HomeEvent::Confirmed(link, sent_ns) => {
                home.confirm(link, self.cluster.get().map_or(0, |(_, clock)| clock.mono_us_at(sent_ns)));
            }
            HomeEvent::Classes(classes) => self.origins.set_classes(home, classes.into_iter().collect()),
        }
    }

    fn cluster_id(&self) -> Option<u64> {
        Some(self.cluster.get()?.0.as_ref()?.cluster_state().view.parameters.cluster_id)
    }

    fn term(&self, key: Option<&[u8]>) -> Option<u64> {
        let cluster = self.cluster.get().and_then(|(it, clock)| it.as_ref().zip(Some(clock.mono_us())));
        self.origins.tenure.term(cluster, key)
    }
}
