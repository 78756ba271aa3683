//! The login of a replica, which outlives its session so that it can still be revoked.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use interface::spec::Command;

use crate::acl::{Acl, User};

/// The user that a replica has logged in as.
#[derive(Debug)]
pub struct ReplicaLogin {
    user: Arc<User>,
    is_killed: AtomicBool,
}

impl ReplicaLogin {
    pub(crate) fn new(user: Arc<User>) -> ReplicaLogin {
        ReplicaLogin { user, is_killed: AtomicBool::new(false) }
    }

    /// Marks it as killed, unless `user` names another. Returns true if that is new.
    pub(crate) fn kill(&self, user: Option<&[u8]>) -> bool {
        user.is_none_or(|name| name == self.user.name().as_bytes()) && !self.is_killed.swap(true, Ordering::Relaxed)
    }

    /// Why the replica has to be disconnected, if it has.
    pub fn revocation(&self, acl: &Acl) -> Option<&'static str> {
        if self.is_killed.load(Ordering::Relaxed) {
            return Some("CLIENT KILL");
        }
        let may_sync = |user: &User| [Command::PSYNC, Command::SYNC].iter().any(|it| user.check(*it, &[], 0).is_ok());
        match acl.users().get(self.user.name().as_bytes()).filter(|it| it.is_same(&self.user)) {
            _ if self.user.is_node() => None,
            Some(user) => (may_sync(&self.user) && !may_sync(user)).then_some("its user may no longer run PSYNC"),
            None => Some("its user has been deleted"),
        }
    }
}

impl PartialEq for ReplicaLogin {
    fn eq(&self, other: &ReplicaLogin) -> bool {
        std::ptr::eq(self, other)
    }
}

impl Eq for ReplicaLogin {}
