//! DEBUG LOADAOF: reloads the AOF while the server runs.
//!
//! ```text
//! DEBUG LOADAOF --Reload--> a background thread clears the dataset and replays the AOF --> outcome
//! ```
//!
//! The server owns the files and the thread.

use std::sync::mpsc::Sender;
use std::sync::{Arc, OnceLock};

use crate::persistence::SaveState;

/// A reload request and its outcome, shared by the requesting core and the loading thread.
#[derive(Clone, Debug, Default)]
pub struct Reload(Arc<OnceLock<Result<(), String>>>);

impl Reload {
    /// Reports the outcome. A reload fails if the AOF is incomplete or the server is shutting down.
    pub fn end(&self, outcome: Result<(), String>) {
        // A reload has only one outcome, so `set` cannot fail.
        let _ = self.0.set(outcome);
    }

    /// The outcome; `None` while the reload is in progress.
    pub(crate) fn outcome(&self) -> Option<&Result<(), String>> {
        self.0.get()
    }
}

impl SaveState {
    /// Sets the channel for reload requests; `None` disables them.
    pub fn send_reloads(&self, orders: Option<Sender<Reload>>) {
        *self.lock_reloads() = orders;
    }

    /// Requests a reload; `None` if reloads are disabled.
    pub fn reload(&self) -> Option<Reload> {
        let reload = Reload::default();
        self.lock_reloads().as_ref()?.send(reload.clone()).ok()?;
        self.notify();
        Some(reload)
    }
}
