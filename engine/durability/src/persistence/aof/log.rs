//! Appends propagated commands to the AOF, and tracks its rewrites.
//!
//! ```text
//!   chunks --write--> incremental file --fdatasync--> disk      (always, every second, or when the OS decides)
//!   a rewrite starts --> next incremental file;  its snapshot is complete --> new base, older files are removed
//! ```
//!
//! Invariants
//! - At any moment, the files in the manifest contain everything that was written.
//! - Bytes that the disk rejects stay buffered until it accepts them. Meanwhile clients' writes are refused.

use std::fs::{self, File};
use std::io::{self, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use cache::{AofFlush, AofStats, RewriteStats};
use environment::{DataFile, Environment};
use l2::DataKey;
use reactor::AofFiles;
use settings::{AppendSync, Settings};

use super::encrypted::{self, RecordReader, RecordWriter};
use super::manifest::{AofPart, Manifest};
use super::syncer::Syncer;
use crate::persistence::keep::FILE_MODE;
use crate::persistence::key_file::{self, KeyFile};
use crate::persistence::sealed;

/// The interval of background fsyncs, in microseconds.
const SYNC_EVERY_US: u64 = 1_000_000;

/// Capacity that the write buffer keeps after a large change.
const SPARE_BYTES_MAX: usize = 1 << 20;

/// A rewrite in progress.
struct Rewrite {
    /// The number of its snapshot.
    number: u64,
    part: AofPart,
    /// How many incremental files existed before the rewrite. The new base supersedes them.
    older: usize,
    /// A change since its start could not be propagated, so its result is unusable.
    is_stale: bool,
    /// Its start time, in monotonic nanoseconds.
    began_ns: u64,
    /// The `save-key-file` at its start.
    key_file: Option<KeyFile>,
    /// `save-key-file` or its contents have changed since the rewrite started.
    is_key_stale: bool,
}

/// How new files are encrypted.
#[derive(Default)]
pub struct Encryption {
    key_file: Option<KeyFile>,
    key: Option<DataKey>,
}

impl Encryption {
    /// The encryption that `save-key-file` configures.
    ///
    /// # Errors
    /// The key file cannot be read.
    pub fn of(settings: &Settings) -> Result<Encryption, String> {
        Ok(Encryption {
            key_file: settings.save_key_file.as_deref().map(KeyFile::of),
            key: key_file::save_keys(settings)?.into_iter().next(),
        })
    }

    /// True if a file is empty or encrypted with the current key.
    fn covers(&self, path: &Path) -> bool {
        let (Some(key), Ok(head), Ok(file)) = (&self.key, encrypted::head_of(path), File::open(path)) else {
            return true;
        };
        let keys = std::slice::from_ref(key);
        match encrypted::is_encrypted(&head) {
            true => RecordReader::open(file, keys).is_ok(),
            false => head.is_empty() || matches!(sealed::open(file, keys), Ok(sealed::Opened::Sealed(_))),
        }
    }
}

/// The writer of the AOF.
pub struct AofLog {
    manifest: Manifest,
    environment: Environment,
    file: DataFile,
    /// Encrypts the bytes written to `file`.
    records: Option<RecordWriter>,
    /// Encoded (and encrypted) bytes not yet written to the file.
    pending: Vec<u8>,
    /// The count of the last `push`.
    pushed: u64,
    /// The last such count up to which everything is written.
    written: u64,
    /// The last such count up to which everything is fsynced.
    synced: Arc<AtomicU64>,
    syncer: Syncer,
    asked_us: u64,
    /// The value of `written` at the last request for a background fsync.
    asked_bytes: u64,
    delayed_syncs: u64,
    rewrite: Option<Rewrite>,
    /// The files contain all data. Until they do, the manifest on disk does not list the new ones.
    is_whole: bool,
    base_bytes: u64,
    /// The size of all incremental files.
    changes_bytes: u64,
    failure: Option<String>,
    rewrites: RewriteStats,
    /// The `save-key-file` that all files are known to be encrypted with.
    key_file: Option<KeyFile>,
    /// Some file is not encrypted as configured.
    is_key_stale: bool,
    /// A shutdown is waiting for the files to be complete.
    flush: Option<AofFlush>,
}

/// Creates an incremental file. Unless `is_listed`, the manifest on disk will not name it until a base is written.
fn new_file(manifest: &Manifest, part: &AofPart, is_listed: bool) -> io::Result<File> {
    if !is_listed {
        manifest.mark_unfinished()?;
    }
    File::options().append(true).create_new(true).mode(FILE_MODE).open(manifest.vacate(part)?)
}

/// True if a new process may append to this incremental file. An encrypted file only ever has one writer.
fn may_continue(path: &Path, encryption: &Encryption) -> io::Result<bool> {
    let head = encrypted::head_of(path)?;
    Ok(head.is_empty() || encryption.key.is_none() && !encrypted::is_encrypted(&head))
}

impl AofLog {
    /// Opens a writer that appends to the files of a manifest. Unless `is_whole`, a rewrite must follow.
    ///
    /// # Errors
    /// An I/O error.
    pub fn open(
        environment: Environment,
        mut manifest: Manifest,
        is_whole: bool,
        encryption: Encryption,
    ) -> io::Result<AofLog> {
        fs::create_dir_all(&manifest.dir)?;
        let is_key_stale = !manifest.parts().all(|part| encryption.covers(&manifest.path_of(part)));
        let file = match manifest.changes.last().map(|last| manifest.path_of(last)) {
            // Open without `create`: a missing file must be an error, or its lost commands would go unnoticed.
            Some(last) if is_whole && may_continue(&last, &encryption)? => File::options().append(true).open(last)?,
            _ => {
                let part = manifest.next_changes();
                let file = new_file(&manifest, &part, is_whole)?;
                manifest.changes.push(part);
                if is_whole {
                    manifest.write(environment)?;
                }
                file
            }
        };
        if is_whole {
            manifest.remove_leftovers();
        }
        let (base_bytes, changes_bytes) = manifest.lengths();
        let synced = Arc::new(AtomicU64::new(0));
        Ok(AofLog {
            environment,
            file: environment.file(file),
            records: encryption.key.as_ref().map(RecordWriter::new),
            pending: Vec::new(),
            pushed: 0,
            written: 0,
            syncer: Syncer::start(environment, Arc::clone(&synced))?,
            synced,
            asked_us: 0,
            asked_bytes: 0,
            delayed_syncs: 0,
            rewrite: None,
            is_whole,
            base_bytes,
            changes_bytes,
            failure: None,
            rewrites: RewriteStats::default(),
            key_file: encryption.key_file,
            is_key_stale,
            flush: None,
            manifest,
        })
    }

    /// Buffers commands, which raise the caller's count of bytes to `count`. While the files are incomplete and no
    /// usable rewrite is running, they are dropped instead, because the next base will include their changes.
    pub fn push(&mut self, bytes: Vec<u8>, count: u64) {
        self.pushed = count;
        if bytes.is_empty() || !self.is_whole && self.rewrite.as_ref().is_none_or(|rewrite| rewrite.is_stale) {
            return;
        }
        match &mut self.records {
            Some(records) => records.add(&bytes, &mut self.pending),
            None if self.pending.is_empty() => self.pending = bytes,
            None => self.pending.extend_from_slice(&bytes),
        }
    }

    /// Records that a change could not be propagated. The files are incomplete until the next rewrite.
    pub fn note_gap(&mut self) {
        self.is_whole = false;
        self.rewrite.iter_mut().for_each(|rewrite| rewrite.is_stale = true);
    }

    /// True if the files are incomplete and need a new base.
    pub fn lacks_base(&self) -> bool {
        !self.is_whole
    }

    /// True if a rewrite is needed because the files are incomplete or not encrypted with the current key.
    pub fn needs_rewrite(&self) -> bool {
        !self.is_whole || self.is_key_stale
    }

    /// Checks whether `save-key-file` or its contents have changed, and if so marks the files for a rewrite. A base
    /// that is being written is marked too, since it may use either key.
    pub fn apply_key_file(&mut self, key_file: Option<&Path>) {
        let now = key_file.map(KeyFile::of);
        self.is_key_stale |= KeyFile::differ(self.key_file.as_ref(), now.as_ref());
        if let Some(rewrite) = &mut self.rewrite {
            rewrite.is_key_stale |= KeyFile::differ(rewrite.key_file.as_ref(), now.as_ref());
        }
    }

    /// Stores a flush request, to be answered by `answer_flush` or by a failed rewrite.
    pub fn begin_flush(&mut self, flush: AofFlush) {
        self.flush = Some(flush);
    }

    /// Syncs the files and answers the pending request, unless it has to wait for a rewrite.
    pub fn answer_flush(&mut self) {
        if self.flush.is_none() || self.needs_rewrite() {
            return;
        }
        let outcome = self.complete();
        self.flush.take().into_iter().for_each(|flush| flush.end(outcome.clone()));
    }

    /// Writes and syncs all pending bytes.
    ///
    /// # Errors
    /// The files lack acknowledged writes.
    pub fn complete(&mut self) -> Result<(), String> {
        self.sync();
        self.syncer.take_failure().into_iter().for_each(|error| self.note_failed_sync(error));
        match &self.failure {
            Some(why) if !self.pending.is_empty() || !self.is_whole => {
                Err(format!("cannot write to {}: {why}", self.manifest.dir.display()))
            }
            _ if !self.is_whole => Err("its base is not written yet".to_owned()),
            _ => Ok(()),
        }
    }

    /// The files, if they contain everything pushed and no rewrite is about to replace them.
    pub fn files(&self) -> Option<AofFiles> {
        let is_complete = self.is_whole && self.pending.is_empty() && self.failure.is_none();
        (is_complete && self.rewrite.is_none()).then(|| self.manifest.files())
    }

    /// True while a rewrite is in progress.
    pub fn is_rewriting(&self) -> bool {
        self.rewrite.is_some()
    }

    /// The count of the last `push` that is fsynced.
    pub fn synced(&self) -> u64 {
        self.synced.load(Ordering::Acquire)
    }

    /// Writes as many pending bytes as the file accepts.
    pub fn write(&mut self) {
        if self.pending.is_empty() {
            self.written = self.pushed;
            if self.failure.is_some() {
                let result = self.file.sync_data();
                self.note(result);
            }
            return;
        }
        let mut taken = 0;
        let result = loop {
            match self.file.write(&self.pending[taken..]) {
                Ok(count) => taken += count,
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                Err(error) => break Err(error),
            }
            if taken == self.pending.len() {
                break Ok(());
            }
        };

        self.changes_bytes += taken as u64;
        self.pending.drain(..taken);
        if self.pending.is_empty() {
            self.written = self.pushed;
            self.pending.shrink_to(SPARE_BYTES_MAX);
        }
        self.note(result);
    }

    fn note(&mut self, result: io::Result<()>) {
        match result {
            Ok(()) if self.failure.take().is_some() => tracing::info!("writes to the append-only file succeed again"),
            Ok(()) => {}
            Err(error) => {
                let text = error.to_string();
                if self.failure.as_ref() != Some(&text) {
                    let dir = self.manifest.dir.display();
                    tracing::error!("cannot write to {dir}: {text}; free some space. Until then writes are refused");
                }
                self.failure = Some(text);
            }
        }
    }

    /// Writes the pending bytes and waits for an fsync.
    pub fn sync(&mut self) {
        self.write();
        if self.synced() >= self.written {
            return;
        }
        match self.file.sync_data() {
            Ok(()) => _ = self.synced.fetch_max(self.written, Ordering::AcqRel),
            Err(error) => self.note_failed_sync(error),
        }
    }

    /// Records a failed fsync. An unknown amount of data is lost, so only a rewrite makes the files complete again.
    fn note_failed_sync(&mut self, error: io::Error) {
        self.note(Err(error));
        self.note_gap();
    }

    /// Requests a background fsync if one is due.
    pub fn sync_by_time(&mut self, policy: AppendSync, now_us: u64) {
        self.syncer.take_failure().into_iter().for_each(|error| self.note_failed_sync(error));
        let is_due = self.written > self.synced() && now_us.saturating_sub(self.asked_us) >= SYNC_EVERY_US;
        if policy == AppendSync::No || !is_due {
            return;
        }
        if self.syncer.request(&self.file, self.written) {
            (self.asked_us, self.asked_bytes) = (now_us, self.written);
        } else {
            self.delayed_syncs += 1;
        }
    }

    /// True if the AOF has grown enough for an automatic rewrite.
    pub fn is_rewrite_due(&self, settings: &Settings) -> bool {
        let percent = u64::from(settings.auto_aof_rewrite_percentage);
        let all = self.base_bytes + self.changes_bytes;
        let has_grown = percent > 0 && all >= settings.auto_aof_rewrite_min_size;
        self.rewrite.is_none() && has_grown && self.changes_bytes >= self.base_bytes.max(1) * percent / 100
    }

    /// The temporary path for the snapshot of the next rewrite.
    pub fn next_base_path(&self) -> PathBuf {
        self.manifest.dir.join(format!("temp-{}", self.manifest.next_base().name))
    }

    /// Starts a rewrite: later commands go to a new incremental file.
    ///
    /// # Errors
    /// An I/O error. The current files stay in use.
    pub fn begin_rewrite(&mut self, number: u64, encryption: Encryption) -> io::Result<()> {
        self.rewrites.count += 1;
        self.sync();
        if !self.is_whole {
            // The new base covers these commands.
            self.pending.clear();
        } else if !self.pending.is_empty() {
            return Err(io::Error::other("pending commands cannot be written to the current file"));
        }
        let (part, base) = (self.manifest.next_changes(), self.manifest.next_base());
        let file = new_file(&self.manifest, &part, self.is_whole)?;
        let older = self.manifest.changes.len();
        self.manifest.changes.push(part);
        if self.is_whole
            && let Err(error) = self.manifest.write(self.environment)
        {
            let part = self.manifest.changes.pop();
            part.iter().for_each(|part| _ = fs::remove_file(self.manifest.path_of(part)));
            return Err(error);
        }
        self.file = self.environment.file(file);
        self.records = encryption.key.as_ref().map(RecordWriter::new);

        let (began_ns, key_file) = (self.environment.now_ns(), encryption.key_file);
        self.rewrite =
            Some(Rewrite { number, part: base, older, is_stale: false, began_ns, key_file, is_key_stale: false });
        Ok(())
    }

    /// Ends a rewrite. On success the snapshot at that path replaces the older files; on failure all files stay.
    pub fn end_rewrite(&mut self, number: u64, result: Result<PathBuf, String>) {
        let Some(rewrite) = self.rewrite.take_if(|rewrite| rewrite.number == number) else { return };
        let mut next = Manifest { base: Some(rewrite.part.clone()), ..self.manifest.clone() };
        next.changes.drain(..rewrite.older);
        let result = result.and_then(|path| {
            if rewrite.is_stale {
                let _ = fs::remove_file(&path);
                return Err("a change during the rewrite could not be propagated".to_owned());
            }

            let put = next
                .vacate(&rewrite.part)
                .and_then(|base| fs::rename(&path, base))
                .and_then(|()| next.write(self.environment));
            put.inspect_err(|_| _ = fs::remove_file(&path)).map_err(|error| error.to_string())
        });
        self.rewrites.last_s = Some(self.seconds_since(rewrite.began_ns));
        match result {
            Ok(()) => {
                let old = std::mem::replace(&mut self.manifest, next);
                let gone = old.base.iter().chain(&old.changes[..rewrite.older]);
                // A file that cannot be removed only wastes space.
                gone.for_each(|part| _ = fs::remove_file(old.path_of(part)));
                self.is_whole = true;
                (self.key_file, self.is_key_stale) = (rewrite.key_file, rewrite.is_key_stale);
                self.rewrites.consecutive_failures = 0;
                (self.base_bytes, self.changes_bytes) = self.manifest.lengths();
                tracing::info!("the append-only file was rewritten in {}", self.manifest.dir.display());
            }
            // A rewrite that missed a change does not count as a failure: the next one should succeed, so a pending
            // shutdown keeps waiting for it.
            Err(why) if rewrite.is_stale => tracing::warn!("the append-only file has to be rewritten again: {why}"),
            Err(why) => self.note_failed_rewrite(&why),
        }
    }

    /// Records that a rewrite failed or could not start.
    pub fn note_failed_rewrite(&mut self, why: &str) {
        tracing::error!("rewriting the append-only file failed: {why}. The current files stay in use");
        self.rewrites.consecutive_failures += 1;
        self.flush.take().into_iter().for_each(|flush| flush.end(Err(format!("its rewrite has failed: {why}"))));
    }

    /// True if the last rewrite failed.
    pub fn has_rewrite_failed(&self) -> bool {
        self.rewrites.consecutive_failures > 0
    }

    /// The current write error, if any.
    pub fn failure(&self) -> Option<&str> {
        self.failure.as_deref()
    }

    /// Stats for INFO.
    pub fn stats(&self) -> AofStats {
        AofStats {
            is_on: true,
            is_rewriting: self.rewrite.is_some(),
            needs_rewrite: self.needs_rewrite(),
            bytes: self.base_bytes + self.changes_bytes,
            base_bytes: self.base_bytes,
            pending_bytes: self.pending.len() as u64,
            failure: self.failure.clone(),
            is_syncing: self.asked_bytes > self.synced(),
            delayed_syncs: self.delayed_syncs,
            rewrites: RewriteStats {
                current_s: self.rewrite.as_ref().map(|rewrite| self.seconds_since(rewrite.began_ns)),
                ..self.rewrites
            },
            ..AofStats::default()
        }
    }

    fn seconds_since(&self, began_ns: u64) -> u64 {
        self.environment.now_ns().saturating_sub(began_ns) / 1_000_000_000
    }
}
