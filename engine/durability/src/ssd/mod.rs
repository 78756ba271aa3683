//! The files of the SSD tiers, from locking their directories at startup to saving their indexes at shutdown.
//!
//! ```text
//! DIR/lock                   held while a server uses the directory; several directories split the shards
//! DIR/shard-000.l2           one per shard: superblock, regions
//! DIR/shard-000.index        its index after a clean shutdown
//! DIR/dictionaries           for compressed values, beside the first shard
//! DIR/snapshot-pairing       after a clean shutdown: the snapshot that agrees with the tiers
//! /dev/shm/pinion-HASH-000   its index while a server runs, and after a kill
//!
//!            clean shutdown: index saved, superblock says so --> warm, unless the file was changed since
//! start <--- killed, no reboot: index in shared memory       --> warm
//!            anything else                                   --> empty, and the log says why
//! ```
//!
//! Invariants
//! - Before the first client is served, no superblock still claims a clean shutdown.
//! - Files that are not a tier's are never written.
//! - All checks run before anything on disk changes, and no saved index file is deleted before shared memory has been
//!   allocated for the indexes of all shards.

mod dictionaries;
mod directories;
mod files;
pub mod inspect;
mod keys;

mod plan;
mod recovery;
mod rewrite;
mod start;
#[cfg(test)]
mod tests;

use std::collections::BTreeSet;
use std::fs::{self, File};
use std::io::{BufWriter, Write};
use std::os::fd::AsRawFd;
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};
use std::sync::Mutex;
use std::time::{Duration, UNIX_EPOCH};

use l2::{DataKey, Keyring, Superblock, Tier};
use reactor::{Clock, HostClock};
use settings::Settings;
use uring::FileHandle;

use crate::persistence::data_files::check_directory;
use crate::persistence::pairing::Pairing;
use directories::Directories;
pub use directories::index_path;
use plan::Plan;
pub use recovery::boot_id;
use recovery::{StartState, superblock_of};
pub use rewrite::rewrite;
use start::Start;

/// Checks whether a start would succeed, without changing anything.
///
/// # Errors
/// The error that the start would fail with.
pub fn check(settings: &Settings, warnings: &mut Vec<String>) -> Result<(), String> {
    let Some(directories) = Directories::new(&settings.l2_path) else { return Ok(()) };
    directories.iter().try_for_each(|dir| check_directory("--l2-path", dir))?;
    let start = Start::new(settings, &directories, settings.core_count(), warnings)?;
    start.check(&directories)
}

/// The files of the SSD tiers, shared by all cores.
#[derive(Debug)]
pub struct Storage {
    directories: Directories,
    shard_count: usize,
    files: Vec<File>,
    indexes: Vec<PathBuf>,
    /// The latest superblock of each shard, from which the next is derived.
    superblocks: Mutex<Vec<Superblock>>,
    /// The keys of the key file that the superblocks may be wrapped with: one, except after a failed change.
    openers: Mutex<Vec<DataKey>>,
    /// The lock file of each directory.
    locks: Vec<File>,
    pairing: Pairing,
    /// The dictionaries for compression.
    pub dictionaries: cache::compression::Dictionaries,
}

/// The result of opening the SSD tiers.
pub struct Opened {
    /// The open files.
    pub storage: Storage,
    /// The tier of each shard.
    pub tiers: Vec<Tier>,
    /// Seed of the key hash.
    pub seed: u64,
    /// A line for the log with the size of the tiers and whether they are warm.
    pub summary: String,
    /// Warnings for the log.
    pub warnings: Vec<String>,
}

/// Opens the tiers in `--l2-path`, or returns `None` if it is not set.
///
/// # Errors
/// A message with the problem and its fix.
pub fn open(settings: &Settings, core_count: usize) -> Result<Option<Opened>, String> {
    let Some(directories) = Directories::new(&settings.l2_path) else { return Ok(None) };
    let locks = directories.iter().map(files::lock).collect::<Result<Vec<_>, _>>()?;
    let mut warnings = Vec::new();
    let mut start = Start::new(settings, &directories, core_count, &mut warnings)?;
    start.check(&directories)?;
    // Nothing has been changed up to here.
    if settings.l2_reset {
        directories.remove_all(&settings.l2_index_path)?;
    } else if start.found.is_none() {
        let is_ours = |path: &Path| superblock_of(path).is_ok_and(|superblock| superblock.is_some());
        directories.remove_strays(start.shard_count, &settings.l2_index_path, is_ours)?;
    }
    directories.remove_unfinished()?;
    let indexes = start.open_indexes(&directories)?;
    let mut keyrings = std::mem::take(&mut start.keyrings).into_iter();
    let (snapshot, previous_stamp) =
        (settings.dir.join(&settings.dbfilename), start.found.as_ref().map(|found| found[0].stamp));
    let mut storage = Storage {
        pairing: Pairing::new(&settings.l2_path[0], snapshot, previous_stamp, start.stamp),
        directories,
        shard_count: start.shard_count,
        files: Vec::new(),
        indexes: indexes.iter().map(|index| index.path.clone()).collect(),
        superblocks: Mutex::default(),
        openers: Mutex::new(start.openers.iter().flatten().take(1).cloned().collect()),
        locks,
        dictionaries: Default::default(),
    };
    let (mut tiers, mut superblocks, mut states) = (Vec::new(), Vec::new(), Vec::new());
    for (shard, index) in indexes.into_iter().enumerate() {
        states.push(index.state);
        let (tier, superblock) = start.open_shard(&mut storage, shard, index, keyrings.next())?;
        tiers.push(tier);
        superblocks.push(superblock);
    }
    storage.warn_of_copies(&mut warnings);
    warnings.extend(storage.load_dictionaries(&mut tiers, start.openers.as_deref().unwrap_or_default()).err());
    let saved = fs::metadata(settings.dir.join(&settings.dbfilename)).and_then(|file| file.modified());
    let stopped_ms = start.found.iter().flatten().map(|it| it.written_ms).max().unwrap_or(0);
    if states.contains(&StartState::AfterStop)
        && !storage.pairing.was_recorded()
        && saved.is_ok_and(|at| at > UNIX_EPOCH + Duration::from_millis(stopped_ms))
    {
        let fix = "if the server has run without the tier, restart with --l2-reset yes";
        warnings.push(format!("the snapshot is newer than the SSD tier, whose values may be stale; {fix}"));
    }
    agree_on_databases(&mut tiers, &states);
    let summary = summarize(&storage, &start.plan, &tiers, &states);
    storage.superblocks = Mutex::new(superblocks);
    Ok(Some(Opened { storage, tiers, seed: start.seed, summary, warnings }))
}

impl Storage {
    /// The file handles for the ring, by shard.
    pub fn handles(&self) -> Vec<FileHandle> {
        self.files.iter().map(|file| FileHandle(file.as_raw_fd())).collect()
    }

    /// The file that records whether the snapshot agrees with the tiers.
    pub fn pairing(&self) -> &Pairing {
        &self.pairing
    }

    /// The number of shards.
    pub fn shard_count(&self) -> usize {
        self.files.len()
    }

    /// Saves the index of a shard whose tier is idle, so that the next process starts warm.
    ///
    /// # Errors
    /// The index cannot be saved. The next process may then have fewer items, but no wrong ones.
    pub fn save(&self, shard: usize, tier: Tier) -> Result<(), String> {
        if tier.is_off() {
            // The tier is switched off, so discard its index: the next process starts this shard empty.
            let _ = fs::remove_file(&self.indexes[shard]);
            return Ok(());
        }
        let path = self.saved_path(shard);
        let words = tier.into_words();
        let failed = |error: std::io::Error| format!("cannot save the SSD tier's index to {}: {error}", path.display());
        let mut options = fs::OpenOptions::new();
        let file = options.write(true).create(true).truncate(true).mode(0o600).open(&path).map_err(failed)?;
        let mut writer = BufWriter::with_capacity(1 << 20, file);
        let check = words.save(&mut writer).map_err(failed)?;
        writer.flush().map_err(failed)?;
        writer.get_ref().sync_data().map_err(failed)?;
        let Ok(mut superblocks) = self.superblocks.lock() else { return Ok(()) };
        let superblock = &mut superblocks[shard];
        superblock.sequence += 1;
        superblock.saved_words = Some(check);
        superblock.written_ms = HostClock::default().now().unix_ms;
        files::write_block(&self.files[shard], superblock.file_offset(), &superblock.encode()).map_err(failed)?;
        // Free the shared memory now that the index is saved.
        let _ = fs::remove_file(&self.indexes[shard]);
        Ok(())
    }

    /// Wraps the data keys with `key`, so that the files no longer open with the old one. False if they already do.
    ///
    /// # Errors
    /// A superblock cannot be written. Its file then still needs the old key.
    pub fn change_key(&self, key: &DataKey) -> Result<bool, String> {
        let (Ok(mut openers), Ok(mut superblocks)) = (self.openers.lock(), self.superblocks.lock()) else {
            return Ok(false);
        };
        if openers.iter().all(|known| known == key) {
            return Ok(false);
        }
        openers.retain(|known| known != key);
        openers.push(key.clone());
        for (superblock, file) in superblocks.iter_mut().zip(&self.files) {
            let place = (superblock.identity, superblock.shard);
            let ring = superblock.keys.as_ref().and_then(|wrapped| Keyring::unwrap(wrapped, place, &openers));
            superblock.keys = Some(ring.expect("this process has wrapped the keys").0.rewrap(place, key));
            superblock.written_ms = HostClock::default().now().unix_ms;
            // A file has two copies of its superblock. A failed write is repeated in the same place.
            for _ in 0..2 {
                let next = Superblock { sequence: superblock.sequence + 1, ..superblock.clone() };
                files::write_block(file, next.file_offset(), &next.encode())
                    .map_err(|error| format!("cannot write to the SSD tier in {}: {error}", self.directories))?;
                *superblock = next;
            }
        }
        if self.dictionaries_path().exists() {
            self.write_dictionaries(Some(key))?;
        }
        *openers = vec![key.clone()];
        Ok(true)
    }

    /// True if copy-on-write can be disabled on the file system of a shard's directory.
    fn can_be_in_place(&self, shard: usize) -> bool {
        files::is_in_place(&self.locks[self.directories.number_of(shard, self.shard_count)])
    }

    /// Warns of directories whose files are copy-on-write although that could be disabled.
    fn warn_of_copies(&self, warnings: &mut Vec<String>) {
        let is_copied = |shard: &usize| self.can_be_in_place(*shard) && !files::is_in_place(&self.files[*shard]);
        let directories: BTreeSet<&Path> =
            (0..self.files.len()).filter(is_copied).map(|shard| self.directories.of(shard, self.shard_count)).collect();
        for dir in directories.iter().map(|dir| dir.display()) {
            warnings.push(format!(
                "the SSD tier's files in {dir} are copy-on-write and will grow until the disk \
                 is full: stop the server, run pinion-l2 rewrite {dir} and start it again; no data is lost"
            ));
        }
    }

    fn data_path(&self, shard: usize) -> PathBuf {
        self.directories.data_path(shard, self.shard_count)
    }

    fn saved_path(&self, shard: usize) -> PathBuf {
        self.directories.saved_path(shard, self.shard_count)
    }
}

/// Gives all shards the same database map, that of the first shard that kept its data. SWAPDB updates the shards one by
/// one, so a kill can leave them with different maps; a shard whose map differs is flushed.
fn agree_on_databases(tiers: &mut [Tier], states: &[StartState]) {
    let is_warm = |(_, state): &(&Tier, &StartState)| !matches!(state, StartState::Empty(_));
    let Some(databases) = tiers.iter().zip(states).find(is_warm).map(|(tier, _)| tier.databases()) else { return };
    for tier in tiers.iter_mut().filter(|tier| tier.databases() != databases) {
        (0..cache::DATABASE_COUNT as u16).for_each(|keyspace| tier.flush(keyspace));
        tier.set_databases(databases);
    }
}

fn summarize(storage: &Storage, plan: &Plan, tiers: &[Tier], states: &[StartState]) -> String {
    let size = plan.geometry.file_bytes() * tiers.len() as u64;
    let directories = &storage.directories;
    let warm = states.iter().filter(|state| !matches!(state, StartState::Empty(_))).count();
    let how = match states.iter().find(|state| matches!(state, StartState::Empty(_))) {
        Some(StartState::Empty(why)) if warm == 0 => format!("empty, since {why}"),
        Some(StartState::Empty(why)) => {
            format!("{warm} of {} shards are warm, the others empty, since {why}", tiers.len())
        }
        _ if states.contains(&StartState::AfterKill) => "warm after a kill".to_owned(),
        _ => "warm after a clean stop".to_owned(),
    };
    format!("{:.1} GiB in {directories}, {how}", size as f64 / (1u64 << 30) as f64)
}
