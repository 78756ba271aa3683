//! The state of backups, shared by the cores and the server's backup threads.
//!
//! ```text
//! PINION BACKUP, LIST-BACKUPS, RESTORE --request--> a backup thread --progress, outcome--> PINION BACKUP-JOB
//! reads of origin keys --a sample, every 100 ms--> the list of hot keys
//! ```
//!
//! Invariant: no thread holds the lock during I/O, so a slow bucket never holds a core.

use std::collections::VecDeque;
use std::sync::Arc;

use cluster::{NodeId, View};

use crate::persistence::SaveState;

/// The jobs that are remembered, running or not.
const JOBS_MAX: usize = 16;
/// The bytes of keys that one core samples in 100 ms, and that all cores do.
const CORE_SAMPLE_BYTES: usize = 32 << 10;
const SAMPLE_BYTES_MAX: usize = 256 << 10;

/// What a client has asked for.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum BackupRequest {
    /// Take a backup now.
    Backup,
    /// List the backups of all names, or of one. An empty name is the server's own.
    List(Option<String>),
    /// Try the bucket's permissions.
    Check,
    /// Read the backup with this name and ID to its end.
    Verify(String, String),
    /// Delete the backup with this name and ID.
    Delete(String, String),
    /// Load this server's slots from some backups.
    Restore {
        /// The name under which they are stored.
        name: String,
        /// Their IDs.
        ids: Vec<String>,
        /// Existing data may be removed.
        replaces: bool,
    },
}

/// The progress of a request.
#[derive(Clone, Debug, Default)]
pub struct BackupJob {
    /// Its number, from 1.
    pub number: u64,
    /// The request, until a thread has taken it.
    pub request: Option<BackupRequest>,
    /// What it is doing.
    pub step: &'static str,
    /// The bytes that this step has transferred.
    pub done_bytes: u64,
    /// The bytes that this step transfers in all; 0 if it transfers none.
    pub total_bytes: u64,
    /// Its result as JSON, or why it has failed.
    pub outcome: Option<Result<String, String>>,
}

/// The status of backups.
#[derive(Clone, Debug, Default)]
pub struct BackupStats {
    /// `backup-url` is set.
    pub is_on: bool,
    /// A backup is in progress.
    pub is_running: bool,
    /// The time of the newest backup of this server's data, in Unix milliseconds.
    pub last_ms: Option<u64>,
    /// Its size.
    pub last_bytes: u64,
    /// Why the last backup failed, or the bucket cannot be read.
    pub failure: Option<String>,
    /// What went wrong in the newest backup, although it was stored.
    pub warning: Option<String>,
    /// When the next backup is or was due, in Unix milliseconds.
    pub due_ms: Option<u64>,
    /// Backups that this process has completed.
    pub completed: u64,
    /// Backups that have failed.
    pub failed: u64,
    /// Restores that this process has completed.
    pub restores: u64,
    /// Keys from the list of hot keys that were passed to their origins.
    pub warmed_keys: u64,
    /// Keys of that list that are still to be passed.
    pub unwarmed_keys: u64,
}

/// A snapshot that was started for a backup.
#[derive(Clone, Debug)]
pub struct BackupSnapshot {
    /// Its number.
    pub number: u64,
    /// It is for the backup only, and does not replace the snapshot file.
    pub is_temporary: bool,
    /// When it was started, in Unix milliseconds.
    pub began_ms: u64,
    /// The server was a primary, and in a cluster had a lease.
    pub is_primary: bool,
    /// The cluster's view at that moment, and this node's ID.
    pub view: Option<(Arc<View>, NodeId)>,
    /// What was asked for.
    pub scope: BackupScope,
    /// The keys on the SSD that it leaves out.
    pub omitted_keys: u64,
}

/// What the snapshot for a backup contains.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum BackupScope {
    /// The keys in memory.
    Memory,
    /// Also those on the SSD, which can take hours.
    All {
        /// A full sync, an AOF rewrite or a requested save may replace it.
        may_yield: bool,
    },
}

/// Everything behind `SaveState::backups`.
#[derive(Debug, Default)]
pub struct Backups {
    /// The status.
    pub stats: BackupStats,
    /// The cores sample reads of origin keys.
    pub samples_reads: bool,
    /// The sampled keys, each after its length in two little-endian bytes.
    pub reads: Vec<u8>,
    /// When the last restore ended, in Unix milliseconds, until the schedule takes it; `u64::MAX` during one.
    pub restored_ms: u64,
    jobs: VecDeque<BackupJob>,
    job_count: u64,
    /// The number of the last `Check`.
    last_check: u64,
}

impl Backups {
    /// Returns `restored_ms`, and the end of each restore only once.
    pub fn take_restored_ms(&mut self) -> u64 {
        if self.restored_ms == u64::MAX { u64::MAX } else { std::mem::take(&mut self.restored_ms) }
    }

    /// Queues a request and returns the number of its job; `None` if too many are running.
    pub fn submit(&mut self, request: BackupRequest) -> Option<u64> {
        // Monitoring must not fill the queue while the bucket hangs.
        let is_check = request == BackupRequest::Check;
        if is_check && self.job(self.last_check).is_some_and(|job| job.outcome.is_none()) {
            return Some(self.last_check);
        }
        if self.jobs.len() >= JOBS_MAX {
            let ended = self.jobs.iter().position(|job| job.outcome.is_some())?;
            self.jobs.remove(ended);
        }
        self.job_count += 1;
        if is_check {
            self.last_check = self.job_count;
        }
        let (number, request) = (self.job_count, Some(request));
        self.jobs.push_back(BackupJob { number, request, step: "queued", ..BackupJob::default() });
        Some(number)
    }

    /// Takes the oldest waiting request of a kind, with the number of its job.
    pub fn take(&mut self, is_wanted: impl Fn(&BackupRequest) -> bool) -> Option<(u64, BackupRequest)> {
        self.jobs.iter_mut().find_map(|job| Some((job.number, job.request.take_if(|request| is_wanted(request))?)))
    }

    /// A job that is running or has ended recently.
    pub fn job(&mut self, number: u64) -> Option<&mut BackupJob> {
        self.jobs.iter_mut().find(|job| job.number == number)
    }
}

/// The first origin keys that a core has served in the current 100 ms. It has no capacity while sampling is off.
#[derive(Default)]
pub(crate) struct ReadSample(Vec<u8>);

impl ReadSample {
    #[inline]
    pub fn note(&mut self, key: &[u8]) {
        if self.0.capacity() - self.0.len() >= key.len() + 2 {
            self.0.extend_from_slice(&(key.len() as u16).to_le_bytes());
            self.0.extend_from_slice(key);
        }
    }

    /// Passes the keys on, and starts the next sample.
    pub fn hand_over(&mut self, saves: &SaveState) {
        let mut backups = saves.backups();
        if backups.reads.len() < SAMPLE_BYTES_MAX {
            backups.reads.extend_from_slice(&self.0);
        }
        self.0.clear();
        match backups.samples_reads {
            true => self.0.reserve_exact(CORE_SAMPLE_BYTES),
            false => self.0.shrink_to_fit(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_an_ended_job_makes_room_for_another() {
        let mut backups = Backups::default();
        assert_eq!([(); 2].map(|()| backups.submit(BackupRequest::Check)), [Some(1); 2]);
        (1..JOBS_MAX).for_each(|_| assert!(backups.submit(BackupRequest::List(None)).is_some()));
        assert_eq!(backups.submit(BackupRequest::Backup), None);
        backups.job(3).unwrap().outcome = Some(Ok(String::new()));
        let number = backups.submit(BackupRequest::Backup).unwrap();
        assert!(backups.job(3).is_none());
        assert_eq!(backups.take(|it| *it == BackupRequest::Backup), Some((number, BackupRequest::Backup)));
        assert_eq!(backups.take(|it| *it == BackupRequest::Backup), None);
    }
}
