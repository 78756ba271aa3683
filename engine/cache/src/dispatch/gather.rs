//! Scatter-gather over cores, for commands about the whole server.
//!
//! A command sends a closure to each core. It runs there between two requests, and the command continues on the
//! client's core once all results are back. With a single core this happens synchronously. A transaction has borrowed
//! all shards, so closures over shards also run synchronously there; closures over clients, settings or statistics run
//! after the transaction (see `PendingExec`).
//!
//! Invariants
//! - Each core runs the closure once, and the results are in core order.
//! - The closure does not run on all cores at the same instant, except over shards inside a transaction.

use std::any::Any;
use std::fmt;
use std::sync::Arc;

use interface::CommandError;
use interface::spec::Command;
use keyspace::{CoreId, CoreSet, Shards};
use protocol::Reply;

use crate::dispatch::{Cache, Job, Outcome};
use crate::session::StatsNeeded;

/// The result of a `CoreTask` on one core.
pub type TaskResult = Box<dyn Any + Send>;

/// A closure to run on other cores, which share it. Never on the hot path of requests with keys.
#[derive(Clone)]
pub struct CoreTask {
    each: Arc<dyn Fn(&mut Cache) -> TaskResult + Send + Sync>,
    shows: StatsNeeded,
}

impl CoreTask {
    /// A task that runs `each`.
    pub(crate) fn new<T: Send + 'static>(each: impl Fn(&mut Cache) -> T + Send + Sync + 'static) -> CoreTask {
        CoreTask { each: Arc::new(move |cache| Box::new(each(cache))), shows: StatsNeeded::default() }
    }

    /// A task that returns `Shards::accesses` as a `Vec<(usize, u64)>`.
    pub fn of_accesses() -> CoreTask {
        CoreTask::new(|cache| cache.shards.accesses().collect::<Vec<(usize, u64)>>())
    }

    /// The server statistics that a core must refresh before it runs the task.
    pub fn shows(&self) -> StatsNeeded {
        self.shows
    }

    /// Runs the task. The core's current batch is ended first, so that statistics include it.
    pub fn run(&self, cache: &mut Cache) -> TaskResult {
        cache.end_batch();
        (self.each)(cache)
    }
}

/// Tasks are equal if they share the same closure.
impl PartialEq for CoreTask {
    fn eq(&self, other: &CoreTask) -> bool {
        Arc::ptr_eq(&self.each, &other.each)
    }
}

impl Eq for CoreTask {}

impl fmt::Debug for CoreTask {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("CoreTask")
    }
}

type Finish = Box<dyn FnOnce(&mut Gather, &mut Cache, &mut Reply<'_>) -> Result<Outcome, CommandError>>;

/// A command that waits for results from other cores.
pub struct Gather {
    /// The command to count as failed if `finish` returns an error; `None` if `finish` cannot fail.
    command: Option<Command>,
    cores: CoreSet,
    task: CoreTask,
    is_sent: bool,
    /// It does not start before this time, in monotonic microseconds.
    pub due_us: u64,
    results: Vec<(CoreId, TaskResult)>,
    finish: Option<Finish>,
}

impl fmt::Debug for Gather {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Gather").field("command", &self.command).field("cores", &self.cores).finish_non_exhaustive()
    }
}

impl Gather {
    /// Runs `each` on `cores`. The creator collects the results with `take_results`.
    pub fn new<T: Send + 'static>(
        command: Option<Command>,
        cores: CoreSet,
        each: impl Fn(&mut Cache) -> T + Send + Sync + 'static,
    ) -> Gather {
        let task = CoreTask { shows: command.map_or(StatsNeeded::default(), StatsNeeded::by), ..CoreTask::new(each) };
        Gather {
            command,
            cores,
            task,
            is_sent: false,
            due_us: 0,
            results: Vec::with_capacity(cores.len()),
            finish: None,
        }
    }

    /// Has `finish` continue the command with the results.
    pub fn then<T: 'static>(
        self,
        finish: impl FnOnce(&mut Cache, Vec<T>, &mut Reply<'_>) -> Result<Outcome, CommandError> + 'static,
    ) -> Gather {
        Gather {
            finish: Some(Box::new(move |gather, cache, reply| finish(cache, gather.take_results(), reply))),
            ..self
        }
    }

    /// Has each core refresh the buffer sizes of the clients with these indexes before it runs the task.
    pub fn showing_clients(mut self, indexes: [usize; 2]) -> Gather {
        self.task.shows.clients = indexes;
        self
    }

    /// The outcome of a command that continues with this in a later tick, even if it asks only this core.
    pub fn later(self) -> Outcome {
        Outcome::Job(Box::new(Job::gather(self)))
    }

    /// The results, in core order.
    pub fn take_results<T: 'static>(&mut self) -> Vec<T> {
        self.results.sort_unstable_by_key(|(core, _)| *core);
        self.results
            .drain(..)
            .map(|(_, result)| *result.downcast::<T>().expect("all results have the task's type"))
            .collect()
    }

    /// The task and the cores to send it to; `None` after the first call.
    pub fn take_task(&mut self) -> Option<(CoreSet, CoreTask)> {
        (!std::mem::replace(&mut self.is_sent, true)).then(|| (self.cores, self.task.clone()))
    }

    /// True once the task has been taken.
    pub fn is_sent(&self) -> bool {
        self.is_sent
    }

    /// Stores the result of a core.
    pub fn put_result(&mut self, core: CoreId, result: TaskResult) {
        debug_assert!(self.cores.contains(core) && self.results.iter().all(|(other, _)| *other != core));
        self.results.push((core, result));
    }

    /// True once every core has returned its result.
    pub fn is_complete(&self) -> bool {
        self.results.len() == self.cores.len()
    }

    /// Continues the command with the results: writes the reply, or starts another job.
    pub fn finish(&mut self, cache: &mut Cache, reply: &mut Reply<'_>) -> Outcome {
        let Some(finish) = self.finish.take() else { return Outcome::Done };
        let start = reply.mark();
        finish(self, cache, reply).unwrap_or_else(|error| {
            reply.rewind(start);
            if let Some(command) = self.command {
                cache.statistics.failed(command);
            }
            cache.reply_error(&error, reply);
            Outcome::Done
        })
    }
}

impl Cache {
    /// Runs `each` on every core, then `finish` with the results.
    pub fn gather<T: Send + 'static>(
        &mut self,
        command: impl Into<Option<Command>>,
        reply: &mut Reply<'_>,
        each: impl Fn(&mut Cache) -> T + Send + Sync + 'static,
        finish: impl FnOnce(&mut Cache, Vec<T>, &mut Reply<'_>) -> Result<Outcome, CommandError> + 'static,
    ) -> Result<Outcome, CommandError> {
        let all = self.shards.all_cores();
        self.gather_from(command, all, reply, each, finish)
    }

    /// Runs `each` on `cores`, then `finish` with the results.
    pub fn gather_from<T: Send + 'static>(
        &mut self,
        command: impl Into<Option<Command>>,
        cores: CoreSet,
        reply: &mut Reply<'_>,
        each: impl Fn(&mut Cache) -> T + Send + Sync + 'static,
        finish: impl FnOnce(&mut Cache, Vec<T>, &mut Reply<'_>) -> Result<Outcome, CommandError> + 'static,
    ) -> Result<Outcome, CommandError> {
        if CoreSet::only(self.shards.core()).contains_all(cores) {
            let results = cores.iter().map(|_| each(self)).collect();
            return finish(self, results, reply);
        }
        Ok(Gather::new(command.into(), cores, each).then(finish).later())
    }

    /// Like `gather`, but always as a job, even on a single core. `finish` therefore runs after all earlier push
    /// messages have been added to the client's output.
    pub fn gather_job<T: Send + 'static>(
        &mut self,
        command: Command,
        each: impl Fn(&mut Cache) -> T + Send + Sync + 'static,
        finish: impl FnOnce(&mut Cache, Vec<T>, &mut Reply<'_>) -> Result<Outcome, CommandError> + 'static,
    ) -> Job {
        Job::gather(Gather::new(Some(command), self.shards.all_cores(), each).then(finish))
    }

    /// Runs `each` on every core, then replies `OK`.
    pub fn gather_ok(
        &mut self,
        command: Command,
        reply: &mut Reply<'_>,
        each: impl Fn(&mut Cache) + Send + Sync + 'static,
    ) -> Result<Outcome, CommandError> {
        self.gather(command, reply, each, |_, _, reply| {
            reply.ok();
            Ok(Outcome::Done)
        })
    }

    /// Runs `each` on this core now, and on the others without waiting for them.
    pub fn run_on_all_cores(&mut self, each: impl Fn(&mut Cache) + Send + Sync + 'static) {
        each(self);
        self.run_on_other_cores(each);
    }

    /// Runs `each` on the shards of every core, then `finish` with the results.
    pub fn gather_data<T: Send + 'static>(
        &mut self,
        command: impl Into<Option<Command>>,
        reply: &mut Reply<'_>,
        each: impl Fn(&mut Shards) -> T + Send + Sync + 'static,
        finish: impl FnOnce(&mut Cache, Vec<T>, &mut Reply<'_>) -> Result<Outcome, CommandError> + 'static,
    ) -> Result<Outcome, CommandError> {
        let all = self.shards.all_cores();
        self.gather_data_from(command, all, reply, each, finish)
    }

    /// Runs `each` on the shards of `cores`, synchronously if they are all here, then `finish` with the results.
    pub fn gather_data_from<T: Send + 'static>(
        &mut self,
        command: impl Into<Option<Command>>,
        cores: CoreSet,
        reply: &mut Reply<'_>,
        each: impl Fn(&mut Shards) -> T + Send + Sync + 'static,
        finish: impl FnOnce(&mut Cache, Vec<T>, &mut Reply<'_>) -> Result<Outcome, CommandError> + 'static,
    ) -> Result<Outcome, CommandError> {
        if self.shards.held_cores().contains_all(cores) {
            let results = self.shards.map_cores(cores, each);
            return finish(self, results, reply);
        }
        self.gather_from(command, cores, reply, move |cache| each(&mut cache.shards), finish)
    }

    /// Runs `task` on the other cores without waiting for it.
    pub(crate) fn run_on_other_cores(&mut self, task: impl Fn(&mut Cache) + Send + Sync + 'static) {
        self.effects.run_on(self.shards.all_cores().without(self.shards.core()), task);
    }
}
