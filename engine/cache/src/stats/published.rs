//! Hands the status document from the thread that builds it to PINION STATUS.

use std::sync::{Arc, Mutex, PoisonError};

/// The latest status of the process, as JSON. The lock is held only to copy a pointer.
#[derive(Clone, Debug, Default)]
pub struct PublishedStatus(Arc<Mutex<Option<TimedJson>>>);

type TimedJson = (Arc<str>, u64);

impl PublishedStatus {
    /// Replaces the document. `mono_us` is the time of its sample.
    pub fn set(&self, json: Arc<str>, mono_us: u64) {
        let _freed_after_unlock = self.0.lock().unwrap_or_else(PoisonError::into_inner).replace((json, mono_us));
    }

    /// The document and its time; `None` before the first sample.
    pub fn get(&self) -> Option<TimedJson> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }
}
