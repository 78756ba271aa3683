//! Logins that have no session: those of the dashboard, the cluster port and TLS handshakes.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use interface::spec::Command;

use crate::acl::{Acl, LogEntry, Reason, User};

/// What a client has presented to log in.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Credential {
    /// A password, or a cluster's secret.
    Password,
    /// A TLS certificate.
    Certificate,
}

impl Credential {
    /// The reason of a failure in ACL LOG.
    pub(crate) fn reason(self) -> &'static str {
        match self {
            Credential::Password => "auth",
            Credential::Certificate => "tls-cert",
        }
    }
}

/// A failed login that had no session.
#[derive(Clone, Copy, Debug)]
pub struct FailedLogin<'a> {
    /// What was refused.
    pub credential: Credential,
    /// Where it was presented, such as `dashboard`.
    pub port: &'static str,
    /// The user's name; empty if it is unknown.
    pub name: &'a [u8],
    /// The client's address.
    pub address: &'a str,
}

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

    /// Counts a failed login for INFO, and adds it to ACL LOG, which keeps `len_max` entries.
    pub fn note_failed_login(&self, login: FailedLogin<'_>, now_ms: u64, len_max: usize) {
        let FailedLogin { credential, port, name, address } = login;
        self.failed_logins()[credential as usize].fetch_add(1, Relaxed);
        let entry = LogEntry::new(credential.reason(), "toplevel", port.as_bytes(), name, format!("addr={address}"));
        self.log().add(entry, now_ms, len_max);
    }

    /// The numbers of such logins, by `Credential`.
    pub(crate) fn failed_login_counts(&self) -> [u64; 2] {
        self.failed_logins().each_ref().map(|count| count.load(Relaxed))
    }

    /// For CONFIG RESETSTAT.
    pub fn reset_failed_login_counts(&self) {
        self.failed_logins().iter().for_each(|count| count.store(0, Relaxed));
    }
}
