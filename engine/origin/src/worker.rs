//! The worker thread that runs the tasks of all templates, and the handles through which other threads reach it.
//!
//! Invariant: a template keeps its queue across reloads, so the writes of a key stay in order.

use crate::changes::{self, Followers};
use crate::queries::{Inbox, Pool, keep_warm};
use crate::state::{Origin, Shared};
use crate::template::Servers;
use crate::{Query, Sink, SlowQuery, Stats, Template};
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
}

/// Creates a worker without templates.
pub fn open(options: Options) -> Result<(Handle, Worker), String> {
    let (sender, receiver) = mpsc::unbounded_channel();
    let handle = Handle { sender, row_bytes_max: options.row_bytes_max, templates: Vec::new() };
    Ok((handle, Worker { runtime: runtime()?, options, receiver }))
}

/// Runs the queries and follows the changes of all templates.
pub struct Worker {
    runtime: Runtime,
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

/// Sets the worker's templates. Dropping it stops the worker.
pub struct Handle {
    sender: mpsc::UnboundedSender<Update>,
    row_bytes_max: usize,
    templates: Vec<(Arc<Origin>, Client)>,
}

impl Handle {
    /// Replaces all templates, after reading their connection strings. Does not connect. For each one that is new or
    /// has changed, `attach` gets its fingerprint and its client, and returns its sink.
    ///
    /// # Errors
    /// One line; nothing has changed.
    pub fn configure(
        &mut self,
        templates: Vec<Template>,
        mut attach: impl FnMut(&Template, u64, Client) -> Box<dyn Sink>,
    ) -> Result<(), String> {
        let (resolved, before, mut pools) = (resolve(templates)?, std::mem::take(&mut self.templates), Vec::new());
        for (template, servers) in resolved {
            let old = before.iter().find(|(old, _)| old.template.name == template.name);
            if let Some(same) = old.filter(|(old, _)| old.template == template && old.servers == servers) {
                self.templates.push(same.clone());
                continue;
            }
            let (client, receiver) = match old {
                Some((_, client)) => (client.clone(), None),
                None => {
                    let shared = Arc::<Shared>::default();
                    let (inbox, receiver) = Inbox::new(template.waiting_max, shared.clone());
                    (Client { inbox: Arc::new(inbox), shared }, Some(receiver))
                }
            };
            let sink = attach(&template, template.fingerprint(&servers), client.clone());
            let (row_bytes_max, shared) = (self.row_bytes_max, client.shared.clone());
            let origin = Arc::new(Origin { template, servers, row_bytes_max, sink, shared });
            match receiver {
                Some(receiver) => pools.push(Pool::new(origin.clone(), receiver)),
                None => client.inbox.reload(origin.clone()),
            }
            self.templates.push((origin, client));
        }
        let _ = self.sender.send((self.templates.iter().map(|(origin, _)| origin.clone()).collect(), pools));
        Ok(())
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

    /// Runs the template's `warm` query, if it has one, and passes its keys to the sink.
    pub fn warm(&self) {
        self.shared.warm.notify_one();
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

/// Reads the templates' connection strings, and checks what involves several templates.
pub(crate) fn resolve(templates: Vec<Template>) -> Result<Vec<(Template, Servers)>, String> {
    let resolve = |template: Template| match Servers::of(&template) {
        Ok(servers) => Ok((template, servers)),
        Err(what) => Err(template.labelled(&what)),
    };
    let resolved = templates.into_iter().map(resolve).collect::<Result<Vec<_>, _>>()?;
    changes::check_slots(&resolved).map(|()| resolved)
}

pub(crate) fn runtime() -> Result<Runtime, String> {
    Builder::new_current_thread().enable_all().build().map_err(|error| format!("origins cannot start: {error}"))
}
