//! Keeps a link to each primary of the home, follows its migrations and failovers, and knows which links are down.
//!
//! Invariant: the cores learn a slot's link in the same step in which calls begin to use it.

use super::link::{Caller, Link};
use super::{Home, HomeEvent, LINK_COUNT};
use client::{Layout, SLOT_COUNT};
use std::collections::HashMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;
use tokio::sync::Notify;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, timeout};

/// The least time between two searches for the layout.
const REFRESH_PAUSE: Duration = Duration::from_millis(100);
/// The next node is asked too if one has not answered within this time.
const HEDGE_AFTER: Duration = Duration::from_millis(500);
/// The link of unassigned slots, which never connects.
const NO_LINK: u16 = LINK_COUNT - 1;

pub(super) struct Router {
    pub home: Arc<Home>,
    pub health: Arc<Health>,
    routes: Mutex<(Layout, Vec<Link>)>,
}

/// The state of all links. The template counts as failing while any is down.
pub(super) struct Health {
    home: Arc<Home>,
    /// `NO_LINK` stands for the home as a whole, until its layout is known.
    links: Mutex<HashMap<u16, LinkHealth>>,
    /// Asks for the layout to be refreshed.
    pub is_outdated: Notify,
}

#[derive(Default)]
struct LinkHealth {
    /// When its last answered proof was sent, in Unix time.
    confirmed_ms: u64,
    /// Since when it is down, and why.
    fault: Option<(Instant, String)>,
}

impl Router {
    pub fn new(home: Arc<Home>) -> Router {
        let links = Mutex::new([(NO_LINK, LinkHealth::default())].into());
        let health = Arc::new(Health { home: home.clone(), links, is_outdated: Notify::new() });
        let layout = Layout { nodes: home.template.seeds.clone(), ..Layout::default() };
        Router { home, health, routes: Mutex::new((layout, Vec::new())) }
    }

    /// The link of a slot, and its number.
    pub fn link(&self, slot: u16) -> (Option<Caller>, u16) {
        let (layout, links) = &*self.routes();
        let link = layout.primary(slot).and_then(|address| links.iter().find(|link| link.address == *address));
        link.map_or((None, NO_LINK), |link| (Some(link.caller.clone()), link.number))
    }

    /// Refreshes the layout whenever it may be outdated. Never returns.
    pub async fn follow_layout(self: Arc<Router>) {
        loop {
            match self.search().await {
                Ok(found) => self.adopt(found),
                Err(why) => self.health.note_down(NO_LINK, &why),
            }
            sleep(REFRESH_PAUSE).await;
            self.health.is_outdated.notified().await;
        }
    }

    /// Returns the first answer of any node.
    async fn search(&self) -> Result<Layout, String> {
        let (mut asked, mut first_error) = (JoinSet::new(), None);
        let mut nodes = self.routes().0.nodes.clone().into_iter();
        // A node that is cut off from its cluster answers with an old layout, so the next search begins with another.
        self.routes().0.nodes.rotate_left(1);
        loop {
            if let Some(address) = nodes.next() {
                let home = self.home.clone();
                asked.spawn(async move { home.target.discover(&address).await });
            }
            match timeout(HEDGE_AFTER, asked.join_next()).await {
                Ok(Some(Ok(Ok(found)))) => return Ok(found),
                Ok(Some(Ok(Err(why)))) => _ = first_error.get_or_insert(why),
                Ok(None) => return Err(first_error.unwrap_or_default()),
                Ok(Some(Err(_))) | Err(_) => {}
            }
        }
    }

    fn adopt(&self, found: Layout) {
        let (layout, links) = &mut *self.routes();
        layout.adopt(found, &self.home.template.seeds);
        let mut routes = vec![NO_LINK; usize::from(SLOT_COUNT)];
        // Links that leave still hold their numbers, so each slot that gets another link gets another number.
        for (first, last, address) in &layout.ranges {
            let known = links.iter().find(|link| link.address == *address).map(|link| link.number);
            let free = || (0..NO_LINK).find(|number| links.iter().all(|link| link.number != *number));
            let Some(number) = known.or_else(free) else { continue };
            links.extend(known.is_none().then(|| Link::start(&self.home, &self.health, number, address.clone())));
            (*first..=*last).for_each(|slot| routes[usize::from(slot)] = number);
        }
        links.retain(|link| layout.has_primary(&link.address));
        self.home.sink.home(HomeEvent::Routes(routes));
        self.health.change(|health| {
            health.retain(|number, _| links.iter().any(|link| link.number == *number));
            links.iter().for_each(|link| _ = health.entry(link.number).or_default());
        });
    }

    fn routes(&self) -> MutexGuard<'_, (Layout, Vec<Link>)> {
        self.routes.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Health {
    /// Why a link is down, and for how long it has been.
    pub fn fault(&self, number: u16) -> Option<(Duration, String)> {
        self.links().get(&number)?.fault.as_ref().map(|(since, why)| (since.elapsed(), why.clone()))
    }

    pub fn note_down(&self, number: u16, why: &str) {
        self.is_outdated.notify_one();
        self.change(|links| {
            let Some(link) = links.get_mut(&number) else { return };
            if link.fault.is_none() {
                tracing::warn!(origin = self.home.template.name, error = why, "the link to the home is down");
            }
            link.fault = Some((link.fault.take().map_or_else(Instant::now, |(since, _)| since), why.to_owned()));
        });
    }

    pub fn note_confirmed(&self, number: u16, sent_ms: u64) {
        self.change(|links| {
            let Some(link) = links.get_mut(&number) else { return };
            if link.fault.take().is_some() {
                tracing::info!(origin = self.home.template.name, "the link to the home is up");
            }
            link.confirmed_ms = sent_ms;
        });
    }

    fn change(&self, change: impl FnOnce(&mut HashMap<u16, LinkHealth>)) {
        let (mut links, context) = (self.links(), self.home.context());
        change(&mut links);
        context.sink.failing(links.values().any(|link| link.fault.is_some()));
        context.sink.caught_up(links.values().map(|link| link.confirmed_ms).min().unwrap_or(0));
        let up_count = links.values().filter(|link| link.fault.is_none() && link.confirmed_ms > 0).count();
        context.count(|stats| stats.connections = up_count as u64);
    }

    fn links(&self) -> MutexGuard<'_, HashMap<u16, LinkHealth>> {
        self.links.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
