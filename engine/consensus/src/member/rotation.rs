//! Creates and replaces the cluster's secret.
//!
//! ```text
//!   request --> due --no forgotten node gets the log--> new and old secret --all nodes have it--> only the new
//! ```
//!
//! Invariants
//! - Two members always share a secret, even if one has been down since before the request.
//! - A node that was forgotten before the request never receives the new secret, and cannot join with the old one.

use std::sync::Arc;

use cluster::{Change, NodeId, UserTable};
use openraft::async_runtime::WatchReceiver;
use tonic::Request;

use super::users::UserState;
use super::{CHANGE_TIMEOUT, Member, lock};
use crate::credentials::Credentials;
use crate::error::Error;

const UNSUPPORTED: &str =
    "TRYAGAIN the secret can be replaced once the cluster has a majority, and all nodes are upgraded";
const INCOMPLETE: &str = "TRYAGAIN the old secret stays valid until every node has the new one; start or forget the \
                          nodes that are down";

impl Member {
    /// Forgets a node on an operator's command, and replaces the secret that it knows. The cluster may have forgotten
    /// it already, which alone changes no secret: such nodes are expected back.
    pub(super) async fn lock_out(&self, node: NodeId) -> Result<(), Error> {
        let view = self.known_view();
        let epoch = match view.node(node) {
            Some(_) => self.propose(Change::Forget { node }).await?.map_err(Error::Refused)?,
            None => view.epoch(),
        };
        let member = self.clone();
        tokio::spawn(async move {
            // Tools send CLUSTER FORGET to every node, and one new secret is enough.
            if let Err(why) = member.request_rotation(epoch, |table| table.rotation.epoch < epoch).await {
                tracing::warn!("node {node} still knows the cluster's secret; run PINION ROTATE-SECRET later: {why}");
            }
        });
        Ok(())
    }

    /// Replaces the secret, and waits until the old one is invalid. The error is an error reply.
    pub(super) async fn rotate_secret(&self) -> Result<(), String> {
        let version = self.request_rotation(self.known_view().epoch(), |_| true).await?;
        let is_done = |state: &UserState| state.table.version >= version && !state.table.rotation.is_pending();
        if self.await_users(self.within(CHANGE_TIMEOUT), is_done).await { Ok(()) } else { Err(INCOMPLETE.to_owned()) }
    }

    /// Commits the request for a new secret, and returns the version of the table that has it.
    async fn request_rotation(&self, epoch: u64, is_needed: impl Fn(&UserTable) -> bool) -> Result<u64, String> {
        let mut version = u64::from(self.known_view().nodes().len() > 1);
        let is_ready = |state: &UserState, version| {
            state.table.version >= version && state.standing.is_some_and(|it| it.can_rotate)
        };
        while self.await_users(self.within(CHANGE_TIMEOUT), |state| is_ready(state, version)).await {
            let known = self.user_table();
            if known.secret.is_empty() || !is_needed(&known) {
                return Ok(known.version);
            }
            let table = Arc::new(known.next(|next| (next.rotation.is_due, next.rotation.epoch) = (true, epoch)));
            version = table.version;
            let unknown = |why| format!("CLUSTERDOWN the secret may or may not be replaced: {why}");
            if self.propose(Change::Users { table }).await.map_err(unknown)?.is_ok() {
                return Ok(version);
            }
        }
        Err(UNSUPPORTED.to_owned())
    }

    /// On the leader, the table after the next step that is due.
    pub(super) fn next_secret(&self) -> Option<UserTable> {
        let (table, is_first) = (self.user_table(), self.keeps_password());
        let current = self.current().filter(|_| is_first || table.rotation.is_pending())?;
        let (metrics, view) = (current.raft.metrics().borrow_watched().clone(), Arc::clone(&current.views.borrow()));
        let is_everywhere = lock(&self.0.supervisor).as_ref()?.1.all_have_users(&view, table.version);
        let is_log_private = metrics.last_applied >= *metrics.membership_config.log_id()
            && metrics.membership_config.membership().nodes().all(|(_, member)| view.node(member.node).is_some());
        if is_first {
            (is_everywhere && is_log_private).then(|| table.next(|next| next.secret = self.0.host.new_secret()))
        } else if table.rotation.is_due {
            is_log_private.then(|| table.next(|next| next.rotate(self.0.host.new_secret())))
        } else {
            is_everywhere.then(|| table.next(|next| next.rotation.old_secrets.clear()))
        }
    }

    /// True if `node` is no member, and its request was admitted only for a secret that is being replaced.
    pub(crate) fn is_locked_out<T>(&self, node: NodeId, request: &Request<T>) -> bool {
        let (table, given) = (self.user_table(), Credentials::of(request));
        table.rotation.is_pending()
            && self.known_view().node(node).is_none()
            && (table.rotation.is_due || !given.has_secret(&table.secret))
            && !self.0.host.admits(&given.user, &given.password)
    }
}
