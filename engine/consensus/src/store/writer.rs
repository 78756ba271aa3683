//! Runs writes to the file in order, on a thread that may block, so that Raft keeps answering during a slow sync.
//!
//! Invariant: after one write has failed, all later ones fail until the file is reopened. So it never has a gap.

use std::io;
use std::time::Duration;

use redb::{Durability, WriteTransaction};
use tokio::sync::oneshot;
use tokio::time::Instant;

use super::Store;
use crate::member::lock;

/// How long a write stays unsynced if no other follows.
const SYNC_DELAY: Duration = Duration::from_millis(200);

type Write = Box<dyn FnOnce(&WriteTransaction) -> io::Result<()> + Send>;
type OnSynced = Box<dyn FnOnce(io::Result<()>) + Send>;

/// The writes that wait for the disk. Raft has only a few in flight.
#[derive(Default)]
pub(super) struct Queue {
    writes: Vec<Write>,
    waiting: Vec<OnSynced>,
    is_running: bool,
    /// The number of writes so far.
    count: u64,
    pub failure: Option<String>,
    /// How long the latest sync took.
    pub sync_time: Duration,
    /// When the transaction in progress began.
    began: Option<Instant>,
}

impl Store {
    /// For how long a write has been waiting for the disk.
    pub(crate) fn busy_for(&self) -> Duration {
        lock(&self.0.queue).began.map_or(Duration::ZERO, |began| began.elapsed())
    }

    /// Why a write has failed since the file was opened, if one has.
    pub(crate) fn failure(&self) -> Option<String> {
        lock(&self.0.queue).failure.clone()
    }

    /// Queues a write that is synced with the next one, or after a moment. A node that has lost its configuration file
    /// depends on the applied state being recent.
    ///
    /// # Errors
    /// An earlier write has failed.
    pub(super) fn write_later(
        &self,
        write: impl FnOnce(&WriteTransaction) -> io::Result<()> + Send + 'static,
    ) -> io::Result<()> {
        self.submit(Box::new(write), None);
        let (store, count) = (self.clone(), lock(&self.0.queue).count);
        tokio::spawn(async move {
            tokio::time::sleep(SYNC_DELAY).await;
            if lock(&store.0.queue).count == count {
                // `failure` has the error.
                let _ = store.sync().await;
            }
        });
        self.failure().map_or(Ok(()), |failure| Err(io::Error::other(failure)))
    }

    /// Queues a write, and waits until it is on disk.
    pub(super) async fn write_synced(
        &self,
        write: impl FnOnce(&WriteTransaction) -> io::Result<()> + Send + 'static,
    ) -> io::Result<()> {
        let (done, result) = oneshot::channel();
        self.submit(Box::new(write), Some(Box::new(move |result| _ = done.send(result))));
        result.await.map_err(io::Error::other)?
    }

    /// Queues a write. With `on_synced` it is synced, and the function gets the result.
    pub(super) fn submit(&self, write: Write, on_synced: Option<OnSynced>) {
        let mut queue = lock(&self.0.queue);
        queue.writes.push(write);
        queue.count += 1;
        queue.waiting.extend(on_synced);
        if !std::mem::replace(&mut queue.is_running, true) {
            drop(queue);
            let store = self.clone();
            // Other jobs wait for commits, so this one must not wait for their threads.
            if self.0.environment.spawn_job(move || while store.write_batch() {}).is_err() {
                while self.write_batch() {}
            }
        }
    }

    /// Commits all queued writes in one transaction. False if there were none.
    fn write_batch(&self) -> bool {
        let mut queue = lock(&self.0.queue);
        let (writes, waiting) = (std::mem::take(&mut queue.writes), std::mem::take(&mut queue.waiting));
        queue.is_running = !writes.is_empty();
        if !queue.is_running {
            return false;
        }
        let (earlier_failure, began) = (queue.failure.clone(), Instant::now());
        queue.began = Some(began);
        drop(queue);
        let failure = earlier_failure.or_else(|| {
            let durability = if waiting.is_empty() { Durability::None } else { Durability::Immediate };
            let write = || self.write(durability, |transaction| writes.into_iter().try_for_each(|it| it(transaction)));
            self.0.environment.write_with(write).err().map(|error| error.to_string())
        });
        let mut queue = lock(&self.0.queue);
        queue.failure.clone_from(&failure);
        queue.began = None;
        if !waiting.is_empty() {
            queue.sync_time = began.elapsed();
        }
        drop(queue);
        for on_synced in waiting {
            on_synced(failure.clone().map_or(Ok(()), |failure| Err(io::Error::other(failure))));
        }
        true
    }
}
