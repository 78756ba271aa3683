//! Carries a change of the users or of the cluster's secret from its command to the Raft member.

use std::time::Duration;

use cache::{ProposedUsers, UserChange};
use consensus::Order;
use environment::Environment;
use tokio::sync::mpsc::UnboundedSender;
use tokio::sync::oneshot::channel;
use tokio::time::timeout;

/// How often an edit is applied again because another change came first, and the delay in which that one can arrive.
const ATTEMPTS_MAX: u32 = 500;
const RETRY_DELAY: Duration = Duration::from_millis(10);

const STOPPED: &str = "CLUSTERDOWN this node no longer participates in the cluster; see its log";

/// Commits a change, and returns the number of deleted users or an error reply.
pub async fn commit(
    environment: Environment,
    change: &UserChange,
    orders: &UnboundedSender<Order>,
) -> Result<usize, String> {
    for _ in 0..ATTEMPTS_MAX {
        let Some(ProposedUsers { base_version, users, deleted }) = change.propose()? else {
            return rotate_secret(orders).await.map(|()| 0);
        };
        let (reply, outcome) = channel();
        orders.send(Order::Users { base_version, users, reply }).map_err(|_| STOPPED)?;
        if outcome.await.map_err(|_| STOPPED)?? {
            return Ok(deleted);
        }
        let has_arrived = || !matches!(change.propose(), Ok(Some(it)) if it.base_version == base_version);
        let _ = timeout(RETRY_DELAY, environment.until(has_arrived)).await;
    }
    Err("TRYAGAIN other changes of the users kept coming first".to_owned())
}

async fn rotate_secret(orders: &UnboundedSender<Order>) -> Result<(), String> {
    let (reply, outcome) = channel();
    orders.send(Order::RotateSecret(reply)).map_err(|_| STOPPED)?;
    outcome.await.map_err(|_| STOPPED)?
}
