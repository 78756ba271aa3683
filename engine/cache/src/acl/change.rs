//! A change of a cluster's users, on its way from the command that waits for it to the thread that proposes it.

use std::fmt;
use std::sync::{Arc, OnceLock};

use crate::acl::shared::{Acl, ProposedUsers};
use crate::acl::users::UserEdit;

/// A handle to an edit and its outcome.
#[derive(Clone)]
pub struct UserChange(Arc<Shared>);

struct Shared {
    acl: Acl,
    /// `None` replaces the secret instead.
    edit: Option<UserEdit>,
    outcome: OnceLock<Result<usize, String>>,
}

impl UserChange {
    /// A change that has not been applied. Without an edit, it replaces the cluster's secret.
    pub fn new(acl: Acl, edit: Option<UserEdit>) -> UserChange {
        UserChange(Arc::new(Shared { acl, edit, outcome: OnceLock::new() }))
    }

    /// Applies the edit to the newest users that this node knows; `None` if the cluster's secret is to change.
    ///
    /// # Errors
    /// The error reply to an invalid edit.
    pub fn propose(&self) -> Result<Option<ProposedUsers>, String> {
        self.0.edit.as_ref().map(|edit| self.0.acl.propose(edit)).transpose()
    }

    /// Ends the change with the number of deleted users, or with an error reply. Only the first call counts.
    pub fn finish(&self, outcome: Result<usize, String>) {
        let _ = self.0.outcome.set(outcome);
    }

    pub(crate) fn outcome(&self) -> Option<&Result<usize, String>> {
        self.0.outcome.get()
    }
}

impl PartialEq for UserChange {
    fn eq(&self, other: &UserChange) -> bool {
        Arc::ptr_eq(&self.0, &other.0)
    }
}

impl Eq for UserChange {}

/// The edit is left out, since it may contain passwords.
impl fmt::Debug for UserChange {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str("UserChange")
    }
}
