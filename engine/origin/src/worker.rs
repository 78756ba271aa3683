//! The worker threads that run the tasks of all templates, and the handles through which other threads reach them.
//!
//! Invariant: a template keeps its queue across reloads, so the writes of a key stay in order.

use crate::changes::{self, Followers};
use crate::home::{self, Home, Target};
use crate::objects::{self, Bucket, Store};
use crate::queries::{Inbox, Pool, keep_warm};
use crate::state::{Origin, Running, Shared};
use crate::template::Servers;
use crate::{BucketTemplate, HomeTemplate, PostgresTemplate, Query, Sink, SlowQuery, Stats, Template, tls_files};
use bucket::Access;
use futures_util::future::BoxFuture;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;
use tokio::runtime::{Builder, Runtime};
use tokio::sync::mpsc;
use tokio::task::AbortHandle;

/// How long a shutdown waits for blocking tasks: long enough to finish writing a checkpoint file. A DNS lookup that
/// hangs is abandoned.
const STOP_TIMEOUT: Duration = Duration::from_millis(500);

/// The server's settings that origins need.
#[derive(Clone, Debug)]
pub struct Options {
    /// The directory of the server's identity and checkpoints. If it is not writable, each start invalidates the
    /// origins' cached items.
    pub dir: PathBuf,
    /// The name of this host.
    pub host: String,
    /// The server's port or socket, which tells it from others on the host.
    pub place: String,
    /// Larger values are refused without being held in memory.
    pub row_bytes_max: usize,
    /// How buckets are reached, unless a template overrides it.
    pub access: Access,
}

/// Creates the workers for databases, for buckets and for homes, without templates.
pub fn open(options: Options) -> Result<(Handle, Worker, [TaskWorker; 2]), String> {
    let (sender, receiver) = mpsc::unbounded_channel();
    let ((buckets, bucket_worker), (homes, home_worker)) = (TaskWorker::new()?, TaskWorker::new()?);
    let handle = Handle { sender, buckets, homes, options: options.clone(), templates: Vec::new() };
    Ok((handle, Worker { runtime: runtime()?, options, receiver }, [bucket_worker, home_worker]))
}

/// Runs the queries and follows the changes of all databases.
pub struct Worker {
    /// Its event loop.
    pub runtime: Runtime,
    options: Options,
    receiver: mpsc::UnboundedReceiver<Update>,
}

/// All templates, and the pools of those that are new.
type Update = (Vec<Arc<Origin>>, Vec<Pool>);

impl Worker {
    /// Works on the calling thread until the [`Handle`] is dropped. Queries that are left get an error.
    pub fn run(mut self) {
        let (mut followers, mut warming) = (Followers::default(), Vec::<(Arc<Origin>, AbortHandle)>::new());
        self.runtime.block_on(async {
            while let Some((origins, pools)) = self.receiver.recv().await {
                followers.update(&origins, &self.options).await;
                pools.into_iter().for_each(|pool| drop(tokio::spawn(pool.run())));
                let is_gone = |(old, _): &mut (Arc<Origin>, _)| !origins.iter().any(|new| Arc::ptr_eq(old, new));
                warming.extract_if(.., is_gone).for_each(|(_, task)| task.abort());
                for origin in origins {
                    if !warming.iter().any(|(old, _)| Arc::ptr_eq(old, &origin)) {
                        warming.push((origin.clone(), tokio::spawn(keep_warm(origin)).abort_handle()));
                    }
                }
            }
        });
        self.runtime.shutdown_timeout(STOP_TIMEOUT);
    }
}

/// Runs the pools of all buckets, or of all homes. Each has its own thread, so that large values delay no other kind.
pub struct TaskWorker {
    /// Its event loop.
    pub runtime: Runtime,
    receiver: mpsc::UnboundedReceiver<Task>,
}

type Task = BoxFuture<'static, ()>;

impl TaskWorker {
    fn new() -> Result<(mpsc::UnboundedSender<Task>, TaskWorker), String> {
        let (sender, receiver) = mpsc::unbounded_channel();
        Ok((sender, TaskWorker { runtime: runtime()?, receiver }))
    }

    /// Works on the calling thread until the [`Handle`] is dropped. Queries that are left get an error.
    pub fn run(mut self) {
        self.runtime.block_on(async {
            while let Some(task) = self.receiver.recv().await {
                tokio::spawn(task);
            }
        });
        self.runtime.shutdown_timeout(STOP_TIMEOUT);
    }
}

/// Sets the workers' templates. Dropping it stops them.
pub struct Handle {
    sender: mpsc::UnboundedSender<Update>,
    buckets: mpsc::UnboundedSender<Task>,
    homes: mpsc::UnboundedSender<Task>,
    options: Options,
    templates: Vec<(Running, Client)>,
}

impl Handle {
    /// The files with the templates' credentials and certificates.
    pub fn files(&self) -> Vec<PathBuf> {
        let files = |(running, _): &(Running, Client)| match running {
            Running::Postgres(it) => it.servers.files(&it.template),
            Running::Bucket(it) if matches!(it.template.url, bucket::Url::File(_)) => Vec::new(),
            Running::Bucket(it) => it.template.access(&self.options.access).files(),
            Running::Home(it) => it
                .target
                .tls
                .clone()
                .into_iter()
                .flat_map(tls_files::paths)
                .chain(it.template.password_file.clone())
                .collect(),
        };
        self.templates.iter().flat_map(files).collect()
    }

    /// Replaces all templates, after reading their connection strings and credentials. Does not connect. For each one
    /// that is new or has changed, `attach` gets its fingerprint and its client, and returns its sink.
    ///
    /// # Errors
    /// One line; nothing has changed.
    pub fn configure(
        &mut self,
        templates: Vec<Template>,
        mut attach: impl FnMut(&Template, u64, Client) -> Box<dyn Sink>,
    ) -> Result<(), String> {
        let resolved = resolve(&templates, &self.options.access)?;
        let (before, mut pools) = (std::mem::take(&mut self.templates), Vec::new());
        for (template, resolved) in templates.iter().zip(resolved) {
            let old = before.iter().find(|(old, _)| old.context().template.name == template.name);
            if let Some(same) = old.filter(|(old, _)| resolved.is_running_as(old)) {
                self.templates.push(same.clone());
                continue;
            }
            let (client, receiver) = match old.filter(|(old, _)| is_same_kind(old, template)) {
                Some((_, client)) => (client.clone(), None),
                None => {
                    let shared = Arc::<Shared>::default();
                    let (inbox, receiver) = Inbox::new(template.waiting_max, shared.clone());
                    (Client { inbox: Arc::new(inbox), shared }, Some(receiver))
                }
            };
            let sink = attach(template, resolved.fingerprint(), client.clone());
            let running = resolved.start(self.options.row_bytes_max, sink, client.shared.clone());
            match (running.clone(), receiver) {
                (Running::Postgres(origin), Some(receiver)) => pools.push(Pool::new(origin, receiver)),
                (Running::Bucket(it), Some(receiver)) => {
                    _ = self.buckets.send(Box::pin(objects::Pool::new(it, receiver).run()))
                }
                (Running::Home(it), Some(receiver)) => {
                    _ = self.homes.send(Box::pin(home::Pool::new(it, receiver).run()))
                }
                (running, None) => client.inbox.reload(running),
            }
            self.templates.push((running, client));
        }
        let databases = self.templates.iter().filter_map(|(running, _)| match running {
            Running::Postgres(origin) => Some(origin.clone()),
            Running::Bucket(_) | Running::Home(_) => None,
        });
        let _ = self.sender.send((databases.collect(), pools));
        Ok(())
    }
}

fn is_same_kind(running: &Running, template: &Template) -> bool {
    match template {
        Template::Postgres(_) => matches!(running, Running::Postgres(_)),
        Template::Bucket(_) => matches!(running, Running::Bucket(_)),
        Template::Home(_) => matches!(running, Running::Home(_)),
    }
}

/// Reaches one template from any thread. Its pool ends when the template is removed and no client is left.
#[derive(Clone)]
pub struct Client {
    inbox: Arc<Inbox>,
    shared: Arc<Shared>,
}

impl Client {
    /// Queues the queries and never blocks. Beyond `max-waiting`, or after a stop, `done` is called inside this call.
    pub fn send(&self, queries: Vec<Query>) {
        self.inbox.send(queries);
    }

    /// Passes the keys that the template's `warm` names, if any, to the sink.
    pub fn warm(&self) {
        self.shared.warm.notify_one();
    }

    /// The memory of the objects in flight, in bytes.
    pub fn held_bytes(&self) -> usize {
        self.shared.held_bytes.load(std::sync::atomic::Ordering::Relaxed)
    }

    /// The totals of the template.
    pub fn stats(&self) -> Stats {
        let stats = self.shared.recorder.stats();
        Stats { refused: stats.refused + self.shared.refused_count.load(Relaxed), ..stats }
    }

    /// The last 128 slow queries, newest first.
    pub fn slow_queries(&self) -> Vec<SlowQuery> {
        self.shared.recorder.slow_queries()
    }
}

/// A template whose connection strings or credentials have been read.
pub(crate) enum Resolved {
    Postgres(Box<PostgresTemplate>, Box<Servers>),
    Bucket(Box<BucketTemplate>, Box<Store>),
    Home(Box<HomeTemplate>, Box<Target>),
}

impl Resolved {
    fn is_running_as(&self, running: &Running) -> bool {
        match (self, running) {
            (Resolved::Postgres(template, servers), Running::Postgres(old)) => {
                old.template == **template && old.servers == **servers
            }
            (Resolved::Bucket(template, _), Running::Bucket(old)) => old.template == **template,
            (Resolved::Home(template, target), Running::Home(old)) => {
                old.template == **template && old.target == **target
            }
            (Resolved::Postgres(..) | Resolved::Bucket(..) | Resolved::Home(..), _) => false,
        }
    }

    fn fingerprint(&self) -> u64 {
        match self {
            Resolved::Postgres(template, servers) => template.fingerprint(servers),
            Resolved::Bucket(template, store) => template.fingerprint(store.endpoint()),
            // Its items are valid only while its links last, so every new version removes them.
            Resolved::Home(..) => environment::random(),
        }
    }

    fn start(self, row_bytes_max: usize, sink: Box<dyn Sink>, shared: Arc<Shared>) -> Running {
        match self {
            Resolved::Postgres(template, servers) => {
                let origin = Origin { template: *template, servers: *servers, row_bytes_max, sink, shared };
                Running::Postgres(Arc::new(origin))
            }
            Resolved::Bucket(template, store) => {
                Running::Bucket(Arc::new(Bucket::new(*template, *store, row_bytes_max, sink, shared)))
            }
            Resolved::Home(template, target) => {
                let (template, target) = (*template, *target);
                Running::Home(Arc::new(Home { template, target, value_bytes_max: row_bytes_max, sink, shared }))
            }
        }
    }
}

/// Reads the templates' connection strings and credentials, and checks what involves several templates.
pub(crate) fn resolve(templates: &[Template], access: &Access) -> Result<Vec<Resolved>, String> {
    let (mut resolved, mut databases) = (Vec::new(), Vec::new());
    for template in templates {
        let labelled = |what: String| template.labelled(&what);
        resolved.push(match template.clone() {
            Template::Postgres(template) => {
                let servers = Servers::of(&template).map_err(labelled)?;
                if [&servers.queries, &servers.direct].into_iter().chain(&servers.standby).any(|it| it.is_unverified())
                {
                    let warning = "the connection to PostgreSQL may be unencrypted or unverified";
                    tracing::warn!(origin = template.name, "{warning}; set sslmode=verify-full");
                }
                databases.push((*template.clone(), servers.clone()));
                Resolved::Postgres(template, Box::new(servers))
            }
            Template::Bucket(template) => {
                let store = Store::open(&template, access).map_err(labelled)?;
                Resolved::Bucket(template, Box::new(store))
            }
            Template::Home(template) => {
                let target = Target::of(&template).map_err(labelled)?;
                Resolved::Home(template, Box::new(target))
            }
        });
    }
    changes::check_slots(&databases).map(|()| resolved)
}

pub(crate) fn runtime() -> Result<Runtime, String> {
    Builder::new_current_thread()
        .enable_all()
        .thread_name("pinion-io")
        .build()
        .map_err(|error| format!("origins cannot start: {error}"))
}
