//! Access control lists (ACL): users, their passwords, and what they may do.
//!
//! ```text
//! rules --> User: passwords and selectors --> Users: an immutable table --> Acl: the current one, for all cores
//! ```
//!
//! Invariants
//! - Only the SHA-256 hashes of passwords are kept.
//! - A user's line in ACL LIST parses back to the same user, whatever `acl-pubsub-default` is.
//! - A change applies as a whole or not at all.
//!
//! Absent on purpose: clients. `dispatch::access` applies users to sessions.

mod change;
mod check;
mod log;
mod login;
mod pattern;
mod selector;
mod shared;
mod user;
mod users;

pub use change::UserChange;
pub(crate) use check::{Reason, Violation, equivalent};
pub use log::LogEntry;
pub use login::{Credential, FailedLogin, Login};
pub(crate) use shared::CoreAcl;
pub use shared::{Acl, ProposedUsers};
pub use user::{DEFAULT_USER, User, hex};
pub use user::{NODE_NAME_PREFIX, NODE_USER};
pub use users::UserEdit;
pub use users::{LineError, Users};
