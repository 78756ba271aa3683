//! Hands the status document from the thread that builds it to PINION STATUS.

use std::sync::{Arc, Mutex, PoisonError};

/// The latest status of the process, as JSON. The lock is held only to copy a pointer.
#[derive(Clone, Debug, Default)]
pub struct PublishedStatus(Arc<Mutex<Option<Arc<str>>>>);

impl PublishedStatus {
    /// Replaces the document.
    pub fn set(&self, json: Arc<str>) {
        let _freed_after_unlock = self.0.lock().unwrap_or_else(PoisonError::into_inner).replace(json);
    }

    /// The document; `None` before the first sample.
    pub fn get(&self) -> Option<Arc<str>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }
}
