//! The checks of the system tests, and a violation of one.
//!
//! Invariant: a check is never renamed, so that reports of different builds can be compared.

use std::{fmt, io};

/// The result of a step. A violation ends the current seed's run.
pub type Outcome<T = ()> = Result<T, Violation>;

/// A property that a server must have, named after its violation.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Check {
    /// The test itself could not do something, such as create a directory.
    Setup,
    /// A server does not start.
    StartFailed,
    /// A server exits by itself.
    Crashed,
    /// A server stops answering.
    Unresponsive,
    /// A server exits with the wrong status.
    ExitStatus,
    /// A valid command fails.
    CommandRefused,
    /// A save fails, or succeeds on a full disk.
    SaveFailed,
    /// A read differs from the model.
    WrongData,
    /// Keys of an imported dump are missing. If the dump does not fit in memory, 2% may be missing.
    ImportLostData,
    /// A restart loses more writes than its settings allow.
    RestartLostData,
    /// A restored backup does not match one point in time.
    RestoreDiffers,
    /// A restart loses a deletion that its settings should keep.
    DeletedKeyReturned,
    /// A snapshot does not match one point in time.
    SnapshotNotAtomic,
    /// Startup modifies a dump, or repairs an AOF without keeping the removed bytes.
    FileDestroyed,
    /// Two servers share a directory.
    DirectoryNotLocked,
    /// Key names are readable despite `save-key-file`.
    PlaintextOnDisk,
    /// A replica or edge does not catch up.
    SyncIncomplete,
    /// A replica or edge differs from its primary.
    ReplicaDiffers,
    /// An incomplete full sync destroys the old data.
    ReplicaLostData,
    /// A replica lacks writes after its primary's SIGTERM.
    ReplicaLeftBehind,
    /// A replica fails to apply a command from its primary, but keeps replicating.
    ReplicaSkippedCommand,
    /// A disconnect or a clean restart of a replica causes a full sync.
    ResyncNotPartial,
    /// A replica reports a frozen primary as up.
    SilenceUnnoticed,
    /// A failover loses writes.
    FailoverLostData,
    /// WAIT or WAITAOF miscounts.
    WaitCount,
    /// INFO miscounts.
    InfoCounter,
    /// `VmHWM` minus `RssFile` exceeds `maxmemory` by over 25%, plus 24 MiB after a backup.
    MemoryPeak,
    /// Two nodes serve one slot at once.
    TwoPrimaries,
    /// A cluster loses a confirmed write.
    ConfirmedWriteLost,
    /// A cluster does not reach the expected layout in time.
    LayoutNotReached,
    /// A recovered cluster still reports an outage.
    FalseAlarm,
    /// A server does not become ready in time.
    NeverReady,
    /// Requests still fail after an action.
    NotServed,
    /// A node with a damaged file exits without recovery advice, or with a status other than 1.
    RemedyMissing,
    /// A migration does not finish in time.
    MigrationIncomplete,
    /// A cluster loses a function library.
    FunctionMissing,
    /// A cluster loses a user.
    UserMissing,
    /// A primary serves a user after ACL DELUSER has returned.
    DeletedUserServed,
    /// A read returns an outdated value.
    StaleRead,
    /// A read returns another key's value.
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
