//! DEBUG LOADAOF: reloads the AOF while the server runs.
//!
//! ```text
//!   the AOF is complete and no core serves clients --> all data is removed --> load as at startup
//! ```
//!
//! Invariant: no client sees partial data. If the AOF cannot be read, the server exits, as at startup.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::{self, Receiver};
use std::time::Duration;

use cache::{PrimaryRole, Reload, ReplicaRole, Routing, SaveState};
use environment::FOREVER;
use reactor::WakingSender;
use reactor::{AofReload, CoreMessage};
use settings::LiveSettings;

use crate::persistence::aof::Replay;
use crate::persistence::distributor::Distributor;
use crate::persistence::load;

/// How many times a reload checks whether the AOF is complete before it gives up, and the pause after each.
const TRIES_MAX: u32 = 600;
const PAUSE: Duration = Duration::from_millis(50);

/// Handles reload requests on the control loop.
pub struct Reloader {
    orders: Receiver<Reload>,
    posts: Vec<WakingSender>,
    live: LiveSettings,
    routing: Routing,
    saves: SaveState,
    shared: (ReplicaRole, PrimaryRole),
    stop: Arc<AtomicBool>,
}

impl Reloader {
    /// Registers for reload requests.
    pub fn new(
        (saves, stop): (&SaveState, &Arc<AtomicBool>),
        shared: (ReplicaRole, PrimaryRole),
        routing: Routing,
        live: &LiveSettings,
        posts: Vec<WakingSender>,
    ) -> Reloader {
        let (sender, orders) = mpsc::channel();
        saves.send_reloads(Some(sender));
        Reloader { orders, posts, live: live.clone(), routing, saves: saves.clone(), shared, stop: Arc::clone(stop) }
    }

    /// Reloads the AOF on each request, until the cores have stopped.
    ///
    /// # Errors
    /// The AOF cannot be loaded. The server is told to stop.
    pub async fn run(mut self, has_ended: &dyn Fn() -> bool) -> Result<(), String> {
        let environment = self.live.environment();
        while let Some(reload) = environment
            .until_some(|| if has_ended() { Some(None) } else { self.orders.try_recv().ok().map(Some) })
            .await
        {
            let outcome;
            (outcome, self) = environment.run_job(move || (self.empty().map(|emptied| self.read(emptied)), self)).await;
            let Some(outcome) = outcome else {
                reload.end(Err("the append-only file is not complete yet; see INFO persistence".to_owned()));
                continue;
            };
            reload.end(outcome.clone());
            if outcome.is_err() {
                self.stop.store(true, Ordering::Relaxed);
                return outcome;
            }
        }
        Ok(())
    }

    fn read(&self, (owners, files): AofReload) -> Result<(), String> {
        // Clone, so that a long load does not hold the settings lock.
        let settings = self.live.settings().clone();
        let distribution = Distributor::for_owners(self.live.environment(), self.posts.len(), self.routing, owners);
        let base = files.base.clone();
        let replay = Replay::new(self.live.environment(), files, &settings, self.posts[0].clone(), self.shared.clone());
        let (loader, intakes) = load::open_base(&settings, distribution, (&self.saves, &self.stop), base, replay)?;
        for (post, intake) in self.posts.iter().zip(intakes) {
            post.send(CoreMessage::Load(Box::new(intake)));
        }
        loader.run()
    }

    /// Removes all data once the AOF is complete. Returns `None` if it never is, or the cores have stopped.
    fn empty(&self) -> Option<AofReload> {
        for _ in 0..TRIES_MAX {
            let (answer, emptied) = mpsc::channel();
            self.posts[0].send(CoreMessage::ClearForReload(answer));
            // Wait without a timeout: even a late request clears the data, so the reload must not give up on it.
            if let Some(emptied) = self.live.environment().receive(&emptied, FOREVER).ok()? {
                return Some(emptied);
            }
            self.live.environment().sleep(PAUSE);
        }
        None
    }
}
