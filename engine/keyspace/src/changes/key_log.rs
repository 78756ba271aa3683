//! The keys that have changed since a reader last asked, for a command that reads many keys over several ticks.

use std::sync::{Mutex, PoisonError};

use item::Key;

/// With more changes than this, the log only says that anything may have changed.
const HASHES_MAX: usize = 64 * 1024;

/// The hashes of changed keys, from all cores that have been given the log.
#[derive(Debug)]
pub struct KeyLog(Mutex<Option<Vec<u64>>>);

impl Default for KeyLog {
    fn default() -> KeyLog {
        KeyLog(Mutex::new(Some(Vec::new())))
    }
}

impl KeyLog {
    /// The `KeyPlace::hash` of each change since the last call, or `None` if any key may have changed at some time.
    pub fn take(&self) -> Option<Vec<u64>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner).as_mut().map(std::mem::take)
    }

    /// Records a change of one key, or of any.
    pub(super) fn note(&self, key: Option<&Key<'_>>) {
        let mut hashes = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        match (&mut *hashes, key) {
            (Some(hashes), Some(key)) if hashes.len() < HASHES_MAX => hashes.push(key.place.hash),
            _ => *hashes = None,
        }
    }
}
