//! Reads the superblocks that the previous process left, and decides whether each shard starts warm.

use std::fs::{self, File};
use std::io::Read;
use std::path::Path;

use environment::random;
use l2::{SUPERBLOCKS_BYTES, Superblock, SuperblockError};

use super::directories::Directories;

/// If a data file changed more than this long after its last superblock was written, another program has modified it.
const CHANGED_AFTER_MS: u64 = 10_000;
/// How far the clock may have gone backwards since the last run.
const CLOCK_SLACK_MS: u64 = 1_000;

/// The state in which a shard's tier starts.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum StartState {
    /// Warm: the previous process was killed, and its index is still in shared memory.
    AfterKill,
    /// Warm: the previous process shut down cleanly.
    AfterStop,
    /// Empty, for this reason.
    Empty(&'static str),
}

/// Decides how a shard starts, from its superblock and its file's inode and change time.
pub fn start_state_of(
    before: &Superblock,
    boot: &[u8; 16],
    (inode, changed_ms): (u64, u64),
    now_ms: u64,
) -> StartState {
    let was_changed = inode != before.inode || changed_ms > before.written_ms.saturating_add(CHANGED_AFTER_MS);
    // The last time that the previous process is known to have run. If it was killed, its last write to the file is
    // later than its superblock.
    let last_ms = before.written_ms.max(changed_ms);
    match before.saved_words {
        // If the clock went backwards, items that had expired would become valid again.
        _ if now_ms + CLOCK_SLACK_MS < last_ms => StartState::Empty("the clock was set back"),
        Some(_) if was_changed => StartState::Empty("its files were copied or changed after the last stop"),
        Some(_) => StartState::AfterStop,
        None if before.boot != *boot => StartState::Empty("the machine went down without a clean stop"),
        None => StartState::AfterKill,
    }
}

/// The superblocks of all shards, or the reason why the files cannot be reused.
pub fn find(directories: &Directories) -> Result<Result<Vec<Superblock>, &'static str>, String> {
    let mut found: Vec<Superblock> = Vec::new();
    loop {
        // The first superblock gives the number of shards.
        let shard_count = found.first().map_or(1, |first| first.shard_count as usize);
        let path = directories.data_path(found.len(), shard_count);
        if !path.exists() {
            return Ok(Err(if found.is_empty() { "it is new" } else { "some of its files are missing" }));
        }
        let Some(superblock) = superblock_of(&path)? else { return Ok(Err("a superblock is damaged")) };
        found.push(superblock);
        let (first, last) = (&found[0], &found[found.len() - 1]);
        if last.identity != first.identity || last.shard as usize != found.len() - 1 {
            return Ok(Err("its files do not belong together"));
        }
        if found.len() >= first.shard_count as usize {
            return Ok(Ok(found));
        }
    }
}

/// The superblocks of all tier files in the directories, which an empty start discards.
///
/// # Errors
/// Another program's file is in the place of a tier file.
pub fn discarded_superblocks(directories: &Directories, shard_count: usize) -> Result<Vec<Superblock>, String> {
    let expected_paths =
        (0..shard_count).map(|shard| directories.data_path(shard, shard_count)).filter(|path| path.exists());
    expected_paths.into_iter().try_for_each(|path| superblock_of(&path).map(drop))?;
    Ok(directories.data_files()?.iter().filter_map(|path| superblock_of(path).ok()?).collect())
}

pub fn unreadable(path: &Path, error: &std::io::Error) -> String {
    format!("--l2-path: cannot read {}: {error}; give this user access to it", path.display())
}

/// Reads a file's superblock. Returns `None` if it is damaged or was never written.
pub fn superblock_of(path: &Path) -> Result<Option<Superblock>, String> {
    let mut bytes = Vec::new();
    File::open(path)
        .and_then(|file| file.take(SUPERBLOCKS_BYTES as u64).read_to_end(&mut bytes))
        .map_err(|error| unreadable(path, &error))?;
    match Superblock::read(&bytes) {
        Ok(superblock) => Ok(Some(superblock)),
        Err(SuperblockError::Empty | SuperblockError::Damaged) => Ok(None),
        Err(why @ (SuperblockError::Foreign | SuperblockError::Version(_))) => Err(format!(
            "--l2-path: {}: {why}; choose another directory, or discard the file with --l2-reset yes",
            path.display()
        )),
    }
}

/// The kernel's boot ID.
pub fn boot_id() -> [u8; 16] {
    let text = fs::read_to_string("/proc/sys/kernel/random/boot_id").unwrap_or_default();
    let digits: String = text.chars().filter(char::is_ascii_hexdigit).collect();
    // Without a boot ID, use a random one, so that no boot is mistaken for the previous one.
    u128::from_str_radix(&digits, 16).unwrap_or_else(|_| random().into()).to_le_bytes()
}
