//! The checks of the system tests, and a violation of one.
//!
//! Invariant: a check's name never changes, so that reports of different builds can be compared.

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
    /// The stable name that reports use.
    pub fn name(self) -> &'static str {
        match self {
            Check::StaleRead => "stale-read",
            Check::ValueOfOtherKey => "value-of-other-key",
            Check::Setup => "setup",
            Check::StartFailed => "start-failed",
            Check::Crashed => "crashed",
            Check::Unresponsive => "unresponsive",
            Check::ExitStatus => "exit-status",
            Check::CommandRefused => "command-refused",
            Check::SaveFailed => "save-failed",
            Check::WrongData => "wrong-data",
            Check::ImportLostData => "import-lost-data",
            Check::RestartLostData => "restart-lost-data",
            Check::RestoreDiffers => "restore-differs",
            Check::DeletedKeyReturned => "deleted-key-returned",
            Check::SnapshotNotAtomic => "snapshot-not-atomic",
            Check::FileDestroyed => "file-destroyed",
            Check::DirectoryNotLocked => "directory-not-locked",
            Check::PlaintextOnDisk => "plaintext-on-disk",
            Check::SyncIncomplete => "sync-incomplete",
            Check::ReplicaDiffers => "replica-differs",
            Check::ReplicaLostData => "replica-lost-data",
            Check::ReplicaLeftBehind => "replica-left-behind",
            Check::ReplicaSkippedCommand => "replica-skipped-command",
            Check::ResyncNotPartial => "resync-not-partial",
            Check::SilenceUnnoticed => "silence-unnoticed",
            Check::FailoverLostData => "failover-lost-data",
            Check::WaitCount => "wait-count",
            Check::InfoCounter => "info-counter",
            Check::MemoryPeak => "memory-peak",
            Check::TwoPrimaries => "two-primaries",
            Check::ConfirmedWriteLost => "confirmed-write-lost",
            Check::LayoutNotReached => "layout-not-reached",
            Check::FalseAlarm => "false-alarm",
            Check::NeverReady => "never-ready",
            Check::NotServed => "not-served",
            Check::RemedyMissing => "remedy-missing",
            Check::MigrationIncomplete => "migration-incomplete",
            Check::FunctionMissing => "function-missing",
            Check::UserMissing => "user-missing",
            Check::DeletedUserServed => "deleted-user-served",
        }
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
        self.action.map_or_else(|| name.to_owned(), |action| format!("{name} after {action}"))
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
