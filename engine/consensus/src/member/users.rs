//! The cluster's users: passing them to the cache, changing them, and deciding who may use the cluster port.
//!
//! ```text
//!   version 0 --every node reports that it supports the table--> a secret --the first change of a user--> users
//! ```
//!
//! Invariants
//! - A change is confirmed only once every node has applied it or has no lease. The leader grants no new lease to a
//!   node that lacks it.
//! - A node has the table from the moment that it is admitted, and keeps it when it discards its log.
//! - Until there is a secret, the members of a cluster keep the password that they had, as older versions do.

use std::sync::Arc;
use std::time::Duration;

use cluster::{Change, Deadline, Rotation, SharedUser, UserTable};
use tokio::sync::watch;
use tokio::time::timeout;
use tonic::Request;

use super::{CHANGE_TIMEOUT, Current, Member, lock, random};
use crate::credentials::Credentials;
use crate::{codec, wire};

/// How long a change waits for nodes that have just started or joined to report that they support the table.
const SUPPORT_TIMEOUT: Deadline = Deadline::new(3000, 100);

/// What this node knows about the table.
#[derive(Default)]
pub(super) struct UserState {
    /// The newest version, which the cache has been given.
    pub table: Arc<UserTable>,
    /// The newest version that all cores have applied.
    applied_version: u64,
    /// The leader's latest word; `None` if there has been none, or it runs an older version.
    pub standing: Option<wire::UsersStanding>,
    /// Another node lacks this version, because an older Pinion has dropped it from that node's log.
    must_repeat: bool,
    /// The cluster port needed no credentials when this node last read its own.
    was_open: bool,
}

impl Member {
    pub(crate) fn user_table(&self) -> Arc<UserTable> {
        Arc::clone(&lock(&self.0.users).table)
    }

    /// Passes the table of a log that was just opened to the cache. It may be another cluster's.
    pub(super) fn open_users(&self, table: Arc<UserTable>) {
        let mut state = lock(&self.0.users);
        *state = UserState { was_open: state.was_open, ..UserState::default() };
        drop(state);
        self.adopt_users(table);
    }

    /// Passes each version to the cache for as long as this log is current.
    pub(super) async fn forward_users(self, mut tables: watch::Receiver<Arc<UserTable>>) {
        while tables.changed().await.is_ok() {
            self.adopt_users(Arc::clone(&tables.borrow_and_update()));
        }
    }

    fn adopt_users(&self, table: Arc<UserTable>) {
        self.0.host.apply_users(Arc::clone(&table));
        self.0.channels.secret().update(|credentials| credentials.secrets = table.secrets().cloned().collect());
        let before = std::mem::replace(&mut lock(&self.0.users).table, Arc::clone(&table));
        if before.rotation.is_pending() && !table.rotation.is_pending() {
            tracing::info!("the cluster's secret has been replaced");
        }
    }

    /// The metadata of a log in which this node is alone. It keeps the users, but not the secret of a cluster it left.
    pub(super) fn new_log(&self) -> wire::Log {
        let table = UserTable { rotation: Rotation::default(), ..UserTable::clone(&self.user_table()) };
        let kept = table.users.is_some().then(|| UserTable { secret: self.0.host.new_secret(), ..table });
        wire::Log { member: random(), users: kept.as_ref().map(codec::users), ..wire::Log::default() }
    }

    /// True while this node may be in a cluster with older versions, which never change their password.
    pub(super) fn keeps_password(&self) -> bool {
        self.user_table().version == 0 && self.known_view().nodes().len() > 1
    }

    /// Reads the user and password that this node presents from its settings.
    pub(super) fn read_credentials(&self) {
        let (user, password) = self.0.host.login();
        lock(&self.0.users).was_open = self.0.host.admits(b"", b"");
        self.0.channels.secret().update(|it| (it.user, it.password) = (user.into_bytes(), password.into_bytes()));
    }

    /// True if a request has the cluster's secret, or credentials that let a new node join.
    pub(super) fn admits<T>(&self, request: &Request<T>) -> bool {
        let (given, own) = (Credentials::of(request), self.0.channels.secret().credentials());
        own.secrets.iter().any(|secret| given.has_secret(secret))
            || self.keeps_password() && (given.has_password_of(&own) || lock(&self.0.users).was_open)
            || self.0.host.admits(&given.user, &given.password)
    }

    /// This node's part of a report.
    pub(super) fn report_users(&self) -> wire::UsersReport {
        let mut state = lock(&self.0.users);
        if self.0.host.has_applied_users() {
            state.applied_version = state.table.version;
        }
        wire::UsersReport {
            applied_version: state.applied_version,
            stored_version: state.table.version,
            supports_rotation: true,
        }
    }

    /// Takes in the leader's answer to a report with `sent`.
    pub(super) fn note_users_standing(
        &self,
        asked: &Current,
        sent: wire::UsersReport,
        standing: Option<wire::UsersStanding>,
    ) {
        // The log may have been discarded while the report was on its way.
        if self.current().is_none_or(|current| current.id != asked.id) {
            return;
        }
        let mut state = lock(&self.0.users);
        state.must_repeat |= standing.is_some_and(|standing| standing.version < sent.stored_version);
        state.standing = standing;
        self.0.reported.notify_waiters();
    }

    /// Notes that a node has applied the whole log, and still has an older table.
    pub(super) fn repeat_users(&self) {
        lock(&self.0.users).must_repeat = true;
    }

    /// False while some node with a lease lacks the newest users, so that reports should be frequent.
    pub(super) fn are_users_settled(&self) -> bool {
        let state = lock(&self.0.users);
        state.standing.is_none_or(|standing| standing.settled_version >= state.table.required_version())
    }

    /// Follows changes of this node's password, keeps the secret, and repeats the table for nodes that lack it.
    pub(super) async fn run_user_keeper(self) {
        loop {
            self.next_round(self.timing().report_every()).await;
            if !self.keeps_password() {
                self.read_credentials();
            }
            let table = if let Some(table) = self.next_secret() {
                Arc::new(table)
            } else if std::mem::take(&mut lock(&self.0.users).must_repeat) {
                self.user_table()
            } else {
                continue;
            };
            // If this fails, the next reports bring it up again.
            let _ = self.propose_once(&Change::Users { table }).await;
        }
    }

    /// Replaces the users of version `base`, and waits until no node serves with them. False if another change came
    /// first. The error is an error reply.
    pub(super) async fn change_users(&self, base: u64, users: Vec<SharedUser>) -> Result<bool, String> {
        let is_supported = |state: &UserState| {
            let is_known = state.table.version > 0 || self.known_view().nodes().len() == 1;
            state.table.users.is_some() || is_known && state.standing.is_some_and(|it| !it.has_older_nodes)
        };
        if !self.await_users(self.within(SUPPORT_TIMEOUT), is_supported).await {
            return Err("TRYAGAIN users can change once every node is up and runs a version that has them".to_owned());
        }
        let known = self.user_table();
        if known.version != base {
            return Ok(false);
        }
        let secret = if known.secret.is_empty() { self.0.host.new_secret() } else { known.secret.clone() };
        let table = Arc::new(known.next(|next| (next.secret, next.users) = (secret, Some(users))));
        let unknown = |why| format!("CLUSTERDOWN the change may or may not take effect: {why}");
        if self.propose(Change::Users { table }).await.map_err(unknown)?.is_err() {
            return Ok(false);
        }
        let lease = self.known_view().lease().max(self.timing().lease);
        let is_settled = |state: &UserState| {
            state.applied_version > base && state.standing.is_some_and(|it| it.settled_version > base)
        };
        match self.await_users(self.within(CHANGE_TIMEOUT) + lease * 2, is_settled).await {
            true => Ok(true),
            false => Err("TRYAGAIN the change is committed, but not all nodes have confirmed it".to_owned()),
        }
    }

    pub(super) async fn await_users(&self, within: Duration, is_done: impl Fn(&UserState) -> bool) -> bool {
        let done = async {
            while !is_done(&lock(&self.0.users)) {
                self.0.reported.notified().await;
            }
        };
        timeout(within, done).await.is_ok()
    }
}
