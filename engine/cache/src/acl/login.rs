//! Logins that have no session: those of the dashboard.

use std::sync::Arc;

use crate::acl::{Acl, LogEntry, Reason, User};
use crate::spec::Command;

/// A user whose password was checked.
#[derive(Debug)]
pub struct Login(Arc<User>);

impl Login {
    /// The ACL rule that the user lacks to run a command without arguments; `None` if it may run it.
    pub fn missing_rule(&self, command: Command) -> Option<String> {
        let words: Vec<_> = command.name().split('|').map(|word| protocol::Arg::new(word.as_bytes())).collect();
        Some(match self.0.check(command, &words, 0).err()?.reason {
            Reason::Database => "alldbs".to_owned(),
            Reason::Command => format!("+{}", command.name()),
            Reason::Key | Reason::SortBy | Reason::SortGet | Reason::Channel => "%R~*".to_owned(),
        })
    }

    /// True if the user accepts any password.
    pub fn is_nopass(&self) -> bool {
        self.0.is_nopass()
    }
}

impl Acl {
    /// Checks a password against the users in effect.
    pub fn log_in(&self, name: &[u8], password: &[u8]) -> Option<Login> {
        self.users().authenticate(name, password).cloned().map(Login)
    }

    /// Adds a failed `log_in` from `address` to ACL LOG, which keeps `len_max` entries.
    pub fn log_failed_login(&self, name: &[u8], address: &str, now_ms: u64, len_max: usize) {
        let entry = LogEntry::new("auth", "toplevel", b"dashboard", name, format!("addr={address}"));
        self.log().add(entry, now_ms, len_max);
    }
}
