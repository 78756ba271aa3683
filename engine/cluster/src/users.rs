//! The users that all nodes share, and the secret with which nodes log in to each other.
//!
//! The table is kept in the Raft log beside the view, with a version of its own, because applying a view pauses all
//! cores. Rules are text, since command categories differ between versions of Pinion, and have only password hashes.

use core::fmt;

/// The most old secrets that are kept for nodes that are down.
const OLD_SECRETS_MAX: usize = 8;

/// One version of the shared users.
#[derive(Clone, Default, PartialEq, Eq)]
pub struct UserTable {
    /// Raised by each change. 0 until all nodes have been seen to support the table.
    pub version: u64,
    /// The password of the nodes' own identity; empty in version 0.
    pub secret: String,
    /// `None` until the first change of a user. Until then each node has the users of its own settings.
    pub users: Option<Vec<SharedUser>>,
    /// The replacement of the secret.
    pub rotation: Rotation,
}

/// How far the secret has been replaced.
#[derive(Clone, Default, PartialEq, Eq)]
pub struct Rotation {
    /// A new secret is wanted. The leader creates it once no forgotten node receives the Raft log.
    pub is_due: bool,
    /// The epoch of the view in which one was last requested.
    pub epoch: u64,
    /// Earlier secrets, oldest first. Nodes present and accept them until all have the new one.
    pub old_secrets: Vec<String>,
}

impl Rotation {
    /// True while a secret that should be replaced is still valid.
    pub fn is_pending(&self) -> bool {
        self.is_due || !self.old_secrets.is_empty()
    }
}

/// A user in the table.
#[derive(Clone, PartialEq, Eq)]
pub struct SharedUser {
    /// Differs from that of any deleted user with the same name, so that a node that has missed both changes still
    /// closes the old user's connections.
    pub serial: u64,
    /// Its line in an ACL file.
    pub line: String,
}

impl UserTable {
    /// The valid secrets, the current one first.
    pub fn secrets(&self) -> impl Iterator<Item = &String> {
        [&self.secret].into_iter().chain(&self.rotation.old_secrets).filter(|secret| !secret.is_empty())
    }

    /// The next version, after `change`.
    #[must_use]
    pub fn next(&self, change: impl FnOnce(&mut UserTable)) -> UserTable {
        let mut next = UserTable { version: self.version + 1, ..self.clone() };
        change(&mut next);
        next
    }

    /// Makes `secret` the current one.
    pub fn rotate(&mut self, secret: String) {
        let Rotation { is_due, old_secrets, .. } = &mut self.rotation;
        if old_secrets.len() >= OLD_SECRETS_MAX {
            // The node that has been down all this time has the first, and those that are up have the last.
            old_secrets.remove(OLD_SECRETS_MAX / 2);
        }
        old_secrets.push(core::mem::replace(&mut self.secret, secret));
        *is_due = false;
    }

    /// The version that a node must have applied to get a lease. The secret alone is not required.
    pub fn required_version(&self) -> u64 {
        if self.users.is_some() { self.version } else { 0 }
    }
}

/// The line is left out, since it has the hashes of passwords.
impl fmt::Debug for SharedUser {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str("SharedUser")
    }
}

impl fmt::Debug for UserTable {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "version {} of the users", self.version)
    }
}
