//! The start of the SSD tiers: first all checks, then the indexes, then the data files.

use std::fs::{self, File};
use std::io::{BufReader, ErrorKind};
use std::os::unix::fs::MetadataExt;
use std::path::PathBuf;

use environment::random;
use l2::raw::Words;
use l2::{DataKey, Inspection, Keyring, Superblock, Tier, TierOptions};
use reactor::{Clock, HostClock};
use settings::Settings;

use super::directories::{Directories, index_path};
use super::plan::{Plan, admission, choose, disks};
use super::recovery::{StartState, boot_id, discarded_superblocks, find, start_state_of, superblock_of, unreadable};
use super::{Storage, files, keys};
use crate::persistence::data_files::check_directory;
use crate::persistence::key_file;

/// The indexes may take at most `maxmemory` divided by this.
const INDEX_DIVISOR: u64 = 2;
/// With less memory than this beside the indexes, the process and the write buffers leave almost none for items.
const REST_BYTES_MIN: u64 = 48 << 20;

/// The decisions for one start, shared by all shards.
pub struct Start<'a> {
    settings: &'a Settings,
    /// The superblocks, if the existing files are reused.
    pub found: Option<Vec<Superblock>>,
    /// The reason why the existing files are not reused, if `found` is `None`.
    why_empty: &'static str,
    pub shard_count: usize,
    pub plan: Plan,
    identity: u64,
    pub seed: u64,
    pub stamp: u64,
    boot: [u8; 16],
    now_ms: u64,
    /// The keys in the key file.
    pub openers: Option<Vec<DataKey>>,
    /// Each shard's keyring, if the existing files are reused.
    pub keyrings: Vec<(Keyring, bool)>,
    budget: l2::Budget,
}

/// A shard's opened index. Its data file has not been changed yet.
pub struct Index {
    pub path: PathBuf,
    words: Words,
    pub state: StartState,
}

impl Start<'_> {
    pub fn new<'a>(
        settings: &'a Settings,
        directories: &Directories,
        core_count: usize,
        warnings: &mut Vec<String>,
    ) -> Result<Start<'a>, String> {
        let openers =
            settings.l2_key_file.as_deref().map(|path| key_file::read("l2-key-file", path, warnings)).transpose()?;
        let there = if settings.l2_reset { Err("l2-reset is set") } else { find(directories)? };
        let (found, mut why_empty) = match there {
            Ok(found) => (Some(found), ""),
            Err(why) => (None, why),
        };
        let shard_count = count_shards(settings, found.as_ref().map(|found| &found[0]), directories, core_count)?;
        let found = found.filter(|found| {
            let fits = found[0].asked_bytes == settings.l2_size;
            if !fits {
                why_empty = "l2-size has changed";
            }
            fits
        });
        let keyrings = match &found {
            Some(found) => keys::open(found, openers.as_deref(), directories)?,
            None if settings.l2_reset => Vec::new(),
            None => {
                // A forgotten key must not silently turn encrypted data into an unencrypted empty tier.
                keys::open(&discarded_superblocks(directories, shard_count)?, openers.as_deref(), directories)?;
                Vec::new()
            }
        };
        let plan = match &found {
            Some(found) => Plan { geometry: found[0].geometry, buckets: found[0].buckets },
            None => choose(settings, &disks(directories, shard_count)?, shard_count, warnings)?,
        };
        let index_bytes = plan.buckets * 64 * shard_count as u64;
        if index_bytes > settings.maxmemory / INDEX_DIVISOR {
            return Err(format!(
                "--l2-size: its index takes {} MiB, more than half of maxmemory; raise --maxmemory or --l2-item-size, \
                 or lower --l2-size",
                index_bytes >> 20
            ));
        }
        if index_bytes > settings.maxmemory / 8 && settings.maxmemory - index_bytes < REST_BYTES_MIN {
            warnings.push(format!(
                "the SSD tier's index takes {} MiB of maxmemory, so writes may get -OOM; raise maxmemory, or reset the \
                 tier with a larger l2-item-size or a smaller l2-size",
                index_bytes >> 20
            ));
        }
        let (identity, seed) =
            found.as_ref().map_or_else(|| (random(), random()), |found| (found[0].identity, found[0].seed));
        Ok(Start {
            budget: l2::Budget::default(),
            settings,
            found,
            why_empty,
            shard_count,
            plan,
            identity,
            seed,
            stamp: random(),
            boot: boot_id(),
            now_ms: HostClock::default().now().unix_ms,
            openers,
            keyrings,
        })
    }

    /// Checks for errors that would occur later in the start, without changing anything.
    pub fn check(&self, directories: &Directories) -> Result<(), String> {
        for shard in 0..self.shard_count {
            let (path, saved) =
                (directories.data_path(shard, self.shard_count), directories.saved_path(shard, self.shard_count));
            if !self.settings.l2_reset && path.exists() {
                files::open_direct(&path, false)?;
            }
            if self.found.is_some()
                && let Err(error) = File::open(&saved)
                && error.kind() != ErrorKind::NotFound
            {
                return Err(unreadable(&saved, &error));
            }
        }
        let dir = &self.settings.l2_index_path;
        check_directory("--l2-index-path", dir)?;
        let there = directories.index_paths(self.shard_count, dir)?;
        let free_bytes = files::free_bytes(dir).map_err(|error| format!("cannot access {}: {error}", dir.display()))?;
        let room = there.iter().fold(free_bytes, |room, path| room.saturating_add(files::taken_bytes(path)));
        let needed = (l2::words_for(&self.tier_options(0)?) * size_of::<u64>() * self.shard_count) as u64;
        if room < needed {
            return Err(format!(
                "--l2-index-path: the SSD tier's index needs {} MiB in {}, which has {}; free some space, choose \
                 another directory, lower --l2-size or raise --l2-item-size",
                needed.div_ceil(1 << 20),
                dir.display(),
                room >> 20
            ));
        }
        Ok(())
    }

    fn tier_options(&self, shard: usize) -> Result<TierOptions, String> {
        Ok(TierOptions {
            geometry: self.plan.geometry,
            buckets: usize::try_from(self.plan.buckets).map_err(|_| "--l2-size: too large for this machine")?,
            identity: self.identity.wrapping_add(shard as u64),
            new_era: random(),
            is_encrypted: self.openers.is_some(),
            shard_count: self.shard_count,
            slot_of: self.settings.slot_map(self.shard_count).position_of(),
            admission: admission(self.settings, self.shard_count),
        })
    }

    /// Opens the indexes of all shards, or of none.
    pub fn open_indexes(&self, directories: &Directories) -> Result<Vec<Index>, String> {
        let mut indexes: Vec<Index> = Vec::new();
        for shard in 0..self.shard_count {
            match self.open_index(directories, shard) {
                Ok(index) => indexes.push(index),
                Err(line) => {
                    // Free the shared memory, except for indexes left by a kill, which are still needed.
                    let new = indexes.iter().filter(|index| index.state != StartState::AfterKill);
                    new.for_each(|index| _ = fs::remove_file(&index.path));
                    return Err(line);
                }
            }
        }
        Ok(indexes)
    }

    /// Opens a shard's index, with the previous process's contents if they can be trusted.
    fn open_index(&self, directories: &Directories, shard: usize) -> Result<Index, String> {
        let before = self.found.as_ref().map(|found| &found[shard]);
        let mut state = match before {
            None => StartState::Empty(self.why_empty),
            // The AOF has every item, and replaying its history over newer items would mix the two.
            Some(_) if self.settings.appendonly => StartState::Empty("the append-only file is loaded instead"),
            Some(before) => {
                let file = fs::metadata(directories.data_path(shard, self.shard_count));
                let (inode, changed_ms) = file.map_or((0, 0), |it| (it.ino(), it.ctime().cast_unsigned() * 1000));
                start_state_of(before, &self.boot, (inode, changed_ms), self.now_ms)
            }
        };
        let count = l2::words_for(&self.tier_options(shard)?);
        // An index in an older format may have fewer 64-bit words. The missing ones are at the end and start as zero.
        let count_before = before.map_or(count, Inspection::words_for);
        let path = index_path(directories.of(shard, self.shard_count), &self.settings.l2_index_path, shard);
        let [bytes, bytes_before] = [count, count_before].map(|count| (count * size_of::<u64>()) as u64);
        let (mut file, mut is_there) = files::open_index(&path, bytes, bytes_before)?;
        let map = |file: &File| {
            Words::map(file, count).map_err(|error| format!("cannot map the index {}: {error}", path.display()))
        };
        if state == StartState::AfterKill {
            let is_its = match before {
                Some(before) if is_there => l2::stamp_of(&map(&file)?) == before.stamp,
                _ => false,
            };
            if !is_its {
                state = StartState::Empty("its index in memory is gone");
            }
        }
        if state != StartState::AfterKill && is_there {
            // The existing index cannot be trusted.
            fs::remove_file(&path).map_err(|error| format!("cannot remove {}: {error}", path.display()))?;
            (file, is_there) = files::open_index(&path, bytes, bytes)?;
            debug_assert!(!is_there, "it was just removed");
        }
        let mut words = map(&file)?;
        if let (StartState::AfterStop, Some(before)) = (state, before) {
            let saved = File::open(directories.saved_path(shard, self.shard_count));
            let check = saved.and_then(|file| words.load(count_before, &mut BufReader::with_capacity(1 << 20, file)));
            if check.ok() != before.saved_words {
                state = StartState::Empty("its saved index is damaged or missing");
                let _ = fs::remove_file(&path);
                words = map(&files::open_index(&path, bytes, bytes)?.0)?;
            }
        }
        Ok(Index { path, words, state })
    }

    /// Opens a shard's data file, writes this start's superblock, and deletes the saved index, which is then outdated.
    pub fn open_shard(
        &self,
        storage: &mut Storage,
        shard: usize,
        Index { words, state, .. }: Index,
        keyring: Option<(Keyring, bool)>,
    ) -> Result<(Tier, Superblock), String> {
        let Start { settings, plan, .. } = self;
        let path = storage.data_path(shard);
        // Continue the superblock sequence numbers even for an empty start, since a reader takes the copy of the
        // superblock with the highest number.
        let last_sequence = superblock_of(&path).ok().flatten().map_or(0, |last| last.sequence);
        // A shard that starts empty loses nothing if its file is recreated to disable copy-on-write.
        let must_be_in_place = matches!(state, StartState::Empty(_)) && storage.can_be_in_place(shard);
        let file = files::open_data(&path, plan.geometry.file_bytes(), must_be_in_place)?;
        let inode = file.metadata().map_or(0, |file| file.ino());
        let mut tier = Tier::open(&self.tier_options(shard)?, words);
        tier.set_sector_bytes(files::sector_bytes(&file));
        tier.share_budget(&self.budget);
        let keyring = keyring.filter(|_| !matches!(state, StartState::Empty(_)));
        let keys = keys::enable_encryption(&mut tier, keyring, (self.identity, shard as u32), self.openers.as_deref());
        // Write this run's stamp into the index before the superblock. After a kill in between, the index then matches
        // no superblock and is discarded.
        tier.set_stamp(self.stamp);
        let superblock = Superblock {
            sequence: last_sequence + 1,
            identity: self.identity,
            shard: shard as u32,
            shard_count: self.shard_count as u32,
            seed: self.seed,
            geometry: plan.geometry,
            buckets: plan.buckets,
            asked_bytes: settings.l2_size,
            saved_words: None,
            written_ms: self.now_ms,
            boot: self.boot,
            stamp: self.stamp,
            version: l2::VERSION,
            keys,
            inode,
            slot_map: self.settings.cluster_enabled.into(),
        };
        files::write_block(&file, superblock.file_offset(), &superblock.encode())
            .map_err(|error| format!("--l2-path: cannot write to {}: {error}", path.display()))?;
        let _ = fs::remove_file(storage.saved_path(shard));
        storage.files.push(file);
        Ok((tier, superblock))
    }
}

/// The number of shards: that of the existing files, if this server can use them.
fn count_shards(
    settings: &Settings,
    found: Option<&Superblock>,
    directories: &Directories,
    core_count: usize,
) -> Result<usize, String> {
    let Some(found) = found else { return Ok(settings.shard_count(core_count)) };
    if found.slot_map != u32::from(settings.cluster_enabled) {
        let whose = if found.slot_map == 0 { "a single server" } else { "a cluster node" };
        return Err(format!(
            "--l2-path: the data in {directories} is from {whose}; change the path, or start over with --l2-reset yes"
        ));
    }
    let shard_count = found.shard_count as usize;
    if shard_count < core_count {
        return Err(format!(
            "--cores: the data in {directories} has {shard_count} shards, and each core needs one; use at most \
             {shard_count} cores, or start over with --l2-reset yes"
        ));
    }
    Ok(shard_count)
}
