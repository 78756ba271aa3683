//! Sends a request to the primary of its key, and follows migrations and failovers.
//!
//! Invariant: a write is repeated only if it is known not to have run.

use std::collections::HashMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use client::{Address, Backoff, Layout, Value, key_slot};
use tokio::time::{sleep, timeout};

use crate::Error;
use crate::builder::Options;
use crate::connection::{Connection, closed};
use crate::link::Link;
use crate::proof::{Proof, now_ns};
use crate::store::Store;

const RETRY_DELAYS: Backoff = Backoff::new(Duration::from_millis(5), Duration::from_millis(200)).starting_at_zero();
/// A node gets this share of the timeout to accept a connection, which leaves time to try others.
const CONNECT_DIVISOR: u32 = 3;

/// Whether a request may be sent again after its connection was lost.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Access {
    Read,
    Write,
}

/// The replies to a request, of which the first is not an error.
pub struct Answer {
    pub replies: Vec<Value>,
    pub proof: Arc<Proof>,
    /// The proof's generation and the time, from before the request was sent.
    pub generation: u64,
    pub sent_ns: u64,
}

/// A link, once it is open. Its lock is held while it is being opened.
type LinkCell = Arc<tokio::sync::Mutex<Option<Arc<Link>>>>;

#[derive(Default)]
struct Routes {
    /// Its nodes are in the order in which to ask them for a new one.
    layout: Layout,
    links: HashMap<Address, LinkCell>,
    /// Counts the attempts to refresh it.
    version: u64,
}

pub struct Router {
    pub options: Options,
    pub store: Arc<Store>,
    routes: Mutex<Routes>,
    refreshing: tokio::sync::Mutex<()>,
}

/// What one request has done so far.
#[derive(Default)]
struct Attempts {
    last_error: Option<Error>,
    /// The link on which it waits.
    link: Option<Arc<Link>>,
}

impl Router {
    pub async fn start(options: Options) -> Result<Router, Error> {
        let layout = Layout { nodes: options.seeds.clone(), ..Layout::default() };
        let routes = Mutex::new(Routes { layout, ..Routes::default() });
        let store = Arc::new(Store::new(options.max_bytes));
        let router = Router { options, store, routes, refreshing: Default::default() };
        router.refresh(0).await?;
        // Reports a wrong server or missing permissions now. A node that is down must not keep an application from
        // using the others.
        match router.link(0).await {
            Err(error @ (Error::Config(_) | Error::Server(_))) if !error.is_temporary_refusal() => Err(error),
            Ok(_) | Err(_) => Ok(router),
        }
    }

    /// Sends `commands`, which all belong to the slot of `key`.
    pub async fn call(&self, key: &[u8], commands: &[&[&[u8]]], access: Access) -> Result<Answer, Error> {
        let mut attempts = Attempts::default();
        let outcome = timeout(self.options.timeout, self.retry(key_slot(key), commands, access, &mut attempts)).await;
        outcome.unwrap_or_else(|_| match attempts.link {
            Some(link) => {
                link.close();
                Err(Error::Timeout)
            }
            None => Err(attempts.last_error.unwrap_or(Error::Timeout)),
        })
    }

    async fn retry(
        &self,
        slot: u16,
        commands: &[&[&[u8]]],
        access: Access,
        attempts: &mut Attempts,
    ) -> Result<Answer, Error> {
        let mut delays = RETRY_DELAYS;
        loop {
            let version = self.routes().version;
            let (error, may_have_run) = match self.link(slot).await {
                Ok(link) => match exchange(attempts.link.insert(link), commands).await {
                    Ok(answer) => return Ok(answer),
                    Err(failure) => failure,
                },
                Err(error) => (error, false),
            };
            let is_lost = matches!(error, Error::Io(_) | Error::Timeout) && (!may_have_run || access == Access::Read);
            if !is_lost && !error.is_temporary_refusal() {
                return Err(error);
            }
            *attempts = Attempts { last_error: Some(error), link: None };
            sleep(delays.next_delay()).await;
            // If no node answers, the old layout may still be right.
            let _ = self.refresh(version).await;
        }
    }

    async fn link(&self, slot: u16) -> Result<Arc<Link>, Error> {
        let (address, cell) = {
            let Routes { layout, links, .. } = &mut *self.routes();
            let address =
                layout.primary(slot).ok_or_else(|| Error::Server("CLUSTERDOWN Hash slot not served".to_owned()))?;
            (address.clone(), links.entry(address.clone()).or_default().clone())
        };
        let open = async {
            let mut cell = cell.lock().await;
            if let Some(link) = cell.as_ref().filter(|link| !link.is_closed()) {
                return Ok(link.clone());
            }
            Ok(cell.insert(Arc::new(Link::open(&address, &self.options, &self.store).await?)).clone())
        };
        timeout(self.options.timeout / CONNECT_DIVISOR, open).await.unwrap_or(Err(Error::Timeout))
    }

    /// Asks the nodes for the layout, unless that was done since `version`.
    async fn refresh(&self, version: u64) -> Result<(), Error> {
        let _turn = self.refreshing.lock().await;
        let (nodes, mut outcome) = (self.routes().layout.nodes.clone(), Ok(()));
        if self.routes().version != version {
            return outcome;
        }
        for address in &nodes {
            // Even if this request is cancelled, the next one begins with another node.
            self.routes().layout.nodes.rotate_left(1);
            let found = timeout(self.options.timeout / CONNECT_DIVISOR, discover(address, &self.options)).await;
            outcome = found.unwrap_or(Err(Error::Timeout)).map(|found| self.routes().adopt(found, &self.options.seeds));
            if outcome.is_ok() {
                break;
            }
        }
        self.routes().version += 1;
        outcome
    }

    fn routes(&self) -> MutexGuard<'_, Routes> {
        self.routes.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Routes {
    fn adopt(&mut self, found: Layout, seeds: &[Address]) {
        self.layout.adopt(found, seeds);
        self.links.retain(|address, _| self.layout.has_primary(address));
    }
}

/// The error comes with whether the commands may have run.
async fn exchange(link: &Link, commands: &[&[&[u8]]]) -> Result<Answer, (Error, bool)> {
    let (generation, sent_ns, mut bytes) = (link.proof.generation(), now_ns(), Vec::new());
    commands.iter().for_each(|args| client::encode(*args, &mut bytes));
    let receiver = link.send(bytes, commands.len()).await.ok_or_else(|| (closed(), false))?;
    let mut replies = receiver.await.map_err(|_| (closed(), true))?;
    replies[0] = Error::check(std::mem::replace(&mut replies[0], Value::Null)).map_err(|error| (error, false))?;
    Ok(Answer { replies, proof: link.proof.clone(), generation, sent_ns })
}

/// Asks one node, on a connection of its own. A single server has all slots.
async fn discover(address: &Address, options: &Options) -> Result<Layout, Error> {
    let mut connection = Connection::open(address, options).await?;
    if !connection.has("mode", "cluster") {
        if !connection.has("role", "master") {
            return Err(Error::Config(format!("{address} is a replica, whose lag has no bound; use its primary")));
        }
        return Ok(Layout::single(address));
    }
    let slots = connection.call(&[b"CLUSTER", b"SLOTS"]).await?;
    let layout = Layout::from_cluster_slots(&slots, address).ok_or_else(Error::unexpected_reply)?;
    if layout.ranges.is_empty() {
        return Err(Error::Server(format!("CLUSTERDOWN {address} knows of no assigned slots")));
    }
    Ok(layout)
}
