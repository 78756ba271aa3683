//! Threads, event loops, and the blocking jobs of those loops.

use std::cell::OnceCell;
use std::path::Path;
use std::pin::pin;
use std::sync::mpsc::{self, Receiver};
use std::time::Duration;
use std::{fs, io, thread};

use tokio::runtime::{Builder, Runtime};
use tokio::sync::oneshot;

use crate::handle::Environment;
use crate::waiting::FOREVER;

/// The name of the threads that run jobs. Beyond one per event loop, they exist only while there are jobs.
pub const JOB_THREAD: &str = "pinion-io";

/// Jobs do not queue, since some wait for seconds. Their number is bounded by the clients and the other nodes.
const JOBS_MAX: usize = 1 << 16;
/// Tokio ends a thread that has had no job for 10 s.
const KEEP_THREAD_EVERY: Duration = Duration::from_secs(4);
/// How many milliseconds the kernel gets to release a thread that has ended.
const RELEASE_MS_MAX: usize = 1000;

/// The process has reached one of its limits.
#[derive(Debug, thiserror::Error)]
pub enum StartError {
    /// A thread cannot be started.
    #[error("cannot start a thread: {0}; raise the limit of processes (ulimit -u)")]
    Thread(io::Error),
    /// An event loop cannot be created.
    #[error("cannot start an event loop: {0}; raise the limit of open files (ulimit -n)")]
    EventLoop(io::Error),
}

impl From<StartError> for String {
    fn from(error: StartError) -> String {
        error.to_string()
    }
}

/// A thread. It continues if its handle is dropped.
pub struct Thread<T> {
    environment: Environment,
    receiver: Receiver<T>,
    outcome: OnceCell<T>,
}

impl<T> Thread<T> {
    /// True if `join` would not wait.
    pub fn is_finished(&self) -> bool {
        self.outcome.get().is_some() || self.receiver.try_recv().is_ok_and(|value| self.outcome.set(value).is_ok())
    }

    /// Waits for its result.
    pub fn join(self) -> T {
        let receive = || self.environment.receive(&self.receiver, FOREVER).expect("a panic aborts the process");
        self.outcome.into_inner().unwrap_or_else(receive)
    }
}

/// Creates an event loop for [`Environment::run_loop`].
pub fn event_loop() -> Result<Runtime, StartError> {
    Builder::new_current_thread()
        .enable_all()
        .thread_name(JOB_THREAD)
        .max_blocking_threads(JOBS_MAX)
        .build()
        .map_err(StartError::EventLoop)
}

impl Environment {
    /// Starts a thread.
    pub fn spawn<T: Send + 'static>(
        self,
        name: &str,
        run: impl FnOnce() -> T + Send + 'static,
    ) -> Result<Thread<T>, StartError> {
        let (done, receiver) = mpsc::channel();
        let run: Box<dyn FnOnce() + Send> = Box::new(move || _ = done.send(run()));
        match self.simulation {
            None => _ = thread::Builder::new().name(name.to_owned()).spawn(run).map_err(StartError::Thread)?,
            Some(simulation) => simulation.spawn(name, run),
        }
        Ok(Thread { environment: self, receiver, outcome: OnceCell::new() })
    }

    /// Starts a job that may block, on a new thread.
    pub fn spawn_job<T: Send + 'static>(
        self,
        job: impl FnOnce() -> T + Send + 'static,
    ) -> Result<Thread<T>, StartError> {
        self.spawn(JOB_THREAD, job)
    }

    /// Runs `side` on a new thread and `main` on this one, and returns both results.
    pub fn run_both<A: Send, B>(
        self,
        side: impl FnOnce() -> A + Send,
        main: impl FnOnce() -> B,
    ) -> Result<(A, B), StartError> {
        let (mut of_side, mut of_main) = (None, None);
        let (side, main) = (|| of_side = Some(side()), || of_main = Some(main()));
        match self.simulation {
            None => thread::scope(|scope| thread::Builder::new().spawn_scoped(scope, side).map(|_| main()))
                .map_err(StartError::Thread)?,
            Some(simulation) => simulation.run_both(Box::new(side), Box::new(main)),
        }
        Ok(of_side.zip(of_main).expect("both have run"))
    }

    /// Gives an event loop one job thread that stays. At the limit of processes, Tokio queues a job if the loop has
    /// such a thread, and panics otherwise.
    pub fn keep_job_thread(self, runtime: &Runtime) -> Result<(), StartError> {
        if self.simulation.is_some() {
            return Ok(());
        }
        // A trial thread shows that there is room. It counts against the limit until it has left /proc.
        let trial =
            thread::Builder::new().spawn(|| fs::canonicalize("/proc/thread-self")).map_err(StartError::Thread)?;
        let task = trial.join().ok().and_then(Result::ok);
        for _ in (0..RELEASE_MS_MAX).take_while(|_| task.as_deref().is_some_and(Path::exists)) {
            thread::sleep(Duration::from_millis(1));
        }
        runtime.spawn_blocking(|| ());
        runtime.spawn(async {
            loop {
                tokio::time::sleep(KEEP_THREAD_EVERY).await;
                tokio::task::spawn_blocking(|| ());
            }
        });
        Ok(())
    }

    /// Runs an event loop until `work` is complete. Its other tasks are dropped, and jobs that still run are abandoned,
    /// since one may hang on a dead disk.
    pub fn run_loop<T>(self, runtime: Runtime, work: impl Future<Output = T>) -> T {
        let mut outcome = None;
        {
            let work = pin!(async { outcome = Some(work.await) });
            match self.simulation {
                None => runtime.block_on(work),
                Some(simulation) => simulation.run_loop(&runtime, work),
            }
        }
        runtime.shutdown_background();
        outcome.expect("the work is complete")
    }

    /// Starts a job that may block, on a thread with the priority of the calling event loop.
    pub fn start_job(self, job: impl FnOnce() + Send + 'static) {
        let job: Box<dyn FnOnce() + Send> = Box::new(job);
        match self.simulation {
            None => drop(tokio::task::spawn_blocking(job)),
            Some(simulation) => simulation.spawn(JOB_THREAD, job),
        }
    }

    /// Like `start_job`, and completes with the job's result.
    pub async fn run_job<T: Send + 'static>(self, job: impl FnOnce() -> T + Send + 'static) -> T {
        let (done, outcome) = oneshot::channel();
        self.start_job(move || _ = done.send(job()));
        outcome.await.expect("a job runs while its event loop does")
    }
}
