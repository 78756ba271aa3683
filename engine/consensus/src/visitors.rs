//! Bounds what the peers of the cluster port can hold before they have authenticated.
//!
//! Invariants
//! - At most `UNAUTHENTICATED_MAX` such connections are open. A new one displaces the oldest, so it never waits.
//! - Each is closed after `AUTHENTICATION_TIMEOUT`, or after `REQUESTS_MAX` requests.

use std::collections::VecDeque;
use std::future::pending;
use std::net::IpAddr;
use std::sync::atomic::{AtomicBool, AtomicU32, Ordering};
use std::sync::{Arc, OnceLock, Weak};
use std::time::Duration;

use tokio::sync::Notify;
use tokio::time::{Instant, timeout_at};
use tonic::{Request, Status};

const UNAUTHENTICATED_MAX: usize = 64;
const AUTHENTICATION_TIMEOUT: Duration = Duration::from_secs(10);
/// Enough for a health check, and for a tool that uses reflection.
const REQUESTS_MAX: u32 = 16;

/// The peer of an incoming connection.
// Atomics: shared by the connection and the tasks of its requests.
#[derive(Debug)]
pub struct Visitor {
    pub address: IpAddr,
    arrived_at: Instant,
    is_authenticated: AtomicBool,
    request_count: AtomicU32,
    dismissal: Notify,
    /// The error that all its requests get, if it is not served at all.
    refusal: OnceLock<&'static str>,
}

impl Visitor {
    /// The sender of a request.
    pub fn of<T>(request: &Request<T>) -> Option<&Visitor> {
        request.extensions().get::<Option<Arc<Visitor>>>()?.as_deref()
    }

    /// Counts a request for any service, before its body is read.
    pub fn check_request(request: Request<()>) -> Result<Request<()>, Status> {
        let visitor = Visitor::of(&request).ok_or_else(|| Status::unavailable("the connection is closed"))?;
        if !visitor.is_authenticated() && visitor.request_count.fetch_add(1, Ordering::Relaxed) >= REQUESTS_MAX {
            visitor.dismissal.notify_one();
            return Err(Status::resource_exhausted("too many requests without authentication"));
        }
        visitor.refusal.get().copied().map_or(Ok(request), |why| Err(Status::unauthenticated(why)))
    }

    pub fn refuse(&self, why: &'static str) {
        self.refusal.get_or_init(|| why);
    }

    /// Lifts the limits.
    pub fn authenticate(&self) {
        self.is_authenticated.store(true, Ordering::Relaxed);
    }

    fn is_authenticated(&self) -> bool {
        self.is_authenticated.load(Ordering::Relaxed)
    }

    /// Completes when the connection has to be closed.
    pub async fn dismissed(&self) {
        let _ = timeout_at(self.arrived_at + AUTHENTICATION_TIMEOUT, self.dismissal.notified()).await;
        if self.is_authenticated() {
            pending().await
        }
    }
}

/// The unauthenticated peers of one listener, oldest first.
#[derive(Default)]
pub struct Visitors(VecDeque<Weak<Visitor>>);

impl Visitors {
    /// Registers a new connection.
    pub fn add(&mut self, address: IpAddr) -> Arc<Visitor> {
        self.0.retain(|visitor| visitor.upgrade().is_some_and(|visitor| !visitor.is_authenticated()));
        if self.0.len() >= UNAUTHENTICATED_MAX
            && let Some(oldest) = self.0.pop_front().and_then(|oldest| oldest.upgrade())
        {
            oldest.dismissal.notify_one();
        }
        let (is_authenticated, request_count, dismissal, refusal) = Default::default();
        let arrived_at = Instant::now();
        let visitor = Arc::new(Visitor { address, arrived_at, is_authenticated, request_count, dismissal, refusal });
        self.0.push_back(Arc::downgrade(&visitor));
        visitor
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt;

    use super::*;

    const PEER: IpAddr = IpAddr::V4(std::net::Ipv4Addr::LOCALHOST);

    fn request(visitor: &Arc<Visitor>) -> Result<(), tonic::Code> {
        let mut request = Request::new(());
        request.extensions_mut().insert(Some(Arc::clone(visitor)));
        Visitor::check_request(request).map(drop).map_err(|status| status.code())
    }

    fn is_dismissed(visitor: &Visitor) -> bool {
        visitor.dismissed().now_or_never().is_some()
    }

    #[tokio::test(start_paused = true)]
    async fn only_unauthenticated_peers_are_dismissed() {
        let mut visitors = Visitors::default();
        let (node, talker) = (visitors.add(PEER), visitors.add(PEER));
        node.authenticate();
        for _ in 0..REQUESTS_MAX {
            assert_eq!((request(&node), request(&talker), is_dismissed(&talker)), (Ok(()), Ok(()), false));
        }
        assert_eq!((request(&node), request(&talker)), (Ok(()), Err(tonic::Code::ResourceExhausted)));
        assert!(is_dismissed(&talker));
        drop(talker);

        let silent: Vec<_> = (0..=UNAUTHENTICATED_MAX).map(|_| visitors.add(PEER)).collect();
        assert_eq!([&silent[0], &silent[1], &node].map(|it| is_dismissed(it)), [true, false, false]);
        tokio::time::advance(AUTHENTICATION_TIMEOUT * 2).await;
        assert_eq!([&silent[1], &node].map(|it| is_dismissed(it)), [true, false]);
    }
}
