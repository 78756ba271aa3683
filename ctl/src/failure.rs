//! Why a command stops early, and the exit codes, which are those of a Nagios plugin.

use serde::Serialize;

/// The exit code.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Exit {
    /// No problem above a notice, or the operation is complete.
    Healthy = 0,
    Warning = 1,
    /// A critical problem, no answer, or an operation that has failed.
    Critical = 2,
    /// There is no verdict, and nothing was changed.
    Unknown = 3,
}

/// What scripts can distinguish.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum Kind {
    /// The arguments are wrong.
    Usage,
    /// The server rejects the password, the user's rights or the TLS options.
    Login,
    /// The server is not a Pinion that this program can work with.
    Unsupported,
    /// The server does not answer.
    Unreachable,
    /// The request is not possible now, or was not confirmed.
    Refused,
    /// An operation has begun, and has not completed.
    Failed,
}

/// An error for the operator.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct Failure {
    pub kind: Kind,
    /// One line with the cause and, where there is one, the fix.
    pub message: String,
}

impl Kind {
    pub fn because(self, message: impl Into<String>) -> Failure {
        Failure { kind: self, message: message.into() }
    }
}

impl Failure {
    pub fn exit(&self) -> Exit {
        match self.kind {
            Kind::Usage | Kind::Login | Kind::Unsupported | Kind::Refused => Exit::Unknown,
            Kind::Unreachable | Kind::Failed => Exit::Critical,
        }
    }
}
