//! The checks of the system tests, and a violation of one.
//!
//! Invariant: a check is never renamed, so that reports of different builds can be compared.

use std::{fmt, io};

/// The result of a step. A violation ends the current seed's run.
pub type Outcome<T = ()> = Result<T, Violation>;

/// A property that a server must have; docs/internals/system-tests.md describes each.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
#[allow(missing_docs, reason = "the documentation of the system tests describes each")]
pub enum Check {
    /// The test itself could not do something, such as create a directory.
    Setup,
    StartFailed,
    Crashed,
    Unresponsive,
    ExitStatus,
    CommandRefused,
    SaveFailed,
    WrongData,
    ImportLostData,
    RestartLostData,
    RestoreDiffers,
    DeletedKeyReturned,
    SnapshotNotAtomic,
    FileDestroyed,
    DirectoryNotLocked,
    PlaintextOnDisk,
    SyncIncomplete,
    ReplicaDiffers,
    ReplicaLostData,
    ReplicaLeftBehind,
    ReplicaSkippedCommand,
    ResyncNotPartial,
    SilenceUnnoticed,
    FailoverLostData,
    WaitCount,
    InfoCounter,
    MemoryPeak,
    TwoPrimaries,
    ConfirmedWriteLost,
    LayoutNotReached,
    FalseAlarm,
    NeverReady,
    NotServed,
    RemedyMissing,
    MigrationIncomplete,
    FunctionMissing,
    UserMissing,
    DeletedUserServed,
    StaleRead,
    ValueOfOtherKey,
}

impl Check {
    /// The name that reports use: `stale-read` for `StaleRead`.
    pub fn name(self) -> String {
        let letter = |it: char| if it.is_uppercase() { format!("-{}", it.to_ascii_lowercase()) } else { it.into() };
        format!("{self:?}").chars().map(letter).collect::<String>().split_off(1)
    }

    /// A violation of this check.
    pub fn violated(self, detail: impl fmt::Display) -> Violation {
        Violation { check: self, detail: detail.to_string(), action: None }
    }
}

/// A check that failed, and what was observed.
#[derive(Debug)]
pub struct Violation {
    /// The check that failed.
    pub check: Check,
    /// What was observed.
    pub detail: String,
    /// The action that led to it, in a test whose checks follow each action.
    pub action: Option<&'static str>,
}

impl Violation {
    /// The name under which reports count it.
    pub fn kind(&self) -> String {
        let name = self.check.name();
        self.action.map(|action| format!("{name} after {action}")).unwrap_or(name)
    }
}

impl fmt::Display for Violation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}: {}", self.kind(), self.detail)
    }
}

impl From<io::Error> for Violation {
    fn from(error: io::Error) -> Violation {
        Check::Setup.violated(error)
    }
}
