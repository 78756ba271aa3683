//! Carries a change of the users from an ACL command to the Raft member.

use std::sync::mpsc::channel;
use std::time::Duration;

use cache::{ProposedUsers, UserChange};
use consensus::Order;
use environment::{Environment, FOREVER};
use tokio::sync::mpsc::UnboundedSender;

/// How often an edit is applied again because another change came first, and the delay in which that one can arrive.
const ATTEMPTS_MAX: u32 = 500;
const RETRY_DELAY: Duration = Duration::from_millis(10);

const STOPPED: &str = "CLUSTERDOWN this node no longer participates in the cluster; see its log";

/// Commits a change, and returns the number of deleted users or an error reply.
pub fn commit(environment: Environment, change: &UserChange, orders: &UnboundedSender<Order>) -> Result<usize, String> {
    for _ in 0..ATTEMPTS_MAX {
        let (ProposedUsers { base_version, users, deleted }, (reply, outcome)) = (change.propose()?, channel());
        orders.send(Order::Users { base_version, users, reply }).map_err(|_| STOPPED)?;
        if environment.receive(&outcome, FOREVER).map_err(|_| STOPPED)?? {
            return Ok(deleted);
        }
        environment.wait_until(RETRY_DELAY, || !change.propose().is_ok_and(|it| it.base_version == base_version));
    }
    Err("TRYAGAIN other changes of the users kept coming first".to_owned())
}
