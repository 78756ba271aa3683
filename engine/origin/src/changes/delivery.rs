//! Delivers changed keys to the cache, and tracks how far it has applied them.
//!
//! Invariants
//! - A position counts as applied only when all keys before it are, in whatever order the cache completes the calls.

use crate::postgres::Failure;
use crate::state::Origin;
use std::collections::VecDeque;
use tokio::sync::oneshot;

pub(super) const CALL_KEYS_MAX: usize = 1024;
const CALLS_IN_FLIGHT_MAX: usize = 32;

#[derive(Default)]
pub(super) struct Delivery {
    /// The position up to which the cache has applied all keys. It is a WAL position or the number of a heartbeat,
    /// whichever the caller passes to `mark`.
    pub applied: u64,
    /// For each unfinished call to the cache: its completion signal, and the latest position marked after it, or 0.
    in_flight: VecDeque<(oneshot::Receiver<()>, u64)>,
}

impl Delivery {
    /// Passes changed keys to the cache. Waits first if too many calls are in flight.
    pub async fn send(&mut self, origin: &Origin, keys: Vec<Vec<u8>>) -> Result<(), Failure> {
        assert!(keys.len() <= CALL_KEYS_MAX);
        if self.in_flight.len() == CALLS_IN_FLIGHT_MAX {
            self.progress().await?;
        }
        let (sender, receiver) = oneshot::channel();
        self.in_flight.push_back((receiver, 0));
        origin.count(|stats| stats.changes += keys.len() as u64);
        origin.sink.changed(keys, Box::new(move || sender.send(()).unwrap_or_default()));
        Ok(())
    }

    /// Notes that all keys before `position` have been sent.
    pub fn mark(&mut self, position: u64) {
        let latest = self.in_flight.back_mut().map_or(&mut self.applied, |(_, marked)| marked);
        *latest = position.max(*latest);
    }

    /// Waits for the oldest call, or for ever if there is none. Safe to cancel.
    pub async fn progress(&mut self) -> Result<(), Failure> {
        let Some((receiver, position)) = self.in_flight.front_mut() else { return std::future::pending().await };
        receiver.await.map_err(|_| "the cache did not apply a change")?;
        self.applied = self.applied.max(*position);
        self.in_flight.pop_front();
        Ok(())
    }
}
