//! The thread that writes snapshots to their file.
//!
//! ```text
//!   cores --pieces--> temp-pinion-NAME --synced, read back and checked--> renamed to dbfilename
//! ```
//!
//! Invariants
//! - The old file stays until the new one is complete and durable.
//! - An old file that this process has not loaded is preserved under another name.
//! - A failed save leaves no file behind.
//! - Without save points, the snapshot for a backup is a file without a name, which replaces nothing.
//! - With a key file, no part of a snapshot reaches the disk unencrypted.

use std::fs::{self, File};
use std::io::{self, Seek, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::mpsc::{self, Receiver, Sender};
use std::time::Duration;

use cache::rdb::{self, Check, Encoder, FileParser, Piece};
use cache::{BackupScope, REDIS_VERSION, SaveState, SaveStats};
use environment::{DataFile, FOREVER};
use l2::DataKey;
use reactor::{Clock, HostClock, SnapshotSink};
use settings::{LiveSettings, human_bytes};

use crate::persistence::aof::UNSYNCED_BYTES;
use crate::persistence::data_files::{DataFiles, FinishedSnapshot};
use crate::persistence::keep::{self, FILE_MODE};
use crate::persistence::sealed::{self, Encryptor};
use crate::persistence::{key_file, replica_position, shard_position};

/// Entries verified between two yields of the CPU.
const PARTS_PER_TURN: u64 = 256;
/// The space that a backup of the SSD leaves for the AOF and the snapshot file, or a twentieth of a small disk.
const RESERVE_BYTES: u64 = 1 << 30;

enum Message {
    Part { core: usize, number: u64, pieces: Vec<Piece>, is_last: bool },
    GiveUp { number: u64, why: String },
}

/// A core's handle for sending pieces to the writer.
struct FileOutlet {
    core: usize,
    queue: Sender<Message>,
    written: Receiver<Vec<u8>>,
    backlog: Arc<Backlog>,
}

impl SnapshotSink for FileOutlet {
    fn put(&mut self, number: u64, pieces: Vec<Piece>, is_last: bool) {
        self.backlog.count(&pieces, AtomicUsize::fetch_add);
        let _ = self.queue.send(Message::Part { core: self.core, number, pieces, is_last });
    }

    fn backlog_bytes(&self) -> usize {
        self.backlog.bytes.load(Ordering::Relaxed)
    }

    fn held_bytes(&self) -> usize {
        self.backlog.held_bytes.load(Ordering::Relaxed)
    }

    fn take_written(&mut self) -> Option<Vec<u8>> {
        self.written.try_recv().ok()
    }

    fn give_up(&mut self, number: u64, why: &str) {
        let _ = self.queue.send(Message::GiveUp { number, why: why.to_owned() });
    }
}

/// The pieces that have not been written.
#[derive(Default)]
struct Backlog {
    bytes: AtomicUsize,
    held_bytes: AtomicUsize,
}

impl Backlog {
    /// Adds or subtracts pieces with `change`.
    fn count(&self, pieces: &[Piece], change: fn(&AtomicUsize, usize, Ordering) -> usize) {
        change(&self.bytes, pieces.iter().map(Piece::weight).sum(), Ordering::Relaxed);
        change(&self.held_bytes, pieces.iter().map(Piece::held_bytes).sum(), Ordering::Relaxed);
    }
}

/// A snapshot file being written.
struct Writing {
    number: u64,
    /// Taken out while `encode` runs.
    encoder: Option<Encoder>,
    file: DataFile,
    path: PathBuf,
    /// The file replaces no other. That of a backup has no name, and `path` is only for messages.
    is_temporary: bool,
    keeps_reserve: bool,
    check: Check,
    bytes: u64,
    unsynced_bytes: u64,
    /// The number of cores that have sent their last piece.
    complete: usize,
    /// Set if the file is encrypted.
    encryptor: Option<Encryptor>,
    keys: Vec<DataKey>,
    /// Encrypted bytes not yet written.
    sealed: Vec<u8>,
}

impl Writing {
    fn begin(
        number: u64,
        live: &LiveSettings,
        now_s: u64,
        stats: SaveStats,
        is_temporary: bool,
    ) -> Result<Writing, String> {
        // Cloned, so that a slow disk does not hold the settings lock.
        let settings = &live.settings().clone();
        let keys = key_file::save_keys(settings)?;
        // Only the holder of the snapshot lock uses this name, so a file left by a killed server can be overwritten.
        let name = if is_temporary { "(backup)".to_owned() } else { format!("temp-pinion-{}", settings.dbfilename) };
        let keeps_reserve = is_temporary && stats.backup_of(number).is_some_and(|it| it.scope != BackupScope::Memory);
        let aside = stats.aside.filter(|aside| aside.number == Some(number));
        let path = aside.as_ref().map_or_else(|| settings.dir.join(name), |aside| aside.path.clone());
        let file = match is_temporary && aside.is_none() {
            true => tempfile::tempfile_in(&settings.dir),
            false => File::options().read(true).write(true).create(true).truncate(true).mode(FILE_MODE).open(&path),
        };
        let file = file.map(|file| live.environment().file(file)).map_err(|error| {
            format!(
                "cannot write {}: {error}; choose another directory with --dir, or make this one writable",
                path.display()
            )
        })?;
        let check = Check::default();
        let mut sealed = Vec::new();
        let encryptor = keys.first().map(|key| Encryptor::begin(key, &mut sealed));
        let (bytes, unsynced_bytes, complete) = (0, 0, 0);
        let encoder = Encoder::new(rdb::Options { compresses: settings.rdbcompression, ..rdb::Options::default() });
        let (created, mut position) = (now_s.to_string(), replica_position::position_aux_fields(stats.position));
        position.extend(stats.shard_position.map(|it| (shard_position::AUX_FIELD, it)));
        let mut notes = vec![("redis-ver", REDIS_VERSION), ("redis-bits", "64"), ("ctime", &created)];
        notes.extend(position.iter().map(|(name, value)| (*name, value.as_str())));
        let head = encoder.head(&notes);
        let mut writing = Writing {
            number,
            encoder: Some(encoder),
            file,
            path,
            is_temporary,
            keeps_reserve,
            check,
            bytes,
            unsynced_bytes,
            complete,
            encryptor,
            keys,
            sealed,
        };
        writing.write(&head).inspect_err(|_| _ = fs::remove_file(&writing.path))?;
        Ok(writing)
    }

    fn encode(&mut self, piece: &Piece, saves: &SaveState) -> Result<(), String> {
        let mut encoder = self.encoder.take().expect("it is put back below");
        // Yield after each chunk, so that a core waking on this CPU does not wait for a whole large value.
        let result = encoder.encode(piece, &mut |chunk| {
            saves.count_written(chunk.len());
            self.write(chunk).inspect(|()| std::thread::yield_now())
        });
        self.encoder = Some(encoder);
        result
    }

    fn write(&mut self, bytes: &[u8]) -> Result<(), String> {
        self.check.add(bytes);
        self.bytes += bytes.len() as u64;
        self.unsynced_bytes += bytes.len() as u64;
        let mut result = self.put(bytes);
        if self.unsynced_bytes >= UNSYNCED_BYTES {
            self.unsynced_bytes = 0;
            result = result.and_then(|()| self.file.sync_data()).and_then(|()| self.check_reserve());
        }
        result.map_err(|error| self.failed(&error))
    }

    fn check_reserve(&self) -> io::Result<()> {
        let space = self.keeps_reserve.then(|| rustix::fs::fstatvfs(&self.file.inner).ok()).flatten();
        let is_low =
            space.is_some_and(|it| it.f_bavail < it.f_blocks / 20 && it.f_bavail * it.f_frsize < RESERVE_BYTES);
        if is_low { Err(io::ErrorKind::StorageFull.into()) } else { Ok(()) }
    }

    fn put(&mut self, bytes: &[u8]) -> io::Result<()> {
        let Some(encryptor) = &mut self.encryptor else { return self.file.write_all(bytes) };
        encryptor.add(bytes, &mut self.sealed);
        self.put_sealed()
    }

    fn put_sealed(&mut self) -> io::Result<()> {
        let result = self.file.write_all(&self.sealed);
        self.sealed.clear();
        result
    }

    /// Writes the end of the file.
    fn put_end(&mut self, end: &[u8]) -> io::Result<()> {
        self.put(end)?;
        if let Some(encryptor) = self.encryptor.take() {
            encryptor.end(&mut self.sealed);
            self.put_sealed()?;
        }
        self.file.sync_all()
    }

    fn failed(&self, error: &io::Error) -> String {
        format!(
            "cannot write {}: {error}; free some space, or choose another directory with --dir",
            self.path.display()
        )
    }

    /// Completes the file, verifies it, and renames it over the old one. Returns its size too.
    fn finish(mut self, files: &DataFiles) -> Result<(FinishedSnapshot, u64), String> {
        let end = std::mem::take(&mut self.check).end();
        self.put_end(&end).map_err(|error| self.failed(&error))?;
        // Drop the page cache, so that verification reads the disk.
        let _ = rustix::fs::fadvise(&self.file.inner, 0, None, rustix::fs::Advice::DontNeed);
        let keys = verify(&self.file.inner, &self.path, &self.keys)?;
        let finished = (FinishedSnapshot { file: self.file.inner, keys }, self.bytes + end.len() as u64);
        if self.is_temporary {
            return Ok(finished);
        }
        files.keep_unloaded_snapshot()?;
        let target = files.snapshot();
        let renamed = fs::rename(&self.path, target).and_then(|()| {
            files.note_current_snapshot();
            keep::sync_parent(target)
        });
        renamed.map_err(|error| format!("cannot put the snapshot at {}: {error}", target.display()))?;
        Ok(finished)
    }
}

/// Reads the file back, and returns the number of its keys.
fn verify(mut file: &File, path: &Path, keys: &[DataKey]) -> Result<u64, String> {
    let bad = |what: String| {
        format!("the snapshot {} failed verification: it {what}; the disk may be failing", path.display())
    };
    let file = file
        .rewind()
        .and_then(|()| sealed::open(file, keys))
        .map_err(|error| bad(format!("cannot be read: {error}")))?;
    let mut parts = FileParser::new(file).map_err(|error| bad(error.to_string()))?;
    let mut key_count = 0;
    for count in 1u64.. {
        let part = parts.next_in_chunks(&mut |_, _| std::thread::yield_now());
        let Some(part) = part.map_err(|error| bad(format!("{error} {}", parts.location())))? else { break };
        key_count += u64::from(matches!(part, rdb::FileEntry::Item { .. }));
        if count % PARTS_PER_TURN == 0 {
            std::thread::yield_now();
        }
    }
    Ok(key_count)
}

/// The destination of snapshots that are taken for a full sync or an AOF rewrite.
pub trait Transfer: Send {
    /// Takes a core's next pieces. Returns true once all cores have sent their last.
    ///
    /// # Errors
    /// The snapshot has no destination left.
    fn add_pieces(&mut self, number: u64, pieces: &[Piece], is_last: bool) -> Result<bool, String>;

    /// Abandons the current snapshot, if any.
    fn cancel(&mut self);
}

/// The state of the snapshot thread.
pub struct Writer {
    queue: Receiver<Message>,
    /// By core: the channel that returns its buffers.
    written: Vec<Sender<Vec<u8>>>,
    backlog: Arc<Backlog>,
    saves: SaveState,
    live: LiveSettings,
    files: DataFiles,
    core_count: usize,
    clock: HostClock,
    writing: Option<Writing>,

    transfer: Box<dyn Transfer>,
}

/// Creates the writer and a handle for each core.
pub fn outlets(
    core_count: usize,
    saves: SaveState,
    live: LiveSettings,
    files: DataFiles,
    transfer: Box<dyn Transfer>,
) -> (Writer, Vec<Box<dyn SnapshotSink>>) {
    let (sender, queue) = mpsc::channel();
    let backlog = Arc::new(Backlog::default());
    let outlet = |core| -> (Sender<Vec<u8>>, Box<dyn SnapshotSink>) {
        let (back, written) = mpsc::channel();
        (back, Box::new(FileOutlet { core, queue: sender.clone(), written, backlog: Arc::clone(&backlog) }))
    };
    let (written, outlets) = (0..core_count).map(outlet).unzip();

    let clock = HostClock::new(live.environment());
    let writer = Writer { queue, written, backlog, saves, live, files, core_count, clock, writing: None, transfer };
    (writer, outlets)
}

impl Writer {
    /// Writes snapshots until all cores have stopped. Its thread has the cores' priority, since writes may wait for it.
    pub fn run(mut self) {
        while let Ok(message) = self.live.environment().receive(&self.queue, FOREVER) {
            match message {
                Message::Part { core, number, pieces, is_last } => {
                    if self.saves.current() == Some(number)
                        && let Err(why) = self.take(number, &pieces, is_last)
                    {
                        self.end(number, Err(why));
                    }
                    self.backlog.count(&pieces, AtomicUsize::fetch_sub);
                    self.give_back(core, pieces);
                    // Yield, or a core that wakes on this CPU would wait for the rest of this thread's time slice.
                    std::thread::yield_now();
                }
                Message::GiveUp { number, why } => self.end(number, Err(why)),
            }
        }
        self.drop_writing();
    }

    /// Returns the buffers to the core that allocated them.
    fn give_back(&self, core: usize, pieces: Vec<Piece>) {
        for piece in pieces {
            let _ = self.written[core].send(piece.into_buffer());
        }
    }

    fn take(&mut self, number: u64, pieces: &[Piece], is_last: bool) -> Result<(), String> {
        let is_for_replicas = self.saves.is_for_replicas();
        // Ignore this snapshot if the one for a shutdown has just replaced it: `is_for_replicas` may describe the new
        // one, and these pieces must not be saved as a complete file.
        let stats = self.saves.stats();
        if stats.number != number {
            return Ok(());
        } else if stats.cancelled == number {
            return Err("BGSAVE CANCEL was sent".to_owned());
        }
        if is_for_replicas {
            // It may have replaced the snapshot for a backup, whose file has no name.
            self.writing = None;
            if self.transfer.add_pieces(number, pieces, is_last)? {
                self.end(number, Ok(()));
            }
            return Ok(());
        }
        if self.writing.as_ref().is_none_or(|writing| writing.number != number) {
            self.drop_writing();
            let (now_s, stats) = (self.now_s(), self.saves.stats());
            let is_temporary = stats.backup_of(number).is_some_and(|backup| backup.is_temporary)
                || stats.aside.as_ref().is_some_and(|aside| aside.number == Some(number));
            if !is_temporary {
                self.files.lock_snapshot()?;
            }
            self.writing = Some(Writing::begin(number, &self.live, now_s, stats, is_temporary)?);
        }
        let Some(writing) = &mut self.writing else { return Ok(()) };
        pieces.iter().try_for_each(|piece| writing.encode(piece, &self.saves))?;
        writing.complete += usize::from(is_last);
        if writing.complete < self.core_count {
            return Ok(());
        }

        if let Some(writing) = self.writing.take() {
            let (path, is_temporary) = (writing.path.clone(), writing.is_temporary);
            let (finished, bytes) = writing.finish(&self.files).inspect_err(|_| _ = fs::remove_file(path))?;
            if self.saves.stats().backup_of(number).is_some() {
                self.files.offer_to_backup(number, Ok(finished));
            }
            if is_temporary {
                self.end(number, Ok(()));
                return Ok(());
            }
            if self.saves.aof_mailbox().is_complete && self.live.settings().appendonly {
                self.files.note_superseded_snapshot();
            }
            let stats = self.saves.stats();
            let took = Duration::from_millis(self.clock.now().unix_ms.saturating_sub(stats.began_ms));
            tracing::info!(
                "snapshot saved: {} keys, {}, in {took:?}, at {}",
                stats.keys,
                human_bytes(bytes),
                self.files.snapshot().display()
            );
            self.end(number, Ok(()));
        }
        Ok(())
    }

    fn now_s(&mut self) -> u64 {
        self.clock.now().unix_ms / 1000
    }

    fn end(&mut self, number: u64, result: Result<(), String>) {
        if let Err(why) = &result {
            self.drop_writing();
            if self.saves.stats().backup_of(number).is_some() {
                self.files.offer_to_backup(number, Err(why.clone()));
            }
            match self.saves.is_for_replicas() {
                true => tracing::warn!("snapshot for replicas failed: {why}"),
                false => tracing::error!("snapshot not saved: {why}. The previous snapshot is kept"),
            }
        }
        let now_s = self.now_s();
        self.saves.ended(number, result, now_s);
    }

    /// Removes the partial output of an abandoned snapshot.
    fn drop_writing(&mut self) {
        self.transfer.cancel();
        if let Some(writing) = self.writing.take() {
            let _ = fs::remove_file(writing.path);
        }
    }
}
