//! Chooses whether a request goes to its target directly or through a third node, so that broken links do not cut a
//! node off from the leader.
//!
//! After a failure, the request takes the direct link and several relays at once, and the first path that answers is
//! kept. Trying them in turn would outlast a lease. Requests must therefore be idempotent. An attempt counts as failed
//! until it is confirmed, because a request that times out is simply dropped.

use std::time::Duration;

use cluster::{NodeId, View};
use futures_util::future::{TryFutureExt, select_ok};
use tokio::time::Instant;
use tonic::Status;

use crate::raft::Member;

/// How long a working relay is used before the direct link is tried again.
const DIRECT_RETRY_DELAY: Duration = Duration::from_secs(10);
/// The most relays in one attempt. In a larger cluster, the next attempt takes others.
const RELAYS_MAX: usize = 4;

/// The node that relays a request; `None` for the direct link.
pub type Path = Option<Member>;

/// The route to one target.
#[derive(Default)]
pub struct Route {
    /// Selects the relays that are tried next.
    turn: usize,
    /// The relay of the last successful attempt, and when it was chosen.
    relay: Option<(Member, Instant)>,
    has_failed: bool,
}

impl Route {
    /// Starts an attempt, and returns its paths. Without a `target`, that is any one other node.
    pub fn begin(&mut self, view: &View, own: NodeId, target: Option<NodeId>) -> Vec<Path> {
        if !std::mem::replace(&mut self.has_failed, true) {
            match &mut self.relay {
                Some((relay, since)) if target.is_some() && since.elapsed() >= DIRECT_RETRY_DELAY => {
                    *since = Instant::now();
                    return vec![None, Some(relay.clone())];
                }
                Some((relay, _)) => return vec![Some(relay.clone())],
                None if target.is_some() => return vec![None],
                None => {}
            }
        }
        let others = view.nodes().iter().filter(|node| node.id != own && Some(node.id) != target && !node.is_down);
        let other_count = others.clone().count();
        let first = self.turn.checked_rem(other_count).unwrap_or(0);
        let count = other_count.min(if target.is_some() { RELAYS_MAX } else { 1 });
        self.turn = first + count;
        let relays = others.cycle().skip(first).take(count).filter_map(Member::of);
        target.map(|_| None).into_iter().chain(relays.map(Some)).collect()
    }

    /// Records that the attempt has reached its target.
    pub fn confirm(&mut self, path: Path) {
        self.has_failed = false;
        if self.path() != path {
            self.relay = path.map(|relay| (relay, Instant::now()));
        }
    }

    /// The path of the last successful attempt.
    pub fn path(&self) -> Path {
        self.relay.as_ref().map(|(relay, _)| relay.clone())
    }
}

/// Sends a request on all paths at once. Returns the first reply and its path, or else the last error.
pub async fn first_reply<T, F>(paths: Vec<Path>, send: impl Fn(Path) -> F) -> Result<(T, Path), Status>
where
    F: Future<Output = Result<T, Status>>,
{
    if paths.is_empty() {
        return Err(Status::unavailable("there is no other node"));
    }
    let attempts = paths.into_iter().map(|path| Box::pin(send(path.clone()).map_ok(|reply| (reply, path))));
    select_ok(attempts).await.map(|(first, _)| first)
}

#[cfg(test)]
mod tests {
    use cluster::Node;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_failure_tries_several_relays_at_once_and_keeps_the_one_that_answers() {
        const DIRECT: u16 = 0;
        let id = |number: u16| NodeId::parse(&format!("{number:040x}")).expect("a valid ID");
        let node = |number| Node { ip: "192.0.2.1".to_owned(), bus_port: number, ..Node::new(id(number), 1) };
        let (view, mut route) = (View::new(0, (1..9).map(node).collect()).expect("a valid view"), Route::default());
        let port = |path: &Path| path.as_ref().map_or(DIRECT, |relay| relay.port);
        let mut attempt = |working: u16| {
            let paths = route.begin(&view, id(1), Some(id(2)));
            if let Some(path) = paths.iter().find(|path| port(path) == working) {
                route.confirm(path.clone());
            }
            Vec::from_iter(paths.iter().map(port))
        };
        assert_eq!([DIRECT, 8].map(&mut attempt), [[DIRECT], [DIRECT]]);
        assert_eq!([8, 8].map(&mut attempt), [[DIRECT, 3, 4, 5, 6], [DIRECT, 7, 8, 3, 4]]);
        for working in [8, DIRECT] {
            assert_eq!(attempt(8), [8]);
            tokio::time::advance(DIRECT_RETRY_DELAY).await;
            assert_eq!(attempt(working), [DIRECT, 8]);
        }
        assert_eq!(attempt(DIRECT), [DIRECT]);
    }
}
